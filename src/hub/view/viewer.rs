//! Reads the fleet for the web page. All visitors share one cached snapshot, so their number does
//! not add load on the lock store.

use std::{cmp::Reverse, collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use lockkeeper_core::{
    fleet::overview::Fleet,
    lock::history::LockHistoryEntry,
    text::{DurationPrecision, format_duration},
};
use lockkeeper_lock::{LockStoreError, SlotStore};
use lockkeeper_notify as notify;
use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};

/// How long a fleet snapshot is reused before the lock store is read again.
const FLEET_SNAPSHOT_TTL: Duration = Duration::from_secs(2);
/// The timeout for reading the fleet. It is shorter than Prometheus's default scrape timeout, so
/// that a scrape can report that the store is down.
const FLEET_READ_TIMEOUT: Duration = Duration::from_secs(8);

/// The fleet and its notification problems, as read from the lock store at one time.
#[derive(Debug)]
pub(super) struct FleetSnapshot {
    pub fleet: Fleet,
    /// The reasons why notifications cannot be delivered.
    pub problems: Vec<String>,
}

/// Why the fleet could not be read from the lock store.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum FleetReadError {
    #[error(transparent)]
    Store(Arc<LockStoreError>),
    #[error("no response within {}", format_duration(FLEET_READ_TIMEOUT, DurationPrecision::Exact))]
    Timeout,
}

type SnapshotResult = Result<Arc<FleetSnapshot>, FleetReadError>;

/// Read-only, cached access to the lock store for the web page and the metrics.
#[derive(Debug)]
pub struct CachedFleetReader {
    store: SlotStore,
    outbox: Option<PathBuf>,
    last: Mutex<Option<(Instant, SnapshotResult)>>,
}

impl CachedFleetReader {
    /// Creates a viewer. `outbox` is the path of the hub's outbox file, if the hub sends
    /// notifications.
    #[must_use]
    pub fn new(store: SlotStore, outbox: Option<PathBuf>) -> Self {
        Self { store, outbox, last: Mutex::default() }
    }

    pub(super) async fn snapshot(&self) -> SnapshotResult {
        let mut last = self.last.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(at, _)| at.elapsed() < FLEET_SNAPSHOT_TTL)
        {
            return result.clone();
        }
        // Drop the old snapshot first, so that two fleets are never in memory at once.
        *last = None;
        let result = match timeout(FLEET_READ_TIMEOUT, Box::pin(self.read_snapshot())).await {
            Ok(read) => read.map(Arc::new).map_err(|error| FleetReadError::Store(Arc::new(error))),
            Err(_) => Err(FleetReadError::Timeout),
        };
        last.insert((Instant::now(), result)).1.clone()
    }

    async fn read_snapshot(&self) -> Result<FleetSnapshot, LockStoreError> {
        let problems = notify::delivery_problems(&self.store, self.outbox.as_deref()).await?;
        Ok(FleetSnapshot { fleet: self.store.read_fleet().await?, problems })
    }

    /// Returns the lock history entries of one machine with their group names, newest first.
    pub(super) async fn lock_history_of_node(
        &self,
        fleet: &Fleet,
        node: &str,
    ) -> Result<Vec<(String, LockHistoryEntry)>, LockStoreError> {
        let mut groups: BTreeSet<_> = fleet
            .machines
            .get(node)
            .map(|machine| machine.groups().iter().collect())
            .unwrap_or_default();
        if groups.is_empty() {
            groups.extend(fleet.groups.keys());
        }
        let mut history = Vec::new();
        for group in groups {
            let entries = Box::pin(self.store.node_history(group, node)).await?;
            history.extend(entries.into_iter().rev().map(|entry| (group.clone(), entry)));
        }
        history.sort_by_key(|(_, entry)| Reverse(entry.at));
        Ok(history)
    }
}
