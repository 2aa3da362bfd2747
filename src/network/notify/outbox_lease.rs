//! The exclusive right to send notifications, and the storage of the outbox. With etcd, one sender
//! is elected and the outbox is in etcd; with other stores, the outbox is a local file.

use std::path::Path;

use lockkeeper_core::error::format_error_chain;
use lockkeeper_fleet::messages::outbox::{NotificationOutbox, OUTBOX_SCHEMA};
use lockkeeper_host::state_file;
use lockkeeper_lock::{
    LockStore, LockStoreError,
    etcd::{EtcdStore, election::NotificationSenderTerm},
};
use tracing::warn;

/// The outbox, held by the one process that currently has the right to send notifications.
pub(super) struct OutboxLease<'a> {
    pub outbox: NotificationOutbox,
    saved: NotificationOutbox,
    storage: OutboxStorage<'a>,
}

enum OutboxStorage<'a> {
    Etcd(&'a EtcdStore, NotificationSenderTerm),
    File(&'a Path),
}

impl<'a> OutboxLease<'a> {
    /// Waits until `name` has the right to send notifications, then loads the outbox.
    pub(super) async fn acquire(
        store: &'a LockStore,
        file: &'a Path,
        name: &str,
    ) -> Result<Self, LockStoreError> {
        let LockStore::Etcd(etcd) = store else { return Ok(Self::of_file(file)) };
        let storage =
            OutboxStorage::Etcd(etcd, Box::pin(etcd.campaign_for_notification_sender(name)).await?);
        let outbox = etcd.read_notification_outbox().await?;
        Ok(Self { saved: outbox.clone(), outbox, storage })
    }

    /// Loads an outbox that only this process uses.
    pub(super) fn of_file(file: &'a Path) -> Self {
        let outbox = read_outbox(file);
        Self { saved: outbox.clone(), outbox, storage: OutboxStorage::File(file) }
    }

    /// Extends the lease, and returns whether this process remains the only sender during the next
    /// delivery attempt.
    pub(super) async fn renew(&self) -> Result<bool, LockStoreError> {
        match self.storage {
            OutboxStorage::Etcd(etcd, term) => Box::pin(etcd.renew_sender_term(term)).await,
            OutboxStorage::File(_) => Ok(true),
        }
    }

    /// Saves the outbox if it has changed. Notifications are sent even if saving fails: a duplicate
    /// is better than a lost one.
    pub(super) async fn save_outbox_if_changed(&mut self) {
        if self.outbox == self.saved {
            return;
        }
        let saved = match self.storage {
            OutboxStorage::Etcd(etcd, term) => etcd
                .save_notification_outbox(term, &self.outbox)
                .await
                .map_err(|error| format_error_chain(&error)),
            OutboxStorage::File(file) => state_file::write_state_file(file, &self.outbox)
                .map_err(|error| format_error_chain(&error)),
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
    store: &LockStore,
    file: Option<&Path>,
) -> Result<Vec<String>, LockStoreError> {
    match store {
        LockStore::Etcd(etcd) if etcd.has_notification_sender().await? => {
            Ok(etcd.read_notification_outbox().await?.delivery_problems())
        }
        LockStore::Etcd(_) => Ok(Vec::new()),
        LockStore::FleetLock(hub) if hub.hub_sends_notifications() => {
            hub.notification_delivery_problems().await
        }
        LockStore::Local(_) | LockStore::FleetLock(_) => {
            Ok(file.map_or_default(read_outbox).delivery_problems())
        }
    }
}

/// Returns whether an agent in etcd, or the hub, sends the fleet's notifications.
pub async fn has_fleet_sender(store: &LockStore) -> Result<bool, LockStoreError> {
    match store {
        LockStore::Etcd(etcd) => etcd.has_notification_sender().await,
        LockStore::FleetLock(hub) => Ok(hub.hub_sends_notifications()),
        LockStore::Local(_) => Ok(false),
    }
}

/// Returns what the sender last had to tell the dead man's switch. `store` is needed only with etcd.
pub async fn current_alarm(
    store: Option<&LockStore>,
    file: &Path,
) -> Result<String, LockStoreError> {
    let outbox = match store {
        Some(LockStore::Etcd(etcd)) => etcd.read_notification_outbox().await?,
        Some(LockStore::FleetLock(hub)) if hub.hub_sends_notifications() => {
            let message =
                "the hub sends the pings; test them there with lockkeeper-hub --notify-test"
                    .to_owned();
            return Err(LockStoreError::Unusable { message });
        }
        _ => read_outbox(file),
    };
    Ok(outbox.alarm().to_owned())
}

fn read_outbox(file: &Path) -> NotificationOutbox {
    let read = state_file::read_state_file(file, OUTBOX_SCHEMA)
        .inspect_err(|error| warn!("starting with an empty outbox: {}", format_error_chain(error)));
    read.ok().flatten().unwrap_or_default()
}
