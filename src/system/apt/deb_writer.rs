//! Writes a .deb (deb(5)) whose files are compressed with zstd, as they arrive.

use std::{
    fs::File,
    io::{self, BufWriter, Seek as _, SeekFrom, Write},
    path::Path,
};

use lockkeeper_host::layout::SystemPathLayout;

use super::{AptError, program::noninteractive_command};

const HEADER_BYTES: usize = 60;
/// A tar archive without files. dpkg 1.23 refuses a member that has no bytes at all.
const EMPTY_TAR: [u8; 1024] = [0; 1024];
/// Higher levels need more memory than a small server can spare, and gain little.
const ZSTD_LEVEL: i32 = 9;

/// How the files in a .deb are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Zstd,
}

impl Compression {
    /// Chooses zstd if this machine's dpkg can read it, which it tries with an empty package at `scratch`.
    pub async fn choose(layout: &SystemPathLayout, scratch: &Path) -> Result<Self, AptError> {
        DebWriter::create(scratch, &EMPTY_TAR, Self::Zstd, u64::MAX)
            .and_then(DebWriter::finish)
            .map_err(AptError::io("write", scratch))?;
        let read = noninteractive_command(layout, "dpkg-deb").arg("--fsys-tarfile").arg(scratch);
        let is_read = read.run_unchecked().await?.status.success();
        std::fs::remove_file(scratch).map_err(AptError::io("remove", scratch))?;
        Ok(if is_read { Self::Zstd } else { Self::None })
    }
}

/// Takes the tar archive of a package's files.
pub(crate) struct DebWriter {
    data: DataMember,
    /// The offset of the data member's content in the .deb.
    start: u64,
    /// How much of the archive has been written, before compression.
    written: u64,
}

enum DataMember {
    Plain(LimitedFile),
    Zstd(zstd::Encoder<'static, LimitedFile>),
}

impl DebWriter {
    /// Begins a .deb of at most `max_bytes`. `control` is an uncompressed tar archive.
    pub fn create(
        path: &Path,
        control: &[u8],
        compression: Compression,
        max_bytes: u64,
    ) -> io::Result<Self> {
        let mut deb = LimitedFile { file: BufWriter::new(File::create(path)?), left: max_bytes };
        writeln!(deb, "!<arch>\n{}2.0", member_header("debian-binary", 4))?;
        deb.write_all(member_header("control.tar", control.len() as u64).as_bytes())?;
        deb.write_all(control)?;
        deb.write_all(&[0; HEADER_BYTES])?;
        let start = deb.file.stream_position()?;
        let data = match compression {
            Compression::None => DataMember::Plain(deb),
            Compression::Zstd => DataMember::Zstd(zstd::Encoder::new(deb, ZSTD_LEVEL)?),
        };
        Ok(Self { data, start, written: 0 })
    }

    /// Returns the offset of the compressed stream in the .deb, if there is one.
    pub const fn stream_start(&self) -> Option<u64> {
        if matches!(self.data, DataMember::Zstd(_)) { Some(self.start) } else { None }
    }

    /// Returns the offset of the next byte in the decompressed stream, or else in the .deb.
    pub const fn position(&self) -> u64 {
        if self.stream_start().is_some() { self.written } else { self.start + self.written }
    }

    /// Completes the .deb, and returns its size.
    pub fn finish(self) -> io::Result<u64> {
        let (name, LimitedFile { mut file, .. }) = match self.data {
            DataMember::Plain(deb) => ("data.tar", deb),
            DataMember::Zstd(encoder) => ("data.tar.zst", encoder.finish()?),
        };
        let size = file.stream_position()? - self.start;
        let header = member_header(name, size);
        if header.len() != HEADER_BYTES {
            return Err(io::Error::other("it is too large for the package format"));
        }
        if size % 2 == 1 {
            file.write_all(b"\n")?;
        }
        file.seek(SeekFrom::Start(self.start - HEADER_BYTES as u64))?;
        file.write_all(header.as_bytes())?;
        file.flush().map(|()| self.start + size)
    }
}

impl Write for DebWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.data {
            DataMember::Plain(deb) => deb.write_all(bytes)?,
            DataMember::Zstd(encoder) => encoder.write_all(bytes)?,
        }
        self.written += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A file that is full after `left` more bytes.
struct LimitedFile {
    file: BufWriter<File>,
    left: u64,
}

impl Write for LimitedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.left = self.left.checked_sub(bytes.len() as u64).ok_or(io::ErrorKind::StorageFull)?;
        self.file.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn member_header(name: &str, size: u64) -> String {
    format!("{name:<16}{:<12}{:<6}{:<6}{:<8}{size:<10}`\n", 0, 0, 0, 100_644)
}
