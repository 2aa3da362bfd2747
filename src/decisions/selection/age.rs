//! The minimum age: a version is installed only after this machine has known it for some time.

use std::{collections::BTreeMap, time::Duration};

use jiff::Timestamp;
use lockkeeper_core::{
    change::ChangeItem,
    packages::{
        kept_back::{KeepBackCode, KeepBackReason},
        version::short_version,
    },
};
use serde::{Deserialize, Serialize};

use super::canary::SoakedVersions;

/// The newest schema version of [`VersionAges`] that this build can read.
pub const VERSION_AGES_SCHEMA: u32 = 1;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MinimumAge {
    pub normal: Duration,
    /// For versions from a security archive.
    pub security: Duration,
}

/// A version that a check has found too young.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct YoungVersion {
    /// `name:arch`.
    pub package: String,
    pub version: String,
    pub security: bool,
}

/// When each version was first found, by `name:arch` and version. Stored on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionAges {
    schema: u32,
    versions: BTreeMap<String, BTreeMap<String, FirstSeen>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FirstSeen {
    at: Timestamp,
    security: bool,
}

/// The minimum ages, and the known versions that have reached them or not.
#[derive(Clone, Debug)]
pub struct AgeRule {
    minimum: MinimumAge,
    /// The setting, for messages.
    pub key: &'static str,
    now: Timestamp,
    pub known: SoakedVersions,
}

impl MinimumAge {
    fn for_version(self, is_security: bool) -> Duration {
        if is_security { self.security } else { self.normal }
    }
}

impl YoungVersion {
    /// Returns the version if `code` says that it was kept back for its age.
    #[must_use]
    pub fn from_rejection(
        name: &str,
        arch: &str,
        version: &str,
        code: &KeepBackCode,
    ) -> Option<Self> {
        matches!(code, KeepBackCode::Age | KeepBackCode::SecurityAge).then(|| Self {
            package: format!("{name}:{arch}"),
            version: version.to_owned(),
            security: *code == KeepBackCode::SecurityAge,
        })
    }
}

impl VersionAges {
    /// Adds the `young` versions. A time in the future, left by a wrong clock, becomes `now`.
    pub fn observe(&mut self, young: &[YoungVersion], now: Timestamp) {
        self.schema = VERSION_AGES_SCHEMA;
        for YoungVersion { package, version, security } in young {
            let versions = self.versions.entry(package.clone()).or_default();
            let seen =
                versions.entry(version.clone()).or_insert(FirstSeen { at: now, security: false });
            *seen = FirstSeen { at: seen.at.min(now), security: seen.security || *security };
        }
    }

    /// Notes the new versions of the `offered` items, and forgets all others unless the offer `is_incomplete`.
    pub fn note_offered<'a>(
        &mut self,
        offered: impl Iterator<Item = &'a ChangeItem>,
        is_incomplete: bool,
        now: Timestamp,
    ) {
        let young = |item: &ChangeItem| {
            let version = item.version().version;
            YoungVersion { package: item.key(&version), version, security: false }
        };
        let offered: Vec<YoungVersion> = offered.map(young).collect();
        self.retain(|key, version| {
            is_incomplete
                || offered.iter().any(|offer| offer.package == key && offer.version == version)
        });
        self.observe(&offered, now);
    }

    /// Keeps only the versions for which `is_update(package, version)` holds.
    pub fn retain(&mut self, is_update: impl Fn(&str, &str) -> bool) {
        self.versions.retain(|package, versions| {
            versions.retain(|version, _| is_update(package, version));
            !versions.is_empty()
        });
    }

    #[must_use]
    pub fn rule(&self, minimum: MinimumAge, now: Timestamp) -> AgeRule {
        let mut known = SoakedVersions::default();
        for (package, versions) in &self.versions {
            for (version, seen) in versions {
                known.add(package, version, (seen.at, minimum.for_version(seen.security)), now);
            }
        }
        AgeRule { minimum, key: "packages.min_age", now, known }
    }
}

impl AgeRule {
    /// Returns the rule with the new version of `item` as first `found` then, or else now if it is unknown.
    pub(crate) fn knowing(&self, item: &ChangeItem, found: Option<Timestamp>) -> Self {
        let (mut rule, version) = (self.clone(), item.version().version);
        let key = item.key(&version);
        if found.is_some() || rule.known.soak_end(&key, &version).is_none() {
            rule.known.add(
                &key,
                &version,
                (found.unwrap_or(self.now), self.minimum.normal),
                self.now,
            );
        }
        rule
    }

    /// Returns a reason to keep `version` of `package` (`name:arch`) back if it is too young.
    #[must_use]
    pub fn keep_back_reason(
        &self,
        package: &str,
        version: &str,
        is_security: bool,
    ) -> Option<KeepBackReason> {
        if self.minimum.for_version(is_security).is_zero()
            || self.known.is_allowed(package, version)
        {
            return None;
        }
        let (code, key) = if is_security {
            (KeepBackCode::SecurityAge, "packages.min_security_age")
        } else {
            (KeepBackCode::Age, self.key)
        };
        let until = self.known.soak_end(package, version).map(|at| format!(" until {at:.0}"));
        Some(KeepBackReason::new(
            code,
            format!(
                "{} is younger than {key}{}",
                short_version(version),
                until.unwrap_or_default()
            ),
        ))
    }
}
