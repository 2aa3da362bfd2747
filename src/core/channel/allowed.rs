//! Determines which package versions a channel's release allows on a node. The package selection
//! rules reject all other versions.

use std::collections::BTreeMap;

use super::{
    archive::Archive,
    release::{Package, Release},
};
use crate::packages::choice::origin::Distribution;

/// Architecture names of architecture-independent packages, which count as native once installed.
const ON_EACH: [&str; 2] = ["all", "noarch"];

/// A package whose installed version differs from the version in the release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lack<'a> {
    /// The package's `name:arch` as listed in the release.
    pub package: &'a str,
    pub installed: &'a str,
    /// The release's entry for the package.
    pub wanted: &'a Package,
}

/// How to treat installed packages that are newer than the release's versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewerVersions {
    /// Keep the newer installed versions.
    Keep,
    /// Downgrade the packages to the release's versions.
    Replace,
}

/// Why a release does not allow a package.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exclusion<'a> {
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
    OtherFile(&'a str),
    /// The digest differs, and the release has no set for the machine's CPU variant.
    #[error(
        "the package file in the archive does not match the digest in {release}; this machine uses {variant} \
            packages, so the release needs a set for {variant}"
    )]
    OtherVariant {
        /// Describes the release and its channel: `release 2026.9.0 of stable`.
        release: &'a str,
        /// The machine's CPU variant.
        variant: &'a str,
    },
}

/// The package versions that a node's channel allows it to install. No other package may be
/// installed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allowed {
    /// Names the release for messages (`release 2026.9.0 of stable`). Without a release, holds the
    /// reason why nothing may be installed.
    words: String,
    /// The allowed packages by `name:arch`, or `None` if nothing may be installed.
    packages: Option<BTreeMap<String, Package>>,
    /// The machine's native architecture.
    native: String,
    /// The machine's CPU variant, if the release has no set for it.
    missing_variant: Option<String>,
    back: bool,
    /// Archives that provide the packages, in addition to the node's configured sources.
    pub archives: Vec<Archive>,
}

impl Allowed {
    /// Returns the packages that `release` lists for `system`. A release without a set for that
    /// system allows nothing.
    #[must_use]
    pub fn by(
        channel: &str,
        release: &Release,
        system: &(Distribution, String),
        variants: &[String],
        newer: NewerVersions,
    ) -> Self {
        let (distribution, arch) = system;
        let version = &release.version;
        let Some(set) = release.usable_sets(system, variants).next() else {
            let Distribution { id, codename, .. } = distribution;
            return Self::nothing(format!(
                "release {version} of {channel} has nothing for {id} {codename} ({arch})"
            ));
        };
        let packages = set.packages.iter().map(|package| (package.key(), package.clone()));
        Self {
            words: format!("release {version} of {channel}"),
            packages: Some(packages.collect()),
            native: arch.clone(),
            missing_variant: variants.first().filter(|variant| **variant != set.arch).cloned(),
            back: newer == NewerVersions::Replace,
            archives: set.archives.clone(),
        }
    }

    /// Allows no packages at all, and keeps the reason for messages.
    #[must_use]
    pub fn nothing(why: String) -> Self {
        Self {
            words: why,
            packages: None,
            native: String::new(),
            missing_variant: None,
            back: false,
            archives: Vec::new(),
        }
    }

    /// Returns why nothing may be installed, or `None` if the release has a set for this node.
    #[must_use]
    pub fn why_nothing(&self) -> Option<&str> {
        self.packages.is_none().then_some(self.words.as_str())
    }

    /// Returns the versions to downgrade to, or nothing if newer installed versions are kept.
    pub fn leads_back_to(&self) -> impl Iterator<Item = &Package> {
        self.packages.iter().flatten().map(|(_, package)| package).filter(|_| self.back)
    }

    /// Returns whether installed packages that are newer than the release must be downgraded.
    #[must_use]
    pub const fn leads_back(&self) -> bool {
        self.back
    }

    /// Returns why `version` of `package` (`name:arch`) may not be installed, or `None` if it is
    /// allowed.
    #[must_use]
    pub fn objection(&self, package: &str, version: &str) -> Option<Exclusion<'_>> {
        let Some(packages) = &self.packages else {
            return Some(Exclusion::Everything(&self.words));
        };
        match packages.get(package) {
            None => Some(Exclusion::NotListed(&self.words)),
            Some(known) if known.version != version => {
                Some(Exclusion::OtherVersion { release: &self.words, version: &known.version })
            }
            Some(_) => None,
        }
    }

    /// Returns why a package file is rejected although its version is allowed: its digest is
    /// missing or differs from the release's.
    #[must_use]
    pub fn file_objection(&self, package: &str, sha256: Option<&str>) -> Option<Exclusion<'_>> {
        let known = self.packages.as_ref()?.get(package)?;
        let same = sha256.is_some_and(|sha256| sha256.eq_ignore_ascii_case(&known.sha256));
        let release = &self.words;
        (!same).then(|| match &self.missing_variant {
            Some(variant) => Exclusion::OtherVariant { release, variant },
            None => Exclusion::OtherFile(release),
        })
    }

    /// Returns whether two `name:arch` keys refer to the same installed package. A package can
    /// switch between architecture-independent and native from one version to the next.
    #[must_use]
    pub fn is_same(&self, one: &str, other: &str) -> bool {
        one == other || self.parts(one) == self.parts(other)
    }

    /// Splits `name:arch`. The architecture is `None` for native and architecture-independent
    /// packages.
    fn parts<'p>(&self, package: &'p str) -> (&'p str, Option<&'p str>) {
        let (name, arch) = package.rsplit_once(':').unwrap_or((package, ""));
        let own = ON_EACH.contains(&arch) || arch == self.native;
        (name, (!own).then_some(arch))
    }

    /// Returns the installed packages whose version differs from the release's. `installed` maps
    /// `name:arch` to the installed version.
    #[must_use]
    pub fn lacks<'a>(&'a self, installed: &'a BTreeMap<String, String>) -> Vec<Lack<'a>> {
        let lack = |(package, wanted): (&'a String, &'a Package)| {
            let installed = self.find(installed, package)?;
            let lack = Lack { package, installed, wanted };
            (*installed != wanted.version).then_some(lack)
        };
        self.packages.iter().flatten().filter_map(lack).collect()
    }

    /// Returns the installed version of `package`, treating native and architecture-independent
    /// builds as the same package.
    fn find<'a>(
        &self,
        installed: &'a BTreeMap<String, String>,
        package: &str,
    ) -> Option<&'a String> {
        let (name, foreign) = self.parts(package);
        let own = || {
            let mut each = ON_EACH.into_iter().chain([self.native.as_str()]);
            each.find_map(|arch| installed.get(&format!("{name}:{arch}")))
        };
        installed.get(package).or_else(|| foreign.is_none().then(own).flatten())
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use semver::Version;

    use super::*;
    use crate::channel::release::Set;

    fn system(codename: &str) -> (Distribution, String) {
        let (id, codename) = ("debian".to_owned(), codename.to_owned());
        (Distribution { id, codename, ..Distribution::default() }, "amd64".to_owned())
    }

    fn allowed(codename: &str) -> Allowed {
        Allowed::by("stable", &release(), &system(codename), &[], NewerVersions::Keep)
    }

    fn release() -> Release {
        let package = Package {
            name: "openssl".to_owned(),
            arch: "amd64".to_owned(),
            version: "3.0.14".to_owned(),
            sha256: "0f".repeat(32),
            size: 12,
        };
        let set = Set {
            distribution: "debian".to_owned(),
            codename: "bookworm".to_owned(),
            arch: "amd64".to_owned(),
            archives: Vec::new(),
            packages: vec![package],
            image: None,
        };
        Release::new(Version::new(2026, 9, 0), Timestamp::UNIX_EPOCH, vec![set])
    }

    #[test]
    fn a_machine_with_a_cpu_variant_prefers_the_set_of_that_variant() {
        let (plain, fast, variants) = ("0f".repeat(32), "1f".repeat(32), ["amd64v3".to_owned()]);
        let objection = |release: &Release, variants: &[String], sha256: &str| {
            Allowed::by("stable", release, &system("bookworm"), variants, NewerVersions::Keep)
                .file_objection("openssl:amd64", Some(sha256))
                .map(|why| why.to_string())
        };
        let mut release = release();
        assert_eq!(objection(&release, &variants, &plain), None);
        assert!(objection(&release, &variants, &fast).unwrap().ends_with("a set for amd64v3"));
        let mut set = Set { arch: "amd64v3".to_owned(), ..release.sets[0].clone() };
        set.packages[0].sha256.clone_from(&fast);
        release.sets.push(set);
        assert_eq!(objection(&release, &variants, &fast), None);
        assert_eq!(objection(&release, &[], &plain), None);
        assert!(objection(&release, &[], &fast).is_some());
    }

    #[test]
    fn only_what_the_release_has_may_be_installed_in_just_that_version() {
        let allowed = allowed("bookworm");
        let said = |package: &str, version: &str| {
            allowed.objection(package, version).map(|why| why.to_string())
        };
        assert_eq!(said("openssl:amd64", "3.0.14"), None);
        assert_eq!(
            said("openssl:amd64", "3.0.15").unwrap(),
            "release 2026.9.0 of stable has 3.0.14"
        );
        assert_eq!(
            said("openssl:i386", "3.0.14").unwrap(),
            "release 2026.9.0 of stable does not include this package"
        );
    }

    #[test]
    fn the_file_counts_too() {
        let allowed = allowed("bookworm");
        let said = |sha256: Option<&str>| allowed.file_objection("openssl:amd64", sha256);
        assert_eq!(said(Some(&"0F".repeat(32))), None);
        assert!(said(Some(&"00".repeat(32))).is_some());
        assert!(said(None).is_some());
    }

    #[test]
    fn a_release_without_anything_for_the_system_allows_nothing() {
        let allowed = allowed("trixie");
        let why = "release 2026.9.0 of stable has nothing for debian trixie (amd64)";
        assert_eq!(allowed.why_nothing(), Some(why));
        assert_eq!(allowed.objection("openssl:amd64", "3.0.14").unwrap().to_string(), why);
    }

    #[test]
    fn what_is_installed_in_another_version_is_lacking_and_what_is_not_installed_is_not() {
        let have =
            |version: &str| BTreeMap::from([("openssl:amd64".to_owned(), version.to_owned())]);
        let allowed = allowed("bookworm");
        assert!(allowed.lacks(&have("3.0.14")).is_empty());
        assert!(allowed.lacks(&BTreeMap::new()).is_empty());
        let old = have("3.0.13");
        let lack = allowed.lacks(&old)[0];
        assert_eq!((lack.package, lack.installed), ("openssl:amd64", "3.0.13"));
    }

    #[test]
    fn a_package_that_was_for_each_architecture_and_is_for_this_one_now_is_still_the_same() {
        let allowed = allowed("bookworm");
        let have = |arch: &str, version: &str| {
            BTreeMap::from([(format!("openssl:{arch}"), version.to_owned())])
        };
        for (arch, lacking) in [("all", 1), ("noarch", 1), ("i386", 0)] {
            assert_eq!(allowed.lacks(&have(arch, "3.0.13")).len(), lacking, "{arch}");
            assert_eq!(allowed.lacks(&have(arch, "3.0.14")).len(), 0, "{arch}");
        }
        assert!(allowed.is_same("openssl:all", "openssl:amd64"));
        assert!(!allowed.is_same("openssl:i386", "openssl:amd64"));
        assert!(!allowed.is_same("openssl:all", "openssl-data:all"));
    }
}
