//! Computes the SHA-256 digest of a stream.

use std::io::{self, Read};

use lockkeeper_core::digest::encode_hex;
use sha2::{Digest as _, Sha256};

const READ_BUFFER_BYTES: usize = 1 << 16;

/// Reads `source` to its end, and returns its SHA-256 digest in lower-case hex. Each block that is
/// read is also passed to `on_block`.
pub fn sha256_hex_of_reader(
    source: &mut impl Read,
    mut on_block: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<String> {
    let mut hash = Sha256::new();
    let mut block = vec![0; READ_BUFFER_BYTES];
    loop {
        match source.read(&mut block)? {
            0 => return Ok(encode_hex(&hash.finalize())),
            length => {
                hash.update(&block[..length]);
                on_block(&block[..length])?;
            }
        }
    }
}
