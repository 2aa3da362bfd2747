//! Decides under which name the hub records what a client does. What the client calls itself is only a
//! note, unless the hub has neither `auth.strict` nor a name for its token.

use lockkeeper_core::{
    lock::{halts::HUB_AUTHOR, semaphore::GroupHalt},
    quarantine::QuarantineEntry,
    text::sanitize_and_truncate_line,
};

use super::{
    handler::FleetLockRequestHandler,
    response::HubResponse,
    rights::{Caller, ClientRole},
};

/// Agents and `rebootctl` tell a person's halt from a failure by these first words.
pub(super) const PERSON: &str = "an admin";
/// Even in characters of four bytes, two names fit an entry of the quarantine.
const MAX_NAME_CHARS: usize = 44;
const MAX_HOST_NAME_CHARS: usize = 64;

#[derive(Debug)]
pub(super) struct Author {
    pub history: String,
    /// For a halt or a quarantine that follows a failed update.
    pub machine: String,
    /// For a halt that a person has set.
    person: String,
}

impl Author {
    /// Returns the name for a halt that the client has signed with `claimed`.
    pub(super) fn signature(&self, claimed: &str) -> &str {
        if claimed.starts_with(PERSON) { &self.person } else { &self.machine }
    }

    pub(super) fn sign_entry(self, entry: &mut QuarantineEntry) {
        entry.by = if entry.node.is_some() { self.machine } else { self.history };
    }

    pub(super) fn sign(&self, halt: &mut GroupHalt, caller: &Caller) {
        halt.by = self.signature(&halt.by).to_owned();
        halt.node = caller.node.clone().filter(|_| caller.role != ClientRole::Administrator);
    }
}

impl FleetLockRequestHandler {
    /// Returns the names of `caller`, who calls itself `claimed`.
    pub(super) async fn author(
        &self,
        caller: &Caller,
        claimed: &str,
    ) -> Result<Author, HubResponse> {
        let note = claimed.strip_prefix(PERSON).unwrap_or(claimed).trim();
        let noted =
            |name: &str| format!("{name} ({})", sanitize_and_truncate_line(note, MAX_NAME_CHARS));
        let (history, machine, person) = match (&caller.role, &caller.name) {
            (ClientRole::Machine(id), _) if caller.is_strict => {
                let record = self.store.client_record(id).await?;
                let name = record.map(|client| {
                    sanitize_and_truncate_line(&client.record.name, MAX_HOST_NAME_CHARS)
                });
                let id: String = id.chars().take(8).collect();
                let is_plain = |name: &String| {
                    !name.is_empty() && !name.starts_with(PERSON) && name != HUB_AUTHOR
                };
                let name = name.filter(is_plain).unwrap_or_else(|| format!("machine {id}"));
                (format!("{name} [{id}]"), name.clone(), format!("{PERSON} on {name}"))
            }
            (ClientRole::Administrator, Some(name)) => {
                (noted(name), claimed.to_owned(), format!("{PERSON} named {name}"))
            }
            _ if !caller.is_strict => (claimed.to_owned(), claimed.to_owned(), claimed.to_owned()),
            (ClientRole::Administrator, None) => {
                (noted(PERSON), claimed.to_owned(), claimed.to_owned())
            }
            (_, name) => {
                let name = noted(name.as_deref().unwrap_or("a client"));
                (name.clone(), name.clone(), format!("{PERSON} as {name}"))
            }
        };
        Ok(Author { history, machine, person })
    }
}
