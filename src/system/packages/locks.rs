//! Tests whether a package manager's lock files are held, and finds the process that holds them.

use std::{
    fs::{self, File, Metadata},
    io::ErrorKind,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rustix::fs::{FlockOperation, fcntl_lock};

use super::PackageError;

/// A process that holds the lock of a package manager: `dpkg (pid 812) holds /var/lib/dpkg/lock`.
#[derive(Debug, thiserror::Error)]
#[error("{} holds {}", process.as_deref().unwrap_or("another package manager"), path.display())]
pub struct LockHolder {
    /// The holder's program name and pid, if known.
    process: Option<String>,
    path: PathBuf,
}

/// Opens a lock file, creating it if necessary.
pub fn open_lock_file(path: &Path) -> Result<File, PackageError> {
    let open = File::options().read(true).write(true).create(true).truncate(false).open(path);
    open.map_err(PackageError::io("open", path))
}

/// Tests whether a package manager's lock is free by briefly taking it with fcntl(2). Closing the
/// file releases the lock.
pub fn is_lock_file_free(path: &Path) -> Result<bool, PackageError> {
    Ok(fcntl_lock(open_lock_file(path)?, FlockOperation::NonBlockingLockExclusive).is_ok())
}

/// Returns the process that holds a write lock on `path`, if any. Reads `/proc/locks` instead of
/// taking the lock, so that no package manager fails because of this test.
pub fn find_write_lock_holder(path: &Path) -> Result<Option<LockHolder>, PackageError> {
    let file = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        meta => meta.map_err(PackageError::io("read", path))?,
    };
    let locks = Path::new("/proc/locks");
    let locks = fs::read_to_string(locks).map_err(PackageError::io("read", locks))?;
    let found = write_lock_pids(&locks, file.ino()).find(|pid| process_has_file_open(*pid, &file));
    Ok(found.map(|pid| LockHolder { process: Some(describe_process(pid)), path: path.into() }))
}

/// Returns whether process `pid` has `file` open. The inode number in `/proc/locks` is not enough,
/// because other file systems use the same numbers.
fn process_has_file_open(pid: u32, file: &Metadata) -> bool {
    let process = format!("/proc/{pid}");
    let Ok(open) = fs::read_dir(format!("{process}/fd")) else {
        return Path::new(&process).exists();
    };
    open.flatten().any(|open| {
        fs::metadata(open.path())
            .is_ok_and(|open| (open.dev(), open.ino()) == (file.dev(), file.ino()))
    })
}

fn describe_process(pid: u32) -> String {
    match fs::read_to_string(format!("/proc/{pid}/comm")) {
        Ok(comm) => format!("{} (pid {pid})", comm.trim()),
        Err(_) => format!("pid {pid}"),
    }
}

/// Identifies the holder of a lock that is known to be taken.
#[must_use]
pub fn identify_holder(path: &Path) -> LockHolder {
    let inode = fs::metadata(path).map_or(0, |meta| meta.ino());
    let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
    LockHolder {
        process: write_lock_pids(&locks, inode).next().map(describe_process),
        path: path.into(),
    }
}

/// Parses the contents of `/proc/locks`, and returns the pids that hold a write lock on `inode`.
///
/// Only the inode is compared: stacked file systems show another device here than `stat` does.
fn write_lock_pids(locks: &str, inode: u64) -> impl Iterator<Item = u32> {
    locks.lines().filter_map(move |line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, _, _, "WRITE", pid, file, ..] = words[..] else { return None };
        let found: u64 = file.rsplit(':').next()?.parse().ok()?;
        (found == inode).then(|| pid.parse().ok()).flatten().filter(|pid| *pid > 0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_lock_holder_pid(locks: &str, inode: u64) -> Option<u32> {
        write_lock_pids(locks, inode).next()
    }

    const SAMPLE_PROC_LOCKS: &str =
        include_str!("../../../tests/fixtures/apt/debian-12/proc-locks.txt");

    #[test]
    fn the_holder_is_found_by_inode() {
        assert_eq!(first_lock_holder_pid(SAMPLE_PROC_LOCKS, 10_258_359), Some(11_070));
        assert_eq!(first_lock_holder_pid(SAMPLE_PROC_LOCKS, 1_041_468), Some(10_755));
    }

    #[test]
    fn waiters_and_locks_without_a_pid_are_not_holders() {
        assert_eq!(first_lock_holder_pid(SAMPLE_PROC_LOCKS, 1), None);
        // An open-file-description lock has no process (-1).
        assert_eq!(first_lock_holder_pid(SAMPLE_PROC_LOCKS, 1_041_473), None);
        assert_eq!(first_lock_holder_pid("1: -> POSIX ADVISORY WRITE 7 00:2b:5 0 EOF\n", 5), None);
    }
}
