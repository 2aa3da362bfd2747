//! Merges the package sets of several machines, and compares the sets of two releases.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use lockkeeper_core::{packages::deb_version::compare_deb_versions, text::abbreviated_list};

use super::release::{ReleasePackage, ReleaseSystemSet};

/// Two sets for one system have different files for the same packages.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the sets for {system} disagree on {}: update their machines at the same time, and list them again",
    abbreviated_list(.packages.iter().map(String::as_str), 5)
)]
pub struct ConflictingSets {
    system: String,
    packages: Vec<String>,
}

/// Merges the sets that are for the same system. Fails if they disagree, because choosing one version
/// of each package would give a combination that no machine has run.
pub fn merge_sets(sets: Vec<ReleaseSystemSet>) -> Result<Vec<ReleaseSystemSet>, ConflictingSets> {
    let mut merged: Vec<ReleaseSystemSet> = Vec::new();
    for set in sets {
        match merged.iter_mut().find(|known| known.system_name() == set.system_name()) {
            Some(known) => known.merge(set)?,
            None => merged.push(set),
        }
    }
    Ok(merged)
}

impl ReleaseSystemSet {
    fn merge(&mut self, other: Self) -> Result<(), ConflictingSets> {
        let mut packages: BTreeMap<String, ReleasePackage> =
            self.packages.drain(..).map(|package| (package.name_arch_key(), package)).collect();
        let mut conflicts = Vec::new();
        for package in other.packages {
            match packages.entry(package.name_arch_key()) {
                Entry::Vacant(entry) => drop(entry.insert(package)),
                Entry::Occupied(known) if *known.get() == package => {}
                Entry::Occupied(known) => conflicts.push(format!(
                    "{} ({} and {})",
                    package.name,
                    known.get().version,
                    package.version
                )),
            }
        }
        self.packages = packages.into_values().collect();
        for archive in other.archives {
            if !self.archives.contains(&archive) {
                self.archives.push(archive);
            }
        }
        if other.image.is_some() && self.image.is_some() && other.image != self.image {
            conflicts.push("the image".to_owned());
        }
        self.image = self.image.take().or(other.image);
        if conflicts.is_empty() {
            return Ok(());
        }
        Err(ConflictingSets { system: self.system_name(), packages: conflicts })
    }

    /// Returns the names of this set's packages that `other` lacks.
    #[must_use]
    pub fn packages_missing_from(&self, other: &Self) -> Vec<&str> {
        let kept: BTreeSet<String> =
            other.packages.iter().map(ReleasePackage::name_arch_key).collect();
        let missing = self.packages.iter().filter(|own| !kept.contains(&own.name_arch_key()));
        missing.map(|package| package.name.as_str()).collect()
    }

    /// Returns the names of the packages that are older in this set than in `other`.
    #[must_use]
    pub fn packages_older_than_in(&self, other: &Self) -> Vec<&str> {
        let versions: BTreeMap<String, &str> =
            other.packages.iter().map(|other| (other.name_arch_key(), &*other.version)).collect();
        let is_older = |package: &&ReleasePackage| {
            let other = versions.get(&package.name_arch_key());
            other.is_some_and(|other| compare_deb_versions(&package.version, other).is_lt())
        };
        self.packages.iter().filter(is_older).map(|package| package.name.as_str()).collect()
    }
}
