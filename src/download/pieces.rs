//! Downloads the missing chunks of a system image with concurrent HTTP range requests, verifies
//! them, and streams them to the executor.

use std::{io, mem::take, ops::Range, sync::Arc};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use lockkeeper_channel::FetchError;
use lockkeeper_core::channel::index::{Index, Piece};
use lockkeeper_pieces::{UnpackError, Unpacker, wire::END};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _},
    sync::mpsc,
    task::{JoinError, spawn_blocking},
};

use super::remote::Remote;

/// The maximum number of compressed bytes in one range request.
const MOST: u64 = 1 << 20;
/// The maximum size of one request's chunks after decompression.
const MOST_UNPACKED: u64 = 2 << 20;
/// Gaps of up to this many unneeded bytes are downloaded rather than split into two requests.
const GAP: u64 = 8 * 1024;
/// The number of concurrent requests when the download rate is not limited.
const AT_ONCE: usize = 5;

/// Why the chunks of a system image could not be downloaded and passed on.
#[derive(Debug, thiserror::Error)]
pub enum PiecesError {
    /// No mirror delivered valid chunks.
    #[error(transparent)]
    Fetch(FetchError),
    /// Writing to the receiver of the chunks failed.
    #[error("cannot pass on the downloaded chunks")]
    Sink(#[from] io::Error),
    /// The requested range includes chunk numbers that the image's index does not have.
    #[error("chunks {} to {} are not all in the image", .0.0, .0.1.saturating_sub(1))]
    Unknown((u32, u32)),
}

/// Why a downloaded byte range of an image's data file cannot be used.
#[derive(Debug, thiserror::Error)]
enum PartError {
    #[error(transparent)]
    Decompressor(io::Error),
    #[error("chunk {number} does not match the signed index: {source}")]
    Piece { number: u32, source: UnpackError },
    #[error(transparent)]
    Task(JoinError),
}

/// Downloads the chunks in the half-open `ranges` from the data file `path`, decompresses and
/// verifies them, and writes them to `sink` in the [`wire`](lockkeeper_pieces::wire) format.
/// Returns the number of bytes downloaded. A mirror that sends a corrupt chunk is skipped for the
/// next one.
///
/// # Errors
/// Fails if no mirror has valid chunks or `sink` cannot be written. The stream then has no end
/// marker.
pub async fn fetch(
    remote: &Remote,
    path: &str,
    index: &Index,
    runs: &[(u32, u32)],
    sink: &mut (impl AsyncWrite + Unpin),
) -> Result<u64, PiecesError> {
    let at_once = if remote.is_limited() { 1 } else { AT_ONCE };
    let requests = requests(index, runs)?;
    let parts = stream::iter(requests).map(|request| async move {
        let part = request.part(index);
        let wanted = request.wanted(index);
        let pieces = remote.part(path, part.clone(), |text| unpack(wanted.clone(), text)).await;
        pieces.map(|pieces| (part.end - part.start, pieces)).map_err(PiecesError::Fetch)
    });
    // Downloads advance only while the stream is polled, so write to `sink` concurrently.
    let (ready, mut taken) = mpsc::channel(1);
    let bringing = async move {
        let mut parts = std::pin::pin!(parts.buffered(at_once));
        while let Some(part) = parts.try_next().await? {
            // If the receiver is gone, the writing task reports the error.
            let _ = ready.send(part).await;
        }
        Ok::<_, PiecesError>(())
    };
    let handing = async {
        let mut came = 0;
        while let Some((length, pieces)) = taken.recv().await {
            came += length;
            sink.write_all(&pieces).await?;
        }
        Ok::<_, PiecesError>(came)
    };
    let ((), came) = tokio::try_join!(bringing, handing)?;
    sink.write_all(&END.to_be_bytes()).await?;
    sink.flush().await?;
    Ok(came)
}

/// Decompresses and verifies the `wanted` chunks, and encodes them in the wire format. `data` is a
/// range of the data file that starts at the first wanted chunk.
async fn unpack(wanted: Arc<[(u32, Piece)]>, text: Vec<u8>) -> Result<Vec<u8>, PartError> {
    let unpacked = spawn_blocking(move || {
        let mut unpacker = Unpacker::new().map_err(PartError::Decompressor)?;
        let lengths = wanted.iter().map(|(_, piece)| 4 + piece.length as usize);
        let mut all = vec![0; lengths.sum()];
        let mut rest = all.as_mut_slice();
        let begin = wanted.first().map_or(0, |(_, piece)| piece.offset);
        for (number, piece) in wanted.iter() {
            let from = usize::try_from(piece.offset - begin).unwrap_or(usize::MAX);
            let packed = text.get(from..from + piece.packed as usize).unwrap_or_default();
            let (head, after) = take(&mut rest).split_at_mut(4);
            let (place, after) = after.split_at_mut(piece.length as usize);
            let ready = unpacker.unpack(piece, packed, place);
            ready.map_err(|source| PartError::Piece { number: *number, source })?;
            head.copy_from_slice(&number.to_be_bytes());
            rest = after;
        }
        Ok(all)
    });
    unpacked.await.map_err(PartError::Task)?
}

/// One HTTP range request for chunks that are close together in the data file.
#[derive(Debug, PartialEq, Eq)]
struct Request {
    numbers: Vec<u32>,
    /// The total size of the request's chunks after decompression.
    unpacked: u64,
}

impl Request {
    fn part(&self, index: &Index) -> Range<u64> {
        let piece = |number: Option<&u32>| number.map(|number| index.pieces()[*number as usize]);
        let begin = piece(self.numbers.first()).map_or(0, |piece| piece.offset);
        let end = piece(self.numbers.last());
        begin..end.map_or(0, |piece| piece.offset + u64::from(piece.packed))
    }

    fn wanted(&self, index: &Index) -> Arc<[(u32, Piece)]> {
        self.numbers.iter().map(|number| (*number, index.pieces()[*number as usize])).collect()
    }

    /// Returns whether `chunk` is close enough to be added to this request without exceeding the
    /// size limits.
    fn joins(&self, index: &Index, piece: &Piece) -> bool {
        let part = self.part(index);
        (part.end..=part.end + GAP).contains(&piece.offset)
            && piece.offset + u64::from(piece.packed) - part.start <= MOST
            && self.unpacked + u64::from(piece.length) <= MOST_UNPACKED
    }
}

fn requests(index: &Index, runs: &[(u32, u32)]) -> Result<Vec<Request>, PiecesError> {
    let mut requests: Vec<Request> = Vec::new();
    for (from, end) in runs {
        for number in *from..*end {
            let piece = index.pieces().get(number as usize);
            let piece = piece.ok_or(PiecesError::Unknown((*from, *end)))?;
            match requests.last_mut() {
                Some(last) if last.joins(index, piece) => {
                    last.numbers.push(number);
                    last.unpacked += u64::from(piece.length);
                }
                _ => {
                    let unpacked = piece.length.into();
                    requests.push(Request { numbers: vec![number], unpacked });
                }
            }
        }
    }
    Ok(requests)
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::channel::index::Builder;

    use super::*;

    #[test]
    fn what_one_request_brings_is_bounded_unpacked_as_well() {
        let mut made = Builder::default();
        for seed in 0..200_u8 {
            made.add([seed; 32], 65_536, 30).unwrap();
            made.place(u32::from(seed)).unwrap();
        }
        let index = made.build().unwrap();
        let requests = requests(&index, &[(0, 200)]).unwrap();
        let counts: Vec<_> = requests.iter().map(|request| request.numbers.len()).collect();
        assert_eq!(counts, [32, 32, 32, 32, 32, 32, 8]);
    }

    #[test]
    fn neighbours_are_asked_for_together_and_what_is_far_away_is_not() {
        let mut made = Builder::default();
        for seed in 0..40_u8 {
            made.add([seed; 32], 65_536, 60_000).unwrap();
            made.place(u32::from(seed)).unwrap();
        }
        let index = made.build().unwrap();
        let parts = |runs: &[(u32, u32)]| -> Vec<Range<u64>> {
            requests(&index, runs).unwrap().iter().map(|request| request.part(&index)).collect()
        };
        assert_eq!(parts(&[(1, 3), (4, 5)]), [60_000..180_000, 240_000..300_000]);
        assert_eq!(parts(&[(0, 20)]), [0..1_020_000, 1_020_000..1_200_000]);
        assert_eq!(parts(&[]), []);
        assert!(requests(&index, &[(39, 41)]).is_err());
    }
}
