//! What nodes tell the fleet about themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, PutOptions, Txn, TxnOp};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{
    EtcdStore, PAGE, ROUNDS,
    client::{Call, Pool},
    encode,
    failure::{Failure, Kind},
    look::as_get,
    route,
};
use crate::{
    adapters::{
        lock::{NodeRecord, StoreError, parse},
        node,
    },
    core::{cycle::state::IN_SERVICE, packages::canary::Verified},
};

/// What canaries have verified is read so many at once: each is a list of all that is installed.
const PAGE_OF_PACKAGES: i64 = 16;
/// Pause after a failure to say that we are alive.
const RETRY: Duration = Duration::from_secs(5);

/// The task that says we are alive; it ends with the last clone of the store.
#[derive(Debug, Default)]
pub(super) struct Alive {
    task: Mutex<Option<(String, JoinHandle<()>)>>,
    /// Told when what this node has published is gone, or not true any more.
    forgotten: Arc<Notify>,
    /// The address of its own that it has published.
    address: Arc<Mutex<Option<IpAddr>>>,
}

impl Alive {
    /// Says it for `node` from now on.
    fn start(&self, node: &str, task: impl FnOnce() -> JoinHandle<()>) {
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

impl EtcdStore {
    /// See [`crate::adapters::lock::SlotStore::publish`].
    pub(in crate::adapters::lock) async fn publish(
        &self,
        node: &str,
        record: &NodeRecord,
    ) -> Result<(), StoreError> {
        let key = self.keys.node(node);
        let mut puts = vec![
            TxnOp::put(key.as_str(), encode(record)?, None),
            TxnOp::put(self.keys.service(node), record.service.as_str(), None),
            TxnOp::put(self.keys.name(node), record.name.as_str(), None),
        ];
        let own = match &record.address {
            Some(address) => Some(address.clone()),
            None => route::own_address(self.pool.endpoints()).await,
        };
        let address = own.as_deref().map(route::in_url);
        let at = address.clone().map(|at| TxnOp::put(self.keys.address(node), at, None));
        puts.extend(at);
        self.put_newest(&key, &puts).await?;
        *self.alive.address.lock().unwrap_or_else(PoisonError::into_inner) =
            own.filter(|_| record.address.is_none()).and_then(|own| own.parse().ok());
        if let Some(address) = address.filter(|_| record.service != IN_SERVICE) {
            self.take_former_along(node, &record.name, &address).await?;
        }
        self.alive.start(node, || {
            let life = Life {
                pool: self.pool.clone(),
                alive: self.keys.alive(node),
                record: key,
                ttl: self.timing.alive_lease,
                forgotten: Arc::clone(&self.alive.forgotten),
                address: Arc::clone(&self.alive.address),
            };
            tokio::spawn(async move { life.go_on().await })
        });
        Ok(())
    }

    /// See [`crate::adapters::lock::SlotStore::forgotten`].
    pub(in crate::adapters::lock) async fn forgotten(&self) {
        self.alive.forgotten.notified().await;
    }

    /// See [`crate::adapters::lock::SlotStore::publish_verified`].
    pub(in crate::adapters::lock) async fn publish_verified(
        &self,
        group: &str,
        node: &str,
        verified: &Verified,
    ) -> Result<(), StoreError> {
        let key = self.keys.verified(group, node);
        let put = TxnOp::put(key.as_str(), encode(verified)?, None);
        self.put_newest(&key, &[put]).await
    }

    /// Makes `puts`, of which `key` is one. One made earlier, which is still on its way, does not land
    /// on them.
    async fn put_newest(&self, key: &str, puts: &[TxnOp]) -> Result<(), StoreError> {
        for _ in 0..ROUNDS {
            let found = self.pool.get(key, GetOptions::new().with_keys_only()).await?;
            let newest = found.kvs().first().map_or(0, KeyValue::mod_revision);
            let unchanged = Compare::mod_revision(key, CompareOp::Equal, newest);
            let txn = Txn::new().when([unchanged]).and_then(puts);
            if self.pool.txn(Call::Write, txn).await?.succeeded() {
                return Ok(());
            }
        }
        Err(StoreError::Unreachable { what: format!("{key} never rests") })
    }

    /// See [`crate::adapters::lock::SlotStore::verified`].
    pub(in crate::adapters::lock) async fn verified(
        &self,
        group: &str,
    ) -> Result<Vec<Verified>, StoreError> {
        let prefix = self.keys.all_verified(group);
        let found = self.pool.all(&prefix, PAGE_OF_PACKAGES, GetOptions::new()).await?;
        found.iter().map(|kv| parse(kv.value(), &String::from_utf8_lossy(kv.key()))).collect()
    }

    /// See [`crate::adapters::lock::SlotStore::nodes`].
    pub(in crate::adapters::lock) async fn nodes(
        &self,
    ) -> Result<BTreeMap<String, NodeRecord>, StoreError> {
        let prefix = self.keys.nodes();
        let found = self.pool.all(&prefix, PAGE, GetOptions::new()).await?;
        let record = |kv: &etcd_client::KeyValue| {
            let key = String::from_utf8_lossy(kv.key());
            let node = key.strip_prefix(&prefix)?.to_owned();
            match serde_json::from_slice(kv.value()) {
                Ok(record) => Some((node, record)),
                Err(error) => {
                    tracing::warn!(%key, %error, "a node's record is in a form not known here");
                    None
                }
            }
        };
        Ok(found.iter().filter_map(record).collect())
    }

    /// See [`crate::adapters::lock::SlotStore::alive`].
    pub(in crate::adapters::lock) async fn alive(&self) -> Result<BTreeSet<String>, StoreError> {
        let prefix = self.keys.all_alive();
        let found = self.pool.all(&prefix, PAGE, GetOptions::new().with_keys_only()).await?;
        let node = |kv: &etcd_client::KeyValue| {
            let key = String::from_utf8_lossy(kv.key());
            key.strip_prefix(&prefix).map(str::to_owned)
        };
        Ok(found.iter().filter_map(node).collect())
    }
}

/// A node that says that it is alive.
struct Life {
    pool: Pool,
    /// The key that says so.
    alive: String,
    /// What the node has published.
    record: String,
    ttl: Duration,
    forgotten: Arc<Notify>,
    address: Arc<Mutex<Option<IpAddr>>>,
}

impl Life {
    /// Keeps the key under a lease, for ever.
    async fn go_on(&self) {
        loop {
            if let Err(failure) = self.live().await {
                tracing::debug!(why = failure.what, "cannot say that this node is alive");
                if failure.kind != Kind::LeaseGone {
                    sleep(RETRY).await;
                }
            }
        }
    }

    /// Until the lease is gone or cannot be renewed. An etcd that was set up anew has no lease of ours, so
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
fn has_moved(told: IpAddr, own: &[IpAddr]) -> bool {
    !own.is_empty() && !own.contains(&told)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_has_moved_when_its_address_is_gone() {
        let [old, new] = ["192.0.2.1", "192.0.2.2"].map(|address| address.parse().unwrap());
        assert!(has_moved(old, &[new]));
        assert!(!has_moved(old, &[new, old]), "it has one more");
        assert!(!has_moved(old, &[]), "nothing is known");
    }
}
