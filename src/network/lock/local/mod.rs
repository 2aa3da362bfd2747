//! The local backend of [`crate::LockStore`]. The semaphores are in a file (for strategy `reboot`)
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
    lock::{
        change::{SemaphoreAdminOp, SemaphoreChange},
        history::{LockHistoryAction, LockHistoryEntry},
        semaphore::{
            GroupSemaphore, GroupViews, LockGroupView, LockQueueTicket, LockSlotHolder,
            SemaphoreRefusal,
        },
    },
    quarantine::{Quarantine, QuarantineChange},
    reason::Reason,
};
use lockkeeper_fleet::record::NodeRecord;
use lockkeeper_host::clock;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use self::{
    canaries::CanaryFiles,
    clients::HubClientRecords,
    queue::{WaitQueue, WaiterHandle},
    storage::LocalLockStorage,
};
pub use self::{
    file::{LocalLockData, StoredGroup},
    storage::{LockDataEdit, LockDatabase},
};
use super::{
    document_dir::DocumentDir,
    error::LockStoreError,
    poll::PollOutcome,
    stored::{FencingToken, SharedValue, release_claim, with_admission_time},
};

pub(super) mod canaries;
pub(super) mod clients;
mod file;
mod queue;
mod storage;

/// The directory beside a machine's lock file in which its agent keeps its documents.
pub(super) const OWN_DOCUMENTS_DIR: &str = "documents";

/// How often a waiter reads the file again, because another process, such as an administrator's
/// command, may have changed it.
const LOCK_FILE_REREAD_INTERVAL: Duration = Duration::from_secs(1);

/// A lock store that keeps its semaphores on this machine.
#[derive(Clone, Debug)]
pub struct LocalStore {
    storage: LocalLockStorage,
    shared: Arc<SharedQueueState>,
    clients: Option<Arc<HubClientRecords>>,
    canaries: Option<Arc<CanaryFiles>>,
    documents: DocumentDir,
}

/// The in-memory state of a local lock store, shared by its clones.
#[derive(Debug)]
struct SharedQueueState {
    queue: Mutex<WaitQueue>,
    /// A change counter that wakes the waiters.
    changes: watch::Sender<u64>,
}

/// Keeps one `acquire` call in the queue. Dropping it removes the ticket and wakes the other
/// waiters.
struct QueueTicketGuard<'a> {
    store: &'a LocalStore,
    handle: WaiterHandle,
}

impl Drop for QueueTicketGuard<'_> {
    fn drop(&mut self) {
        // Leave the queue before waking the other waiters.
        self.handle = WaiterHandle::default();
        self.store.wake_waiters();
    }
}

impl LocalStore {
    /// Creates a store in the file at `path`, which is created on first use. The queue and settle
    /// times are in memory, and are shared only between clones of the store.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        let documents = DocumentDir::new(path.with_file_name(OWN_DOCUMENTS_DIR));
        Self::from_storage(LocalLockStorage::File(path), WaitQueue::default(), documents)
    }

    /// Creates a store in `database`, with the status records of the hub's clients in the directory
    /// `clients`. Clients that were polling before a restart keep their queue positions if they
    /// poll again within `ttl`.
    pub fn with_database(
        database: Arc<dyn LockDatabase>,
        clients: PathBuf,
        ttl: Duration,
    ) -> Result<Self, LockStoreError> {
        let (mut queue, until) = (WaitQueue::default(), Instant::now() + ttl);
        for (group, ticket) in &database.read_data()?.pollers {
            queue.join_as_poller(group, ticket.clone(), until)?;
        }
        let documents = DocumentDir::new(clients.with_extension("documents"));
        let canaries = Some(Arc::new(CanaryFiles::new(clients.with_extension("canaries"))));
        let clients = Some(Arc::new(HubClientRecords::open(clients)));
        Ok(Self {
            clients,
            canaries,
            ..Self::from_storage(LocalLockStorage::Database(database), queue, documents)
        })
    }

    /// Returns the status records of a hub's clients, or `None` for a file-backed store.
    pub(super) fn hub_client_records(&self) -> Option<&HubClientRecords> {
        self.clients.as_deref()
    }

    /// Returns the canary records of a hub's clients. Fails for a file-backed store.
    pub(super) fn canary_files(&self) -> Result<&CanaryFiles, LockStoreError> {
        self.canaries.as_deref().ok_or_else(|| LockStoreError::Unusable {
            message: "canaries need a shared lock (strategy \"etcd-lock\" or \"fleet-lock\")"
                .to_owned(),
        })
    }

    /// Sets the numbers of slots that a hub's configuration lists. A group that only the previous
    /// configuration listed returns to one slot; the others keep what an administrator has set.
    pub fn apply_configured_slot_counts(
        &self,
        configured: &BTreeMap<String, u32>,
    ) -> Result<(), LockStoreError> {
        self.storage.edit_data(|content| {
            // In data without the list, only the configuration can have set the numbers.
            let earlier = content.configured_groups.replace(configured.keys().cloned().collect());
            let earlier = earlier.unwrap_or_else(|| content.groups.keys().cloned().collect());
            let mut counts: BTreeMap<String, u32> =
                earlier.into_iter().map(|group| (group, 1)).collect();
            counts.extend(configured.clone());
            for (group, slots) in counts {
                let (op, by) = (SemaphoreAdminOp::SetMax(slots), "the hub's configuration".into());
                apply_change(
                    content,
                    &group,
                    &SemaphoreChange { op, by, reason: Reason::default() },
                )?;
            }
            Ok(())
        })
    }

    /// Checks that the storage is writable, as far as is known. If the last write failed, tries
    /// another one.
    pub fn check_writable(&self) -> Result<(), LockStoreError> {
        self.storage.check_writable()
    }

    fn from_storage(storage: LocalLockStorage, queue: WaitQueue, documents: DocumentDir) -> Self {
        let shared = SharedQueueState { queue: Mutex::new(queue), changes: watch::Sender::new(0) };
        Self { storage, shared: Arc::new(shared), clients: None, canaries: None, documents }
    }

    pub(super) fn document_dir(&self) -> &DocumentDir {
        &self.documents
    }

    pub(super) async fn acquire_slots(
        &self,
        groups: &[String],
        claim: &LockSlotHolder,
        on_update: impl Fn(Result<GroupViews, LockStoreError>),
    ) -> Result<FencingToken, LockStoreError> {
        let since = Instant::now();
        let guard = QueueTicketGuard { store: self, handle: WaiterHandle::default() };
        let mut changes = self.shared.changes.subscribe();
        let mut last_reported = None;
        loop {
            changes.mark_unchanged();
            match self.enqueue_and_try_admit(groups, claim, &guard.handle, since) {
                Ok(Some(token)) => return Ok(token),
                Ok(None) => {
                    let views = self.view_groups(groups)?;
                    if last_reported.as_ref() != Some(&views) {
                        on_update(Ok(views.clone()));
                        last_reported = Some(views);
                    }
                }
                Err(error @ LockStoreError::Unreachable { .. }) => {
                    last_reported = None;
                    on_update(Err(error));
                }
                Err(error) => return Err(error),
            }
            tokio::select! {
                _ = changes.changed() => {}
                () = sleep(self.recheck_delay(groups)) => {}
            }
        }
    }

    /// Joins the queue, and takes a slot in every group if it is the claim's turn. Succeeds at once
    /// if the claim already holds the slots.
    fn enqueue_and_try_admit(
        &self,
        groups: &[String],
        claim: &LockSlotHolder,
        handle: &WaiterHandle,
        since: Instant,
    ) -> Result<Option<FencingToken>, LockStoreError> {
        let mut queue = self.wait_queue();
        queue.join_as_waiter(groups, claim, handle)?;
        self.try_admit(&mut queue, groups, claim, since)
    }

    /// Takes a slot in every group for a queued claim, if it is that claim's turn.
    fn try_admit(
        &self,
        queue: &mut WaitQueue,
        groups: &[String],
        claim: &LockSlotHolder,
        since: Instant,
    ) -> Result<Option<FencingToken>, LockStoreError> {
        let is_our_turn = queue.is_first_in_all_groups(groups, claim)
            && groups.iter().all(|group| queue.remaining_settle_time(group).is_none());
        let mut pollers = queue.poller_tickets();
        let token = self.storage.edit_data(|content| {
            let token =
                admit_claim_if_possible(content, groups, claim, is_our_turn.then_some(since))?;
            if token.is_some() {
                pollers
                    .retain(|(group, ticket)| ticket.node != claim.node || !groups.contains(group));
            }
            content.pollers = pollers;
            Ok(token)
        })?;
        if token.is_some() {
            queue.remove_admitted(groups, claim);
        }
        Ok(token)
    }

    pub(super) fn poll_for_slot(
        &self,
        group: &str,
        claim: &LockSlotHolder,
        ttl: Duration,
    ) -> Result<PollOutcome, LockStoreError> {
        let now = Instant::now();
        let groups = [group.to_owned()];
        let mut queue = self.wait_queue();
        let is_new = queue.join_as_poller(group, LockQueueTicket::from_claim(claim), now + ttl)?;
        let slots = without_expired_halts(&self.storage.read_data()?.group_semaphore(group));
        // Most polls change nothing, and an edit copies the whole store.
        let may_enter = slots.halt.is_none() && slots.available_slots() > 0;
        if (is_new || may_enter || slots.holder(&claim.node).is_some())
            && let Some(token) = self.try_admit(&mut queue, &groups, claim, now)?
        {
            return Ok(PollOutcome::Granted(token));
        }
        let settling = queue.remaining_settle_time(group).is_some();
        let tickets = queue.tickets(group);
        let ahead = tickets.iter().take_while(|t| t.node != claim.node).count() as u64;
        let queue = tickets.into_iter().filter(|t| t.node == claim.node).collect();
        Ok(PollOutcome::Waiting { ahead, view: LockGroupView { slots, queue, settling } })
    }

    pub(super) fn end_polled_claim(
        &self,
        group: &str,
        node: &str,
        nonce: &str,
        settle: Duration,
    ) -> Result<bool, LockStoreError> {
        let groups = [group.to_owned()];
        let held = self.held_token(&groups, node, nonce)?.is_some();
        if self.wait_queue().leave_group(group, node, nonce) {
            let pollers = self.wait_queue().poller_tickets();
            self.storage.edit_data(|content| {
                content.pollers = pollers;
                Ok(())
            })?;
            self.wake_waiters();
        }
        self.release_slots(&groups, node, nonce, settle).map(|()| held)
    }

    /// Returns how long a waiter sleeps before checking again, if no change wakes it.
    fn recheck_delay(&self, groups: &[String]) -> Duration {
        let queue = self.wait_queue();
        let settles = groups.iter().filter_map(|group| queue.remaining_settle_time(group));
        settles.fold(LOCK_FILE_REREAD_INTERVAL, Duration::min)
    }

    pub(super) fn leave_queues(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<FencingToken>, LockStoreError> {
        self.wait_queue().leave_all_groups(node, nonce);
        self.wake_waiters();
        let content = self.storage.read_data()?;
        Ok(groups.iter().filter_map(|group| content.fencing_token(group, node, nonce)).max())
    }

    pub(super) fn held_token(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<FencingToken>, LockStoreError> {
        let content = self.storage.read_data()?;
        Ok(token_if_held(&content, groups, node, nonce))
    }

    pub(super) fn release_slots(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
        settle: Duration,
    ) -> Result<(), LockStoreError> {
        let released = self
            .storage
            .edit_data(|content| Ok(remove_claim_from_holders(content, groups, node, nonce)))?;
        if !settle.is_zero() {
            let until = Instant::now() + settle;
            for group in &released {
                self.wait_queue().start_settle_time(group, until);
            }
        }
        if !released.is_empty() {
            self.wake_waiters();
        }
        Ok(())
    }

    pub(super) fn view_groups(&self, groups: &[String]) -> Result<GroupViews, LockStoreError> {
        let content = self.storage.read_data()?;
        let mut queue = self.wait_queue();
        let mut view = |group: &String| LockGroupView {
            slots: without_expired_halts(&content.group_semaphore(group)),
            queue: queue.tickets(group),
            settling: queue.remaining_settle_time(group).is_some(),
        };
        Ok(groups.iter().map(|group| (group.clone(), view(group))).collect())
    }

    pub(super) fn group_names(&self) -> Result<Vec<String>, LockStoreError> {
        let content = self.storage.read_data()?;
        let mut all: BTreeSet<String> = content.groups.keys().cloned().collect();
        all.extend(self.wait_queue().groups_with_waiters().cloned());
        Ok(all.into_iter().collect())
    }

    pub(super) fn apply_semaphore_change(
        &self,
        group: &str,
        change: &SemaphoreChange,
    ) -> Result<LockGroupView, LockStoreError> {
        self.storage.edit_data(|content| apply_change(content, group, change))?;
        self.wake_waiters();
        let views = self.view_groups(&[group.to_owned()])?;
        Ok(views.into_values().next().unwrap_or_default())
    }

    pub(super) fn group_history(
        &self,
        group: &str,
    ) -> Result<Vec<LockHistoryEntry>, LockStoreError> {
        let content = self.storage.read_data()?;
        Ok(content.groups.get(group).map_or_default(|group| group.history.to_vec()))
    }

    pub(super) fn read_quarantine(&self) -> Result<Quarantine, LockStoreError> {
        Ok(self.storage.read_data()?.quarantine.clone())
    }

    pub(super) fn change_quarantine(
        &self,
        change: &QuarantineChange,
    ) -> Result<Quarantine, LockStoreError> {
        self.storage.edit_data(|content| {
            content.quarantine = content.quarantine.with_change(change)?;
            Ok(content.quarantine.clone())
        })
    }

    pub(super) fn read_value<T: SharedValue>(&self) -> Result<(T, i64), LockStoreError> {
        let content = self.storage.read_data()?;
        Ok((content.value()?, content.revision.unwrap_or_default()))
    }

    pub(super) fn update_value<T: SharedValue>(
        &self,
        edit: impl Fn(&mut T) -> Result<(), LockStoreError>,
    ) -> Result<T, LockStoreError> {
        self.storage.edit_data(|content| {
            let mut value = content.value()?;
            edit(&mut value)?;
            let json = serde_json::to_string(&value)
                .map_err(|error| LockStoreError::Unusable { message: error.to_string() })?;
            content.values.insert(T::NAME.to_owned(), json);
            Ok(value)
        })
    }

    pub(super) fn publish_node_record(
        &self,
        node: &str,
        record: &NodeRecord,
    ) -> Result<(), LockStoreError> {
        self.storage.edit_data(|content| {
            content.nodes.insert(node.to_owned(), record.clone());
            Ok(())
        })
    }

    pub(super) fn node_records(&self) -> Result<BTreeMap<String, NodeRecord>, LockStoreError> {
        Ok(self.storage.read_data()?.nodes.clone())
    }

    fn wait_queue(&self) -> MutexGuard<'_, WaitQueue> {
        self.shared.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake_waiters(&self) {
        self.shared.changes.send_modify(|changes| *changes += 1);
    }
}

fn apply_change(
    content: &mut LocalLockData,
    group: &str,
    change: &SemaphoreChange,
) -> Result<(), LockStoreError> {
    let slots = without_expired_halts(&content.group_semaphore(group));
    let next = change.apply(&slots)?;
    if next != slots {
        let entry = change.history_entry(&slots, clock::wall_clock_now());
        content.store_changed_semaphores([(group.to_owned(), (next, entry))].into());
    }
    Ok(())
}

/// Returns the claim's fencing token if it holds a slot in all `groups`.
fn token_if_held(
    content: &LocalLockData,
    groups: &[String],
    node: &str,
    nonce: &str,
) -> Option<FencingToken> {
    let tokens: Option<Vec<FencingToken>> =
        groups.iter().map(|group| content.fencing_token(group, node, nonce)).collect();
    tokens?.into_iter().max()
}

/// Gives `claim` a slot in all `groups` if possible. `turn` is the time at which the claim started
/// waiting, or `None` if it is not yet its turn.
fn admit_claim_if_possible(
    content: &mut LocalLockData,
    groups: &[String],
    claim: &LockSlotHolder,
    turn: Option<Instant>,
) -> Result<Option<FencingToken>, LockStoreError> {
    let (node, nonce) = (&claim.node, &claim.nonce);
    if let Some(token) = token_if_held(content, groups, node, nonce) {
        return Ok(Some(token));
    }
    // Release any partial set of slots: holding some while waiting for the rest could deadlock.
    remove_claim_from_holders(content, groups, node, nonce);
    let mut next = BTreeMap::new();
    for group in groups {
        match (without_expired_halts(&content.group_semaphore(group)).admit(claim, 0), turn) {
            (Err(refusal @ SemaphoreRefusal::DuplicateNode { .. }), _) => {
                return Err(refusal.into());
            }
            (Ok(slots), Some(since)) => {
                let entry = LockHistoryEntry::from_holder(
                    LockHistoryAction::Locked,
                    claim,
                    clock::wall_clock_now(),
                );
                next.insert(
                    group.clone(),
                    (with_admission_time(slots, claim, since.elapsed()), entry),
                );
            }
            (Ok(_) | Err(_), _) => return Ok(None),
        }
    }
    content.store_changed_semaphores(next);
    Ok(token_if_held(content, groups, node, nonce))
}

/// Removes the claim from the holders of `groups`, and returns the groups in which it held a slot.
fn remove_claim_from_holders(
    content: &mut LocalLockData,
    groups: &[String],
    node: &str,
    nonce: &str,
) -> Vec<String> {
    let release = |group: &String| {
        Some((group.clone(), release_claim(&content.group_semaphore(group), node, nonce)?))
    };
    let next: BTreeMap<_, _> = groups.iter().filter_map(release).collect();
    let released = next.keys().cloned().collect();
    content.store_changed_semaphores(next);
    released
}

/// Returns the semaphore without its expired halts. The local wall clock is sufficient, because no
/// other machine's clock is involved.
fn without_expired_halts(slots: &GroupSemaphore) -> GroupSemaphore {
    slots.retain_halts(|halt| halt.expires.is_none_or(|at| clock::wall_clock_now() < at))
}
