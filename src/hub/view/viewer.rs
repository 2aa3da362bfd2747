//! Reads the fleet for visitors: once for all of them, however many there are.

use std::{cmp::Reverse, collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use lockkeeper_core::{fleet::overview::Fleet, lock::history::Entry};
use lockkeeper_lock::{SlotStore, StoreError};
use lockkeeper_notify as notify;
use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};

/// A reading is shown for this long.
const FRESH: Duration = Duration::from_secs(2);
/// Shorter than a scrape's default timeout, so that Prometheus learns that the store is down.
const PATIENCE: Duration = Duration::from_secs(8);

/// One reading.
#[derive(Debug)]
pub(super) struct Seen {
    pub fleet: Fleet,
    /// Why messages do not arrive.
    pub problems: Vec<String>,
}

/// Why there is no reading.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Store(Arc<StoreError>),
    #[error("no answer within {PATIENCE:?}")]
    Timeout,
}

type Reading = Result<Arc<Seen>, ReadError>;

/// The read-only side of the store.
#[derive(Debug)]
pub struct Viewer {
    store: SlotStore,
    outbox: Option<PathBuf>,
    last: Mutex<Option<(Instant, Reading)>>,
}

impl Viewer {
    /// `outbox` is the hub's own, if it sends messages.
    #[must_use]
    pub fn new(store: SlotStore, outbox: Option<PathBuf>) -> Self {
        Self { store, outbox, last: Mutex::default() }
    }

    pub(super) async fn seen(&self) -> Reading {
        let mut last = self.last.lock().await;
        if let Some((_, reading)) = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH) {
            return reading.clone();
        }
        // Never two fleets in memory.
        *last = None;
        let reading = match timeout(PATIENCE, Box::pin(self.read())).await {
            Ok(read) => read.map(Arc::new).map_err(|error| ReadError::Store(Arc::new(error))),
            Err(_) => Err(ReadError::Timeout),
        };
        last.insert((Instant::now(), reading)).1.clone()
    }

    async fn read(&self) -> Result<Seen, StoreError> {
        let problems = notify::problems(&self.store, self.outbox.as_deref()).await?;
        Ok(Seen { fleet: self.store.fleet().await?, problems })
    }

    /// What happened to a machine, with the group of each entry, the newest first.
    pub(super) async fn history(
        &self,
        fleet: &Fleet,
        node: &str,
    ) -> Result<Vec<(String, Entry)>, StoreError> {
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
            let entries = Box::pin(self.store.history_of(group, node)).await?;
            history.extend(entries.into_iter().rev().map(|entry| (group.clone(), entry)));
        }
        history.sort_by_key(|(_, entry)| Reverse(entry.at));
        Ok(history)
    }
}
