//! Stores the machine's update log: one file for each cycle, named after its start.

use std::{
    fs,
    path::{Path, PathBuf},
};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_api::agent::UpdateLogDoc;
use lockkeeper_core::error::format_error_chain;
use lockkeeper_fleet::update_log::{Rollbacks, UPDATE_LOG_SCHEMA, UpdateLogEntry};
use lockkeeper_host::state_file::{self, StateFileError};
use tracing::warn;

const RETENTION: SignedDuration = SignedDuration::from_hours(366 * 24);
const MAX_LOG_BYTES: u64 = 16 << 20;
/// Ages are counted from the entry that is this far from the newest, so that a clock that is wrong
/// for a while does not delete the log.
const ENTRIES_BEFORE_TRUSTED_TIME: usize = 10;

#[derive(Clone, Debug)]
pub(super) struct UpdateLogFiles(PathBuf);

impl UpdateLogFiles {
    pub(super) fn new(state_dir: &Path) -> Self {
        Self(state_dir.join("update-log"))
    }

    /// Adds an entry, or replaces an earlier state of it.
    pub(super) fn write(&self, entry: &UpdateLogEntry) -> Result<(), StateFileError> {
        // If this fails, so does the write, with the same cause.
        let _ = fs::create_dir_all(&self.0);
        state_file::write_state_file(
            &self.0.join(format!("{}.json", entry.began.as_nanosecond())),
            entry,
        )
    }

    /// Returns the start and the file of each entry, newest first.
    fn list(&self) -> Vec<(Timestamp, PathBuf)> {
        let with_start = |file: fs::DirEntry| {
            let nanos = file.file_name().to_str()?.strip_suffix(".json")?.parse().ok()?;
            Some((Timestamp::from_nanosecond(nanos).ok()?, file.path()))
        };
        let mut files: Vec<_> =
            fs::read_dir(&self.0).into_iter().flatten().flatten().filter_map(with_start).collect();
        files.sort_by(|a, b| b.cmp(a));
        files
    }

    /// Reads the entries one by one, newest first.
    pub(super) fn read(&self) -> impl Iterator<Item = Result<UpdateLogEntry, StateFileError>> {
        let mut rollbacks = Rollbacks::default();
        self.list().into_iter().filter_map(move |(_, path)| {
            let mut entry = state_file::read_state_file(&path, UPDATE_LOG_SCHEMA).transpose()?;
            if let Ok(entry) = &mut entry {
                rollbacks.apply(entry);
            }
            Some(entry)
        })
    }

    pub(super) fn read_all(&self) -> UpdateLogDoc {
        let mut log = UpdateLogDoc::default();
        for entry in self.read() {
            match entry {
                Ok(entry) => log.entries.push(entry),
                Err(error) => log.unreadable.push(format_error_chain(&error)),
            }
        }
        log.entries.reverse();
        log
    }

    /// Deletes the entries beyond the limits of age and size.
    pub(super) fn prune(&self) {
        let (files, mut bytes) = (self.list(), 0);
        let trusted = files.get(ENTRIES_BEFORE_TRUSTED_TIME).map(|(began, _)| *began);
        for (began, path) in files {
            bytes += fs::metadata(&path).map_or(0, |file| file.len());
            let is_old = trusted.is_some_and(|trusted| trusted.duration_since(began) > RETENTION);
            if (is_old || bytes > MAX_LOG_BYTES)
                && let Err(error) = state_file::remove_state_file(&path)
            {
                warn!("cannot shorten the update log: {}", format_error_chain(&error));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_kept_for_a_year_even_if_the_clock_jumps() {
        let dir = tempfile::tempdir().unwrap();
        let log = UpdateLogFiles::new(dir.path());
        fs::create_dir(&log.0).unwrap();
        let day = |number: i128| log.0.join(format!("{}.json", number * 86_400_000_000_000));
        for number in (0..400).chain([9000]) {
            fs::write(day(number), "{}").unwrap();
        }
        log.prune();
        assert_eq!(
            [23, 24, 399, 9000].map(|number| day(number).exists()),
            [false, true, true, true]
        );

        fs::File::create(day(300)).unwrap().set_len(MAX_LOG_BYTES).unwrap();
        log.prune();
        assert_eq!([299, 300, 301].map(|number| day(number).exists()), [false, false, true]);
    }
}
