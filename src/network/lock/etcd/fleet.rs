//! Publishes and reads per-node data in etcd: status records, heartbeats, and the package versions
//! that canaries have verified.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, PoisonError},
};

use etcd_client::{GetOptions, KeyValue, TxnOp};
use lockkeeper_core::cycle::state::SERVICE_STATUS_IN_SERVICE;
use lockkeeper_fleet::{duplicates, record::NodeRecord};
use lockkeeper_selection::canary::CanaryVerifiedVersions;

use super::{
    EtcdStore, KEYS_PER_RANGE_REQUEST, MAX_CONFLICT_ROUNDS, NODE_RECORD_PAGE_SIZE,
    heartbeat::HeartbeatTask,
    keys, route,
    txn::{key_absent_guard, key_unchanged_guard},
    value::encode_json_value,
};
use crate::{
    error::{LockStoreError, too_many_conflicts},
    stored::parse_versioned,
};

/// Canary entries per range request. Each entry lists all installed packages, so the page is small.
const CANARY_RECORD_PAGE_SIZE: i64 = 16;

impl EtcdStore {
    pub(crate) async fn publish_node_record(
        &self,
        node: &str,
        record: &NodeRecord,
    ) -> Result<Vec<String>, LockStoreError> {
        let key = self.keys.node_record_key(node);
        let mut puts = vec![
            TxnOp::put(self.keys.in_service_key(node), record.service.as_str(), None),
            TxnOp::put(self.keys.host_name_key(node), record.name.as_str(), None),
            // The machine may have used a hub before, or only reported.
            TxnOp::delete(self.keys.hub_client_record_key(node), None),
        ];
        let own = match &record.address {
            Some(address) => Some(address.clone()),
            None => route::own_address_towards_etcd(self.pool.endpoints()).await,
        };
        let address = own.as_deref().map(route::bracket_ipv6);
        let put_address =
            address.clone().map(|at| TxnOp::put(self.keys.node_address_key(node), at, None));
        puts.extend(put_address);
        let mut names = Vec::new();
        let all_puts = |previous: &[u8]| {
            let previous = serde_json::from_slice(previous).ok();
            let stored = duplicates::with_earlier_record_writers(record, previous.as_ref());
            names = duplicates::hosts_sharing_machine_id(&stored);
            let put = TxnOp::put(key.as_str(), encode_json_value(&stored)?, None);
            Ok([put].into_iter().chain(puts.iter().cloned()).collect())
        };
        self.put_guarded_by_revision(&key, all_puts).await?;
        *self.heartbeat.address.lock().unwrap_or_else(PoisonError::into_inner) =
            own.filter(|_| record.address.is_none()).and_then(|text| text.parse().ok());
        if let Some(address) = address.filter(|_| record.service != SERVICE_STATUS_IN_SERVICE) {
            self.mark_former_ids_down(node, &record.name, &address).await?;
        }
        // `rebootctl forget` deletes the key but not its lease, so the running task would not notice.
        if !self.has_heartbeat(node).await? {
            self.heartbeat.stop();
        }
        self.heartbeat.start(node, || {
            let task = HeartbeatTask {
                pool: self.pool.clone(),
                alive_key: self.keys.heartbeat_key(node),
                record_key: key,
                ttl: self.heartbeat_ttl,
                record_stale: Arc::clone(&self.heartbeat.record_stale),
                address: Arc::clone(&self.heartbeat.address),
            };
            tokio::spawn(async move { task.run().await })
        });
        Ok(names)
    }

    pub(crate) async fn wait_until_node_record_stale(&self) {
        self.heartbeat.record_stale.notified().await;
    }

    pub(crate) async fn publish_canary_record(
        &self,
        group: &str,
        node: &str,
        verified: &CanaryVerifiedVersions,
    ) -> Result<(), LockStoreError> {
        let key = self.keys.canary_record_key(group, node);
        let value = encode_json_value(verified)?;
        // A hub's clients send their record with each check, whether it has changed or not.
        self.put_guarded_by_revision(&key, |previous| {
            let put = TxnOp::put(key.as_str(), value.clone(), None);
            Ok(if previous == value.as_slice() { Vec::new() } else { vec![put] })
        })
        .await
    }

    /// Commits the writes that `puts` builds, which include one to `key`. The transaction is
    /// guarded by the revision of `key`, so that a delayed earlier write cannot overwrite it.
    /// `puts` receives the previous value of `key`.
    async fn put_guarded_by_revision(
        &self,
        key: &str,
        mut puts: impl FnMut(&[u8]) -> Result<Vec<TxnOp>, LockStoreError>,
    ) -> Result<(), LockStoreError> {
        for _ in 0..MAX_CONFLICT_ROUNDS {
            let found = self.pool.get_key_range(key, GetOptions::new()).await?;
            let newest = found.kvs().first().map_or(0, KeyValue::mod_revision);
            let unchanged = key_unchanged_guard(key, newest);
            let previous = found.kvs().first().map_or_default(KeyValue::value);
            if self.pool.write_if([unchanged], puts(previous)?).await?.succeeded() {
                return Ok(());
            }
        }
        Err(too_many_conflicts(&format!("write {key}")))
    }

    pub(crate) async fn canary_records(
        &self,
        group: &str,
    ) -> Result<Vec<CanaryVerifiedVersions>, LockStoreError> {
        let prefix = self.keys.canary_records_prefix(group);
        let found =
            self.pool.get_prefix(&prefix, CANARY_RECORD_PAGE_SIZE, GetOptions::new()).await?;
        found
            .iter()
            .map(|kv| parse_versioned(kv.value(), &String::from_utf8_lossy(kv.key())))
            .collect()
    }

    pub(crate) async fn canary_nodes(&self, group: &str) -> Result<Vec<String>, LockStoreError> {
        let found = self.list_keys(&self.keys.canary_records_prefix(group)).await?;
        Ok(found.iter().map(|(node, _)| keys::decode_node_id(node)).collect())
    }

    pub(crate) async fn list_canaries(&self) -> Result<Vec<(String, String)>, LockStoreError> {
        let mut all = Vec::new();
        for group in self.group_names().await? {
            let nodes = self.canary_nodes(&group).await?;
            all.extend(nodes.into_iter().map(|node| (group.clone(), node)));
        }
        Ok(all)
    }

    pub(crate) async fn forget_client_canary(
        &self,
        group: &str,
        node: &str,
    ) -> Result<(), LockStoreError> {
        let no_direct_agent = key_absent_guard(self.keys.node_record_key(node));
        let delete = TxnOp::delete(self.keys.canary_record_key(group, node), None);
        self.pool.write_if([no_direct_agent], [delete]).await?;
        Ok(())
    }

    pub(crate) async fn has_heartbeat(&self, node: &str) -> Result<bool, LockStoreError> {
        Ok(self.pool.has_key(&self.keys.heartbeat_key(node)).await?)
    }

    pub(crate) async fn node_records(
        &self,
    ) -> Result<BTreeMap<String, NodeRecord>, LockStoreError> {
        let prefix = self.keys.nodes_prefix();
        let found = self.pool.get_prefix(&prefix, NODE_RECORD_PAGE_SIZE, GetOptions::new()).await?;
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

    pub(crate) async fn alive_nodes(&self) -> Result<BTreeSet<String>, LockStoreError> {
        let found = self.list_keys(&self.keys.heartbeats_prefix()).await?;
        Ok(found.into_iter().map(|(node, _)| node).collect())
    }

    /// Returns the rest of each key that starts with `prefix`, and its modification revision.
    pub(super) async fn list_keys(
        &self,
        prefix: &str,
    ) -> Result<Vec<(String, i64)>, LockStoreError> {
        let keys_only = GetOptions::new().with_keys_only();
        let found = self.pool.get_prefix(prefix, KEYS_PER_RANGE_REQUEST, keys_only).await?;
        let entry = |kv: &KeyValue| {
            let key = String::from_utf8_lossy(kv.key());
            Some((key.strip_prefix(prefix)?.to_owned(), kv.mod_revision()))
        };
        Ok(found.iter().filter_map(entry).collect())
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
