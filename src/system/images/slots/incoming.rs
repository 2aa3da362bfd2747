//! Assembles an image from downloaded chunks in a slot's staging directory. After a power cut or a
//! network failure the transfer resumes, but existing data is not trusted: each chunk is read and
//! checked against its digest.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use lockkeeper_chunks::partial_image::PartialImage;
use lockkeeper_core::packages::plan::SystemImage;
use lockkeeper_host::state_file;
use lockkeeper_image_slots::ImageSlotName;
use lockkeeper_releases::index::ChunkIndex;
use rustix::fs::{FlockOperation, OFlags, flock};
use serde::{Deserialize, Serialize};

use super::{
    ImageSlotError, ImageSlotRefusal, free_space::MIN_FREE_DISK_BYTES, kernel::INITRD_BUILD_SPACE,
};
use crate::storage::{SlotStorage, free_bytes, remove_slot_tree, verified_copy};

const DOWNLOAD_MARKER_SCHEMA_VERSION: u32 = 1;
/// The file that records which image is being downloaded into a staging directory.
const DOWNLOAD_MARKER_FILE_NAME: &str = "arriving.json";
const IMAGE_FILE_NAME: &str = "image.erofs";

/// Records which image is being downloaded into a staging directory.
#[derive(Serialize, Deserialize)]
struct DownloadMarker {
    schema: u32,
    image: SystemImage,
}

/// An image that is being downloaded into a slot's staging directory.
#[derive(Clone, Copy, Debug)]
pub struct IncomingImage<'a> {
    storage: &'a SlotStorage,
    name: ImageSlotName,
    image: &'a SystemImage,
    index: &'a ChunkIndex,
    /// Disk space that must remain free during the download, in bytes.
    reserved_bytes: u64,
}

impl<'a> IncomingImage<'a> {
    /// Creates a handle for downloading `image` into slot `name`. The caller must ensure that the
    /// slot is not in use.
    ///
    /// # Errors
    /// If the size in the chunk index does not match the image.
    pub fn new(
        storage: &'a SlotStorage,
        name: ImageSlotName,
        image: &'a SystemImage,
        index: &'a ChunkIndex,
    ) -> Result<Self, ImageSlotError> {
        if index.image_size() != image.size {
            return Err(ImageSlotRefusal::IndexSizeMismatch {
                index: index.image_size(),
                image: image.size,
            }
            .into());
        }
        Ok(Self { storage, name, image, index, reserved_bytes: MIN_FREE_DISK_BYTES })
    }

    /// Creates the staging directory, keeping a partial download of the same image, checks for free
    /// space, and returns the image file. The caller must hold the slots' lock.
    pub fn begin_or_resume_download(&self) -> Result<File, ImageSlotError> {
        let partial = self.storage.staging_dir(self.name);
        let kept: &[&str] = if has_download_marker(&partial, self.image) {
            &[IMAGE_FILE_NAME, DOWNLOAD_MARKER_FILE_NAME]
        } else {
            &[]
        };
        let created = self.storage.begin_staging_keeping_files(self.name, kept);
        created.map_err(ImageSlotError::io(format!("create {}", partial.display())))?;
        let marker =
            DownloadMarker { schema: DOWNLOAD_MARKER_SCHEMA_VERSION, image: self.image.clone() };
        state_file::write_state_file(&partial.join(DOWNLOAD_MARKER_FILE_NAME), &marker)?;
        let file = self.open_and_lock_image_file(true)?;
        let metadata = file
            .metadata()
            .map_err(ImageSlotError::io("determine the size of the partial image"))?;
        let allocated = (metadata.blocks() * 512).min(self.image.size);
        // Include the space for building the initrd, or a shortage would show only after the whole
        // download.
        let need =
            self.image.size - allocated + self.reserved_bytes.saturating_add(INITRD_BUILD_SPACE);
        let free =
            free_bytes(&partial).map_err(ImageSlotError::io("determine the free disk space"))?;
        if free < need {
            self.discard_partial_download();
            return Err(ImageSlotRefusal::NoSpaceForImage { need, free }.into());
        }
        Ok(file)
    }

    /// Opens the image file if a download of this image has begun in this slot. The caller must
    /// hold the slots' lock.
    pub fn open_started_download(&self) -> Result<File, ImageSlotError> {
        if has_download_marker(&self.storage.staging_dir(self.name), self.image) {
            return self.open_and_lock_image_file(false);
        }
        Err(ImageSlotRefusal::NoDownloadInProgress.into())
    }

    /// Returns the chunks that must be downloaded, as half-open ranges of chunk numbers. Chunks
    /// that the slots' images already contain are copied from there.
    pub fn missing_chunks(&self, file: &File) -> Result<Vec<(u32, u32)>, ImageSlotError> {
        let mut partial_image = self.open_partial_image(file)?;
        partial_image.scan_existing_chunks().map_err(self.image_file_io_error("read"))?;
        for name in ImageSlotName::ALL {
            let other = self.storage.published_contents_dir(name).join(IMAGE_FILE_NAME);
            match if other.is_file() { partial_image.copy_chunks_from(&other) } else { Ok(()) } {
                Err(error) if is_out_of_space(&error) => {
                    return Err(self.abort_for_lack_of_space(file, error));
                }
                // Not fatal: the chunks that could not be copied are downloaded instead.
                Err(error) => tracing::warn!("cannot reuse chunks of {}: {error}", other.display()),
                Ok(()) => {}
            }
        }
        Ok(partial_image.missing_chunk_ranges())
    }

    /// Writes all chunks from `source` into the image file and verifies the whole file by reading
    /// it back from disk. Returns the slots' lock: the file is known to be intact only while that
    /// is held.
    pub fn receive_and_verify_chunks(
        &self,
        file: &File,
        source: impl Read,
    ) -> Result<File, ImageSlotError> {
        let mut partial_image = self.open_partial_image(file)?;
        let digest = match verified_copy::write_and_read_back(file, |complete| {
            partial_image.receive_chunks(source, complete)
        }) {
            Err(error) if is_out_of_space(&error) => {
                return Err(self.abort_for_lack_of_space(file, error));
            }
            digest => digest.map_err(self.image_file_io_error("write"))?,
        };
        let lock = self.lock_image_slots()?;
        if !self.is_current_image_file(file) {
            return Err(ImageSlotRefusal::OtherImageStaged.into());
        }
        if digest == self.image.sha256 {
            return Ok(lock);
        }
        partial_image.scan_existing_chunks().map_err(self.image_file_io_error("read back"))?;
        if !partial_image.is_complete() {
            return Err(ImageSlotRefusal::ChunksMissing.into());
        }
        self.discard_partial_download();
        Err(ImageSlotRefusal::AssembledDigestMismatch {
            found: digest,
            expected: self.image.sha256.clone(),
        }
        .into())
    }

    /// Removes the download marker after the staging directory has been published as the slot.
    pub fn remove_download_marker(&self) -> Result<(), ImageSlotError> {
        Ok(state_file::remove_state_file(
            &self.storage.published_contents_dir(self.name).join(DOWNLOAD_MARKER_FILE_NAME),
        )?)
    }

    /// Returns the percentage of `image` that is on disk; `None` if it is not being downloaded.
    #[must_use]
    pub fn download_percent(storage: &SlotStorage, image: &SystemImage) -> Option<u8> {
        ImageSlotName::ALL.into_iter().find_map(|name| {
            let partial = storage.staging_dir(name);
            if !has_download_marker(&partial, image) {
                return None;
            }
            let metadata = fs::symlink_metadata(partial.join(IMAGE_FILE_NAME)).ok()?;
            let allocated = (metadata.blocks() * 512).min(image.size);
            u8::try_from(allocated * 100 / image.size.max(1)).ok()
        })
    }

    /// Deletes the partial download. The caller must hold the slots' lock and have checked that the
    /// staging directory still belongs to this download.
    pub fn discard_partial_download(&self) {
        if let Err(error) = remove_slot_tree(&self.storage.staging_dir(self.name)) {
            tracing::warn!("cannot remove the partially downloaded image: {error}");
        }
    }

    /// Deletes the partial download after the disk has filled up, unless another process has taken
    /// over the staging directory.
    fn abort_for_lack_of_space(&self, file: &File, cause: io::Error) -> ImageSlotError {
        match self.lock_image_slots() {
            Ok(_lock) if self.is_current_image_file(file) => self.discard_partial_download(),
            Ok(_) => {}
            Err(error) => tracing::warn!("the partially downloaded image was not removed: {error}"),
        }
        ImageSlotError::Refused(ImageSlotRefusal::DiskFull { spare: self.reserved_bytes, cause })
    }

    fn lock_image_slots(&self) -> Result<File, ImageSlotError> {
        self.storage.try_lock_for_changes().map_err(ImageSlotError::io("lock the image slots"))
    }

    /// Returns whether the staging directory's image path still refers to the open `file`.
    fn is_current_image_file(&self, file: &File) -> bool {
        let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        match (file.metadata(), fs::symlink_metadata(self.image_file_path())) {
            (Ok(opened), Ok(at_path)) => identity(opened) == identity(at_path),
            _ => false,
        }
    }

    fn image_file_path(&self) -> PathBuf {
        self.storage.staging_dir(self.name).join(IMAGE_FILE_NAME)
    }

    fn open_and_lock_image_file(&self, create: bool) -> Result<File, ImageSlotError> {
        let mut options = File::options();
        options.read(true).write(true).create(create).truncate(false).mode(0o600);
        let no_link = i32::try_from(OFlags::NOFOLLOW.bits()).unwrap_or_default();
        let file = options
            .custom_flags(no_link)
            .open(self.image_file_path())
            .map_err(self.image_file_io_error("open"))?;
        // Lock the file so that no other download changes it after it has been verified.
        let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
        locked.map_err(|error| self.image_file_io_error("lock")(error.into()))?;
        Ok(file)
    }

    fn open_partial_image(&self, file: &File) -> Result<PartialImage<'a>, ImageSlotError> {
        let file = file
            .try_clone()
            .and_then(|file| PartialImage::new(self.index, file, self.reserved_bytes));
        file.map_err(self.image_file_io_error("open"))
    }

    fn image_file_io_error(
        &self,
        action: &str,
    ) -> impl FnOnce(io::Error) -> ImageSlotError + use<> {
        ImageSlotError::io(format!("{action} {}", self.image_file_path().display()))
    }
}

/// Returns whether a download of `image` has begun in the staging directory `partial`.
fn has_download_marker(partial: &Path, image: &SystemImage) -> bool {
    let path = partial.join(DOWNLOAD_MARKER_FILE_NAME);
    let marker: Option<DownloadMarker> =
        state_file::read_state_file(&path, DOWNLOAD_MARKER_SCHEMA_VERSION).unwrap_or_default();
    marker.is_some_and(|note| note.image == *image)
}

/// Returns whether `error` means that the disk is full or a quota is exceeded.
fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use lockkeeper_chunks::{pack_image_into_chunks, wire::CHUNK_STREAM_END_MARKER};

    use super::*;

    struct IncomingImageFixture {
        _dir: tempfile::TempDir,
        storage: SlotStorage,
        image: SystemImage,
        index: ChunkIndex,
        text: Vec<u8>,
        stream: Vec<u8>,
    }

    impl IncomingImageFixture {
        fn new() -> Self {
            let text: Vec<u8> = (0..60_000_u32).flat_map(u32::to_be_bytes).collect();
            let packed = pack_image_into_chunks(&mut text.as_slice(), &mut io::sink()).unwrap();
            let mut stream = Vec::new();
            for (number, at) in packed.index.chunk_offsets_in_image() {
                let length = packed.index.chunks()[number as usize].length as usize;
                let at = usize::try_from(at).unwrap();
                stream.extend(number.to_be_bytes());
                stream.extend(&text[at..at + length]);
            }
            stream.extend(CHUNK_STREAM_END_MARKER.to_be_bytes());
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join(".slots")).unwrap();
            let size = text.len() as u64;
            let image = SystemImage { version: "1".to_owned(), sha256: packed.sha256, size };
            Self {
                storage: SlotStorage::at_root(dir.path()),
                _dir: dir,
                image,
                index: packed.index,
                text,
                stream,
            }
        }

        fn incoming(&self) -> IncomingImage<'_> {
            IncomingImage::new(&self.storage, ImageSlotName::A, &self.image, &self.index).unwrap()
        }
    }

    #[test]
    fn full_disk_refuses_the_download_and_removes_partial_data() {
        let case = IncomingImageFixture::new();
        let file = case.incoming().begin_or_resume_download().unwrap();
        let full = IncomingImage { reserved_bytes: u64::MAX / 2, ..case.incoming() };
        let error = full.receive_and_verify_chunks(&file, case.stream.as_slice()).unwrap_err();
        assert!(error.to_string().starts_with("not enough disk space for the image"), "{error}");
        assert!(!case.storage.staging_dir(ImageSlotName::A).exists());
        let message = full.begin_or_resume_download().unwrap_err().to_string();
        assert!(message.contains("MiB are needed for the image"), "{message}");
        assert!(!case.storage.staging_dir(ImageSlotName::A).exists());
        let other = case.storage.published_contents_dir(ImageSlotName::B);
        fs::create_dir_all(&other).unwrap();
        fs::write(other.join(IMAGE_FILE_NAME), &case.text).unwrap();
        let file = case.incoming().begin_or_resume_download().unwrap();
        let error = full.missing_chunks(&file).unwrap_err();
        assert!(error.to_string().starts_with("not enough disk space for the image"), "{error}");
        assert!(!case.storage.staging_dir(ImageSlotName::A).exists());
    }

    #[test]
    fn corrupt_chunk_is_rejected_and_only_it_is_downloaded_again() {
        let case = IncomingImageFixture::new();
        let file = case.incoming().begin_or_resume_download().unwrap();
        let mut stream = case.stream.clone();
        stream[4 + 100] ^= 1;
        let message = case
            .incoming()
            .receive_and_verify_chunks(&file, stream.as_slice())
            .unwrap_err()
            .to_string();
        assert!(message.contains("missing or damaged"), "{message}");
        assert_eq!(case.incoming().missing_chunks(&file).unwrap(), [(0, 1)]);
    }

    #[test]
    fn image_staged_concurrently_is_not_touched() {
        let case = IncomingImageFixture::new();
        let file = case.incoming().begin_or_resume_download().unwrap();
        // Simulate a manual `rebootctl slots stage`.
        let partial = case.storage.begin_staging(ImageSlotName::A).unwrap();
        fs::write(partial.join(IMAGE_FILE_NAME), "another").unwrap();
        let error =
            case.incoming().receive_and_verify_chunks(&file, case.stream.as_slice()).unwrap_err();
        assert!(error.to_string().starts_with("another image was staged"), "{error}");
        let full = IncomingImage { reserved_bytes: u64::MAX / 2, ..case.incoming() };
        full.receive_and_verify_chunks(&file, case.stream.as_slice()).unwrap_err();
        assert!(case.incoming().open_started_download().is_err());
        assert_eq!(fs::read(partial.join(IMAGE_FILE_NAME)).unwrap(), b"another");
    }

    #[test]
    fn verified_image_stays_locked_until_it_is_published() {
        let case = IncomingImageFixture::new();
        let file = case.incoming().begin_or_resume_download().unwrap();
        let lock =
            case.incoming().receive_and_verify_chunks(&file, case.stream.as_slice()).unwrap();
        assert!(case.storage.try_lock_for_changes().is_err());
        drop(lock);
        let held = case.storage.try_lock_for_changes().unwrap();
        assert!(case.incoming().receive_and_verify_chunks(&file, case.stream.as_slice()).is_err());
        drop(held);
        assert!(case.incoming().open_started_download().is_err(), "the image file is still locked");
        drop(file);
        let file = case.incoming().open_started_download().unwrap();
        assert_eq!(case.incoming().missing_chunks(&file).unwrap(), []);
    }
}
