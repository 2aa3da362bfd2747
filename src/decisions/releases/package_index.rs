//! Reads the entries of an apt index, and writes those of the index that a channel keeps for a set.

use std::fmt::Write as _;

use lockkeeper_core::packages::version::NamedVersion;

use super::release::ReleasePackage;

/// The control fields that apt needs to resolve an upgrade.
pub const INDEX_FIELDS: [&str; 21] = [
    "Package",
    "Source",
    "Version",
    "Architecture",
    "Architecture-Variant",
    "Multi-Arch",
    "Essential",
    "Protected",
    "Important",
    "Priority",
    "Section",
    "Installed-Size",
    "Provides",
    "Pre-Depends",
    "Depends",
    "Recommends",
    "Suggests",
    "Enhances",
    "Conflicts",
    "Breaks",
    "Replaces",
];
const SIGNED_INDEX_FIELD: &str = "X-Signed-Index";
const SECURITY_FIELD: &str = "X-Security";

/// One version of a package in an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexEntry<'a> {
    pub name: &'a str,
    pub arch: &'a str,
    pub version: &'a str,
    /// Whether a security archive has had it.
    pub is_security: bool,
    stanza: &'a str,
}

/// Returns the value of a stanza's field, with its continuation lines.
#[must_use]
pub fn stanza_field<'a>(mut stanza: &'a str, name: &str) -> Option<&'a str> {
    while !stanza.is_empty() {
        let mut ends = stanza.match_indices('\n').map(|(at, _)| at + 1);
        let end = ends.find(|end| !stanza[*end..].starts_with([' ', '\t']));
        let field;
        (field, stanza) = stanza.split_at(end.unwrap_or(stanza.len()));
        if let Some((key, value)) = field.split_at_checked(name.len())
            && key.eq_ignore_ascii_case(name)
            && let Some(value) = value.strip_prefix(':')
        {
            return Some(value.trim());
        }
    }
    None
}

/// Returns the entries of an index that have a name, an architecture and a version.
pub fn parse_index(text: &str) -> impl Iterator<Item = IndexEntry<'_>> {
    text.split("\n\n").filter_map(|stanza| {
        let field = |name| stanza_field(stanza, name);
        let (name, arch, version) = (field("Package")?, field("Architecture")?, field("Version")?);
        Some(IndexEntry { name, arch, version, is_security: false, stanza })
    })
}

/// Like [`parse_index`], for an index of [`IndexEntry::to_kept_entry`].
pub fn parse_kept_index(text: &str) -> impl Iterator<Item = IndexEntry<'_>> {
    parse_index(text)
        .map(|entry| IndexEntry { is_security: entry.field(SECURITY_FIELD).is_some(), ..entry })
}

/// Returns the fields that end the entry of a kept package.
#[must_use]
pub fn kept_file_fields(ReleasePackage { sha256, size, .. }: &ReleasePackage) -> String {
    format!("Filename: {sha256}.deb\nSize: {size}\nSHA256: {sha256}\n\n")
}

impl<'a> IndexEntry<'a> {
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&'a str> {
        stanza_field(self.stanza, name)
    }

    #[must_use]
    pub fn binary(&self) -> NamedVersion {
        NamedVersion::new(self.name, self.version)
    }

    #[must_use]
    pub fn source(&self) -> NamedVersion {
        self.binary().source_from_field(self.field("Source").unwrap_or_default())
    }

    /// Returns the SHA-256 of the [signed index](super::signed_index) that lists a kept package.
    #[must_use]
    pub fn signed_index(&self) -> Option<&'a str> {
        self.field(SIGNED_INDEX_FIELD)
    }

    /// Returns `None` if the index gives no digest or size.
    #[must_use]
    pub fn to_release_package(&self) -> Option<ReleasePackage> {
        Some(ReleasePackage {
            name: self.name.to_owned(),
            arch: self.arch.to_owned(),
            version: self.version.to_owned(),
            sha256: self.field("SHA256")?.to_ascii_lowercase(),
            size: self.field("Size")?.parse().ok()?,
        })
    }

    /// Returns the entry for the channel's own index, in which the file is `package`.
    #[must_use]
    pub fn to_kept_entry(&self, package: &ReleasePackage, signed_index: Option<&str>) -> String {
        let own = [
            (SIGNED_INDEX_FIELD, signed_index),
            (SECURITY_FIELD, self.is_security.then_some("yes")),
        ];
        let mut text = String::new();
        for (name, value) in
            INDEX_FIELDS.into_iter().map(|name| (name, self.field(name))).chain(own)
        {
            if let Some(value) = value {
                let _ = writeln!(text, "{name}: {value}");
            }
        }
        text + &kept_file_fields(package)
    }
}
