//! A machine's report to the fleet on the quarantine: which entries it waits for, and which it has
//! left behind.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::entries::{Quarantine, QuarantineEntry, QuarantinedVersion};
use crate::packages::{
    kept_back::KeptBackPackage,
    version::{InstalledPackage, NamedVersion},
};

/// After this long, a version that a machine is not offered is not going to reach its mirror.
const LONGEST_MIRROR_LAG: SignedDuration = SignedDuration::from_hours(30 * 24);

/// A machine's part of its record. Agents and hubs that know no quarantine leave it out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QuarantineStatus {
    /// The entries for which the machine keeps an update back.
    pub waiting: BTreeSet<String>,
    /// The entries whose versions the machine could no longer install.
    pub passed: BTreeSet<String>,
    /// What the machine will do about its own entries.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub retries: BTreeMap<String, RetryOutlook>,
    /// By entry, one of its packages that the machine has installed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub installed: BTreeMap<String, NamedVersion>,
    /// By entry, a package that something else than lockkeeper has installed despite it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub bypassed: BTreeMap<String, NamedVersion>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RetryOutlook {
    /// Follows the machine's name: `tries openssl again in its next window`.
    pub text: String,
    /// Stands in for `step` with releases before 0.5.
    pub needs_repair: bool,
    pub step: RetryStep,
}

/// The step that lets a retry go on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case")]
pub enum RetryStep {
    /// The machine's next window.
    Window,
    /// A repair of what has failed, or else a lift.
    Repair,
    /// A repair of what has failed, or else its acceptance.
    Accept,
    /// A repair of what fails with the installed batch, or else a rollback.
    RollBack,
    /// A repair of the machine, which its next check notices.
    Check,
    Restart {
        units: BTreeSet<String>,
    },
    Lift,
    #[default]
    #[serde(other)]
    Wait,
}

impl RetryOutlook {
    #[must_use]
    pub fn new(text: String, step: RetryStep) -> Self {
        Self { text, needs_repair: !matches!(step, RetryStep::Window | RetryStep::Wait), step }
    }
}

impl QuarantineEntry {
    /// Returns whether a machine that is not offered its versions by `now` is not going to be.
    #[must_use]
    pub fn is_old(&self, now: Timestamp) -> bool {
        now.duration_since(self.since) > LONGEST_MIRROR_LAG
    }
}

impl QuarantineStatus {
    /// Evaluates the check at `checked`, which has found `kept_back` and the `superseded` entries.
    pub(crate) fn after_check<'a>(
        entries: impl Iterator<Item = &'a QuarantineEntry>,
        kept_back: &[KeptBackPackage],
        superseded: &BTreeSet<String>,
        checked: Option<Timestamp>,
    ) -> Self {
        let waiting: BTreeSet<String> =
            kept_back.iter().filter_map(|kept| kept.why.quarantine.clone()).collect();
        let has_passed = |entry: &&QuarantineEntry| {
            let is_old = checked.is_some_and(|at| entry.is_old(at));
            !waiting.contains(&entry.id) && (is_old || superseded.contains(&entry.id))
        };
        let passed = entries.filter(has_passed).map(|entry| entry.id.clone());
        Self { passed: passed.collect(), waiting, ..Self::default() }
    }
}

impl Quarantine {
    /// Returns the entries of which a machine with these packages has newer versions, or no version.
    /// Only a failure proves that a name is a package: an administrator may be early, or mean an image.
    #[must_use]
    pub fn superseded_entries(
        &self,
        installed: &[InstalledPackage],
        is_newer: impl Fn(&str, &str) -> bool,
    ) -> BTreeSet<String> {
        let is_superseded = |bad: &QuarantinedVersion| {
            let versions = installed.iter().flat_map(|package| [&package.source, &package.binary]);
            let mut own = versions.filter(|version| version.name == bad.named.name).peekable();
            match own.peek() {
                _ if bad.named.is_digest() => false,
                Some(_) => own.any(|version| is_newer(&version.version, &bad.named.version)),
                None => !bad.packages.is_empty(),
            }
        };
        let ended = self.entries.iter().filter(|entry| entry.versions.iter().all(is_superseded));
        ended.map(|entry| entry.id.clone()).collect()
    }

    /// Returns the entries of which a machine with these packages has all versions.
    #[must_use]
    pub fn installed_entries(&self, installed: &[InstalledPackage]) -> BTreeSet<String> {
        let is_installed =
            |bad: &QuarantinedVersion| installed.iter().any(|package| package.source == bad.named);
        let found = self.entries.iter().filter(|entry| entry.versions.iter().all(is_installed));
        found.map(|entry| entry.id.clone()).collect()
    }
}
