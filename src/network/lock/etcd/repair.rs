//! Finds out what `doctor` must know to spell a repair of etcd.

use etcd_client::GetOptions;

use super::{EtcdStore, client::EtcdCallRetrySafety, failure::EtcdFailureKind};

impl EtcdStore {
    /// Returns whether etcd has users, and this client is not its root.
    ///
    /// Only root may ask for a hash, and that of a future revision costs nothing. Requests about users would not
    /// do, because etcd 3.4 lets everybody make them while it has an alarm.
    pub async fn is_without_root(&self) -> bool {
        let hash = |mut client: etcd_client::Client| async move { client.hash_kv(i64::MAX).await };
        let answer = self.pool.call_with_failover(EtcdCallRetrySafety::Read, hash).await;
        answer.is_err_and(|failure| failure.kind == EtcdFailureKind::Unauthorized)
    }

    /// Returns the current revision, if the one before it has not been compacted.
    pub async fn revision_to_compact(&self) -> Option<i64> {
        let (key, count) = (self.keys.groups_prefix(), GetOptions::new().with_count_only());
        let revision =
            self.pool.get_key_range(&key, count.clone()).await.ok()?.header()?.revision();
        self.pool
            .get_key_range(&key, count.with_revision(revision - 1))
            .await
            .ok()
            .map(|_| revision)
    }
}
