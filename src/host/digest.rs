//! SHA-256 of what is read.

use std::io::{self, Read};

use lockkeeper_core::digest::hex;
use sha2::{Digest as _, Sha256};

/// Read at once.
const BLOCK: usize = 1 << 16;

/// Reads all of it, in pieces that `each` gets as well. Answers in lower-case hex.
pub fn sha256(
    source: &mut impl Read,
    mut each: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<String> {
    let mut hash = Sha256::new();
    let mut block = vec![0; BLOCK];
    loop {
        match source.read(&mut block)? {
            0 => return Ok(hex(&hash.finalize())),
            length => {
                hash.update(&block[..length]);
                each(&block[..length])?;
            }
        }
    }
}
