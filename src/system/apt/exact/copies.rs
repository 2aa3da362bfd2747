//! Saves copies of files for a rollback, and verifies their digests when they are read back.

use std::{
    fs::File,
    io::{self, BufWriter, Read, Seek as _, SeekFrom, Take, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use lockkeeper_host::room::Room;
use lockkeeper_packages::{PackageError, file_system::with_margin};

use super::{
    manifest::{FileEntries, FileKind, FileManifest, ManifestFileEntry, ManifestMoment, SavedCopy},
    root::{SystemRoot, copy_with_holes, ignore_not_found},
};

/// How much all files together may grow between their scan and their copy.
const MAX_GROWTH_BYTES: u64 = 1 << 20;

/// A reader that computes the BLAKE3 digest of the data that passes through it.
pub(crate) struct HashingReader<R> {
    inner: R,
    hasher: blake3::Hasher,
}

impl<R> HashingReader<R> {
    pub fn new(inner: R) -> Self {
        Self { inner, hasher: blake3::Hasher::new() }
    }

    pub fn digest(&self) -> String {
        self.hasher.finalize().to_hex().to_string()
    }
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        Ok(count)
    }
}

/// Returns whether the regular file at `path` has the same content as the saved `copy`.
pub(crate) fn file_matches_saved_copy(
    root: &mut SystemRoot,
    path: &str,
    copy: &SavedCopy,
) -> io::Result<bool> {
    let digest = blake3::Hasher::new().update_reader(root.open(path)?)?.finalize();
    Ok(digest.to_hex().as_str() == copy.blake3)
}

/// Reuses the saved copies of the `earlier` manifest for the files that have not been touched
/// since.
pub(crate) fn reuse_copies(files: &mut FileEntries, earlier: &FileEntries) {
    for (path, entry) in files.iter_mut().filter(|(_, entry)| entry.copy.is_none()) {
        let known = earlier.get(path).filter(|known| entry.is_untouched_since(known));
        entry.copy = known.and_then(|known| known.copy.clone());
    }
}

/// Durably copies the `wanted` regular files of a manifest that have no copy yet. All copies are
/// appended to one data file, so a single sync is enough. After an error, none of them is left.
pub fn save_file_copies(
    root: &mut SystemRoot,
    manifest: &mut FileManifest,
    (rollback_dir, moment): (&Path, ManifestMoment),
    wanted: impl Fn(&str, &ManifestFileEntry) -> bool,
) -> Result<(), PackageError> {
    let name = format!("{}.data", moment.manifest_path_stem());
    let data_path = rollback_dir.join(&name);
    let failed = || PackageError::io("write", &data_path);
    let size_to_save = |(path, entry): (&String, &ManifestFileEntry)| match entry.kind {
        FileKind::File { size } if entry.copy.is_none() && wanted(path, entry) => {
            Some((path.clone(), size))
        }
        _ => None,
    };
    let sizes: Vec<(String, u64)> = manifest.files.iter().filter_map(size_to_save).collect();
    let total = sizes.iter().fold(0, |total, (_, size)| size.saturating_add(total));
    if total > 0 && !has_room(rollback_dir, total) {
        return Err(failed()(io::ErrorKind::StorageFull.into()));
    }
    let data =
        File::options().create(true).write(true).truncate(false).mode(0o600).open(&data_path);
    let mut data = data.map_err(failed())?;
    let start = data.seek(SeekFrom::End(0)).map_err(failed())?;
    let mut append = || {
        let (mut writer, mut offset) = (BufWriter::with_capacity(1 << 20, &data), start);
        for (path, size) in &sizes {
            let Some(mut entry) = manifest.files.remove(path) else { continue };
            let file = match ignore_not_found(root.open(path)) {
                Ok(Some(file)) => file,
                Ok(None) => continue,
                // A file's owner can take a lease on it.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    manifest.left_alone.skip(path, "another program has locked it".to_owned());
                    continue;
                }
                Err(error) => return Err(PackageError::io("read", path)(error)),
            };
            // The file may grow meanwhile.
            let mut reader = HashingReader::new(file.take(size + MAX_GROWTH_BYTES + 1));
            let size = copy_with_holes(&mut reader, &mut writer).map_err(failed())?;
            entry.kind = FileKind::File { size };
            entry.copy = Some(SavedCopy {
                file: name.clone(),
                stream: None,
                offset,
                blake3: reader.digest(),
            });
            manifest.files.insert(path.clone(), entry);
            offset += size;
            if offset - start > total + MAX_GROWTH_BYTES {
                manifest.left_alone.skip(path, "it grew while it was copied".to_owned());
                writer.seek(SeekFrom::Start(offset - size)).map_err(failed())?;
                offset -= size;
                data.set_len(offset).map_err(failed())?;
            }
        }
        let flushed = writer.flush().and_then(|()| data.set_len(offset));
        flushed.and_then(|()| data.sync_all()).map_err(failed())
    };
    append().inspect_err(|_| drop(data.set_len(start)))
}

/// Returns whether `bytes` more fit into `directory`, with a margin. True if that is unknown. The reserve does not
/// count, because a transaction that has begun must be able to end.
pub(super) fn has_room(directory: &Path, bytes: u64) -> bool {
    !Room::measure(directory).is_ok_and(|room| room.bytes < with_margin(bytes))
}

/// Reads the saved copy of a file, and fails at the end of the data if the digest does not match.
pub(crate) struct SavedCopyReader<'a> {
    content: HashingReader<Take<Box<dyn Read>>>,
    copy: &'a SavedCopy,
}

impl<'a> SavedCopyReader<'a> {
    pub fn open(rollback_dir: &Path, entry: &'a ManifestFileEntry) -> io::Result<Self> {
        let (FileKind::File { size }, Some(copy)) = (&entry.kind, &entry.copy) else {
            return Err(io::Error::other("its content was not saved"));
        };
        let mut file = File::open(rollback_dir.join(&copy.file))?;
        file.seek(SeekFrom::Start(copy.stream.unwrap_or(copy.offset)))?;
        let content: Box<dyn Read> = if copy.stream.is_some() {
            let mut stream = zstd::Decoder::new(file)?.single_frame();
            io::copy(&mut stream.by_ref().take(copy.offset), &mut io::sink())?;
            Box::new(stream)
        } else {
            Box::new(file)
        };
        Ok(Self { content: HashingReader::new(content.take(*size)), copy })
    }
}

impl Read for SavedCopyReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.content.read(buffer)?;
        if count == 0 && !buffer.is_empty() && self.content.digest() != self.copy.blake3 {
            return Err(io::Error::other("its saved copy is damaged"));
        }
        Ok(count)
    }
}

/// Returns the saved content of `path` in a manifest, or no bytes if the path was not a regular
/// file.
pub fn read_saved_file_copy(
    rollback_dir: &Path,
    files: &FileEntries,
    path: &str,
) -> Result<Vec<u8>, PackageError> {
    let mut content = Vec::new();
    if let Some(entry) = files.get(path).filter(|entry| matches!(entry.kind, FileKind::File { .. }))
    {
        SavedCopyReader::open(rollback_dir, entry)
            .and_then(|mut reader| reader.read_to_end(&mut content))
            .map_err(PackageError::io("restore", path))?;
    }
    Ok(content)
}
