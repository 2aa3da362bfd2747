//! The task that keeps a machine's sign of life in etcd.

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

/// Pause after a failure to say that we are alive.
const RETRY: Duration = Duration::from_secs(5);

/// The task that says we are alive; it ends with the last clone of the store.
#[derive(Debug, Default)]
pub(super) struct Alive {
    task: Mutex<Option<(String, JoinHandle<()>)>>,
    /// Told when what this node has published is gone, or not true any more.
    pub(super) forgotten: Arc<Notify>,
    /// The address of its own that it has published.
    pub(super) address: Arc<Mutex<Option<IpAddr>>>,
}

impl Alive {
    /// Says it for `node` from now on.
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

/// A node that says that it is alive.
pub(super) struct Life {
    pub(super) pool: Pool,
    /// The key that says so.
    pub(super) alive: String,
    /// What the node has published.
    pub(super) record: String,
    pub(super) ttl: Duration,
    pub(super) forgotten: Arc<Notify>,
    pub(super) address: Arc<Mutex<Option<IpAddr>>>,
}

impl Life {
    /// Keeps the key under a lease, for ever.
    pub(super) async fn go_on(&self) {
        loop {
            if let Err(failure) = self.live().await {
                tracing::debug!(why = failure.what, "cannot say that this node is alive");
                if failure.kind != Kind::LeaseGone {
                    sleep(RETRY).await;
                }
            }
        }
    }

    /// Until the lease is gone or cannot be renewed. An etcd that was set up again has no lease of ours, so
    /// whether it has the record is asked with each new one.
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

/// Whether a machine with these addresses, if they are known, has lost the one that it `told`.
pub(super) fn has_moved(told: IpAddr, own: &[IpAddr]) -> bool {
    !own.is_empty() && !own.contains(&told)
}
