//! The reasons for which the executor refuses to start installing a plan.

use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::volatile_root::VolatileRootError;
use lockkeeper_images::slots;
use lockkeeper_releases::release_state::ChannelPlanObstacle;

/// A reason why the installation of a plan must not start.
#[derive(Debug, thiserror::Error)]
pub enum PlanBlocker {
    #[error("the configuration cannot be read (rebootctl config check says why)")]
    UnreadableConfig,
    #[error("plan {} is not staged: a newer plan may have replaced it", .0.short())]
    NotStaged(PlanId),
    /// The package selection settings have changed since the plan was made.
    #[error(
        "plan {} was not selected under the current configuration (after changing the configuration, run \
            systemctl reload lockkeeperd)",
        .0.short()
    )]
    SettingsChanged(PlanId),
    /// A channel is configured, but the plan was made without one.
    #[error("a channel is configured, but the plan belongs to no release: check for updates again")]
    NoRelease,
    /// The plan's release may not be installed any more.
    #[error(transparent)]
    Release(ChannelPlanObstacle),
    #[error("the plan that undoes the recalled release was made for another kernel")]
    KernelChanged,
    /// The state of the image slots forbids the installation.
    #[error(transparent)]
    Slots(slots::ImageSlotRefusal),
    /// The file system is volatile, so a reboot would lose the installed packages.
    #[error(transparent)]
    Volatile(VolatileRootError),
    /// The package manager would refuse the transaction.
    #[error(transparent)]
    Packages(lockkeeper_packages::TransactionRefusal),
}
