//! Stores the warnings from the last update check, such as broken package sources. Otherwise a
//! restarted agent would report "up-to-date" until its next check.

use std::path::{Path, PathBuf};

use lockkeeper_core::{cycle::verdict::Verdict, error::chain};
use lockkeeper_host::state_file;
use serde::{Deserialize, Serialize};
use tracing::warn;

const SCHEMA: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
struct StoredNotes {
    schema: u32,
    notes: Vec<Verdict>,
}

fn notes_path(state_dir: &Path) -> PathBuf {
    state_dir.join("notes.json")
}

pub(super) fn load(state_dir: &Path) -> Vec<Verdict> {
    let stored = state_file::read::<StoredNotes>(&notes_path(state_dir), SCHEMA).ok().flatten();
    stored.map(|document| document.notes).unwrap_or_default()
}

/// Saves the notes. A write error is only logged, because the next check tries again.
pub(super) fn store(state_dir: &Path, notes: &[Verdict]) {
    if load(state_dir) == notes {
        return;
    }
    let document = StoredNotes { schema: SCHEMA, notes: notes.to_vec() };
    if let Err(error) = state_file::write(&notes_path(state_dir), &document) {
        warn!("{}", chain(&error));
    }
}
