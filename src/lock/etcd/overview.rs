//! Reads and writes the records behind the fleet overview in etcd: those that agents publish, and
//! those that hubs store for their clients.

use std::sync::Arc;

use etcd_client::{GetOptions, KeyValue, PutOptions, Txn, TxnOp};
use lockkeeper_core::{
    fleet::{
        missing::MissingMachines,
        overview::{Fleet, FleetMachine},
        record::RelayedRecord,
    },
    lock::{history::HistoryEntry, semaphore::ETCD_MEMBERS_GROUP},
};
use lockkeeper_host::clock;
use serde::de::DeserializeOwned;

use super::{
    EtcdStore, PAGE_SIZE, RECORD_PAGE_SIZE, client::CallKind, failure::EtcdFailureKind, history,
    value::encode,
};
use crate::error::StoreError;

impl EtcdStore {
    /// Reads all machines of the fleet. The result's lock groups are left empty.
    pub(crate) async fn machines(&self) -> Result<Fleet, StoreError> {
        let (mut fleet, now) = (Fleet::default(), clock::wall());
        let client =
            |kv: KeyValue| {
                let relayed = parse_or_warn::<RelayedRecord>(&kv);
                fleet.machines.extend(relayed.map(|relayed| {
                    (relayed.node.clone(), FleetMachine::from_relayed(&relayed, now))
                }));
            };
        self.pool
            .for_each_in_prefix(
                &self.keys.clients_prefix(),
                RECORD_PAGE_SIZE,
                GetOptions::new(),
                client,
            )
            .await?;

        let (prefix, alive) = (self.keys.nodes_prefix(), self.alive_nodes().await?);
        let missed: MissingMachines =
            self.get_json_lenient(&self.keys.missing_nodes()).await?.unwrap_or_default();
        let agent = |kv: KeyValue| {
            let node = String::from_utf8_lossy(kv.key().get(prefix.len()..).unwrap_or_default())
                .into_owned();
            // The heartbeat lease had to expire before a scan could start counting, so add its TTL.
            let silence = || {
                self.timing
                    .heartbeat_ttl
                    .as_secs()
                    .saturating_add(missed.missing_secs(&node, kv.mod_revision()))
            };
            let silent_secs = (!alive.contains(&node)).then(silence);
            let moved_to_hub = silent_secs.is_some() && fleet.machines.contains_key(&node);
            if let Some(record) = parse_or_warn(&kv).filter(|_| !moved_to_hub) {
                fleet.machines.insert(node, FleetMachine { record: Arc::new(record), silent_secs });
            }
        };
        self.pool.for_each_in_prefix(&prefix, RECORD_PAGE_SIZE, GetOptions::new(), agent).await?;
        fleet.members =
            self.history(ETCD_MEMBERS_GROUP).await?.into_iter().map(|entry| entry.node).collect();
        Ok(fleet)
    }

    pub(crate) async fn node_history(
        &self,
        group: &str,
        node: &str,
    ) -> Result<Vec<HistoryEntry>, StoreError> {
        let (mut found, now) = (Vec::new(), clock::wall());
        let keep = |kv: KeyValue| {
            found
                .extend(history::parse_entry(&kv).filter(|entry| {
                    entry.node == node && history::is_within_retention(entry, now)
                }));
        };
        self.pool
            .for_each_in_prefix(
                &self.keys.history_prefix(group),
                PAGE_SIZE,
                GetOptions::new(),
                keep,
            )
            .await?;
        Ok(found)
    }

    pub(crate) async fn store_client_record(
        &self,
        relayed: &RelayedRecord,
    ) -> Result<(), StoreError> {
        let lease =
            PutOptions::new().with_lease(self.history_lease.get_or_grant(&self.pool).await?);
        let put = TxnOp::put(self.keys.client(&relayed.node), encode(relayed)?, Some(lease));
        let written = self.pool.txn(CallKind::Write, Txn::new().and_then([put])).await;
        if written.as_ref().is_err_and(|failure| failure.kind == EtcdFailureKind::LeaseGone) {
            self.history_lease.invalidate();
        }
        Ok(written.map(drop)?)
    }

    pub(crate) async fn forget_client(&self, node: &str) -> Result<(), StoreError> {
        let delete = TxnOp::delete(self.keys.client(node), None);
        self.pool.txn(CallKind::Write, Txn::new().and_then([delete])).await?;
        Ok(())
    }

    pub(crate) async fn client_record(
        &self,
        node: &str,
    ) -> Result<Option<RelayedRecord>, StoreError> {
        self.get_json_lenient(&self.keys.client(node)).await
    }

    /// Reads a JSON value that is only used for display. An unparsable value counts as absent.
    pub(super) async fn get_json_lenient<T: DeserializeOwned>(
        &self,
        key: &str,
    ) -> Result<Option<T>, StoreError> {
        Ok(self.pool.get(key, GetOptions::new()).await?.kvs().first().and_then(parse_or_warn))
    }
}

fn parse_or_warn<T: DeserializeOwned>(kv: &KeyValue) -> Option<T> {
    let key = || String::from_utf8_lossy(kv.key());
    serde_json::from_slice(kv.value())
        .inspect_err(|error| tracing::warn!("cannot read {}: {error}", key()))
        .ok()
}
