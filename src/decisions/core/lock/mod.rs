//! The rules of the reboot lock: which machines may be down, and which one goes next. They are pure
//! functions; the `lockkeeper-lock` crate applies them to a lock store.

pub mod author;
pub mod change;
pub mod first_use;
pub mod halts;
pub mod history;
pub mod node_lookup;
pub mod order;
pub mod overdue;
pub mod semaphore;
pub mod stall;
pub mod turn;
