//! The log file that receives the package manager's output during an installation or rollback.
//! Error messages and progress are read back from it.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use lockkeeper_core::error::format_error_chain;

use super::PackageError;

/// Maximum number of bytes read from the end of a transaction log. A maintainer script can print
/// without limit, and errors are at the end.
const MAX_LOG_READ_BYTES: u64 = 8 << 20;

/// The log of one transaction attempt. All attempts append to the same file.
#[derive(Debug)]
pub struct TransactionLog {
    path: PathBuf,
    /// The open log file, which the package manager and its child processes write to.
    pub file: File,
    /// The file offset at which this attempt's output begins.
    start: u64,
}

impl TransactionLog {
    /// Opens the log file for appending, creating it if necessary.
    pub fn open(path: PathBuf) -> Result<Self, PackageError> {
        let open = || {
            let file = File::options().create(true).append(true).open(&path)?;
            let start = file.metadata()?.len();
            Ok((file, start))
        };
        let (file, start) = open().map_err(PackageError::io("open", &path))?;
        Ok(Self { path, file, start })
    }

    /// Returns the output of the current attempt, limited to its last `MAX_LOG_READ_BYTES`.
    pub fn read_current_attempt(&self) -> Result<String, PackageError> {
        read_tail(&self.path, self.start, MAX_LOG_READ_BYTES)
            .map_err(PackageError::io("read", &self.path))
    }

    /// Like [`Self::read_current_attempt`], but empty if the log is unreadable, which must not change a transaction's outcome.
    #[must_use]
    pub fn read_attempt_or_empty(&self) -> String {
        self.read_current_attempt()
            .inspect_err(|error| tracing::warn!("{}", format_error_chain(error)))
            .unwrap_or_default()
    }
}

/// Returns the text of a file from offset `start`, or only its last `limit` bytes if that is
/// shorter.
pub(super) fn read_tail(path: &Path, start: u64, limit: u64) -> io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(limit).max(start)))?;
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn only_the_end_of_this_attempt_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("apply.log");
        std::fs::write(&path, "an earlier attempt\n").unwrap();
        let mut log = TransactionLog::open(path).unwrap();
        log.file.write_all(b"this one\n").unwrap();
        assert_eq!(log.read_current_attempt().unwrap(), "this one\n");
        log.file.set_len(2 * MAX_LOG_READ_BYTES).unwrap();
        log.file.write_all(b"the error\n").unwrap();
        let text = log.read_current_attempt().unwrap();
        assert!(text.len() as u64 == MAX_LOG_READ_BYTES && text.ends_with("the error\n"));
    }
}
