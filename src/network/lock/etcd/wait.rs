//! Acquires lock slots in etcd: joins the queues, waits on a watch, and takes a slot in every group
//! at once.
//!
//! The admission transaction provides safety, and the queue provides fairness. Tickets are ordered
//! by create revision, so the head of a queue stays the head for as long as its ticket exists.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use etcd_client::{Compare, CompareOp, Txn, TxnOp, TxnResponse};
use lockkeeper_core::lock::{
    history::{LockHistoryAction, LockHistoryEntry},
    semaphore::{GroupSemaphore, GroupViews, LockQueueTicket, LockSlotHolder},
    turn::{LockQueueSnapshot, LockWaiterAction, LockWaiterParams, LockWatchTarget},
};
use lockkeeper_host::clock;
use tokio::time::{Instant, sleep_until};

use super::{
    EtcdStore,
    backoff::Backoff,
    client::EtcdCallRetrySafety,
    failure::{EtcdFailure, EtcdFailureKind},
    keys::KeyRange,
    predecessor::PredecessorQuery,
    snapshot::{self, QueueSnapshotQuery},
    txn::{key_absent_guard, key_unchanged_guard, leased_put, response_revision},
    value::encode_json_value,
    watch::{KeyWatch, WatchEvent},
};
use crate::{
    error::LockStoreError,
    stored::{FencingToken, with_admission_time},
};

/// A waiter reads the lock again after this long, even if its watch reports no change.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// The state of one claim while it waits in the queues for its lock slots.
struct SlotWaiter<'a, F> {
    store: &'a EtcdStore,
    groups: &'a [String],
    claim: &'a LockSlotHolder,
    since: Instant,
    on_update: F,
    last_reported: Option<GroupViews>,
    lease: Option<i64>,
    /// A write of our tickets had an unknown outcome, so it may still commit under our lease.
    tickets_unconfirmed: bool,
    renew_at: Instant,
    /// The create revision of our tickets, if known.
    create_revision: Option<i64>,
    /// How to find our predecessor in each group's queue, where that is already known.
    predecessor_queries: BTreeMap<String, PredecessorQuery>,
}

impl EtcdStore {
    pub(crate) async fn acquire<F>(
        &self,
        groups: &[String],
        claim: &LockSlotHolder,
        on_update: F,
    ) -> Result<FencingToken, LockStoreError>
    where
        F: Fn(Result<GroupViews, LockStoreError>),
    {
        let now = Instant::now();
        let mut waiter = SlotWaiter {
            store: self,
            groups,
            claim,
            since: now,
            on_update,
            last_reported: None,
            lease: None,
            tickets_unconfirmed: false,
            renew_at: now,
            create_revision: None,
            predecessor_queries: BTreeMap::new(),
        };
        let mut backoff = Backoff::for_outages();
        loop {
            match waiter.run_until_admitted(&mut backoff).await {
                Err(error @ LockStoreError::Unreachable { .. }) => {
                    waiter.last_reported = None;
                    (waiter.on_update)(Err(error));
                    backoff.sleep_and_double().await;
                }
                done => return done,
            }
        }
    }
}

impl<'a, F: Fn(Result<GroupViews, LockStoreError>)> SlotWaiter<'a, F> {
    /// Drives the claim from its current state until it holds the slots or the store fails.
    async fn run_until_admitted(
        &mut self,
        backoff: &mut Backoff,
    ) -> Result<FencingToken, LockStoreError> {
        let keys = &self.store.keys;
        let mut conflict = Backoff::for_conflicts();
        let mut watch: Option<KeyWatch> = None;
        // A new claim is usually unknown to etcd, so join the queues without reading first.
        let mut snapshot = match self.lease {
            None => self.enqueue(self.holds_no_slot_guards()).await?,
            Some(_) => self.read_snapshot().await?,
        };
        loop {
            backoff.reset();
            self.report_group_views_if_changed(&snapshot);
            snapshot = match snapshot.next_action(self.waiter_params()) {
                LockWaiterAction::Held(token) => return self.leave_queues().await.map(|()| token),
                LockWaiterAction::Refused(refusal) => {
                    self.leave_queues().await?;
                    return Err(refusal.into());
                }
                LockWaiterAction::ReleasePartial => {
                    let (node, nonce) = (&self.claim.node, &self.claim.nonce);
                    self.store.release_slots(self.groups, node, nonce, Duration::ZERO).await?;
                    self.read_snapshot().await?
                }
                LockWaiterAction::Requeue => {
                    self.leave_queues().await?;
                    self.read_snapshot().await?
                }
                LockWaiterAction::JoinQueue => self.enqueue(Vec::new()).await?,
                LockWaiterAction::AdoptTickets => self.adopt_tickets(&snapshot).await?,
                LockWaiterAction::TryAcquire(next) => {
                    match self.try_admit(&snapshot, next).await? {
                        Ok(token) => return Ok(token),
                        Err(lost) => {
                            conflict.sleep_and_double().await;
                            lost
                        }
                    }
                }
                LockWaiterAction::Wait(on) => {
                    let ranges: BTreeSet<KeyRange> =
                        on.iter().map(|awaited| keys.watch_range(awaited)).collect();
                    self.wait_for_change(&mut watch, &ranges, snapshot).await?
                }
            };
        }
    }

    fn waiter_params(&self) -> LockWaiterParams<'_> {
        LockWaiterParams { claim: self.claim, lease: self.lease, quarantine: self.store.quarantine }
    }

    /// Returns the guards for joining the queues without a prior read: the node must not hold a
    /// slot yet.
    fn holds_no_slot_guards(&self) -> Vec<Compare> {
        let holder = |group: &String| {
            key_absent_guard(self.store.keys.slot_holder_key(group, &self.claim.node))
        };
        self.groups.iter().map(holder).collect()
    }

    /// Appends our tickets to the queues and returns a fresh snapshot. Only reads if a ticket
    /// already exists or one of `extra_guards` fails.
    async fn enqueue(
        &mut self,
        extra_guards: Vec<Compare>,
    ) -> Result<LockQueueSnapshot, LockStoreError> {
        self.revoke_unconfirmed_tickets().await?;
        self.reset_queue_positions();
        let store = self.store;
        // Request the history lease now, so that it is ready when our turn comes.
        let (history, lease) =
            tokio::join!(store.history_lease.get_or_grant(&store.pool), self.get_or_grant_lease());
        history?;
        let lease = lease?;
        let tickets: Vec<String> = self.ticket_keys().collect();
        let value = encode_json_value(&LockQueueTicket::from_claim(self.claim))?;
        let puts = tickets.iter().map(|key| leased_put(key.as_str(), value.clone(), lease));
        let query = self.snapshot_query();
        let ops: Vec<_> = puts.chain(query.read_ops()).collect();
        let none = tickets.iter().map(|key| key_absent_guard(key.as_str()));
        let txn = Txn::new().when(none.chain(extra_guards).collect::<Vec<_>>());
        let put = self.write_under_lease(txn.and_then(ops).or_else(query.read_ops())).await;
        self.tickets_unconfirmed =
            matches!(put, Err(EtcdFailure { kind: EtcdFailureKind::OutcomeUnknown, .. }));
        let Some(response) = put? else { return self.read_snapshot().await };
        if response.succeeded() {
            self.create_revision = Some(response_revision(&response));
        }
        self.parse_or_read_snapshot(&query, &response).await
    }

    /// Revokes our lease if a ticket write is unconfirmed, so that it cannot commit later.
    /// Otherwise the tickets could appear after our turn and block the queue, with no waiter to use
    /// or remove them.
    async fn revoke_unconfirmed_tickets(&mut self) -> Result<(), EtcdFailure> {
        if let Some(lease) = self.lease.filter(|_| self.tickets_unconfirmed) {
            self.store.pool.revoke_lease(lease).await?;
            self.lease = None;
        }
        self.tickets_unconfirmed = false;
        Ok(())
    }

    /// Moves tickets that an earlier run of this agent left behind to our lease. They keep their
    /// queue positions.
    async fn adopt_tickets(
        &mut self,
        snapshot: &LockQueueSnapshot,
    ) -> Result<LockQueueSnapshot, LockStoreError> {
        let keys = &self.store.keys;
        let value = encode_json_value(&LockQueueTicket::from_claim(self.claim))?;
        let lease = self.get_or_grant_lease().await?;
        let places =
            snapshot.groups.iter().filter_map(|(group, g)| Some((group, g.own_ticket.as_ref()?)));
        let (mut unchanged, mut puts) = (Vec::new(), Vec::new());
        for (group, place) in places {
            let key = keys.queue_ticket_key(group, &self.claim.node);
            unchanged.push(key_unchanged_guard(key.as_str(), place.mod_revision));
            puts.push(leased_put(key, value.clone(), lease));
        }
        self.write_under_lease(Txn::new().when(unchanged).and_then(puts)).await?;
        self.read_snapshot().await
    }

    /// Tries to take a lock slot in every group. If another client wrote first, the inner result is
    /// an error with a fresh snapshot.
    async fn try_admit(
        &mut self,
        snapshot: &LockQueueSnapshot,
        next: BTreeMap<String, GroupSemaphore>,
    ) -> Result<Result<FencingToken, LockQueueSnapshot>, LockStoreError> {
        let store = self.store;
        let next = with_admission_times(next, self.claim, self.since.elapsed());
        let (guards, admit) = build_admission_txn(store, snapshot, self.claim, &next).await?;
        let query = self.snapshot_query();
        let txn = Txn::new().when(guards).and_then(admit).or_else(query.read_ops());
        let response = match store.pool.txn(EtcdCallRetrySafety::Write, txn).await {
            Err(EtcdFailure { kind: EtcdFailureKind::LeaseGone, .. }) => {
                store.history_lease.invalidate();
                return self.read_snapshot().await.map(Err);
            }
            answer => answer?,
        };
        if response.succeeded() {
            let token = response_revision(&response);
            store.admission_cache.insert(next, token);
            return Ok(Ok(token));
        }
        self.parse_or_read_snapshot(&query, &response).await.map(Err)
    }

    /// Reads a snapshot of our lock groups, including our predecessor in each queue.
    async fn read_snapshot(&mut self) -> Result<LockQueueSnapshot, LockStoreError> {
        loop {
            let query = self.snapshot_query();
            let response = self.store.pool.read(query.read_ops()).await?;
            if let Some(look) = self.parse_snapshot(&query, &response)? {
                return Ok(look);
            }
        }
    }

    /// Returns the snapshot in `response`, or reads a new one if that does not identify our
    /// predecessors.
    async fn parse_or_read_snapshot(
        &mut self,
        query: &QueueSnapshotQuery<'_>,
        response: &TxnResponse,
    ) -> Result<LockQueueSnapshot, LockStoreError> {
        match self.parse_snapshot(query, response)? {
            Some(look) => Ok(look),
            None => self.read_snapshot().await,
        }
    }

    /// Parses the snapshot in `response`, and remembers our queue positions for the next read.
    fn parse_snapshot(
        &mut self,
        query: &QueueSnapshotQuery<'_>,
        response: &TxnResponse,
    ) -> Result<Option<LockQueueSnapshot>, LockStoreError> {
        let look = query.parse_response(response)?;
        let own = |look: &LockQueueSnapshot| {
            look.groups.values().find_map(|group| Some(group.own_ticket.as_ref()?.create_revision))
        };
        let create = look.as_ref().and_then(own);
        let known = create.is_none() || create == self.create_revision;
        self.create_revision = create.or(self.create_revision);
        self.predecessor_queries.clear();
        let Some(look) = look.filter(|_| known) else { return Ok(None) };
        if create.is_some() {
            let lines = look
                .groups
                .iter()
                .map(|(name, group)| (name.clone(), PredecessorQuery::from_snapshot(group)));
            self.predecessor_queries = lines.collect();
        }
        Ok(Some(look))
    }

    fn snapshot_query(&self) -> QueueSnapshotQuery<'a> {
        let unknown =
            self.create_revision.map_or(PredecessorQuery::Newest, PredecessorQuery::OlderThan);
        let line = |group: &String| self.predecessor_queries.get(group).unwrap_or(&unknown).clone();
        let groups = self.groups.iter().map(|group| (group.as_str(), line(group)));
        QueueSnapshotQuery::new(&self.store.keys, &self.claim.node, groups)
    }

    fn ticket_keys(&self) -> impl Iterator<Item = String> + '_ {
        self.groups.iter().map(|group| self.store.keys.queue_ticket_key(group, &self.claim.node))
    }

    /// Waits for a change in the watched key `ranges`, and renews our tickets in the meantime.
    /// Returns the snapshot to go on with.
    async fn wait_for_change(
        &mut self,
        watch: &mut Option<KeyWatch>,
        ranges: &BTreeSet<KeyRange>,
        snapshot: LockQueueSnapshot,
    ) -> Result<LockQueueSnapshot, LockStoreError> {
        let Some(open) = watch.as_mut().filter(|watch| watch.covers(ranges)) else {
            *watch = Some(KeyWatch::open(&self.store.pool, ranges, watch.take()).await?);
            // Read again: the watch misses changes made between the snapshot and its creation, and
            // may be late to deliver changes made while it was opening.
            return self.read_snapshot().await;
        };
        let refresh_at = Instant::now() + REFRESH_INTERVAL;
        let event = loop {
            tokio::select! {
                event = open.next() => break event,
                () = sleep_until(self.renew_at) => if !self.renew_lease().await? {
                    return self.enqueue(Vec::new()).await;
                },
                () = sleep_until(refresh_at) => return self.read_snapshot().await,
            }
        };
        match event {
            WatchEvent::Changes(changes) => {
                let keys = &self.store.keys;
                match snapshot::apply_key_changes_to_snapshot(snapshot, keys, self.claim, &changes)?
                {
                    Some(updated) => Ok(updated),
                    // It may be our turn now.
                    None => self.watch_slots_and_read_snapshot(watch).await,
                }
            }
            WatchEvent::Lost(why) => {
                tracing::debug!(why, "the etcd watch was lost");
                *watch = None;
                self.read_snapshot().await
            }
        }
    }

    /// Reads a new snapshot while opening a watch on the semaphores. When we reach the head of the
    /// queue, our predecessor often still holds the slot, so that watch is needed next.
    async fn watch_slots_and_read_snapshot(
        &mut self,
        watch: &mut Option<KeyWatch>,
    ) -> Result<LockQueueSnapshot, LockStoreError> {
        let slots =
            |group: &String| self.store.keys.watch_range(&LockWatchTarget::Slots(group.clone()));
        let ranges: BTreeSet<KeyRange> = self.groups.iter().map(slots).collect();
        if watch.as_ref().is_some_and(|watch| watch.covers(&ranges)) {
            return self.read_snapshot().await;
        }
        let pool = &self.store.pool;
        let (open, look) =
            tokio::join!(KeyWatch::open(pool, &ranges, watch.take()), self.read_snapshot());
        let (open, look) = (watch.insert(open?), look?);
        // The watch misses changes made between the snapshot and its creation.
        if open.sees_changes_after(look.revision) { Ok(look) } else { self.read_snapshot().await }
    }

    /// Returns the lease for our tickets, granting one if necessary.
    async fn get_or_grant_lease(&mut self) -> Result<i64, EtcdFailure> {
        if let Some(lease) = self.lease {
            return Ok(lease);
        }
        let ttl = self.store.ticket_ttl;
        let lease = self.store.pool.grant_lease(ttl).await?;
        self.renew_at = Instant::now() + ttl / 3;
        self.lease = Some(lease);
        Ok(lease)
    }

    /// Renews the lease of our tickets. Returns false if it has already expired.
    async fn renew_lease(&mut self) -> Result<bool, EtcdFailure> {
        let Some(lease) = self.lease else { return Ok(false) };
        self.renew_at = Instant::now() + self.store.ticket_ttl / 3;
        match self.store.pool.renew_lease(lease).await {
            Ok(()) => Ok(true),
            Err(EtcdFailure { kind: EtcdFailureKind::LeaseGone, .. }) => {
                self.lease = None;
                Ok(false)
            }
            Err(failure) => {
                self.renew_at = Instant::now();
                Err(failure)
            }
        }
    }

    /// Commits a transaction that uses our lease. If the lease has expired, returns `None` and
    /// forgets it, so that a new one is granted.
    async fn write_under_lease(&mut self, txn: Txn) -> Result<Option<TxnResponse>, EtcdFailure> {
        match self.store.pool.txn(EtcdCallRetrySafety::Write, txn).await {
            Ok(answer) => Ok(Some(answer)),
            Err(EtcdFailure { kind: EtcdFailureKind::LeaseGone, .. }) => {
                self.lease = None;
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Removes our tickets, so that they do not block any queue.
    async fn leave_queues(&mut self) -> Result<(), LockStoreError> {
        self.reset_queue_positions();
        self.store.leave_queues(self.groups, &self.claim.node, &self.claim.nonce).await.map(|_| ())
    }

    /// Forgets our queue positions, which do not apply to new tickets.
    fn reset_queue_positions(&mut self) {
        self.create_revision = None;
        self.predecessor_queries.clear();
    }

    fn report_group_views_if_changed(&mut self, snapshot: &LockQueueSnapshot) {
        let views = snapshot.group_views();
        if self.last_reported.as_ref() != Some(&views) {
            (self.on_update)(Ok(views.clone()));
            self.last_reported = Some(views);
        }
    }
}

/// Applies [`with_admission_time`] to the new semaphore of each group.
pub(super) fn with_admission_times(
    next: BTreeMap<String, GroupSemaphore>,
    claim: &LockSlotHolder,
    waited: Duration,
) -> BTreeMap<String, GroupSemaphore> {
    next.into_iter()
        .map(|(group, slots)| (group, with_admission_time(slots, claim, waited)))
        .collect()
}

/// Builds the guards and writes of the transaction that gives `claim` its lock slots. `next` holds
/// the new semaphores, computed from `snapshot`.
pub(super) async fn build_admission_txn(
    store: &EtcdStore,
    snapshot: &LockQueueSnapshot,
    claim: &LockSlotHolder,
    next: &BTreeMap<String, GroupSemaphore>,
) -> Result<(Vec<Compare>, Vec<TxnOp>), EtcdFailure> {
    let (keys, node) = (&store.keys, &claim.node);
    let history = store.history_lease.get_or_grant(&store.pool).await?;
    let entry =
        LockHistoryEntry::from_holder(LockHistoryAction::Locked, claim, clock::wall_clock_now());
    let (mut guards, mut admit) = (Vec::new(), Vec::new());
    for (group, slots) in next {
        let Some(state) = snapshot.groups.get(group) else { continue };
        let create = state.own_ticket.as_ref().map_or(0, |ticket| ticket.create_revision);
        let ticket = keys.queue_ticket_key(group, node);
        guards.extend([
            key_unchanged_guard(keys.semaphore_key(group), state.revision),
            key_absent_guard(keys.settle_time_key(group)),
            Compare::create_revision(ticket.as_str(), CompareOp::Equal, create),
        ]);
        // A halt that seems to have expired may still be active, if the watch has not yet delivered
        // its key.
        guards.extend(
            state.slots.halt.is_some().then(|| key_absent_guard(keys.timed_halt_key(group))),
        );
        let stamp = snapshot.revision.max(state.revision);
        admit.extend([
            TxnOp::put(keys.semaphore_key(group), encode_json_value(slots)?, None),
            TxnOp::put(keys.slot_holder_key(group, node), claim.nonce.as_str(), None),
            TxnOp::delete(ticket, None),
            leased_put(keys.history_entry_key(group, stamp), encode_json_value(&entry)?, history),
        ]);
        // Lets the next waiter know that it is now the head of the queue.
        admit.extend(
            (create > 0).then(|| {
                TxnOp::put(keys.last_admitted_ticket_key(group), create.to_string(), None)
            }),
        );
    }
    Ok((guards, admit))
}
