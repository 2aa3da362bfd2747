//! A release: the signed document that lists the exact packages and images that nodes of each
//! distribution and architecture should run.

use std::collections::BTreeSet;

use jiff::Timestamp;
use semver::Version;
use serde::{Deserialize, Serialize};

use super::{
    archive::{self, Archive},
    document::{self, DocumentError, InvalidImage, InvalidValue, Others},
    pins::{self, Pin},
};
use crate::{
    digest::is_sha256,
    packages::{choice::origin::Distribution, plan::SystemImage},
};

/// The schema version of [`Release`].
pub const SCHEMA: u32 = 1;

/// The maximum number of packages in one set, which is more than any distribution has.
const MOST: usize = 200_000;

/// How urgent a release is. Shown to administrators, for example by `explain`; nodes do not install
/// urgent releases sooner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Urgency {
    Low,
    #[default]
    Medium,
    /// The release fixes a vulnerability that is exploited, or is expected to be.
    High,
    /// The release fixes a vulnerability that is under active attack.
    Critical,
}

impl Urgency {
    /// Returns the urgency's lower-case name for display.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Low => "low",
            Self::Medium => "medium",
            Self::High => "high",
            Self::Critical => "critical",
        }
    }
}

/// One version of a fleet's software: an exact set of packages or an image for each system.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Release {
    /// The format version, always [`SCHEMA`].
    pub schema: u32,
    /// The release's version. Later releases have higher precedence (<https://semver.org>, item
    /// 11).
    pub version: Version,
    /// When the release was created. For display only.
    pub created: Timestamp,
    /// The release notes, or a link to them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub notes: String,
    #[serde(default)]
    pub urgency: Urgency,
    /// One set for each distribution and architecture. A node without a matching set installs
    /// nothing.
    pub sets: Vec<Set>,
    /// The container images that the release pins on all systems. `None` leaves container images
    /// unrestricted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub images: Option<Vec<Pin>>,
    #[serde(flatten)]
    others: Others,
}

/// The contents of a release for one distribution and architecture: packages, a system image, or
/// both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Set {
    /// The distribution's `ID` in os-release(5): `debian`.
    pub distribution: String,
    /// The distribution's `VERSION_CODENAME` in os-release(5): `bookworm`.
    pub codename: String,
    /// The machine's dpkg architecture (`amd64`), or a CPU variant of it (`amd64v3`).
    pub arch: String,
    /// Extra archives for packages that the node's own sources do not provide, or no longer do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archives: Vec<Archive>,
    /// Every package that may be installed, each with its only allowed version. A node updates the
    /// packages that it already has and installs their dependencies.
    #[serde(default)]
    pub packages: Vec<Package>,
    /// A complete system image. Nodes that are prepared for images install it instead of the
    /// packages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<SystemImage>,
}

/// One exact package file in a release, identified by version and digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Package {
    /// The package name, without an architecture suffix.
    pub name: String,
    /// Architecture of the package: `amd64`, `all`.
    pub arch: String,
    pub version: String,
    /// The SHA-256 digest of the package file, in lower-case hex.
    pub sha256: String,
    /// The size of the package file in bytes.
    pub size: u64,
}

impl Package {
    /// Returns the package's `name:arch` key.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}:{}", self.name, self.arch)
    }
}

impl Release {
    #[must_use]
    pub fn new(version: Version, created: Timestamp, sets: Vec<Set>) -> Self {
        Self {
            schema: SCHEMA,
            version,
            created,
            notes: String::new(),
            urgency: Urgency::default(),
            sets,
            images: None,
            others: Others::new(),
        }
    }

    /// Parses and validates a release document. Rejects unknown fields, and a document for a
    /// version other than `version`.
    pub fn parse(text: &[u8], version: &Version) -> Result<Self, DocumentError> {
        let release: Self = document::read(text)?;
        document::schema(release.schema, SCHEMA)?;
        document::known("the release", &release.others)?;
        if release.version != *version {
            let (found, expected) = (release.version, version.clone());
            return Err(InvalidValue::OtherRelease { found, expected }.into());
        }
        release.check()?;
        Ok(release)
    }

    fn check(&self) -> Result<(), InvalidValue> {
        let mut systems = BTreeSet::new();
        for set in &self.sets {
            set.check()?;
            if !systems.insert((&set.distribution, &set.codename, &set.arch)) {
                return Err(InvalidValue::DuplicateSet { system: set.system() });
            }
        }
        let images = self.images.as_deref().unwrap_or_default();
        let mut names = BTreeSet::new();
        if images.len() > pins::MOST {
            return Err(InvalidValue::TooManyImages { limit: pins::MOST });
        }
        match images.iter().find(|pin| !names.insert(&pin.name)) {
            Some(pin) => Err(InvalidValue::DuplicateImage(pin.name.clone())),
            None => Ok(()),
        }
    }

    /// Returns the release's set for the given distribution and architecture.
    #[must_use]
    pub fn set(&self, distribution: &Distribution, arch: &str) -> Option<&Set> {
        self.sets.iter().find(|set| {
            set.distribution == distribution.id
                && set.codename == distribution.codename
                && set.arch == arch
        })
    }

    /// Returns the sets that a machine can use, best first: the sets for its CPU variants, then the
    /// set for its base architecture.
    pub fn usable_sets<'a>(
        &'a self,
        (distribution, arch): &'a (Distribution, String),
        variants: &'a [String],
    ) -> impl Iterator<Item = &'a Set> {
        variants.iter().chain([arch]).filter_map(|arch| self.set(distribution, arch))
    }
}

impl Set {
    /// Describes the set's target system for messages: `debian bookworm (amd64)`.
    #[must_use]
    pub fn system(&self) -> String {
        format!("{} {} ({})", self.distribution, self.codename, self.arch)
    }

    fn check(&self) -> Result<(), InvalidValue> {
        if self.packages.len() > MOST {
            return Err(InvalidValue::TooManyPackages { system: self.system(), limit: MOST });
        }
        if self.archives.len() > archive::MOST {
            return Err(InvalidValue::TooManyArchives {
                system: self.system(),
                limit: archive::MOST,
            });
        }
        self.archives.iter().try_for_each(Archive::check)?;
        self.image.as_ref().map_or(Ok(()), check_image)?;
        let mut seen = BTreeSet::new();
        for package in &self.packages {
            package.check()?;
            if !seen.insert(package.key()) {
                return Err(InvalidValue::DuplicatePackage {
                    package: package.key(),
                    system: self.system(),
                });
            }
        }
        Ok(())
    }
}

impl Package {
    /// Validates the package's fields. deb-version(7) and Debian Policy 5.6.1 define the characters
    /// allowed in versions and names.
    fn check(&self) -> Result<(), InvalidValue> {
        let word = |text: &str, more: &str| {
            text.starts_with(|c: char| c.is_ascii_alphanumeric())
                && text.len() <= 200
                && text.chars().all(|c| c.is_ascii_alphanumeric() || more.contains(c))
        };
        let parts = [
            (word(&self.name, "+-."), "name", &self.name),
            (word(&self.arch, "-"), "architecture", &self.arch),
            (word(&self.version, ".+-~:"), "version", &self.version),
            (is_sha256(&self.sha256), "SHA-256", &self.sha256),
        ];
        match parts.into_iter().find(|(fits, ..)| !fits) {
            None => Ok(()),
            Some((_, field, text)) => Err(InvalidValue::PackageField { field, text: text.clone() }),
        }
    }
}

/// The maximum size of a system image in bytes. The chunk index separately rejects an image with
/// too many chunks.
pub(crate) const LARGEST_IMAGE: u64 = 16 << 30;

fn check_image(image: &SystemImage) -> Result<(), InvalidImage> {
    let SystemImage { version, sha256, size } = image;
    if !is_sha256(sha256) {
        return Err(InvalidImage::Digest(sha256.clone()));
    }
    may_be_image(version, *size)
}

/// Checks that a release may contain a system image with the given version and size in bytes.
pub fn may_be_image(version: &str, size: u64) -> Result<(), InvalidImage> {
    if !plain(version) || version.len() > 200 {
        return Err(InvalidImage::Version(version.to_owned()));
    }
    if size == 0 || size > LARGEST_IMAGE {
        return Err(InvalidImage::Size { size, limit: LARGEST_IMAGE });
    }
    Ok(())
}

/// Returns whether `name` is short and has no characters that are special to file systems, web
/// servers or URLs.
#[must_use]
pub fn plain(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.len() <= 240
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._+-~".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package() -> Package {
        Package {
            name: "openssl".to_owned(),
            arch: "amd64".to_owned(),
            version: "3.0.14-1~deb12u2".to_owned(),
            sha256: "0f".repeat(32),
            size: 12,
        }
    }

    fn release(packages: Vec<Package>) -> Release {
        let set = Set {
            distribution: "debian".to_owned(),
            codename: "bookworm".to_owned(),
            arch: "amd64".to_owned(),
            archives: Vec::new(),
            packages,
            image: None,
        };
        Release::new(Version::new(2026, 9, 0), Timestamp::UNIX_EPOCH, vec![set])
    }

    fn parse(text: &str) -> Result<Release, String> {
        let version = Version::new(2026, 9, 0);
        Release::parse(text.as_bytes(), &version).map_err(|error| error.to_string())
    }

    fn refused(change: impl FnOnce(&mut Release)) -> String {
        let mut release = release(vec![package()]);
        change(&mut release);
        parse(&serde_json::to_string(&release).unwrap()).unwrap_err()
    }

    #[test]
    fn what_is_written_is_read_again() {
        let release = release(vec![package()]);
        assert_eq!(parse(&serde_json::to_string(&release).unwrap()).unwrap(), release);
    }

    #[test]
    fn a_field_that_may_be_a_condition_is_refused_and_a_remark_is_not() {
        let text = serde_json::to_string(&release(vec![package()])).unwrap();
        let with = |field: &str| text.replacen('{', &format!("{{\"{field}\": true, "), 1);
        assert_eq!(
            parse(&with("only_on_mondays")).unwrap_err(),
            "the release has the field \"only_on_mondays\", which this version of lockkeeper does not know"
        );
        parse(&with("x-ticket")).unwrap();
        let twice = with("notes").replacen("true", "\"a\", \"notes\": \"b\"", 1);
        assert!(parse(&twice).unwrap_err().contains("duplicate field `notes`"));
    }

    #[test]
    fn a_release_is_what_it_was_asked_for_and_each_thing_is_there_once() {
        assert_eq!(
            refused(|r| r.version = Version::new(2026, 8, 0)),
            "the document describes release 2026.8.0, not 2026.9.0"
        );
        assert_eq!(
            refused(|r| r.schema = 2),
            "schema version 2 is not supported; this version of lockkeeper supports 1"
        );
        assert_eq!(
            refused(|r| r.sets.push(r.sets[0].clone())),
            "the release has two sets for debian bookworm (amd64)"
        );
        assert_eq!(
            refused(|r| r.sets[0].packages.push(package())),
            "openssl:amd64 is listed twice for debian bookworm (amd64)"
        );
    }

    #[test]
    fn what_goes_into_a_path_or_a_line_is_plain() {
        type Change = fn(&mut Package);
        let cases: [(Change, &str); 5] = [
            (|p| p.name = "../x".into(), "name"),
            (|p| p.name = String::new(), "name"),
            (|p| p.arch = "all ".into(), "architecture"),
            (|p| p.version = "1\nPin: x".into(), "version"),
            (|p| p.sha256 = "0F".repeat(32), "SHA-256"),
        ];
        for (change, what) in cases {
            let text = refused(|r| change(&mut r.sets[0].packages[0]));
            assert!(text.ends_with(&format!("is not a valid package {what}")), "{text}");
        }
    }

    #[test]
    fn an_image_is_named_to_the_byte_and_needs_no_packages() {
        let image = SystemImage { version: "12.9".to_owned(), sha256: "0f".repeat(32), size: 4096 };
        let with = |image: &SystemImage| {
            let mut release = release(vec![]);
            release.sets[0].image = Some(image.clone());
            let text = serde_json::to_string(&release).unwrap().replace("\"packages\":[],", "");
            assert!(!text.contains("packages"));
            parse(&text).map(|read| assert_eq!(read, release))
        };
        with(&image).unwrap();
        for (wrong, why) in [
            (SystemImage { version: "../12".to_owned(), ..image.clone() }, "is not a valid image version"),
            (SystemImage { sha256: "0F".repeat(32), ..image.clone() }, "is not a valid SHA-256"),
            (SystemImage { size: 0, ..image.clone() }, "must not be empty"),
            (SystemImage { size: LARGEST_IMAGE + 1, ..image }, "or larger than"),
        ] {
            let said = with(&wrong).unwrap_err();
            assert!(said.contains(why), "{said}");
        }
    }

    #[test]
    fn a_system_gets_its_own_set_or_none() {
        let debian = |codename: &str| Distribution {
            id: "debian".to_owned(),
            codename: codename.to_owned(),
            ..Distribution::default()
        };
        let release = release(vec![]);
        assert!(release.set(&debian("bookworm"), "amd64").is_some());
        assert!(release.set(&debian("trixie"), "amd64").is_none());
        assert!(release.set(&debian("bookworm"), "arm64").is_none());
    }
}
