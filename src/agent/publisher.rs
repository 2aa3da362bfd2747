//! Publishes this node's status record to the lock store from a background task. Only the newest
//! record is written, and failed writes are retried.

use std::{sync::Arc, time::Duration};

use lockkeeper_host::node;
use lockkeeper_lock::{NodeRecord, SlotStore};
use tokio::sync::{mpsc::UnboundedSender, watch};
use tracing::{debug, info};

use super::input::Input;

/// A node record that is waiting to be published.
#[derive(Clone, Debug)]
pub struct Item {
    /// Sequence number, incremented for each new record.
    pub number: u64,
    pub store: Arc<SlotStore>,
    pub record: NodeRecord,
}

/// The sequence number of the last published record, and the error of the last attempt if it
/// failed.
#[derive(Debug, Default)]
struct Written {
    number: u64,
    failure: Option<String>,
}

/// Handle for the task that publishes this node's record. There is a single writer, and the lock
/// store ensures that an older record never overwrites a newer one.
#[derive(Clone, Debug)]
pub struct Publisher {
    /// This machine's cloud instance id.
    instance: Option<String>,
    wanted: watch::Sender<Option<Item>>,
    written: watch::Receiver<Written>,
    losses: watch::Receiver<u64>,
}

impl Publisher {
    /// Starts the background task that publishes the record of `node`.
    pub(super) fn start(node: String, inputs: UnboundedSender<Input>) -> Self {
        let (wanted, wanted_rx) = watch::channel(None);
        let (written_tx, written) = watch::channel(Written::default());
        let (losses_tx, losses) = watch::channel(0);
        tokio::spawn(publish(node, wanted_rx, written_tx, losses_tx, inputs));
        Self { instance: node::instance(), wanted, written, losses }
    }

    /// Queues `record` for publication, unless it is identical to the previous one.
    pub fn set(&self, store: &Arc<SlotStore>, record: NodeRecord) {
        let record = NodeRecord { instance: self.instance.clone(), ..record };
        self.wanted.send_if_modified(|item| {
            let same = item
                .as_ref()
                .is_some_and(|old| old.record == record && Arc::ptr_eq(&old.store, store));
            if !same {
                let number = item.as_ref().map_or(1, |old| old.number + 1);
                *item = Some(Item { number, store: Arc::clone(store), record });
            }
            !same
        });
    }

    /// Returns how often the lock store has lost this node's data. When the count rises, everything
    /// published earlier must be published again.
    pub(crate) fn losses(&self) -> u64 {
        *self.losses.borrow()
    }

    /// Waits until the most recently queued record has been published.
    pub(crate) async fn flushed(&self) {
        // On a FleetLock server the record is only informational, so a cycle does not wait for it.
        let awaited = |item: &&Item| !matches!(*item.store, SlotStore::FleetLock(_));
        let number = self.wanted.borrow().as_ref().filter(awaited).map_or(0, |item| item.number);
        let mut written = self.written.clone();
        // An error means that the task is gone, which only happens when the agent ends.
        let _ = written.wait_for(|done| done.number >= number).await;
    }

    /// Returns the error of the last attempt to publish, if the lock store returned one.
    pub fn failure(&self) -> Option<String> {
        self.written.borrow().failure.clone()
    }
}

async fn publish(
    node: String,
    mut wanted: watch::Receiver<Option<Item>>,
    written: watch::Sender<Written>,
    losses: watch::Sender<u64>,
    inputs: UnboundedSender<Input>,
) {
    let (mut tries, mut known_duplicates) = (0, Vec::new());
    loop {
        let Some(item) = wanted.borrow_and_update().clone() else {
            if wanted.changed().await.is_err() {
                return;
            }
            continue;
        };
        let pause = match item.store.publish(&node, &item.record).await {
            Ok(duplicates) => {
                if duplicates != known_duplicates {
                    known_duplicates.clone_from(&duplicates);
                    let _ = inputs.send(Input::Duplicates(duplicates));
                }
                tries = 0;
                let _ = written.send(Written { number: item.number, failure: None });
                None
            }
            Err(error) => {
                tries += 1;
                written.send_modify(|written| written.failure = Some(error.to_string()));
                debug!("publishing this node's record failed: {error}");
                Some(lockkeeper_core::time::backoff(tries).min(Duration::from_secs(15)))
            }
        };
        let changed = match pause {
            None => tokio::select! {
                changed = wanted.changed() => changed,
                () = item.store.forgotten() => {
                    info!("this node's record in the lock store is lost or out of date; publishing it again");
                    losses.send_modify(|count| *count += 1);
                    Ok(())
                }
            },
            Some(pause) => tokio::select! {
                changed = wanted.changed() => changed,
                () = tokio::time::sleep(pause) => Ok(()),
            },
        };
        if changed.is_err() {
            return;
        }
    }
}
