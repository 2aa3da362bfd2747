//! Acquires lock slots in etcd: joins the queues, waits on a watch, and takes a slot in every group
//! at once.
//!
//! The admission transaction provides safety, and the queue provides fairness. Tickets are ordered
//! by create revision, so the head of a queue stays the head for as long as its ticket exists.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use etcd_client::{Compare, CompareOp, PutOptions, ResponseHeader, Txn, TxnOp, TxnResponse};
use lockkeeper_core::lock::{
    history::{Entry, What},
    semaphore::{Holder, Slots, Ticket, Views},
    turn::{Awaited, Look, Step, Waiting},
};
use lockkeeper_host::clock;
use tokio::time::{Instant, sleep_until};

use super::{
    EtcdStore,
    backoff::Backoff,
    client::Call,
    failure::{Failure, Kind},
    keys::Range,
    ledger,
    line::Line,
    look::{self, Reading},
    value::encode,
    watch::{News, Watch},
};
use crate::{
    error::StoreError,
    stored::{Token, dated},
};

/// Why a waiter for a lock slot woke up.
enum Woken {
    /// Watch events arrived, and this is the updated snapshot.
    Look(Box<Look>),
    /// The snapshot may be outdated and must be read again.
    Stale,
    /// It may be our turn now, so the snapshot must be read again.
    Next,
    /// The lease of our queue ticket has expired.
    Dropped,
}

/// The state of one claim while it waits in the queues for its lock slots.
struct Waiter<'a, F> {
    store: &'a EtcdStore,
    groups: &'a [String],
    claim: &'a Holder,
    since: Instant,
    seen: F,
    told: Option<Views>,
    lease: Option<i64>,
    /// A write of our tickets had an unknown outcome, so it may still commit under our lease.
    in_doubt: bool,
    renew_at: Instant,
    /// The create revision of our tickets, if known.
    create: Option<i64>,
    /// How to find our predecessor in each group's queue, where that is already known.
    lines: BTreeMap<String, Line>,
}

impl EtcdStore {
    pub(crate) async fn acquire<F>(
        &self,
        groups: &[String],
        claim: &Holder,
        seen: F,
    ) -> Result<Token, StoreError>
    where
        F: Fn(Result<Views, StoreError>),
    {
        let now = Instant::now();
        let mut waiter = Waiter {
            store: self,
            groups,
            claim,
            since: now,
            seen,
            told: None,
            lease: None,
            in_doubt: false,
            renew_at: now,
            create: None,
            lines: BTreeMap::new(),
        };
        let mut backoff = Backoff::retry();
        loop {
            match waiter.run(&mut backoff).await {
                Err(error @ StoreError::Unreachable { .. }) => {
                    waiter.told = None;
                    (waiter.seen)(Err(error));
                    backoff.pause().await;
                }
                done => return done,
            }
        }
    }
}

impl<'a, F: Fn(Result<Views, StoreError>)> Waiter<'a, F> {
    /// Drives the claim from its current state until it holds the slots or the store fails.
    async fn run(&mut self, backoff: &mut Backoff) -> Result<Token, StoreError> {
        let keys = &self.store.keys;
        let mut conflict = Backoff::conflict();
        let mut watch: Option<Watch> = None;
        // A new claim is usually unknown to etcd, so join the queues without reading first.
        let mut look = match self.lease {
            None => self.join(self.first()).await?,
            Some(_) => self.look().await?,
        };
        loop {
            backoff.reset();
            self.tell(&look);
            look = match look.step(self.waiting()) {
                Step::Held(token) => return self.out().await.map(|()| token),
                Step::Refused(refusal) => {
                    self.out().await?;
                    return Err(refusal.into());
                }
                Step::GiveBack => {
                    let (node, nonce) = (&self.claim.node, &self.claim.nonce);
                    self.store.release(self.groups, node, nonce, Duration::ZERO).await?;
                    self.look().await?
                }
                Step::Requeue => {
                    self.out().await?;
                    self.look().await?
                }
                Step::Join => self.join(Vec::new()).await?,
                Step::Adopt => self.adopt(&look).await?,
                Step::Try(next) => match self.enter(&look, next).await? {
                    Ok(token) => return Ok(token),
                    Err(lost) => {
                        conflict.pause().await;
                        lost
                    }
                },
                Step::Wait(on) => {
                    let on: BTreeSet<Range> =
                        on.iter().map(|awaited| keys.awaited(awaited)).collect();
                    match self.wait(&mut watch, &on, look).await? {
                        Woken::Look(look) => *look,
                        Woken::Stale => self.look().await?,
                        Woken::Next => self.next(&mut watch).await?,
                        Woken::Dropped => self.join(Vec::new()).await?,
                    }
                }
            };
        }
    }

    fn waiting(&self) -> Waiting<'_> {
        Waiting { claim: self.claim, lease: self.lease, quarantine: self.store.quarantine }
    }

    /// Returns the guards for joining the queues without a prior read: the node must not hold a
    /// slot yet.
    fn first(&self) -> Vec<Compare> {
        let holder = |group: &String| absent(self.store.keys.holder(group, &self.claim.node));
        self.groups.iter().map(holder).collect()
    }

    /// Appends our tickets to the queues and returns a fresh snapshot. Only reads if a ticket
    /// already exists or one of `extra_guards` fails.
    async fn join(&mut self, also: Vec<Compare>) -> Result<Look, StoreError> {
        self.call_back().await?;
        self.forget();
        let store = self.store;
        // Request the history lease now, so that it is ready when our turn comes.
        let (history, lease) = tokio::join!(store.ledger.lease(&store.pool), self.lease());
        history?;
        let under = PutOptions::new().with_lease(lease?);
        let tickets: Vec<String> = self.tickets().collect();
        let value = encode(&Ticket::of(self.claim))?;
        let puts =
            tickets.iter().map(|key| TxnOp::put(key.as_str(), value.clone(), Some(under.clone())));
        let reading = self.reading();
        let ops: Vec<_> = puts.chain(reading.ops()).collect();
        let none = tickets.iter().map(|key| absent(key.as_str()));
        let txn = Txn::new().when(none.chain(also).collect::<Vec<_>>());
        let put = self.write(txn.and_then(ops).or_else(reading.ops())).await;
        self.in_doubt = matches!(put, Err(Failure { kind: Kind::Unknown, .. }));
        let Some(answer) = put? else { return self.look().await };
        if answer.succeeded() {
            self.create = Some(revision_of(&answer));
        }
        self.learn(&reading, &answer).await
    }

    /// Revokes our lease if a ticket write is unconfirmed, so that it cannot commit later.
    /// Otherwise the tickets could appear after our turn and block the queue, with no waiter to use
    /// or remove them.
    async fn call_back(&mut self) -> Result<(), Failure> {
        if let Some(lease) = self.lease.filter(|_| self.in_doubt) {
            self.store.pool.revoke(lease).await?;
            self.lease = None;
        }
        self.in_doubt = false;
        Ok(())
    }

    /// Moves tickets that an earlier run of this agent left behind to our lease. They keep their
    /// queue positions.
    async fn adopt(&mut self, look: &Look) -> Result<Look, StoreError> {
        let keys = &self.store.keys;
        let value = encode(&Ticket::of(self.claim))?;
        let under = PutOptions::new().with_lease(self.lease().await?);
        let places = look.groups.iter().filter_map(|(group, g)| Some((group, g.own.as_ref()?)));
        let (mut unchanged, mut puts) = (Vec::new(), Vec::new());
        for (group, place) in places {
            let key = keys.ticket(group, &self.claim.node);
            unchanged.push(Compare::mod_revision(key.as_str(), CompareOp::Equal, place.changed));
            puts.push(TxnOp::put(key, value.clone(), Some(under.clone())));
        }
        self.write(Txn::new().when(unchanged).and_then(puts)).await?;
        self.look().await
    }

    /// Tries to take a lock slot in every group. If another client wrote first, the inner result is
    /// an error with a fresh snapshot.
    async fn enter(
        &mut self,
        look: &Look,
        next: BTreeMap<String, Slots>,
    ) -> Result<Result<Token, Look>, StoreError> {
        let store = self.store;
        let next = dated_all(next, self.claim, self.since.elapsed());
        let (guards, admit) = admission(store, look, self.claim, &next).await?;
        let again = self.reading();
        let txn = Txn::new().when(guards).and_then(admit).or_else(again.ops());
        let answer = match store.pool.txn(Call::Write, txn).await {
            Err(Failure { kind: Kind::LeaseGone, .. }) => {
                store.ledger.forget();
                return self.look().await.map(Err);
            }
            answer => answer?,
        };
        if answer.succeeded() {
            let token = revision_of(&answer);
            store.admitted.keep(next, token);
            return Ok(Ok(token));
        }
        self.learn(&again, &answer).await.map(Err)
    }

    /// Reads a snapshot of our lock groups, including our predecessor in each queue.
    async fn look(&mut self) -> Result<Look, StoreError> {
        loop {
            let reading = self.reading();
            let txn = Txn::new().and_then(reading.ops());
            let answer = self.store.pool.txn(Call::Read, txn).await?;
            if let Some(look) = self.understand(&reading, &answer)? {
                return Ok(look);
            }
        }
    }

    /// Returns the snapshot in `response`, or reads a new one if that does not identify our
    /// predecessors.
    async fn learn(
        &mut self,
        reading: &Reading<'_>,
        answer: &TxnResponse,
    ) -> Result<Look, StoreError> {
        match self.understand(reading, answer)? {
            Some(look) => Ok(look),
            None => self.look().await,
        }
    }

    /// Parses the snapshot in `response`, and remembers our queue positions for the next read.
    fn understand(
        &mut self,
        reading: &Reading<'_>,
        answer: &TxnResponse,
    ) -> Result<Option<Look>, StoreError> {
        let look = reading.understand(answer)?;
        let own =
            |look: &Look| look.groups.values().find_map(|group| Some(group.own.as_ref()?.create));
        let create = look.as_ref().and_then(own);
        let known = create.is_none() || create == self.create;
        self.create = create.or(self.create);
        self.lines.clear();
        let Some(look) = look.filter(|_| known) else { return Ok(None) };
        if create.is_some() {
            let lines = look.groups.iter().map(|(name, group)| (name.clone(), Line::after(group)));
            self.lines = lines.collect();
        }
        Ok(Some(look))
    }

    fn reading(&self) -> Reading<'a> {
        let unknown = self.create.map_or(Line::Youngest, Line::Before);
        let line = |group: &String| self.lines.get(group).unwrap_or(&unknown).clone();
        let groups = self.groups.iter().map(|group| (group.as_str(), line(group)));
        Reading::new(&self.store.keys, &self.claim.node, groups)
    }

    fn tickets(&self) -> impl Iterator<Item = String> + '_ {
        self.groups.iter().map(|group| self.store.keys.ticket(group, &self.claim.node))
    }

    /// Waits for a change in the watched key `ranges`, and renews our tickets in the meantime.
    async fn wait(
        &mut self,
        watch: &mut Option<Watch>,
        on: &BTreeSet<Range>,
        look: Look,
    ) -> Result<Woken, StoreError> {
        let Some(open) = watch.as_mut().filter(|watch| watch.is_on(on)) else {
            *watch = Some(Watch::on(&self.store.pool, on, watch.take()).await?);
            // Read again: the watch misses changes made between the snapshot and its creation, and
            // may be late to deliver changes made while it was opening.
            return Ok(Woken::Stale);
        };
        let look_again = Instant::now() + self.store.timing.look_again;
        loop {
            tokio::select! {
                news = open.next() => return self.hear(news, watch, look),
                () = sleep_until(self.renew_at) => if !self.renew().await? {
                    return Ok(Woken::Dropped);
                },
                () = sleep_until(look_again) => return Ok(Woken::Stale),
            }
        }
    }

    /// Reads a new snapshot while opening a watch on the semaphores. When we reach the head of the
    /// queue, our predecessor often still holds the slot, so that watch is needed next.
    async fn next(&mut self, watch: &mut Option<Watch>) -> Result<Look, StoreError> {
        let slots = |group: &String| self.store.keys.awaited(&Awaited::Slots(group.clone()));
        let on: BTreeSet<Range> = self.groups.iter().map(slots).collect();
        if watch.as_ref().is_some_and(|watch| watch.is_on(&on)) {
            return self.look().await;
        }
        let pool = &self.store.pool;
        let (open, look) = tokio::join!(Watch::on(pool, &on, watch.take()), self.look());
        let (open, look) = (watch.insert(open?), look?);
        // The watch misses changes made between the snapshot and its creation.
        if open.follows(look.revision) { Ok(look) } else { self.look().await }
    }

    fn hear(&self, news: News, watch: &mut Option<Watch>, look: Look) -> Result<Woken, StoreError> {
        match news {
            News::Changes(changes) => {
                let after = look::after(look, &self.store.keys, self.claim, &changes)?;
                Ok(after.map_or(Woken::Next, |look| Woken::Look(Box::new(look))))
            }
            News::Lost(why) => {
                tracing::debug!(why, "the etcd watch was lost");
                *watch = None;
                Ok(Woken::Stale)
            }
        }
    }

    /// Returns the lease for our tickets, granting one if necessary.
    async fn lease(&mut self) -> Result<i64, Failure> {
        if let Some(lease) = self.lease {
            return Ok(lease);
        }
        let ttl = self.store.timing.ticket_lease;
        let lease = self.store.pool.grant(ttl).await?;
        self.renew_at = Instant::now() + ttl / 3;
        self.lease = Some(lease);
        Ok(lease)
    }

    /// Renews the lease of our tickets. Returns false if it has already expired.
    async fn renew(&mut self) -> Result<bool, Failure> {
        let Some(lease) = self.lease else { return Ok(false) };
        self.renew_at = Instant::now() + self.store.timing.ticket_lease / 3;
        match self.store.pool.keep_alive(lease).await {
            Ok(()) => Ok(true),
            Err(Failure { kind: Kind::LeaseGone, .. }) => {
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
    async fn write(&mut self, txn: Txn) -> Result<Option<TxnResponse>, Failure> {
        match self.store.pool.txn(Call::Write, txn).await {
            Ok(answer) => Ok(Some(answer)),
            Err(Failure { kind: Kind::LeaseGone, .. }) => {
                self.lease = None;
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Removes our tickets, so that they do not block any queue.
    async fn out(&mut self) -> Result<(), StoreError> {
        self.forget();
        self.store.leave(self.groups, &self.claim.node, &self.claim.nonce).await.map(|_| ())
    }

    /// Forgets our queue positions, which do not apply to new tickets.
    fn forget(&mut self) {
        self.create = None;
        self.lines.clear();
    }

    fn tell(&mut self, look: &Look) {
        let views = look.views();
        if self.told.as_ref() != Some(&views) {
            (self.seen)(Ok(views.clone()));
            self.told = Some(views);
        }
    }
}

/// Applies [`with_admission_time`] to the new semaphore of each group.
pub(super) fn dated_all(
    next: BTreeMap<String, Slots>,
    claim: &Holder,
    waited: Duration,
) -> BTreeMap<String, Slots> {
    next.into_iter().map(|(group, slots)| (group, dated(slots, claim, waited))).collect()
}

/// Builds the guards and writes of the transaction that gives `claim` its lock slots. `next` holds
/// the new semaphores, computed from `snapshot`.
pub(super) async fn admission(
    store: &EtcdStore,
    look: &Look,
    claim: &Holder,
    next: &BTreeMap<String, Slots>,
) -> Result<(Vec<Compare>, Vec<TxnOp>), Failure> {
    let (keys, node) = (&store.keys, &claim.node);
    let history = store.ledger.lease(&store.pool).await?;
    let entry = Entry::own(What::Locked, claim, clock::wall());
    let (mut guards, mut admit) = (Vec::new(), Vec::new());
    for (group, slots) in next {
        let Some(seen) = look.groups.get(group) else { continue };
        let create = seen.own.as_ref().map_or(0, |own| own.create);
        let ticket = keys.ticket(group, node);
        guards.extend([
            Compare::mod_revision(keys.slots(group), CompareOp::Equal, seen.revision),
            absent(keys.settle(group)),
            Compare::create_revision(ticket.as_str(), CompareOp::Equal, create),
        ]);
        // A halt that seems to have expired may still be active, if the watch has not yet delivered
        // its key.
        guards.extend(seen.slots.halt.is_some().then(|| absent(keys.halt(group))));
        let stamp = look.revision.max(seen.revision);
        admit.extend([
            TxnOp::put(keys.slots(group), encode(slots)?, None),
            TxnOp::put(keys.holder(group, node), claim.nonce.as_str(), None),
            TxnOp::delete(ticket, None),
            ledger::put(keys.entry(group, stamp), &entry, history)?,
        ]);
        // Lets the next waiter know that it is now the head of the queue.
        admit
            .extend((create > 0).then(|| TxnOp::put(keys.served(group), create.to_string(), None)));
    }
    Ok((guards, admit))
}

pub(super) fn revision_of(answer: &TxnResponse) -> i64 {
    answer.header().map_or(0, ResponseHeader::revision)
}

pub(super) fn absent(key: impl Into<Vec<u8>>) -> Compare {
    Compare::create_revision(key, CompareOp::Equal, 0)
}
