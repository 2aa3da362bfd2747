//! The agent's copy of what it has seen in the hub's store, kept on disk for the day that the hub
//! loses it.

use std::{
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::state_file;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{
    reminder::{Reminder, StoreStamp, memorable_part},
    wire::QueryOrChangeGroupResponse,
};

/// The name of the file in the agent's state directory.
pub const HUB_MEMORY_FILE: &str = "hub-memory.json";
const SCHEMA: u32 = 1;

#[derive(Debug)]
pub(super) struct HubMemory {
    path: PathBuf,
    group: String,
    stored: Mutex<Stored>,
    /// Notified when the hub needs the machine's record again.
    pub record_stale: Notify,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Stored {
    schema: u32,
    /// Identifies the fleet, so that a machine that joins another one brings nothing along.
    fleet: String,
    stamp: Option<StoreStamp>,
    /// The hub's signature of that stamp.
    #[serde(default)]
    signature: Option<String>,
    /// The configured URL, once a hub has answered there.
    #[serde(default)]
    hub_url: Option<String>,
    reminder: Reminder,
}

impl HubMemory {
    pub(super) fn open(state_dir: &Path, group: &str) -> Self {
        let path = state_dir.join(HUB_MEMORY_FILE);
        let stored = state_file::read_state_file(&path, SCHEMA).ok().flatten().unwrap_or_default();
        Self {
            path,
            group: group.to_owned(),
            stored: Mutex::new(stored),
            record_stale: Notify::new(),
        }
    }

    /// Returns the newest stamp of the hub of `fleet`, and its signature.
    pub(super) fn stamp(&self, fleet: &str) -> (Option<StoreStamp>, Option<String>) {
        let mut stored = self.lock();
        if stored.fleet != fleet {
            if stored.stamp.is_some() {
                self.record_stale.notify_one();
            }
            *stored = Stored { schema: SCHEMA, fleet: fleet.to_owned(), ..Stored::default() };
        }
        (stored.stamp.clone(), stored.signature.clone())
    }

    /// Notes whether a hub has answered at the configured `url`, and returns whether one ever has.
    pub(super) fn note_server(&self, url: &str, is_hub: bool) -> bool {
        let mut stored = self.lock();
        if is_hub && stored.hub_url.as_deref() != Some(url) {
            stored.hub_url = Some(url.to_owned());
            self.save(&stored);
        }
        // Version 0.3 has stored only the stamp.
        stored.hub_url.as_ref().map_or(stored.stamp.is_some(), |known| known == url)
    }

    /// Takes over a newer stamp. That of another store is taken only once the hub `was_reminded`.
    pub(super) fn note_stamp(
        &self,
        new: StoreStamp,
        signature: Option<String>,
        was_reminded: bool,
    ) {
        let stored = &mut *self.lock();
        match &mut stored.stamp {
            // Revisions rise too often to write each; the next change of content takes it along.
            Some(old) if old.id == new.id && !was_reminded => {
                let is_news = new.machines != old.machines
                    || signature.is_some() != stored.signature.is_some();
                if new.revision >= old.revision {
                    (*old, stored.signature) = (new, signature);
                    if is_news {
                        self.save(stored);
                    }
                }
            }
            Some(_) if !was_reminded => {}
            old => {
                (*old, stored.signature) = (Some(new), signature);
                self.save(stored);
                if was_reminded {
                    self.record_stale.notify_one();
                }
            }
        }
    }

    pub(super) fn reminder(&self) -> Reminder {
        self.lock().reminder.clone()
    }

    pub(super) fn note_group(&self, group: &str, seen: &QueryOrChangeGroupResponse) {
        if group == self.group {
            self.edit(|reminder| {
                reminder.slots = Some(memorable_part(&seen.view.slots));
                reminder.slots_signature.clone_from(&seen.slots_signature);
                reminder.settings = seen.settings.clone().zip(seen.signature.clone());
            });
        }
    }

    pub(super) fn edit(&self, edit: impl FnOnce(&mut Reminder)) {
        let mut stored = self.lock();
        let before = stored.reminder.clone();
        if before.group != self.group {
            stored.reminder =
                Reminder { group: self.group.clone(), slots: None, holder: None, ..before.clone() };
        }
        edit(&mut stored.reminder);
        if stored.reminder != before {
            self.save(&stored);
        }
    }

    /// A full disk must not keep the machine from the lock.
    fn save(&self, stored: &Stored) {
        if let Err(error) = state_file::write_state_file(&self.path, stored) {
            tracing::warn!("{}", format_error_chain(&error));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Stored> {
        self.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
