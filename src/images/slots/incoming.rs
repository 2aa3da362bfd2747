//! Assembles an image from downloaded chunks in a slot's staging directory. After a power cut or a
//! network failure the transfer resumes, but existing data is not trusted: each chunk is read and
//! checked against its digest.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::PathBuf,
};

use lockkeeper_core::{channel::index::Index, images::Name, packages::plan::SystemImage};
use lockkeeper_host::state_file;
use lockkeeper_pieces::under_way::UnderWay;
use rustix::fs::{FlockOperation, OFlags, flock};
use serde::{Deserialize, Serialize};

use super::{Refusal, SlotError, kernel::ROOM, room::SPARE};
use crate::storage::{Place, free, image, remove_folder};

const SCHEMA: u32 = 1;
/// The file that records which image is being downloaded into a staging directory.
const NOTE: &str = "arriving.json";
const FILE: &str = "image.erofs";

/// Records which image is being downloaded into a staging directory.
#[derive(Serialize, Deserialize)]
struct Note {
    schema: u32,
    image: SystemImage,
}

/// An image that is being downloaded into a slot's staging directory.
#[derive(Clone, Copy, Debug)]
pub struct Incoming<'a> {
    place: &'a Place,
    name: Name,
    image: &'a SystemImage,
    index: &'a Index,
    /// Disk space that must remain free during the download, in bytes.
    spare: u64,
}

impl<'a> Incoming<'a> {
    /// Creates a handle for downloading `image` into slot `name`. The caller must ensure that the
    /// slot is not in use.
    ///
    /// # Errors
    /// If the size in the chunk index does not match the image.
    pub fn new(
        place: &'a Place,
        name: Name,
        image: &'a SystemImage,
        index: &'a Index,
    ) -> Result<Self, SlotError> {
        if index.size() != image.size {
            return Err(Refusal::IndexSize { index: index.size(), image: image.size }.into());
        }
        Ok(Self { place, name, image, index, spare: SPARE })
    }

    /// Creates the staging directory, keeping a partial download of the same image, checks for free
    /// space, and returns the image file. The caller must hold the slots' lock.
    pub fn begin(&self) -> Result<File, SlotError> {
        let partial = self.place.partial(self.name);
        let kept: &[&str] = if self.is_under_way() { &[FILE, NOTE] } else { &[] };
        let made = self.place.begin_with(self.name, kept);
        made.map_err(SlotError::io(format!("create {}", partial.display())))?;
        let note = Note { schema: SCHEMA, image: self.image.clone() };
        state_file::write(&partial.join(NOTE), &note)?;
        let file = self.open_with(true)?;
        let data = file.metadata().map_err(SlotError::io("determine the size of the partial image"))?;
        let there = (data.blocks() * 512).min(self.image.size);
        // Include the space for building the initrd, or a shortage would show only after the whole
        // download.
        let need = self.image.size - there + self.spare.saturating_add(ROOM);
        let free = free(&partial).map_err(SlotError::io("determine the free disk space"))?;
        if free < need {
            self.clear();
            return Err(Refusal::NoRoomForImage { need, free }.into());
        }
        Ok(file)
    }

    /// Opens the image file if a download of this image has begun in this slot. The caller must
    /// hold the slots' lock.
    pub fn open(&self) -> Result<File, SlotError> {
        if self.is_under_way() {
            return self.open_with(false);
        }
        Err(Refusal::NotUnderWay.into())
    }

    /// Returns the chunks that must be downloaded, as half-open ranges of chunk numbers. Chunks
    /// that the slots' images already contain are copied from there.
    pub fn lacks(&self, file: &File) -> Result<Vec<(u32, u32)>, SlotError> {
        let mut under_way = self.under_way(file)?;
        under_way.look().map_err(self.failed("read"))?;
        for name in Name::ALL {
            let other = self.place.folder(name).join(FILE);
            match if other.is_file() { under_way.take_from(&other) } else { Ok(()) } {
                Err(error) if is_full(&error) => return Err(self.give_up(file, error)),
                // Not fatal: the chunks that could not be copied are downloaded instead.
                Err(error) => tracing::warn!("cannot reuse chunks of {}: {error}", other.display()),
                Ok(()) => {}
            }
        }
        Ok(under_way.lacks())
    }

    /// Writes all chunks from `source` into the image file and verifies the whole file by reading
    /// it back from disk. Returns the slots' lock: the file is known to be intact only while that
    /// is held.
    pub fn fill(&self, file: &File, source: impl Read) -> Result<File, SlotError> {
        let mut under_way = self.under_way(file)?;
        let digest = match image::written(file, |complete| under_way.fill(source, complete)) {
            Err(error) if is_full(&error) => return Err(self.give_up(file, error)),
            digest => digest.map_err(self.failed("write"))?,
        };
        let lock = self.lock()?;
        if !self.is_mine(file) {
            return Err(Refusal::OtherImageStaged.into());
        }
        if digest == self.image.sha256 {
            return Ok(lock);
        }
        under_way.look().map_err(self.failed("read back"))?;
        if !under_way.is_complete() {
            return Err(Refusal::ChunksMissing.into());
        }
        self.clear();
        Err(Refusal::ChunksDigest { found: digest, expected: self.image.sha256.clone() }.into())
    }

    /// Removes the download marker after the staging directory has been published as the slot.
    pub fn arrived(&self) -> Result<(), SlotError> {
        Ok(state_file::remove(&self.place.folder(self.name).join(NOTE))?)
    }

    /// Returns the percentage of `image` that is on disk; `None` if it is not being downloaded.
    #[must_use]
    pub fn percent(place: &Place, image: &SystemImage) -> Option<u8> {
        Name::ALL.into_iter().find_map(|name| {
            let partial = place.partial(name);
            let note: Option<Note> = state_file::read(&partial.join(NOTE), SCHEMA).ok()?;
            note.filter(|note| note.image == *image)?;
            let data = fs::symlink_metadata(partial.join(FILE)).ok()?;
            let there = (data.blocks() * 512).min(image.size);
            u8::try_from(there * 100 / image.size.max(1)).ok()
        })
    }

    /// Deletes the partial download. The caller must hold the slots' lock and have checked that the
    /// staging directory still belongs to this download.
    pub fn clear(&self) {
        if let Err(error) = remove_folder(&self.place.partial(self.name)) {
            tracing::warn!("cannot remove the partially downloaded image: {error}");
        }
    }

    /// Deletes the partial download after the disk has filled up, unless another process has taken
    /// over the staging directory.
    fn give_up(&self, file: &File, cause: io::Error) -> SlotError {
        match self.lock() {
            Ok(_lock) if self.is_mine(file) => self.clear(),
            Ok(_) => {}
            Err(error) => tracing::warn!("the partially downloaded image was not removed: {error}"),
        }
        SlotError::Refused(Refusal::DiskFull { spare: self.spare, cause })
    }

    fn lock(&self) -> Result<File, SlotError> {
        self.place.lock().map_err(SlotError::io("lock the image slots"))
    }

    /// Returns whether the staging directory's image path still refers to the open `file`.
    fn is_mine(&self, file: &File) -> bool {
        let which = |data: fs::Metadata| (data.dev(), data.ino());
        match (file.metadata(), fs::symlink_metadata(self.path())) {
            (Ok(mine), Ok(there)) => which(mine) == which(there),
            _ => false,
        }
    }

    fn is_under_way(&self) -> bool {
        let path = self.place.partial(self.name).join(NOTE);
        let note: Option<Note> = state_file::read(&path, SCHEMA).unwrap_or_default();
        note.is_some_and(|note| note.image == *self.image)
    }

    fn path(&self) -> PathBuf {
        self.place.partial(self.name).join(FILE)
    }

    fn open_with(&self, create: bool) -> Result<File, SlotError> {
        let mut options = File::options();
        options.read(true).write(true).create(create).truncate(false).mode(0o600);
        let no_link = i32::try_from(OFlags::NOFOLLOW.bits()).unwrap_or_default();
        let file = options.custom_flags(no_link).open(self.path()).map_err(self.failed("open"))?;
        // Lock the file so that no other download changes it after it has been verified.
        let only = flock(&file, FlockOperation::NonBlockingLockExclusive);
        only.map_err(|error| self.failed("lock")(error.into()))?;
        Ok(file)
    }

    fn under_way(&self, file: &File) -> Result<UnderWay<'a>, SlotError> {
        let file = file.try_clone().and_then(|file| UnderWay::new(self.index, file, self.spare));
        file.map_err(self.failed("open"))
    }

    fn failed(&self, what: &str) -> impl FnOnce(io::Error) -> SlotError + use<> {
        SlotError::io(format!("{what} {}", self.path().display()))
    }
}

/// Returns whether `error` means that the disk is full or a quota is exceeded.
fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use lockkeeper_pieces::{pack, wire::END};

    use super::*;

    struct Case {
        _dir: tempfile::TempDir,
        place: Place,
        image: SystemImage,
        index: Index,
        text: Vec<u8>,
        stream: Vec<u8>,
    }

    impl Case {
        fn new() -> Self {
            let text: Vec<u8> = (0..60_000_u32).flat_map(u32::to_be_bytes).collect();
            let packed = pack(&mut text.as_slice(), &mut io::sink()).unwrap();
            let mut stream = Vec::new();
            for (number, at) in packed.index.places() {
                let length = packed.index.pieces()[number as usize].length as usize;
                let at = usize::try_from(at).unwrap();
                stream.extend(number.to_be_bytes());
                stream.extend(&text[at..at + length]);
            }
            stream.extend(END.to_be_bytes());
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join(".slots")).unwrap();
            let size = text.len() as u64;
            let image = SystemImage { version: "1".to_owned(), sha256: packed.sha256, size };
            Self {
                place: Place::below(dir.path()),
                _dir: dir,
                image,
                index: packed.index,
                text,
                stream,
            }
        }

        fn incoming(&self) -> Incoming<'_> {
            Incoming::new(&self.place, Name::A, &self.image, &self.index).unwrap()
        }
    }

    #[test]
    fn without_room_it_is_not_begun_and_what_has_come_is_removed() {
        let case = Case::new();
        let file = case.incoming().begin().unwrap();
        let full = Incoming { spare: u64::MAX / 2, ..case.incoming() };
        let said = full.fill(&file, case.stream.as_slice()).unwrap_err();
        assert!(said.to_string().starts_with("not enough disk space for the image"), "{said}");
        assert!(!case.place.partial(Name::A).exists());
        let said = full.begin().unwrap_err().to_string();
        assert!(said.contains("MiB are needed for the image"), "{said}");
        assert!(!case.place.partial(Name::A).exists());
        let other = case.place.folder(Name::B);
        fs::create_dir_all(&other).unwrap();
        fs::write(other.join(FILE), &case.text).unwrap();
        let file = case.incoming().begin().unwrap();
        let said = full.lacks(&file).unwrap_err();
        assert!(said.to_string().starts_with("not enough disk space for the image"), "{said}");
        assert!(!case.place.partial(Name::A).exists());
    }

    #[test]
    fn what_came_wrong_is_refused_and_is_all_that_has_to_come_again() {
        let case = Case::new();
        let file = case.incoming().begin().unwrap();
        let mut stream = case.stream.clone();
        stream[4 + 100] ^= 1;
        let said = case.incoming().fill(&file, stream.as_slice()).unwrap_err().to_string();
        assert!(said.contains("missing or damaged"), "{said}");
        assert_eq!(case.incoming().lacks(&file).unwrap(), [(0, 1)]);
    }

    #[test]
    fn what_somebody_else_has_put_there_meanwhile_is_left_alone() {
        let case = Case::new();
        let file = case.incoming().begin().unwrap();
        // Simulate a manual `rebootctl slots stage`.
        let partial = case.place.begin(Name::A).unwrap();
        fs::write(partial.join(FILE), "another").unwrap();
        let said = case.incoming().fill(&file, case.stream.as_slice()).unwrap_err();
        assert!(said.to_string().starts_with("another image was staged"), "{said}");
        let full = Incoming { spare: u64::MAX / 2, ..case.incoming() };
        full.fill(&file, case.stream.as_slice()).unwrap_err();
        assert!(case.incoming().open().is_err());
        assert_eq!(fs::read(partial.join(FILE)).unwrap(), b"another");
    }

    #[test]
    fn what_was_read_back_is_nobody_elses_before_it_is_published() {
        let case = Case::new();
        let file = case.incoming().begin().unwrap();
        let lock = case.incoming().fill(&file, case.stream.as_slice()).unwrap();
        assert!(case.place.lock().is_err());
        drop(lock);
        let held = case.place.lock().unwrap();
        assert!(case.incoming().fill(&file, case.stream.as_slice()).is_err());
        drop(held);
        assert!(case.incoming().open().is_err(), "the image file is still locked");
        drop(file);
        let file = case.incoming().open().unwrap();
        assert_eq!(case.incoming().lacks(&file).unwrap(), []);
    }
}
