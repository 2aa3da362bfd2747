//! Reads the fleet for the web page. All visitors share one cached snapshot, so their number does
//! not add load on the lock store.

use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};

use jiff::Timestamp;
use lockkeeper_config::hub::HubSettings;
use lockkeeper_core::{
    lock::history::LockHistoryEntry,
    text::{DurationPrecision, format_duration},
};
use lockkeeper_fleet::{
    audit_trail::{AuditEvent, with_quarantine_changes},
    backlog::{Backlog, PendingSource},
    documents::Documents,
    fixes::FixDocuments,
    incidents::{Incident, MachineName, find_incidents},
    overview::{Fleet, FleetMachine},
    search::SearchResult,
    shared_settings::SharedSettings,
};
use lockkeeper_host::clock;
use lockkeeper_lock::{LockStore, LockStoreError};
use lockkeeper_notify as notify;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout},
};

use super::{
    query::PageQuery,
    sessions::Sessions,
    trend::{TrendChart, TrendFile},
};
use crate::handler::FleetLockRequestHandler;

/// How long a fleet snapshot is reused before the lock store is read again.
const FLEET_SNAPSHOT_TTL: Duration = Duration::from_secs(2);
/// The timeout for reading the fleet. It is shorter than Prometheus's default scrape timeout, so
/// that a scrape can report that the store is down.
const FLEET_READ_TIMEOUT: Duration = Duration::from_secs(8);

const TREND_INTERVAL: Duration = Duration::from_mins(15);

/// The fleet and its notification problems, as read from the lock store at one time.
#[derive(Debug)]
pub(super) struct FleetSnapshot {
    pub fleet: Fleet,
    pub settings: SharedSettings,
    /// The reasons why notifications cannot be delivered.
    pub problems: Vec<String>,
    /// The setting `notify.unchecked_after`.
    pub unchecked_after: Option<Duration>,
    pub trend: TrendChart,
}

impl FleetSnapshot {
    pub(super) fn incidents(&self, now: Timestamp) -> Vec<Incident<'_>> {
        find_incidents(&self.fleet, now, self.unchecked_after)
    }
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

/// Cached access to the lock store for the web page and the metrics, and the page's own state.
#[derive(Debug)]
pub struct CachedFleetReader {
    pub(super) lock: Arc<FleetLockRequestHandler>,
    pub(super) sessions: Sessions,
    trend: Mutex<TrendFile>,
    unchecked_after: Option<Duration>,
    last: Mutex<Option<(Instant, SnapshotResult)>>,
    fixes: Mutex<FixDocuments>,
}

impl CachedFleetReader {
    #[must_use]
    pub fn new(lock: Arc<FleetLockRequestHandler>, hub: &HubSettings) -> Self {
        let unchecked_after = hub.notify.policy().unchecked_after;
        let trend = TrendFile::open(hub.embedded_path.with_extension("trend.json")).into();
        Self {
            lock,
            sessions: Sessions::open(hub.embedded_path.with_extension("logins.json")),
            trend,
            unchecked_after,
            last: Mutex::default(),
            fixes: Mutex::default(),
        }
    }

    pub(super) fn store(&self) -> &LockStore {
        &self.lock.store
    }

    /// Returns the machines that match the filter and the search of `query`.
    pub(super) async fn select_machines<'a>(
        &self,
        fleet: &'a Fleet,
        query: &PageQuery,
    ) -> Result<(Vec<(&'a String, &'a FleetMachine)>, SearchResult<'a>), LockStoreError> {
        let mut machines = query.selection.select_machines(fleet);
        let Some(search) = &query.search else { return Ok((machines, SearchResult::default())) };
        let mut search = search.start();
        for _ in 0..FixDocuments::ROUNDS {
            let missing = search.missing(fleet, &machines);
            self.store().visit_documents(missing, |id, text| search.add(id, text)).await?;
        }
        let result = search.retain_matches(fleet, &mut machines);
        Ok((machines, result))
    }

    pub(super) async fn read_backlog<'a>(
        &self,
        fleet: &'a Fleet,
        machines: &[(&'a String, &'a FleetMachine)],
    ) -> Result<(Vec<PendingSource<'a>>, Vec<MachineName<'a>>), LockStoreError> {
        let mut backlog = Backlog::new(fleet, machines);
        self.store().visit_documents(backlog.missing(), |id, text| backlog.add(id, text)).await?;
        Ok(backlog.finish())
    }

    pub(super) async fn read_documents_of(
        &self,
        machine: &FleetMachine,
    ) -> Result<Documents, LockStoreError> {
        let ids: Vec<_> =
            machine.report().iter().flat_map(|report| report.documents.ids()).collect();
        Box::pin(self.store().read_documents(&ids)).await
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

    /// Makes the next request read the store again.
    pub(super) async fn forget_snapshot(&self) {
        *self.last.lock().await = None;
    }

    /// Reads the fleet now and then, so that the trend has no gaps while nobody looks at the page.
    pub(crate) async fn follow_trend(&self) -> Infallible {
        loop {
            sleep(TREND_INTERVAL).await;
            // The page and the metrics report a store that cannot be read.
            let _ = self.snapshot().await;
            self.forget_snapshot().await;
        }
    }

    async fn read_snapshot(&self) -> Result<FleetSnapshot, LockStoreError> {
        let problems = notify::delivery_problems(self.store(), self.lock.outbox.as_deref()).await?;
        let (mut fleet, mut fixes) = (self.store().read_fleet().await?, self.fixes.lock().await);
        self.lock.complete_fleet(&mut fleet).await;
        for round in 0..FixDocuments::ROUNDS {
            let missing = fixes.missing(&fleet);
            if missing.is_empty() {
                break;
            }
            if round == 0 {
                fixes.forget_unused(&fleet);
            }
            self.store().visit_documents(missing, |id, text| fixes.add(id, text)).await?;
        }
        fixes.mark_lagging_machines(&mut fleet);
        let trend = self.trend.lock().await.record(&fleet, clock::wall_clock_now());
        let settings = self.store().shared_settings(None).await?;
        Ok(FleetSnapshot {
            fleet,
            settings,
            problems,
            unchecked_after: self.unchecked_after,
            trend,
        })
    }

    /// Returns the lock history of one machine, oldest first.
    pub(super) async fn history_of_machine(
        &self,
        fleet: &Fleet,
        node: &str,
    ) -> Result<Vec<(String, LockHistoryEntry)>, LockStoreError> {
        let mut groups: BTreeSet<_> =
            fleet.machines.get(node).map_or_default(|machine| machine.groups().iter().collect());
        if groups.is_empty() {
            groups.extend(fleet.groups.keys());
        }
        let mut history = Vec::new();
        for group in groups {
            let entries = Box::pin(self.store().node_history(group, node)).await?;
            history.extend(entries.into_iter().map(|entry| (group.clone(), entry)));
        }
        history.sort_by_key(|(_, entry)| entry.at);
        Ok(history)
    }

    /// Returns the events of the fleet, newest first, without the machines' ordinary turns.
    pub(super) async fn history_of_fleet(
        &self,
        fleet: &Fleet,
    ) -> Result<Vec<AuditEvent>, LockStoreError> {
        let mut events = Vec::new();
        for group in fleet.groups.keys() {
            let entries = Box::pin(self.store().group_history(group)).await?;
            let all = entries.iter().map(|entry| AuditEvent::from_lock(group, entry));
            events.extend(all.filter(|event| !event.is_routine));
        }
        Ok(with_quarantine_changes(events, &fleet.quarantine.entries, &fleet.quarantine.lifted))
    }
}
