//! The etcd v3 backend of [`crate::SlotStore`], which documents the methods that both types share.
//!
//! Each group's semaphore is one value without a lease, so that it survives the holder's reboot.
//! Waiters queue with leased tickets. Every change is one transaction, guarded by the revisions
//! that were read.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use etcd_client::{
    Compare, CompareOp, GetOptions, PutOptions, SortOrder, SortTarget, Txn, TxnOp, TxnResponse,
};

pub use self::access::Access;
pub use self::{
    access_error::{AccessError, FileProblem},
    quorum::QuorumError,
};
use lockkeeper_core::lock::{
    change::Change,
    history::{Entry, What},
    semaphore::{Refusal, Slots, SlotsView, Views},
};
use lockkeeper_host::clock;

use self::{
    admitted::Admitted,
    alive::Alive,
    backoff::Backoff,
    client::{Call, Pool},
    failure::{Failure, Kind},
    halt_leases::HaltLeases,
    keys::Keys,
    ledger::Ledger,
    look::{as_get, semaphore},
    value::{Seen, encode},
};
use super::{error::StoreError, stored::Token};

mod access;
mod access_error;
mod admitted;
mod alive;
mod backoff;
mod certificates;
mod client;
mod depart;
pub mod election;
mod failure;
pub mod feed;
mod fleet;
pub mod foreign;
mod halt_leases;
mod hear;
mod in_doubt;
mod keys;
mod ledger;
mod line;
mod look;
mod members;
mod missed;
mod overview;
mod place;
mod poll;
mod quorum;
mod route;
mod tls;
mod unlisted;
mod value;
mod wait;
mod watch;

/// How often a write is attempted while other clients change the same value. Each conflict means
/// that another client has made progress.
const ROUNDS: u32 = 100;
/// How often a write with an unknown outcome is retried before the error is returned to the caller.
const DOUBTS: u32 = 3;

/// Keys per range request, for values of a few hundred bytes.
const PAGE: i64 = 2000;
/// Keys per range request for node records, which have up to a few kilobytes each.
const PAGE_OF_RECORDS: i64 = 250;
/// Lock groups per transaction. etcd allows at most 128 operations in one transaction.
const AT_ONCE: usize = 32;

/// The lease TTLs and the refresh interval of the etcd store.
#[derive(Clone, Copy, Debug)]
struct Timing {
    /// A waiter that does not renew its ticket for this long is removed from the queue.
    ticket_lease: Duration,
    /// A waiter reads the lock again after this long, even if its watch reports no change.
    look_again: Duration,
    /// A node whose agent sends no heartbeat for this long no longer counts as alive.
    alive_lease: Duration,
}

/// A lock store that keeps the fleet's semaphores in etcd.
#[derive(Clone, Debug)]
pub struct EtcdStore {
    pool: Pool,
    keys: Keys,
    timing: Timing,
    quarantine: u32,
    alive: Arc<Alive>,
    ledger: Arc<Ledger>,
    in_doubt: Arc<in_doubt::InDoubt>,
    admitted: Arc<Admitted>,
}

/// The result of one attempt to change semaphores with a guarded transaction.
enum Changed {
    Yes,
    /// The edit changed nothing, so no write was sent.
    Nothing,
    /// A concurrent write or an expired lease made the transaction fail.
    Lost,
}

/// A settle time or timed halt that starts with a semaphore change. An etcd lease measures it.
#[derive(Clone, Copy)]
enum Timer {
    Settle(Duration),
    Halt(Duration),
}

/// A semaphore's new value, and the history entry that describes the change.
type Edited = (Slots, Entry);

impl EtcdStore {
    /// Creates a store whose etcd keys start with `prefix`. Does not connect yet.
    #[must_use]
    pub fn new(access: &Access, prefix: &str) -> Self {
        let timing = Timing {
            ticket_lease: Duration::from_secs(30),
            look_again: Duration::from_secs(60),
            alive_lease: Duration::from_secs(60),
        };
        Self {
            pool: Pool::new(access),
            keys: Keys::new(prefix),
            timing,
            quarantine: 0,
            alive: Arc::default(),
            ledger: Arc::default(),
            in_doubt: Arc::default(),
            admitted: Arc::default(),
        }
    }

    /// Sets how long a waiter's ticket survives without renewal. etcd grants no lease shorter than
    /// about two seconds.
    #[must_use]
    pub fn with_ticket_lease(mut self, lease: Duration) -> Self {
        self.timing.ticket_lease = lease;
        self
    }

    /// Sets how long a node counts as alive after its last heartbeat.
    #[must_use]
    pub fn with_alive_lease(mut self, lease: Duration) -> Self {
        self.timing.alive_lease = lease;
        self
    }

    /// Lets waiters ignore up to `max_overdue` overdue slot holders (see [`Slots::admit`]).
    #[must_use]
    pub(crate) fn with_quarantine(mut self, most: u32) -> Self {
        self.quarantine = most;
        self
    }

    pub(super) async fn leave(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<Token>, StoreError> {
        for _ in 0..=DOUBTS {
            let reads = groups.iter().map(|group| TxnOp::get(self.keys.ticket(group, node), None));
            let answers = self.reads(reads.collect()).await?;
            let found = groups.iter().zip(answers.iter().filter_map(as_get));
            let places = found.filter_map(|(group, get)| {
                let place = line::place(&self.keys, group, get.kvs().first()?);
                (place.ticket.nonce == nonce).then_some((group, place.changed))
            });
            let (mut seen, mut deletes) = (Vec::new(), Vec::new());
            for (group, changed) in places {
                let key = self.keys.ticket(group, node);
                seen.push(Compare::mod_revision(key.as_str(), CompareOp::Equal, changed));
                deletes.push(TxnOp::delete(key, None));
            }
            if deletes.is_empty() {
                let held = self.tokens(groups, node, nonce).await?;
                return Ok(held.into_values().flatten().max());
            }
            match self.pool.txn(Call::Write, Txn::new().when(seen).and_then(deletes)).await {
                // Read again after success, conflict or an unknown outcome: meanwhile the ticket
                // may have expired, been renewed or been admitted.
                Ok(_) | Err(Failure { kind: Kind::Unknown, .. }) => {}
                Err(failure) => return Err(failure.into()),
            }
        }
        Err(StoreError::Unreachable { what: format!("cannot remove the queue tickets of {node}: too many conflicting or unconfirmed writes") })
    }

    pub(super) async fn held(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<Token>, StoreError> {
        let tokens = self.tokens(groups, node, nonce).await?;
        let all: Option<Vec<Token>> = tokens.into_values().collect();
        Ok(all.and_then(|tokens| tokens.into_iter().max()))
    }

    /// Returns the node's fencing token for each group, or `None` for groups in which it holds no
    /// slot.
    async fn tokens(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<BTreeMap<String, Option<Token>>, StoreError> {
        let reads = groups.iter().flat_map(|group| {
            [self.keys.slots(group), self.keys.holder(group, node)].map(|key| TxnOp::get(key, None))
        });
        let answers = self.reads(reads.collect()).await?;
        let gets: Vec<_> = answers.iter().filter_map(as_get).collect();
        let each = groups.iter().zip(gets.chunks_exact(2));
        each.map(|(group, gets)| {
            let (slots, revision) = semaphore(&self.keys.slots(group), gets[0])?;
            let token = gets[1].kvs().first().map_or(revision, etcd_client::KeyValue::mod_revision);
            Ok((group.clone(), slots.held_by(node, nonce).then_some(token)))
        })
        .collect()
    }

    pub(super) async fn release(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
        settle: Duration,
    ) -> Result<(), StoreError> {
        let remove = |slots: &Slots| {
            let held = slots.holder(node).filter(|holder| holder.nonce == nonce);
            Ok(held.map(|holder| {
                (slots.without(node), Entry::own(What::Unlocked, holder, clock::wall()))
            }))
        };
        let timed = Some(Timer::Settle(settle));
        if let Some(seen) = self.admitted.take(&self.keys, groups, node, nonce) {
            // Fast path: the semaphores are often unchanged since our admission. On any failure,
            // fall back to reading them first.
            let tried = self.try_change(&seen, remove, timed).await;
            if tried.is_ok_and(|outcome| matches!(outcome, Changed::Yes)) {
                return Ok(());
            }
        }
        self.change(groups, remove, timed).await
    }

    pub(super) async fn view(&self, groups: &[String]) -> Result<Views, StoreError> {
        let (mut views, mut revision) = (Views::new(), 0);
        for some in groups.chunks(AT_ONCE) {
            views.extend(self.view_some(some, &mut revision).await?);
        }
        Ok(views)
    }

    /// Reads a batch of groups at `revision`. If `revision` is 0, reads the current state and sets
    /// `revision` accordingly.
    async fn view_some(&self, groups: &[String], revision: &mut i64) -> Result<Views, StoreError> {
        let then = GetOptions::new().with_revision(*revision);
        let in_order = then.clone().with_prefix().with_sort(SortTarget::Create, SortOrder::Ascend);
        let reads: Vec<_> = groups
            .iter()
            .flat_map(|group| {
                [
                    TxnOp::get(self.keys.slots(group), Some(then.clone())),
                    TxnOp::get(self.keys.settle(group), Some(then.clone())),
                    HaltLeases::read(&self.keys, group, then.clone()),
                    TxnOp::get(self.keys.queue(group), Some(in_order.clone())),
                ]
            })
            .collect();
        let answer = self.pool.txn(Call::Read, Txn::new().and_then(reads)).await?;
        if *revision == 0 {
            *revision = answer.header().map_or(0, etcd_client::ResponseHeader::revision);
        }
        let answers = answer.op_responses();
        let gets: Vec<_> = answers.iter().filter_map(as_get).collect();
        if gets.len() != 4 * groups.len() {
            return Err(look::incomplete(&self.keys.groups()));
        }
        let each = groups.iter().zip(gets.chunks_exact(4));
        each.map(|(group, gets)| {
            let (slots, _) = semaphore(&self.keys.slots(group), gets[0])?;
            let ticket = |kv| line::ticket(&self.keys, group, kv);
            let mut halt_leases = HaltLeases::default();
            halt_leases.add(gets[2]);
            let view = SlotsView {
                slots: halt_leases.unexpired(&self.keys, group, &slots),
                queue: gets[3].kvs().iter().map(ticket).collect(),
                settling: !gets[1].kvs().is_empty(),
            };
            Ok((group.clone(), view))
        })
        .collect()
    }

    pub(super) async fn groups(&self) -> Result<Vec<String>, StoreError> {
        let prefix = self.keys.groups();
        // '0' is the byte after '/', so this is the first key past the directory.
        let past = |folder: &str| format!("{}0", folder.trim_end_matches('/'));
        let names = GetOptions::new().with_keys_only().with_range(past(&prefix)).with_limit(PAGE);
        let (mut groups, mut from) = (BTreeSet::new(), prefix.clone());
        loop {
            let page = self.pool.get(&from, names.clone()).await?;
            for key in page.kvs().iter().map(|kv| String::from_utf8_lossy(kv.key())) {
                let group = self.keys.group_of(&key);
                // The next page skips the rest of this group, which is mostly history.
                from = group
                    .map_or_else(|| format!("{key}\0"), |group| past(&format!("{prefix}{group}")));
                groups.extend(group.map(str::to_owned));
            }
            if !page.more() {
                return Ok(groups.into_iter().collect());
            }
        }
    }

    pub(super) async fn admin(
        &self,
        group: &str,
        change: &Change,
    ) -> Result<SlotsView, StoreError> {
        let groups = [group.to_owned()];
        let first = OnceLock::new();
        let edit = |slots: &Slots| {
            let next = change.reapply(first.get_or_init(|| slots.clone()), slots)?;
            Ok((next != *slots).then(|| (next, change.entry(slots, clock::wall()))))
        };
        let timed = change.halts_for().map(|secs| Timer::Halt(Duration::from_secs(secs)));
        self.change(&groups, edit, timed).await?;
        self.view(&groups).await?.remove(group).ok_or_else(|| look::incomplete(group))
    }

    pub(super) async fn history(&self, group: &str) -> Result<Vec<Entry>, StoreError> {
        let found = self.pool.all(&self.keys.history(group), PAGE, GetOptions::new()).await?;
        let now = clock::wall();
        let entries = found.iter().filter_map(ledger::entry);
        Ok(entries.filter(|entry| ledger::is_kept(entry, now)).collect())
    }

    /// Applies `edit` to the semaphores of `groups` in one transaction, and starts `timer` in each
    /// changed group. Writes nothing if `edit` changes nothing.
    ///
    /// After a conflict or an unknown outcome, the values are read and edited again, so `edit` must
    /// be idempotent.
    async fn change(
        &self,
        groups: &[String],
        edit: impl Fn(&Slots) -> Result<Option<Edited>, Refusal>,
        timed: Option<Timer>,
    ) -> Result<(), StoreError> {
        let mut backoff = Backoff::conflict();
        let mut doubts = 0;
        for _ in 0..ROUNDS {
            let seen = self.seen(groups).await?;
            match self.try_change(&seen, &edit, timed).await {
                Ok(Changed::Yes | Changed::Nothing) => return Ok(()),
                Ok(Changed::Lost) => backoff.pause().await,
                Err(StoreError::Unreachable { .. }) if doubts < DOUBTS => doubts += 1,
                Err(error) => return Err(error),
            }
        }
        Err(StoreError::Unreachable { what: format!("cannot update the lock of {}: too many conflicting writes", groups.join(", ")) })
    }

    /// Applies `edit` to `snapshot` and writes the result, unless the edit changes nothing or the
    /// stored semaphores have changed since the snapshot.
    async fn try_change(
        &self,
        seen: &Seen,
        edit: impl Fn(&Slots) -> Result<Option<Edited>, Refusal>,
        timed: Option<Timer>,
    ) -> Result<Changed, StoreError> {
        let mut edits = BTreeMap::new();
        for (group, (slots, _)) in &seen.groups {
            if let Some(edited) = edit(slots)? {
                edits.insert(group.clone(), edited);
            }
        }
        if edits.is_empty() {
            return Ok(Changed::Nothing);
        }
        match self.swap(seen, &edits, timed).await {
            Ok(answer) if answer.succeeded() => Ok(Changed::Yes),
            Ok(_) => Ok(Changed::Lost),
            Err(Failure { kind: Kind::LeaseGone, .. }) => {
                self.ledger.forget();
                Ok(Changed::Lost)
            }
            Err(failure) => Err(failure.into()),
        }
    }

    async fn seen(&self, groups: &[String]) -> Result<Seen, StoreError> {
        let reads: Vec<_> = groups
            .iter()
            .flat_map(|group| {
                [
                    TxnOp::get(self.keys.slots(group), None),
                    HaltLeases::read(&self.keys, group, GetOptions::new()),
                ]
            })
            .collect();
        let answer = self.pool.txn(Call::Read, Txn::new().and_then(reads)).await?;
        let answers = answer.op_responses();
        let gets: Vec<_> = answers.iter().filter_map(as_get).collect();
        let mut halt_leases = HaltLeases::default();
        let read = groups.iter().zip(gets.chunks_exact(2)).map(|(group, gets)| {
            let (slots, revision) = semaphore(&self.keys.slots(group), gets[0])?;
            halt_leases.add(gets[1]);
            Ok((group.clone(), (halt_leases.unexpired(&self.keys, group, &slots), revision)))
        });
        Ok(Seen {
            revision: answer.header().map_or(0, etcd_client::ResponseHeader::revision),
            groups: read.collect::<Result<_, StoreError>>()?,
            halt_leases,
            also: Vec::new(),
        })
    }

    /// Writes the edited semaphores with their holder keys and history entries, in one transaction
    /// that fails if they have changed since `snapshot`.
    async fn swap(
        &self,
        seen: &Seen,
        edits: &BTreeMap<String, Edited>,
        timed: Option<Timer>,
    ) -> Result<TxnResponse, Failure> {
        let history = self.ledger.lease(&self.pool).await?;
        let (settle, halt) = match timed {
            Some(Timer::Settle(lasts)) if !lasts.is_zero() => {
                (Some(self.pool.grant(lasts).await?), None)
            }
            Some(Timer::Halt(lasts)) if !lasts.is_zero() => {
                (None, Some(self.pool.grant(lasts).await?))
            }
            Some(_) | None => (None, None),
        };
        let (mut unchanged, mut ops) = (seen.also.clone(), Vec::new());
        for (group, (next, entry)) in edits {
            let Some((slots, revision)) = seen.groups.get(group) else { continue };
            let key = self.keys.slots(group);
            unchanged.push(Compare::mod_revision(key.as_str(), CompareOp::Equal, *revision));
            ops.push(TxnOp::put(key, encode(next)?, None));
            ops.push(ledger::put(self.keys.entry(group, seen.revision), entry, history)?);
            let gone = slots.holders.iter().filter(|h| next.holder(&h.node).is_none());
            ops.extend(gone.map(|h| TxnOp::delete(self.keys.holder(group, &h.node), None)));
            let new = next.holders.iter().filter(|h| slots.holder(&h.node).is_none());
            ops.extend(
                new.map(|h| TxnOp::put(self.keys.holder(group, &h.node), h.nonce.as_str(), None)),
            );
            ops.extend(seen.halt_leases.writes(&self.keys, group, (slots, next), halt));
            ops.extend(settle.map(|lease| {
                TxnOp::put(self.keys.settle(group), "", Some(PutOptions::new().with_lease(lease)))
            }));
        }
        self.pool.txn(Call::Write, Txn::new().when(unchanged).and_then(ops)).await
    }

    async fn reads(&self, ops: Vec<TxnOp>) -> Result<Vec<etcd_client::TxnOpResponse>, StoreError> {
        let wanted = ops.len();
        let answers = self.pool.txn(Call::Read, Txn::new().and_then(ops)).await?.op_responses();
        if answers.len() == wanted {
            Ok(answers)
        } else {
            Err(look::incomplete(&self.keys.groups()))
        }
    }
}
