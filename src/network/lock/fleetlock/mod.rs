//! The FleetLock backend of [`crate::LockStore`]: a client for airlock, poseidon's fleetlock server
//! and lockkeeper-hub.
//!
//! The protocol has only lock and unlock requests, and cannot show who holds a slot. Waiting
//! therefore means polling, and [`FleetLockStore::held_token`] always fails. lockkeeper-hub can
//! also show and halt groups; with other servers, a node whose update failed keeps its slot
//! instead.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher as _, RandomState},
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use jiff::Timestamp;
use lockkeeper_core::{
    lock::{
        author::Author,
        change::{SemaphoreAdminOp, SemaphoreChange},
        history::LockHistoryEntry,
        semaphore::{
            GroupHalt, GroupSemaphore, GroupViews, LockGroupView, LockQueueTicket, LockSlotHolder,
            SemaphoreRefusal,
        },
    },
    reason::Reason,
};
use lockkeeper_fleet::shared_settings::SharedSettings;
use tokio::time::{Instant, sleep_until, timeout};

use self::{
    addresses::AddressFile,
    http::{FleetLockClient, LockOperation, LockRequestError},
    memory::HubMemory,
    reminder::ClientIdentity,
    retained_slot::{RetainedSlot, RetainedSlotFile},
};
pub use self::{
    addresses::{AddressReader, HUB_ADDRESSES_FILE},
    memory::HUB_MEMORY_FILE,
    retained_slot::RETAINED_SLOT_FILE_NAME as RETAINED_SLOT_FILE,
    transport::FleetLockServer,
};
use super::{error::LockStoreError, stored::FencingToken};

pub mod access;
mod addresses;
mod canaries;
mod expiry;
mod holders;
mod http;
pub mod join;
mod memory;
mod records;
pub mod reminder;
mod retained_slot;
mod transport;
pub mod wire;

/// The upper limit for the delay between polls, whatever the server's `Retry-After` header says.
const MAX_POLL_DELAY: Duration = Duration::from_secs(300);
/// How much longer than it was asked to the hub may take to end a wait.
const WAIT_GRACE: Duration = Duration::from_secs(2);
/// How long to wait before querying groups again at a server that does not support group queries.
const GROUP_QUERY_RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// A lock store backed by a FleetLock server. Each claim is limited to one group.
#[derive(Clone, Debug)]
pub struct FleetLockStore {
    http: FleetLockClient,
    interval: Duration,
    /// The id that this node uses at servers other than lockkeeper-hub.
    third_party_id: Option<String>,
    /// The file which records that this node keeps its slot because the server cannot halt the
    /// group.
    retained_slot_file: Option<RetainedSlotFile>,
    cache: Arc<Mutex<ServerCache>>,
}

/// Cached results of earlier requests to the FleetLock server.
#[derive(Debug, Default)]
struct ServerCache {
    /// The group's state according to the last lock request.
    last_views: GroupViews,
    /// Why that request did not reach the server.
    last_error: Option<String>,
    /// When the server was last found not to support group queries.
    groups_unsupported_since: Option<Instant>,
    /// When the server was last found not to accept node records.
    records_unsupported_since: Option<Instant>,
    /// The hub has reported that it sends the fleet's notifications.
    hub_sends_notifications: bool,
    next_report_secs: Option<u32>,
    /// The settings in the hub's last description of a group.
    settings: Option<SharedSettings>,
    /// The tokens of the roll calls in its last description of each group.
    roll_calls: BTreeMap<String, BTreeSet<String>>,
}

impl FleetLockStore {
    /// Creates a store for the FleetLock `server`. Does not connect yet.
    #[must_use]
    pub fn new(server: &FleetLockServer) -> Self {
        Self {
            http: FleetLockClient::new(server),
            interval: server.interval,
            third_party_id: None,
            retained_slot_file: None,
            cache: Arc::default(),
        }
    }

    /// Sets the agent's state directory. If the server cannot halt a group, a file there records
    /// that this node keeps its slot after a failed update.
    #[must_use]
    pub fn with_state_dir(self, state_dir: &Path) -> Self {
        Self { retained_slot_file: Some(RetainedSlotFile::in_dir(state_dir)), ..self }
    }

    /// Follows the hub to the addresses that it has announced to the agent with this `state_dir`.
    #[must_use]
    pub fn following_moves(mut self, state_dir: &Path, reader: AddressReader) -> Self {
        self.http.transport.addresses = Some(AddressFile::new(state_dir, reader));
        self
    }

    /// Makes this the store of the agent in `group`: it keeps in `state_dir` what the hub has announced,
    /// and what the hub needs to be told if it loses its data.
    #[must_use]
    pub fn for_agent(mut self, state_dir: &Path, group: &str) -> Self {
        self.http.transport.memory = Some(Arc::new(HubMemory::open(state_dir, group)));
        self.following_moves(state_dir, AddressReader::Agent)
    }

    /// Sets the id that this node uses at servers other than lockkeeper-hub.
    #[must_use]
    pub fn with_third_party_id(self, id: String) -> Self {
        Self { third_party_id: Some(id), ..self }
    }

    /// Polls the server until it grants a slot. The fencing token is 0 if the server sends none.
    pub(super) async fn acquire_slots(
        &self,
        groups: &[String],
        claim: &LockSlotHolder,
        on_update: impl Fn(Result<GroupViews, LockStoreError>),
    ) -> Result<FencingToken, LockStoreError> {
        let group = self.single_group(groups)?;
        let (mut last_reported, mut id) = (None, None);
        loop {
            let (pause, last_change) = match self.request_slot(group, claim, &mut id).await {
                Ok(token) => {
                    self.cache_views(GroupViews::new());
                    return Ok(token);
                }
                Err(LockRequestError::Busy { problem, retry_after, last_change }) => {
                    let view = problem
                        .view
                        .clone()
                        .map(|view| self.restore_own_node_id_in_view(view, claim));
                    let view = view.unwrap_or_else(|| self.view_from_refusal(claim, &problem));
                    let views = GroupViews::from([(group.to_owned(), view)]);
                    self.cache_views(views.clone());
                    if last_reported.as_ref() != Some(&views) {
                        on_update(Ok(views.clone()));
                        last_reported = Some(views);
                    }
                    (retry_after, last_change)
                }
                Err(LockRequestError::Overloaded(pause)) => (Some(pause), None),
                Err(LockRequestError::DuplicateId(problem)) => {
                    let (node, view) = (claim.node.clone(), problem.view.as_ref());
                    let other = view.and_then(|view| view.slots.holder(&node));
                    let name = other.map_or(problem.value.clone(), |other| other.name.clone());
                    // The slot may be left over from an earlier request by this machine. Report the
                    // view, so that the agent can recognise and release it.
                    if let Some(view) = view {
                        on_update(Ok(GroupViews::from([(group.to_owned(), view.clone())])));
                    }
                    return Err(SemaphoreRefusal::DuplicateNode { node, name }.into());
                }
                Err(LockRequestError::Failed(error @ LockStoreError::Unreachable { .. })) => {
                    last_reported = None;
                    self.response_cache().last_error = Some(error.to_string());
                    on_update(Err(error));
                    (None, None)
                }
                Err(LockRequestError::Failed(error)) => return Err(error),
            };
            let pause = pause.unwrap_or(self.interval).min(MAX_POLL_DELAY);
            let next_poll = Instant::now() + jittered(pause);
            if let Some(seen) = last_change {
                let wait =
                    timeout(pause + WAIT_GRACE, self.http.wait_for_change(group, seen, pause));
                if wait.await == Ok(true) {
                    continue;
                }
            }
            sleep_until(next_poll).await;
        }
    }

    /// Sends one lock request. The client id is determined on the first call and cached in `id`, so
    /// that it stays the same throughout one wait.
    async fn request_slot(
        &self,
        group: &str,
        claim: &LockSlotHolder,
        id: &mut Option<String>,
    ) -> Result<FencingToken, LockRequestError> {
        let client_id = match id {
            Some(client_id) => client_id.clone(),
            None => self.client_id_for_server(group, &claim.node).await?,
        };
        *id = Some(client_id.clone());
        let caller =
            ClientIdentity { id: client_id, nonce: claim.nonce.clone(), name: claim.name.clone() };
        self.http.lock_or_unlock(LockOperation::Lock, group, caller).await
    }

    /// Returns the id by which this FleetLock server should know the node.
    async fn client_id_for_server(
        &self,
        group: &str,
        node: &str,
    ) -> Result<String, LockStoreError> {
        match &self.third_party_id {
            Some(id) if self.query_group(group).await?.is_none() => Ok(id.clone()),
            Some(_) | None => Ok(node.to_owned()),
        }
    }

    /// Replaces this node's third-party id in `view` with its node id. Early hub versions list the
    /// node under the third-party id.
    fn restore_own_node_id_in_view(
        &self,
        mut view: LockGroupView,
        claim: &LockSlotHolder,
    ) -> LockGroupView {
        let holders = view.slots.holders.iter_mut().map(|holder| &mut holder.node);
        let ids = holders.chain(view.queue.iter_mut().map(|ticket| &mut ticket.node));
        for id in ids.filter(|id| self.third_party_id.as_ref() == Some(id)) {
            id.clone_from(&claim.node);
        }
        view
    }

    /// Cancels a claim. FleetLock cannot tell whether a slot was granted, so this waits for any
    /// request in flight, always unlocks, and never returns a token.
    pub(super) async fn leave_queues(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<FencingToken>, LockStoreError> {
        self.release_slots(groups, node, nonce).await.map(|()| None)
    }

    /// Always fails: FleetLock cannot report who holds a slot, and neither answer is safe to guess.
    pub(super) fn held_token(&self) -> Result<Option<FencingToken>, LockStoreError> {
        Err(self.unsupported_operation_error("tell who holds a slot"))
    }

    /// Releases the slot. The server decides on the group's settle time.
    ///
    /// # Errors
    /// Also fails while the node keeps its slot as a substitute for a halt.
    pub(super) async fn release_slots(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<(), LockStoreError> {
        let group = self.single_group(groups)?;
        if let Some(retained) = self.retained_slot(group)? {
            self.retry_deferred_halt(retained).await?;
        }
        // Unlock under both ids, because the slot may have been taken with another version of the
        // agent or the hub.
        for id in self.third_party_id.as_deref().into_iter().chain([node]) {
            self.send_unlock(group, id, nonce).await?;
        }
        self.cache_views(GroupViews::new());
        Ok(())
    }

    async fn send_unlock(&self, group: &str, id: &str, nonce: &str) -> Result<(), LockStoreError> {
        let caller = ClientIdentity {
            id: id.to_owned(),
            nonce: nonce.to_owned(),
            ..ClientIdentity::default()
        };
        match self.http.lock_or_unlock(LockOperation::Unlock, group, caller).await {
            Ok(_) => Ok(()),
            // Some servers reject an unlock by a non-holder with "held by another". Either way, we
            // hold no slot.
            Err(LockRequestError::Busy { problem, .. }) if problem.kind == "lock_held" => Ok(()),
            Err(LockRequestError::DuplicateId(_)) => Ok(()),
            Err(error) => Err(self.http.hub_request_error(error)),
        }
    }

    /// Retries the halt for which the slot was kept, since the server may support halts by now.
    /// Fails if it still does not.
    async fn retry_deferred_halt(&self, retained: RetainedSlot) -> Result<(), LockStoreError> {
        let reason = retained.change.reason.clone();
        if self.http.query_or_change_group(&retained.group, Some(retained.change)).await?.is_some()
        {
            return self.clear_retained_slot();
        }
        let message = format!(
            "an update failed on this machine ({reason}), and {} cannot halt the group: this machine keeps its \
                slot to block the others, until you run `rebootctl resume` on it",
            self.http.url()
        );
        Err(LockStoreError::Unreachable { message })
    }

    /// Returns the group's state. If the server does not support group queries, returns the result
    /// of the last lock request, which may be empty.
    pub(super) async fn view_groups(
        &self,
        groups: &[String],
    ) -> Result<GroupViews, LockStoreError> {
        let group = self.single_group(groups)?;
        let mut views = match self.query_group(group).await? {
            Some(view) => GroupViews::from([(group.to_owned(), view)]),
            None => self.cached_group_views()?,
        };
        if let Some(retained) = self.retained_slot(group)?
            && let SemaphoreAdminOp::Halt { halt, .. } = retained.change.op
        {
            let view = views.entry(group.to_owned()).or_insert_with(|| {
                let own = placeholder_holder(
                    &halt.by.to_string(),
                    "keeps its slot because an update failed on this machine",
                );
                LockGroupView {
                    slots: GroupSemaphore { holders: vec![own], ..GroupSemaphore::default() },
                    ..LockGroupView::default()
                }
            });
            view.slots = view.slots.with_halt(halt);
        }
        Ok(views)
    }

    /// Queries the group's state. Returns `None` if the server does not support group queries.
    pub(super) async fn query_group(
        &self,
        group: &str,
    ) -> Result<Option<LockGroupView>, LockStoreError> {
        if self.is_known_as_third_party() {
            return Ok(None);
        }
        let response = self.http.send_group_request(group, None, false).await?;
        let mut cache = self.response_cache();
        cache.groups_unsupported_since = response.is_none().then(Instant::now);
        let Some(response) = response else {
            cache.settings = None;
            return Ok(None);
        };
        cache.settings = response.settings;
        cache.roll_calls.insert(group.to_owned(), response.roll_calls);
        Ok(Some(response.view))
    }

    pub(super) fn last_roll_calls(&self, groups: &[String]) -> BTreeSet<String> {
        let cache = self.response_cache();
        groups.iter().filter_map(|group| cache.roll_calls.get(group)).flatten().cloned().collect()
    }

    pub(super) fn last_settings(&self) -> Option<SharedSettings> {
        self.response_cache().settings.clone()
    }

    fn is_known_as_third_party(&self) -> bool {
        let since = self.response_cache().groups_unsupported_since;
        since.is_some_and(|since| since.elapsed() < GROUP_QUERY_RETRY_INTERVAL)
    }

    /// Returns the group's state according to the last lock request, or that request's error.
    fn cached_group_views(&self) -> Result<GroupViews, LockStoreError> {
        let cache = self.response_cache();
        match cache.last_error.clone() {
            None => Ok(cache.last_views.clone()),
            Some(message) => Err(LockStoreError::Unreachable { message }),
        }
    }

    /// Returns the group's lock history. Fails if the server is not lockkeeper-hub.
    pub(super) async fn group_history(
        &self,
        group: &str,
    ) -> Result<Vec<LockHistoryEntry>, LockStoreError> {
        let history =
            self.http.send_group_request(group, None, true).await?.map(|parsed| parsed.history);
        history.ok_or_else(|| self.unsupported_operation_error("tell what happened to a group"))
    }

    pub(super) fn group_names(&self) -> Result<Vec<String>, LockStoreError> {
        Ok(self.cached_group_views()?.into_keys().collect())
    }

    /// Applies an administrative change at lockkeeper-hub. Fails for other servers, and for changes
    /// that only the hub itself may make.
    pub(super) async fn apply_semaphore_change(
        &self,
        group: &str,
        change: &SemaphoreChange,
    ) -> Result<LockGroupView, LockStoreError> {
        match &change.op {
            SemaphoreAdminOp::Halt { .. }
            | SemaphoreAdminOp::Resume
            | SemaphoreAdminOp::EndHalt(_)
            | SemaphoreAdminOp::Unlock(_)
            | SemaphoreAdminOp::SetMax(_)
            | SemaphoreAdminOp::Lock(_)
            | SemaphoreAdminOp::Order(_)
            | SemaphoreAdminOp::WithdrawOrder { .. } => {}
            SemaphoreAdminOp::MarkOverdue { .. } | SemaphoreAdminOp::Restore(_) => {
                return Err(self.unsupported_operation_error("change a group: do it at the server"));
            }
        }
        let changed = self.http.query_or_change_group(group, Some(change.clone())).await?;
        let ends_halt =
            matches!(change.op, SemaphoreAdminOp::Resume | SemaphoreAdminOp::EndHalt(_));
        if ends_halt && self.retained_slot(group)?.is_some() {
            self.clear_retained_slot()?;
            return Ok(changed.unwrap_or_default());
        }
        changed.ok_or_else(|| self.needs_hub_error(group, &change.op))
    }

    pub(super) async fn halt_after_failure(
        &self,
        group: &str,
        change: &SemaphoreChange,
    ) -> Result<(), LockStoreError> {
        if self.http.query_or_change_group(group, Some(change.clone())).await?.is_some() {
            return Ok(());
        }
        let Some(file) = &self.retained_slot_file else {
            return Err(self.needs_hub_error(group, &change.op));
        };
        tracing::warn!(
            url = self.http.url(),
            "the FleetLock server cannot halt the group: this machine keeps its slot instead"
        );
        file.save(group, change)
    }

    /// Builds the error, with a workaround, for an operation that only lockkeeper-hub supports.
    fn needs_hub_error(&self, group: &str, op: &SemaphoreAdminOp) -> LockStoreError {
        let url = self.http.url();
        let url = url.trim_end_matches('/');
        let curl_command = |path: &str| {
            format!(
                "curl -H 'fleet-lock-protocol: true' -d \
                 '{{\"client_params\":{{\"id\":\"by-hand\",\"group\":\"{group}\"}}}}' {url}{path}"
            )
        };
        let message = match op {
            SemaphoreAdminOp::Halt { .. } => format!(
                "{url} cannot halt a group (lockkeeper-hub can), and nothing is halted. If the server has only \
                    one slot, you can stop the other machines by taking it manually: {} (use {} to release it). To \
                    stop a single machine, set strategy = \"off\" on it",
                curl_command(wire::PRE_REBOOT_LOCK_URL_PATH),
                wire::STEADY_STATE_UNLOCK_URL_PATH
            ),
            SemaphoreAdminOp::Resume => format!(
                "{url} cannot halt a group, so there is nothing to resume here. After a failed update, run \
                    `rebootctl resume` on the machine that failed: it keeps its slot until then"
            ),
            SemaphoreAdminOp::Order(_) | SemaphoreAdminOp::WithdrawOrder { .. } => {
                format!(
                    "{url} cannot pass an order on to a group: that needs lockkeeper-hub or etcd"
                )
            }
            SemaphoreAdminOp::SetMax(_)
            | SemaphoreAdminOp::Lock(_)
            | SemaphoreAdminOp::Unlock(_)
            | SemaphoreAdminOp::EndHalt(_)
            | SemaphoreAdminOp::Restore(_)
            | SemaphoreAdminOp::MarkOverdue { .. } => {
                format!("{url}: FleetLock cannot change a group: do it at the server")
            }
        };
        LockStoreError::Unusable { message }
    }

    fn retained_slot(&self, group: &str) -> Result<Option<RetainedSlot>, LockStoreError> {
        self.retained_slot_file.as_ref().map_or(Ok(None), |kept| kept.load(group))
    }

    fn clear_retained_slot(&self) -> Result<(), LockStoreError> {
        self.retained_slot_file.as_ref().map_or(Ok(()), RetainedSlotFile::remove)
    }

    fn single_group<'a>(&self, groups: &'a [String]) -> Result<&'a str, LockStoreError> {
        match groups {
            [group] => Ok(group),
            _ => {
                Err(self
                    .unsupported_operation_error("take slots of several groups at once: name one"))
            }
        }
    }

    fn cache_views(&self, views: GroupViews) {
        let mut cache = self.response_cache();
        (cache.last_views, cache.last_error) = (views, None);
    }

    fn response_cache(&self) -> MutexGuard<'_, ServerCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Builds an approximate view of the group from a refusal that includes no details.
    fn view_from_refusal(
        &self,
        claim: &LockSlotHolder,
        problem: &wire::FleetLockProblem,
    ) -> LockGroupView {
        let summary = http::format_problem(problem);
        let mut slots = GroupSemaphore::default();
        if problem.kind == wire::ERROR_KIND_GROUP_HALTED {
            slots = slots.with_halt(GroupHalt {
                reason: Reason::from_stored_line(&summary),
                by: Author::Client(self.http.url()),
                since: Timestamp::UNIX_EPOCH,
                release: None,
                expires: None,
                node: None,
            });
        } else {
            slots.holders.push(placeholder_holder(&format!("another machine ({summary})"), ""));
        }
        LockGroupView { slots, queue: vec![LockQueueTicket::from_claim(claim)], settling: false }
    }

    pub(super) fn unsupported_operation_error(&self, operation: &str) -> LockStoreError {
        self.http.unusable_error(&format!("FleetLock cannot {operation}"))
    }
}

/// Returns a placeholder for a slot holder whose identity is unknown.
fn placeholder_holder(name: &str, reason: &str) -> LockSlotHolder {
    LockSlotHolder {
        node: String::new(),
        name: name.to_owned(),
        nonce: String::new(),
        since: Timestamp::UNIX_EPOCH,
        reason: reason.to_owned(),
        release: None,
        boot_id: String::new(),
        expected_secs: 0,
        overdue: false,
    }
}

/// Lengthens `pause` by a random amount of up to 10%, so that clients do not poll in lockstep.
fn jittered(pause: Duration) -> Duration {
    let random = u32::try_from(RandomState::new().hash_one(()) >> 32).unwrap_or_default();
    pause + pause.mul_f64(f64::from(random) / f64::from(u32::MAX) / 10.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_lengthens_pauses_by_at_most_a_tenth() {
        let pauses: Vec<_> = (0..100).map(|_| jittered(Duration::from_secs(10))).collect();
        let all = Duration::from_secs(10)..=Duration::from_secs(11);
        assert!(pauses.iter().all(|pause| all.contains(pause)), "{pauses:?}");
        assert!(pauses.iter().any(|pause| *pause != pauses[0]));
    }
}
