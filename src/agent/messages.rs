//! Runs the notification sender in a background task, and restarts it when the notification
//! settings or the lock store change.

use std::{path::PathBuf, sync::Arc};

use lockkeeper_core::fleet::overview::{Fleet, Machine};
use lockkeeper_lock::SlotStore;
use lockkeeper_notify::{Courier, Sender};
use tokio::sync::watch;

use super::snapshot::Snapshot;

/// File name of the notification outbox in the state directory.
pub(super) const FILE: &str = "outbox.json";

pub(super) fn courier(snapshot: &Snapshot) -> Courier {
    Courier { notify: snapshot.notify.clone(), mail_socket: "/run/lockkeeper-mail.socket" }
}

/// Sends notifications until the agent exits.
pub(super) async fn send(file: PathBuf, mut snapshots: watch::Receiver<Snapshot>) {
    let newest = snapshots.clone();
    let own = || {
        let snapshot = newest.borrow();
        Fleet {
            machines: [(snapshot.node.clone(), Machine::heard(snapshot.record.clone()))].into(),
            ..Fleet::default()
        }
    };
    loop {
        let began = snapshots.borrow().clone();
        let sender = Sender {
            store: SlotStore::clone(&began.store),
            courier: courier(&began),
            file: file.clone(),
            name: began.name.clone(),
        };
        let differs =
            |now: &Snapshot| now.notify != began.notify || !Arc::ptr_eq(&now.store, &began.store);
        tokio::select! {
            never = Box::pin(sender.run(own)) => match never {},
            ended = async { snapshots.wait_for(differs).await.is_err() } => if ended { return },
        }
    }
}
