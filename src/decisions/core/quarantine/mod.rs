//! The quarantine: versions that no machine installs, because they have failed on one or an
//! administrator says so. The lock store keeps one for all groups.

pub use self::{
    change::{Lift, QuarantineChange, QuarantineRefusal},
    entries::{
        LiftedEntry, MAX_QUARANTINE_BYTES, QUARANTINE_SCHEMA, Quarantine, QuarantineEntry,
        QuarantinedVersion,
    },
};

mod change;
mod entries;
pub mod judgement;
pub mod proof;
pub mod retry;
pub mod status;
#[cfg(test)]
mod tests;
