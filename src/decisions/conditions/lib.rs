//! Declares everything that lockkeeper can say is wrong: an agent's [verdicts], the [problems] that only a
//! look at the fleet shows, and the [findings] of `rebootctl doctor`. No other code lists their codes to
//! decide how bad they are, or what helps.

pub mod condition;
pub mod findings;
pub mod problems;
pub mod verdicts;
