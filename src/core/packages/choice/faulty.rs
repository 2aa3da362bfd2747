//! Versions whose own installation has failed on this machine: they are left out, and nothing else is.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{candidate::Candidate, code::Code, objection::Objection};
use crate::core::packages::plan::Plan;

/// Newest format of [`Memory`] known here.
pub const SCHEMA: u32 = 1;

/// A version that could not be installed here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Faulty {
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
                self.packages.retain(|old| (&old.name, &old.arch) != (name, &package.arch));
                self.packages.push(Faulty {
                    name: name.clone(),
                    arch: package.arch.clone(),
                    version: package.to.clone(),
                    why: why.clone(),
                    at,
                });
            }
        }
        self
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
        let Faulty { name, why, .. } = faulty;
        let text = format!(
            "it could not be installed here: {why} (`rebootctl allow {name}` has it tried again)"
        );
        Some(Objection::new(Code::Failed, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::packages::plan::testing::plan;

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
