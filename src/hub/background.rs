//! The hub's background tasks, which mark overdue lock holders in all groups and send
//! notifications.

use std::time::Duration;

use lockkeeper_config::hub::HubSettings;
use lockkeeper_core::{fleet::overview::Fleet, lock::overdue::OverdueHolderTracker};
use lockkeeper_lock::{LockStoreError, SlotStore};
use lockkeeper_notify::{DeliveryClient, NotificationSender};
use tracing::debug;

const OVERDUE_HOLDER_POLL_INTERVAL: Duration = Duration::from_secs(5);
const HUB_NOTIFICATION_SENDER_NAME: &str = "the hub";

/// Returns the client that delivers the hub's notifications.
#[must_use]
pub fn notification_delivery_client(hub: &HubSettings) -> DeliveryClient {
    DeliveryClient { notify: hub.notify.clone(), mail_socket: "/run/lockkeeper-hub-mail.socket" }
}

/// Spawns the background tasks. A hub with neither a web page nor notifications needs none.
pub fn spawn_background_tasks(hub: &HubSettings, store: &SlotStore) {
    if let Some(file) = hub.notification_outbox_path() {
        let sender = NotificationSender {
            store: store.clone(),
            delivery: notification_delivery_client(hub),
            outbox_file: file,
            name: HUB_NOTIFICATION_SENDER_NAME.to_owned(),
        };
        tokio::spawn(sender.run(Fleet::default));
    } else if hub.view.is_none() {
        return;
    }
    let (store, expected) = (store.clone(), hub.expected);
    tokio::spawn(async move {
        let mut overdue = OverdueHolderTracker::default();
        loop {
            if let Err(error) = mark_overdue_holders(&store, &mut overdue, expected).await {
                debug!("cannot check for overdue holders: {error}");
            }
            tokio::time::sleep(OVERDUE_HOLDER_POLL_INTERVAL).await;
        }
    });
}

async fn mark_overdue_holders(
    store: &SlotStore,
    overdue: &mut OverdueHolderTracker,
    expected: Duration,
) -> Result<(), LockStoreError> {
    let mut views = store.view_all_groups().await?;
    store.fill_expected_hold_times(&mut views, expected).await?;
    store.mark_overdue(&mut views, overdue, HUB_NOTIFICATION_SENDER_NAME).await
}
