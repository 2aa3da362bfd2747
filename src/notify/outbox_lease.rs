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
    etcd::{EtcdStore, election::SenderTerm},
};
use tracing::warn;

/// The outbox, held by the one process that currently has the right to send notifications.
pub(super) struct OutboxLease<'a> {
    pub outbox: Outbox,
    saved: Outbox,
    storage: OutboxStorage<'a>,
}

enum OutboxStorage<'a> {
    Etcd(&'a EtcdStore, SenderTerm),
    File(&'a Path),
}

impl<'a> OutboxLease<'a> {
    /// Waits until `name` has the right to send notifications, then loads the outbox.
    pub(super) async fn acquire(
        store: &'a SlotStore,
        file: &'a Path,
        name: &str,
    ) -> Result<Self, StoreError> {
        let (storage, outbox) = match store {
            SlotStore::Etcd(etcd) => (
                OutboxStorage::Etcd(etcd, Box::pin(etcd.campaign_for_sender(name)).await?),
                etcd.outbox().await?,
            ),
            SlotStore::Local(_) | SlotStore::FleetLock(_) => {
                (OutboxStorage::File(file), read_outbox(file))
            }
        };
        Ok(Self { saved: outbox.clone(), outbox, storage })
    }

    /// Extends the lease, and returns whether this process remains the only sender during the next
    /// delivery attempt.
    pub(super) async fn renew(&self) -> Result<bool, StoreError> {
        match self.storage {
            OutboxStorage::Etcd(etcd, term) => Box::pin(etcd.renew_term(term)).await,
            OutboxStorage::File(_) => Ok(true),
        }
    }

    /// Saves the outbox if it has changed. Notifications are sent even if saving fails: a duplicate
    /// is better than a lost one.
    pub(super) async fn save(&mut self) {
        if self.outbox == self.saved {
            return;
        }
        let saved = match self.storage {
            OutboxStorage::Etcd(etcd, term) => {
                etcd.save_outbox(term, &self.outbox).await.map_err(|error| chain(&error))
            }
            OutboxStorage::File(file) => {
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
pub async fn delivery_problems(
    store: &SlotStore,
    file: Option<&Path>,
) -> Result<Vec<String>, StoreError> {
    match store {
        SlotStore::Etcd(etcd) if etcd.has_sender().await? => {
            Ok(etcd.outbox().await?.delivery_problems())
        }
        SlotStore::Etcd(_) => Ok(Vec::new()),
        SlotStore::FleetLock(hub) if hub.hub_sends_notifications() => {
            hub.notification_problems().await
        }
        SlotStore::Local(_) | SlotStore::FleetLock(_) => {
            Ok(file.map(read_outbox).unwrap_or_default().delivery_problems())
        }
    }
}

fn read_outbox(file: &Path) -> Outbox {
    let read = state_file::read(file, SCHEMA)
        .inspect_err(|error| warn!("starting with an empty outbox: {}", chain(error)));
    read.ok().flatten().unwrap_or_default()
}
