//! Why an installation or a rollback is not started.

use lockkeeper_core::{error::chain, packages::plan::PlanId};

use crate::{PackageError, apt::simulation::Difference, locks::LockHolder};

const CHANGED: &str = "the system has changed since staging";
const NEEDED: &str = "what the update has brought is needed";

/// An installation or a rollback that is refused before any package changes. `Display` includes the cause.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Refusal {
    #[error("plan {} is not staged", .0.short())]
    NotStaged(PlanId),
    #[error(transparent)]
    Locked(LockHolder),
    #[error(
        "dpkg installs nothing, since the {kind} {name}, whom it is to give {path} to, is gone: \
         dpkg-statoverride --remove {path}"
    )]
    StaleOverride { kind: &'static str, name: String, path: String },
    #[error(
        "etckeeper lets nothing be installed while changes in /etc are not committed: etckeeper commit"
    )]
    Uncommitted,
    #[error("{CHANGED}: {name} is at {now}, and was {}", before.as_deref().unwrap_or("not installed"))]
    VersionChanged { name: String, now: String, before: Option<String> },
    #[error("{CHANGED}: {name} was removed; apt would go {difference}")]
    Removed { name: String, difference: Difference },
    #[error("{CHANGED}: {name} is on hold; apt would go {difference}")]
    OnHold { name: String, difference: Difference },
    #[error("{CHANGED}: apt would go {0}")]
    Differs(Difference),
    #[error("only apt can roll back an update after it has succeeded")]
    RollbackUnsupported,
    #[error("the earlier versions were not secured")]
    NotSaved,
    #[error("what was secured is not what the plan has replaced")]
    SavedOthers,
    #[error("the saved packages are gone")]
    SavedGone,
    #[error("the saved packages are unusable: {}", chain(.0))]
    SavedUnusable(Box<PackageError>),
    #[error("{}", missing.join("; "))]
    NoneSaved { missing: Vec<String> },
    #[error("not every package could be saved: {}", missing.join("; "))]
    PartlySaved { missing: Vec<String> },
    #[error("packages have changed since the update: {}", .0.join("; "))]
    ChangedSinceUpdate(Vec<String>),
    #[error("dpkg has unfinished work: repair what `dpkg --audit` lists")]
    DpkgUnfinished,
    #[error("{NEEDED}{}: apt would roll back {difference}", needed_by(by))]
    Needed { by: Vec<String>, difference: Difference },
    #[error("{NEEDED}: {}", .0.join("; "))]
    UnmetDependencies(Vec<String>),
    #[error("apt does not roll back: {output}")]
    AptRefuses { output: String },
}

fn needed_by(packages: &[String]) -> String {
    if packages.is_empty() { String::new() } else { format!(" by {}", packages.join(", ")) }
}
