//! The [documents](crate::documents) in etcd.

use std::{collections::BTreeSet, time::Duration};

use etcd_client::{GetOptions, KeyValue, TxnOp};
use lockkeeper_fleet::{
    documents::{DocumentId, Documents},
    record::{NodeRecord, RelayedRecord},
};
use tracing::debug;

use super::{
    EtcdStore, KEYS_PER_RANGE_REQUEST,
    txn::{key_absent_guard, read_results},
};
use crate::error::LockStoreError;

/// The shortest time between two searches for unused documents, by any writer.
const SWEEP_INTERVAL: Duration = Duration::from_hours(6);
/// Keeps a response below gRPC's limit of 4 MB, even if all documents have the maximum size.
const LARGE_DOCUMENTS_PER_TXN: usize = 7;
/// Below etcd's default limit of 128 operations.
const DELETES_PER_TXN: usize = 100;

fn id_of_key(kv: &KeyValue) -> Option<DocumentId> {
    kv.key_str().ok()?.rsplit('/').next()?.parse().ok()
}

impl EtcdStore {
    async fn get_documents(
        &self,
        ids: &[DocumentId],
        options: GetOptions,
    ) -> Result<Documents, LockStoreError> {
        let gets =
            ids.iter().map(|id| TxnOp::get(self.keys.document_key(*id), Some(options.clone())));
        let results = read_results(&self.pool.read(gets.collect::<Vec<_>>()).await?);
        let found = results.iter().flat_map(etcd_client::GetResponse::kvs);
        Ok(found.filter_map(|kv| Some((id_of_key(kv)?, kv.value_str().ok()?.to_owned()))).collect())
    }

    pub(crate) async fn read_documents(
        &self,
        ids: &[DocumentId],
    ) -> Result<Documents, LockStoreError> {
        let whole = self.get_documents(ids, GetOptions::new()).await;
        if whole.is_ok() || ids.len() <= LARGE_DOCUMENTS_PER_TXN {
            return whole;
        }
        let mut found = Documents::new();
        for few in ids.chunks(LARGE_DOCUMENTS_PER_TXN) {
            found.append(&mut self.get_documents(few, GetOptions::new()).await?);
        }
        Ok(found)
    }

    pub(crate) async fn missing_documents(
        &self,
        ids: &[DocumentId],
    ) -> Result<Vec<DocumentId>, LockStoreError> {
        let present = self.get_documents(ids, GetOptions::new().with_keys_only()).await?;
        Ok(ids.iter().copied().filter(|id| !present.contains_key(id)).collect())
    }

    pub(crate) async fn put_document(&self, text: &str) -> Result<(), LockStoreError> {
        let (key, marker) =
            (self.keys.document_key(DocumentId::of(text)), self.keys.recent_document_sweep_key());
        let read_marker = TxnOp::get(marker, Some(GetOptions::new().with_count_only()));
        let is_new = key_absent_guard(key.as_str());
        let response =
            self.pool.write_if([is_new], [TxnOp::put(key, text, None), read_marker]).await?;
        if read_results(&response).iter().any(|marker| marker.count() == 0) {
            let store = self.clone();
            tokio::spawn(Box::pin(async move {
                if let Err(error) = store.sweep_documents().await {
                    debug!("cannot delete unused documents: {error}");
                }
            }));
        }
        Ok(())
    }

    /// Deletes the documents that no record refers to, unless another writer has done so lately.
    async fn sweep_documents(&self) -> Result<(), LockStoreError> {
        let marker = self.keys.recent_document_sweep_key();
        if self.pool.claim_key(&marker, "", SWEEP_INTERVAL).await?.is_none() {
            return Ok(());
        }
        // The documents are listed first: the record that refers to one was written before it.
        let (mut unused, keys_only) = (BTreeSet::new(), GetOptions::new().with_keys_only());
        let list = |kv: KeyValue| unused.extend(id_of_key(&kv));
        self.pool
            .for_each_in_prefix(
                &self.keys.documents_prefix(),
                KEYS_PER_RANGE_REQUEST,
                keys_only,
                list,
            )
            .await?;
        let mut keep = |record: &NodeRecord| {
            for id in record.report.iter().flat_map(|report| report.documents.ids()) {
                unused.remove(&id);
            }
        };
        let agent = |kv: KeyValue| serde_json::from_slice(kv.value()).iter().for_each(&mut keep);
        self.for_each_record(&self.keys.nodes_prefix(), agent).await?;
        let client = |kv: KeyValue| {
            if let Ok(RelayedRecord { record, .. }) = serde_json::from_slice(kv.value()) {
                keep(&record);
            }
        };
        self.for_each_record(&self.keys.hub_client_records_prefix(), client).await?;
        for ids in Vec::from_iter(unused).chunks(DELETES_PER_TXN) {
            let deletes: Vec<_> =
                ids.iter().map(|id| TxnOp::delete(self.keys.document_key(*id), None)).collect();
            self.pool.write(deletes).await?;
        }
        Ok(())
    }
}
