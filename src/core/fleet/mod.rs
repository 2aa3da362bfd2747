//! The machines that share a lock, as the others see them.

pub mod listed;
pub mod missed;
pub mod outage;
