//! Handles FleetLock requests, which acquire and release lock slots, one request per client at a
//! time.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use lockkeeper_core::{
    lock::semaphore::{LockGroupView, LockSlotHolder, SemaphoreRefusal},
    text::sanitize_to_one_line,
};
use lockkeeper_host::clock;
use lockkeeper_lock::{
    LockStoreError, SlotStore,
    fleetlock::wire::{
        ClientParams, ERROR_KIND_GROUP_HALTED, ERROR_KIND_GROUP_SETTLING, ERROR_KIND_QUEUED,
        ERROR_KIND_SLOTS_FULL, FLEET_LOCK_NONCE,
    },
    poll::PollOutcome,
};
use tokio::{sync::OwnedMutexGuard, time::Instant};
use tracing::{info, warn};

use super::{
    poll_intervals::ClientPollIntervals,
    queue_policy::QueueTimingPolicy,
    report_schedule::ReportSchedule,
    response::HubResponse,
    rights::{ClientRole, FREE_OTHER_SLOT, needs_administrator_message},
};

/// The identity of the client that sent a FleetLock request.
#[derive(Clone, Debug)]
pub(super) struct FleetLockClientIdentity {
    pub(super) params: ClientParams,
    pub(super) role: ClientRole,
    /// Identifies the client's installation; empty if the client does not send the header.
    pub(super) nonce: String,
    /// The client's host name; empty if the client does not send the header.
    pub(super) name: String,
}

/// Executes FleetLock requests against the lock store.
#[derive(Debug)]
pub struct FleetLockRequestHandler {
    pub(super) store: SlotStore,
    pub(super) policy: QueueTimingPolicy,
    /// Path of the hub's outbox file, if the hub sends notifications.
    pub(super) outbox: Option<PathBuf>,
    /// One mutex for each client with a request in progress. A client's requests are serialized,
    /// because a delayed lock request after an unlock would take a slot that is never released.
    client_locks: Mutex<BTreeMap<ClientParams, Weak<tokio::sync::Mutex<()>>>>,
    poll_intervals: Mutex<ClientPollIntervals>,
    pub(super) reports: ReportSchedule,
    /// Held while a canary record is stored, so that concurrent requests cannot exceed the limits.
    pub(super) canary_write_lock: tokio::sync::Mutex<()>,
}

impl FleetLockRequestHandler {
    #[must_use]
    pub fn new(store: SlotStore, policy: QueueTimingPolicy) -> Self {
        Self {
            store,
            policy,
            client_locks: Mutex::default(),
            poll_intervals: Mutex::default(),
            reports: ReportSchedule::default(),
            canary_write_lock: tokio::sync::Mutex::default(),
            outbox: None,
        }
    }

    /// Sets the path of the outbox file, for a hub that sends notifications.
    #[must_use]
    pub fn with_outbox(self, outbox: Option<PathBuf>) -> Self {
        Self { outbox, ..self }
    }

    /// Handles FleetLock's `pre-reboot` request: grants the client a lock slot, or queues it.
    pub(super) async fn acquire_slot_or_queue(
        &self,
        client: FleetLockClientIdentity,
    ) -> HubResponse {
        if let Some(refusal) = client.role.refuse_unless_own_id(&client.params.id) {
            return refusal;
        }
        let _guard = self.lock_per_client_mutex(&client.params).await;
        let ClientParams { id, group } = &client.params;
        let ttl = {
            let mut poll_intervals =
                self.poll_intervals.lock().unwrap_or_else(PoisonError::into_inner);
            poll_intervals.record_poll(&client.params, Instant::now(), &self.policy)
        };
        match self.store.poll_for_slot(group, &build_lock_slot_claim(&client), ttl).await {
            // The store identifies hub clients only by id, so the slot may belong to a clone.
            Ok(PollOutcome::Granted(token)) => match self.find_duplicate_holder(&client).await {
                Ok(None) => {
                    info!(group, ?id, name = client.name, token, "granted a slot");
                    HubResponse::Granted(token)
                }
                Ok(Some((other, view))) => {
                    let (name, node) = (other.name.clone(), other.node.clone());
                    warn!(
                        group,
                        ?id,
                        asks = client.name,
                        has = name,
                        "two machines share one node id"
                    );
                    HubResponse::duplicate_node(
                        SemaphoreRefusal::DuplicateNode { node, name }.to_string(),
                        view,
                    )
                }
                Err(error) => store_error_response(&error),
            },
            Ok(PollOutcome::Waiting { ahead, view }) => {
                self.wait_for_slot_response(id, ahead, view)
            }
            Err(error) => store_error_response(&error),
        }
    }

    /// Handles FleetLock's `steady-state` request: releases the client's lock slot.
    pub(super) async fn release_client_slot(&self, client: FleetLockClientIdentity) -> HubResponse {
        if !client.role.may_act_as(&client.params.id) {
            return self.respond_to_unlock_of_other_id(&client.params).await;
        }
        let _guard = self.lock_per_client_mutex(&client.params).await;
        let ClientParams { id, group } = &client.params;
        let released = match self.find_duplicate_holder(&client).await {
            Ok(None) => {
                self.store.end_polled_claim(group, id, FLEET_LOCK_NONCE, self.policy.settle).await
            }
            Ok(Some(_)) => Ok(false),
            Err(error) => Err(error),
        };
        match released {
            Ok(true) => {
                info!(group, ?id, name = client.name, "released a slot");
                HubResponse::Ok
            }
            Ok(false) if client.nonce.is_empty() => {
                self.respond_to_ineffective_unlock(&client.params).await
            }
            Ok(false) => HubResponse::Ok,
            Err(error) => store_error_response(&error),
        }
    }

    /// Responds to a machine that unlocks under an id that is not its own, and changes nothing. That
    /// need not be an error, because agents also unlock under their id for third-party servers.
    async fn respond_to_unlock_of_other_id(
        &self,
        ClientParams { id, group }: &ClientParams,
    ) -> HubResponse {
        match self.store.view_groups(std::slice::from_ref(group)).await {
            Ok(views) if views.values().all(|view| view.slots.holder(id).is_none()) => {
                HubResponse::Ok
            }
            Ok(_) => HubResponse::forbidden(format!(
                "{}. If this machine is a clone, run `rebootctl join` on it again",
                needs_administrator_message(FREE_OTHER_SLOT)
            )),
            Err(error) => store_error_response(&error),
        }
    }

    /// Responds to an unlock that released nothing. The hub may not release a slot that an agent
    /// took directly in etcd, so a client that tries gets an error.
    async fn respond_to_ineffective_unlock(
        &self,
        ClientParams { id, group }: &ClientParams,
    ) -> HubResponse {
        let view = match self.store.view_groups(std::slice::from_ref(group)).await {
            Ok(mut views) => views.remove(group).unwrap_or_default(),
            Err(error) => return store_error_response(&error),
        };
        let is_direct_agent =
            |holder: &&LockSlotHolder| holder.nonce != FLEET_LOCK_NONCE && !holder.is_manual();
        let Some(holder) = view.slots.holder(id).filter(is_direct_agent) else {
            return HubResponse::Ok;
        };
        let name = &holder.name;
        let why = format!(
            "{name} took this slot directly in etcd, not through the hub: release it with `rebootctl unlock --endpoint`"
        );
        HubResponse::duplicate_node(why, view)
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
        let view = self.store.view_groups(std::slice::from_ref(group)).await?.remove(group);
        let view = view.unwrap_or_default();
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
            SlotStore::Local(store) => store.check_writable(),
            store => {
                store.held_token(&["default".to_owned()], "", FLEET_LOCK_NONCE).await.map(drop)
            }
        };
        match result {
            Ok(()) => HubResponse::Ok,
            Err(error) => HubResponse::from_store_error(&error),
        }
    }

    fn wait_for_slot_response(&self, id: &str, ahead: u64, view: LockGroupView) -> HubResponse {
        let (kind, value) = reason_to_wait_for_slot(id, ahead, &view);
        let retry_after = Some(self.policy.retry_after).filter(|pause| !pause.is_zero());
        HubResponse::must_wait_for_slot(kind, value, view, retry_after)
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

pub(super) fn store_error_response(error: &LockStoreError) -> HubResponse {
    warn!("lock store request failed: {error}");
    HubResponse::from_store_error(error)
}

/// Builds the slot claim for a client. A client that sends no host name is named by its id.
fn build_lock_slot_claim(client: &FleetLockClientIdentity) -> LockSlotHolder {
    let name = if client.name.is_empty() { &client.params.id } else { &client.name };
    LockSlotHolder {
        node: client.params.id.clone(),
        name: sanitize_to_one_line(name),
        nonce: FLEET_LOCK_NONCE.to_owned(),
        since: clock::wall_clock_now(),
        reason: "fleet-lock".to_owned(),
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
        1 => "1 node is before you".to_owned(),
        _ => format!("{ahead} nodes are before you"),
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
        let holders: Vec<&str> = slots.holders.iter().map(|h| h.name.as_str()).collect();
        let holders = holders.join(", ");
        return (
            ERROR_KIND_SLOTS_FULL,
            format!("all {} slot(s) are taken, by {holders}; {position}", slots.max),
        );
    }
    if view.settling {
        return (
            ERROR_KIND_GROUP_SETTLING,
            format!("the group is in its settle time after an unlock; {position}"),
        );
    }
    (ERROR_KIND_QUEUED, format!("a slot is free; {position}"))
}
