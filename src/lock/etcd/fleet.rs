//! Publishes and reads per-node data in etcd: status records, heartbeats, and the package versions
//! that canaries have verified.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, PoisonError},
};

use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, Txn, TxnOp};
use lockkeeper_core::{
    cycle::state::IN_SERVICE,
    fleet::{duplicates, record::NodeRecord},
    packages::canary::Verified,
};

use super::{
    EtcdStore, PAGE, PAGE_OF_RECORDS, ROUNDS, alive::Life, client::Call, keys, route, value::encode,
};
use crate::{error::StoreError, stored::parse};

/// Canary entries per range request. Each entry lists all installed packages, so the page is small.
const PAGE_OF_PACKAGES: i64 = 16;

impl EtcdStore {
    pub(crate) async fn publish(
        &self,
        node: &str,
        record: &NodeRecord,
    ) -> Result<Vec<String>, StoreError> {
        let key = self.keys.node(node);
        let mut puts = vec![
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
        let mut names = Vec::new();
        let all_puts = |previous: &[u8]| {
            let previous = serde_json::from_slice(previous).ok();
            let stored = duplicates::with_earlier_writers(record, previous.as_ref());
            names = duplicates::names(&stored);
            let put = TxnOp::put(key.as_str(), encode(&stored)?, None);
            Ok([put].into_iter().chain(puts.iter().cloned()).collect())
        };
        self.put_newest(&key, GetOptions::new(), all_puts).await?;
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
        Ok(names)
    }

    pub(crate) async fn forgotten(&self) {
        self.alive.forgotten.notified().await;
    }

    pub(crate) async fn publish_verified(
        &self,
        group: &str,
        node: &str,
        verified: &Verified,
    ) -> Result<(), StoreError> {
        let key = self.keys.verified(group, node);
        let put = TxnOp::put(key.as_str(), encode(verified)?, None);
        self.put_newest(&key, GetOptions::new().with_keys_only(), |_| Ok(vec![put.clone()])).await
    }

    /// Commits the writes that `puts` builds, which include one to `key`. The transaction is
    /// guarded by the revision of `key`, so that a delayed earlier write cannot overwrite it.
    /// `puts` receives the previous value of `key`, as read with `options`.
    async fn put_newest(
        &self,
        key: &str,
        options: GetOptions,
        mut puts: impl FnMut(&[u8]) -> Result<Vec<TxnOp>, StoreError>,
    ) -> Result<(), StoreError> {
        for _ in 0..ROUNDS {
            let found = self.pool.get(key, options.clone()).await?;
            let newest = found.kvs().first().map_or(0, KeyValue::mod_revision);
            let unchanged = Compare::mod_revision(key, CompareOp::Equal, newest);
            let previous = found.kvs().first().map(KeyValue::value).unwrap_or_default();
            let txn = Txn::new().when([unchanged]).and_then(puts(previous)?);
            if self.pool.txn(Call::Write, txn).await?.succeeded() {
                return Ok(());
            }
        }
        Err(StoreError::Unreachable { what: format!("cannot write {key}: too many conflicting writes") })
    }

    pub(crate) async fn verified(&self, group: &str) -> Result<Vec<Verified>, StoreError> {
        let prefix = self.keys.all_verified(group);
        let found = self.pool.all(&prefix, PAGE_OF_PACKAGES, GetOptions::new()).await?;
        found.iter().map(|kv| parse(kv.value(), &String::from_utf8_lossy(kv.key()))).collect()
    }

    pub(crate) async fn has_canary(&self, group: &str) -> Result<bool, StoreError> {
        let prefix = self.keys.all_verified(group);
        for canary in self.pool.all(&prefix, PAGE, GetOptions::new().with_keys_only()).await? {
            let key = String::from_utf8_lossy(canary.key());
            let alive = self.keys.alive(&keys::node_of(key.strip_prefix(&prefix).unwrap_or(&key)));
            if self.pool.get(&alive, GetOptions::new().with_count_only()).await?.count() > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) async fn nodes(&self) -> Result<BTreeMap<String, NodeRecord>, StoreError> {
        let prefix = self.keys.nodes();
        let found = self.pool.all(&prefix, PAGE_OF_RECORDS, GetOptions::new()).await?;
        let record = |kv: &etcd_client::KeyValue| {
            let key = String::from_utf8_lossy(kv.key());
            let node = key.strip_prefix(&prefix)?.to_owned();
            match serde_json::from_slice(kv.value()) {
                Ok(record) => Some((node, record)),
                Err(error) => {
                    tracing::warn!(%key, %error, "skipping a node record that cannot be parsed");
                    None
                }
            }
        };
        Ok(found.iter().filter_map(record).collect())
    }

    pub(crate) async fn alive(&self) -> Result<BTreeSet<String>, StoreError> {
        let prefix = self.keys.all_alive();
        let found = self.pool.all(&prefix, PAGE, GetOptions::new().with_keys_only()).await?;
        let node = |kv: &etcd_client::KeyValue| {
            let key = String::from_utf8_lossy(kv.key());
            key.strip_prefix(&prefix).map(str::to_owned)
        };
        Ok(found.iter().filter_map(node).collect())
    }
}

#[cfg(test)]
mod tests {
    use crate::etcd::alive::has_moved;

    #[test]
    fn a_machine_has_moved_when_its_address_is_gone() {
        let [old, new] = ["192.0.2.1", "192.0.2.2"].map(|address| address.parse().unwrap());
        assert!(has_moved(old, &[new]));
        assert!(!has_moved(old, &[new, old]), "an additional address is not a loss");
        assert!(!has_moved(old, &[]), "the addresses are unknown");
    }
}
