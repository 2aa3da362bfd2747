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
    packages::canary::CanaryRecord,
};

use super::{
    EtcdStore, MAX_CONFLICT_ROUNDS, PAGE_SIZE, RECORD_PAGE_SIZE, client::CallKind,
    heartbeat::HeartbeatTask, keys, route, value::encode,
};
use crate::{error::StoreError, stored::parse_versioned};

/// Canary entries per range request. Each entry lists all installed packages, so the page is small.
const VERIFIED_PAGE_SIZE: i64 = 16;

impl EtcdStore {
    pub(crate) async fn publish_record(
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
        let address = own.as_deref().map(route::bracket_ipv6);
        let put_address = address.clone().map(|at| TxnOp::put(self.keys.address(node), at, None));
        puts.extend(put_address);
        let mut names = Vec::new();
        let all_puts = |previous: &[u8]| {
            let previous = serde_json::from_slice(previous).ok();
            let stored = duplicates::with_earlier_writers(record, previous.as_ref());
            names = duplicates::duplicate_names(&stored);
            let put = TxnOp::put(key.as_str(), encode(&stored)?, None);
            Ok([put].into_iter().chain(puts.iter().cloned()).collect())
        };
        self.put_guarded(&key, GetOptions::new(), all_puts).await?;
        *self.heartbeat.address.lock().unwrap_or_else(PoisonError::into_inner) =
            own.filter(|_| record.address.is_none()).and_then(|own| own.parse().ok());
        if let Some(address) = address.filter(|_| record.service != IN_SERVICE) {
            self.mark_former_ids_down(node, &record.name, &address).await?;
        }
        self.heartbeat.start(node, || {
            let task = HeartbeatTask {
                pool: self.pool.clone(),
                alive_key: self.keys.alive(node),
                record_key: key,
                ttl: self.timing.heartbeat_ttl,
                record_stale: Arc::clone(&self.heartbeat.record_stale),
                address: Arc::clone(&self.heartbeat.address),
            };
            tokio::spawn(async move { task.run().await })
        });
        Ok(names)
    }

    pub(crate) async fn wait_until_record_stale(&self) {
        self.heartbeat.record_stale.notified().await;
    }

    pub(crate) async fn publish_verified(
        &self,
        group: &str,
        node: &str,
        verified: &CanaryRecord,
    ) -> Result<(), StoreError> {
        let key = self.keys.verified(group, node);
        let put = TxnOp::put(key.as_str(), encode(verified)?, None);
        self.put_guarded(&key, GetOptions::new().with_keys_only(), |_| Ok(vec![put.clone()])).await
    }

    /// Commits the writes that `puts` builds, which include one to `key`. The transaction is
    /// guarded by the revision of `key`, so that a delayed earlier write cannot overwrite it.
    /// `puts` receives the previous value of `key`, as read with `options`.
    async fn put_guarded(
        &self,
        key: &str,
        options: GetOptions,
        mut puts: impl FnMut(&[u8]) -> Result<Vec<TxnOp>, StoreError>,
    ) -> Result<(), StoreError> {
        for _ in 0..MAX_CONFLICT_ROUNDS {
            let found = self.pool.get(key, options.clone()).await?;
            let newest = found.kvs().first().map_or(0, KeyValue::mod_revision);
            let unchanged = Compare::mod_revision(key, CompareOp::Equal, newest);
            let previous = found.kvs().first().map(KeyValue::value).unwrap_or_default();
            let txn = Txn::new().when([unchanged]).and_then(puts(previous)?);
            if self.pool.txn(CallKind::Write, txn).await?.succeeded() {
                return Ok(());
            }
        }
        Err(StoreError::Unreachable {
            message: format!("cannot write {key}: too many conflicting writes"),
        })
    }

    pub(crate) async fn verified_packages(
        &self,
        group: &str,
    ) -> Result<Vec<CanaryRecord>, StoreError> {
        let prefix = self.keys.verified_prefix(group);
        let found = self.pool.get_prefix(&prefix, VERIFIED_PAGE_SIZE, GetOptions::new()).await?;
        found
            .iter()
            .map(|kv| parse_versioned(kv.value(), &String::from_utf8_lossy(kv.key())))
            .collect()
    }

    pub(crate) async fn has_live_canary(&self, group: &str) -> Result<bool, StoreError> {
        let prefix = self.keys.verified_prefix(group);
        for canary in
            self.pool.get_prefix(&prefix, PAGE_SIZE, GetOptions::new().with_keys_only()).await?
        {
            let key = String::from_utf8_lossy(canary.key());
            let alive =
                self.keys.alive(&keys::decode_node_id(key.strip_prefix(&prefix).unwrap_or(&key)));
            if self.pool.get(&alive, GetOptions::new().with_count_only()).await?.count() > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) async fn node_records(&self) -> Result<BTreeMap<String, NodeRecord>, StoreError> {
        let prefix = self.keys.nodes_prefix();
        let found = self.pool.get_prefix(&prefix, RECORD_PAGE_SIZE, GetOptions::new()).await?;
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

    pub(crate) async fn alive_nodes(&self) -> Result<BTreeSet<String>, StoreError> {
        let prefix = self.keys.alive_prefix();
        let found =
            self.pool.get_prefix(&prefix, PAGE_SIZE, GetOptions::new().with_keys_only()).await?;
        let node = |kv: &etcd_client::KeyValue| {
            let key = String::from_utf8_lossy(kv.key());
            key.strip_prefix(&prefix).map(str::to_owned)
        };
        Ok(found.iter().filter_map(node).collect())
    }
}

#[cfg(test)]
mod tests {
    use crate::etcd::heartbeat::has_lost_address;

    #[test]
    fn address_is_lost_only_if_missing_from_known_addresses() {
        let [old, new] = ["192.0.2.1", "192.0.2.2"].map(|address| address.parse().unwrap());
        assert!(has_lost_address(old, &[new]));
        assert!(!has_lost_address(old, &[new, old]), "an additional address is not a loss");
        assert!(!has_lost_address(old, &[]), "the addresses are unknown");
    }
}
