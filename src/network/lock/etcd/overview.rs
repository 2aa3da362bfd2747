//! Reads and writes the records behind the fleet overview in etcd: those that agents publish, and
//! those that hubs store for their clients.

use std::sync::atomic::Ordering::Relaxed;

use etcd_client::{GetOptions, KeyValue, TxnOp};
use lockkeeper_core::lock::{history::LockHistoryEntry, semaphore::ETCD_MEMBERS_GROUP};
use lockkeeper_fleet::{
    missing::MissingMachines,
    overview::{Fleet, FleetMachine},
    record::{NodeRecord, RelayedRecord},
};
use lockkeeper_host::clock;
use serde::de::DeserializeOwned;

use super::{
    EtcdStore, KEYS_PER_RANGE_REQUEST, failure::EtcdFailureKind, history, txn::leased_put,
    value::encode_json_value,
};
use crate::error::{LockStoreError, MAX_CLIENT_RECORDS, too_many_clients};

impl EtcdStore {
    /// Reads all machines of the fleet. The result's lock groups are left empty.
    pub(crate) async fn read_fleet_machines(&self) -> Result<Fleet, LockStoreError> {
        let (mut fleet, now) = (Fleet::default(), clock::wall_clock_now());
        self.visit_client_records(|relayed| {
            fleet.machines.insert(relayed.node.clone(), FleetMachine::from_relayed(relayed, now));
        })
        .await?;

        let (prefix, alive) = (self.keys.nodes_prefix(), self.alive_nodes().await?);
        let missed: MissingMachines =
            self.get_json_lenient(&self.keys.missing_nodes_key()).await?.unwrap_or_default();
        let agent = |kv: KeyValue| {
            let node = String::from_utf8_lossy(kv.key().get(prefix.len()..).unwrap_or_default())
                .into_owned();
            // The heartbeat lease had to expire before a scan could start counting, so add its TTL.
            let silence = || {
                self.heartbeat_ttl
                    .as_secs()
                    .saturating_add(missed.missing_secs(&node, kv.mod_revision()))
            };
            let silent_secs = (!alive.contains(&node)).then(silence);
            let moved_to_hub = silent_secs.is_some() && fleet.machines.contains_key(&node);
            if let Some(record) =
                parse_or_warn(&kv, NodeRecord::from_json).filter(|_| !moved_to_hub)
            {
                fleet.machines.insert(
                    node,
                    FleetMachine { silent_secs, ..FleetMachine::new_reporting(record) },
                );
            }
        };
        self.for_each_record(&prefix, agent).await?;
        fleet.members = self
            .group_history(ETCD_MEMBERS_GROUP, None)
            .await?
            .into_iter()
            .map(|entry| entry.node)
            .collect();
        Ok(fleet)
    }

    pub(crate) async fn count_client_records(&self) -> Result<usize, LockStoreError> {
        self.count_keys(&self.keys.hub_client_records_prefix()).await
    }

    /// Counts the machines that use etcd directly.
    pub(crate) async fn count_node_records(&self) -> Result<usize, LockStoreError> {
        self.count_keys(&self.keys.nodes_prefix()).await
    }

    async fn count_keys(&self, prefix: &str) -> Result<usize, LockStoreError> {
        let all = GetOptions::new().with_prefix().with_count_only();
        let found = self.pool.get_key_range(prefix, all).await?;
        Ok(usize::try_from(found.count()).unwrap_or_default())
    }

    /// Fails if there is no room for another client's record. Counting them reads all their keys, so
    /// that is done only now and then.
    pub(crate) async fn make_room_for_client(&self) -> Result<(), LockStoreError> {
        let take = |room: usize| room.checked_sub(1);
        if self.room_for_clients.try_update(Relaxed, Relaxed, take).is_err() {
            let room = MAX_CLIENT_RECORDS.saturating_sub(self.count_client_records().await?);
            self.room_for_clients.store(take(room).ok_or_else(too_many_clients)? / 10, Relaxed);
        }
        Ok(())
    }

    /// Returns the history of `group`, or only its entries about `node`.
    pub(crate) async fn group_history(
        &self,
        group: &str,
        node: Option<&str>,
    ) -> Result<Vec<LockHistoryEntry>, LockStoreError> {
        let (mut found, now) = (Vec::new(), clock::wall_clock_now());
        let keep = |kv: KeyValue| {
            found.extend(history::parse_history_entry(&kv).filter(|entry| {
                node.is_none_or(|node| entry.node == node)
                    && history::is_within_history_retention(entry, now)
            }));
        };
        self.pool
            .for_each_in_prefix(
                &self.keys.history_prefix(group),
                KEYS_PER_RANGE_REQUEST,
                GetOptions::new(),
                keep,
            )
            .await?;
        Ok(found)
    }

    pub(crate) async fn store_client_record(
        &self,
        relayed: &RelayedRecord,
    ) -> Result<(), LockStoreError> {
        let lease = self.history_lease.get_or_grant(&self.pool).await?;
        let key = self.keys.hub_client_record_key(&relayed.node);
        let put = leased_put(key, encode_json_value(relayed)?, lease);
        let written = self.pool.write([put]).await;
        if written.as_ref().is_err_and(|failure| failure.kind == EtcdFailureKind::LeaseGone) {
            self.history_lease.invalidate();
        }
        Ok(written.map(drop)?)
    }

    pub(crate) async fn forget_client(&self, node: &str) -> Result<(), LockStoreError> {
        let delete = TxnOp::delete(self.keys.hub_client_record_key(node), None);
        self.pool.write([delete]).await?;
        Ok(())
    }

    pub(crate) async fn client_record(
        &self,
        node: &str,
    ) -> Result<Option<RelayedRecord>, LockStoreError> {
        self.get_json_lenient(&self.keys.hub_client_record_key(node)).await
    }

    /// Reads a JSON value that is only used for display. An unparsable value counts as absent.
    pub(super) async fn get_json_lenient<T: DeserializeOwned>(
        &self,
        key: &str,
    ) -> Result<Option<T>, LockStoreError> {
        Ok(self
            .pool
            .get_key_range(key, GetOptions::new())
            .await?
            .kvs()
            .first()
            .and_then(|kv| parse_or_warn(kv, |json| serde_json::from_slice(json))))
    }
}

pub(super) fn parse_or_warn<T>(
    kv: &KeyValue,
    parse: fn(&[u8]) -> serde_json::Result<T>,
) -> Option<T> {
    let key = || String::from_utf8_lossy(kv.key());
    parse(kv.value()).inspect_err(|error| tracing::warn!("cannot read {}: {error}", key())).ok()
}
