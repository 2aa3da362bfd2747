//! A release: the signed document that lists the exact packages and images that nodes of each
//! distribution and architecture should run.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use jiff::Timestamp;
use lockkeeper_core::{digest::is_sha256, packages::plan::SystemImage};
use semver::Version;
use serde::{Deserialize, Serialize};

use super::{
    archive::{self, AptArchive},
    document::{
        self, ChannelDocumentError, InvalidDocumentValue, InvalidSystemImage, UnknownFields,
        is_path_and_url_safe_name,
    },
    pins::{self, ContainerImagePin},
    signed_index::{MAX_SIGNED_INDEXES, SignedIndex},
};

/// The schema version of [`Release`].
pub const RELEASE_SCHEMA_VERSION: u32 = 1;

/// The maximum number of packages in one set, which is more than any distribution has.
const MAX_PACKAGES_PER_SET: usize = 200_000;

/// How urgent a release is. Shown to administrators, for example by `explain`; nodes do not install
/// urgent releases sooner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReleaseUrgency {
    Low,
    #[default]
    Medium,
    /// The release fixes a vulnerability that is exploited, or is expected to be.
    High,
    /// The release fixes a vulnerability that is under active attack.
    Critical,
}

impl ReleaseUrgency {
    /// Returns the urgency's lower-case name for display.
    #[must_use]
    pub const fn name(self) -> &'static str {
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
    /// The format version, always [`RELEASE_SCHEMA_VERSION`].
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
    pub urgency: ReleaseUrgency,
    /// One set for each distribution and architecture. A node without a matching set installs
    /// nothing.
    pub sets: Vec<ReleaseSystemSet>,
    /// The container images that the release pins on all systems. `None` leaves container images
    /// unrestricted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub images: Option<Vec<ContainerImagePin>>,
    /// The archives' indexes that list the packages, by [the name of a set](ReleaseSystemSet::system_name).
    #[serde(rename = "x-signed-indexes", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signed_indexes: BTreeMap<String, Vec<SignedIndex>>,
    #[serde(flatten)]
    unknown_fields: UnknownFields,
}

/// The contents of a release for one distribution and architecture: packages, a system image, or
/// both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReleaseSystemSet {
    /// The distribution's `ID` in os-release(5): `debian`.
    pub distribution: String,
    /// The distribution's `VERSION_CODENAME` in os-release(5): `bookworm`.
    pub codename: String,
    /// The machine's dpkg architecture (`amd64`), or a CPU variant of it (`amd64v3`).
    pub arch: String,
    /// Extra archives for packages that the node's own sources do not provide, or no longer do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archives: Vec<AptArchive>,
    /// Every package that may be installed, each with its only allowed version. A node updates the
    /// packages that it already has and installs their dependencies.
    #[serde(default)]
    pub packages: Vec<ReleasePackage>,
    /// A complete system image. Nodes that are prepared for images install it instead of the
    /// packages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<SystemImage>,
}

/// A node's system, in the terms of [`ReleaseSystemSet`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSystem {
    pub distribution: String,
    pub codename: String,
    pub arch: String,
    /// The CPU variants whose packages the node accepts, the preferred one first.
    pub variants: Vec<String>,
}

impl fmt::Display for NodeSystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ({})", self.distribution, self.codename, self.arch)
    }
}

/// One exact package file in a release, identified by version and digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReleasePackage {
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

impl ReleasePackage {
    /// Returns the package's `name:arch` key.
    #[must_use]
    pub fn name_arch_key(&self) -> String {
        format!("{}:{}", self.name, self.arch)
    }
}

impl Release {
    #[must_use]
    pub fn new(version: Version, created: Timestamp, sets: Vec<ReleaseSystemSet>) -> Self {
        Self {
            schema: RELEASE_SCHEMA_VERSION,
            version,
            created,
            notes: String::new(),
            urgency: ReleaseUrgency::default(),
            sets,
            images: None,
            signed_indexes: BTreeMap::new(),
            unknown_fields: UnknownFields::new(),
        }
    }

    /// Parses and validates a release document. Rejects unknown fields, and a document for a
    /// version other than `version`.
    pub fn parse(text: &[u8], version: &Version) -> Result<Self, ChannelDocumentError> {
        let release: Self = serde_json::from_slice(text)?;
        document::ensure_supported_schema(release.schema, RELEASE_SCHEMA_VERSION)?;
        document::reject_unknown_fields("the release", &release.unknown_fields)?;
        if release.version != *version {
            let (found, expected) = (release.version, version.clone());
            return Err(InvalidDocumentValue::WrongRelease { found, expected }.into());
        }
        release.validate()?;
        Ok(release)
    }

    /// Checks the values of all fields.
    pub fn validate(&self) -> Result<(), InvalidDocumentValue> {
        let mut systems = BTreeSet::new();
        for set in &self.sets {
            set.validate()?;
            if !systems.insert((&set.distribution, &set.codename, &set.arch)) {
                return Err(InvalidDocumentValue::DuplicateSet { system: set.system_name() });
            }
        }
        for (system, indexes) in &self.signed_indexes {
            if indexes.len() > MAX_SIGNED_INDEXES || !indexes.iter().all(SignedIndex::is_valid) {
                return Err(InvalidDocumentValue::SignedIndexes { system: system.clone() });
            }
        }
        let images = self.images.as_deref().unwrap_or_default();
        let mut names = BTreeSet::new();
        if images.len() > pins::MAX_CONTAINER_IMAGE_PINS {
            return Err(InvalidDocumentValue::TooManyImages {
                limit: pins::MAX_CONTAINER_IMAGE_PINS,
            });
        }
        match images.iter().find(|pin| !names.insert(&pin.name)) {
            Some(pin) => Err(InvalidDocumentValue::DuplicateImage(pin.name.clone())),
            None => Ok(()),
        }
    }

    /// Returns the sets that a machine can use, best first: the sets for its CPU variants, then the
    /// set for its base architecture.
    pub fn sets_usable_on_system<'a>(
        &'a self,
        system: &'a NodeSystem,
    ) -> impl Iterator<Item = &'a ReleaseSystemSet> {
        system.variants.iter().chain([&system.arch]).filter_map(|arch| {
            self.sets.iter().find(|set| {
                (&set.distribution, &set.codename, &set.arch)
                    == (&system.distribution, &system.codename, arch)
            })
        })
    }

    /// Returns this release's set for the same system as `other`.
    #[must_use]
    pub fn set_for_same_system(&self, other: &ReleaseSystemSet) -> Option<&ReleaseSystemSet> {
        self.sets.iter().find(|set| set.system_name() == other.system_name())
    }
}

impl ReleaseSystemSet {
    /// Describes the set's target system for messages: `debian bookworm (amd64)`.
    #[must_use]
    pub fn system_name(&self) -> String {
        format!("{} {} ({})", self.distribution, self.codename, self.arch)
    }

    fn validate(&self) -> Result<(), InvalidDocumentValue> {
        if self.packages.len() > MAX_PACKAGES_PER_SET {
            return Err(InvalidDocumentValue::TooManyPackages {
                system: self.system_name(),
                limit: MAX_PACKAGES_PER_SET,
            });
        }
        if self.archives.len() > archive::MAX_APT_ARCHIVES_PER_SET {
            return Err(InvalidDocumentValue::TooManyArchives {
                system: self.system_name(),
                limit: archive::MAX_APT_ARCHIVES_PER_SET,
            });
        }
        self.archives.iter().try_for_each(AptArchive::validate)?;
        self.image.as_ref().map_or(Ok(()), validate_system_image)?;
        let mut seen = BTreeSet::new();
        for package in &self.packages {
            package.validate()?;
            if !seen.insert(package.name_arch_key()) {
                return Err(InvalidDocumentValue::DuplicatePackage {
                    package: package.name_arch_key(),
                    system: self.system_name(),
                });
            }
        }
        Ok(())
    }
}

impl ReleasePackage {
    /// Validates the package's fields. deb-version(7) and Debian Policy 5.6.1 define the characters
    /// allowed in versions and names.
    fn validate(&self) -> Result<(), InvalidDocumentValue> {
        let is_token = |text: &str, extra_chars: &str| {
            text.starts_with(|c: char| c.is_ascii_alphanumeric())
                && text.len() <= 200
                && text.chars().all(|c| c.is_ascii_alphanumeric() || extra_chars.contains(c))
        };
        let parts = [
            (is_token(&self.name, "+-."), "name", &self.name),
            (is_token(&self.arch, "-"), "architecture", &self.arch),
            (is_token(&self.version, ".+-~:"), "version", &self.version),
            (is_sha256(&self.sha256), "SHA-256", &self.sha256),
        ];
        match parts.into_iter().find(|(fits, ..)| !fits) {
            None => Ok(()),
            Some((_, field, text)) => {
                Err(InvalidDocumentValue::PackageField { field, text: text.clone() })
            }
        }
    }
}

/// The maximum size of a system image in bytes. The chunk index separately rejects an image with
/// too many chunks.
pub(crate) const MAX_SYSTEM_IMAGE_SIZE: u64 = 16 << 30;

fn validate_system_image(image: &SystemImage) -> Result<(), InvalidSystemImage> {
    let SystemImage { version, sha256, size } = image;
    if !is_sha256(sha256) {
        return Err(InvalidSystemImage::Digest(sha256.clone()));
    }
    validate_image_version_and_size(version, *size)
}

/// Checks that a release may contain a system image with the given version and size in bytes.
pub fn validate_image_version_and_size(version: &str, size: u64) -> Result<(), InvalidSystemImage> {
    if !is_path_and_url_safe_name(version) || version.len() > 200 {
        return Err(InvalidSystemImage::Version(version.to_owned()));
    }
    if size == 0 || size > MAX_SYSTEM_IMAGE_SIZE {
        return Err(InvalidSystemImage::Size { size, limit: MAX_SYSTEM_IMAGE_SIZE });
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn sample_release_package() -> ReleasePackage {
        ReleasePackage {
            name: "openssl".to_owned(),
            arch: "amd64".to_owned(),
            version: "3.0.14-1~deb12u2".to_owned(),
            sha256: "0f".repeat(32),
            size: 12,
        }
    }

    pub(crate) fn sample_release(packages: Vec<ReleasePackage>) -> Release {
        let set = ReleaseSystemSet {
            distribution: "debian".to_owned(),
            codename: "bookworm".to_owned(),
            arch: "amd64".to_owned(),
            archives: Vec::new(),
            packages,
            image: None,
        };
        Release::new(Version::new(2026, 9, 0), Timestamp::UNIX_EPOCH, vec![set])
    }

    fn parse_release_json(text: &str) -> Result<Release, String> {
        let version = Version::new(2026, 9, 0);
        Release::parse(text.as_bytes(), &version).map_err(|error| error.to_string())
    }

    fn release_parse_error_after_edit(change: impl FnOnce(&mut Release)) -> String {
        let mut release = sample_release(vec![sample_release_package()]);
        change(&mut release);
        parse_release_json(&serde_json::to_string(&release).unwrap()).unwrap_err()
    }

    #[test]
    fn release_round_trips() {
        let release = sample_release(vec![sample_release_package()]);
        assert_eq!(parse_release_json(&serde_json::to_string(&release).unwrap()).unwrap(), release);
    }

    #[test]
    fn unknown_fields_are_rejected_unless_they_start_with_x() {
        let text = serde_json::to_string(&sample_release(vec![sample_release_package()])).unwrap();
        let with = |field: &str| text.replacen('{', &format!("{{\"{field}\": true, "), 1);
        assert_eq!(
            parse_release_json(&with("only_on_mondays")).unwrap_err(),
            "the release has the field \"only_on_mondays\", which this version of lockkeeper does not know"
        );
        parse_release_json(&with("x-ticket")).unwrap();
        let twice = with("notes").replacen("true", "\"a\", \"notes\": \"b\"", 1);
        assert!(parse_release_json(&twice).unwrap_err().contains("duplicate field `notes`"));
    }

    #[test]
    fn wrong_version_wrong_schema_and_duplicates_are_rejected() {
        assert_eq!(
            release_parse_error_after_edit(|r| r.version = Version::new(2026, 8, 0)),
            "the document describes release 2026.8.0, not 2026.9.0"
        );
        assert_eq!(
            release_parse_error_after_edit(|r| r.schema = 2),
            "schema version 2 is not supported; this version of lockkeeper supports 1"
        );
        assert_eq!(
            release_parse_error_after_edit(|r| r.sets.push(r.sets[0].clone())),
            "the release has two sets for debian bookworm (amd64)"
        );
        assert_eq!(
            release_parse_error_after_edit(|r| r.sets[0].packages.push(sample_release_package())),
            "openssl:amd64 is listed twice for debian bookworm (amd64)"
        );
    }

    #[test]
    fn package_fields_with_unsafe_characters_are_rejected() {
        type Mutation = fn(&mut ReleasePackage);
        let cases: [(Mutation, &str); 5] = [
            (|p| p.name = "../x".into(), "name"),
            (|p| p.name = String::new(), "name"),
            (|p| p.arch = "all ".into(), "architecture"),
            (|p| p.version = "1\nPin: x".into(), "version"),
            (|p| p.sha256 = "0F".repeat(32), "SHA-256"),
        ];
        for (change, field) in cases {
            let text = release_parse_error_after_edit(|r| change(&mut r.sets[0].packages[0]));
            assert!(text.ends_with(&format!("is not a valid package {field}")), "{text}");
        }
    }

    #[test]
    fn system_image_is_validated_and_needs_no_packages() {
        let image = SystemImage { version: "12.9".to_owned(), sha256: "0f".repeat(32), size: 4096 };
        let round_trip = |image: &SystemImage| {
            let mut release = sample_release(vec![]);
            release.sets[0].image = Some(image.clone());
            let text = serde_json::to_string(&release).unwrap().replace("\"packages\":[],", "");
            assert!(!text.contains("packages"));
            parse_release_json(&text).map(|read| assert_eq!(read, release))
        };
        round_trip(&image).unwrap();
        for (wrong, why) in [
            (
                SystemImage { version: "../12".to_owned(), ..image.clone() },
                "is not a valid image version",
            ),
            (SystemImage { sha256: "0F".repeat(32), ..image.clone() }, "is not a valid SHA-256"),
            (SystemImage { size: 0, ..image.clone() }, "must not be empty"),
            (SystemImage { size: MAX_SYSTEM_IMAGE_SIZE + 1, ..image }, "or larger than"),
        ] {
            let message = round_trip(&wrong).unwrap_err();
            assert!(message.contains(why), "{message}");
        }
    }

    #[test]
    fn set_must_match_distribution_and_architecture() {
        let release = sample_release(vec![]);
        let is_usable = |codename: &str, arch: &str| {
            let (distribution, variants) = ("debian".to_owned(), Vec::new());
            let system =
                NodeSystem { distribution, codename: codename.into(), arch: arch.into(), variants };
            release.sets_usable_on_system(&system).count() == 1
        };
        assert!(is_usable("bookworm", "amd64"));
        assert!(!is_usable("trixie", "amd64") && !is_usable("bookworm", "arm64"));
    }
}
