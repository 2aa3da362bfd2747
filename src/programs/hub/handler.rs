//! Handles FleetLock requests, which acquire and release lock slots, one request per client at a
//! time.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError, Weak, atomic::AtomicU32},
    time::Duration,
};

use lockkeeper_core::{
    lock::semaphore::{
        FLEET_LOCK_REASON, LockGroupView, LockQueueTicket, LockSlotHolder, SemaphoreRefusal,
    },
    text::{abbreviated_list, sanitize_to_one_line},
};
use lockkeeper_fleet::{
    availability::Member, certificates::CertificateDates, shared_settings::SharedSettings,
};
use lockkeeper_host::clock;
use lockkeeper_lock::{
    LockStore, LockStoreError,
    fleetlock::{
        reminder::ClientIdentity,
        wire::{
            ClientParams, ERROR_KIND_GROUP_HALTED, ERROR_KIND_GROUP_SETTLING, ERROR_KIND_QUEUED,
            ERROR_KIND_SLOTS_FULL, FLEET_LOCK_NONCE,
        },
    },
    poll::PollOutcome,
    turn::RollCalls,
};
use tokio::{
    sync::OwnedMutexGuard,
    time::{Instant, sleep},
};
use tracing::{info, warn};

use super::{
    limits::{Limits, take_permit},
    queue_policy::QueueTimingPolicy,
    recent::{RECENT, Recent},
    recovery::LossDetector,
    report_schedule::ReportSchedule,
    response::HubResponse,
    rights::{ClientRole, FREE_OTHER_SLOT, needs_administrator_message},
    token_users::TokenUsers,
    waiting_room::{QueuePlace, WaitingRoom, is_turn_near},
};

const RECOVERY_CHECK_INTERVAL: Duration = Duration::from_secs(3);
const FULL_ROOM_PAUSE: Duration = Duration::from_secs(300);

/// The identity of the client that sent a FleetLock request.
#[derive(Clone, Debug)]
pub(super) struct FleetLockClientIdentity {
    pub(super) params: ClientParams,
    pub(super) role: ClientRole,
    /// Identifies the client's installation; empty if the client does not send the header.
    pub(super) nonce: String,
    /// The client's host name; empty if the client does not send the header.
    pub(super) name: String,
    /// The client itself asks whether enough of its group stays in service.
    pub(super) asks_for_turn: bool,
}

/// Executes FleetLock requests against the lock store.
#[derive(Debug)]
pub struct FleetLockRequestHandler {
    pub(super) store: LockStore,
    pub(super) policy: QueueTimingPolicy,
    /// Path of the hub's outbox file, if the hub sends notifications.
    pub(super) outbox: Option<PathBuf>,
    /// One mutex for each client with a request in progress. A client's requests are serialized,
    /// because a delayed lock request after an unlock would take a slot that is never released.
    client_locks: Mutex<BTreeMap<ClientParams, Weak<tokio::sync::Mutex<()>>>>,
    pub(super) room: Arc<WaitingRoom>,
    pub(super) limits: Limits,
    pub(super) losses: LossDetector,
    /// No slot is granted before this time.
    pub(super) cautious_until: Option<Instant>,
    pub(super) settings: Recent<Arc<SharedSettings>>,
    pub(super) members: Recent<Arc<Vec<Member>>>,
    pub(super) member_count: AtomicU32,
    pub(super) roll_calls: Recent<Arc<RollCalls>>,
    pub(super) token_users: TokenUsers,
    pub(super) reports: ReportSchedule,
    pub(super) certificates: tokio::sync::watch::Sender<Vec<CertificateDates>>,
    /// The value of [`LockStore::alarms`] at the last look.
    pub(super) alarms: tokio::sync::watch::Sender<Option<String>>,
    /// Held while a canary record is stored, so that concurrent requests cannot exceed the limits.
    pub(super) canary_write_lock: tokio::sync::Mutex<()>,
}

impl FleetLockRequestHandler {
    #[must_use]
    pub fn new(store: LockStore, policy: QueueTimingPolicy) -> Self {
        Self {
            losses: LossDetector::new(store.clone()),
            store,
            policy,
            client_locks: Mutex::default(),
            room: Arc::new(WaitingRoom::new(policy)),
            limits: Limits::default(),
            cautious_until: None,
            settings: Recent::default(),
            members: Recent::default(),
            member_count: AtomicU32::default(),
            roll_calls: Recent::default(),
            token_users: TokenUsers::default(),
            reports: ReportSchedule::default(),
            certificates: tokio::sync::watch::Sender::default(),
            alarms: tokio::sync::watch::Sender::default(),
            canary_write_lock: tokio::sync::Mutex::default(),
            outbox: None,
        }
    }

    /// Sets the path of the outbox file, for a hub that sends notifications.
    #[must_use]
    pub fn with_outbox(self, outbox: Option<PathBuf>) -> Self {
        Self { outbox, ..self }
    }

    /// Sets the result of [`end_of_caution`](super::recovery::end_of_caution).
    #[must_use]
    pub fn cautious_until(self, cautious_until: Option<Instant>) -> Self {
        Self { cautious_until, ..self }
    }

    /// Tells waiting clients of the changes that others make in etcd, and ends a recovery in time.
    pub(super) async fn follow_store(&self) -> Infallible {
        let recovery = async {
            loop {
                sleep(RECOVERY_CHECK_INTERVAL).await;
                // A failure was logged, and the next round tries again.
                let _ = self.losses.end_recovery_if_complete().await;
            }
        };
        let LockStore::Etcd(etcd) = &self.store else { recovery.await };
        tokio::select! {
            never = recovery => never,
            never = etcd.follow_group_changes(|group| self.room.note_change(group)) => never,
        }
    }

    /// Call this after a change to `group`, or an attempt whose outcome is unknown.
    pub(super) fn note_change(&self, group: &str) {
        self.losses.note_change();
        self.room.note_change(group);
    }

    pub(super) async fn view_group(&self, group: &str) -> Result<LockGroupView, LockStoreError> {
        Ok(self.store.view_groups(&[group.to_owned()]).await?.remove(group).unwrap_or_default())
    }

    /// Handles FleetLock's `pre-reboot` request: grants the client a lock slot, or queues it.
    pub(super) async fn acquire_slot_or_queue(
        &self,
        client: FleetLockClientIdentity,
    ) -> Result<HubResponse, HubResponse> {
        let ClientParams { id, group } = &client.params;
        client.role.require_own_id(id)?;
        let _guard = self.lock_per_client_mutex(&client.params).await;
        self.limits.check_group(&self.store, group, &client.role).await?;
        let (nonce, name) = (client.nonce.clone(), client.name.clone());
        let claim = build_lock_slot_claim(&ClientIdentity { id: id.clone(), nonce, name });
        let place = self.room.note_poll(&client.params, &claim.name, Instant::now());
        let place = place.ok_or_else(|| HubResponse::overloaded(FULL_ROOM_PAUSE))?;
        if let Some(view) = self.view_if_kept_from_store(group, &claim, &place).await? {
            return Ok(wait_for_slot_response(id, place.ahead as u64, view, (place.pause, None)));
        }
        let _permit = take_permit(&self.limits.slot_requests)?;
        let mut _turn = None;
        if !client.asks_for_turn
            && let Some(members) = self.members_to_check(&client.params).await?
        {
            // Two clients must not both count on the other's staying up.
            let whole_group = ClientParams { id: String::new(), group: group.clone() };
            _turn = Some(self.lock_per_client_mutex(&whole_group).await);
            if let Some(refusal) =
                self.refusal_for_group(&client.params, &client.role, &members).await?
            {
                // Its place in the queue would keep out the machine that is out of service.
                self.room.remove(&client.params);
                self.store.end_polled_claim(group, id, FLEET_LOCK_NONCE, Duration::ZERO).await?;
                self.note_change(group);
                return Ok(refusal);
            }
        }
        let token = match self.store.poll_for_slot(group, &claim, place.ticket_ttl).await? {
            PollOutcome::Granted(token) => token,
            PollOutcome::Waiting { ahead, view } => {
                self.room.note_view(group, &view);
                let last_change = is_turn_near(ahead, &view).then_some(place.last_change);
                let pause = self.policy.retry_after;
                return Ok(wait_for_slot_response(id, ahead, view, (pause, last_change)));
            }
        };
        self.room.remove(&client.params);
        // The store identifies hub clients only by id, so the slot may belong to a clone.
        if let Some((other, view)) = self.find_duplicate_holder(&client).await? {
            let (name, node) = (other.name, other.node);
            warn!(group, ?id, asks = client.name, has = name, "two machines share one node id");
            return Err(HubResponse::duplicate_node(
                SemaphoreRefusal::DuplicateNode { node, name }.to_string(),
                view,
            ));
        }
        self.note_change(group);
        info!(group, ?id, name = client.name, token, "granted a slot");
        Ok(HubResponse::Granted(token))
    }

    /// Returns the group as the client should see it, if its poll must not reach the store: because it is
    /// too far back, or because the hub grants no slots now.
    async fn view_if_kept_from_store(
        &self,
        group: &str,
        claim: &LockSlotHolder,
        place: &QueuePlace,
    ) -> Result<Option<LockGroupView>, HubResponse> {
        let halt = self.losses.recovery().await?.map(|recovery| recovery.as_halt());
        let is_cautious = self.cautious_until.is_some_and(|end| Instant::now() < end);
        let is_open = halt.is_none() && !is_cautious;
        if is_open && place.is_in_front {
            return Ok(None);
        }
        let mut view = place.view.get(RECENT, self.view_group(group)).await?;
        self.room.note_view(group, &view);
        // Its ticket may be from before a restart, or from another hub.
        let has_ticket = view.queue.iter().any(|ticket| ticket.node == claim.node);
        if view.slots.holder(&claim.node).is_some()
            || (is_open && (has_ticket || self.room.may_pass(group, &view)))
        {
            return Ok(None);
        }
        view.queue = vec![LockQueueTicket::from_claim(claim)];
        view.settling |= is_cautious;
        if let Some(halt) = halt {
            view.slots = view.slots.with_halt(halt);
        }
        Ok(Some(view))
    }

    /// Handles FleetLock's `steady-state` request: releases the client's lock slot.
    pub(super) async fn release_client_slot(
        &self,
        client: FleetLockClientIdentity,
    ) -> Result<HubResponse, HubResponse> {
        if !client.role.may_act_as(&client.params.id) {
            return self.respond_to_unlock_of_other_id(&client.params).await;
        }
        let _guard = self.lock_per_client_mutex(&client.params).await;
        let (ClientParams { id, group }, settle) = (&client.params, self.policy.settle);
        if self.find_duplicate_holder(&client).await?.is_some() {
            return Ok(HubResponse::Ok);
        }
        let was_first = self.room.remove(&client.params) == Some(0);
        let released = self.store.end_polled_claim(group, id, FLEET_LOCK_NONCE, settle).await;
        if was_first || !matches!(released, Ok(false)) {
            self.note_change(group);
        }
        if released? {
            info!(group, ?id, name = client.name, "released a slot");
            let (room, group) = (Arc::clone(&self.room), group.clone());
            if !settle.is_zero() {
                tokio::spawn(async move {
                    sleep(settle).await;
                    room.note_change(&group);
                });
            }
        } else if client.nonce.is_empty() {
            return self.respond_to_ineffective_unlock(&client.params).await;
        }
        Ok(HubResponse::Ok)
    }

    /// Responds to a machine that unlocks under an id that is not its own, and changes nothing. That
    /// need not be an error, because agents also unlock under their id for third-party servers.
    async fn respond_to_unlock_of_other_id(
        &self,
        ClientParams { id, group }: &ClientParams,
    ) -> Result<HubResponse, HubResponse> {
        if self.view_group(group).await?.slots.holder(id).is_none() {
            return Ok(HubResponse::Ok);
        }
        Err(HubResponse::forbidden(format!(
            "{}. If this machine is a clone, run `rebootctl join` with the join string on it again",
            needs_administrator_message(FREE_OTHER_SLOT)
        )))
    }

    /// Responds to an unlock that released nothing. The hub may not release a slot that an agent
    /// took directly in etcd, so a client that tries gets an error.
    async fn respond_to_ineffective_unlock(
        &self,
        ClientParams { id, group }: &ClientParams,
    ) -> Result<HubResponse, HubResponse> {
        let view = self.view_group(group).await?;
        let is_direct_agent =
            |holder: &&LockSlotHolder| holder.nonce != FLEET_LOCK_NONCE && !holder.is_manual();
        let Some(holder) = view.slots.holder(id).filter(is_direct_agent) else {
            return Ok(HubResponse::Ok);
        };
        let name = &holder.name;
        let why = format!(
            "{name} took this slot directly in etcd, not through the hub: release it with `rebootctl unlock --endpoint`"
        );
        Err(HubResponse::duplicate_node(why, view))
    }

    /// Returns the holder and its group if another installation holds the slot under this client's
    /// id. That is known only if both have sent an installation nonce.
    async fn find_duplicate_holder(
        &self,
        client: &FleetLockClientIdentity,
    ) -> Result<Option<(LockSlotHolder, LockGroupView)>, LockStoreError> {
        if client.nonce.is_empty() {
            return Ok(None);
        }
        let ClientParams { id, group } = &client.params;
        let view = self.view_group(group).await?;
        let is_other_installation = |holder: &&LockSlotHolder| {
            let holder_nonce = &holder.boot_id;
            holder.nonce == FLEET_LOCK_NONCE
                && !holder_nonce.is_empty()
                && *holder_nonce != client.nonce
        };
        let holder = view.slots.holder(id).filter(is_other_installation).cloned();
        Ok(holder.map(|holder| (holder, view)))
    }

    /// Handles `/healthz`: checks that the lock store responds and, for the embedded store, that it
    /// is writable.
    pub(super) async fn handle_healthz(&self) -> HubResponse {
        let result = match &self.store {
            LockStore::Local(store) => store.check_writable(),
            store => {
                store.held_token(&["default".to_owned()], "", FLEET_LOCK_NONCE).await.map(drop)
            }
        };
        match result {
            Ok(()) => HubResponse::Ok,
            Err(error) => HubResponse::from_store_error(&error),
        }
    }

    async fn lock_per_client_mutex(&self, client: &ClientParams) -> OwnedMutexGuard<()> {
        let client_lock = {
            let mut locks = self.client_locks.lock().unwrap_or_else(PoisonError::into_inner);
            locks.retain(|_, turn| turn.strong_count() > 0);
            let known = locks.get(client).and_then(Weak::upgrade);
            known.unwrap_or_else(|| {
                let new = Arc::default();
                locks.insert(client.clone(), Arc::downgrade(&new));
                new
            })
        };
        client_lock.lock_owned().await
    }
}

fn wait_for_slot_response(
    id: &str,
    ahead: u64,
    view: LockGroupView,
    (pause, last_change): (Duration, Option<u64>),
) -> HubResponse {
    let (kind, value) = reason_to_wait_for_slot(id, ahead, &view);
    HubResponse::must_wait_for_slot(
        kind,
        value,
        view,
        (Some(pause).filter(|pause| !pause.is_zero()), last_change),
    )
}

/// Builds the slot claim for a client. A client that sends no host name is named by its id.
pub(super) fn build_lock_slot_claim(client: &ClientIdentity) -> LockSlotHolder {
    let name = if client.name.is_empty() { &client.id } else { &client.name };
    LockSlotHolder {
        node: client.id.clone(),
        name: sanitize_to_one_line(name),
        nonce: FLEET_LOCK_NONCE.to_owned(),
        since: clock::wall_clock_now(),
        reason: FLEET_LOCK_REASON.to_owned(),
        release: None,
        boot_id: client.nonce.clone(),
        expected_secs: 0,
        overdue: false,
    }
}

/// Returns the error kind and message for a client that must wait. Causes that block the whole
/// group come before the client's queue position.
fn reason_to_wait_for_slot(id: &str, ahead: u64, view: &LockGroupView) -> (&'static str, String) {
    let slots = &view.slots;
    let position = match ahead {
        0 => "you are next".to_owned(),
        1 => "1 machine is before you".to_owned(),
        _ => format!("{ahead} machines are before you"),
    };
    if let Some(halt) = &slots.halt {
        return (
            ERROR_KIND_GROUP_HALTED,
            format!("the group is halted by {}: {}", halt.by, halt.reason),
        );
    }
    if let Some(by_hand) = slots.holder(id).filter(|holder| holder.is_manual()) {
        return (
            ERROR_KIND_QUEUED,
            format!("an administrator has taken a slot for this id: {}", by_hand.reason),
        );
    }
    if slots.available_slots() == 0 {
        let holders = abbreviated_list(slots.holders.iter().map(|h| h.name.as_str()), 20);
        return (
            ERROR_KIND_SLOTS_FULL,
            format!("{}, by {holders}; {position}", SemaphoreRefusal::Full { max: slots.max }),
        );
    }
    if view.settling {
        return (
            ERROR_KIND_GROUP_SETTLING,
            format!(
                "the group is in its settle time after an unlock or the hub's start; {position}"
            ),
        );
    }
    (ERROR_KIND_QUEUED, format!("a slot is free; {position}"))
}
