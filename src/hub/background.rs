//! The hub's background tasks, which mark overdue lock holders in all groups and send
//! notifications.

use std::time::Duration;

use lockkeeper_config::hub::HubSettings;
use lockkeeper_core::{fleet::overview::Fleet, lock::overdue::OverdueTracker};
use lockkeeper_lock::{SlotStore, StoreError};
use lockkeeper_notify::{DeliveryClient, NotificationSender};
use tracing::debug;

const OVERDUE_POLL_INTERVAL: Duration = Duration::from_secs(5);
const HUB_NAME: &str = "the hub";

/// Returns the client that delivers the hub's notifications.
#[must_use]
pub fn delivery_client(hub: &HubSettings) -> DeliveryClient {
    DeliveryClient { notify: hub.notify.clone(), mail_socket: "/run/lockkeeper-hub-mail.socket" }
}

/// Spawns the background tasks. A hub with neither a web page nor notifications needs none.
pub fn spawn_tasks(hub: &HubSettings, store: &SlotStore) {
    if let Some(file) = hub.outbox_path() {
        let sender = NotificationSender {
            store: store.clone(),
            delivery: delivery_client(hub),
            outbox_file: file,
            name: HUB_NAME.to_owned(),
        };
        tokio::spawn(sender.run(Fleet::default));
    } else if hub.view.is_none() {
        return;
    }
    let (store, expected) = (store.clone(), hub.expected);
    tokio::spawn(async move {
        let mut overdue = OverdueTracker::default();
        loop {
            if let Err(error) = mark_overdue_holders(&store, &mut overdue, expected).await {
                debug!("cannot check for overdue holders: {error}");
            }
            tokio::time::sleep(OVERDUE_POLL_INTERVAL).await;
        }
    });
}

async fn mark_overdue_holders(
    store: &SlotStore,
    overdue: &mut OverdueTracker,
    expected: Duration,
) -> Result<(), StoreError> {
    let mut views = store.view_all_groups().await?;
    store.fill_expected_hold_times(&mut views, expected).await?;
    store.mark_overdue(&mut views, overdue, HUB_NAME).await
}
