//! The addresses that a hub has announced. The next one takes the place of the current one when the hub
//! answers there. That is tried when the current one fails, and before each request for a slot.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::state_file;
use serde::{Deserialize, Serialize};

use super::access::{AnnouncedAddress, HubAddress};

/// The name of the file in the agent's state directory.
pub const HUB_ADDRESSES_FILE: &str = "hub-addresses.json";
const SCHEMA: u32 = 1;

/// Who reads the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressReader {
    /// The agent, which also writes it.
    Agent,
    /// A command that uses the agent's own credentials.
    Command,
    /// A command with an administrator's token, which needs the hub's proof of each address.
    Administrator,
}

#[derive(Clone, Debug)]
pub(super) struct AddressFile {
    path: PathBuf,
    reader: AddressReader,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Addresses {
    schema: u32,
    /// The configured URL under which these were announced. Another one makes them void.
    configured: String,
    /// `None` for the configured address.
    pub current: Option<AnnouncedAddress>,
    pub next: Option<AnnouncedAddress>,
}

impl Addresses {
    pub(super) fn current(&self) -> Option<&HubAddress> {
        self.current.as_ref().map(|announced| &announced.address)
    }

    /// Returns the digest of the latest announcement.
    pub(super) fn latest(&self) -> Option<String> {
        Some(self.next.as_ref().or(self.current.as_ref())?.address.digest())
    }
}

impl AddressFile {
    pub(super) fn new(state_dir: &Path, reader: AddressReader) -> Self {
        Self { path: state_dir.join(HUB_ADDRESSES_FILE), reader }
    }

    pub(super) fn is_writable(&self) -> bool {
        self.reader == AddressReader::Agent
    }

    /// Reads the file for each request, like the token's, because `rebootctl join` removes it.
    pub(super) fn load(&self, configured: &str, token: &str) -> Addresses {
        let stored = state_file::read_state_file::<Addresses>(&self.path, SCHEMA).ok().flatten();
        let Addresses { current, next, .. } =
            stored.filter(|stored| stored.configured == configured).unwrap_or_default();
        let is_trusted = |announced: &AnnouncedAddress| {
            self.reader != AddressReader::Administrator
                || announced.proofs.contains(&announced.address.proof(token))
        };
        let (current, next) = (current.filter(is_trusted), next.filter(is_trusted));
        Addresses { schema: SCHEMA, configured: configured.to_owned(), current, next }
    }

    /// Makes `next` the current one of `addresses`, and returns whether that is stored.
    pub(super) fn switch_to(&self, next: AnnouncedAddress, addresses: Addresses) -> bool {
        tracing::info!(url = next.address.url, "the hub has moved");
        self.save(&Addresses { current: Some(next), next: None, ..addresses })
    }

    /// Returns whether the addresses are stored now.
    pub(super) fn save(&self, addresses: &Addresses) -> bool {
        let is_saved = self.is_writable()
            && state_file::write_state_file(&self.path, addresses)
                .inspect_err(|error| tracing::warn!("{}", format_error_chain(error)))
                .is_ok();
        // The commands of the group `lockkeeper` need it, whatever the agent's umask is.
        is_saved && fs::set_permissions(&self.path, Permissions::from_mode(0o640)).is_ok()
    }
}
