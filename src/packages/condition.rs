//! What others do to the packages of a system, and what was left half done.

use std::{fs, os::unix::fs::MetadataExt, path::PathBuf};

use super::{
    PackageError,
    locks::{self, LockHolder},
};

/// The packages of a system at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    /// Who holds which lock, if somebody does: the rest is not worth looking at then.
    pub at_work: Option<String>,
    /// What was begun and not finished.
    pub broken: Vec<Broken>,
    /// A package manager was cut off before it had written down what it had done.
    pub interrupted: bool,
    /// The last change of any package.
    pub changed: Option<Changed>,
}

/// A package that is neither whole nor gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// `lab-a 2.0 is half-configured`
    pub text: String,
    /// It has files that the machine starts from: a kernel without its initrd.
    pub starts: bool,
}

/// When the package manager's record was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// Seconds since 1970.
    pub at: i64,
    /// Another one after each change.
    pub mark: String,
}

impl Changed {
    /// That of files and folders of which one is written with each change: whoever is cut off may have
    /// come to the journal alone.
    #[must_use]
    pub fn of(records: &[PathBuf]) -> Option<Self> {
        let written: Vec<_> = records.iter().filter_map(|path| fs::metadata(path).ok()).collect();
        let at = written.iter().map(MetadataExt::mtime).max()?;
        let mark =
            |meta: &fs::Metadata| format!("{}:{}.{}", meta.ino(), meta.mtime(), meta.mtime_nsec());
        Some(Self { at, mark: written.iter().map(mark).collect::<Vec<_>>().join(" ") })
    }
}

/// Who holds one of these locks.
///
/// # Errors
/// When that cannot be determined.
pub(crate) fn at_work<const N: usize>(
    paths: [PathBuf; N],
) -> Result<Option<LockHolder>, PackageError> {
    for path in paths {
        if let Some(who) = locks::writer(&path)? {
            return Ok(Some(who));
        }
    }
    Ok(None)
}
