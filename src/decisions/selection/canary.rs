//! Canary rollouts: a follower installs only package versions that a canary group has already
//! verified.
//!
//! A canary publishes its installed versions once it has passed its health checks with them
//! ([`CanaryVerifiedVersions`]). A follower may install a version if any canary has verified it, that canary
//! has not rolled it back, and the soak time has passed. The follower measures the soak time on its
//! own clock, from when it first saw the version ([`CanarySoakTracker`]), so clocks of different machines
//! are never compared.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::Timestamp;
use lockkeeper_core::{
    change::ChangeItem,
    cycle::verdict::{Verdict, VerdictCode},
    packages::{
        kept_back::IMAGE_ARCH,
        version::{NamedVersion, short_version},
    },
};
use serde::{Deserialize, Serialize};

/// Schema version of [`CanaryVerifiedVersions`] and [`CanarySoakTracker`].
pub const CANARY_RECORD_SCHEMA: u32 = 1;

/// Maximum length of [`CanaryVerifiedVersions::superseded`]. This is about 60 kB in etcd and covers months of
/// a distribution's updates.
const MAX_SUPERSEDED_CANARY_VERSIONS: usize = 1000;

/// The package versions that one canary has installed and passed its health checks with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryVerifiedVersions {
    pub schema: u32,
    /// Host name of the canary.
    pub name: String,
    /// Installed version of each package, keyed by `name:arch`.
    pub packages: BTreeMap<String, String>,
    /// Verified versions that an upgrade has since replaced, as `name:arch` and version, oldest
    /// first. Older agents neither write nor read this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub superseded: Vec<(String, String)>,
}

impl CanaryVerifiedVersions {
    /// Creates an empty record for the canary with the host name `name`.
    #[must_use]
    pub fn new(name: &str) -> Self {
        let (packages, superseded) = Default::default();
        Self { schema: CANARY_RECORD_SCHEMA, name: name.to_owned(), packages, superseded }
    }

    /// Updates the record with the `installed` packages, and with the images and snaps that are `running`, if
    /// those are known. One that no longer runs is withdrawn.
    pub fn update(
        &mut self,
        (installed, running): (BTreeMap<String, String>, Option<Vec<NamedVersion>>),
        healthy: bool,
        is_newer: impl Fn(&str, &str) -> bool,
    ) {
        let mut others = self.take_unordered();
        self.update_from_installed(installed, healthy, is_newer);
        if let Some(running) = running {
            let entry = |named: NamedVersion| {
                (ChangeItem::new(&named.name, "", "").key(&named.version), named.version)
            };
            others = running
                .into_iter()
                .map(entry)
                .filter(|(key, version)| healthy || others.get(key) == Some(version))
                .collect();
        }
        self.packages.extend(others);
    }

    /// Updates the record with the `installed` versions. A downgrade withdraws every newer version of its package.
    /// New versions are added only if the canary is `healthy`.
    fn update_from_installed(
        &mut self,
        installed: BTreeMap<String, String>,
        healthy: bool,
        is_newer: impl Fn(&str, &str) -> bool,
    ) {
        let rolled_back = |package: &String, version: &str| {
            installed.get(package).is_some_and(|current| is_newer(version, current))
        };
        self.packages.retain(|package, version| !rolled_back(package, version));
        self.superseded.retain(|(package, version)| !rolled_back(package, version));
        if !healthy {
            return;
        }
        let upgraded = |package: &String, version: &str| {
            installed.get(package).is_some_and(|current| is_newer(current, version))
        };
        // An upgrade may remove packages that the earlier versions need. Any other removal counts as a rollback.
        let any_upgraded =
            self.packages.iter().any(|(package, version)| upgraded(package, version));
        let replaced =
            std::mem::take(&mut self.packages).into_iter().filter(|(package, version)| {
                upgraded(package, version) || (any_upgraded && !installed.contains_key(package))
            });
        self.superseded.extend(replaced);
        self.superseded.retain(|(package, version)| installed.get(package) != Some(version));
        self.superseded
            .drain(..self.superseded.len().saturating_sub(MAX_SUPERSEDED_CANARY_VERSIONS));
        self.packages = installed;
    }

    /// Takes the images and snaps out of the record. Their versions have no order, so
    /// [`Self::update_from_installed`] could not tell an upgrade from a rollback.
    fn take_unordered(&mut self) -> BTreeMap<String, String> {
        let (taken, packages) =
            std::mem::take(&mut self.packages).into_iter().partition(|(key, _)| is_unordered(key));
        self.packages = packages;
        taken
    }

    /// Returns every `name:arch` and version that followers may install after the soak time.
    fn versions(&self) -> impl Iterator<Item = (&String, &String)> {
        let superseded = self.superseded.iter().map(|(package, version)| (package, version));
        self.packages.iter().chain(superseded)
    }
}

fn is_unordered(key: &str) -> bool {
    key.rsplit(':').next() == Some(IMAGE_ARCH)
}

/// The package versions that a follower may install, keyed by `name:arch`.
pub type SoakedVersionMap = BTreeMap<String, BTreeSet<String>>;

/// Tracks when a follower first saw each package version on a canary. Stored on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanarySoakTracker {
    pub schema: u32,
    /// Name of the canary group that this node follows.
    pub group: String,
    /// When each version was first seen, by this node's clock. Keyed by `name:arch`, then by
    /// version.
    pub since: BTreeMap<String, BTreeMap<String, Timestamp>>,
    /// Time since which no update check has found a live canary. `None` if the last check found
    /// one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_since: Option<Timestamp>,
}

/// The versions that a canary group has verified, split by whether their soak time has passed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SoakedVersions {
    /// Versions whose soak time has passed.
    pub allowed: SoakedVersionMap,
    /// The end of the soak time for each version that is still soaking. Keyed by `name:arch`, then
    /// by version.
    #[serde(rename = "later")]
    pub soaking_until: BTreeMap<String, BTreeMap<String, Timestamp>>,
    /// The reason for the canary group's halt, if it is halted. No version is allowed during a
    /// halt.
    pub halted: Option<String>,
}

/// Why a follower may not install a version yet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CanaryKeepBackReason<'a> {
    /// The canary group is halted, which blocks all versions.
    #[error("{group} is halted: {reason}")]
    Halted { group: &'a str, reason: &'a str },
    /// The soak time has not passed.
    #[error("{group} has verified {version}; it may be installed at {until}")]
    Soaking { group: &'a str, version: &'a str, until: Timestamp },
    /// No canary has verified the version.
    #[error("no machine of {group} has verified {version}")]
    Unknown { group: &'a str, version: &'a str },
}

impl CanarySoakTracker {
    /// Creates a tracker for `group` that has seen no versions yet.
    #[must_use]
    pub fn new(group: &str) -> Self {
        Self {
            schema: CANARY_RECORD_SCHEMA,
            group: group.to_owned(),
            since: BTreeMap::new(),
            silent_since: None,
        }
    }

    /// Records whether any canary is `alive`. If none is, returns a verdict which warns that no new
    /// versions will be verified.
    pub fn record_liveness(&mut self, alive: bool, now: Timestamp) -> Option<Verdict> {
        self.silent_since = (!alive).then(|| self.silent_since.unwrap_or(now).min(now));
        let text = format!(
            "this machine follows group {}, where no canary is reporting, so no new version is verified: start a \
                machine with canary.publish = true in that group, or correct canary.follow",
            self.group
        );
        Some(Verdict::new(VerdictCode::CanarySilent, text).with_start_time(self.silent_since?))
    }

    /// Updates the tracker from the canaries' records: new versions begin to soak, and versions
    /// that no canary lists any more are dropped. A first-seen time in the future (the clock was
    /// set back) is reset to `now`.
    pub fn observe_canary_versions<'a>(
        &mut self,
        verified: impl IntoIterator<Item = &'a CanaryVerifiedVersions>,
        now: Timestamp,
    ) {
        let mut seen: BTreeMap<String, BTreeMap<String, Timestamp>> = BTreeMap::new();
        for (package, version) in verified.into_iter().flat_map(CanaryVerifiedVersions::versions) {
            let known = self.since.get(package).and_then(|versions| versions.get(version));
            let since = known.map_or(now, |known| (*known).min(now));
            seen.entry(package.clone()).or_default().insert(version.clone(), since);
        }
        self.since = seen;
    }

    /// Splits the tracked versions into those that have soaked for `soak` by `now` and those that
    /// have not.
    #[must_use]
    pub fn soaked_versions(&self, soak: Duration, now: Timestamp) -> SoakedVersions {
        let mut soaked = SoakedVersions::default();
        for (package, versions) in &self.since {
            for (version, since) in versions {
                soaked.add(package, version, (*since, soak), now);
            }
        }
        soaked
    }
}

impl SoakedVersions {
    /// Returns the value for a halted canary group, which allows no versions.
    #[must_use]
    pub fn for_halted_canary_group(why: String) -> Self {
        Self { halted: Some(why), ..Self::default() }
    }

    /// Adds a version that soaks for `soak` from `since`.
    pub(super) fn add(
        &mut self,
        package: &str,
        version: &str,
        (since, soak): (Timestamp, Duration),
        now: Timestamp,
    ) {
        // If the end of the soak time overflows, the version soaks forever.
        let (package, end) =
            (package.to_owned(), since.checked_add(soak).unwrap_or(Timestamp::MAX));
        if end <= now {
            self.allowed.entry(package).or_default().insert(version.to_owned());
        } else {
            self.soaking_until.entry(package).or_default().insert(version.to_owned(), end);
        }
    }

    #[must_use]
    pub fn is_allowed(&self, package: &str, version: &str) -> bool {
        self.allowed.get(package).is_some_and(|versions| versions.contains(version))
    }

    /// Returns whether canaries have published versions, but none of `package`.
    pub(crate) fn lacks(&self, package: &str) -> bool {
        let mut known = self.allowed.keys().chain(self.soaking_until.keys()).peekable();
        known.peek().is_some() && known.all(|known| known != package)
    }

    /// Returns when a version that is still soaking will be allowed.
    #[must_use]
    pub fn soak_end(&self, package: &str, version: &str) -> Option<Timestamp> {
        self.soaking_until.get(package)?.get(version).copied()
    }

    /// Lets those allowed versions soak on that are still soaking in `other`.
    #[must_use]
    pub fn also_waiting_for(mut self, other: &Self) -> Self {
        for (package, versions) in &other.soaking_until {
            for (version, end) in versions {
                if self.allowed.get_mut(package).is_some_and(|allowed| allowed.remove(version)) {
                    self.soaking_until
                        .entry(package.clone())
                        .or_default()
                        .insert(version.clone(), *end);
                }
            }
        }
        self
    }

    /// Leaves out the packages.
    #[must_use]
    pub fn of_images_and_snaps(mut self) -> Self {
        self.allowed.retain(|key, _| is_unordered(key));
        self.soaking_until.retain(|key, _| is_unordered(key));
        self
    }

    /// Treats every version that is still soaking as allowed.
    #[must_use]
    pub fn with_soak_assumed_over(mut self) -> Self {
        for (package, versions) in std::mem::take(&mut self.soaking_until) {
            self.allowed.entry(package).or_default().extend(versions.into_keys());
        }
        self
    }

    /// Returns why `version` of `package` (`name:arch`) may not be installed, or `None` if it may.
    #[must_use]
    pub fn keep_back_reason<'a>(
        &'a self,
        group: &'a str,
        package: &str,
        version: &'a str,
    ) -> Option<CanaryKeepBackReason<'a>> {
        if let Some(reason) = &self.halted {
            return Some(CanaryKeepBackReason::Halted { group, reason });
        }
        if self.is_allowed(package, version) {
            return None;
        }
        let until = self.soak_end(package, version);
        let version = short_version(version);
        Some(match until {
            Some(until) => CanaryKeepBackReason::Soaking { group, version, until },
            None => CanaryKeepBackReason::Unknown { group, version },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    fn timestamp_at_hour(hours: i64) -> Timestamp {
        Timestamp::from_second(hours * 3600).unwrap()
    }

    fn sample_canary_record(packages: &[(&str, &str)]) -> CanaryVerifiedVersions {
        let packages = packages.iter().map(|(p, v)| ((*p).to_owned(), (*v).to_owned())).collect();
        CanaryVerifiedVersions { packages, ..CanaryVerifiedVersions::new("canary-1") }
    }

    fn record_canary_install(
        record: &mut CanaryVerifiedVersions,
        packages: &[(&str, &str)],
        healthy: bool,
    ) {
        let number = |version: &str| version.parse::<usize>().unwrap();
        record.update_from_installed(sample_canary_record(packages).packages, healthy, |a, b| {
            number(a) > number(b)
        });
    }

    fn listed_canary_versions(record: &CanaryVerifiedVersions) -> Vec<String> {
        let all = record.versions().map(|(package, version)| format!("{package}{version}"));
        all.collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn versions_in_quick_succession_each_finish_their_own_soak() {
        let (mut record, mut soaking) =
            (CanaryVerifiedVersions::new("canary-1"), CanarySoakTracker::new("canary"));
        for hour in 1..=5 {
            record_canary_install(&mut record, &[("a:all", &hour.to_string())], true);
            soaking.observe_canary_versions([&record], timestamp_at_hour(hour));
        }
        for hour in 1..=5 {
            assert!(!has_soaked_a_day(&soaking, &hour.to_string(), hour + 23));
            assert!(has_soaked_a_day(&soaking, &hour.to_string(), hour + 24));
        }
    }

    #[test]
    fn only_a_rollback_withdraws_a_version() {
        let mut record = CanaryVerifiedVersions::new("canary-1");
        for (installed, healthy, expected) in [
            (&[("a", "1"), ("lib", "1")][..], true, "a1 lib1"),
            // The upgrade removes a library.
            (&[("a", "2")], true, "a1 a2 lib1"),
            (&[("a", "3")], true, "a1 a2 a3 lib1"),
            (&[("a", "4")], false, "a1 a2 a3 lib1"),
            (&[("a", "1")], false, "a1 lib1"),
            (&[("a", "5"), ("b", "1")], true, "a1 a5 b1 lib1"),
            // An administrator removes a package.
            (&[("a", "5")], true, "a1 a5 lib1"),
            (&[("a", "1")], true, "a1 lib1"),
        ] {
            record_canary_install(&mut record, installed, healthy);
            assert_eq!(listed_canary_versions(&record).join(" "), expected, "{installed:?}");
        }
    }

    #[test]
    fn the_record_keeps_only_the_newest_superseded_versions() {
        let mut record = CanaryVerifiedVersions::new("canary-1");
        let names: Vec<String> =
            (0..MAX_SUPERSEDED_CANARY_VERSIONS / 2).map(|n| n.to_string()).collect();
        for version in ["1", "2", "3", "4"] {
            let installed: Vec<_> = names.iter().map(|name| (name.as_str(), version)).collect();
            record_canary_install(&mut record, &installed, true);
        }
        assert_eq!(record.superseded.len(), MAX_SUPERSEDED_CANARY_VERSIONS);
        assert!(record.superseded.iter().all(|(_, version)| version != "1"));
    }

    #[test]
    fn the_record_is_compatible_with_older_agents() {
        #[derive(Deserialize)]
        struct OlderCanaryRecord {
            schema: u32,
            packages: BTreeMap<String, String>,
        }
        let older = r#"{"schema":1,"name":"canary-1","packages":{"a:all":"1"}}"#;
        let mut record: CanaryVerifiedVersions = serde_json::from_str(older).unwrap();
        assert_eq!(record, sample_canary_record(&[("a:all", "1")]));
        record_canary_install(&mut record, &[("a:all", "2")], true);
        let read: OlderCanaryRecord =
            serde_json::from_str(&serde_json::to_string(&record).unwrap()).unwrap();
        assert_eq!(
            (read.schema, read.packages),
            (1, sample_canary_record(&[("a:all", "2")]).packages)
        );
    }

    fn is_version_allowed(soaked: &SoakedVersions, version: &str) -> bool {
        soaked.keep_back_reason("canary", "a:all", version).is_none()
    }

    /// Has the follower see a canary with `version` of the package `a`.
    fn observe(soaking: &mut CanarySoakTracker, version: &str, hour: i64) {
        let record = sample_canary_record(&[("a:all", version)]);
        soaking.observe_canary_versions([&record], timestamp_at_hour(hour));
    }

    fn has_soaked_a_day(soaking: &CanarySoakTracker, version: &str, hour: i64) -> bool {
        is_version_allowed(&soaking.soaked_versions(DAY, timestamp_at_hour(hour)), version)
    }

    #[test]
    fn a_version_is_allowed_once_it_has_soaked_and_not_before() {
        let mut soaking = CanarySoakTracker::new("canary");
        observe(&mut soaking, "1", 0);
        observe(&mut soaking, "1", 23);
        let early = soaking.soaked_versions(DAY, timestamp_at_hour(23));
        assert!(!is_version_allowed(&early, "1"));
        let message = early.keep_back_reason("canary", "a:all", "1").unwrap().to_string();
        assert_eq!(message, "canary has verified 1; it may be installed at 1970-01-02T00:00:00Z");
        let soaked = soaking.soaked_versions(DAY, timestamp_at_hour(24));
        assert!(is_version_allowed(&soaked, "1") && !is_version_allowed(&soaked, "2"));
        assert_eq!(
            soaked.keep_back_reason("canary", "b:all", "1").unwrap().to_string(),
            "no machine of canary has verified 1"
        );
        assert!(
            is_version_allowed(&soaking.soaked_versions(Duration::ZERO, timestamp_at_hour(0)), "1"),
            "a soak time of zero allows the version at once"
        );
    }

    #[test]
    fn a_halted_canary_group_allows_nothing() {
        let soaked =
            SoakedVersions::for_halted_canary_group("app-2 does not start (canary-1)".into());
        let message = soaked.keep_back_reason("canary", "a:all", "1").unwrap().to_string();
        assert_eq!(message, "canary is halted: app-2 does not start (canary-1)");
    }

    #[test]
    fn one_canary_is_enough_and_versions_soak_independently() {
        let mut soaking = CanarySoakTracker::new("canary");
        observe(&mut soaking, "1", 0);
        let two =
            [sample_canary_record(&[("a:all", "1")]), sample_canary_record(&[("a:all", "2")])];
        soaking.observe_canary_versions(&two, timestamp_at_hour(20));
        let soaked = soaking.soaked_versions(DAY, timestamp_at_hour(30));
        assert!(is_version_allowed(&soaked, "1") && !is_version_allowed(&soaked, "2"));
        let soaked = soaking.soaked_versions(DAY, timestamp_at_hour(44));
        assert!(is_version_allowed(&soaked, "1") && is_version_allowed(&soaked, "2"));
    }

    #[test]
    fn soak_restarts_for_a_version_that_all_canaries_dropped() {
        let mut soaking = CanarySoakTracker::new("canary");
        observe(&mut soaking, "2", 0);
        observe(&mut soaking, "1", 20);
        assert!(!has_soaked_a_day(&soaking, "2", 30), "version 2 was rolled back");
        observe(&mut soaking, "2", 30);
        assert!(!has_soaked_a_day(&soaking, "2", 53));
        assert!(has_soaked_a_day(&soaking, "2", 54));
    }

    #[test]
    fn a_clock_that_was_set_back_never_shortens_the_wait() {
        let mut soaking = CanarySoakTracker::new("canary");
        observe(&mut soaking, "1", 100);
        observe(&mut soaking, "1", 10);
        assert!(!has_soaked_a_day(&soaking, "1", 33));
        assert!(has_soaked_a_day(&soaking, "1", 34));
        assert!(!is_version_allowed(
            &soaking.soaked_versions(Duration::MAX, timestamp_at_hour(1_000_000)),
            "1"
        ));
    }

    #[test]
    fn canary_silent_verdict_dates_from_the_first_check_without_a_canary() {
        let mut soaking = CanarySoakTracker::new("canary");
        let silent =
            CanarySoakTracker::new("canary").record_liveness(false, Timestamp::UNIX_EPOCH).unwrap();
        assert!(silent.text.contains("so no new version is verified"), "{silent:?}");
        for (secs, alive, since) in
            [(1, false, Some(1)), (2, false, Some(1)), (3, true, None), (4, false, Some(4))]
        {
            let verdict = soaking.record_liveness(alive, Timestamp::from_second(secs).unwrap());
            assert_eq!(verdict.map(|verdict| verdict.since.unwrap().as_second()), since);
        }
    }
}
