//! The state machine of the update cycle, which updates one machine: its state, the events that
//! change the state, and the effects that the agent then runs.

pub mod adopt;
pub mod blocker;
mod catch_up;
pub mod command;
pub mod config_test;

pub mod deferral;
pub mod effect;
pub mod event;
pub mod explain;
pub mod failure;
pub mod failure_reason;
pub mod gate;
pub mod hook;
pub mod identity;
pub mod invariants;
pub mod job;
mod lock_verdicts;
pub mod outage;
mod package_verdicts;
pub mod pending_changes;
mod phase;
pub mod policy;
pub mod progress;
pub mod quarantine;
pub mod recovery;
pub mod request;
pub mod resume;
pub mod rollback;
pub mod service;
pub(crate) mod startup_wait;
pub mod state;
pub mod step;
mod stored_job;
pub mod verdict;
pub mod versions;
