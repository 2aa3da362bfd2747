//! Stores and reads the [documents](lockkeeper_fleet::documents) that node records refer to.
//!
//! A machine publishes its record first, and then the documents that the store lacks. Writers
//! occasionally delete the documents that no record refers to.

use futures_util::{StreamExt as _, stream};
use lockkeeper_fleet::documents::{DOCUMENTS_PER_REQUEST, DocumentId, Documents};

use super::{LockStore, document_dir::DocumentDir, error::LockStoreError};

/// etcd prepares the next batches of documents while one is visited.
const CONCURRENT_ETCD_READS: usize = 3;

impl LockStore {
    /// Returns those of up to [`DOCUMENTS_PER_REQUEST`] documents that the store has.
    pub async fn read_documents(&self, ids: &[DocumentId]) -> Result<Documents, LockStoreError> {
        match self {
            Self::Etcd(store) => store.read_documents(ids).await,
            Self::Local(store) => Ok(store.document_dir().read_all(ids)),
            Self::FleetLock(store) => store.read_documents(ids).await,
        }
    }

    /// Passes each of the documents that the store has to `visit`, without holding all in memory.
    pub async fn visit_documents(
        &self,
        ids: impl IntoIterator<Item = DocumentId>,
        mut visit: impl FnMut(DocumentId, &str),
    ) -> Result<(), LockStoreError> {
        let ids = Vec::from_iter(ids);
        let batches = ids.chunks(DOCUMENTS_PER_REQUEST);
        let reads: Vec<_> = batches.map(|batch| Box::pin(self.read_documents(batch))).collect();
        let at_once = if matches!(self, Self::Etcd(_)) { CONCURRENT_ETCD_READS } else { 1 };
        let mut reads = stream::iter(reads).buffered(at_once);
        while let Some(documents) = reads.next().await {
            for (id, text) in documents? {
                visit(id, &text);
            }
            // A hub serves the lock on the same thread.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Returns those of up to [`DOCUMENTS_PER_REQUEST`] documents that the store lacks.
    pub async fn missing_documents(
        &self,
        ids: &[DocumentId],
    ) -> Result<Vec<DocumentId>, LockStoreError> {
        match self {
            Self::Etcd(store) => store.missing_documents(ids).await,
            Self::Local(store) => Ok(ids
                .iter()
                .copied()
                .filter(|id| store.document_dir().read(*id).is_none())
                .collect()),
            Self::FleetLock(store) => store.missing_documents(ids).await,
        }
    }

    /// Stores a document that the record of `node` refers to.
    pub async fn put_document(&self, node: &str, text: &str) -> Result<(), LockStoreError> {
        match self {
            Self::Etcd(store) => store.put_document(text).await,
            Self::Local(store) => store
                .hub_client_records()
                .map_or(Ok(()), |clients| clients.put_document(store.document_dir(), text)),
            Self::FleetLock(store) => store.put_document(node, text).await,
        }
    }

    /// Copies those of the documents of `node` that the store lacks from its `own` directory.
    pub async fn publish_documents(
        &self,
        node: &str,
        ids: &[DocumentId],
        own: &DocumentDir,
    ) -> Result<(), LockStoreError> {
        for text in self.missing_documents(ids).await?.into_iter().filter_map(|id| own.read(id)) {
            self.put_document(node, &text).await?;
        }
        Ok(())
    }
}
