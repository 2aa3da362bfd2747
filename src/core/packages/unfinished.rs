//! What is not finished in the packages of this machine: somebody installs some, or was cut off. A reboot
//! would come in between, and a kernel without its initrd does not boot.

use serde::{Deserialize, Serialize};

use crate::{
    cycle::{
        blocker::{Blocker, Kind},
        verdict::{Verdict, Word},
    },
    workloads::health::Evidence,
};

/// At most so many packages are named in a sentence.
const NAMED: usize = 5;

/// The answer of a look.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Unfinished {
    /// Who is at work now: `dpkg (pid 812) holds /var/lib/dpkg/lock`.
    #[serde(default)]
    pub at_work: Option<String>,
    /// What was begun and not finished, one sentence each: `lab-a 2.0 is half-configured`.
    #[serde(default)]
    pub broken: Vec<String>,
    /// What was so before the machine was started last, and did not keep it from starting.
    #[serde(default)]
    pub outlived: Vec<String>,
    /// Somebody else than lockkeeper has changed packages, so many seconds ago. `None` where that is long
    /// ago.
    #[serde(default)]
    pub changed: Option<u64>,
    /// Stands for the version of each package. `None` while that cannot be determined.
    #[serde(default)]
    pub installed: Option<String>,
}

/// Why the state of the packages forbids a reboot.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RebootObstacle {
    /// A package manager is running: [`Unfinished::at_work`].
    #[error("{0}")]
    Busy(String),
    /// Packages are half installed: [`Unfinished::broken`].
    #[error("{}", to_finish(.0))]
    Broken(Vec<String>),
}

/// What a cycle does about half-installed packages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenPackages {
    /// It does not begin.
    Block,
    /// It finishes their installation.
    Repair,
}

impl Unfinished {
    /// Why no reboot may come now, whoever wants it.
    #[must_use]
    pub fn against_reboot(&self) -> Option<RebootObstacle> {
        let broken =
            || (!self.broken.is_empty()).then(|| RebootObstacle::Broken(self.broken.clone()));
        self.at_work.clone().map(RebootObstacle::Busy).or_else(broken)
    }

    /// The same for whoever is about to disturb the node.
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

    /// What an admin should know of it. Who is at work knows it.
    #[must_use]
    pub fn verdict(&self) -> Option<Verdict> {
        let all: Vec<String> = self.broken.iter().chain(&self.outlived).cloned().collect();
        let counts = self.at_work.is_none() && !all.is_empty();
        counts.then(|| Verdict::new(Word::PackagesBroken, to_finish(&all)))
    }
}

/// What lockkeeper finishes itself in its next cycle, and what it has tried to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Repairs {
    /// What was broken at the last look.
    broken: Vec<String>,
    /// What was broken before the last repair, which is made once.
    tried: Vec<String>,
}

impl Repairs {
    /// A look at the packages.
    pub(crate) fn see(&mut self, seen: &Unfinished) {
        if seen.at_work.is_none() {
            self.broken.clone_from(&seen.broken);
            self.tried.retain(|tried| seen.broken.contains(tried));
        }
    }

    /// Is there something that was not tried yet?
    #[must_use]
    pub(crate) fn are_due(&self) -> bool {
        self.broken.iter().any(|broken| !self.tried.contains(broken))
    }

    /// A repair has been made, whatever came of it.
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
