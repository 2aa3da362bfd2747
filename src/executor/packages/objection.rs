//! Why a plan must not be begun.

use lockkeeper_core::{channel::followed::ReleaseObstacle, packages::plan::PlanId};
use lockkeeper_host::forgets::Volatile;
use lockkeeper_images::slots;

/// Why a plan must not be begun.
#[derive(Debug, thiserror::Error)]
pub enum Objection {
    /// The rules in force are not known.
    #[error("the configuration cannot be read (rebootctl config check says why)")]
    NoRules,
    /// There is no such plan.
    #[error("plan {} is not staged: a newer plan may have replaced it", .0.short())]
    NotStaged(PlanId),
    /// The rules have changed since the plan was made.
    #[error(
        "plan {} was not chosen by the rules in force (after a change of the configuration: \
         systemctl reload lockkeeperd)",
        .0.short()
    )]
    OtherRules(PlanId),
    /// The plan was made without the channel.
    #[error("a channel is followed, and it is of no release: check again")]
    NoRelease,
    /// The plan's release may not be installed any more.
    #[error(transparent)]
    Release(ReleaseObstacle),
    /// The state of the image slots forbids it.
    #[error(transparent)]
    Slots(slots::Refusal),
    /// A reboot would lose what is installed.
    #[error(transparent)]
    Volatile(Volatile),
    /// The package manager would refuse.
    #[error(transparent)]
    Packages(lockkeeper_packages::Refusal),
}
