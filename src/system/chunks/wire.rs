//! The format in which the agent streams downloaded chunks through a pipe to the executor, which
//! writes them:
//!
//! ```text
//! u32 chunk number (big-endian), followed by the uncompressed chunk
//! …
//! u32 4294967295: end marker
//! ```
//!
//! Chunk lengths come from the index. Chunks are sent in ascending order, and those that the
//! receiver already has are omitted. A stream without the end marker is truncated.

use std::{
    io::{self, Read},
    os::fd::OwnedFd,
};

use lockkeeper_releases::index::{ChunkIndex, MAX_CHUNK_SIZE};
use rustix::pipe::fcntl_setpipe_size;
use tokio::net::unix::pipe::Sender;

/// The value that marks the end of the stream in place of a chunk number.
pub const CHUNK_STREAM_END_MARKER: u32 = u32::MAX;

/// The largest pipe buffer that an unprivileged process may request, in bytes
/// (`/proc/sys/fs/pipe-max-size`).
const PIPE_BUFFER_SIZE: usize = 1 << 20;

/// Wraps the write end of the chunk pipe. Enlarges the pipe's buffer to the maximum, because one
/// side blocks whenever the buffer is full or empty. Fails if `end` is not a pipe.
pub fn chunk_pipe_sender(end: OwnedFd) -> io::Result<Sender> {
    if let Err(error) = fcntl_setpipe_size(&end, PIPE_BUFFER_SIZE) {
        tracing::debug!("cannot enlarge the pipe buffer: {error}");
    }
    Sender::from_owned_fd(end)
}

/// Reads chunks from a stream in the wire format.
#[derive(Debug)]
pub struct ChunkReader<'a, R> {
    index: &'a ChunkIndex,
    source: R,
    /// The lowest chunk number that may come next. Allowing repeated chunks would permit an endless
    /// stream.
    next: u32,
    buffer: Vec<u8>,
}

impl<'a, R: Read> ChunkReader<'a, R> {
    /// Creates a reader for a stream with chunks of the image that `index` describes.
    pub fn new(index: &'a ChunkIndex, source: R) -> Self {
        Self { index, source, next: 0, buffer: vec![0; MAX_CHUNK_SIZE] }
    }

    /// Returns the next chunk's number and its unverified contents, or `None` at the end marker.
    ///
    /// # Errors
    /// Fails if the stream is truncated, or if a chunk is unknown or out of order.
    pub fn read_chunk(&mut self) -> io::Result<Option<(u32, &[u8])>> {
        let mut number = [0; 4];
        self.source.read_exact(&mut number).map_err(describe_early_eof)?;
        let number = u32::from_be_bytes(number);
        if number == CHUNK_STREAM_END_MARKER {
            return Ok(None);
        }
        let Some(known) = self.index.chunks().get(number as usize) else {
            return Err(io::Error::other(format!("the image has no chunk {number}")));
        };
        if number < self.next {
            return Err(io::Error::other(format!("chunk {number} arrived out of order")));
        }
        self.next = number + 1;
        let chunk = &mut self.buffer[..known.length as usize];
        self.source.read_exact(chunk).map_err(describe_early_eof)?;
        Ok(Some((number, chunk)))
    }
}

fn describe_early_eof(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        io::Error::other("the stream of downloaded chunks ended early")
    } else {
        error
    }
}
