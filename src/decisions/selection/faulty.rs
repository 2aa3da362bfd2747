//! The versions that an administrator has rolled back on this machine, and those that had
//! failed here before there was a [quarantine](lockkeeper_core::quarantine). Plans leave them out.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use lockkeeper_core::{
    change::{Change, ChangeItem},
    digest::is_sha256,
    packages::{
        kept_back::{KeepBackCode, KeepBackReason},
        plan::PlanId,
    },
};
use serde::{Deserialize, Serialize};

/// The newest schema version of [`FaultyVersions`] that this build can read.
pub const FAULTY_VERSIONS_SCHEMA: u32 = 1;

/// A package version that failed to install on this machine, or was rolled back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FaultyVersion {
    /// Package name, without architecture.
    pub name: String,
    /// Debian architecture.
    pub arch: String,
    pub version: String,
    /// The package manager's error message, or why the version was rolled back.
    pub why: String,
    /// When the version failed or was rolled back.
    pub at: Timestamp,
    /// The plan that was rolled back. `None` if the installation failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_of: Option<PlanId>,
    /// The name of the source package, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
}

impl FaultyVersion {
    fn names(&self) -> impl Iterator<Item = &String> {
        [&self.name].into_iter().chain(&self.source)
    }
}

/// The stored list of package versions that are not tried again on this machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultyVersions {
    schema: u32,
    packages: Vec<FaultyVersion>,
}

impl Default for FaultyVersions {
    fn default() -> Self {
        Self { schema: FAULTY_VERSIONS_SCHEMA, packages: Vec::new() }
    }
}

impl FaultyVersions {
    /// Adds the versions that the rolled-back `change` had upgraded to. Its new packages are
    /// not denied, because a newer version of another package may need them.
    #[must_use]
    pub fn with_rollback(mut self, change: &Change, at: Timestamp) -> Self {
        for item in change.installed_items().filter(|item| !item.old.is_empty()) {
            self.packages.retain(|old| (&*old.name, &*old.arch) != (&*item.name, item.arch()));
            self.packages.push(FaultyVersion {
                name: item.name.clone(),
                arch: item.arch().to_owned(),
                version: item.new.clone(),
                why: "an administrator has rolled it back".to_owned(),
                at,
                rollback_of: Some(change.id.clone()),
                source: item.source.as_ref().map(|source| source.name.clone()),
            });
        }
        self
    }

    /// Returns the names of the rolled-back packages, grouped by plan.
    #[must_use]
    pub fn rolled_back_packages_by_plan(&self) -> BTreeMap<PlanId, BTreeSet<String>> {
        let mut rollbacks = BTreeMap::<_, BTreeSet<_>>::new();
        for FaultyVersion { name, rollback_of, .. } in &self.packages {
            if let Some(plan) = rollback_of {
                rollbacks.entry(plan.clone()).or_default().insert(name.clone());
            }
        }
        rollbacks
    }

    /// Removes the packages `names` from the list, so that they are tried again. Those of the same
    /// source go too, because they often need each other's exact version.
    #[must_use]
    pub fn without_packages(mut self, names: &[String]) -> Self {
        let is_named = |faulty: &FaultyVersion| faulty.names().any(|name| names.contains(name));
        let chosen = self.packages.iter().filter(|faulty| is_named(faulty));
        let sources: BTreeSet<String> = chosen.filter_map(|faulty| faulty.source.clone()).collect();
        self.packages.retain(|faulty| {
            !is_named(faulty)
                && faulty.source.as_ref().is_none_or(|source| !sources.contains(source))
        });
        self
    }

    /// Returns the names of all packages that have a faulty version, and of their sources.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.packages.iter().flat_map(FaultyVersion::names)
    }

    /// Returns a reason to keep `item` back if its new version is faulty.
    pub(crate) fn keep_back_reason(&self, item: &ChangeItem) -> Option<KeepBackReason> {
        let faulty = self.packages.iter().find(|faulty| {
            faulty.version == item.new
                && (is_sha256(&item.new)
                    || (&*faulty.name, &*faulty.arch) == (&*item.name, item.arch()))
        })?;
        let FaultyVersion { name, why, rollback_of, .. } = faulty;
        if let Some(plan) = rollback_of {
            let text =
                format!("{why} (`rebootctl allow {}` allows that update again)", plan.short());
            return Some(KeepBackReason::new(KeepBackCode::RolledBack, text));
        }
        let text = format!(
            "it could not be installed here: {why} (`rebootctl allow {name}` allows another attempt)"
        );
        Some(KeepBackReason::new(KeepBackCode::Failed, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_candidate_package(name: &str, version: &str) -> ChangeItem {
        ChangeItem { arch: Some("all".to_owned()), ..ChangeItem::new(name, "1", version) }
    }

    #[test]
    fn allowing_a_package_allows_the_others_of_its_source() {
        let entry = |(name, source)| serde_json::json!({"name": name, "source": source, "arch": "all", "version": "2", "why": "", "at": Timestamp::UNIX_EPOCH});
        let packages =
            [("nginx", "nginx"), ("nginx-common", "nginx"), ("libpcre2", "pcre2")].map(entry);
        let stored = serde_json::json!({"schema": 1, "packages": packages});
        let memory: FaultyVersions = serde_json::from_value(stored).unwrap();
        for (allowed, left) in [("nginx", 1), ("nginx-common", 1), ("libpcre2", 2), ("pcre2", 2)] {
            assert!(memory.names().any(|name| name == allowed));
            let rest = memory.clone().without_packages(&[allowed.to_owned()]);
            assert_eq!(rest.packages.len(), left, "{allowed}");
        }
    }

    #[test]
    fn only_a_stored_failed_version_is_kept_back_until_it_is_allowed() {
        let stored = r#"{"schema":1,"packages":[{"name":"a","arch":"all","version":"2",
            "why":"its script failed","at":"2026-12-01T00:00:00Z"}]}"#;
        let memory: FaultyVersions = serde_json::from_str(stored).unwrap();
        let why = memory.keep_back_reason(&sample_candidate_package("a", "2")).unwrap();
        assert!(
            why.text.contains("its script failed") && why.text.contains("rebootctl allow a"),
            "{why:?}"
        );
        for (name, version) in [("a", "3"), ("a", "1"), ("b", "2"), ("x", "2")] {
            assert_eq!(
                memory.keep_back_reason(&sample_candidate_package(name, version)),
                None,
                "{name} {version}"
            );
        }
        assert_eq!(memory.without_packages(&["a".to_owned()]), FaultyVersions::default());
    }
}
