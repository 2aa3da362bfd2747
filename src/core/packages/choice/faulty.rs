//! Tracks package versions that failed to install on this machine, or that were rolled
//! back. Later plans leave out exactly these versions and still install other updates.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{candidate::CandidatePackage, code::KeepBackCode, kept_back::KeepBackReason};
use crate::packages::plan::{PackageChange, Plan, PlanId};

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
    /// Adds the packages of `plan` that are listed in `blamed`, as pairs of name and error message.
    /// An entry for an older version of the same package is dropped, because that version is no
    /// longer offered.
    #[must_use]
    pub fn with_failures(
        mut self,
        plan: &Plan,
        blamed: &[(String, String)],
        at: Timestamp,
    ) -> Self {
        for (name, why) in blamed {
            for package in plan.packages.iter().filter(|package| package.name == *name) {
                self.add(package, why, at, None);
            }
        }
        self
    }

    /// Adds the versions that the rolled-back `plan` had upgraded to. The plan's new packages are
    /// not denied, because a newer version of another package may need them.
    #[must_use]
    pub fn with_rollback(mut self, plan: &Plan, at: Timestamp) -> Self {
        for package in plan.packages.iter().filter(|package| package.from.is_some()) {
            self.add(package, "an administrator has rolled it back", at, Some(&plan.id));
        }
        self
    }

    /// Adds the packages of `plan` that belong to the kernel `release`, which has failed its trial.
    #[must_use]
    pub fn with_failed_kernel(mut self, plan: &Plan, release: &str, at: Timestamp) -> Self {
        let why = format!("kernel {release} failed its trial here");
        for package in plan.packages.iter().filter(|package| package.name.ends_with(release)) {
            self.add(package, &why, at, Some(&plan.id));
        }
        self
    }

    fn add(
        &mut self,
        package: &PackageChange,
        why: &str,
        at: Timestamp,
        rollback_of: Option<&PlanId>,
    ) {
        self.packages.retain(|old| (&old.name, &old.arch) != (&package.name, &package.arch));
        self.packages.push(FaultyVersion {
            name: package.name.clone(),
            arch: package.arch.clone(),
            version: package.to.clone(),
            why: why.to_owned(),
            at,
            rollback_of: rollback_of.cloned(),
        });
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

    /// Removes the packages `names` from the list, so that they are tried again.
    #[must_use]
    pub fn without_packages(mut self, names: &[String]) -> Self {
        self.packages.retain(|faulty| !names.contains(&faulty.name));
        self
    }

    /// Returns the names of all packages that have a faulty version.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.packages.iter().map(|faulty| &faulty.name)
    }

    /// Returns whether `plan` installs any of the faulty versions.
    #[must_use]
    pub fn any_in_plan(&self, plan: &Plan) -> bool {
        let same = |faulty: &FaultyVersion| {
            plan.packages.iter().any(|package| {
                (&package.name, &package.arch, &package.to)
                    == (&faulty.name, &faulty.arch, &faulty.version)
            })
        };
        self.packages.iter().any(same)
    }

    /// Returns a reason to keep `candidate` back if it is a faulty version.
    #[must_use]
    pub fn keep_back_reason(&self, candidate: &CandidatePackage<'_>) -> Option<KeepBackReason> {
        let faulty = self.packages.iter().find(|faulty| {
            (faulty.name.as_str(), faulty.arch.as_str(), faulty.version.as_str())
                == (candidate.name, candidate.arch, candidate.version)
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
    use crate::packages::plan::testing::sample_update_plan;

    fn sample_candidate_package<'a>(name: &'a str, version: &'a str) -> CandidatePackage<'a> {
        CandidatePackage { name, arch: "all", version, is_new: false, releases: &[] }
    }

    #[test]
    fn only_the_failed_version_is_kept_back_until_it_is_allowed() {
        let blamed =
            [("a".to_owned(), "its script failed".to_owned()), ("x".to_owned(), String::new())];
        let memory = FaultyVersions::default().with_failures(
            &sample_update_plan(&["a", "b"]),
            &blamed,
            Timestamp::UNIX_EPOCH,
        );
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
        assert!(
            memory.any_in_plan(&sample_update_plan(&["a"]))
                && !memory.any_in_plan(&sample_update_plan(&["b"]))
        );
        let again = memory.clone().with_failures(
            &sample_update_plan(&["a"]),
            &blamed,
            Timestamp::UNIX_EPOCH,
        );
        assert_eq!(again, memory, "a repeated failure adds no second entry");
        assert_eq!(memory.without_packages(&["a".to_owned()]), FaultyVersions::default());
    }
}
