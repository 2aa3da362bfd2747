//! Reads a file whose path another user may control, and so may lead to a pipe or to something huge.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use rustix::fs::OFlags;

/// Opens `path` for reading, without waiting for the writer of a pipe.
pub fn open_without_blocking(path: &Path) -> io::Result<File> {
    let flags = (OFlags::NONBLOCK | OFlags::NOCTTY).bits().cast_signed();
    File::options().read(true).custom_flags(flags).open(path)
}

/// Reads a regular file. One of more than `max_megabytes` gives [`io::ErrorKind::FileTooLarge`].
pub fn read_regular_file(path: &Path, max_megabytes: u64) -> io::Result<Vec<u8>> {
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let (mut content, limit) = (Vec::new(), max_megabytes << 20);
    if open_without_blocking(path)?.take(limit + 1).read_to_end(&mut content)? as u64 > limit {
        let why = format!("it is larger than {max_megabytes} MB");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_does_not_block_and_a_large_file_is_not_cut() {
        let dir = tempfile::tempdir().unwrap();
        let (pipe, file) = (dir.path().join("pipe"), dir.path().join("file"));
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
        assert!(open_without_blocking(&pipe).is_ok() && read_regular_file(&pipe, 1).is_err());
        File::create(&file).unwrap().set_len((1 << 20) + 1).unwrap();
        assert_eq!(read_regular_file(&file, 1).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        assert_eq!(read_regular_file(&file, 2).unwrap().len(), (1 << 20) + 1);
    }
}
