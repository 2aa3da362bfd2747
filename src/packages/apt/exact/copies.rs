//! Saves copies of files for a rollback, and verifies their digests when they are read back.

use std::{
    fs::File,
    io::{self, BufWriter, Read, Seek as _, SeekFrom, Take},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use super::{
    manifest::{Entry, Files, Kind, Moment, SavedCopy},
    root::{Root, unless_absent},
};
use crate::PackageError;

/// A reader that computes the BLAKE3 digest of the data that passes through it.
pub(crate) struct Digesting<R> {
    inner: R,
    hasher: blake3::Hasher,
}

impl<R> Digesting<R> {
    pub fn new(inner: R) -> Self {
        Self { inner, hasher: blake3::Hasher::new() }
    }

    pub fn digest(&self) -> String {
        self.hasher.finalize().to_hex().to_string()
    }
}

impl<R: Read> Read for Digesting<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        Ok(count)
    }
}

/// Returns whether the regular file at `path` has the same content as the saved `copy`.
pub(crate) fn is_copy_of(root: &mut Root, path: &str, copy: &SavedCopy) -> io::Result<bool> {
    let digest = blake3::Hasher::new().update_reader(root.open(path)?)?.finalize();
    Ok(digest.to_hex().as_str() == copy.blake3)
}

/// Reuses the saved copies of the `earlier` manifest for the files that have not been touched
/// since.
pub(crate) fn reuse(files: &mut Files, earlier: &Files) {
    for (path, entry) in files.iter_mut().filter(|(_, entry)| entry.copy.is_none()) {
        let known = earlier.get(path).filter(|known| entry.is_untouched_since(known));
        entry.copy = known.and_then(|known| known.copy.clone());
    }
}

/// Durably copies the `wanted` regular files that have no copy yet. All copies are appended to one
/// data file, so a single sync is enough.
pub fn save(
    root: &mut Root,
    files: &mut Files,
    (back, moment): (&Path, Moment),
    wanted: impl Fn(&str, &Entry) -> bool,
) -> Result<(), PackageError> {
    let name = format!("{}.data", moment.stem());
    let data_path = back.join(&name);
    let failed = || PackageError::io("write", &data_path);
    let data = File::options().create(true).append(true).mode(0o600).open(&data_path);
    let mut data = data.map_err(failed())?;
    let mut offset = data.seek(SeekFrom::End(0)).map_err(failed())?;
    let mut writer = BufWriter::with_capacity(1 << 20, data);
    let mut vanished = Vec::new();
    for (path, entry) in files.iter_mut() {
        if !matches!(entry.kind, Kind::File { .. }) || entry.copy.is_some() || !wanted(path, entry)
        {
            continue;
        }
        let Some(file) = unless_absent(root.open(path)).map_err(PackageError::io("read", path))?
        else {
            vanished.push(path.clone());
            continue;
        };
        let mut reader = Digesting::new(file);
        let size = io::copy(&mut reader, &mut writer).map_err(failed())?;
        entry.kind = Kind::File { size };
        entry.copy = Some(SavedCopy { file: name.clone(), offset, blake3: reader.digest() });
        offset += size;
    }
    for path in vanished {
        files.remove(&path);
    }
    writer.into_inner().map_err(Into::into).and_then(|data| data.sync_all()).map_err(failed())
}

/// Reads the saved copy of a file, and fails at the end of the data if the digest does not match.
pub(crate) struct CopyReader<'a> {
    content: Digesting<Take<File>>,
    copy: &'a SavedCopy,
}

impl<'a> CopyReader<'a> {
    pub fn open(back: &Path, entry: &'a Entry) -> io::Result<Self> {
        let (Kind::File { size }, Some(copy)) = (&entry.kind, &entry.copy) else {
            return Err(io::Error::other("its content was not saved"));
        };
        let mut file = File::open(back.join(&copy.file))?;
        file.seek(SeekFrom::Start(copy.offset))?;
        Ok(Self { content: Digesting::new(file.take(*size)), copy })
    }
}

impl Read for CopyReader<'_> {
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
pub fn read(back: &Path, files: &Files, path: &str) -> Result<Vec<u8>, PackageError> {
    let mut content = Vec::new();
    if let Some(entry) = files.get(path).filter(|entry| matches!(entry.kind, Kind::File { .. })) {
        CopyReader::open(back, entry)
            .and_then(|mut reader| reader.read_to_end(&mut content))
            .map_err(PackageError::io("restore", path))?;
    }
    Ok(content)
}
