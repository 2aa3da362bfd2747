//! Versions whose own installation has failed on this machine, or that an administrator has rolled back: they
//! are left out, and nothing else is.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{candidate::Candidate, code::Code, objection::Objection};
use crate::packages::plan::{PackageChange, Plan, PlanId};

/// Newest format of [`Memory`] known here.
pub const SCHEMA: u32 = 1;

/// A version that could not be installed here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Faulty {
    /// Package, without architecture.
    pub name: String,
    /// Debian architecture.
    pub arch: String,
    /// The version.
    pub version: String,
    /// What the package manager said of it.
    pub why: String,
    /// When.
    pub at: Timestamp,
    /// The update that an administrator has rolled back, if that is the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_of: Option<PlanId>,
}

/// All of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    schema: u32,
    packages: Vec<Faulty>,
}

impl Default for Memory {
    fn default() -> Self {
        Self { schema: SCHEMA, packages: Vec::new() }
    }
}

impl Memory {
    /// With the packages of `plan` that are `blamed` by name, each with what was said. The same package in
    /// an older version is forgotten: that one is not on offer any more.
    #[must_use]
    pub fn with(mut self, plan: &Plan, blamed: &[(String, String)], at: Timestamp) -> Self {
        for (name, why) in blamed {
            for package in plan.packages.iter().filter(|package| package.name == *name) {
                self.add(package, why, at, None);
            }
        }
        self
    }

    /// With the versions that `plan` has upgraded to. Its new packages are not denied: a newer version of another
    /// package may need them.
    #[must_use]
    pub fn with_rollback(mut self, plan: &Plan, at: Timestamp) -> Self {
        for package in plan.packages.iter().filter(|package| package.from.is_some()) {
            self.add(package, "an administrator has rolled it back", at, Some(&plan.id));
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
        self.packages.push(Faulty {
            name: package.name.clone(),
            arch: package.arch.clone(),
            version: package.to.clone(),
            why: why.to_owned(),
            at,
            rollback_of: rollback_of.cloned(),
        });
    }

    /// The names of the rolled-back packages, by their update.
    #[must_use]
    pub fn rollbacks(&self) -> BTreeMap<PlanId, BTreeSet<String>> {
        let mut rollbacks = BTreeMap::<_, BTreeSet<_>>::new();
        for Faulty { name, rollback_of, .. } in &self.packages {
            if let Some(plan) = rollback_of {
                rollbacks.entry(plan.clone()).or_default().insert(name.clone());
            }
        }
        rollbacks
    }

    /// Without these: somebody lets them be tried again.
    #[must_use]
    pub fn without(mut self, names: &[String]) -> Self {
        self.packages.retain(|faulty| !names.contains(&faulty.name));
        self
    }

    /// Their names.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.packages.iter().map(|faulty| &faulty.name)
    }

    /// Whether one of them is a part of `plan`.
    #[must_use]
    pub fn is_in(&self, plan: &Plan) -> bool {
        let same = |faulty: &Faulty| {
            plan.packages.iter().any(|package| {
                (&package.name, &package.arch, &package.to)
                    == (&faulty.name, &faulty.arch, &faulty.version)
            })
        };
        self.packages.iter().any(same)
    }

    /// Why a version is not tried again.
    #[must_use]
    pub fn objection(&self, candidate: &Candidate<'_>) -> Option<Objection> {
        let faulty = self.packages.iter().find(|faulty| {
            (faulty.name.as_str(), faulty.arch.as_str(), faulty.version.as_str())
                == (candidate.name, candidate.arch, candidate.version)
        })?;
        let Faulty { name, why, rollback_of, .. } = faulty;
        if let Some(plan) = rollback_of {
            let text =
                format!("{why} (`rebootctl allow {}` allows that update again)", plan.short());
            return Some(Objection::new(Code::RolledBack, text));
        }
        let text = format!(
            "it could not be installed here: {why} (`rebootctl allow {name}` has it tried again)"
        );
        Some(Objection::new(Code::Failed, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packages::plan::testing::plan;

    fn candidate<'a>(name: &'a str, version: &'a str) -> Candidate<'a> {
        Candidate { name, arch: "all", version, is_new: false, releases: &[] }
    }

    #[test]
    fn only_the_very_version_that_failed_is_left_out_until_somebody_allows_it() {
        let blamed =
            [("a".to_owned(), "its script failed".to_owned()), ("x".to_owned(), String::new())];
        let memory = Memory::default().with(&plan(&["a", "b"]), &blamed, Timestamp::UNIX_EPOCH);
        let why = memory.objection(&candidate("a", "2")).unwrap();
        assert!(
            why.text.contains("its script failed") && why.text.contains("rebootctl allow a"),
            "{why:?}"
        );
        for (name, version) in [("a", "3"), ("a", "1"), ("b", "2"), ("x", "2")] {
            assert_eq!(memory.objection(&candidate(name, version)), None, "{name} {version}");
        }
        assert!(memory.is_in(&plan(&["a"])) && !memory.is_in(&plan(&["b"])));
        let again = memory.clone().with(&plan(&["a"]), &blamed, Timestamp::UNIX_EPOCH);
        assert_eq!(again, memory, "once");
        assert_eq!(memory.without(&["a".to_owned()]), Memory::default());
    }
}
