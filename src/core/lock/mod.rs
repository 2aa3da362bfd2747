//! The reboot lock: who may be down, and whose turn it is.

pub mod change;
pub mod halts;
pub mod history;
pub mod overdue;
pub mod quorum;
mod quorum_error;
pub mod semaphore;
pub mod turn;
pub mod whom;
