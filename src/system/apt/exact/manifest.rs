//! Defines manifests, which record the state of a machine's files at one moment of an update, and
//! where their copies are saved.
//!
//! File names, link targets and extended attributes are arbitrary bytes. They are percent-encoded,
//! so that JSON can hold them and messages can show them.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use lockkeeper_host::state_file;
use lockkeeper_packages::{PackageError, durable};
use serde::{Deserialize, Serialize};

use super::limits::LeftAlone;

const FILE_MANIFEST_SCHEMA_VERSION: u32 = 1;

/// File entries keyed by absolute path. No path has a symbolic link in its directory part, and a
/// directory sorts before its contents.
pub(crate) type FileEntries = BTreeMap<String, ManifestFileEntry>;

/// The point in an update at which a manifest is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManifestMoment {
    /// During staging. This manifest lists the files in the rebuilt packages.
    Staged,
    /// Immediately before the update is installed.
    Before,
    /// Immediately after the update is installed.
    After,
    /// At the start of the rollback.
    Start,
}

impl ManifestMoment {
    /// Returns the manifest's path without extension, relative to the plan's `back` directory.
    pub(crate) fn manifest_path_stem(self) -> &'static str {
        match self {
            Self::Staged => "staged",
            Self::Before => "state/before",
            Self::After => "state/after",
            Self::Start => "state/start",
        }
    }

    pub fn manifest_path(self, rollback_dir: &Path) -> PathBuf {
        rollback_dir.join(format!("{}.json", self.manifest_path_stem()))
    }
}

/// The journals of who has written what during the installation and during the rollback, relative to
/// the plan's `back` directory.
pub(super) const INSTALLATION_WRITES: &str = "state/apply.writes";
pub(super) const ROLLBACK_WRITES: &str = "state/undo.writes";

/// Sets of file paths, keyed by package name.
pub(crate) type PathsByPackage = BTreeMap<String, BTreeSet<String>>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FileManifest {
    pub files: FileEntries,
    /// The paths in the new packages. Only set in the staging manifest.
    pub shipped: PathsByPackage,
    /// The locations on this machine of the files of each package's old and new version. Only set
    /// in the manifest from before the installation.
    pub owned: PathsByPackage,
    /// The directories that also contain paths missing from `files`. Only set in the manifest from
    /// before the installation.
    pub incomplete: BTreeSet<String>,
    /// The paths that an administrator or another program changed while the transaction was
    /// interrupted.
    pub foreign: BTreeSet<String>,
    /// The paths that are missing from `files` although they may exist.
    #[serde(default)]
    pub left_alone: LeftAlone,
}

impl FileManifest {
    pub fn load(rollback_dir: &Path, moment: ManifestMoment) -> Result<Option<Self>, PackageError> {
        Ok(state_file::read_state_file(
            &moment.manifest_path(rollback_dir),
            FILE_MANIFEST_SCHEMA_VERSION,
        )?)
    }

    /// Stores the manifest durably. The file copies that it refers to must already be on disk.
    pub fn store(&self, rollback_dir: &Path, moment: ManifestMoment) -> Result<(), PackageError> {
        #[derive(Serialize)]
        struct VersionedManifest<'a> {
            schema: u32,
            #[serde(flatten)]
            manifest: &'a FileManifest,
        }
        let path = moment.manifest_path(rollback_dir);
        serde_json::to_vec(&VersionedManifest {
            schema: FILE_MANIFEST_SCHEMA_VERSION,
            manifest: self,
        })
        .map_err(Into::into)
        .and_then(|json| state_file::replace_file_atomically(&path, &json, 0o600))
        .map_err(PackageError::io("write", &path))?;
        durable::sync_path_to_disk(rollback_dir)
    }
}

/// The recorded state of a regular file, directory or symbolic link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestFileEntry {
    pub kind: FileKind,
    pub access: FileOwnerModeXattrs,
    pub stamp: FileInodeAndTimes,
    /// The location of a regular file's saved content, if it was saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<SavedCopy>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FileKind {
    File { size: u64 },
    Directory,
    Symlink { target: String },
}

/// A file's owner, mode and extended attributes, which include capabilities and ACLs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileOwnerModeXattrs {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub xattrs: BTreeMap<String, String>,
}

/// A file's inode and timestamps. They change whenever the file does, so a file with a known stamp
/// need not be read again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileInodeAndTimes {
    pub inode: u64,
    /// The modification time, as seconds and nanoseconds.
    pub mtime: (i64, i64),
    pub ctime: (i64, i64),
}

/// The location and digest of a file's saved content, inside a rebuilt package or a manifest's data
/// file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedCopy {
    /// The file that holds the copy, relative to the plan's `back` directory.
    pub file: String,
    /// Where a zstd stream begins in that file. `offset` then counts its decompressed bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<u64>,
    pub offset: u64,
    pub blake3: String,
}

impl ManifestFileEntry {
    pub(crate) fn is_directory(&self) -> bool {
        self.kind == FileKind::Directory
    }

    /// Returns the size of the content, the link's target and the extended attributes.
    pub(crate) fn saved_bytes(&self) -> u64 {
        let xattrs = self.access.xattrs.iter().map(|(name, value)| name.len() + value.len());
        let xattrs = xattrs.sum::<usize>() as u64;
        match &self.kind {
            FileKind::File { size } => size.saturating_add(xattrs),
            FileKind::Symlink { target } => target.len() as u64 + xattrs,
            FileKind::Directory => xattrs,
        }
    }

    /// Returns whether this entry is the same file as `earlier`, and was not touched in between.
    pub(crate) fn is_untouched_since(&self, earlier: &Self) -> bool {
        self.stamp == earlier.stamp && self.kind == earlier.kind
    }

    /// Compares the type and content of two entries. Regular files without a digest are compared by
    /// size and modification time.
    pub(crate) fn has_same_content(&self, other: &Self) -> bool {
        self.kind == other.kind
            && match (&self.kind, &self.copy, &other.copy) {
                (FileKind::File { .. }, Some(own), Some(other)) => own.blake3 == other.blake3,
                (FileKind::File { .. }, ..) => self.stamp.mtime == other.stamp.mtime,
                (FileKind::Directory | FileKind::Symlink { .. }, ..) => true,
            }
    }
}

/// Returns whether a path has the same state in two manifests. `None` stands for a path that does
/// not exist.
pub fn is_same_file_state(a: Option<&ManifestFileEntry>, b: Option<&ManifestFileEntry>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => {
            a.is_untouched_since(b) || (a.has_same_content(b) && a.access == b.access)
        }
        _ => a.is_none() && b.is_none(),
    }
}

/// Returns the paths whose state differs between two manifests.
pub(crate) fn paths_differing_in_manifests<'a>(
    a: &'a FileEntries,
    b: &'a FileEntries,
) -> impl Iterator<Item = &'a String> {
    let paths = a.keys().chain(b.keys().filter(|path| !a.contains_key(*path)));
    paths.filter(|path| !is_same_file_state(a.get(*path), b.get(*path)))
}
