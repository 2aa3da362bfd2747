//! Assembles a system image file from chunks as they arrive. Each chunk is written to every offset
//! at which the image contains it.

use std::{
    fs::File,
    io::{self, BufReader, Read},
    ops::Range,
    os::unix::fs::FileExt as _,
    path::Path,
};

use lockkeeper_core::channel::index::{Index, LONGEST, runs};
use rustix::fs::{SeekFrom, fstatvfs, seek};

use super::{cut, digest, wire::Pieces};

/// Free disk space is checked again after this many bytes have been written.
const GRANT: u64 = 4 * 1024 * 1024;

/// Adjacent chunks are combined into one write of up to this many bytes.
const RUN: usize = 1024 * 1024;

/// A system image file that is being assembled from chunks.
#[derive(Debug)]
pub struct UnderWay<'a> {
    index: &'a Index,
    file: File,
    /// Pairs of chunk number and byte offset in the image, sorted by chunk number.
    places: Vec<(u32, u64)>,
    /// For each chunk, whether the file contains it at all of its offsets.
    had: Vec<bool>,
    /// The number of bytes that must stay free on the image's file system.
    spare: u64,
    /// How many more bytes may be written before free space is checked again.
    granted: u64,
}

impl<'a> UnderWay<'a> {
    /// Resizes `file` to the image's size, and initially treats all chunks as missing. Writes leave
    /// at least `min_free_bytes` free on the file system.
    pub fn new(index: &'a Index, file: File, spare: u64) -> io::Result<Self> {
        file.set_len(index.size())?;
        let mut places: Vec<_> = index.places().collect();
        places.sort_unstable();
        let had = vec![false; index.pieces().len()];
        Ok(Self { index, file, places, had, spare, granted: 0 })
    }

    /// Reads the image file to find out which chunks it already contains.
    pub fn look(&mut self) -> io::Result<()> {
        self.had.fill(true);
        if seek(&self.file, SeekFrom::Data(0)).is_err() {
            // The file is entirely sparse, so it contains no chunks yet.
            self.had.fill(false);
            return Ok(());
        }
        seek(&self.file, SeekFrom::Start(0))?;
        let mut source = BufReader::with_capacity(1 << 20, &self.file);
        let mut block = vec![0; LONGEST];
        for (number, _) in self.index.places() {
            let piece = &self.index.pieces()[number as usize];
            let block = &mut block[..piece.length as usize];
            source.read_exact(block)?;
            if digest(block) != piece.digest {
                self.had[number as usize] = false;
            }
        }
        Ok(())
    }

    /// Copies missing chunks from another image on this machine. Chunks that cannot be copied stay
    /// missing and are downloaded instead.
    ///
    /// # Errors
    /// Fails if `other` cannot be read, or on write errors as in [`Self::receive_chunks`].
    pub fn take_from(&mut self, other: &Path) -> io::Result<()> {
        if self.is_complete() {
            return Ok(());
        }
        cut(&mut File::open(other)?, |piece| match self.index.find(&digest(piece)) {
            Some(number) if !self.had[number as usize] => self.write(number, piece),
            _ => Ok(()),
        })
    }

    /// Writes the chunks from the stream `source` to the image file, up to the end marker. The
    /// chunks are not verified: the caller must read the file back. `on_progress` receives the
    /// number of leading bytes that are complete and can be read back.
    ///
    /// # Errors
    /// Fails if the stream is truncated or a write fails. Returns [`io::ErrorKind::StorageFull`] if
    /// too little disk space would remain.
    pub fn fill(&mut self, source: impl Read, complete: &mut dyn FnMut(u64)) -> io::Result<()> {
        let mut pieces = Pieces::of(self.index, BufReader::with_capacity(LONGEST, source));
        let (mut run, mut begin) = (Vec::with_capacity(RUN), 0);
        let ended = loop {
            let (number, piece) = match pieces.read() {
                Ok(Some(next)) => next,
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            };
            let places = self.places_of(number);
            let first = self.places[places.start].1;
            if first != begin + run.len() as u64 || run.len() + piece.len() > RUN {
                self.write_at(&run, begin)?;
                run.clear();
                begin = first;
                complete(begin);
            }
            run.extend_from_slice(piece);
            for place in places.skip(1) {
                self.write_at(piece, self.places[place].1)?;
            }
        };
        // Write the buffered chunks even if the stream was truncated, so that they need not be
        // downloaded again.
        self.write_at(&run, begin)?;
        ended?;
        complete(self.index.size());
        Ok(())
    }

    fn places_of(&self, number: u32) -> Range<usize> {
        let first = self.places.partition_point(|(known, _)| *known < number);
        let end = self.places.partition_point(|(known, _)| *known <= number);
        first..end
    }

    fn write(&mut self, number: u32, piece: &[u8]) -> io::Result<()> {
        for place in self.places_of(number) {
            self.write_at(piece, self.places[place].1)?;
        }
        self.had[number as usize] = true;
        Ok(())
    }

    fn write_at(&mut self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.make_room(bytes.len() as u64)?;
        self.file.write_all_at(bytes, at)
    }

    /// Fails if writing `bytes` would leave too little free disk space. Queries the file system
    /// only when the write budget is used up.
    fn make_room(&mut self, bytes: u64) -> io::Result<()> {
        if self.granted < bytes {
            let stat = fstatvfs(&self.file)?;
            let free = stat.f_bavail.saturating_mul(stat.f_frsize);
            self.granted = free.saturating_sub(self.spare).min(GRANT);
            if self.granted < bytes {
                let why = format!("only {} MiB are free", free / (1024 * 1024));
                return Err(io::Error::new(io::ErrorKind::StorageFull, why));
            }
        }
        self.granted -= bytes;
        Ok(())
    }

    /// Returns whether the scan and local copies have provided all chunks of the image.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.had.iter().all(|had| *had)
    }

    /// Returns the numbers of the missing chunks as half-open ranges.
    #[must_use]
    pub fn lacks(&self) -> Vec<(u32, u32)> {
        let missing = self.had.iter().zip(0..).filter(|(had, _)| !**had);
        runs(missing.map(|(_, number)| number))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{pack, tests::bytes, wire::END};

    struct Case {
        dir: tempfile::TempDir,
        image: Vec<u8>,
        index: Index,
    }

    impl Case {
        fn new() -> Self {
            let part = bytes(3, 600_000);
            let image = [part.as_slice(), &vec![0; 300_000], &part].concat();
            let index = pack(&mut image.as_slice(), &mut io::sink()).unwrap().index;
            Self { dir: tempfile::tempdir().unwrap(), image, index }
        }

        fn open(&self) -> UnderWay<'_> {
            let path = self.dir.path().join("image");
            let mut options = File::options();
            let file = options.read(true).write(true).create(true).truncate(false).open(path);
            UnderWay::new(&self.index, file.unwrap(), 0).unwrap()
        }

        /// Returns the stream that the agent would send for the given chunk ranges.
        fn stream(&self, runs: &[(u32, u32)]) -> Vec<u8> {
            let mut stream = Vec::new();
            for number in runs.iter().flat_map(|(from, end)| *from..*end) {
                let piece = &self.index.pieces()[number as usize];
                let (_, at) = self.index.places().find(|(known, _)| *known == number).unwrap();
                let at = usize::try_from(at).unwrap();
                stream.extend(number.to_be_bytes());
                stream.extend(&self.image[at..at + piece.length as usize]);
            }
            stream.extend(END.to_be_bytes());
            stream
        }

        fn is_whole(&self) -> bool {
            fs::read(self.dir.path().join("image")).unwrap() == self.image
        }
    }

    #[test]
    fn what_was_cut_off_is_gone_on_with_by_what_the_disk_has() {
        let case = Case::new();
        let mut file = case.open();
        file.look().unwrap();
        let all = file.lacks();
        assert_eq!(all, [(0, u32::try_from(case.index.pieces().len()).unwrap())]);
        let stream = case.stream(&all);
        let cut = file.fill(&stream[..stream.len() / 2], &mut |_| {}).unwrap_err();
        assert!(cut.to_string().contains("ended early"), "{cut}");
        let mut file = case.open();
        file.look().unwrap();
        let left = file.lacks();
        assert!(left[0].0 > all[0].1 / 3, "{left:?}");
        file.fill(case.stream(&left).as_slice(), &mut |_| {}).unwrap();
        assert!(case.is_whole());
    }

    #[test]
    fn what_another_image_has_is_not_fetched_and_what_is_damaged_is() {
        let case = Case::new();
        let other = case.dir.path().join("other");
        fs::write(&other, [b"before".as_slice(), &case.image[..550_000]].concat()).unwrap();
        let mut file = case.open();
        file.take_from(&other).unwrap();
        let count = |runs: &[(u32, u32)]| runs.iter().map(|(from, end)| end - from).sum::<u32>();
        let lacks = count(&file.lacks());
        assert!(lacks < count(&[(0, u32::try_from(case.index.pieces().len()).unwrap())]) / 2);
        file.fill(case.stream(&file.lacks()).as_slice(), &mut |_| {}).unwrap();
        assert!(case.is_whole());
        // Corrupt one byte of the image file.
        let path = case.dir.path().join("image");
        File::options().write(true).open(path).unwrap().write_all_at(b"!", 1_000).unwrap();
        let mut file = case.open();
        file.look().unwrap();
        assert_eq!(count(&file.lacks()), 1);
        file.fill(case.stream(&file.lacks()).as_slice(), &mut |_| {}).unwrap();
        assert!(case.is_whole());
    }

    #[test]
    fn what_comes_out_of_order_ends_it() {
        let case = Case::new();
        let mut file = case.open();
        let all = [(0, u32::try_from(case.index.pieces().len()).unwrap())];
        let good = case.stream(&all);
        let mut said = |text: &[u8]| file.fill(text, &mut |_| {}).unwrap_err().to_string();
        let unknown = [7_000_000_u32.to_be_bytes().as_slice(), &good].concat();
        assert!(said(&unknown).contains("no chunk 7000000"));
        let first = 4 + case.index.pieces()[0].length as usize;
        let again = [&good[..first], &good[..first]].concat();
        assert!(said(&again).contains("chunk 0 arrived out of order"));
        let again = [&good[..good.len() - 4], good.as_slice()].concat();
        assert!(said(&again).contains("chunk 0 arrived out of order"));
        assert!(case.is_whole(), "chunks before the error were written");
    }

    #[test]
    fn how_much_is_there_is_told_and_is_never_too_much() {
        let case = Case::new();
        let all = [(0, u32::try_from(case.index.pieces().len()).unwrap())];
        let path = case.dir.path().join("image");
        let mut ends = Vec::new();
        let stream = case.stream(&all);
        let mut file = case.open();
        let mut complete = |end| {
            let there = fs::read(&path).unwrap();
            let end = usize::try_from(end).unwrap();
            assert!(there[..end] == case.image[..end], "{end}");
            ends.push(end);
        };
        file.fill(stream.as_slice(), &mut complete).unwrap();
        assert!(ends.is_sorted());
        assert_eq!(ends.last(), Some(&case.image.len()));
    }

    #[test]
    fn what_is_to_stay_free_on_the_disk_stays_free() {
        let case = Case::new();
        let other = case.dir.path().join("other");
        fs::write(&other, &case.image).unwrap();
        let mut file = UnderWay { spare: u64::MAX, ..case.open() };
        let said = file.take_from(&other).unwrap_err();
        assert_eq!(said.kind(), io::ErrorKind::StorageFull, "{said}");
        let said = file.fill(case.stream(&file.lacks()).as_slice(), &mut |_| {}).unwrap_err();
        assert_eq!(said.kind(), io::ErrorKind::StorageFull, "{said}");
        let data = fs::metadata(case.dir.path().join("image")).unwrap();
        assert_eq!(std::os::unix::fs::MetadataExt::blocks(&data), 0, "nothing was written");
    }
}
