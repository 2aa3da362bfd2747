//! Serves one poll for a lock slot in etcd: reads the group, then joins the queue or takes a slot
//! if possible.
//!
//! Each ticket has its own lease, which every poll renews without a write. No state is kept between
//! polls, so any process can serve the next one.

use std::{collections::BTreeMap, time::Duration};

use etcd_client::{Compare, CompareOp, GetOptions, PutOptions, Txn, TxnOp};
use lockkeeper_core::lock::{
    semaphore::{Holder, Slots, SlotsView, Ticket},
    turn::{GroupLook, Look, Step, Waiting},
};
use tokio::time::Instant;

use super::{
    DOUBTS, EtcdStore, ROUNDS,
    backoff::Backoff,
    client::Call,
    failure::{Failure, Kind},
    line::Line,
    look::{self, Reading},
    value::encode,
    wait::{absent, admission, dated_all, revision_of},
};
use crate::{error::StoreError, poll::Polled};

/// The tickets ahead of a polling client are counted up to this number.
const COUNTED: i64 = 1000;

/// The result of one step within a poll for a lock slot.
enum Tried {
    /// The poll is complete and has this result.
    Done(Polled),
    /// Continue with this fresh snapshot of the lock group.
    Look(Look),
    /// Another client wrote first: back off, then read the lock group again.
    Lost,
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
    ) -> Result<Polled, StoreError> {
        let groups = [group.to_owned()];
        let poller = Poller { store: self, groups: &groups, claim, ttl, since: Instant::now() };
        let (mut backoff, mut doubts, mut known) = (Backoff::conflict(), 0, None);
        for _ in 0..ROUNDS {
            let look = match known.take() {
                Some(look) => look,
                None => poller.look().await?,
            };
            match poller.go_on(&look).await {
                Ok(Tried::Done(outcome)) => return Ok(outcome),
                Ok(Tried::Look(look)) => known = Some(look),
                Ok(Tried::Lost) => backoff.pause().await,
                Ok(Tried::Stale) => {}
                // The write may have been committed, so read the state again, a limited number of
                // times.
                Err(StoreError::Unreachable { .. }) if doubts < DOUBTS => doubts += 1,
                Err(error) => return Err(error),
            }
        }
        Err(StoreError::Unreachable { what: format!("cannot update the lock of {group}: too many conflicting writes") })
    }
}

impl Poller<'_> {
    /// Performs the next step that the snapshot calls for.
    async fn go_on(&self, look: &Look) -> Result<Tried, StoreError> {
        let group = look.groups.get(self.group()).ok_or_else(|| look::incomplete(self.group()))?;
        let lease = group.own.as_ref().map(|own| own.lease);
        let quarantine = self.store.quarantine;
        let waiting = Waiting { claim: self.claim, lease, quarantine };
        match look.step(waiting) {
            Step::Held(token) => {
                if group.own.is_some() {
                    // A delayed admission gave us the slot. Remove our ticket so that it does not
                    // block the queue.
                    self.store.leave(self.groups, &self.claim.node, &self.claim.nonce).await?;
                }
                Ok(Tried::Done(Polled::Granted(token)))
            }
            Step::Refused(refusal) => Err(refusal.into()),
            Step::Join => self.begin(look, group).await,
            Step::Try(next) => self.enter(look, next, Vec::new()).await,
            Step::Wait(_) => self.stay(group).await,
            // These steps need several groups or another process's lease, and a poller has neither.
            Step::GiveBack | Step::Requeue | Step::Adopt => Ok(Tried::Stale),
        }
    }

    fn group(&self) -> &str {
        &self.groups[0]
    }

    /// Handles a claim without a ticket: takes a free slot if the queue is empty, and otherwise
    /// joins the queue.
    async fn begin(&self, look: &Look, group: &GroupLook) -> Result<Tried, StoreError> {
        self.store.fence(self.group(), &self.claim.node).await?;
        let free = group.effective().admit(self.claim, self.store.quarantine);
        match free {
            Ok(slots) if group.ahead.is_none() && !group.settling => {
                let queue = self.store.keys.queue(self.group());
                let nobody = Compare::create_revision(queue, CompareOp::Equal, 0).with_prefix();
                let next = [(self.group().to_owned(), slots)].into();
                let node = &self.claim.node;
                self.store.doubt(self.group(), node);
                let entered = self.enter(look, next, vec![nobody]).await;
                if entered.is_ok() {
                    self.store.clear_doubt(self.group(), node);
                }
                entered
            }
            _ => self.join().await,
        }
    }

    /// Takes a lock slot, unless another client has changed the group since the snapshot.
    async fn enter(
        &self,
        look: &Look,
        next: BTreeMap<String, Slots>,
        also: Vec<Compare>,
    ) -> Result<Tried, StoreError> {
        let next = dated_all(next, self.claim, self.since.elapsed());
        let (mut guards, admit) = admission(self.store, look, self.claim, &next).await?;
        guards.extend(also);
        match self.store.pool.txn(Call::Write, Txn::new().when(guards).and_then(admit)).await {
            Ok(answer) if answer.succeeded() => {
                Ok(Tried::Done(Polled::Granted(revision_of(&answer))))
            }
            Ok(_) => Ok(Tried::Lost),
            Err(Failure { kind: Kind::LeaseGone, .. }) => {
                self.store.ledger.forget();
                Ok(Tried::Stale)
            }
            Err(failure) => Err(failure.into()),
        }
    }

    /// Appends our ticket to the queue, unless we already have one.
    async fn join(&self) -> Result<Tried, StoreError> {
        let key = self.store.keys.ticket(self.group(), &self.claim.node);
        let lease = self.store.pool.grant(self.ttl).await?;
        let under = PutOptions::new().with_lease(lease);
        let put = TxnOp::put(key.as_str(), encode(&Ticket::of(self.claim))?, Some(under));
        let ops: Vec<_> = [put].into_iter().chain(self.reading().ops()).collect();
        let answer = match self
            .store
            .pool
            .txn(Call::Write, Txn::new().when([absent(key)]).and_then(ops))
            .await
        {
            Err(Failure { kind: Kind::LeaseGone, .. }) => return Ok(Tried::Stale),
            answer => answer?,
        };
        if answer.succeeded() {
            return self.read(&answer).map(Tried::Look);
        }
        Ok(Tried::Stale)
    }

    /// Renews the ticket of a claim that has to keep waiting, and reports its queue position.
    async fn stay(&self, group: &GroupLook) -> Result<Tried, StoreError> {
        let Some(own) = &group.own else { return Ok(Tried::Stale) };
        let (kept, ahead) = tokio::join!(
            self.store.pool.keep_alive(own.lease),
            self.ahead(group.ahead.is_some(), own.create)
        );
        match kept {
            Err(Failure { kind: Kind::LeaseGone, .. }) => return Ok(Tried::Stale),
            kept => kept?,
        }
        let (slots, settling) = (group.effective(), group.settling);
        let view = SlotsView { slots, queue: vec![own.ticket.clone()], settling };
        Ok(Tried::Done(Polled::Waiting { ahead: ahead?, view }))
    }

    /// Counts the tickets that are ahead of the ticket created at revision `create`.
    async fn ahead(&self, any: bool, create: i64) -> Result<u64, StoreError> {
        if !any {
            return Ok(0);
        }
        let before = GetOptions::new()
            .with_prefix()
            .with_keys_only()
            .with_max_create_revision(create - 1)
            .with_limit(COUNTED);
        let found = self.store.pool.get(&self.store.keys.queue(self.group()), before).await?;
        Ok(found.kvs().len() as u64)
    }

    async fn look(&self) -> Result<Look, StoreError> {
        let reads = self.reading().ops();
        let answer = self.store.pool.txn(Call::Read, Txn::new().and_then(reads)).await?;
        self.read(&answer)
    }

    fn reading(&self) -> Reading<'_> {
        let groups = self.groups.iter().map(|group| (group.as_str(), Line::First));
        Reading::new(&self.store.keys, &self.claim.node, groups)
    }

    fn read(&self, answer: &etcd_client::TxnResponse) -> Result<Look, StoreError> {
        self.reading().understand(answer)?.ok_or_else(|| look::incomplete(self.group()))
    }
}
