//! The background task that keeps a node's heartbeat key alive in etcd.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use etcd_client::{GetOptions, PutOptions, Txn, TxnOp};
use lockkeeper_host::node;
use tokio::{sync::Notify, task::JoinHandle, time::sleep};

use super::{
    client::{Call, Pool},
    failure::{Failure, Kind},
    look::as_get,
};

/// The delay before retrying a failed heartbeat.
const RETRY: Duration = Duration::from_secs(5);

/// Owns the heartbeat task, and aborts it when the last clone of the store is dropped.
#[derive(Debug, Default)]
pub(super) struct Alive {
    task: Mutex<Option<(String, JoinHandle<()>)>>,
    /// Notified when the node's published record has been lost or has an outdated address.
    pub(super) forgotten: Arc<Notify>,
    /// The automatically detected address that the node last published.
    pub(super) address: Arc<Mutex<Option<IpAddr>>>,
}

impl Alive {
    /// Starts the heartbeat task for `node` unless it is already running. Aborts a task for any
    /// other node id.
    pub(super) fn start(&self, node: &str, task: impl FnOnce() -> JoinHandle<()>) {
        let mut running = self.task.lock().unwrap_or_else(PoisonError::into_inner);
        if running.as_ref().is_some_and(|(of, task)| of == node && !task.is_finished()) {
            return;
        }
        if let Some((_, other)) = running.replace((node.to_owned(), task())) {
            other.abort();
        }
    }
}

impl Drop for Alive {
    fn drop(&mut self) {
        let running = self.task.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, task)) = running.take() {
            task.abort();
        }
    }
}

/// The state of the task that sends a node's heartbeats.
pub(super) struct Life {
    pub(super) pool: Pool,
    /// The leased etcd key whose presence shows that the node is alive.
    pub(super) alive: String,
    /// The etcd key of the node's status record.
    pub(super) record: String,
    pub(super) ttl: Duration,
    pub(super) forgotten: Arc<Notify>,
    pub(super) address: Arc<Mutex<Option<IpAddr>>>,
}

impl Life {
    /// Keeps the heartbeat key alive forever, with a new lease after each failure.
    pub(super) async fn go_on(&self) {
        loop {
            if let Err(failure) = self.live().await {
                tracing::debug!(why = failure.what, "cannot send this node's heartbeat to etcd");
                if failure.kind != Kind::LeaseGone {
                    sleep(RETRY).await;
                }
            }
        }
    }

    /// Writes the heartbeat key under a new lease, and renews the lease until that fails. Also
    /// checks that the node's record still exists, because an etcd that was set up from scratch has
    /// lost both lease and record.
    async fn live(&self) -> Result<(), Failure> {
        let lease = self.pool.grant(self.ttl).await?;
        let put = TxnOp::put(self.alive.as_str(), "", Some(PutOptions::new().with_lease(lease)));
        let look = TxnOp::get(self.record.as_str(), Some(GetOptions::new().with_count_only()));
        let answer = self.pool.txn(Call::Write, Txn::new().and_then([put, look])).await?;
        if answer.op_responses().iter().filter_map(as_get).any(|record| record.count() == 0) {
            self.forgotten.notify_one();
        }
        loop {
            sleep(self.ttl / 3).await;
            self.pool.keep_alive(lease).await?;
            let told = *self.address.lock().unwrap_or_else(PoisonError::into_inner);
            if told.is_some_and(|told| has_moved(told, &node::addresses().unwrap_or_default())) {
                self.forgotten.notify_one();
            }
        }
    }
}

/// Returns whether the `published` address is no longer among the machine's `own` addresses. An
/// empty list means that the addresses are unknown, and returns false.
pub(super) fn has_moved(told: IpAddr, own: &[IpAddr]) -> bool {
    !own.is_empty() && !own.contains(&told)
}
