//! The reasons why an installation or a rollback is refused, with the messages that administrators
//! see.

use std::collections::BTreeSet;

use lockkeeper_core::{
    error::format_error_chain,
    packages::{forward_only::describe_staying, plan::PlanId},
};

use crate::{PackageError, locks::LockHolder};

const CHANGED_SINCE_STAGING: &str = "the system has changed since staging";

/// Why an installation or a rollback is refused before any package changes. `Display` includes the
/// underlying error.
#[derive(Debug, thiserror::Error)]
pub enum TransactionRefusal {
    #[error("plan {} is not staged", .0.short())]
    NotStaged(PlanId),
    #[error(transparent)]
    Locked(LockHolder),
    #[error(
        "dpkg refuses to install anything, because its override for {path} names the {kind} {name}, which no \
            longer exists: run `dpkg-statoverride --remove {path}`"
    )]
    StaleOverride { kind: &'static str, name: String, path: String },
    #[error(
        "etckeeper blocks installations while /etc has uncommitted changes: run `etckeeper commit`"
    )]
    EtckeeperUncommitted,
    #[error("{CHANGED_SINCE_STAGING}: {name} is at {now}, and was {}", before.as_deref().unwrap_or("not installed"))]
    VersionChanged { name: String, now: String, before: Option<String> },
    #[error("{CHANGED_SINCE_STAGING}: {name} was removed; apt would proceed {difference}")]
    Removed { name: String, difference: SimulationDifference },
    #[error("{CHANGED_SINCE_STAGING}: {0} is on hold")]
    OnHold(String),
    #[error("{CHANGED_SINCE_STAGING}: apt would proceed {0}")]
    Differs(SimulationDifference),
    #[error("{CHANGED_SINCE_STAGING}: apt's pins were edited")]
    PinsEdited,
    #[error("apt's pins cannot be read: {0}")]
    PinsUnreadable(String),
    #[error("{0}; put the data back first, or run `rebootctl accept`")]
    DataDisplaced(String),
    #[error("only apt can roll back an update after it has succeeded")]
    RollbackUnsupported,
    #[error("the previous versions were not saved")]
    NotSaved,
    #[error("the saved packages are not the versions that the plan replaced")]
    SavedWrongVersions,
    #[error("the saved packages are gone")]
    SavedGone,
    #[error("the saved packages are unusable: {}", format_error_chain(.0))]
    SavedUnusable(Box<PackageError>),
    #[error("{}", missing.join("; "))]
    NoneSaved { missing: Vec<String> },
    #[error("nothing is left to roll back: {}", describe_staying(.0))]
    OnlyForward(BTreeSet<String>),
    #[error("not every package could be saved: {}", missing.join("; "))]
    PartlySaved { missing: Vec<String> },
    #[error("packages have changed since the update: {}", .0.join("; "))]
    ChangedSinceUpdate(Vec<String>),
    #[error("dpkg has unfinished work: repair what `dpkg --audit` lists")]
    DpkgUnfinished,
    #[error("packages from the update are needed: {}", .0.join("; "))]
    UpdateNeeded(Vec<String>),
    #[error("apt refuses the rollback: {output}")]
    AptRefuses { output: String },
}

/// The differences between a package manager's simulation and the expected changes.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct SimulationDifference(String);

impl SimulationDifference {
    /// Takes each kind of difference, with its packages. Returns `None` if no kind has any.
    #[must_use]
    pub fn from_lists(lists: &[(&str, Vec<&str>)]) -> Option<Self> {
        let lists = lists.iter().filter(|(_, names)| !names.is_empty());
        let parts: Vec<_> =
            lists.map(|(kind, names)| format!("{kind} {}", names.join(", "))).collect();
        (!parts.is_empty()).then(|| Self(parts.join("; ")))
    }
}
