//! Keeps [documents](lockkeeper_fleet::documents) in a directory, one file for each: an agent's
//! own, or those of the clients of a hub with the embedded store.

use std::{collections::BTreeSet, fs, io, path::PathBuf};

use lockkeeper_fleet::documents::{DocumentId, Documents};

#[derive(Clone, Debug)]
pub struct DocumentDir(PathBuf);

impl DocumentDir {
    #[must_use]
    pub fn new(dir: PathBuf) -> Self {
        Self(dir)
    }

    /// Returns the document, unless it is missing or a power cut has damaged it.
    #[must_use]
    pub fn read(&self, id: DocumentId) -> Option<String> {
        fs::read_to_string(self.0.join(id.to_string()))
            .ok()
            .filter(|text| DocumentId::of(text) == id)
    }

    #[must_use]
    pub fn read_all(&self, ids: &[DocumentId]) -> Documents {
        ids.iter().filter_map(|id| Some((*id, self.read(*id)?))).collect()
    }

    /// Stores `text` unless it is there already, and returns its id. It is not synced to disk: its
    /// machine writes it again if it is lost.
    pub fn put(&self, text: &str) -> io::Result<DocumentId> {
        let id = DocumentId::of(text);
        if self.read(id).is_none() {
            fs::create_dir_all(&self.0)?;
            fs::write(self.0.join(id.to_string()), text)?;
        }
        Ok(id)
    }

    /// Deletes all other documents. A file that cannot be deleted is left for the next time.
    pub fn retain(&self, used: &BTreeSet<DocumentId>) {
        for file in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            if file.file_name().to_string_lossy().parse().is_ok_and(|id| !used.contains(&id)) {
                let _ = fs::remove_file(file.path());
            }
        }
    }
}
