//! Publishes this node's status record to the lock store from a background task. Only the newest
//! record is written, and failed writes are retried.

use std::{convert::Infallible, path::Path, sync::Arc, time::Duration};

use lockkeeper_core::cycle::verdict::{Verdict, VerdictCode};
use lockkeeper_fleet::{documents::DocumentId, duplicates::duplicate_machine_id_message};
use lockkeeper_host::node;
use lockkeeper_lock::{DocumentDir, LockStore, LockStoreError, NodeRecord, configured};
use tokio::{
    sync::{mpsc::UnboundedSender, watch},
    time::Instant,
};
use tracing::{debug, info};

use super::input::DriverInput;

/// Unchanged documents are looked for again after this long, in case the store has lost one.
const DOCUMENT_RECHECK_INTERVAL: Duration = Duration::from_hours(24);
const DOCUMENT_RETRY_DELAY: Duration = Duration::from_secs(60);

/// A node record that is waiting to be published.
#[derive(Clone, Debug)]
pub struct PendingNodeRecord {
    /// Sequence number, incremented for each new record.
    pub sequence: u64,
    pub store: Arc<LockStore>,
    pub record: NodeRecord,
}

/// The sequence number of the last published record, and the error of the last attempt if it
/// failed.
#[derive(Debug, Default)]
struct NodeRecordPublishStatus {
    sequence: u64,
    failure: Option<String>,
}

/// Handle for the task that publishes this node's record. There is a single writer, and the lock
/// store ensures that an older record never overwrites a newer one.
#[derive(Clone, Debug)]
pub struct NodeRecordPublisher {
    /// This machine's cloud instance id.
    instance: Option<String>,
    pending: watch::Sender<Option<PendingNodeRecord>>,
    status: watch::Receiver<NodeRecordPublishStatus>,
    losses: watch::Receiver<u64>,
}

impl NodeRecordPublisher {
    /// Starts the background task that publishes the record of `node`.
    pub(super) fn start(
        node: String,
        state_dir: &Path,
        inputs: UnboundedSender<DriverInput>,
    ) -> Self {
        let (pending, pending_rx) = watch::channel(None);
        let (status_tx, status) = watch::channel(NodeRecordPublishStatus::default());
        let (losses_tx, losses) = watch::channel(0);
        let documents =
            DocumentPublisher { own: configured::own_documents(state_dir), published: None };
        tokio::spawn(run_node_record_publisher(
            node, documents, pending_rx, status_tx, losses_tx, inputs,
        ));
        Self { instance: node::cloud_instance_id(), pending, status, losses }
    }

    /// Queues `record` for publication, unless it is identical to the previous one.
    pub fn queue_record(&self, store: &Arc<LockStore>, record: NodeRecord) {
        let record = NodeRecord { instance: self.instance.clone(), ..record };
        self.pending.send_if_modified(|item| {
            let same = item
                .as_ref()
                .is_some_and(|old| old.record == record && Arc::ptr_eq(&old.store, store));
            if !same {
                let sequence = item.as_ref().map_or(1, |old| old.sequence + 1);
                *item = Some(PendingNodeRecord { sequence, store: Arc::clone(store), record });
            }
            !same
        });
    }

    /// Returns how often the lock store has lost this node's data. When the count rises, everything
    /// published earlier must be published again.
    pub(crate) fn store_data_loss_count(&self) -> u64 {
        *self.losses.borrow()
    }

    /// Waits until the most recently queued record has been published.
    pub(crate) async fn wait_until_published(&self) {
        // On a FleetLock server the record is only informational, so a cycle does not wait for it.
        let awaited = |item: &&PendingNodeRecord| !matches!(*item.store, LockStore::FleetLock(_));
        let sequence =
            self.pending.borrow().as_ref().filter(awaited).map_or(0, |item| item.sequence);
        let mut status = self.status.clone();
        // An error means that the task is gone, which only happens when the agent ends.
        let _ = status.wait_for(|done| done.sequence >= sequence).await;
    }

    /// Returns the error of the last attempt to publish, if the lock store returned one.
    pub fn last_error(&self) -> Option<String> {
        self.status.borrow().failure.clone()
    }
}

/// Publishes the documents that the record refers to, whenever they have changed.
struct DocumentPublisher {
    own: DocumentDir,
    published: Option<(Vec<DocumentId>, Arc<LockStore>, Instant)>,
}

impl DocumentPublisher {
    /// Retries until the store has the documents of `item`, and then waits forever. Cancel-safe.
    async fn publish(&mut self, node: &str, item: &PendingNodeRecord) -> Infallible {
        let ids: Vec<_> =
            item.record.report.iter().flat_map(|report| report.documents.ids()).collect();
        let is_published = self.published.as_ref().is_some_and(|(known, store, at)| {
            *known == ids
                && Arc::ptr_eq(store, &item.store)
                && at.elapsed() < DOCUMENT_RECHECK_INTERVAL
        });
        if !is_published && !ids.is_empty() {
            while let Err(error) =
                Box::pin(item.store.publish_documents(node, &ids, &self.own)).await
            {
                debug!("publishing this machine's documents failed: {error}");
                tokio::time::sleep(DOCUMENT_RETRY_DELAY).await;
            }
            self.published = Some((ids, Arc::clone(&item.store), Instant::now()));
        }
        std::future::pending().await
    }
}

async fn run_node_record_publisher(
    node: String,
    mut documents: DocumentPublisher,
    mut pending: watch::Receiver<Option<PendingNodeRecord>>,
    status: watch::Sender<NodeRecordPublishStatus>,
    losses: watch::Sender<u64>,
    inputs: UnboundedSender<DriverInput>,
) {
    let (mut tries, mut known_duplicates, mut is_refused) = (0, Vec::new(), false);
    loop {
        let Some(item) = pending.borrow_and_update().clone() else {
            if pending.changed().await.is_err() {
                return;
            }
            continue;
        };
        let published = item.store.publish_node_record(&node, &item.record).await;
        // A hub lets a clone read the lock with its template's token, and would refuse it only in its window.
        let refusal = published.as_ref().err().filter(|error| {
            matches!(*item.store, LockStore::FleetLock(_))
                && !matches!(error, LockStoreError::Unreachable { .. })
        });
        if std::mem::replace(&mut is_refused, refusal.is_some()) != is_refused {
            let code = VerdictCode::LockStoreUnreachable;
            let text = refusal.map(|why| format!("the hub refuses this machine's reports: {why}"));
            let _ =
                inputs.send(DriverInput::Warning(code, text.map(|text| Verdict::new(code, text))));
        }
        let pause = match published {
            Ok(duplicates) => {
                if duplicates != known_duplicates {
                    known_duplicates.clone_from(&duplicates);
                    let code = VerdictCode::DuplicateMachineId;
                    let verdict = duplicate_machine_id_message(&duplicates)
                        .map(|text| Verdict::new(code, text));
                    let _ = inputs.send(DriverInput::Warning(code, verdict));
                }
                tries = 0;
                let _ =
                    status.send(NodeRecordPublishStatus { sequence: item.sequence, failure: None });
                None
            }
            Err(error) => {
                tries += 1;
                status.send_modify(|status| status.failure = Some(error.to_string()));
                debug!("publishing this machine's record failed: {error}");
                Some(
                    lockkeeper_core::time::exponential_backoff_delay(tries)
                        .min(Duration::from_secs(15)),
                )
            }
        };
        // Such a record is the machine's only sign of life, and failing checks do not change it.
        let is_relayed =
            item.record.takes_no_slot() || matches!(*item.store, LockStore::FleetLock(_));
        let own = item.record.report.as_ref().and_then(|report| report.timings.report);
        let interval = match &*item.store {
            LockStore::FleetLock(hub) => hub.next_report_secs().or(own),
            _ => own,
        };
        let changed = match pause {
            None => tokio::select! {
                changed = pending.changed() => changed,
                () = tokio::time::sleep(Duration::from_secs(interval.unwrap_or(0).clamp(60, 3600).into())), if is_relayed => Ok(()),
                never = documents.publish(&node, &item) => match never {},
                () = item.store.wait_until_node_record_stale() => {
                    info!("this machine's record in the lock store is lost or out of date; publishing it again");
                    documents.published = None;
                    losses.send_modify(|count| *count += 1);
                    Ok(())
                }
            },
            Some(pause) => tokio::select! {
                changed = pending.changed() => changed,
                () = tokio::time::sleep(pause) => Ok(()),
            },
        };
        if changed.is_err() {
            return;
        }
    }
}
