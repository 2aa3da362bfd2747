//! Serves one poll for a lock slot in etcd: reads the group, then joins the queue or takes a slot
//! if possible.
//!
//! Each ticket has its own lease, which every poll renews without a write. No state is kept between
//! polls, so any process can serve the next one.

use std::{collections::BTreeMap, time::Duration};

use etcd_client::{Compare, CompareOp, GetOptions, PutOptions, Txn, TxnOp};
use lockkeeper_core::lock::{
    semaphore::{GroupSemaphore, GroupView, Holder, Ticket},
    turn::{GroupSnapshot, QueueSnapshot, WaiterAction, WaiterParams},
};
use tokio::time::Instant;

use super::{
    EtcdStore, MAX_CONFLICT_ROUNDS, MAX_UNKNOWN_OUTCOME_RETRIES,
    backoff::Backoff,
    client::CallKind,
    failure::{EtcdFailure, EtcdFailureKind},
    predecessor::PredecessorQuery,
    snapshot::{self, SnapshotQuery},
    value::encode,
    wait::{build_admission_txn, key_is_absent, response_revision, with_admission_times},
};
use crate::{error::StoreError, poll::PollOutcome};

/// The tickets ahead of a polling client are counted up to this number.
const MAX_COUNTED_TICKETS: i64 = 1000;

/// The result of one step within a poll for a lock slot.
enum PollStep {
    /// The poll is complete and has this result.
    Done(PollOutcome),
    /// Continue with this fresh snapshot of the lock group.
    Continue(QueueSnapshot),
    /// Another client wrote first: back off, then read the lock group again.
    Conflict,
    /// The snapshot is outdated: read the lock group again at once.
    Stale,
}

/// The state of one poll for a lock slot.
struct Poller<'a> {
    store: &'a EtcdStore,
    groups: &'a [String; 1],
    claim: &'a Holder,
    ttl: Duration,
    since: Instant,
}

impl EtcdStore {
    pub(crate) async fn poll(
        &self,
        group: &str,
        claim: &Holder,
        ttl: Duration,
    ) -> Result<PollOutcome, StoreError> {
        let groups = [group.to_owned()];
        let poller = Poller { store: self, groups: &groups, claim, ttl, since: Instant::now() };
        let (mut backoff, mut retries, mut next_snapshot) = (Backoff::for_conflicts(), 0, None);
        for _ in 0..MAX_CONFLICT_ROUNDS {
            let snapshot = match next_snapshot.take() {
                Some(look) => look,
                None => poller.read_snapshot().await?,
            };
            match poller.advance(&snapshot).await {
                Ok(PollStep::Done(outcome)) => return Ok(outcome),
                Ok(PollStep::Continue(look)) => next_snapshot = Some(look),
                Ok(PollStep::Conflict) => backoff.pause().await,
                Ok(PollStep::Stale) => {}
                // The write may have been committed, so read the state again, a limited number of
                // times.
                Err(StoreError::Unreachable { .. }) if retries < MAX_UNKNOWN_OUTCOME_RETRIES => {
                    retries += 1;
                }
                Err(error) => return Err(error),
            }
        }
        Err(StoreError::Unreachable {
            message: format!("cannot update the lock of {group}: too many conflicting writes"),
        })
    }
}

impl Poller<'_> {
    /// Performs the next step that the snapshot calls for.
    async fn advance(&self, snapshot: &QueueSnapshot) -> Result<PollStep, StoreError> {
        let group = snapshot
            .groups
            .get(self.group())
            .ok_or_else(|| snapshot::incomplete_response(self.group()))?;
        let lease = group.own_ticket.as_ref().map(|own| own.lease);
        let quarantine = self.store.quarantine;
        let waiting = WaiterParams { claim: self.claim, lease, quarantine };
        match snapshot.next_action(waiting) {
            WaiterAction::Held(token) => {
                if group.own_ticket.is_some() {
                    // A delayed admission gave us the slot. Remove our ticket so that it does not
                    // block the queue.
                    self.store
                        .leave_queues(self.groups, &self.claim.node, &self.claim.nonce)
                        .await?;
                }
                Ok(PollStep::Done(PollOutcome::Granted(token)))
            }
            WaiterAction::Refused(refusal) => Err(refusal.into()),
            WaiterAction::JoinQueue => self.admit_or_enqueue(snapshot, group).await,
            WaiterAction::TryAcquire(next) => self.try_admit(snapshot, next, Vec::new()).await,
            WaiterAction::Wait(_) => self.keep_waiting(group).await,
            // These steps need several groups or another process's lease, and a poller has neither.
            WaiterAction::ReleasePartial | WaiterAction::Requeue | WaiterAction::AdoptTickets => {
                Ok(PollStep::Stale)
            }
        }
    }

    fn group(&self) -> &str {
        &self.groups[0]
    }

    /// Handles a claim without a ticket: takes a free slot if the queue is empty, and otherwise
    /// joins the queue.
    async fn admit_or_enqueue(
        &self,
        snapshot: &QueueSnapshot,
        group: &GroupSnapshot,
    ) -> Result<PollStep, StoreError> {
        self.store.invalidate_unconfirmed_admission(self.group(), &self.claim.node).await?;
        let free = group.effective_semaphore().admit(self.claim, self.store.quarantine);
        match free {
            Ok(slots) if group.ticket_ahead.is_none() && !group.settling => {
                let queue = self.store.keys.queue_prefix(self.group());
                let queue_is_empty =
                    Compare::create_revision(queue, CompareOp::Equal, 0).with_prefix();
                let next = [(self.group().to_owned(), slots)].into();
                let node = &self.claim.node;
                self.store.mark_unconfirmed_admission(self.group(), node);
                let entered = self.try_admit(snapshot, next, vec![queue_is_empty]).await;
                if entered.is_ok() {
                    self.store.clear_unconfirmed_admission(self.group(), node);
                }
                entered
            }
            _ => self.enqueue().await,
        }
    }

    /// Takes a lock slot, unless another client has changed the group since the snapshot.
    async fn try_admit(
        &self,
        snapshot: &QueueSnapshot,
        next: BTreeMap<String, GroupSemaphore>,
        extra_guards: Vec<Compare>,
    ) -> Result<PollStep, StoreError> {
        let next = with_admission_times(next, self.claim, self.since.elapsed());
        let (mut guards, admit) =
            build_admission_txn(self.store, snapshot, self.claim, &next).await?;
        guards.extend(extra_guards);
        match self.store.pool.txn(CallKind::Write, Txn::new().when(guards).and_then(admit)).await {
            Ok(answer) if answer.succeeded() => {
                Ok(PollStep::Done(PollOutcome::Granted(response_revision(&answer))))
            }
            Ok(_) => Ok(PollStep::Conflict),
            Err(EtcdFailure { kind: EtcdFailureKind::LeaseGone, .. }) => {
                self.store.history_lease.invalidate();
                Ok(PollStep::Stale)
            }
            Err(failure) => Err(failure.into()),
        }
    }

    /// Appends our ticket to the queue, unless we already have one.
    async fn enqueue(&self) -> Result<PollStep, StoreError> {
        let key = self.store.keys.ticket(self.group(), &self.claim.node);
        let lease = self.store.pool.grant_lease(self.ttl).await?;
        let leased = PutOptions::new().with_lease(lease);
        let put = TxnOp::put(key.as_str(), encode(&Ticket::from_claim(self.claim))?, Some(leased));
        let ops: Vec<_> = [put].into_iter().chain(self.snapshot_query().read_ops()).collect();
        let response = match self
            .store
            .pool
            .txn(CallKind::Write, Txn::new().when([key_is_absent(key)]).and_then(ops))
            .await
        {
            Err(EtcdFailure { kind: EtcdFailureKind::LeaseGone, .. }) => {
                return Ok(PollStep::Stale);
            }
            answer => answer?,
        };
        if response.succeeded() {
            return self.parse_snapshot(&response).map(PollStep::Continue);
        }
        Ok(PollStep::Stale)
    }

    /// Renews the ticket of a claim that has to keep waiting, and reports its queue position.
    async fn keep_waiting(&self, group: &GroupSnapshot) -> Result<PollStep, StoreError> {
        let Some(own) = &group.own_ticket else { return Ok(PollStep::Stale) };
        let (renewed, ahead) = tokio::join!(
            self.store.pool.renew_lease(own.lease),
            self.count_tickets_ahead(group.ticket_ahead.is_some(), own.create_revision)
        );
        match renewed {
            Err(EtcdFailure { kind: EtcdFailureKind::LeaseGone, .. }) => {
                return Ok(PollStep::Stale);
            }
            kept => kept?,
        }
        let (slots, settling) = (group.effective_semaphore(), group.settling);
        let view = GroupView { slots, queue: vec![own.ticket.clone()], settling };
        Ok(PollStep::Done(PollOutcome::Waiting { ahead: ahead?, view }))
    }

    /// Counts the tickets that are ahead of the ticket created at revision `create`.
    async fn count_tickets_ahead(
        &self,
        has_predecessor: bool,
        create: i64,
    ) -> Result<u64, StoreError> {
        if !has_predecessor {
            return Ok(0);
        }
        let before = GetOptions::new()
            .with_prefix()
            .with_keys_only()
            .with_max_create_revision(create - 1)
            .with_limit(MAX_COUNTED_TICKETS);
        let found =
            self.store.pool.get(&self.store.keys.queue_prefix(self.group()), before).await?;
        Ok(found.kvs().len() as u64)
    }

    async fn read_snapshot(&self) -> Result<QueueSnapshot, StoreError> {
        let reads = self.snapshot_query().read_ops();
        let response = self.store.pool.txn(CallKind::Read, Txn::new().and_then(reads)).await?;
        self.parse_snapshot(&response)
    }

    fn snapshot_query(&self) -> SnapshotQuery<'_> {
        let groups = self.groups.iter().map(|group| (group.as_str(), PredecessorQuery::Oldest));
        SnapshotQuery::new(&self.store.keys, &self.claim.node, groups)
    }

    fn parse_snapshot(
        &self,
        response: &etcd_client::TxnResponse,
    ) -> Result<QueueSnapshot, StoreError> {
        self.snapshot_query()
            .parse_response(response)?
            .ok_or_else(|| snapshot::incomplete_response(self.group()))
    }
}
