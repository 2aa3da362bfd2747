//! Writes the ar(5) archive around the two parts of a .deb.

use std::{
    fs::File,
    io::{self, BufWriter, Seek as _, SeekFrom, Write as _},
};

const HEADER_BYTES: usize = 60;

fn member_header(name: &str, size: u64) -> String {
    format!("{name:<16}{:<12}{:<6}{:<6}{:<8}{size:<10}`\n", 0, 0, 0, 100_644)
}

/// Writes a .deb up to the content of its data member, and returns the offset of that content.
/// `control` is an uncompressed tar archive.
pub(crate) fn begin_deb(deb: &mut BufWriter<File>, control: &[u8]) -> io::Result<u64> {
    writeln!(deb, "!<arch>\n{}2.0", member_header("debian-binary", 4))?;
    deb.write_all(member_header("control.tar", control.len() as u64).as_bytes())?;
    deb.write_all(control)?;
    deb.write_all(&[0; HEADER_BYTES])?;
    deb.stream_position()
}

/// Completes a .deb with the header of the data member `name`, whose content begins at `start`.
pub(crate) fn finish_deb(mut deb: BufWriter<File>, name: &str, start: u64) -> io::Result<()> {
    let size = deb.stream_position()? - start;
    let header = member_header(name, size);
    if header.len() != HEADER_BYTES {
        return Err(io::Error::other("it is too large for the package format"));
    }
    if size % 2 == 1 {
        deb.write_all(b"\n")?;
    }
    deb.seek(SeekFrom::Start(start - HEADER_BYTES as u64))?;
    deb.write_all(header.as_bytes())?;
    deb.flush()
}
