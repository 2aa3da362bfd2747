//! Names a version in the terms in which it is quarantined.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    digest::is_sha256,
    image_name::{short_image_id, strip_digest_prefix},
};

/// A version of a source package, a container image, a system image or a channel's release.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NamedVersion {
    pub name: String,
    /// For an image, its SHA-256 in hex digits.
    pub version: String,
}

/// A binary package on a machine, with its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstalledPackage {
    pub binary: NamedVersion,
    pub source: NamedVersion,
}

impl NamedVersion {
    #[must_use]
    pub fn new(name: &str, version: &str) -> Self {
        Self { name: name.to_owned(), version: strip_digest_prefix(version).to_owned() }
    }

    /// Returns the source of this binary package, given its `Source` field: empty, `NAME` or
    /// `NAME (VERSION)`. A rebuild (`+b1`) may fix a package, so it counts as another version.
    #[must_use]
    pub fn source_from_field(&self, field: &str) -> Self {
        let (name, version) = field.split_once('(').unwrap_or((field, &self.version));
        let (name, version) = (name.trim(), version.trim_end_matches(')').trim());
        let rebuild = self.version.split_once(version).map_or("", |(_, suffix)| suffix);
        Self::new(if name.is_empty() { &self.name } else { name }, &format!("{version}{rebuild}"))
    }

    #[must_use]
    pub fn short_version(&self) -> &str {
        short_version(&self.version)
    }

    pub(crate) fn is_digest(&self) -> bool {
        is_sha256(&self.version)
    }
}

/// Abbreviates `version` if it is a digest.
#[must_use]
pub fn short_version(version: &str) -> &str {
    if is_sha256(version) { short_image_id(version) } else { version }
}

impl fmt::Display for NamedVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name, self.short_version())
    }
}

/// The software versions that a machine runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SoftwareVersions {
    /// The lockkeeper version.
    pub agent: String,
    /// The Linux distribution.
    pub system: String,
    /// Its `ID` and `VERSION_CODENAME`: `debian bookworm`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub distribution: Option<String>,
    /// The version of the running kernel.
    pub kernel: String,
    /// The release of the machine's channel that it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// The channel that the machine follows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub channel: Option<String>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn binary_packages_of_one_source_have_the_same_source_version() {
        for (name, version, field, expected) in [
            ("nginx", "1.22.1-9", "", "nginx 1.22.1-9"),
            ("nginx-common", "1.22.1-9", "nginx", "nginx 1.22.1-9"),
            ("libdevmapper1.02.1", "2:1.02.185-2", "lvm2 (2.03.16-2)", "lvm2 2.03.16-2"),
            ("bsdutils", "1:2.38.1-5+b1", "util-linux (2.38.1-5)", "util-linux 2.38.1-5+b1"),
            ("mount", "2.38.1-5+b1", "util-linux (2.38.1-5)", "util-linux 2.38.1-5+b1"),
        ] {
            let source = NamedVersion::new(name, version).source_from_field(field);
            assert_eq!(source.to_string(), expected);
        }
    }

    proptest! {
        #[test]
        fn any_source_field_gives_a_name(version in ".{0,12}", field in ".{0,24}") {
            prop_assert!(!NamedVersion::new("a", &version).source_from_field(&field).name.is_empty());
        }
    }
}
