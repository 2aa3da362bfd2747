//! Determines which package versions a channel's release allows on a node. The package selection
//! rules reject all other versions.

use std::collections::BTreeMap;

use super::{
    archive::AptArchive,
    choose::ReleaseDirection,
    journal::{Undo, UndoTarget},
    release::{NodeSystem, Release, ReleasePackage},
    signed_index::KeptPackages,
};

/// Architecture names of architecture-independent packages, which count as native once installed.
const INDEPENDENT_ARCHES: [&str; 2] = ["all", "noarch"];

/// A package whose installed version differs from the version in the release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReleaseVersionMismatch<'a> {
    /// The package's `name:arch` as listed in the release.
    pub package: &'a str,
    pub installed: &'a str,
    /// The release's entry for the package.
    pub wanted: &'a ReleasePackage,
}

/// Why a release does not allow a package.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PackageExclusionReason<'a> {
    /// No package is allowed, for the reason given to [`AllowedPackages::nothing`].
    #[error("{0}")]
    Everything(&'a str),
    /// The named release does not list the package.
    #[error("{0} does not include this package")]
    NotListed(&'a str),
    /// The release lists a different version of the package.
    #[error("{release} has {version}")]
    OtherVersion {
        /// Describes the release and its channel: `release 2026.9.0 of stable`.
        release: &'a str,
        /// The package version that the release lists.
        version: &'a str,
    },
    /// The named release lists a different digest for the package file.
    #[error("the package file in the archive does not match the digest in {0}")]
    DigestMismatch(&'a str),
    /// The digest differs, and the release has no set for the machine's CPU variant.
    #[error(
        "the package file in the archive does not match the digest in {release}; this machine uses {variant} \
            packages, so the release needs a set for {variant}"
    )]
    MissingCpuVariant {
        /// Describes the release and its channel: `release 2026.9.0 of stable`.
        release: &'a str,
        /// The machine's CPU variant.
        variant: &'a str,
    },
}

/// The package versions that a node's channel allows it to install. No other package may be
/// installed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowedPackages {
    /// Names the release for messages (`release 2026.9.0 of stable`). Without a release, holds the
    /// reason why nothing may be installed.
    description: String,
    /// The allowed packages by `name:arch`, or `None` if nothing may be installed.
    packages: Option<BTreeMap<String, ReleasePackage>>,
    /// The machine's native architecture.
    native_arch: String,
    /// The machine's CPU variant, if the release has no set for it.
    missing_variant: Option<String>,
    direction: ReleaseDirection,
    /// What takes a recalled release off the node.
    pub undo: Undo,
    /// Archives that provide the packages, in addition to the node's configured sources.
    pub archives: Vec<AptArchive>,
    pub kept: KeptPackages,
}

impl AllowedPackages {
    /// Returns the packages that `release` lists for `system`. A release without a set for that
    /// system allows nothing.
    #[must_use]
    pub fn from_release(
        channel: &str,
        release: &Release,
        system: &NodeSystem,
        direction: ReleaseDirection,
    ) -> Self {
        let version = &release.version;
        let Some(set) = release.sets_usable_on_system(system).next() else {
            return Self::nothing(format!(
                "release {version} of {channel} has nothing for {system}"
            ));
        };
        let packages =
            set.packages.iter().map(|package| (package.name_arch_key(), package.clone()));
        Self {
            description: format!("release {version} of {channel}"),
            packages: Some(packages.collect()),
            native_arch: system.arch.clone(),
            missing_variant: system
                .variants
                .first()
                .filter(|variant| **variant != set.arch)
                .cloned(),
            direction,
            undo: Undo::default(),
            archives: set.archives.clone(),
            kept: KeptPackages::None,
        }
    }

    /// Allows no packages at all, and keeps the reason for messages.
    #[must_use]
    pub fn nothing(reason: String) -> Self {
        Self {
            description: reason,
            packages: None,
            native_arch: String::new(),
            missing_variant: None,
            direction: ReleaseDirection::Forward,
            undo: Undo::default(),
            archives: Vec::new(),
            kept: KeptPackages::None,
        }
    }

    /// Returns why nothing may be installed, or `None` if the release has a set for this node.
    #[must_use]
    pub fn blocked_reason(&self) -> Option<&str> {
        self.packages.is_none().then_some(self.description.as_str())
    }

    pub(super) fn listed(&self) -> impl Iterator<Item = &ReleasePackage> {
        self.packages.iter().flat_map(BTreeMap::values)
    }

    /// Returns the version that `package` (`name:arch`) returns to, if it does.
    #[must_use]
    pub fn undo_target(&self, package: &str) -> Option<&UndoTarget> {
        let (name, foreign) = self.split_name_and_arch(package);
        let mut targets = self.undo.targets.iter();
        targets.find(|target| target.name == name && self.foreign_arch(&target.arch) == foreign)
    }

    /// Returns whether installing `version` of `package` (`name:arch`) undoes a recalled release.
    #[must_use]
    pub fn returns_to(&self, package: &str, version: &str) -> bool {
        self.undo_target(package).is_some_and(|target| target.version == version)
    }

    /// Returns whether what a recalled release has changed must be undone.
    #[must_use]
    pub const fn requires_downgrade(&self) -> bool {
        matches!(self.direction, ReleaseDirection::Rollback | ReleaseDirection::InsteadOfRollback)
    }

    pub(super) const fn direction(&self) -> ReleaseDirection {
        self.direction
    }

    /// Names the release for messages: `release 2026.9.0 of stable`.
    #[must_use]
    pub fn description(&self) -> &str {
        &self.description
    }

    /// Returns the release's entry for an installed package (`name:arch`).
    #[must_use]
    pub fn find_package(&self, package: &str) -> Option<&ReleasePackage> {
        self.find_same_package(self.packages.as_ref()?, package)
    }

    /// Returns why `version` of `package` (`name:arch`) may not be installed, or `None` if it is
    /// allowed.
    #[must_use]
    pub fn version_exclusion(
        &self,
        package: &str,
        version: &str,
    ) -> Option<PackageExclusionReason<'_>> {
        let Some(packages) = &self.packages else {
            return Some(PackageExclusionReason::Everything(&self.description));
        };
        if let Some(own) = self.undo_target(package).filter(|target| !target.is_listed) {
            let (release, wanted) = ("the state before the recalled release", &own.version);
            return (wanted != version)
                .then_some(PackageExclusionReason::OtherVersion { release, version: wanted });
        }
        match packages.get(package) {
            None => Some(PackageExclusionReason::NotListed(&self.description)),
            Some(known) if known.version != version => Some(PackageExclusionReason::OtherVersion {
                release: &self.description,
                version: &known.version,
            }),
            Some(_) => None,
        }
    }

    /// Returns why a package file is rejected although its version is allowed: its digest is
    /// missing or differs from the release's.
    #[must_use]
    pub fn digest_exclusion(
        &self,
        package: &str,
        sha256: Option<&str>,
    ) -> Option<PackageExclusionReason<'_>> {
        if self.undo_target(package).is_some_and(|target| !target.is_listed) {
            return None;
        }
        let known = self.packages.as_ref()?.get(package)?;
        let same = sha256.is_some_and(|sha256| sha256.eq_ignore_ascii_case(&known.sha256));
        let release = &self.description;
        (!same).then(|| match &self.missing_variant {
            Some(variant) => PackageExclusionReason::MissingCpuVariant { release, variant },
            None => PackageExclusionReason::DigestMismatch(release),
        })
    }

    /// Returns whether two `name:arch` keys refer to the same installed package. A package can
    /// switch between architecture-independent and native from one version to the next.
    #[must_use]
    pub fn is_same_package(&self, one: &str, other: &str) -> bool {
        one == other || self.split_name_and_arch(one) == self.split_name_and_arch(other)
    }

    /// Splits `name:arch`. The architecture is `None` for native and architecture-independent
    /// packages.
    fn split_name_and_arch<'p>(&self, package: &'p str) -> (&'p str, Option<&'p str>) {
        let (name, arch) = package.rsplit_once(':').unwrap_or((package, ""));
        (name, self.foreign_arch(arch))
    }

    pub(super) fn foreign_arch<'p>(&self, arch: &'p str) -> Option<&'p str> {
        (!INDEPENDENT_ARCHES.contains(&arch) && arch != self.native_arch).then_some(arch)
    }

    /// Returns the installed packages whose version differs from the release's. `installed` maps
    /// `name:arch` to the installed version.
    #[must_use]
    pub fn version_mismatches<'a>(
        &'a self,
        installed: &'a BTreeMap<String, String>,
    ) -> Vec<ReleaseVersionMismatch<'a>> {
        let mismatch = |(package, wanted): (&'a String, &'a ReleasePackage)| {
            let installed = self.find_same_package(installed, package)?;
            let mismatch = ReleaseVersionMismatch { package, installed, wanted };
            (*installed != wanted.version).then_some(mismatch)
        };
        self.packages.iter().flatten().filter_map(mismatch).collect()
    }

    /// Looks up `package` in a map by `name:arch`, treating native and architecture-independent
    /// builds as the same package.
    pub(super) fn find_same_package<'a, T>(
        &self,
        map: &'a BTreeMap<String, T>,
        package: &str,
    ) -> Option<&'a T> {
        let (name, foreign) = self.split_name_and_arch(package);
        let own = || {
            let mut arches = INDEPENDENT_ARCHES.into_iter().chain([self.native_arch.as_str()]);
            arches.find_map(|arch| map.get(&format!("{name}:{arch}")))
        };
        map.get(package).or_else(|| foreign.is_none().then(own).flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::release::{self, ReleaseSystemSet};

    fn debian(codename: &str, variants: &[String]) -> NodeSystem {
        let (distribution, arch) = ("debian".to_owned(), "amd64".to_owned());
        NodeSystem {
            distribution,
            codename: codename.to_owned(),
            arch,
            variants: variants.to_vec(),
        }
    }

    fn allowed_on(release: &Release, system: &NodeSystem) -> AllowedPackages {
        AllowedPackages::from_release("stable", release, system, ReleaseDirection::Forward)
    }

    fn sample_allowed_packages(codename: &str) -> AllowedPackages {
        allowed_on(&sample_release(), &debian(codename, &[]))
    }

    fn sample_release() -> Release {
        let package = ReleasePackage {
            version: "3.0.14".to_owned(),
            ..release::tests::sample_release_package()
        };
        release::tests::sample_release(vec![package])
    }

    #[test]
    fn a_machine_with_a_cpu_variant_prefers_the_set_of_that_variant() {
        let (plain, fast, variants) = ("0f".repeat(32), "1f".repeat(32), ["amd64v3".to_owned()]);
        let exclusion = |release: &Release, variants: &[String], sha256: &str| {
            allowed_on(release, &debian("bookworm", variants))
                .digest_exclusion("openssl:amd64", Some(sha256))
                .map(|why| why.to_string())
        };
        let mut release = sample_release();
        assert_eq!(exclusion(&release, &variants, &plain), None);
        assert!(exclusion(&release, &variants, &fast).unwrap().ends_with("a set for amd64v3"));
        let mut set = ReleaseSystemSet { arch: "amd64v3".to_owned(), ..release.sets[0].clone() };
        set.packages[0].sha256.clone_from(&fast);
        release.sets.push(set);
        assert_eq!(exclusion(&release, &variants, &fast), None);
        assert_eq!(exclusion(&release, &[], &plain), None);
        assert!(exclusion(&release, &[], &fast).is_some());
    }

    #[test]
    fn only_listed_package_versions_are_allowed() {
        let allowed = sample_allowed_packages("bookworm");
        let exclusion = |package: &str, version: &str| {
            allowed.version_exclusion(package, version).map(|why| why.to_string())
        };
        assert_eq!(exclusion("openssl:amd64", "3.0.14"), None);
        assert_eq!(
            exclusion("openssl:amd64", "3.0.15").unwrap(),
            "release 2026.9.0 of stable has 3.0.14"
        );
        assert_eq!(
            exclusion("openssl:i386", "3.0.14").unwrap(),
            "release 2026.9.0 of stable does not include this package"
        );
    }

    #[test]
    fn package_file_must_match_the_listed_digest() {
        let allowed = sample_allowed_packages("bookworm");
        let exclusion = |sha256: Option<&str>| allowed.digest_exclusion("openssl:amd64", sha256);
        assert_eq!(exclusion(Some(&"0F".repeat(32))), None);
        assert!(exclusion(Some(&"00".repeat(32))).is_some());
        assert!(exclusion(None).is_some());
    }

    #[test]
    fn release_without_a_set_for_the_system_allows_nothing() {
        let allowed = sample_allowed_packages("trixie");
        let why = "release 2026.9.0 of stable has nothing for debian trixie (amd64)";
        assert_eq!(allowed.blocked_reason(), Some(why));
        assert_eq!(allowed.version_exclusion("openssl:amd64", "3.0.14").unwrap().to_string(), why);
    }

    #[test]
    fn only_installed_packages_count_as_version_mismatches() {
        let have =
            |version: &str| BTreeMap::from([("openssl:amd64".to_owned(), version.to_owned())]);
        let allowed = sample_allowed_packages("bookworm");
        assert!(allowed.version_mismatches(&have("3.0.14")).is_empty());
        assert!(allowed.version_mismatches(&BTreeMap::new()).is_empty());
        let old = have("3.0.13");
        let mismatch = allowed.version_mismatches(&old)[0];
        assert_eq!((mismatch.package, mismatch.installed), ("openssl:amd64", "3.0.13"));
    }

    #[test]
    fn arch_independent_and_native_builds_are_the_same_package() {
        let allowed = sample_allowed_packages("bookworm");
        let have = |arch: &str, version: &str| {
            BTreeMap::from([(format!("openssl:{arch}"), version.to_owned())])
        };
        for (arch, mismatches) in [("all", 1), ("noarch", 1), ("i386", 0)] {
            assert_eq!(
                allowed.version_mismatches(&have(arch, "3.0.13")).len(),
                mismatches,
                "{arch}"
            );
            assert_eq!(allowed.version_mismatches(&have(arch, "3.0.14")).len(), 0, "{arch}");
        }
        assert!(allowed.is_same_package("openssl:all", "openssl:amd64"));
        assert!(!allowed.is_same_package("openssl:i386", "openssl:amd64"));
        assert!(!allowed.is_same_package("openssl:all", "openssl-data:all"));
    }
}
