//! The hub's background tasks, which mark overdue lock holders in all groups and send
//! notifications.

use std::{path::PathBuf, time::Duration};

use lockkeeper_config::hub::{HubLockStoreKind, HubSettings};
use lockkeeper_core::lock::{
    author::Author,
    overdue::{HOLDERS_FIRST_SEEN_SCHEMA, HoldersFirstSeen, OverdueHolderTracker},
};
use lockkeeper_fleet::{messages::outbox::TransportTestResult, overview::Fleet};
use lockkeeper_host::{clock, state_file};
use lockkeeper_lock::{
    LockStore, LockStoreError,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use lockkeeper_notify::{DeliveryClient, NoTransportConfigured, NotificationSender, current_alarm};
use tokio::sync::watch;
use tracing::debug;

use crate::recovery::{HubState, Recovery};

const OVERDUE_HOLDER_POLL_INTERVAL: Duration = Duration::from_secs(5);

fn notification_delivery_client(hub: &HubSettings) -> DeliveryClient {
    DeliveryClient { notify: hub.notify.clone(), mail_socket: "/run/lockkeeper-hub-mail.socket" }
}

/// Sends a test notification from `host` to each of the hub's destinations, while the hub may be running.
pub async fn send_test_notifications(
    hub: &HubSettings,
    host: &str,
) -> Result<Vec<TransportTestResult>, NoTransportConfigured> {
    let outbox = hub.notification_outbox_path().ok_or(NoTransportConfigured)?;
    let etcd =
        (hub.store == HubLockStoreKind::Etcd && hub.notify.ping_url_file.is_some()).then(|| {
            LockStore::Etcd(EtcdStore::new(
                &EtcdConnectionSettings::from(&hub.etcd),
                &hub.etcd.prefix,
            ))
        });
    let alarm = current_alarm(etcd.as_ref(), &outbox).await.map_err(|error| error.to_string());
    notification_delivery_client(hub)
        .send_test_notification(host, alarm.as_deref().map_err(String::as_str))
        .await
}

/// Spawns the background tasks. A hub with neither a web page nor notifications needs none.
pub fn spawn_background_tasks(hub: &HubSettings, store: &LockStore) {
    if hub.notification_outbox_path().is_none() && hub.view.is_none() {
        return;
    }
    let halt = watch::Sender::new(None);
    let mut sender = Some(NotificationSender {
        store: store.clone(),
        delivery: notification_delivery_client(hub),
        outbox_file: hub.embedded_path.with_extension("outbox.json"),
        name: Author::Hub.into(),
        own_documents: None,
        hub_halt: halt.subscribe(),
    });
    let (store, expected) = (store.clone(), hub.expected);
    let mut watch = OverdueWatch::resume(hub.embedded_path.with_extension("holders.json"));
    tokio::spawn(async move {
        loop {
            if let Err(error) = watch.mark_overdue_holders(&store, expected).await {
                debug!("cannot check for overdue holders: {error}");
            }
            if let Ok((state, _)) = store.read_value::<HubState>().await {
                halt.send_replace(state.recovery.as_ref().map(Recovery::as_halt));
            }
            // Only now, so that the first ping knows of machines that became overdue meanwhile.
            if let Some(sender) = sender.take() {
                tokio::spawn(sender.run(Fleet::default));
            }
            tokio::time::sleep(OVERDUE_HOLDER_POLL_INTERVAL).await;
        }
    });
}

/// Times the slot holders, also across restarts of the hub.
struct OverdueWatch {
    path: PathBuf,
    first_seen: HoldersFirstSeen,
    tracker: OverdueHolderTracker,
}

impl OverdueWatch {
    fn resume(path: PathBuf) -> Self {
        let first_seen: HoldersFirstSeen =
            state_file::read_state_file(&path, HOLDERS_FIRST_SEEN_SCHEMA)
                .ok()
                .flatten()
                .unwrap_or_default();
        Self { path, tracker: first_seen.resume(clock::wall_clock_now()), first_seen }
    }

    async fn mark_overdue_holders(
        &mut self,
        store: &LockStore,
        expected: Duration,
    ) -> Result<(), LockStoreError> {
        let mut views = store.view_all_groups().await?;
        store.fill_expected_hold_times(&mut views, expected).await?;
        store.mark_overdue(&mut views, &mut self.tracker, &Author::Hub).await?;
        let first_seen = self.first_seen.updated(&self.tracker, clock::wall_clock_now());
        if first_seen != self.first_seen {
            if let Err(error) = state_file::write_state_file(&self.path, &first_seen) {
                debug!("cannot save since when slots are held: {error}");
            }
            self.first_seen = first_seen;
        }
        Ok(())
    }
}
