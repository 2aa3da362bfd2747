//! Computes the SHA-256 digest of a stream, such as an image or a package.
//!
//! This uses aws-lc, because `sha2` is much slower on processors without SHA instructions.

use std::io::{self, Read};

use aws_lc_rs::digest::{Context, SHA256};
use lockkeeper_core::digest::encode_hex;

const READ_BUFFER_BYTES: usize = 1 << 16;

/// Reads `source` to its end, and returns its SHA-256 digest in lower-case hex. Each block that is
/// read is also passed to `on_block`.
pub fn sha256_hex_of_reader(
    source: &mut impl Read,
    mut on_block: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<String> {
    let mut hash = Context::new(&SHA256);
    let mut block = vec![0; READ_BUFFER_BYTES];
    loop {
        match source.read(&mut block)? {
            0 => return Ok(encode_hex(hash.finish().as_ref())),
            length => {
                hash.update(&block[..length]);
                on_block(&block[..length])?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::*;

    /// Earlier releases stored digests from `sha2`, and publishing an image still uses it.
    #[test]
    fn digest_matches_sha2_across_block_boundaries() {
        let data: Vec<u8> = (0..50_000_u32).flat_map(u32::to_be_bytes).collect();
        for length in [0, 55, 56, 64, READ_BUFFER_BYTES, READ_BUFFER_BYTES + 1, data.len()] {
            let mut source = &data[..length];
            let expected = encode_hex(&Sha256::digest(source));
            assert_eq!(
                sha256_hex_of_reader(&mut source, |_| Ok(())).unwrap(),
                expected,
                "{length}"
            );
        }
    }
}
