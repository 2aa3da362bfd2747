//! Copies of the archives' own signed indexes, which a release carries. With them a node verifies the
//! archive's signature on a package that the archive has dropped, and need not trust the release key.

use std::{collections::BTreeMap, fmt, sync::Arc};

use lockkeeper_core::digest::is_sha256;
use serde::{Deserialize, Serialize};

use super::document::is_path_and_url_safe_name;

/// The names of the files that sign an archive's indexes. An archive has the first, or the other two.
pub const SIGNATURE_FILES: [&str; 3] = ["InRelease", "Release", "Release.gpg"];
/// The most indexes that a node takes for one set.
pub const MAX_SIGNED_INDEXES: usize = 128;

/// One `Packages` file of an archive, with the files that sign it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SignedIndex {
    /// Its path as the Release file lists it: `main/binary-amd64/Packages.xz`.
    pub path: String,
    pub sha256: String,
    /// The SHA-256 of each of its [`SIGNATURE_FILES`], by name.
    pub signature: BTreeMap<String, String>,
}

impl SignedIndex {
    /// Returns the path and the SHA-256 of each file. The index is the last.
    pub fn files(&self) -> impl Iterator<Item = (&String, &String)> {
        self.signature.iter().chain([(&self.path, &self.sha256)])
    }

    /// Returns the component and the architecture, or `None` for the index of a flat repository.
    #[must_use]
    pub fn component_and_arch(&self) -> Option<(&str, &str)> {
        self.path.rsplit_once('/')?.0.rsplit_once("/binary-")
    }

    /// Returns whether its names are safe in a path and in a line of sources.list(5).
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let file = self.path.rsplit('/').next().unwrap_or_default();
        self.path.split('/').all(is_path_and_url_safe_name)
            && file.split('.').next() == Some("Packages")
            && (file == self.path || self.component_and_arch().is_some())
            && !self.signature.is_empty()
            && self.signature.keys().all(|name| SIGNATURE_FILES.contains(&name.as_str()))
            && self.files().all(|(_, sha256)| is_sha256(sha256))
    }
}

/// The signed indexes of one set, with their files by SHA-256.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct CarriedIndexes {
    pub indexes: Vec<SignedIndex>,
    pub files: BTreeMap<String, Vec<u8>>,
}

impl fmt::Debug for CarriedIndexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.indexes.fmt(f)
    }
}

/// The signer that vouches for those packages of a release that the node's archives no longer list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum KeptPackages {
    /// The channel keeps none.
    #[default]
    None,
    /// Only the release key. Has the channel's own apt index.
    ByReleaseKey(Arc<str>),
    /// The archives, whose signatures the node verifies.
    ByArchives(Arc<CarriedIndexes>),
    /// Only the release key, and that is not enough for this node.
    Untrusted,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_names_no_other_file_and_no_option_of_apt() {
        for (path, signature, is_valid) in [
            ("main/binary-amd64/Packages.xz", "InRelease", true),
            ("updates/main/binary-all/Packages", "Release", true),
            ("Packages.gz", "InRelease", true),
            ("../main/binary-amd64/Packages", "InRelease", false),
            ("/main/binary-amd64/Packages", "InRelease", false),
            ("main/binary-amd64 trusted=yes/Packages", "InRelease", false),
            ("main/Packages", "InRelease", false),
            ("key.asc", "InRelease", false),
            ("Packages", "key.asc", false),
        ] {
            let (path, sha256) = (path.to_owned(), "0".repeat(64));
            let signature = [(signature.to_owned(), sha256.clone())].into();
            let index = SignedIndex { path, sha256, signature };
            assert_eq!(index.is_valid(), is_valid, "{index:?}");
        }
    }
}
