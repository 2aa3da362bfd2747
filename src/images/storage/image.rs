//! Bytes that must arrive as they were meant: copied, digested on the way, and read again from the disk.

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

/// So much is complete before it is read back.
const STEP: u64 = 32 * 1024 * 1024;

/// Copies a file durably. Answers with the SHA-256 of what was read, once the disk has given the same
/// back.
pub fn copy(from: &Path, to: &Path) -> io::Result<String> {
    let mut source = File::open(from)?;
    let target = File::options().read(true).write(true).create_new(true).mode(0o600).open(to)?;
    let mut read = String::new();
    let written = written(&target, |complete| {
        let mut end = 0;
        read = digest::sha256(&mut source, |block| {
            (&target).write_all(block)?;
            end += block.len() as u64;
            complete(end);
            Ok(())
        })?;
        Ok(())
    })?;
    if written == read {
        Ok(read)
    } else {
        Err(io::Error::other("the disk gives other bytes back"))
    }
}

/// Has a file written, and reads behind whoever writes it what the disk has of it. `write` tells how many
/// bytes from the beginning on are complete. Answers with the SHA-256 of the whole file as the disk has it.
pub fn written(
    file: &File,
    write: impl FnOnce(&mut dyn FnMut(u64)) -> io::Result<()>,
) -> io::Result<String> {
    let (told, complete) = channel();
    let (there, ends) = channel();
    thread::scope(|scope| {
        let flusher = scope.spawn(move || {
            complete.iter().try_for_each(|end| {
                file.sync_all()?;
                // A reader that has failed says so itself, below.
                let _ = there.send(end);
                Ok(())
            })
        });
        let behind = Behind { file, ends, at: 0, end: 0 };
        let reader = scope.spawn(move || digest::sha256(&mut { behind }, |_| Ok(())));
        let mut last = 0;
        write(&mut |end| {
            if end >= last + STEP {
                // Nothing can be dropped yet, but the kernel begins to write it.
                let _ = fadvise(file, last, NonZeroU64::new(end - last), Advice::DontNeed);
                last = end - end % STEP;
                let _ = told.send(last);
            }
        })?;
        let _ = told.send(file.metadata()?.len());
        drop(told);
        join(flusher)?;
        join(reader)
    })
}

fn join<T>(thread: ScopedJoinHandle<'_, io::Result<T>>) -> io::Result<T> {
    thread.join().unwrap_or_else(|_| Err(io::Error::other("a thread that reads it back died")))
}

/// What the disk has of a file, as far as that is there.
struct Behind<'a> {
    file: &'a File,
    /// Where what is there ends.
    ends: Receiver<u64>,
    at: u64,
    end: u64,
}

impl Read for Behind<'_> {
    fn read(&mut self, block: &mut [u8]) -> io::Result<usize> {
        while self.at == self.end {
            let Ok(end) = self.ends.recv() else { return Ok(0) };
            // What the kernel still has in memory is not what the next boot reads.
            fadvise(self.file, self.at, NonZeroU64::new(end - self.at), Advice::DontNeed)?;
            self.end = end;
        }
        let left = usize::try_from(self.end - self.at).unwrap_or(usize::MAX).min(block.len());
        let length = self.file.read_at(&mut block[..left], self.at)?;
        self.at += length as u64;
        Ok(length)
    }
}

/// The SHA-256 of a file as the disk has it, in hex.
pub fn sha256(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    // What the kernel still has in memory is not what the next boot reads.
    fadvise(&file, 0, None, Advice::DontNeed)?;
    digest::sha256(&mut file, |_| Ok(()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_copy_is_told_by_its_digest_and_never_takes_anothers_place() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        fs::write(&from, "abc").unwrap();
        let expected = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(copy(&from, &to).unwrap(), expected);
        assert_eq!(sha256(&to).unwrap(), expected);
        assert!(copy(&from, &to).is_err(), "it is there already");
    }
    #[test]
    fn what_is_read_back_step_by_step_is_the_whole_file() {
        let dir = tempfile::tempdir().unwrap();
        for (name, length) in [("empty", 0), ("steps", 2 * STEP), ("more", 2 * STEP + 5)] {
            let (from, to) = (dir.path().join(name), dir.path().join(format!("{name}-copy")));
            let mut file = File::create_new(&from).unwrap();
            let mut block = vec![7; 1 << 20];
            for at in (0..length).step_by(block.len()) {
                block[..8].copy_from_slice(&at.to_be_bytes());
                file.write_all(&block).unwrap();
            }
            file.set_len(length).unwrap();
            assert_eq!(copy(&from, &to).unwrap(), sha256(&from).unwrap(), "{name}");
            assert!(fs::read(&from).unwrap() == fs::read(&to).unwrap(), "{name}");
        }
    }
}
