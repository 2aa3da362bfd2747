//! Runs the notification sender in a background task, and restarts it when the notification
//! settings or the lock store change.

use std::{path::PathBuf, sync::Arc};

use lockkeeper_lock::{LockStore, configured};
use lockkeeper_notify::{DeliveryClient, NotificationSender};
use tokio::sync::watch;

use super::snapshot::AgentSnapshot;

/// File name of the notification outbox in the state directory.
pub(super) const NOTIFICATION_OUTBOX_FILE: &str = "outbox.json";

pub(super) fn notification_client(snapshot: &AgentSnapshot) -> DeliveryClient {
    DeliveryClient {
        notify: snapshot.settings.notify.clone(),
        mail_socket: "/run/lockkeeper-mail.socket",
    }
}

/// Sends notifications until the agent exits.
pub(super) async fn run_notification_sender(
    state_dir: PathBuf,
    mut snapshots: watch::Receiver<AgentSnapshot>,
) {
    let newest = snapshots.clone();
    let local_fleet = || {
        let snapshot = newest.borrow();
        snapshot.as_fleet(&snapshot.record)
    };
    loop {
        let initial = snapshots.borrow().clone();
        let sender = NotificationSender {
            store: LockStore::clone(&initial.store),
            delivery: notification_client(&initial),
            outbox_file: state_dir.join(NOTIFICATION_OUTBOX_FILE),
            own_documents: Some(configured::own_documents(&state_dir)),
            name: initial.name.clone(),
            hub_halt: watch::channel(None).1,
        };
        let needs_restart = |now: &AgentSnapshot| {
            now.settings.notify != initial.settings.notify
                || !Arc::ptr_eq(&now.store, &initial.store)
        };
        tokio::select! {
            never = Box::pin(sender.run(local_fleet)) => match never {},
            ended = async { snapshots.wait_for(needs_restart).await.is_err() } => if ended { return },
        }
    }
}
