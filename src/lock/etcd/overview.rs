//! Reads and writes the records behind the fleet overview in etcd: those that agents publish, and
//! those that hubs store for their clients.

use std::sync::Arc;

use etcd_client::{GetOptions, KeyValue, PutOptions, Txn, TxnOp};
use lockkeeper_core::{
    fleet::{
        missed::Missed,
        overview::{Fleet, Machine},
        record::Relayed,
    },
    lock::{history::Entry, semaphore::MEMBERS_GROUP},
};
use lockkeeper_host::clock;
use serde::de::DeserializeOwned;

use super::{EtcdStore, PAGE, PAGE_OF_RECORDS, client::Call, failure::Kind, ledger, value::encode};
use crate::error::StoreError;

impl EtcdStore {
    /// Reads all machines of the fleet. The result's lock groups are left empty.
    pub(crate) async fn machines(&self) -> Result<Fleet, StoreError> {
        let (mut fleet, now) = (Fleet::default(), clock::wall());
        let client = |kv: KeyValue| {
            let relayed = read::<Relayed>(&kv);
            fleet.machines.extend(
                relayed.map(|relayed| (relayed.node.clone(), Machine::relayed(&relayed, now))),
            );
        };
        self.pool.each(&self.keys.clients(), PAGE_OF_RECORDS, GetOptions::new(), client).await?;

        let (prefix, alive) = (self.keys.nodes(), self.alive().await?);
        let missed: Missed = self.value(&self.keys.missed()).await?.unwrap_or_default();
        let agent = |kv: KeyValue| {
            let node = String::from_utf8_lossy(kv.key().get(prefix.len()..).unwrap_or_default())
                .into_owned();
            // The heartbeat lease had to expire before a scan could start counting, so add its TTL.
            let silence = || {
                self.timing
                    .alive_lease
                    .as_secs()
                    .saturating_add(missed.secs(&node, kv.mod_revision()))
            };
            let silent_secs = (!alive.contains(&node)).then(silence);
            let moved_to_hub = silent_secs.is_some() && fleet.machines.contains_key(&node);
            if let Some(record) = read(&kv).filter(|_| !moved_to_hub) {
                fleet.machines.insert(node, Machine { record: Arc::new(record), silent_secs });
            }
        };
        self.pool.each(&prefix, PAGE_OF_RECORDS, GetOptions::new(), agent).await?;
        fleet.members =
            self.history(MEMBERS_GROUP).await?.into_iter().map(|entry| entry.node).collect();
        Ok(fleet)
    }

    pub(crate) async fn history_of(
        &self,
        group: &str,
        node: &str,
    ) -> Result<Vec<Entry>, StoreError> {
        let (mut found, now) = (Vec::new(), clock::wall());
        let keep = |kv: KeyValue| {
            found.extend(
                ledger::entry(&kv)
                    .filter(|entry| entry.node == node && ledger::is_kept(entry, now)),
            );
        };
        self.pool.each(&self.keys.history(group), PAGE, GetOptions::new(), keep).await?;
        Ok(found)
    }

    pub(crate) async fn relay(&self, relayed: &Relayed) -> Result<(), StoreError> {
        let lease = PutOptions::new().with_lease(self.ledger.lease(&self.pool).await?);
        let put = TxnOp::put(self.keys.client(&relayed.node), encode(relayed)?, Some(lease));
        let written = self.pool.txn(Call::Write, Txn::new().and_then([put])).await;
        if written.as_ref().is_err_and(|failure| failure.kind == Kind::LeaseGone) {
            self.ledger.forget();
        }
        Ok(written.map(drop)?)
    }

    pub(crate) async fn forget_client(&self, node: &str) -> Result<(), StoreError> {
        let delete = TxnOp::delete(self.keys.client(node), None);
        self.pool.txn(Call::Write, Txn::new().and_then([delete])).await?;
        Ok(())
    }

    pub(crate) async fn client(&self, node: &str) -> Result<Option<Relayed>, StoreError> {
        self.value(&self.keys.client(node)).await
    }

    /// Reads a JSON value that is only used for display. An unparsable value counts as absent.
    pub(super) async fn value<T: DeserializeOwned>(
        &self,
        key: &str,
    ) -> Result<Option<T>, StoreError> {
        Ok(self.pool.get(key, GetOptions::new()).await?.kvs().first().and_then(read))
    }
}

fn read<T: DeserializeOwned>(kv: &KeyValue) -> Option<T> {
    let key = || String::from_utf8_lossy(kv.key());
    serde_json::from_slice(kv.value())
        .inspect_err(|error| tracing::warn!("cannot read {}: {error}", key()))
        .ok()
}
