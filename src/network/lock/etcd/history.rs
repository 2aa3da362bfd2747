//! Stores the history of semaphore changes in etcd, under leases that expire after 30 days.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use etcd_client::KeyValue;
use lockkeeper_core::lock::history::LockHistoryEntry;
use tokio::time::Instant;

use super::{client::EtcdEndpointPool, failure::EtcdFailure};

/// How long entries of the lock history are kept.
const HISTORY_RETENTION: Duration = Duration::from_hours(30 * 24);
/// How long one lease is reused for new history entries. Sharing a lease saves one request per
/// change.
const LEASE_REUSE_PERIOD: Duration = Duration::from_hours(24);

/// The etcd lease that this process attaches to its history entries.
#[derive(Debug, Default)]
pub(super) struct HistoryLease(Mutex<Option<(i64, Instant)>>);

impl HistoryLease {
    /// Returns the lease for new history entries, granting a new one if necessary.
    pub(super) async fn get_or_grant(&self, pool: &EtcdEndpointPool) -> Result<i64, EtcdFailure> {
        let cached = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((lease, _)) = cached.filter(|(_, since)| since.elapsed() < LEASE_REUSE_PERIOD) {
            return Ok(lease);
        }
        let lease = pool.grant_lease(HISTORY_RETENTION).await?;
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((lease, Instant::now()));
        Ok(lease)
    }

    /// Drops the cached lease after etcd has lost it, for example in a restore from backup.
    pub(super) fn invalidate(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

/// Parses a stored history entry. Logs a warning and returns `None` if the format is unknown.
pub(super) fn parse_history_entry(kv: &KeyValue) -> Option<LockHistoryEntry> {
    let read = serde_json::from_slice(kv.value());
    if let Err(error) = &read {
        let key = String::from_utf8_lossy(kv.key());
        tracing::warn!(%key, %error, "skipping a lock history entry that cannot be parsed");
    }
    read.ok()
}

/// Returns whether a history entry is recent enough to be shown. The lease is only for cleanup,
/// because etcd restarts its TTL at every leader change.
pub(super) fn is_within_history_retention(entry: &LockHistoryEntry, now: jiff::Timestamp) -> bool {
    now.duration_since(entry.at)
        <= jiff::SignedDuration::try_from(HISTORY_RETENTION).unwrap_or_default()
}
