//! Reads the records that hubs store for their clients. In a large fleet that is most of the time of a
//! page, so a hub keeps them parsed, and its concurrent readers share one reading.

use std::{collections::BTreeMap, hash::BuildHasher as _};

use etcd_client::{GetOptions, KeyValue};
use lockkeeper_fleet::record::RelayedRecord;

use super::{EtcdStore, NODE_RECORD_PAGE_SIZE, RecordCache, overview::parse_or_warn};
use crate::error::LockStoreError;

impl EtcdStore {
    /// With a cache and many records, this may get them from a reading that was already under way.
    pub(crate) async fn visit_client_records(
        &self,
        mut visit: impl FnMut(&RelayedRecord),
    ) -> Result<(), LockStoreError> {
        let prefix = self.keys.hub_client_records_prefix();
        if let Some(RecordCache { hasher, records }) = self.record_cache.as_deref() {
            if let Ok(mut cached) = records.try_lock() {
                let (mut earlier, mut found) = (std::mem::take(&mut *cached), BTreeMap::new());
                let parse_if_changed = |kv: KeyValue| {
                    let hash = hasher.hash_one(kv.value());
                    let known = earlier.remove(kv.key()).filter(|(known, _)| *known == hash);
                    let relayed = known.map(|(_, relayed)| relayed);
                    if let Some(relayed) =
                        relayed.or_else(|| parse_or_warn(&kv, RelayedRecord::from_json))
                    {
                        visit(&relayed);
                        found.insert(kv.key().to_vec(), (hash, relayed));
                    }
                };
                self.for_each_record(&prefix, parse_if_changed).await?;
                *cached = found;
                return Ok(());
            }
            let cached = records.lock().await;
            // Fewer records are read again, which takes one request.
            if i64::try_from(cached.len()).is_ok_and(|count| count > NODE_RECORD_PAGE_SIZE) {
                cached.values().for_each(|(_, relayed)| visit(relayed));
                return Ok(());
            }
        }
        let parse = |kv| parse_or_warn(&kv, RelayedRecord::from_json).iter().for_each(&mut visit);
        self.for_each_record(&prefix, parse).await
    }

    /// Calls `visit` for each record below `prefix`: those of agents, or those of hubs' clients.
    pub(super) async fn for_each_record(
        &self,
        prefix: &str,
        visit: impl FnMut(KeyValue),
    ) -> Result<(), LockStoreError> {
        Ok(self
            .pool
            .for_each_in_prefix(prefix, NODE_RECORD_PAGE_SIZE, GetOptions::new(), visit)
            .await?)
    }
}
