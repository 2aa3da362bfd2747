//! Pieces on their way from whoever fetches them to whoever writes them, through a pipe:
//!
//! ```text
//! u32 number of a piece (big-endian), and the piece, as the image has it
//! …
//! u32 4294967295: that was all
//! ```
//!
//! The length is the index's. They come in the order of their numbers, and what does not come is there
//! already. Without its end a stream was cut off.

use std::{
    io::{self, Read},
    os::fd::OwnedFd,
};

use lockkeeper_core::channel::index::{Index, LONGEST};
use rustix::pipe::fcntl_setpipe_size;
use tokio::net::unix::pipe::Sender;

/// In place of a number: nothing more comes.
pub const END: u32 = u32::MAX;

/// What everybody may make of a pipe, in bytes (`/proc/sys/fs/pipe-max-size`).
const WIDTH: usize = 1 << 20;

/// The end of a pipe that pieces go into. It is as wide as can be: whenever it is full or empty, somebody
/// waits.
///
/// # Errors
/// When it is none.
pub fn sender(end: OwnedFd) -> io::Result<Sender> {
    if let Err(error) = fcntl_setpipe_size(&end, WIDTH) {
        tracing::debug!("a pipe stays as narrow as it was: {error}");
    }
    Sender::from_owned_fd(end)
}

/// What comes through.
#[derive(Debug)]
pub struct Pieces<'a, R> {
    index: &'a Index,
    source: R,
    /// The least number that may come. Pieces that come again would never end.
    next: u32,
    piece: Vec<u8>,
}

impl<'a, R: Read> Pieces<'a, R> {
    /// Reads pieces of `index` from `source`.
    pub fn of(index: &'a Index, source: R) -> Self {
        Self { index, source, next: 0, piece: vec![0; LONGEST] }
    }

    /// The next one: its number, and what is said to be it. `None` at the end.
    ///
    /// # Errors
    /// When it was cut off, or there is no such piece, or a later one came before.
    pub fn read(&mut self) -> io::Result<Option<(u32, &[u8])>> {
        let mut number = [0; 4];
        self.source.read_exact(&mut number).map_err(cut_off)?;
        let number = u32::from_be_bytes(number);
        if number == END {
            return Ok(None);
        }
        let Some(known) = self.index.pieces().get(number as usize) else {
            return Err(io::Error::other(format!("there is no piece {number}")));
        };
        if number < self.next {
            return Err(io::Error::other(format!("piece {number} came too late")));
        }
        self.next = number + 1;
        let piece = &mut self.piece[..known.length as usize];
        self.source.read_exact(piece).map_err(cut_off)?;
        Ok(Some((number, piece)))
    }
}

fn cut_off(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        io::Error::other("what was fetched was cut off")
    } else {
        error
    }
}
