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

use super::document::{ChannelDocumentError, InvalidChunkIndex, InvalidDocumentValue};

/// The minimum chunk size in bytes. Only the last chunk of an image may be smaller.
pub const MIN_CHUNK_SIZE: usize = 4 * 1024;
/// The average chunk size in bytes that the chunker aims for.
pub const AVERAGE_CHUNK_SIZE: usize = 16 * 1024;
/// The maximum chunk size in bytes, before compression.
pub const MAX_CHUNK_SIZE: usize = 64 * 1024;
/// The maximum size of a compressed chunk in bytes. Incompressible data grows slightly.
pub(crate) const MAX_COMPRESSED_CHUNK_SIZE: usize = MAX_CHUNK_SIZE + 1024;
/// The maximum number of chunks in one image, counting repeats. That is 16 GiB at the average chunk
/// size.
pub const MAX_CHUNKS_PER_IMAGE: usize = 1 << 20;

const CHUNK_INDEX_MAGIC: &[u8; 8] = b"LKPIECE1";
const CHUNK_INDEX_HEADER_SIZE: usize = CHUNK_INDEX_MAGIC.len() + 8;
const CHUNK_ENTRY_SIZE: usize = 40;

/// The index entry of one chunk of a system image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkIndexEntry {
    /// The BLAKE3 digest of the uncompressed chunk.
    pub digest: [u8; 32],
    /// The chunk's uncompressed length in bytes.
    pub length: u32,
    /// The chunk's length in the data file, in bytes.
    pub compressed_length: u32,
    /// The chunk's byte offset in the data file.
    pub offset: u64,
}

/// The chunks of one system image, numbered in the order of the data file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkIndex {
    chunks: Vec<ChunkIndexEntry>,
    /// The chunk numbers in image order. A chunk may occur several times.
    placements: Vec<u32>,
    /// The chunk numbers sorted by digest, for binary search.
    sorted: Vec<u32>,
    size: u64,
}

impl ChunkIndex {
    /// Parses a binary chunk index.
    ///
    /// # Errors
    /// Fails if the index is malformed, too large or not in its canonical encoding.
    pub fn parse(bytes: &[u8]) -> Result<Self, ChannelDocumentError> {
        Ok(Self::decode(bytes).map_err(InvalidDocumentValue::Index)?)
    }

    fn decode(bytes: &[u8]) -> Result<Self, InvalidChunkIndex> {
        let (head, rest) =
            bytes.split_at_checked(CHUNK_INDEX_HEADER_SIZE).ok_or(InvalidChunkIndex::Truncated)?;
        let numbers = head.strip_prefix(CHUNK_INDEX_MAGIC).ok_or(InvalidChunkIndex::Format)?;
        let (count, places) = (read_be_u32(&numbers[..4]), read_be_u32(&numbers[4..]));
        let (count, places) = (count as usize, places as usize);
        if places > MAX_CHUNKS_PER_IMAGE || count > places || count == 0 {
            return Err(InvalidChunkIndex::ChunkCount);
        }
        if rest.len() != count * CHUNK_ENTRY_SIZE + places * 4 {
            return Err(InvalidChunkIndex::Length);
        }
        let (rows, order) = rest.split_at(count * CHUNK_ENTRY_SIZE);
        let mut builder = ChunkIndexBuilder::default();
        for row in rows.as_chunks::<CHUNK_ENTRY_SIZE>().0 {
            let mut digest = [0; 32];
            digest.copy_from_slice(&row[..32]);
            let (length, compressed_length) = (read_be_u32(&row[32..36]), read_be_u32(&row[36..]));
            builder.add_chunk_to_data_file(digest, length, compressed_length)?;
        }
        for place in order.as_chunks().0 {
            builder.place_chunk_in_image(u32::from_be_bytes(*place))?;
        }
        builder.build()
    }

    /// Serializes the index in its binary format.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = CHUNK_INDEX_MAGIC.to_vec();
        for count in [self.chunks.len(), self.placements.len()] {
            bytes.extend(u32::try_from(count).unwrap_or(u32::MAX).to_be_bytes());
        }
        for chunk in &self.chunks {
            bytes.extend(chunk.digest);
            bytes.extend(chunk.length.to_be_bytes());
            bytes.extend(chunk.compressed_length.to_be_bytes());
        }
        bytes.extend(self.placements.iter().flat_map(|place| place.to_be_bytes()));
        bytes
    }

    /// Returns the size of the image in bytes.
    #[must_use]
    pub const fn image_size(&self) -> u64 {
        self.size
    }

    /// Returns the size of the compressed data file in bytes.
    #[must_use]
    pub fn data_file_size(&self) -> u64 {
        self.chunks.last().map_or(0, |last| last.offset + u64::from(last.compressed_length))
    }

    /// Returns the distinct chunks, indexed by chunk number.
    #[must_use]
    pub fn chunks(&self) -> &[ChunkIndexEntry] {
        &self.chunks
    }

    /// Returns the number of the chunk with the given digest.
    #[must_use]
    pub fn find_chunk(&self, digest: &[u8; 32]) -> Option<u32> {
        let key = |number: &u32| self.chunks[*number as usize].digest;
        let at = self.sorted.binary_search_by_key(digest, key).ok()?;
        Some(self.sorted[at])
    }

    /// Returns the layout of the image from start to end, as pairs of chunk number and byte offset
    /// in the image.
    pub fn chunk_offsets_in_image(&self) -> impl Iterator<Item = (u32, u64)> {
        let mut at = 0;
        self.placements.iter().map(move |number| {
            let here = at;
            at += u64::from(self.chunks[*number as usize].length);
            (*number, here)
        })
    }
}

/// Builds a [`ChunkIndex`] chunk by chunk.
#[derive(Debug, Default)]
pub struct ChunkIndexBuilder {
    chunks: Vec<ChunkIndexEntry>,
    placements: Vec<u32>,
    /// The number of distinct chunks that have been placed in the image so far.
    placed: u32,
    data_file_size: u64,
    size: u64,
}

impl ChunkIndexBuilder {
    /// Appends a chunk to the data file's layout and returns the chunk's number. Fails if the chunk
    /// is empty or too long.
    pub fn add_chunk_to_data_file(
        &mut self,
        digest: [u8; 32],
        length: u32,
        compressed_length: u32,
    ) -> Result<u32, InvalidChunkIndex> {
        let fits = |length: u32, max: usize| length > 0 && length as usize <= max;
        if !fits(length, MAX_CHUNK_SIZE) || !fits(compressed_length, MAX_COMPRESSED_CHUNK_SIZE) {
            return Err(InvalidChunkIndex::ChunkLength);
        }
        let number = u32::try_from(self.chunks.len()).map_err(|_| InvalidChunkIndex::ChunkCount)?;
        self.chunks.push(ChunkIndexEntry {
            digest,
            length,
            compressed_length,
            offset: self.data_file_size,
        });
        self.data_file_size += u64::from(compressed_length);
        Ok(number)
    }

    /// Appends the chunk with the given number to the image's layout.
    ///
    /// # Errors
    /// Fails if the chunk does not exist, if a chunk with a lower number has not been placed yet,
    /// or if the image has too many chunks.
    pub fn place_chunk_in_image(&mut self, number: u32) -> Result<(), InvalidChunkIndex> {
        let Some(chunk) = self.chunks.get(number as usize).filter(|_| number <= self.placed) else {
            return Err(InvalidChunkIndex::Order);
        };
        if self.placements.len() >= MAX_CHUNKS_PER_IMAGE {
            return Err(InvalidChunkIndex::TooManyPlacements { limit: MAX_CHUNKS_PER_IMAGE });
        }
        self.placed += u32::from(number == self.placed);
        self.size += u64::from(chunk.length);
        self.placements.push(number);
        Ok(())
    }

    /// Finishes the chunk index. Fails if it is empty, or if a chunk is duplicated or not used in
    /// the image.
    pub fn build(self) -> Result<ChunkIndex, InvalidChunkIndex> {
        let Self { chunks: pieces, placements: places, placed, size, .. } = self;
        if places.is_empty() || placed as usize != pieces.len() {
            return Err(InvalidChunkIndex::UnusedChunk);
        }
        let mut sorted: Vec<u32> = (0..placed).collect();
        sorted.sort_unstable_by_key(|number| pieces[*number as usize].digest);
        let twice =
            |pair: &[u32]| pieces[pair[0] as usize].digest == pieces[pair[1] as usize].digest;
        if sorted.windows(2).any(twice) {
            return Err(InvalidChunkIndex::DuplicateChunk);
        }
        Ok(ChunkIndex { chunks: pieces, placements: places, sorted, size })
    }
}

/// Decodes four big-endian bytes.
fn read_be_u32(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |number, byte| (number << 8) | u32::from(*byte))
}

/// Collapses ascending numbers into half-open ranges: `[1, 2, 5]` becomes `[(1, 3), (5, 6)]`.
#[must_use]
pub fn collapse_into_ranges(numbers: impl IntoIterator<Item = u32>) -> Vec<(u32, u32)> {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, end)) if *end == number => *end += 1,
            _ => ranges.push((number, number + 1)),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_chunk_index() -> ChunkIndex {
        let mut builder = ChunkIndexBuilder::default();
        for (seed, length) in [(7, 5000), (3, 70), (9, 4096)] {
            builder.add_chunk_to_data_file([seed; 32], length, length / 2).unwrap();
        }
        for number in [0, 1, 0, 2, 1] {
            builder.place_chunk_in_image(number).unwrap();
        }
        builder.build().unwrap()
    }

    #[test]
    fn index_round_trips() {
        let index = sample_chunk_index();
        assert_eq!(ChunkIndex::parse(&index.to_bytes()).unwrap(), index);
        assert_eq!((index.image_size(), index.data_file_size()), (14236, 4583));
        let places: Vec<_> = index.chunk_offsets_in_image().collect();
        assert_eq!(places, [(0, 0), (1, 5000), (0, 5070), (2, 10070), (1, 14166)]);
        assert_eq!(index.chunks()[2].offset, 2535);
        assert_eq!((index.find_chunk(&[3; 32]), index.find_chunk(&[4; 32])), (Some(1), None));
    }

    #[test]
    fn malformed_and_non_canonical_indexes_are_rejected() {
        type Mutation<'a> = &'a dyn Fn(&mut Vec<u8>);
        let good = sample_chunk_index().to_bytes();
        let refused = |change: Mutation<'_>| {
            let mut text = good.clone();
            change(&mut text);
            ChunkIndex::parse(&text).unwrap_err().to_string()
        };
        let order = CHUNK_INDEX_HEADER_SIZE + 3 * CHUNK_ENTRY_SIZE;
        let cases: [(Mutation<'_>, &str); 11] = [
            (&|text| text.truncate(10), "too short"),
            (&|text| text[7] = b'2', "unknown format"),
            (&|text| text.push(0), "does not have the length"),
            (&|text| text.truncate(order), "does not have the length"),
            (&|text| text[8..12].copy_from_slice(&9_u32.to_be_bytes()), "too many chunks"),
            (&|text| text[12] = 0xff, "too many chunks"),
            (&|text| text[CHUNK_INDEX_HEADER_SIZE + 33] = 0xff, "too long or empty"),
            (
                &|text| text[CHUNK_INDEX_HEADER_SIZE + 36..CHUNK_INDEX_HEADER_SIZE + 40].fill(0),
                "too long or empty",
            ),
            (
                &|text| {
                    text[CHUNK_INDEX_HEADER_SIZE + CHUNK_ENTRY_SIZE
                        ..CHUNK_INDEX_HEADER_SIZE + CHUNK_ENTRY_SIZE + 32]
                        .fill(7);
                },
                "a chunk twice",
            ),
            (&|text| text[order + 3] = 1, "different order"),
            (&|text| text[order + 15] = 1, "that is not in the image"),
        ];
        for (change, why) in cases {
            let message = refused(change);
            assert!(message.contains(why), "{message}: {why}");
        }
    }

    #[test]
    fn consecutive_numbers_form_one_range() {
        assert_eq!(collapse_into_ranges([1, 2, 5]), [(1, 3), (5, 6)]);
        assert_eq!(collapse_into_ranges([]), []);
    }
}
