//! The hub's background tasks, which mark overdue lock holders in all groups and send
//! notifications.

use std::time::Duration;

use lockkeeper_config::hub::Hub;
use lockkeeper_core::{fleet::overview::Fleet, lock::overdue::Overdue};
use lockkeeper_lock::{SlotStore, StoreError};
use lockkeeper_notify::{Courier, Sender};
use tracing::debug;

const LOOK: Duration = Duration::from_secs(5);
const NAME: &str = "the hub";

/// Returns the client that delivers the hub's notifications.
#[must_use]
pub fn courier(hub: &Hub) -> Courier {
    Courier { notify: hub.notify.clone(), mail_socket: "/run/lockkeeper-hub-mail.socket" }
}

/// Spawns the background tasks. A hub with neither a web page nor notifications needs none.
pub fn start(hub: &Hub, store: &SlotStore) {
    if let Some(file) = hub.outbox() {
        let sender =
            Sender { store: store.clone(), courier: courier(hub), file, name: NAME.to_owned() };
        tokio::spawn(sender.run(Fleet::default));
    } else if hub.view.is_none() {
        return;
    }
    let (store, expected) = (store.clone(), hub.expected);
    tokio::spawn(async move {
        let mut overdue = Overdue::default();
        loop {
            if let Err(error) = look(&store, &mut overdue, expected).await {
                debug!("cannot check for overdue holders: {error}");
            }
            tokio::time::sleep(LOOK).await;
        }
    });
}

async fn look(
    store: &SlotStore,
    overdue: &mut Overdue,
    expected: Duration,
) -> Result<(), StoreError> {
    let mut views = store.locks().await?;
    store.expect_of_clients(&mut views, expected).await?;
    store.mark_overdue(&mut views, overdue, NAME).await
}
