//! The exclusive right to send notifications, and the storage of the outbox. With etcd, one sender
//! is elected and the outbox is in etcd; with other stores, the outbox is a local file.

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

/// The outbox, held by the one process that currently has the right to send notifications.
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
    /// Waits until `name` has the right to send notifications, then loads the outbox.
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

    /// Extends the lease, and returns whether this process remains the only sender during the next
    /// delivery attempt.
    pub(super) async fn is_ours(&self) -> Result<bool, StoreError> {
        match self.place {
            Place::Etcd(etcd, term) => Box::pin(etcd.extend(term)).await,
            Place::File(_) => Ok(true),
        }
    }

    /// Saves the outbox if it has changed. Notifications are sent even if saving fails: a duplicate
    /// is better than a lost one.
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

/// Returns the reasons why notifications cannot be delivered, no matter which process sends them.
/// `file` is the caller's own outbox file, if the caller is configured to send.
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
