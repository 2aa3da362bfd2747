//! Serves one poll for a lock slot in etcd: reads the group, then joins the queue or takes a slot
//! if possible.
//!
//! Each ticket has its own lease, which every poll renews without a write. No state is kept between
//! polls, so any process can serve the next one.

use std::{collections::BTreeMap, time::Duration};

use etcd_client::{Compare, GetOptions};
use lockkeeper_core::lock::{
    semaphore::{GroupSemaphore, LockGroupView, LockQueueTicket, LockSlotHolder},
    turn::{LockQueueSnapshot, LockWaiterAction, LockWaiterParams, WaiterGroupSnapshot},
};
use tokio::time::Instant;

use super::{
    EtcdStore, MAX_CONFLICT_ROUNDS, MAX_UNKNOWN_OUTCOME_RETRIES,
    backoff::Backoff,
    failure::{EtcdFailure, EtcdFailureKind},
    predecessor::PredecessorQuery,
    snapshot::{self, QueueSnapshotQuery},
    txn::{key_absent_guard, leased_put, response_revision},
    value::encode_json_value,
    wait::{build_admission_txn, with_admission_times},
};
use crate::{
    error::{LockStoreError, too_many_conflicts},
    poll::PollOutcome,
};

/// The tickets ahead of a polling client are counted up to this number.
const MAX_COUNTED_TICKETS: i64 = 1000;

/// The result of one step within a poll for a lock slot.
#[allow(clippy::large_enum_variant, reason = "none is stored")]
enum SlotPollStep {
    /// The poll is complete and has this result.
    Done(PollOutcome),
    /// Continue with this fresh snapshot of the lock group.
    Continue(LockQueueSnapshot),
    /// Another client wrote first: back off, then read the lock group again.
    Conflict,
    /// The snapshot is outdated: read the lock group again at once.
    Stale,
}

/// The state of one poll for a lock slot.
struct SlotPoller<'a> {
    store: &'a EtcdStore,
    groups: &'a [String; 1],
    claim: &'a LockSlotHolder,
    ttl: Duration,
    since: Instant,
}

impl EtcdStore {
    pub(crate) async fn poll_for_slot(
        &self,
        group: &str,
        claim: &LockSlotHolder,
        ttl: Duration,
    ) -> Result<PollOutcome, LockStoreError> {
        let groups = [group.to_owned()];
        let poller = SlotPoller { store: self, groups: &groups, claim, ttl, since: Instant::now() };
        let (mut backoff, mut retries, mut next_snapshot) = (Backoff::for_conflicts(), 0, None);
        for _ in 0..MAX_CONFLICT_ROUNDS {
            let snapshot = match next_snapshot.take() {
                Some(look) => look,
                None => poller.read_snapshot().await?,
            };
            match poller.run_next_step(&snapshot).await {
                Ok(SlotPollStep::Done(outcome)) => return Ok(outcome),
                Ok(SlotPollStep::Continue(look)) => next_snapshot = Some(look),
                Ok(SlotPollStep::Conflict) => backoff.sleep_and_double().await,
                Ok(SlotPollStep::Stale) => {}
                // The write may have been committed, so read the state again, a limited number of
                // times.
                Err(LockStoreError::Unreachable { .. })
                    if retries < MAX_UNKNOWN_OUTCOME_RETRIES =>
                {
                    retries += 1;
                }
                Err(error) => return Err(error),
            }
        }
        Err(too_many_conflicts(&format!("update the lock of {group}")))
    }
}

impl SlotPoller<'_> {
    /// Performs the next step that the snapshot calls for.
    async fn run_next_step(
        &self,
        snapshot: &LockQueueSnapshot,
    ) -> Result<SlotPollStep, LockStoreError> {
        let group = snapshot
            .groups
            .get(self.group_name())
            .ok_or_else(|| snapshot::incomplete_response_error(self.group_name()))?;
        let lease = group.own_ticket.as_ref().map(|ticket| ticket.lease);
        let quarantine = self.store.quarantine;
        let waiting = LockWaiterParams { claim: self.claim, lease, quarantine };
        match snapshot.next_action(waiting) {
            LockWaiterAction::Held(token) => {
                if group.own_ticket.is_some() {
                    // A delayed admission gave us the slot. Remove our ticket so that it does not
                    // block the queue.
                    self.store
                        .leave_queues(self.groups, &self.claim.node, &self.claim.nonce)
                        .await?;
                }
                Ok(SlotPollStep::Done(PollOutcome::Granted(token)))
            }
            LockWaiterAction::Refused(refusal) => Err(refusal.into()),
            LockWaiterAction::JoinQueue => self.admit_or_enqueue(snapshot, group).await,
            LockWaiterAction::TryAcquire(next) => self.try_admit(snapshot, next, Vec::new()).await,
            LockWaiterAction::Wait(_) => self.keep_waiting(group).await,
            // These steps need several groups or another process's lease, and a poller has neither.
            LockWaiterAction::ReleasePartial
            | LockWaiterAction::Requeue
            | LockWaiterAction::AdoptTickets => Ok(SlotPollStep::Stale),
        }
    }

    fn group_name(&self) -> &str {
        &self.groups[0]
    }

    /// Handles a claim without a ticket: takes a free slot if the queue is empty, and otherwise
    /// joins the queue.
    async fn admit_or_enqueue(
        &self,
        snapshot: &LockQueueSnapshot,
        group: &WaiterGroupSnapshot,
    ) -> Result<SlotPollStep, LockStoreError> {
        self.store.invalidate_unconfirmed_admission(self.group_name(), &self.claim.node).await?;
        let free = group.semaphore_without_expired_halts().admit(self.claim, self.store.quarantine);
        match free {
            Ok(slots) if group.ticket_ahead.is_none() && !group.settling => {
                let queue = self.store.keys.queue_prefix(self.group_name());
                let queue_is_empty = key_absent_guard(queue).with_prefix();
                let next = [(self.group_name().to_owned(), slots)].into();
                let node = &self.claim.node;
                self.store.mark_unconfirmed_admission(self.group_name(), node);
                let entered = self.try_admit(snapshot, next, vec![queue_is_empty]).await;
                if entered.is_ok() {
                    self.store.clear_unconfirmed_admission(self.group_name(), node);
                }
                entered
            }
            _ => self.enqueue().await,
        }
    }

    /// Takes a lock slot, unless another client has changed the group since the snapshot.
    async fn try_admit(
        &self,
        snapshot: &LockQueueSnapshot,
        next: BTreeMap<String, GroupSemaphore>,
        extra_guards: Vec<Compare>,
    ) -> Result<SlotPollStep, LockStoreError> {
        let next = with_admission_times(next, self.claim, self.since.elapsed());
        let (mut guards, admit) =
            build_admission_txn(self.store, snapshot, self.claim, &next).await?;
        guards.extend(extra_guards);
        match self.store.pool.write_if(guards, admit).await {
            Ok(answer) if answer.succeeded() => {
                Ok(SlotPollStep::Done(PollOutcome::Granted(response_revision(&answer))))
            }
            Ok(_) => Ok(SlotPollStep::Conflict),
            Err(EtcdFailure { kind: EtcdFailureKind::LeaseGone, .. }) => {
                self.store.history_lease.invalidate();
                Ok(SlotPollStep::Stale)
            }
            Err(failure) => Err(failure.into()),
        }
    }

    /// Appends our ticket to the queue, unless we already have one.
    async fn enqueue(&self) -> Result<SlotPollStep, LockStoreError> {
        let key = self.store.keys.queue_ticket_key(self.group_name(), &self.claim.node);
        let lease = self.store.pool.grant_lease(self.ttl).await?;
        let ticket = encode_json_value(&LockQueueTicket::from_claim(self.claim))?;
        let put = leased_put(key.as_str(), ticket, lease);
        let ops: Vec<_> = [put].into_iter().chain(self.snapshot_query().read_ops()).collect();
        let response = match self.store.pool.write_if([key_absent_guard(key)], ops).await {
            Err(EtcdFailure { kind: EtcdFailureKind::LeaseGone, .. }) => {
                return Ok(SlotPollStep::Stale);
            }
            answer => answer?,
        };
        if response.succeeded() {
            return self.parse_snapshot(&response).map(SlotPollStep::Continue);
        }
        Ok(SlotPollStep::Stale)
    }

    /// Renews the ticket of a claim that has to keep waiting, and reports its queue position.
    async fn keep_waiting(
        &self,
        group: &WaiterGroupSnapshot,
    ) -> Result<SlotPollStep, LockStoreError> {
        let Some(own) = &group.own_ticket else { return Ok(SlotPollStep::Stale) };
        let (renewed, ahead) = tokio::join!(
            self.store.pool.renew_lease(own.lease),
            self.count_tickets_ahead(group.ticket_ahead.is_some(), own.create_revision)
        );
        match renewed {
            Err(EtcdFailure { kind: EtcdFailureKind::LeaseGone, .. }) => {
                return Ok(SlotPollStep::Stale);
            }
            kept => kept?,
        }
        let (slots, settling) = (group.semaphore_without_expired_halts(), group.settling);
        let view = LockGroupView { slots, queue: vec![own.ticket.clone()], settling };
        Ok(SlotPollStep::Done(PollOutcome::Waiting { ahead: ahead?, view }))
    }

    /// Counts the tickets that are ahead of the ticket created at revision `create`.
    async fn count_tickets_ahead(
        &self,
        has_predecessor: bool,
        create: i64,
    ) -> Result<u64, LockStoreError> {
        if !has_predecessor {
            return Ok(0);
        }
        let before = GetOptions::new()
            .with_prefix()
            .with_keys_only()
            .with_max_create_revision(create - 1)
            .with_limit(MAX_COUNTED_TICKETS);
        let found = self
            .store
            .pool
            .get_key_range(&self.store.keys.queue_prefix(self.group_name()), before)
            .await?;
        Ok(found.kvs().len() as u64)
    }

    async fn read_snapshot(&self) -> Result<LockQueueSnapshot, LockStoreError> {
        let response = self.store.pool.read(self.snapshot_query().read_ops()).await?;
        self.parse_snapshot(&response)
    }

    fn snapshot_query(&self) -> QueueSnapshotQuery<'_> {
        let groups = self.groups.iter().map(|group| (group.as_str(), PredecessorQuery::Oldest));
        QueueSnapshotQuery::new(&self.store.keys, &self.claim.node, groups)
    }

    fn parse_snapshot(
        &self,
        response: &etcd_client::TxnResponse,
    ) -> Result<LockQueueSnapshot, LockStoreError> {
        self.snapshot_query()
            .parse_response(response)?
            .ok_or_else(|| snapshot::incomplete_response_error(self.group_name()))
    }
}
