//! Tells the fleet what this node does: the newest record, in order, as soon as the store takes it.

use std::{sync::Arc, time::Duration};

use lockkeeper_host::node;
use lockkeeper_lock::{NodeRecord, SlotStore};
use tokio::sync::{mpsc::UnboundedSender, watch};
use tracing::{debug, info};

use super::input::Input;

/// What is to be published, numbered.
#[derive(Clone, Debug)]
pub struct Item {
    /// Number; grows.
    pub number: u64,
    /// Where to.
    pub store: Arc<SlotStore>,
    /// What.
    pub record: NodeRecord,
}

/// How far publishing has come.
#[derive(Debug, Default)]
struct Written {
    number: u64,
    failure: Option<String>,
}

/// The handle of the publishing task. One task writes, and the store sees to it that an older record
/// never lands on a newer one.
#[derive(Clone, Debug)]
pub struct Publisher {
    /// As this machine's cloud calls it.
    instance: Option<String>,
    wanted: watch::Sender<Option<Item>>,
    written: watch::Receiver<Written>,
    losses: watch::Receiver<u64>,
}

impl Publisher {
    /// Starts the task for one node.
    pub(super) fn start(node: String, inputs: UnboundedSender<Input>) -> Self {
        let (wanted, wanted_rx) = watch::channel(None);
        let (written_tx, written) = watch::channel(Written::default());
        let (losses_tx, losses) = watch::channel(0);
        tokio::spawn(publish(node, wanted_rx, written_tx, losses_tx, inputs));
        Self { instance: node::instance(), wanted, written, losses }
    }

    /// Makes `record` the one to publish; nothing happens when it is the last one already.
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

    /// How often the store has lost what this node told it: whatever was told before is to be told again.
    pub(crate) fn losses(&self) -> u64 {
        *self.losses.borrow()
    }

    /// Waits until what was last set is published.
    pub(crate) async fn flushed(&self) {
        // At a FleetLock server the record is only for people: no cycle waits for it.
        let awaited = |item: &&Item| !matches!(*item.store, SlotStore::FleetLock(_));
        let number = self.wanted.borrow().as_ref().filter(awaited).map_or(0, |item| item.number);
        let mut written = self.written.clone();
        // An error means that the task is gone, which only happens when the agent ends.
        let _ = written.wait_for(|done| done.number >= number).await;
    }

    /// Why the store did not take the last attempt, if it has answered.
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
                    info!("what this node has told of itself is lost or old by now; it is told again");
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
