//! Describes unfinished package operations: a package manager is running, or was interrupted. Both
//! block a reboot, because it could leave a kernel without its initrd, which does not boot.

use serde::{Deserialize, Serialize};

use crate::{
    cycle::{
        blocker::{Blocker, Kind},
        verdict::{Verdict, Word},
    },
    workloads::health::Evidence,
};

/// Maximum number of packages that one message lists by name.
const NAMED: usize = 5;

/// The executor's report on running and interrupted package operations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Unfinished {
    /// The package manager that is running now, as a sentence: `dpkg (pid 812) holds
    /// /var/lib/dpkg/lock`.
    #[serde(default)]
    #[serde(rename = "at_work")] pub at_work: Option<String>,
    /// Half-installed packages, one sentence each: `lab-a 2.0 is half-configured`.
    #[serde(default)]
    pub broken: Vec<String>,
    /// Packages that were already half installed before the last boot, and so do not prevent
    /// booting.
    #[serde(default)]
    #[serde(rename = "outlived")] pub outlived: Vec<String>,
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
pub enum RebootObstacle {
    /// A package manager is running: [`UnfinishedPackages::lock_holder`].
    #[error("{0}")]
    Busy(String),
    /// Packages are half installed: [`UnfinishedPackages::broken`].
    #[error("{}", to_finish(.0))]
    Broken(Vec<String>),
}

/// Whether half-installed packages block a cycle, or are repaired by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenPackages {
    /// Half-installed packages keep the cycle from starting.
    Block,
    /// The cycle finishes the installation of half-installed packages.
    Repair,
}

impl Unfinished {
    /// Returns why the state of the packages forbids any reboot now, regardless of who requested
    /// it.
    #[must_use]
    pub fn against_reboot(&self) -> Option<RebootObstacle> {
        let broken =
            || (!self.broken.is_empty()).then(|| RebootObstacle::Broken(self.broken.clone()));
        self.at_work.clone().map(RebootObstacle::Busy).or_else(broken)
    }

    /// Returns the package-related blockers to check before a cycle disturbs the node.
    #[must_use]
    pub fn blockers(&self, broken: BrokenPackages) -> [Blocker; 3] {
        let seen = |kind, reason: Option<String>| {
            let yes = |reason| Evidence::Yes { reasons: vec![reason] };
            Blocker::new(kind, reason.map_or(Evidence::No, yes))
        };
        let changed = self.changed.map(|secs| format!("packages were changed {secs} s ago"));
        let blocks = broken == BrokenPackages::Block && !self.broken.is_empty();
        let broken = blocks.then(|| to_finish(&self.broken));
        [
            seen(Kind::PackagesAtWork, self.at_work.clone()),
            seen(Kind::PackagesBroken, broken),
            seen(Kind::PackagesChanged, changed),
        ]
    }

    /// Returns a verdict that reports half-installed packages. Returns `None` while a package
    /// manager is running, because they are expected then.
    #[must_use]
    pub fn verdict(&self) -> Option<Verdict> {
        let all: Vec<String> = self.broken.iter().chain(&self.outlived).cloned().collect();
        let counts = self.at_work.is_none() && !all.is_empty();
        counts.then(|| Verdict::new(Word::PackagesBroken, to_finish(&all)))
    }
}

/// Tracks which half-installed packages the next cycle should repair, and which repairs were
/// already attempted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Repairs {
    /// The packages that were half installed at the last inspection.
    broken: Vec<String>,
    /// The packages that were half installed before the last repair. Each is repaired only once.
    tried: Vec<String>,
}

impl Repairs {
    /// Records the latest report on half-installed packages, unless a package manager is running.
    pub(crate) fn see(&mut self, seen: &Unfinished) {
        if seen.at_work.is_none() {
            self.broken.clone_from(&seen.broken);
            self.tried.retain(|tried| seen.broken.contains(tried));
        }
    }

    /// Returns whether a package is half installed and no repair of it has been attempted.
    #[must_use]
    pub(crate) fn are_due(&self) -> bool {
        self.broken.iter().any(|broken| !self.tried.contains(broken))
    }

    /// Records that a repair was attempted, whether or not it succeeded.
    pub fn made(&mut self) {
        self.tried.clone_from(&self.broken);
    }
}

fn to_finish(broken: &[String]) -> String {
    let more = broken.len().saturating_sub(NAMED);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let named = &broken[..broken.len().min(NAMED)];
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
    fn who_is_at_work_is_named_first_and_then_what_is_broken_with_what_to_type() {
        let broken: Vec<String> = (0..7).map(|n| format!("lab-{n} 2 is unpacked")).collect();
        let seen = Unfinished { broken, ..Unfinished::default() };
        let said = seen.against_reboot().unwrap().to_string();
        assert!(said.contains("lab-4 2 is unpacked and 2 more"), "{said}");
        assert!(said.contains("`dpkg --configure -a`"), "{said}");
        let busy = "dpkg (pid 8) holds /var/lib/dpkg/lock".to_owned();
        let seen = Unfinished { at_work: Some(busy.clone()), ..seen };
        assert_eq!(seen.against_reboot(), Some(RebootObstacle::Busy(busy)));
        assert_eq!(seen.verdict(), None);
    }

    #[test]
    fn what_the_machine_has_started_with_is_told_and_forbids_nothing() {
        let outlived = vec!["gone-tool 1 is half-configured".to_owned()];
        let seen = Unfinished { outlived, ..Unfinished::default() };
        assert_eq!(seen.against_reboot(), None);
        assert!(
            seen.blockers(BrokenPackages::Block)
                .iter()
                .all(|blocker| blocker.evidence == Evidence::No)
        );
        assert!(seen.verdict().unwrap().text.contains("gone-tool"));
    }
}
