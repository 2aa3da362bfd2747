//! Describes unfinished package operations: a package manager is running, or was interrupted. Both
//! block a reboot, because it could leave a kernel without its initrd, which does not boot.

use serde::{Deserialize, Serialize};

use crate::{
    cycle::{
        blocker::{BlockerProbeResult, CycleBlockerKind},
        verdict::{Verdict, VerdictCode},
    },
    health::Evidence,
};

/// Maximum number of packages that one message lists by name.
const MAX_LISTED_PACKAGES: usize = 5;

/// The executor's report on running and interrupted package operations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UnfinishedPackages {
    /// The package manager that is running now, as a sentence: `dpkg (pid 812) holds
    /// /var/lib/dpkg/lock`.
    #[serde(default)]
    #[serde(rename = "at_work")]
    pub lock_holder: Option<String>,
    /// Half-installed packages, one sentence each: `lab-a 2.0 is half-configured`.
    #[serde(default)]
    pub broken: Vec<String>,
    /// Packages that were already half installed before the last boot, and so do not prevent
    /// booting.
    #[serde(default)]
    #[serde(rename = "outlived")]
    pub broken_before_boot: Vec<String>,
    /// Seconds since a program other than lockkeeper changed packages. `None` if there was no
    /// recent change.
    #[serde(default)]
    pub changed: Option<u64>,
    /// A digest of the versions of all installed packages. `None` while they cannot be determined.
    #[serde(default)]
    pub installed: Option<String>,
}

/// Why the state of the packages forbids a reboot.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PackageRebootObstacle {
    /// A package manager is running: [`UnfinishedPackages::lock_holder`].
    #[error("{0}")]
    Busy(String),
    /// Packages are half installed: [`UnfinishedPackages::broken`].
    #[error("{}", half_installed_message(.0))]
    Broken(Vec<String>),
}

impl PackageRebootObstacle {
    #[must_use]
    pub fn kind(&self) -> CycleBlockerKind {
        match self {
            Self::Busy(_) => CycleBlockerKind::PackagesAtWork,
            Self::Broken(_) => CycleBlockerKind::PackagesBroken,
        }
    }
}

/// Whether half-installed packages block a cycle, or are repaired by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenPackagePolicy {
    /// Half-installed packages keep the cycle from starting.
    Block,
    /// The cycle finishes the installation of half-installed packages.
    Repair,
}

impl UnfinishedPackages {
    /// Returns why the state of the packages forbids any reboot now, regardless of who requested
    /// it.
    #[must_use]
    pub fn reboot_obstacle(&self) -> Option<PackageRebootObstacle> {
        let broken = || {
            (!self.broken.is_empty()).then(|| PackageRebootObstacle::Broken(self.broken.clone()))
        };
        self.lock_holder.clone().map(PackageRebootObstacle::Busy).or_else(broken)
    }

    pub(crate) fn is_half_installed(&self, package: &str) -> bool {
        let mut all = self.broken.iter().chain(&self.broken_before_boot);
        all.any(|text| text.split(' ').next() == Some(package))
    }

    /// Returns the package-related blockers to check before a cycle disturbs the node.
    #[must_use]
    pub fn blockers(&self, broken: BrokenPackagePolicy) -> [BlockerProbeResult; 3] {
        let blocker = |kind, reason: Option<String>| {
            let yes = |reason| Evidence::Yes { reasons: vec![reason] };
            BlockerProbeResult::new(kind, reason.map_or(Evidence::No, yes))
        };
        let changed = self.changed.map(|secs| format!("packages were changed {secs} s ago"));
        let blocks = broken == BrokenPackagePolicy::Block && !self.broken.is_empty();
        let broken = blocks.then(|| half_installed_message(&self.broken));
        [
            blocker(CycleBlockerKind::PackagesAtWork, self.lock_holder.clone()),
            blocker(CycleBlockerKind::PackagesBroken, broken),
            blocker(CycleBlockerKind::PackagesChanged, changed),
        ]
    }

    /// Returns a verdict that reports half-installed packages. Returns `None` while a package
    /// manager is running, because they are expected then.
    #[must_use]
    pub fn half_installed_verdict(&self) -> Option<Verdict> {
        let all: Vec<String> =
            self.broken.iter().chain(&self.broken_before_boot).cloned().collect();
        let should_report = self.lock_holder.is_none() && !all.is_empty();
        should_report
            .then(|| Verdict::new(VerdictCode::PackagesBroken, half_installed_message(&all)))
    }
}

/// Tracks which half-installed packages the next cycle should repair, and which repairs were
/// already attempted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PackageRepairTracker {
    /// The packages that were half installed at the last inspection.
    broken: Vec<String>,
    /// The packages that were half installed before the last repair. Each is repaired only once.
    tried: Vec<String>,
}

impl PackageRepairTracker {
    /// Records the latest report on half-installed packages, unless a package manager is running.
    pub(crate) fn observe_packages(&mut self, report: &UnfinishedPackages) {
        if report.lock_holder.is_none() {
            self.broken.clone_from(&report.broken);
            self.tried.retain(|tried| report.broken.contains(tried));
        }
    }

    /// Returns whether a package is half installed and no repair of it has been attempted.
    #[must_use]
    pub(crate) fn is_repair_due(&self) -> bool {
        self.broken.iter().any(|broken| !self.tried.contains(broken))
    }

    pub(crate) fn forget_attempts(&mut self) {
        self.tried.clear();
    }

    /// Records that a repair was attempted, whether or not it succeeded.
    pub fn record_attempt(&mut self) {
        self.tried.clone_from(&self.broken);
    }
}

fn half_installed_message(broken: &[String]) -> String {
    let more = broken.len().saturating_sub(MAX_LISTED_PACKAGES);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let named = &broken[..broken.len().min(MAX_LISTED_PACKAGES)];
    format!(
        "packages are not completely installed: {}{more} (finish it as root: `dpkg --configure -a`, and \
         `apt-get --fix-broken install` where that is not enough)",
        named.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_package_manager_takes_precedence_over_broken_packages() {
        let broken: Vec<String> = (0..7).map(|n| format!("lab-{n} 2 is unpacked")).collect();
        let seen = UnfinishedPackages { broken, ..UnfinishedPackages::default() };
        let message = seen.reboot_obstacle().unwrap().to_string();
        assert!(message.contains("lab-4 2 is unpacked and 2 more"), "{message}");
        assert!(message.contains("`dpkg --configure -a`"), "{message}");
        let busy = "dpkg (pid 8) holds /var/lib/dpkg/lock".to_owned();
        let seen = UnfinishedPackages { lock_holder: Some(busy.clone()), ..seen };
        assert_eq!(seen.reboot_obstacle(), Some(PackageRebootObstacle::Busy(busy)));
        assert_eq!(seen.half_installed_verdict(), None);
    }

    #[test]
    fn packages_broken_before_the_boot_are_reported_but_do_not_block() {
        let outlived = vec!["gone-tool 1 is half-configured".to_owned()];
        let seen =
            UnfinishedPackages { broken_before_boot: outlived, ..UnfinishedPackages::default() };
        assert_eq!(seen.reboot_obstacle(), None);
        assert!(
            seen.blockers(BrokenPackagePolicy::Block)
                .iter()
                .all(|blocker| blocker.evidence == Evidence::No)
        );
        assert!(seen.half_installed_verdict().unwrap().text.contains("gone-tool"));
    }
}
