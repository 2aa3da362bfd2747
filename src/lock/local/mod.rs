//! The local backend of [`crate::SlotStore`]. The semaphores are in a file (for strategy `reboot`)
//! or in an embedded database (for a hub), and the queue is in this process's memory.
//!
//! It follows the same contract as the etcd backend, so callers need not distinguish them. The file
//! is tiny and rarely changes, so changes are synchronous: dropping a future can never interrupt
//! one.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use lockkeeper_core::{
    fleet::record::NodeRecord,
    lock::{
        change::Change,
        history::{Entry, What},
        semaphore::{Holder, Refusal, Slots, SlotsView, Ticket, Views},
    },
};
use lockkeeper_host::clock;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use self::{
    clients::Clients,
    queue::{Alive, Queue},
    storage::Storage,
};
pub use self::{
    file::{Content, Group},
    storage::{Database, Edit},
};
use super::{
    error::StoreError,
    poll::Polled,
    stored::{Token, dated},
};

mod clients;
mod file;
mod queue;
mod storage;

/// How often a waiter reads the file again, because another process, such as an administrator's
/// command, may have changed it.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// A lock store that keeps its semaphores on this machine.
#[derive(Clone, Debug)]
pub struct LocalStore {
    storage: Storage,
    room: Arc<Room>,
    clients: Option<Arc<Clients>>,
}

/// The in-memory state of a local lock store, shared by its clones.
#[derive(Debug)]
struct Room {
    queue: Mutex<Queue>,
    /// A change counter that wakes the waiters.
    changes: watch::Sender<u64>,
}

/// Keeps one `acquire` call in the queue. Dropping it removes the ticket and wakes the other
/// waiters.
struct Stay<'a> {
    store: &'a LocalStore,
    alive: Alive,
}

impl Drop for Stay<'_> {
    fn drop(&mut self) {
        // Leave the queue before waking the other waiters.
        self.alive = Alive::default();
        self.store.wake();
    }
}

impl LocalStore {
    /// Creates a store in the file at `path`, which is created on first use. The queue and settle
    /// times are in memory, and are shared only between clones of the store.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self::on(Storage::File(path.into()), Queue::default())
    }

    /// Creates a store in `database`, with the status records of the hub's clients in the directory
    /// `clients`. Clients that were polling before a restart keep their queue positions if they
    /// poll again within `ttl`.
    pub fn with_database(
        database: Arc<dyn Database>,
        clients: PathBuf,
        ttl: Duration,
    ) -> Result<Self, StoreError> {
        let (mut queue, until) = (Queue::default(), Instant::now() + ttl);
        for (group, ticket) in &database.content()?.pollers {
            queue.join_until(group, ticket.clone(), until)?;
        }
        let clients = Some(Arc::new(Clients::open(clients)));
        Ok(Self { clients, ..Self::on(Storage::Database(database), queue) })
    }

    /// Returns the status records of a hub's clients, or `None` for a file-backed store.
    pub(super) fn clients(&self) -> Option<&Clients> {
        self.clients.as_deref()
    }

    /// Checks that the storage is writable, as far as is known. If the last write failed, tries
    /// another one.
    pub fn writable(&self) -> Result<(), StoreError> {
        self.storage.writable()
    }

    fn on(storage: Storage, queue: Queue) -> Self {
        let room = Room { queue: Mutex::new(queue), changes: watch::Sender::new(0) };
        Self { storage, room: Arc::new(room), clients: None }
    }

    pub(super) async fn acquire(
        &self,
        groups: &[String],
        claim: &Holder,
        seen: impl Fn(Result<Views, StoreError>),
    ) -> Result<Token, StoreError> {
        let since = Instant::now();
        let stay = Stay { store: self, alive: Alive::default() };
        let mut changes = self.room.changes.subscribe();
        let mut told = None;
        loop {
            changes.mark_unchanged();
            match self.enter(groups, claim, &stay.alive, since) {
                Ok(Some(token)) => return Ok(token),
                Ok(None) => {
                    let views = self.view(groups)?;
                    if told.as_ref() != Some(&views) {
                        seen(Ok(views.clone()));
                        told = Some(views);
                    }
                }
                Err(error @ StoreError::Unreachable { .. }) => {
                    told = None;
                    seen(Err(error));
                }
                Err(error) => return Err(error),
            }
            tokio::select! {
                _ = changes.changed() => {}
                () = sleep(self.pause(groups)) => {}
            }
        }
    }

    /// Joins the queue, and takes a slot in every group if it is the claim's turn. Succeeds at once
    /// if the claim already holds the slots.
    fn enter(
        &self,
        groups: &[String],
        claim: &Holder,
        alive: &Alive,
        since: Instant,
    ) -> Result<Option<Token>, StoreError> {
        let mut queue = self.queue();
        queue.join(groups, claim, alive)?;
        self.attempt(&mut queue, groups, claim, since)
    }

    /// Takes a slot in every group for a queued claim, if it is that claim's turn.
    fn attempt(
        &self,
        queue: &mut Queue,
        groups: &[String],
        claim: &Holder,
        since: Instant,
    ) -> Result<Option<Token>, StoreError> {
        let turn = queue.is_head(groups, claim)
            && groups.iter().all(|group| queue.settling(group).is_none());
        let mut pollers = queue.pollers();
        let token = self.storage.change(|content| {
            let token = admit(content, groups, claim, turn.then_some(since))?;
            if token.is_some() {
                pollers
                    .retain(|(group, ticket)| ticket.node != claim.node || !groups.contains(group));
            }
            content.pollers = pollers;
            Ok(token)
        })?;
        if token.is_some() {
            queue.admitted(groups, claim);
        }
        Ok(token)
    }

    pub(super) fn poll(
        &self,
        group: &str,
        claim: &Holder,
        ttl: Duration,
    ) -> Result<Polled, StoreError> {
        let now = Instant::now();
        let groups = [group.to_owned()];
        let mut queue = self.queue();
        queue.join_until(group, Ticket::of(claim), now + ttl)?;
        if let Some(token) = self.attempt(&mut queue, &groups, claim, now)? {
            return Ok(Polled::Granted(token));
        }
        let slots = effective(&self.storage.read()?.slots(group));
        let settling = queue.settling(group).is_some();
        let tickets = queue.tickets(group);
        let ahead = tickets.iter().take_while(|t| t.node != claim.node).count() as u64;
        let queue = tickets.into_iter().filter(|t| t.node == claim.node).collect();
        Ok(Polled::Waiting { ahead, view: SlotsView { slots, queue, settling } })
    }

    pub(super) fn depart(
        &self,
        group: &str,
        node: &str,
        nonce: &str,
        settle: Duration,
    ) -> Result<bool, StoreError> {
        let groups = [group.to_owned()];
        let held = self.held(&groups, node, nonce)?.is_some();
        if self.queue().leave_group(group, node, nonce) {
            let pollers = self.queue().pollers();
            self.storage.change(|content| {
                content.pollers = pollers;
                Ok(())
            })?;
            self.wake();
        }
        self.release(&groups, node, nonce, settle).map(|()| held)
    }

    /// Returns how long a waiter sleeps before checking again, if no change wakes it.
    fn pause(&self, groups: &[String]) -> Duration {
        let queue = self.queue();
        let settles = groups.iter().filter_map(|group| queue.settling(group));
        settles.fold(LOOK_AGAIN, Duration::min)
    }

    pub(super) fn leave(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<Token>, StoreError> {
        self.queue().leave(node, nonce);
        self.wake();
        let content = self.storage.read()?;
        Ok(groups.iter().filter_map(|group| content.token(group, node, nonce)).max())
    }

    pub(super) fn held(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<Token>, StoreError> {
        let content = self.storage.read()?;
        Ok(held(&content, groups, node, nonce))
    }

    pub(super) fn release(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
        settle: Duration,
    ) -> Result<(), StoreError> {
        let left = self.storage.change(|content| Ok(give_back(content, groups, node, nonce)))?;
        if !settle.is_zero() {
            let until = Instant::now() + settle;
            for group in &left {
                self.queue().settle(group, until);
            }
        }
        if !left.is_empty() {
            self.wake();
        }
        Ok(())
    }

    pub(super) fn view(&self, groups: &[String]) -> Result<Views, StoreError> {
        let content = self.storage.read()?;
        let mut queue = self.queue();
        let mut view = |group: &String| SlotsView {
            slots: effective(&content.slots(group)),
            queue: queue.tickets(group),
            settling: queue.settling(group).is_some(),
        };
        Ok(groups.iter().map(|group| (group.clone(), view(group))).collect())
    }

    pub(super) fn groups(&self) -> Result<Vec<String>, StoreError> {
        let content = self.storage.read()?;
        let mut all: BTreeSet<String> = content.groups.keys().cloned().collect();
        all.extend(self.queue().groups().cloned());
        Ok(all.into_iter().collect())
    }

    pub(super) fn admin(&self, group: &str, change: &Change) -> Result<SlotsView, StoreError> {
        self.storage.change(|content| {
            let slots = effective(&content.slots(group));
            let next = change.apply(&slots)?;
            if next != slots {
                let entry = change.entry(&slots, clock::wall());
                content.set([(group.to_owned(), (next, entry))].into());
            }
            Ok(())
        })?;
        self.wake();
        let views = self.view(&[group.to_owned()])?;
        Ok(views.into_values().next().unwrap_or_default())
    }

    pub(super) fn history(&self, group: &str) -> Result<Vec<Entry>, StoreError> {
        let content = self.storage.read()?;
        Ok(content.groups.get(group).map(|group| group.history.clone()).unwrap_or_default())
    }

    pub(super) fn publish(&self, node: &str, record: &NodeRecord) -> Result<(), StoreError> {
        self.storage.change(|content| {
            content.nodes.insert(node.to_owned(), record.clone());
            Ok(())
        })
    }

    pub(super) fn nodes(&self) -> Result<BTreeMap<String, NodeRecord>, StoreError> {
        Ok(self.storage.read()?.nodes.clone())
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.room.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake(&self) {
        self.room.changes.send_modify(|changes| *changes += 1);
    }
}

/// Returns the claim's fencing token if it holds a slot in all `groups`.
fn held(content: &Content, groups: &[String], node: &str, nonce: &str) -> Option<Token> {
    let tokens: Option<Vec<Token>> =
        groups.iter().map(|group| content.token(group, node, nonce)).collect();
    tokens?.into_iter().max()
}

/// Gives `claim` a slot in all `groups` if possible. `turn` is the time at which the claim started
/// waiting, or `None` if it is not yet its turn.
fn admit(
    content: &mut Content,
    groups: &[String],
    claim: &Holder,
    turn: Option<Instant>,
) -> Result<Option<Token>, StoreError> {
    let (node, nonce) = (&claim.node, &claim.nonce);
    if let Some(token) = held(content, groups, node, nonce) {
        return Ok(Some(token));
    }
    // Release any partial set of slots: holding some while waiting for the rest could deadlock.
    give_back(content, groups, node, nonce);
    let mut next = BTreeMap::new();
    for group in groups {
        match (effective(&content.slots(group)).admit(claim, 0), turn) {
            (Err(refusal @ Refusal::DuplicateNode { .. }), _) => return Err(refusal.into()),
            (Ok(slots), Some(since)) => {
                let entry = Entry::own(What::Locked, claim, clock::wall());
                next.insert(group.clone(), (dated(slots, claim, since.elapsed()), entry));
            }
            (Ok(_) | Err(_), _) => return Ok(None),
        }
    }
    content.set(next);
    Ok(held(content, groups, node, nonce))
}

/// Removes the claim from the holders of `groups`, and returns the groups in which it held a slot.
fn give_back(content: &mut Content, groups: &[String], node: &str, nonce: &str) -> Vec<String> {
    let mut next = BTreeMap::new();
    for group in groups {
        let slots = content.slots(group);
        if let Some(holder) = slots.holder(node).filter(|holder| holder.nonce == nonce) {
            let entry = Entry::own(What::Unlocked, holder, clock::wall());
            next.insert(group.clone(), (slots.without(node), entry));
        }
    }
    let left = next.keys().cloned().collect();
    content.set(next);
    left
}

/// Returns the semaphore without its expired halts. The local wall clock is sufficient, because no
/// other machine's clock is involved.
fn effective(slots: &Slots) -> Slots {
    slots.retain_halts(|halt| halt.expires.is_none_or(|at| clock::wall() < at))
}
