//! The etcd v3 backend of [`crate::LockStore`], which documents the methods that both types share.
//!
//! Each group's semaphore is one value without a lease, so that it survives the holder's reboot.
//! Waiters queue with leased tickets. Every change is one transaction, guarded by the revisions
//! that were read.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::RandomState,
    sync::{Arc, OnceLock, atomic::AtomicUsize},
    time::Duration,
};

use etcd_client::{GetOptions, GetResponse, SortOrder, SortTarget, TxnOp, TxnResponse};
use lockkeeper_core::lock::{
    change::SemaphoreChange,
    semaphore::{GroupSemaphore, GroupViews, LockGroupView, SemaphoreRefusal},
};
use lockkeeper_fleet::record::RelayedRecord;
use lockkeeper_host::clock;

pub use self::{
    access::EtcdConnectionSettings,
    access_error::{CredentialFileProblem, EtcdConnectionSetupError},
    quorum::QuorumError,
};
use self::{
    admitted::AcquiredSemaphoreCache,
    backoff::Backoff,
    client::EtcdEndpointPool,
    failure::{EtcdFailure, EtcdFailureKind},
    halt_leases::TimedHaltLeaseIds,
    heartbeat::HeartbeatHandle,
    history::HistoryLease,
    keys::KeyLayout,
    snapshot::parse_semaphore,
    txn::{key_unchanged_guard, leased_put, read_results, response_revision},
    value::{SemaphoreSnapshot, encode_json_value},
};
use super::{
    error::{LockStoreError, too_many_conflicts},
    stored::{EditedSemaphore, FencingToken, release_claim},
};

mod access;
mod access_error;
mod admitted;
mod backoff;
mod certificates;
mod changes;
mod client;
mod client_records;
mod depart;
mod documents;
pub mod election;
mod expiry;
mod failure;
pub mod feed;
mod fleet;
pub mod foreign;
mod halt_leases;
mod heartbeat;
mod history;
mod in_doubt;
mod keys;
mod location;
mod member_status;
mod members;
mod missing_nodes;
mod overview;
mod poll;
mod predecessor;
mod quorum;
pub mod recovery;
mod repair;
mod route;
mod snapshot;
mod tls;
mod txn;
mod unlisted;
mod value;
mod values;
mod wait;
mod watch;

/// How often a write is attempted while other clients change the same value. Each conflict means
/// that another client has made progress.
const MAX_CONFLICT_ROUNDS: u32 = 100;
/// How often a write with an unknown outcome is retried before the error is returned to the caller.
const MAX_UNKNOWN_OUTCOME_RETRIES: u32 = 3;

/// Keys per range request, for values of a few hundred bytes.
const KEYS_PER_RANGE_REQUEST: i64 = 2000;
/// Keys per range request for node records, which have up to a few kilobytes each.
const NODE_RECORD_PAGE_SIZE: i64 = 250;
/// Lock groups per transaction. etcd allows at most 128 operations in one transaction.
const MAX_GROUPS_PER_TXN: usize = 32;

/// The records of hubs' clients, from the last reading. It is empty if that has failed.
#[derive(Debug, Default)]
struct RecordCache {
    hasher: RandomState,
    /// By key, each with the hash of its value. A revision would not do: it repeats after etcd is restored.
    records: tokio::sync::Mutex<BTreeMap<Vec<u8>, (u64, RelayedRecord)>>,
}

/// A lock store that keeps the fleet's semaphores in etcd.
#[derive(Clone, Debug)]
pub struct EtcdStore {
    pool: EtcdEndpointPool,
    keys: KeyLayout,
    /// A waiter that does not renew its ticket for this long is removed from the queue.
    ticket_ttl: Duration,
    /// A node whose agent sends no heartbeat for this long no longer counts as alive.
    heartbeat_ttl: Duration,
    quarantine: u32,
    heartbeat: Arc<HeartbeatHandle>,
    history_lease: Arc<HistoryLease>,
    unconfirmed_admissions: Arc<in_doubt::UnconfirmedAdmissions>,
    admission_cache: Arc<AcquiredSemaphoreCache>,
    /// How many records of new clients may be stored before they are counted again.
    room_for_clients: Arc<AtomicUsize>,
    record_cache: Option<Arc<RecordCache>>,
}

/// The result of one attempt to change semaphores with a guarded transaction.
enum SemaphoreEditOutcome {
    Written,
    /// The edit changed nothing, so no write was sent.
    Unchanged,
    /// A concurrent write or an expired lease made the transaction fail.
    Conflict,
}

/// A settle time or timed halt that starts with a semaphore change. An etcd lease measures it.
#[derive(Clone, Copy)]
enum SettleOrHaltTimer {
    Settle(Duration),
    Halt(Duration),
}

impl EtcdStore {
    /// Creates a store whose etcd keys start with `prefix`. Does not connect yet.
    #[must_use]
    pub fn new(access: &EtcdConnectionSettings, prefix: &str) -> Self {
        Self {
            pool: EtcdEndpointPool::new(access),
            keys: KeyLayout::new(prefix),
            ticket_ttl: Duration::from_secs(30),
            heartbeat_ttl: Duration::from_secs(60),
            quarantine: 0,
            heartbeat: Arc::default(),
            history_lease: Arc::default(),
            unconfirmed_admissions: Arc::default(),
            admission_cache: Arc::default(),
            room_for_clients: Arc::default(),
            record_cache: None,
        }
    }

    /// Keeps the records of hubs' clients in memory, so that a reading parses only those that have
    /// changed. Parsing all takes half the time of a page.
    #[must_use]
    pub fn with_record_cache(mut self) -> Self {
        self.record_cache = Some(Arc::default());
        self
    }

    /// Sets how long a waiter's ticket survives without renewal. etcd grants no lease shorter than
    /// about two seconds.
    #[must_use]
    pub fn with_ticket_ttl(mut self, ttl: Duration) -> Self {
        self.ticket_ttl = ttl;
        self
    }

    /// Sets how long a node counts as alive after its last heartbeat.
    #[must_use]
    pub fn with_heartbeat_ttl(mut self, ttl: Duration) -> Self {
        self.heartbeat_ttl = ttl;
        self
    }

    /// Lets waiters ignore up to `max_overdue` overdue slot holders (see `GroupSemaphore::admit`).
    #[must_use]
    pub(crate) fn with_max_ignored_overdue(mut self, max_overdue: u32) -> Self {
        self.quarantine = max_overdue;
        self
    }

    pub(super) async fn leave_queues(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<FencingToken>, LockStoreError> {
        for _ in 0..=MAX_UNKNOWN_OUTCOME_RETRIES {
            let reads = groups
                .iter()
                .map(|group| TxnOp::get(self.keys.queue_ticket_key(group, node), None));
            let gets = self.run_read_ops(reads.collect()).await?;
            let found = groups.iter().zip(&gets);
            let places = found.filter_map(|(group, get)| {
                let place = predecessor::parse_queued_ticket(&self.keys, group, get.kvs().first()?);
                (place.ticket.nonce == nonce).then_some((group, place.mod_revision))
            });
            let (mut guards, mut deletes) = (Vec::new(), Vec::new());
            for (group, changed) in places {
                let key = self.keys.queue_ticket_key(group, node);
                guards.push(key_unchanged_guard(key.as_str(), changed));
                deletes.push(TxnOp::delete(key, None));
            }
            if deletes.is_empty() {
                let held = self.tokens_by_group(groups, node, nonce).await?;
                return Ok(held.into_values().flatten().max());
            }
            match self.pool.write_if(guards, deletes).await {
                // Read again after success, conflict or an unknown outcome: meanwhile the ticket
                // may have expired, been renewed or been admitted.
                Ok(_) | Err(EtcdFailure { kind: EtcdFailureKind::OutcomeUnknown, .. }) => {}
                Err(failure) => return Err(failure.into()),
            }
        }
        Err(LockStoreError::Unreachable {
            message: format!(
                "cannot remove the queue tickets of {node}: too many conflicting or unconfirmed writes"
            ),
        })
    }

    pub(super) async fn held_token(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<FencingToken>, LockStoreError> {
        let tokens = self.tokens_by_group(groups, node, nonce).await?;
        let all: Option<Vec<FencingToken>> = tokens.into_values().collect();
        Ok(all.and_then(|tokens| tokens.into_iter().max()))
    }

    /// Returns the node's fencing token for each group, or `None` for groups in which it holds no
    /// slot.
    async fn tokens_by_group(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<BTreeMap<String, Option<FencingToken>>, LockStoreError> {
        let reads = groups.iter().flat_map(|group| {
            [self.keys.semaphore_key(group), self.keys.slot_holder_key(group, node)]
                .map(|key| TxnOp::get(key, None))
        });
        let gets = self.run_read_ops(reads.collect()).await?;
        let each = groups.iter().zip(gets.as_chunks::<2>().0);
        each.map(|(group, gets)| {
            let (slots, revision) = parse_semaphore(&self.keys.semaphore_key(group), &gets[0])?;
            let token = gets[1].kvs().first().map_or(revision, etcd_client::KeyValue::mod_revision);
            Ok((group.clone(), slots.is_held_by(node, nonce).then_some(token)))
        })
        .collect()
    }

    pub(super) async fn release_slots(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
        settle: Duration,
    ) -> Result<(), LockStoreError> {
        let remove = |slots: &GroupSemaphore| Ok(release_claim(slots, node, nonce));
        let timer = Some(SettleOrHaltTimer::Settle(settle));
        if let Some(snapshot) =
            self.admission_cache.take_if_held_by_node(&self.keys, groups, node, nonce)
        {
            // Fast path: the semaphores are often unchanged since our admission. On any failure,
            // fall back to reading them first.
            let result = self.try_edit_semaphores(&snapshot, remove, timer).await;
            if result.is_ok_and(|outcome| matches!(outcome, SemaphoreEditOutcome::Written)) {
                return Ok(());
            }
        }
        self.edit_semaphores(groups, remove, timer).await
    }

    pub(super) async fn view_groups(
        &self,
        groups: &[String],
    ) -> Result<GroupViews, LockStoreError> {
        let (mut views, mut revision) = (GroupViews::new(), 0);
        for batch in groups.chunks(MAX_GROUPS_PER_TXN) {
            views.extend(self.view_group_batch(batch, &mut revision).await?);
        }
        Ok(views)
    }

    /// Reads a batch of groups at `revision`. If `revision` is 0, reads the current state and sets
    /// `revision` accordingly.
    async fn view_group_batch(
        &self,
        groups: &[String],
        revision: &mut i64,
    ) -> Result<GroupViews, LockStoreError> {
        let at_revision = GetOptions::new().with_revision(*revision);
        let in_order =
            at_revision.clone().with_prefix().with_sort(SortTarget::Create, SortOrder::Ascend);
        let reads: Vec<_> = groups
            .iter()
            .flat_map(|group| {
                [
                    TxnOp::get(self.keys.semaphore_key(group), Some(at_revision.clone())),
                    TxnOp::get(self.keys.settle_time_key(group), Some(at_revision.clone())),
                    TimedHaltLeaseIds::read_halt_keys_op(&self.keys, group, at_revision.clone()),
                    TxnOp::get(self.keys.queue_prefix(group), Some(in_order.clone())),
                ]
            })
            .collect();
        let response = self.pool.read(reads).await?;
        if *revision == 0 {
            *revision = response_revision(&response);
        }
        let gets = read_results(&response);
        if gets.len() != 4 * groups.len() {
            return Err(snapshot::incomplete_response_error(&self.keys.groups_prefix()));
        }
        let each = groups.iter().zip(gets.as_chunks::<4>().0);
        each.map(|(group, gets)| {
            let (slots, _) = parse_semaphore(&self.keys.semaphore_key(group), &gets[0])?;
            let ticket = |kv| predecessor::parse_ticket(&self.keys, group, kv);
            let mut halt_leases = TimedHaltLeaseIds::default();
            halt_leases.add_from_response(&gets[2]);
            let view = LockGroupView {
                slots: halt_leases.without_expired_halts(&self.keys, group, &slots),
                queue: gets[3].kvs().iter().map(ticket).collect(),
                settling: !gets[1].kvs().is_empty(),
            };
            Ok((group.clone(), view))
        })
        .collect()
    }

    pub(super) async fn group_names(&self) -> Result<Vec<String>, LockStoreError> {
        let prefix = self.keys.groups_prefix();
        // '0' is the byte after '/', so this is the first key past the directory.
        let range_end = |dir: &str| format!("{}0", dir.trim_end_matches('/'));
        let names = GetOptions::new()
            .with_keys_only()
            .with_range(range_end(&prefix))
            .with_limit(KEYS_PER_RANGE_REQUEST);
        let (mut groups, mut from) = (BTreeSet::new(), prefix.clone());
        loop {
            let page = self.pool.get_key_range(&from, names.clone()).await?;
            for key in page.kvs().iter().map(|kv| String::from_utf8_lossy(kv.key())) {
                let group = self.keys.group_from_key(&key);
                // The next page skips the rest of this group, which is mostly history.
                from = group.map_or_else(
                    || format!("{key}\0"),
                    |group| range_end(&format!("{prefix}{group}")),
                );
                groups.extend(group.map(str::to_owned));
            }
            if !page.more() {
                return Ok(groups.into_iter().collect());
            }
        }
    }

    pub(super) async fn apply_semaphore_change(
        &self,
        group: &str,
        change: &SemaphoreChange,
    ) -> Result<LockGroupView, LockStoreError> {
        let groups = [group.to_owned()];
        let first = OnceLock::new();
        let edit = |slots: &GroupSemaphore| {
            let next = change.apply_on_retry(first.get_or_init(|| slots.clone()), slots)?;
            Ok((next != *slots)
                .then(|| (next, change.history_entry(slots, clock::wall_clock_now()))))
        };
        let timer = change
            .halt_duration_secs()
            .map(|secs| SettleOrHaltTimer::Halt(Duration::from_secs(secs)));
        self.edit_semaphores(&groups, edit, timer).await?;
        self.view_groups(&groups)
            .await?
            .remove(group)
            .ok_or_else(|| snapshot::incomplete_response_error(group))
    }

    /// Applies `edit` to the semaphores of `groups` in one transaction, and starts `timer` in each
    /// changed group. Writes nothing if `edit` changes nothing.
    ///
    /// After a conflict or an unknown outcome, the values are read and edited again, so `edit` must
    /// be idempotent.
    async fn edit_semaphores(
        &self,
        groups: &[String],
        edit: impl Fn(&GroupSemaphore) -> Result<Option<EditedSemaphore>, SemaphoreRefusal>,
        timer: Option<SettleOrHaltTimer>,
    ) -> Result<(), LockStoreError> {
        let mut backoff = Backoff::for_conflicts();
        let mut retries = 0;
        for _ in 0..MAX_CONFLICT_ROUNDS {
            let snapshot = self.read_semaphores(groups).await?;
            match self.try_edit_semaphores(&snapshot, &edit, timer).await {
                Ok(SemaphoreEditOutcome::Written | SemaphoreEditOutcome::Unchanged) => {
                    return Ok(());
                }
                Ok(SemaphoreEditOutcome::Conflict) => backoff.sleep_and_double().await,
                Err(LockStoreError::Unreachable { .. })
                    if retries < MAX_UNKNOWN_OUTCOME_RETRIES =>
                {
                    retries += 1;
                }
                Err(error) => return Err(error),
            }
        }
        Err(too_many_conflicts(&format!("update the lock of {}", groups.join(", "))))
    }

    /// Applies `edit` to `snapshot` and writes the result, unless the edit changes nothing or the
    /// stored semaphores have changed since the snapshot.
    async fn try_edit_semaphores(
        &self,
        snapshot: &SemaphoreSnapshot,
        edit: impl Fn(&GroupSemaphore) -> Result<Option<EditedSemaphore>, SemaphoreRefusal>,
        timer: Option<SettleOrHaltTimer>,
    ) -> Result<SemaphoreEditOutcome, LockStoreError> {
        let mut edits = BTreeMap::new();
        for (group, (slots, _)) in &snapshot.groups {
            if let Some(edited) = edit(slots)? {
                edits.insert(group.clone(), edited);
            }
        }
        if edits.is_empty() {
            return Ok(SemaphoreEditOutcome::Unchanged);
        }
        match self.compare_and_swap_semaphores(snapshot, &edits, timer).await {
            Ok(response) if response.succeeded() => Ok(SemaphoreEditOutcome::Written),
            Ok(_) => Ok(SemaphoreEditOutcome::Conflict),
            Err(EtcdFailure { kind: EtcdFailureKind::LeaseGone, .. }) => {
                self.history_lease.invalidate();
                Ok(SemaphoreEditOutcome::Conflict)
            }
            Err(failure) => Err(failure.into()),
        }
    }

    async fn read_semaphores(
        &self,
        groups: &[String],
    ) -> Result<SemaphoreSnapshot, LockStoreError> {
        let reads: Vec<_> = groups
            .iter()
            .flat_map(|group| {
                [
                    TxnOp::get(self.keys.semaphore_key(group), None),
                    TimedHaltLeaseIds::read_halt_keys_op(&self.keys, group, GetOptions::new()),
                ]
            })
            .collect();
        let response = self.pool.read(reads).await?;
        let gets = read_results(&response);
        let mut halt_leases = TimedHaltLeaseIds::default();
        let read = groups.iter().zip(gets.as_chunks::<2>().0).map(|(group, gets)| {
            let (slots, revision) = parse_semaphore(&self.keys.semaphore_key(group), &gets[0])?;
            halt_leases.add_from_response(&gets[1]);
            Ok((
                group.clone(),
                (halt_leases.without_expired_halts(&self.keys, group, &slots), revision),
            ))
        });
        Ok(SemaphoreSnapshot {
            revision: response_revision(&response),
            groups: read.collect::<Result<_, LockStoreError>>()?,
            halt_leases,
            extra_guards: Vec::new(),
        })
    }

    /// Writes the edited semaphores with their holder keys and history entries, in one transaction
    /// that fails if they have changed since `snapshot`.
    async fn compare_and_swap_semaphores(
        &self,
        snapshot: &SemaphoreSnapshot,
        edits: &BTreeMap<String, EditedSemaphore>,
        timer: Option<SettleOrHaltTimer>,
    ) -> Result<TxnResponse, EtcdFailure> {
        let history = self.history_lease.get_or_grant(&self.pool).await?;
        let (settle, halt) = match timer {
            Some(SettleOrHaltTimer::Settle(duration)) if !duration.is_zero() => {
                (Some(self.pool.grant_lease(duration).await?), None)
            }
            Some(SettleOrHaltTimer::Halt(duration)) if !duration.is_zero() => {
                (None, Some(self.pool.grant_lease(duration).await?))
            }
            Some(_) | None => (None, None),
        };
        let (mut unchanged, mut ops) = (snapshot.extra_guards.clone(), Vec::new());
        for (group, (next, entry)) in edits {
            let Some((slots, revision)) = snapshot.groups.get(group) else { continue };
            let key = self.keys.semaphore_key(group);
            unchanged.push(key_unchanged_guard(key.as_str(), *revision));
            ops.push(TxnOp::put(key, encode_json_value(next)?, None));
            let entry_key = self.keys.history_entry_key(group, snapshot.revision);
            ops.push(leased_put(entry_key, encode_json_value(entry)?, history));
            let gone = slots.holders.iter().filter(|h| next.holder(&h.node).is_none());
            ops.extend(
                gone.map(|h| TxnOp::delete(self.keys.slot_holder_key(group, &h.node), None)),
            );
            let new = next.holders.iter().filter(|h| slots.holder(&h.node).is_none());
            ops.extend(new.map(|h| {
                TxnOp::put(self.keys.slot_holder_key(group, &h.node), h.nonce.as_str(), None)
            }));
            ops.extend(snapshot.halt_leases.write_halt_keys_ops(
                &self.keys,
                group,
                (slots, next),
                halt,
            ));
            ops.extend(settle.map(|lease| leased_put(self.keys.settle_time_key(group), "", lease)));
        }
        self.pool.write_if(unchanged, ops).await
    }

    async fn run_read_ops(&self, ops: Vec<TxnOp>) -> Result<Vec<GetResponse>, LockStoreError> {
        let expected = ops.len();
        let responses = read_results(&self.pool.read(ops).await?);
        if responses.len() == expected {
            Ok(responses)
        } else {
            Err(snapshot::incomplete_response_error(&self.keys.groups_prefix()))
        }
    }
}
