//! The right to send, and the outbox that comes with it: in etcd for whoever is elected, otherwise in a file.

use std::path::Path;

use lockkeeper_core::{
    error::chain,
    fleet::messages::outbox::{Outbox, SCHEMA},
};
use lockkeeper_host::state_file;
use lockkeeper_lock::{
    SlotStore, StoreError,
    etcd::{EtcdStore, election::Term},
};
use tracing::warn;

/// The outbox of the one who sends.
pub(super) struct Desk<'a> {
    pub outbox: Outbox,
    saved: Outbox,
    place: Place<'a>,
}

enum Place<'a> {
    Etcd(&'a EtcdStore, Term),
    File(&'a Path),
}

impl<'a> Desk<'a> {
    /// Waits until `name` is the one who sends.
    pub(super) async fn take(
        store: &'a SlotStore,
        file: &'a Path,
        name: &str,
    ) -> Result<Self, StoreError> {
        let (place, outbox) = match store {
            SlotStore::Etcd(etcd) => {
                (Place::Etcd(etcd, Box::pin(etcd.elect(name)).await?), etcd.outbox().await?)
            }
            SlotStore::Local(_) | SlotStore::FleetLock(_) => (Place::File(file), read(file)),
        };
        Ok(Self { saved: outbox.clone(), outbox, place })
    }

    /// Whether nobody else will send during the next attempt.
    pub(super) async fn is_ours(&self) -> Result<bool, StoreError> {
        match self.place {
            Place::Etcd(etcd, term) => Box::pin(etcd.extend(term)).await,
            Place::File(_) => Ok(true),
        }
    }

    /// Saves the outbox if it has changed. Messages go out even if that fails: better twice than never.
    pub(super) async fn save(&mut self) {
        if self.outbox == self.saved {
            return;
        }
        let saved = match self.place {
            Place::Etcd(etcd, term) => {
                etcd.keep_outbox(term, &self.outbox).await.map_err(|error| chain(&error))
            }
            Place::File(file) => {
                state_file::write(file, &self.outbox).map_err(|error| chain(&error))
            }
        };
        match saved {
            Ok(()) => self.saved = self.outbox.clone(),
            Err(why) => warn!("cannot save the outbox: {why}"),
        }
    }
}

/// Why messages do not arrive, whoever sends them. `file` is the caller's own outbox, if it is set up to send.
pub async fn problems(store: &SlotStore, file: Option<&Path>) -> Result<Vec<String>, StoreError> {
    match store {
        SlotStore::Etcd(etcd) if etcd.has_sender().await? => Ok(etcd.outbox().await?.problems()),
        SlotStore::Etcd(_) => Ok(Vec::new()),
        SlotStore::FleetLock(hub) if hub.hub_sends() => hub.message_problems().await,
        SlotStore::Local(_) | SlotStore::FleetLock(_) => {
            Ok(file.map(read).unwrap_or_default().problems())
        }
    }
}

fn read(file: &Path) -> Outbox {
    let read = state_file::read(file, SCHEMA)
        .inspect_err(|error| warn!("starting with an empty outbox: {}", chain(error)));
    read.ok().flatten().unwrap_or_default()
}
