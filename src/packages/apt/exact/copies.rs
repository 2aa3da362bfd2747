//! Saves copies of files for a rollback, and verifies their digests when they are read back.

use std::{
    fs::File,
    io::{self, BufWriter, Read, Seek as _, SeekFrom, Take},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use super::{
    manifest::{FileEntries, FileKind, ManifestFileEntry, ManifestMoment, SavedCopy},
    root::{SystemRoot, ignore_not_found},
};
use crate::PackageError;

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

/// Durably copies the `wanted` regular files that have no copy yet. All copies are appended to one
/// data file, so a single sync is enough.
pub fn save_file_copies(
    root: &mut SystemRoot,
    files: &mut FileEntries,
    (rollback_dir, moment): (&Path, ManifestMoment),
    wanted: impl Fn(&str, &ManifestFileEntry) -> bool,
) -> Result<(), PackageError> {
    let name = format!("{}.data", moment.manifest_path_stem());
    let data_path = rollback_dir.join(&name);
    let failed = || PackageError::io("write", &data_path);
    let data = File::options().create(true).append(true).mode(0o600).open(&data_path);
    let mut data = data.map_err(failed())?;
    let mut offset = data.seek(SeekFrom::End(0)).map_err(failed())?;
    let mut writer = BufWriter::with_capacity(1 << 20, data);
    let mut vanished = Vec::new();
    for (path, entry) in files.iter_mut() {
        if !matches!(entry.kind, FileKind::File { .. })
            || entry.copy.is_some()
            || !wanted(path, entry)
        {
            continue;
        }
        let Some(file) =
            ignore_not_found(root.open(path)).map_err(PackageError::io("read", path))?
        else {
            vanished.push(path.clone());
            continue;
        };
        let mut reader = HashingReader::new(file);
        let size = io::copy(&mut reader, &mut writer).map_err(failed())?;
        entry.kind = FileKind::File { size };
        entry.copy = Some(SavedCopy { file: name.clone(), offset, blake3: reader.digest() });
        offset += size;
    }
    for path in vanished {
        files.remove(&path);
    }
    writer.into_inner().map_err(Into::into).and_then(|data| data.sync_all()).map_err(failed())
}

/// Reads the saved copy of a file, and fails at the end of the data if the digest does not match.
pub(crate) struct SavedCopyReader<'a> {
    content: HashingReader<Take<File>>,
    copy: &'a SavedCopy,
}

impl<'a> SavedCopyReader<'a> {
    pub fn open(rollback_dir: &Path, entry: &'a ManifestFileEntry) -> io::Result<Self> {
        let (FileKind::File { size }, Some(copy)) = (&entry.kind, &entry.copy) else {
            return Err(io::Error::other("its content was not saved"));
        };
        let mut file = File::open(rollback_dir.join(&copy.file))?;
        file.seek(SeekFrom::Start(copy.offset))?;
        Ok(Self { content: HashingReader::new(file.take(*size)), copy })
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
