//! A manifest: the files of a machine at one moment of an update, and where copies of them are.
//!
//! File names, link targets and extended attributes are bytes. They are percent-encoded here, so that JSON
//! can hold them and a message can show them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

use lockkeeper_host::state_file;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use serde::{Deserialize, Serialize};

use crate::{PackageError, durable};

const SCHEMA: u32 = 1;

/// Entries by absolute path. No path has a symbolic link in its directory part. A directory sorts before its
/// contents.
pub(crate) type Files = BTreeMap<String, Entry>;

/// When a manifest is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// While the plan is staged: the files in the rebuilt packages.
    Staged,
    /// Directly before the installation.
    Before,
    /// Directly after the installation.
    After,
    /// At the start of the rollback.
    Start,
}

impl Moment {
    /// The manifest's file name without extension, relative to the plan's `back` directory.
    pub(crate) fn stem(self) -> &'static str {
        match self {
            Self::Staged => "staged",
            Self::Before => "state/before",
            Self::After => "state/after",
            Self::Start => "state/start",
        }
    }

    pub fn path(self, back: &Path) -> PathBuf {
        back.join(format!("{}.json", self.stem()))
    }
}

/// Paths by package name.
pub(crate) type Owned = BTreeMap<String, BTreeSet<String>>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub files: Files,
    /// Only when staged: the paths in the new packages.
    pub shipped: Owned,
    /// Only before the installation: where the files of both versions are on this machine.
    pub owned: Owned,
    /// Only before the installation: the directories with contents that are not in `files`.
    pub incomplete: BTreeSet<String>,
    /// Paths that somebody else changed while the transaction was interrupted.
    pub foreign: BTreeSet<String>,
}

impl Manifest {
    pub fn load(back: &Path, moment: Moment) -> Result<Option<Self>, PackageError> {
        Ok(state_file::read(&moment.path(back), SCHEMA)?)
    }

    /// Stores it durably. The copies that it refers to must be on disk already.
    pub fn store(&self, back: &Path, moment: Moment) -> Result<(), PackageError> {
        #[derive(Serialize)]
        struct Document<'a> {
            schema: u32,
            #[serde(flatten)]
            manifest: &'a Manifest,
        }
        let path = moment.path(back);
        serde_json::to_vec(&Document { schema: SCHEMA, manifest: self })
            .map_err(Into::into)
            .and_then(|json| state_file::replace(&path, &json, 0o600))
            .map_err(PackageError::io("write", &path))?;
        durable::sync(back)
    }
}

/// A regular file, directory or symbolic link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub kind: Kind,
    pub access: Access,
    pub stamp: Stamp,
    /// Where the content of a regular file is saved, if it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<SavedCopy>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    File { size: u64 },
    Directory,
    Symlink { target: String },
}

/// Owner, mode and extended attributes, which include capabilities and ACLs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub xattrs: BTreeMap<String, String>,
}

/// Changes whenever the file does, so a file with a known stamp need not be read again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub inode: u64,
    /// Seconds and nanoseconds.
    pub mtime: (i64, i64),
    pub ctime: (i64, i64),
}

/// A range of bytes in a rebuilt package, or in a manifest's data file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedCopy {
    /// Relative to the plan's `back` directory.
    pub file: String,
    pub offset: u64,
    pub blake3: String,
}

impl Entry {
    pub(crate) fn is_directory(&self) -> bool {
        self.kind == Kind::Directory
    }

    /// Whether both are the same file, not touched in between.
    pub(crate) fn is_untouched_since(&self, earlier: &Self) -> bool {
        self.stamp == earlier.stamp && self.kind == earlier.kind
    }

    /// Compares type and content. Regular files without a digest are compared by size and modification time.
    pub(crate) fn has_content_of(&self, other: &Self) -> bool {
        self.kind == other.kind
            && match (&self.kind, &self.copy, &other.copy) {
                (Kind::File { .. }, Some(own), Some(other)) => own.blake3 == other.blake3,
                (Kind::File { .. }, ..) => self.stamp.mtime == other.stamp.mtime,
                (Kind::Directory | Kind::Symlink { .. }, ..) => true,
            }
    }
}

/// Whether a path has the same state in two manifests; `None` stands for a path that does not exist.
pub fn is_same(a: Option<&Entry>, b: Option<&Entry>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => {
            a.is_untouched_since(b) || (a.has_content_of(b) && a.access == b.access)
        }
        _ => a.is_none() && b.is_none(),
    }
}

/// The paths whose state differs between two manifests.
pub(crate) fn differing<'a>(a: &'a Files, b: &'a Files) -> impl Iterator<Item = &'a String> {
    let paths = a.keys().chain(b.keys().filter(|path| !a.contains_key(*path)));
    paths.filter(|path| !is_same(a.get(*path), b.get(*path)))
}

pub(crate) fn encode(bytes: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    percent_encode(bytes, ESCAPED).to_string()
}

pub(crate) fn decode(text: &str) -> OsString {
    OsString::from_vec(percent_decode_str(text).collect())
}

/// Whether `path` is `directory` or lies below it.
pub(crate) fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Splits an absolute path into directory and file name. The root directory is the empty string.
pub fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// The directories above an absolute path, the nearest first, without the root directory.
pub(crate) fn parents(path: &str) -> impl Iterator<Item = &str> {
    path.rmatch_indices('/').map(|(index, _)| &path[..index]).filter(|parent| !parent.is_empty())
}
