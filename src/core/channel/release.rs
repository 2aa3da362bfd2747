//! A release: what a node of each system should run.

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

/// Format of a [`Release`].
pub const SCHEMA: u32 = 1;

/// The most packages that one set may have: more than any distribution has.
const MOST: usize = 200_000;

/// How urgent a release is, for people and for `explain`; it does not make a node hurry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Urgency {
    /// Whenever.
    Low,
    /// As usual.
    #[default]
    Medium,
    /// It fixes something that is attacked, or will be.
    High,
    /// It fixes something that is being attacked.
    Critical,
}

impl Urgency {
    /// The word that people see.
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

/// One version of what a fleet runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Release {
    /// [`SCHEMA`].
    pub schema: u32,
    /// Its version; a later release has a greater one (<https://semver.org>, 11).
    pub version: Version,
    /// When it was made; for people.
    pub created: Timestamp,
    /// What it is about, or where to read that.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub notes: String,
    /// How urgent it is.
    #[serde(default)]
    pub urgency: Urgency,
    /// What each system gets. A node whose system is not here gets nothing.
    pub sets: Vec<Set>,
    /// What names of container images stand for, on every system; `None`: it says nothing of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub images: Option<Vec<Pin>>,
    #[serde(flatten)]
    others: Others,
}

/// What one system gets: packages, an image, or both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Set {
    /// The distribution, as os-release(5) has it in `ID`: `debian`.
    pub distribution: String,
    /// Its release, `VERSION_CODENAME`: `bookworm`.
    pub codename: String,
    /// The machine's architecture, as dpkg has it (`amd64`), or a CPU variant of it (`amd64v3`).
    pub arch: String,
    /// Archives that the packages are in, where the node's own do not have them (any more).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archives: Vec<Archive>,
    /// Every package that may be installed, with the one version that may. A node takes of them
    /// those that it has, and those that they need.
    #[serde(default)]
    pub packages: Vec<Package>,
    /// The whole system, for nodes that are ready for images; they take no packages then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<SystemImage>,
}

/// One version of one package, to the byte.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Package {
    /// Name, without architecture.
    pub name: String,
    /// Architecture of the package: `amd64`, `all`.
    pub arch: String,
    /// Version.
    pub version: String,
    /// SHA-256 of the file, lower-case hex.
    pub sha256: String,
    /// Its size in bytes.
    pub size: u64,
}

impl Package {
    /// `name:arch`
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}:{}", self.name, self.arch)
    }
}

impl Release {
    /// A new one.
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

    /// Reads the document of release `version`.
    ///
    /// # Errors
    /// When it is not one, or one of another version, or has what is not known here.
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

    /// The set for a system.
    #[must_use]
    pub fn set(&self, distribution: &Distribution, arch: &str) -> Option<&Set> {
        self.sets.iter().find(|set| {
            set.distribution == distribution.id
                && set.codename == distribution.codename
                && set.arch == arch
        })
    }

    /// The sets that a machine can use, the best first: those of its CPU variants, then that of its
    /// architecture.
    pub fn usable_sets<'a>(
        &'a self,
        (distribution, arch): &'a (Distribution, String),
        variants: &'a [String],
    ) -> impl Iterator<Item = &'a Set> {
        variants.iter().chain([arch]).filter_map(|arch| self.set(distribution, arch))
    }
}

impl Set {
    /// `debian bookworm (amd64)`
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
    /// deb-version(7) and Debian Policy 5.6.1 say what a name and a version may be made of.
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

/// The largest image: more than an index can have is refused there.
pub(crate) const LARGEST_IMAGE: u64 = 16 << 30;

fn check_image(image: &SystemImage) -> Result<(), InvalidImage> {
    let SystemImage { version, sha256, size } = image;
    if !is_sha256(sha256) {
        return Err(InvalidImage::Digest(sha256.clone()));
    }
    may_be_image(version, *size)
}

/// Whether a release may have an image of this version and size (in bytes).
pub fn may_be_image(version: &str, size: u64) -> Result<(), InvalidImage> {
    if !plain(version) || version.len() > 200 {
        return Err(InvalidImage::Version(version.to_owned()));
    }
    if size == 0 || size > LARGEST_IMAGE {
        return Err(InvalidImage::Size { size, limit: LARGEST_IMAGE });
    }
    Ok(())
}

/// A name of characters that mean nothing to a file system, a server or an address.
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
            "the release has \"only_on_mondays\", which this version of lockkeeper does not know"
        );
        parse(&with("x-ticket")).unwrap();
        let twice = with("notes").replacen("true", "\"a\", \"notes\": \"b\"", 1);
        assert!(parse(&twice).unwrap_err().contains("duplicate field `notes`"));
    }

    #[test]
    fn a_release_is_what_it_was_asked_for_and_each_thing_is_there_once() {
        assert_eq!(
            refused(|r| r.version = Version::new(2026, 8, 0)),
            "it says that it is 2026.8.0, not 2026.9.0"
        );
        assert_eq!(
            refused(|r| r.schema = 2),
            "it has format 2, and this version of lockkeeper knows format 1"
        );
        assert_eq!(
            refused(|r| r.sets.push(r.sets[0].clone())),
            "it has two sets for debian bookworm (amd64)"
        );
        assert_eq!(
            refused(|r| r.sets[0].packages.push(package())),
            "openssl:amd64 is there twice for debian bookworm (amd64)"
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
            assert!(text.ends_with(&format!("is no {what} of a package")), "{text}");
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
            (SystemImage { version: "../12".to_owned(), ..image.clone() }, "is no version"),
            (SystemImage { sha256: "0F".repeat(32), ..image.clone() }, "is no SHA-256"),
            (SystemImage { size: 0, ..image.clone() }, "is empty"),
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
