//! The chunk index of a system image: which chunks make up the image, and where each one is in the
//! data file.
//!
//! Chunks are identified by their BLAKE3 digest, so a node need not download a chunk that it has in
//! another image. (Each chunk is hashed several times on its way, and BLAKE3 is much faster than
//! SHA-256.) The index is binary, with big-endian numbers:
//!
//! ```text
//! LKPIECE1
//! u32 chunks, u32 placements
//! chunks × { BLAKE3 of the chunk, u32 length, u32 compressed length }
//! placements × u32 number of the next chunk in the image
//! ```
//!
//! The data file holds each chunk as a separate zstd frame (RFC 8878), in the order of first
//! occurrence in the image. A chunk's offset is therefore the sum of the compressed lengths before
//! it.

use super::document::{DocumentError, InvalidIndex, InvalidValue};

/// The minimum chunk size in bytes. Only the last chunk of an image may be smaller.
pub const SHORTEST: usize = 4 * 1024;
/// The average chunk size in bytes that the chunker aims for.
pub const AVERAGE: usize = 16 * 1024;
/// The maximum chunk size in bytes, before compression.
pub const LONGEST: usize = 64 * 1024;
/// The maximum size of a compressed chunk in bytes. Incompressible data grows slightly.
pub(crate) const LONGEST_PACKED: usize = LONGEST + 1024;
/// The maximum number of chunks in one image, counting repeats. That is 16 GiB at the average chunk
/// size.
pub const MOST: usize = 1 << 20;

const MAGIC: &[u8; 8] = b"LKPIECE1";
const HEAD: usize = MAGIC.len() + 8;
const ROW: usize = 40;

/// The index entry of one chunk of a system image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The BLAKE3 digest of the uncompressed chunk.
    pub digest: [u8; 32],
    /// The chunk's uncompressed length in bytes.
    pub length: u32,
    /// The chunk's length in the data file, in bytes.
    pub packed: u32,
    /// The chunk's byte offset in the data file.
    pub offset: u64,
}

/// The chunks of one system image, numbered in the order of the data file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Index {
    pieces: Vec<Piece>,
    /// The chunk numbers in image order. A chunk may occur several times.
    places: Vec<u32>,
    /// The chunk numbers sorted by digest, for binary search.
    sorted: Vec<u32>,
    size: u64,
}

impl Index {
    /// Parses a binary chunk index.
    ///
    /// # Errors
    /// Fails if the index is malformed, too large or not in its canonical encoding.
    pub fn parse(text: &[u8]) -> Result<Self, DocumentError> {
        Ok(Self::decode(text).map_err(InvalidValue::Index)?)
    }

    fn decode(text: &[u8]) -> Result<Self, InvalidIndex> {
        let (head, rest) = text.split_at_checked(HEAD).ok_or(InvalidIndex::Truncated)?;
        let numbers = head.strip_prefix(MAGIC).ok_or(InvalidIndex::Format)?;
        let (count, places) = (number(&numbers[..4]), number(&numbers[4..]));
        let (count, places) = (count as usize, places as usize);
        if places > MOST || count > places || count == 0 {
            return Err(InvalidIndex::PieceCount);
        }
        if rest.len() != count * ROW + places * 4 {
            return Err(InvalidIndex::Length);
        }
        let (rows, order) = rest.split_at(count * ROW);
        let mut made = Builder::default();
        for row in rows.chunks_exact(ROW) {
            let mut digest = [0; 32];
            digest.copy_from_slice(&row[..32]);
            let (length, packed) = (number(&row[32..36]), number(&row[36..]));
            made.add(digest, length, packed)?;
        }
        for place in order.chunks_exact(4) {
            made.place(number(place))?;
        }
        made.build()
    }

    /// Serializes the index in its binary format.
    #[must_use]
    pub fn write(&self) -> Vec<u8> {
        let mut text = MAGIC.to_vec();
        for count in [self.pieces.len(), self.places.len()] {
            text.extend(u32::try_from(count).unwrap_or(u32::MAX).to_be_bytes());
        }
        for piece in &self.pieces {
            text.extend(piece.digest);
            text.extend(piece.length.to_be_bytes());
            text.extend(piece.packed.to_be_bytes());
        }
        text.extend(self.places.iter().flat_map(|place| place.to_be_bytes()));
        text
    }

    /// Returns the size of the image in bytes.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Returns the size of the compressed data file in bytes.
    #[must_use]
    pub fn packed_size(&self) -> u64 {
        self.pieces.last().map_or(0, |last| last.offset + u64::from(last.packed))
    }

    /// Returns the distinct chunks, indexed by chunk number.
    #[must_use]
    pub fn pieces(&self) -> &[Piece] {
        &self.pieces
    }

    /// Returns the number of the chunk with the given digest.
    #[must_use]
    pub fn find(&self, digest: &[u8; 32]) -> Option<u32> {
        let key = |number: &u32| self.pieces[*number as usize].digest;
        let at = self.sorted.binary_search_by_key(digest, key).ok()?;
        Some(self.sorted[at])
    }

    /// Returns the layout of the image from start to end, as pairs of chunk number and byte offset
    /// in the image.
    pub fn places(&self) -> impl Iterator<Item = (u32, u64)> {
        let mut at = 0;
        self.places.iter().map(move |number| {
            let here = at;
            at += u64::from(self.pieces[*number as usize].length);
            (*number, here)
        })
    }
}

/// Builds a [`ChunkIndex`] chunk by chunk.
#[derive(Debug, Default)]
pub struct Builder {
    pieces: Vec<Piece>,
    places: Vec<u32>,
    /// The number of distinct chunks that have been placed in the image so far.
    placed: u32,
    packed: u64,
    size: u64,
}

impl Builder {
    /// Appends a chunk to the data file's layout and returns the chunk's number. Fails if the chunk
    /// is empty or too long.
    pub fn add(&mut self, digest: [u8; 32], length: u32, packed: u32) -> Result<u32, InvalidIndex> {
        let fits = |length: u32, most: usize| length > 0 && length as usize <= most;
        if !fits(length, LONGEST) || !fits(packed, LONGEST_PACKED) {
            return Err(InvalidIndex::PieceLength);
        }
        let number = u32::try_from(self.pieces.len()).map_err(|_| InvalidIndex::PieceCount)?;
        self.pieces.push(Piece { digest, length, packed, offset: self.packed });
        self.packed += u64::from(packed);
        Ok(number)
    }

    /// Appends the chunk with the given number to the image's layout.
    ///
    /// # Errors
    /// Fails if the chunk does not exist, if a chunk with a lower number has not been placed yet,
    /// or if the image has too many chunks.
    pub fn place(&mut self, number: u32) -> Result<(), InvalidIndex> {
        let Some(piece) = self.pieces.get(number as usize).filter(|_| number <= self.placed) else {
            return Err(InvalidIndex::Order);
        };
        if self.places.len() >= MOST {
            return Err(InvalidIndex::TooManyPlaces { limit: MOST });
        }
        self.placed += u32::from(number == self.placed);
        self.size += u64::from(piece.length);
        self.places.push(number);
        Ok(())
    }

    /// Finishes the chunk index. Fails if it is empty, or if a chunk is duplicated or not used in
    /// the image.
    pub fn build(self) -> Result<Index, InvalidIndex> {
        let Self { pieces, places, placed, size, .. } = self;
        if places.is_empty() || placed as usize != pieces.len() {
            return Err(InvalidIndex::UnusedPiece);
        }
        let mut sorted: Vec<u32> = (0..placed).collect();
        sorted.sort_unstable_by_key(|number| pieces[*number as usize].digest);
        let twice =
            |pair: &[u32]| pieces[pair[0] as usize].digest == pieces[pair[1] as usize].digest;
        if sorted.windows(2).any(twice) {
            return Err(InvalidIndex::DuplicatePiece);
        }
        Ok(Index { pieces, places, sorted, size })
    }
}

/// Decodes four big-endian bytes.
fn number(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |number, byte| (number << 8) | u32::from(*byte))
}

/// Collapses ascending numbers into half-open ranges: `[1, 2, 5]` becomes `[(1, 3), (5, 6)]`.
#[must_use]
pub fn runs(numbers: impl IntoIterator<Item = u32>) -> Vec<(u32, u32)> {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match runs.last_mut() {
            Some((_, end)) if *end == number => *end += 1,
            _ => runs.push((number, number + 1)),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index() -> Index {
        let mut made = Builder::default();
        for (seed, length) in [(7, 5000), (3, 70), (9, 4096)] {
            made.add([seed; 32], length, length / 2).unwrap();
        }
        for number in [0, 1, 0, 2, 1] {
            made.place(number).unwrap();
        }
        made.build().unwrap()
    }

    #[test]
    fn what_is_written_is_read_again() {
        let index = index();
        assert_eq!(Index::parse(&index.write()).unwrap(), index);
        assert_eq!((index.size(), index.packed_size()), (14236, 4583));
        let places: Vec<_> = index.places().collect();
        assert_eq!(places, [(0, 0), (1, 5000), (0, 5070), (2, 10070), (1, 14166)]);
        assert_eq!(index.pieces()[2].offset, 2535);
        assert_eq!((index.find(&[3; 32]), index.find(&[4; 32])), (Some(1), None));
    }

    #[test]
    fn a_thing_can_be_said_in_one_way_only() {
        type Change<'a> = &'a dyn Fn(&mut Vec<u8>);
        let good = index().write();
        let refused = |change: Change<'_>| {
            let mut text = good.clone();
            change(&mut text);
            Index::parse(&text).unwrap_err().to_string()
        };
        let order = HEAD + 3 * ROW;
        let cases: [(Change<'_>, &str); 11] = [
            (&|text| text.truncate(10), "too short"),
            (&|text| text[7] = b'2', "unknown format"),
            (&|text| text.push(0), "does not have the length"),
            (&|text| text.truncate(order), "does not have the length"),
            (&|text| text[8..12].copy_from_slice(&9_u32.to_be_bytes()), "too many chunks"),
            (&|text| text[12] = 0xff, "too many chunks"),
            (&|text| text[HEAD + 33] = 0xff, "too long or empty"),
            (&|text| text[HEAD + 36..HEAD + 40].fill(0), "too long or empty"),
            (&|text| text[HEAD + ROW..HEAD + ROW + 32].fill(7), "a chunk twice"),
            (&|text| text[order + 3] = 1, "different order"),
            (&|text| text[order + 15] = 1, "that is not in the image"),
        ];
        for (change, why) in cases {
            let said = refused(change);
            assert!(said.contains(why), "{said}: {why}");
        }
    }

    #[test]
    fn neighbours_are_one_run() {
        assert_eq!(runs([1, 2, 5]), [(1, 3), (5, 6)]);
        assert_eq!(runs([]), []);
    }
}
