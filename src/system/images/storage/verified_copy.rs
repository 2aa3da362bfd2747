//! Writes files and verifies them by reading them back from the disk, bypassing the page cache.

use std::{
    fs::File,
    io::{self, Read, Write},
    num::NonZeroU64,
    os::unix::fs::{FileExt as _, OpenOptionsExt},
    path::Path,
    sync::mpsc::{Receiver, channel},
    thread::{self, ScopedJoinHandle},
};

use lockkeeper_host::digest;
use rustix::fs::{Advice, fadvise};

/// The number of bytes that are written before they are synced and read back.
const READ_BACK_INTERVAL: u64 = 32 * 1024 * 1024;

/// Copies a file durably and verifies the copy by reading it back from disk. Returns the SHA-256 of
/// the data.
pub fn copy_and_verify(from: &Path, to: &Path) -> io::Result<String> {
    let mut source = File::open(from)?;
    let target = File::options().read(true).write(true).create_new(true).mode(0o600).open(to)?;
    let mut source_digest = String::new();
    let disk_digest = write_and_read_back(&target, |progress| {
        let mut end = 0;
        source_digest = digest::sha256_hex_of_reader(&mut source, |block| {
            (&target).write_all(block)?;
            end += block.len() as u64;
            progress(end);
            Ok(())
        })?;
        Ok(())
    })?;
    if disk_digest == source_digest {
        Ok(source_digest)
    } else {
        Err(io::Error::other("the data read back from disk differs from the data written"))
    }
}

/// Calls `write` to fill `file`, while other threads sync the finished part and read it back from
/// disk. `write` reports through its callback how many bytes from the start are complete. Returns
/// the SHA-256 of the whole file as stored on disk.
pub fn write_and_read_back(
    file: &File,
    write: impl FnOnce(&mut dyn FnMut(u64)) -> io::Result<()>,
) -> io::Result<String> {
    let (progress_tx, progress) = channel();
    let (synced_tx, synced_ends) = channel();
    thread::scope(|scope| {
        let flusher = scope.spawn(move || {
            progress.iter().try_for_each(|end| {
                file.sync_all()?;
                // Ignore a closed channel: joining the reader below reports its error.
                let _ = synced_tx.send(end);
                Ok(())
            })
        });
        let synced_part = SyncedFileReader { file, synced_ends, position: 0, end: 0 };
        let reader =
            scope.spawn(move || digest::sha256_hex_of_reader(&mut { synced_part }, |_| Ok(())));
        let mut last = 0;
        write(&mut |end| {
            if end >= last + READ_BACK_INTERVAL {
                last = end - end % READ_BACK_INTERVAL;
                let _ = progress_tx.send(last);
            }
        })?;
        let _ = progress_tx.send(file.metadata()?.len());
        drop(progress_tx);
        join_io_thread(flusher)?;
        join_io_thread(reader)
    })
}

fn join_io_thread<T>(thread: ScopedJoinHandle<'_, io::Result<T>>) -> io::Result<T> {
    thread.join().unwrap_or_else(|_| {
        Err(io::Error::other("a thread that verifies the written data panicked"))
    })
}

/// Reads a file from disk while it is being written, never past the part that has been synced.
struct SyncedFileReader<'a> {
    file: &'a File,
    /// Receives the end offset of the synced part whenever it grows.
    synced_ends: Receiver<u64>,
    position: u64,
    end: u64,
}

impl Read for SyncedFileReader<'_> {
    fn read(&mut self, block: &mut [u8]) -> io::Result<usize> {
        while self.position == self.end {
            let Ok(end) = self.synced_ends.recv() else { return Ok(0) };
            // Drop cached pages, to verify the data on disk, which the next boot will read.
            fadvise(
                self.file,
                self.position,
                NonZeroU64::new(end - self.position),
                Advice::DontNeed,
            )?;
            self.end = end;
        }
        let left = usize::try_from(self.end - self.position).unwrap_or(usize::MAX).min(block.len());
        let length = self.file.read_at(&mut block[..left], self.position)?;
        self.position += length as u64;
        Ok(length)
    }
}

/// Returns the SHA-256 of a file as stored on disk, in hex.
pub fn sha256_from_disk(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    // Drop cached pages, to verify the data on disk, which the next boot will read.
    fadvise(&file, 0, None, Advice::DontNeed)?;
    digest::sha256_hex_of_reader(&mut file, |_| Ok(()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn copy_returns_the_digest_and_never_overwrites() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        fs::write(&from, "abc").unwrap();
        let expected = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(copy_and_verify(&from, &to).unwrap(), expected);
        assert_eq!(sha256_from_disk(&to).unwrap(), expected);
        assert!(copy_and_verify(&from, &to).is_err(), "the target already exists");
    }
    #[test]
    fn incremental_read_back_covers_the_whole_file() {
        let dir = tempfile::tempdir().unwrap();
        for (name, length) in
            [("empty", 0), ("steps", 2 * READ_BACK_INTERVAL), ("more", 2 * READ_BACK_INTERVAL + 5)]
        {
            let (from, to) = (dir.path().join(name), dir.path().join(format!("{name}-copy")));
            let mut file = File::create_new(&from).unwrap();
            let mut block = vec![7; 1 << 20];
            for at in (0..length).step_by(block.len()) {
                block[..8].copy_from_slice(&at.to_be_bytes());
                file.write_all(&block).unwrap();
            }
            file.set_len(length).unwrap();
            assert_eq!(
                copy_and_verify(&from, &to).unwrap(),
                sha256_from_disk(&from).unwrap(),
                "{name}"
            );
            assert!(fs::read(&from).unwrap() == fs::read(&to).unwrap(), "{name}");
        }
    }
}
