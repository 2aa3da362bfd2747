//! Splits system images into content-defined chunks and reassembles them. Similar images share most
//! of their chunks, so a node downloads only the difference. Each chunk is compressed separately.

pub mod under_way;
pub mod wire;

use std::{
    collections::HashMap,
    io::{self, Read, Write},
};

use fastcdc::v2020::FastCDC;
use lockkeeper_core::{
    channel::index::{AVERAGE, Builder, Index, LONGEST, Piece, SHORTEST},
    digest::hex,
};
use sha2::{Digest as _, Sha256};
use zstd::bulk::{Compressor, Decompressor};

const BLOCK: usize = 1 << 20;
/// The zstd compression level. It is high, because an image is compressed once and decompressed on
/// every node.
const LEVEL: i32 = 15;

/// The result of packing a system image into a data file of compressed chunks.
#[derive(Debug)]
pub struct Packed {
    pub index: Index,
    /// SHA-256 of the image, lower-case hex.
    pub sha256: String,
    /// SHA-256 of the data file, lower-case hex.
    pub data_sha256: String,
}

/// Returns the BLAKE3 digest of a chunk.
fn digest(piece: &[u8]) -> [u8; 32] {
    blake3::hash(piece).into()
}

/// Splits `source` into chunks and calls `on_chunk` for each. Chunk boundaries depend on the
/// contents, not on their offset in the image.
pub fn cut(
    source: &mut impl Read,
    mut each: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut block = Vec::with_capacity(BLOCK);
    loop {
        let wanted = BLOCK - block.len();
        let is_last = source.by_ref().take(wanted as u64).read_to_end(&mut block)? < wanted;
        let cutter = FastCDC::new(&block, SHORTEST, AVERAGE, LONGEST);
        let mut from = 0;
        while from < block.len() && (is_last || block.len() - from >= LONGEST) {
            let (_, end) = cutter.cut(from, block.len() - from);
            each(&block[from..end])?;
            from = end;
        }
        if is_last {
            return Ok(());
        }
        block.drain(..from);
    }
}

/// Writes the distinct chunks of `image` to `data` in compressed form, and returns their index. The
/// same image always produces the same data file.
///
/// # Errors
/// Fails on I/O errors, or if the image has too many chunks.
pub fn pack(image: &mut impl Read, data: &mut impl Write) -> io::Result<Packed> {
    let (mut made, mut known) = (Builder::default(), HashMap::new());
    let (mut whole, mut written) = (Sha256::new(), Sha256::new());
    let mut compressor = Compressor::new(LEVEL)?;
    cut(image, |piece| {
        whole.update(piece);
        let digest = digest(piece);
        let number = if let Some(number) = known.get(&digest) {
            *number
        } else {
            let packed = compressor.compress(piece)?;
            written.update(&packed);
            data.write_all(&packed)?;
            let number = made.add(digest, length(piece), length(&packed));
            let number = number.map_err(io::Error::other)?;
            known.insert(digest, number);
            number
        };
        made.place(number).map_err(|why| io::Error::other(format!("the image {why}")))
    })?;
    let index = made.build().map_err(|why| io::Error::other(format!("the image {why}")))?;
    let (sha256, data_sha256) = (hex(&whole.finalize()), hex(&written.finalize()));
    Ok(Packed { index, sha256, data_sha256 })
}

/// Returns a chunk's length as `u32`. Chunks are far too small to overflow it.
fn length(piece: &[u8]) -> u32 {
    u32::try_from(piece.len()).unwrap_or(u32::MAX)
}

/// Why compressed data does not match the chunk that the index describes.
#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    /// The data is not a zstd frame, or decompresses to more than the chunk's length.
    #[error("the data cannot be decompressed: {0}")]
    Decompress(#[source] io::Error),
    /// The decompressed chunk is shorter than the index says.
    #[error("the data has {found} bytes instead of {expected}")]
    Length {
        /// The chunk's length after decompression.
        found: usize,
        /// The chunk's length according to the index.
        expected: usize,
    },
    #[error("the digest differs")]
    Digest,
}

/// Decompresses and verifies chunks from an image's data file.
pub struct Unpacker(Decompressor<'static>);

impl Unpacker {
    /// Creates an unpacker that can be reused for chunks of any image. Fails if zstd cannot
    /// allocate its context.
    pub fn new() -> io::Result<Self> {
        Ok(Self(Decompressor::new()?))
    }

    /// Decompresses a chunk into `output`, which must have the chunk's length, and verifies it
    /// against its index entry.
    pub fn unpack(
        &mut self,
        piece: &Piece,
        packed: &[u8],
        place: &mut [u8],
    ) -> Result<(), UnpackError> {
        let length = self.0.decompress_to_buffer(packed, place);
        let length = length.map_err(UnpackError::Decompress)?;
        if length != place.len() {
            return Err(UnpackError::Length { found: length, expected: place.len() });
        }
        if digest(place) == piece.digest { Ok(()) } else { Err(UnpackError::Digest) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns pseudo-random bytes that compress to about half their size.
    pub fn bytes(seed: u64, length: usize) -> Vec<u8> {
        let mut state = seed;
        let next = |_| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(seed | 1);
            u8::try_from(state >> 60).unwrap()
        };
        (0..length).map(next).collect()
    }

    fn pieces(data: &[u8]) -> Vec<Vec<u8>> {
        let mut pieces = Vec::new();
        cut(&mut &*data, |piece| {
            pieces.push(piece.to_vec());
            Ok(())
        })
        .unwrap();
        pieces
    }

    #[test]
    fn what_is_in_front_moves_pieces_and_does_not_change_them() {
        let data = bytes(5, 3 << 20);
        let whole = pieces(&data);
        assert_eq!(whole.concat(), data);
        assert!(whole.iter().all(|piece| piece.len() <= LONGEST));
        let average = data.len() / whole.len();
        assert!((8 << 10..32 << 10).contains(&average), "{average}");
        let moved = pieces(&[b"some more".as_slice(), &data].concat());
        let same = moved.iter().filter(|piece| whole.contains(piece)).count();
        assert!(same + 3 >= whole.len(), "{same} of {}", whole.len());
    }

    #[test]
    fn an_image_is_always_packed_alike_and_comes_out_as_it_was() {
        let part = bytes(9, 700_000);
        let image = [part.as_slice(), &vec![0; 500_000], &part].concat();
        let (mut one, mut other) = (Vec::new(), Vec::new());
        let packed = pack(&mut image.as_slice(), &mut one).unwrap();
        pack(&mut image.as_slice(), &mut other).unwrap();
        assert_eq!(one, other);
        assert!(one.len() < part.len(), "{} bytes", one.len());
        assert_eq!(packed.index.packed_size(), one.len() as u64);
        assert_eq!(packed.index.size(), image.len() as u64);
        assert_eq!(packed.data_sha256, hex(&Sha256::digest(&one)));
        let mut unpacker = Unpacker::new().unwrap();
        let mut came_out: Vec<u8> = Vec::new();
        for (number, _) in packed.index.places() {
            let piece = &packed.index.pieces()[number as usize];
            let from = usize::try_from(piece.offset).unwrap();
            let text = &one[from..from + piece.packed as usize];
            let begin = came_out.len();
            came_out.resize(begin + piece.length as usize, 0);
            unpacker.unpack(piece, text, &mut came_out[begin..]).unwrap();
        }
        assert!(came_out == image);
        assert_eq!(packed.sha256, hex(&Sha256::digest(&image)));
    }

    #[test]
    fn a_piece_is_the_one_that_was_asked_for_and_never_longer() {
        let whole = vec![7; 30_000];
        let packed = Compressor::new(3).unwrap().compress(&whole).unwrap();
        let right =
            Piece { digest: digest(&whole), length: 30_000, packed: length(&packed), offset: 0 };
        let unpack = |piece: Piece, packed: &[u8]| {
            let mut place = vec![0; piece.length as usize];
            Unpacker::new().unwrap().unpack(&piece, packed, &mut place).map(|()| place)
        };
        assert_eq!(unpack(right, &packed).unwrap(), whole);
        let said = |piece: Piece, packed: &[u8]| unpack(piece, packed).unwrap_err().to_string();
        assert!(
            said(Piece { length: 29_999, ..right }, &packed).contains("cannot be decompressed")
        );
        assert!(said(Piece { length: 30_001, ..right }, &packed).contains("30000 bytes instead of"));
        assert!(said(Piece { digest: [0; 32], ..right }, &packed).contains("digest differs"));
        assert!(said(right, &packed[..9]).contains("cannot be decompressed"));
        assert!(said(right, b"").contains("30000"));
    }
}
