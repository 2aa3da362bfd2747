//! Notices that the store has lost data, and grants no slot until the machines have made up for that.
//!
//! Each answer to an agent has a stamp of the store, and the agent returns the newest. If the store is
//! behind a stamp, it gets a new id. Every agent with an old id must then send a reminder before
//! anything else, and publishes its record again. The recovery ends when all records have the new id.
//!
//! A stamp proves a loss only if the hub has signed it. Agents before 0.4 return no signature, so it
//! takes two of them.

use std::{
    fs,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_config::hub::{HubLockStoreKind, HubSettings};
use lockkeeper_core::lock::{
    author::Author,
    semaphore::{GroupHalt, SEMAPHORE_SCHEMA},
};
use lockkeeper_host::{clock, node};
use lockkeeper_lock::{LockStore, LockStoreError, SharedValue, fleetlock::reminder::StoreStamp};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::{info, warn};

use super::{
    recent::{RECENT, Recent},
    response::HubResponse,
    rights::{Caller, ClientRole},
};

const MAX_FORMER_IDS: usize = 32;
/// A hub that has been away for this long may have come back from a copy.
const LONG_ABSENCE: SignedDuration = SignedDuration::from_mins(40);
/// It then waits until each running agent has asked once, which they do every minute.
const TIME_TO_HEAR_AGENTS: Duration = Duration::from_secs(75);
const RECOVERY_REASON: &str = "it has lost data, and waits until every machine has told it what it \
    knows. On the hub, `lockkeeper-hub status` lists the missing machines, and `lockkeeper-hub resume` \
    goes on without them";

/// Long enough for a machine that was in its cycle to come back, and confirm the loss.
const TIME_TO_FIND_WITNESS: Duration = Duration::from_secs(3600);
pub(super) const SOLE_WITNESS_REASON: &str = "only this machine says that the hub has lost data, so it \
    gets no slot for an hour. On the hub, `lockkeeper-hub resume` ends that";

/// What the hubs of one store share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct HubState {
    schema: u32,
    /// Empty until an agent asks for a stamp.
    id: String,
    /// The ids whose loss has been dealt with, oldest first.
    former_ids: Vec<String>,
    pub recovery: Option<Recovery>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recovery {
    since: Timestamp,
    /// The newest stamp of the lost store. It says how many machines there were.
    newest: Option<StoreStamp>,
}

/// Which machines a recovery still waits for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecoveryProgress {
    pub since: Timestamp,
    pub heard: usize,
    /// The names of the missing machines, without their state, which is as old as the store.
    pub awaited: Vec<String>,
    /// The number of further machines, of which the store has no record.
    pub unknown: usize,
}

impl Default for HubState {
    fn default() -> Self {
        Self { schema: SEMAPHORE_SCHEMA, id: String::new(), former_ids: Vec::new(), recovery: None }
    }
}

impl SharedValue for HubState {
    const NAME: &str = "hub";
}

impl HubState {
    fn begin_recovery(&mut self, new_id: &str) {
        let old = std::mem::replace(&mut self.id, new_id.to_owned());
        self.add_former_id(old);
        self.recovery = Some(Recovery { since: clock::wall_clock_now(), newest: None });
    }

    fn add_former_id(&mut self, id: String) {
        if !self.former_ids.contains(&id) {
            self.former_ids.push(id);
            self.former_ids.drain(..self.former_ids.len().saturating_sub(MAX_FORMER_IDS));
        }
    }

    /// Returns whether a stamp that does not fit the store at `revision` shows a loss that was unknown.
    fn is_news(&self, stamp: &StoreStamp, revision: i64) -> bool {
        let is_news =
            if stamp.id == self.id { stamp.revision > revision } else { self.recovery.is_none() };
        is_news && !self.former_ids.contains(&stamp.id)
    }

    fn note_outdated(&mut self, stamp: &StoreStamp, revision: i64, new_id: &str) {
        if self.is_news(stamp, revision) {
            self.begin_recovery(new_id);
        }
        if let Some(Recovery { newest, .. }) = &mut self.recovery {
            if newest.as_ref().is_none_or(|newest| stamp.revision > newest.revision) {
                *newest = Some(stamp.clone());
            }
            self.add_former_id(stamp.id.clone());
        }
    }
}

impl Recovery {
    /// Every group is shown with this halt. It is not stored, so no `resume` of a group lifts it.
    pub(super) fn as_halt(&self) -> GroupHalt {
        let (reason, by) = (RECOVERY_REASON.into(), Author::Hub);
        GroupHalt { reason, by, since: self.since, release: None, expires: None, node: None }
    }
}

fn new_store_id() -> Result<String, LockStoreError> {
    node::random_hex_nonce()
        .map_err(|error| LockStoreError::Unreachable { message: error.to_string() })
}

/// Makes a hub that starts with `store` wait for the machines.
pub(super) async fn begin_recovery(store: &LockStore) -> Result<(), LockStoreError> {
    let id = new_store_id()?;
    let begin = |state: &mut HubState| {
        state.begin_recovery(&id);
        Ok(())
    };
    store.update_value(begin).await.map(drop)
}

/// Returns until when a hub that has just started grants no slot, so that the first client to ask is
/// not one that knows nothing of a loss.
pub async fn end_of_caution(hub: &HubSettings, store: &LockStore) -> Option<Instant> {
    let tokens = hub.join_token_file.as_ref().or(hub.token_file.as_ref());
    let written = tokens.and_then(|path| fs::metadata(path).ok()?.modified().ok());
    let mut alive = written.and_then(|at| Timestamp::try_from(at).ok());
    if hub.store == HubLockStoreKind::Etcd {
        return None;
    }
    store.visit_client_records(|client| alive = alive.max(Some(client.received_at))).await.ok()?;
    (clock::wall_clock_now().duration_since(alive?) > LONG_ABSENCE)
        .then(|| Instant::now() + TIME_TO_HEAR_AGENTS)
}

#[derive(Debug)]
pub(super) struct LossDetector {
    store: LockStore,
    state: Recent<(HubState, i64)>,
    machines: Recent<usize>,
    /// The machine that has told of a loss without proof, and when.
    witness: Mutex<Option<(String, Instant)>>,
}

impl LossDetector {
    pub(super) fn new(store: LockStore) -> Self {
        Self {
            store,
            state: Recent::default(),
            machines: Recent::default(),
            witness: Mutex::default(),
        }
    }

    /// Returns whether `caller` has told of a loss that no other machine has confirmed yet.
    pub(super) fn is_sole_witness(&self, caller: &Caller) -> bool {
        self.lock_witness().as_ref().is_some_and(|(node, _)| caller.node.as_ref() == Some(node))
    }

    fn lock_witness(&self) -> MutexGuard<'_, Option<(String, Instant)>> {
        let mut witness = self.witness.lock().unwrap_or_else(PoisonError::into_inner);
        witness.take_if(|(_, since)| since.elapsed() > TIME_TO_FIND_WITNESS);
        witness
    }

    /// Makes the next stamp cover a change that this hub has made.
    pub(super) fn note_change(&self) {
        self.state.note_change();
    }

    /// Keeps a recovery from waiting for a machine whose record has just been deleted.
    pub(super) async fn note_removed_machine(&self) -> Result<(), HubResponse> {
        self.machines.note_change();
        if self.recovery().await?.is_some() {
            self.update(|state| {
                if let Some(stamp) =
                    state.recovery.as_mut().and_then(|recovery| recovery.newest.as_mut())
                {
                    stamp.machines = stamp.machines.saturating_sub(1);
                }
            })
            .await?;
        }
        Ok(())
    }

    pub(super) async fn recovery(&self) -> Result<Option<Recovery>, HubResponse> {
        Ok(self.read(RECENT).await?.0.recovery)
    }

    /// Returns why nothing can be lifted now: the next machine's reminder would bring it back.
    pub(super) async fn reason_not_to_lift(&self) -> Result<Option<String>, HubResponse> {
        Ok(self.recovery().await?.map(|_| format!("the hub lifts nothing yet: {RECOVERY_REASON}")))
    }

    async fn read(&self, max_age: Duration) -> Result<(HubState, i64), HubResponse> {
        self.state.get(max_age, self.store.read_value()).await
    }

    async fn update(&self, edit: impl Fn(&mut HubState)) -> Result<HubState, HubResponse> {
        let edit = |state: &mut HubState| {
            edit(state);
            Ok(())
        };
        let state = self.store.update_value(edit).await;
        self.note_change();
        Ok(state?)
    }

    pub(super) async fn stamp(&self) -> Result<StoreStamp, HubResponse> {
        let (HubState { mut id, .. }, revision) = self.read(RECENT).await?;
        if id.is_empty() {
            let new = new_store_id()?;
            id = self
                .update(|state| {
                    if state.id.is_empty() {
                        state.id.clone_from(&new);
                    }
                })
                .await?
                .id;
        }
        let max_age =
            if matches!(self.store, LockStore::Etcd(_)) { RECENT } else { Duration::ZERO };
        let machines = self.machines.get(max_age, self.store.count_client_records()).await?;
        Ok(StoreStamp { id, revision, machines })
    }

    /// Returns whether the client's `stamp` fits the store. If it shows a loss that was
    /// unknown, the recovery begins.
    pub(super) async fn check_stamp(
        &self,
        stamp: &StoreStamp,
        max_age: Duration,
        (caller, is_signed): (&Caller, impl FnOnce() -> bool),
    ) -> Result<bool, HubResponse> {
        let fits = |(state, revision): &(HubState, i64)| {
            state.id == stamp.id && *revision >= stamp.revision
        };
        if fits(&self.read(max_age).await?) {
            return Ok(true);
        }
        let current = self.read(Duration::ZERO).await?;
        if fits(&current) {
            return Ok(true);
        }
        // Clients of the other roles may act as any machine, so a second one would prove nothing.
        if let ClientRole::Machine(node) = &caller.role
            && current.0.is_news(stamp, current.1)
            && !is_signed()
            && self.lock_witness().get_or_insert_with(|| (node.clone(), Instant::now())).0 == *node
        {
            warn!(node, "{SOLE_WITNESS_REASON}");
            return Ok(false);
        }
        let new_id = new_store_id()?;
        if self.update(|state| state.note_outdated(stamp, current.1, &new_id)).await?.id == new_id {
            *self.lock_witness() = None;
            warn!("the hub grants no slot: {RECOVERY_REASON}");
        }
        Ok(false)
    }

    pub(super) async fn progress(&self) -> Result<Option<RecoveryProgress>, HubResponse> {
        let (HubState { id, recovery, .. }, _) = self.read(RECENT).await?;
        let Some(Recovery { since, newest }) = recovery else { return Ok(None) };
        let (mut heard, mut awaited) = (0, Vec::new());
        let visit = self.store.visit_client_records(|client| {
            if client.contact.as_ref().is_some_and(|contact| contact.store.as_ref() == Some(&id)) {
                heard += 1;
            } else {
                awaited.push(client.record.name.clone());
            }
        });
        visit.await?;
        let unknown =
            newest.map_or(0, |stamp| stamp.machines).saturating_sub(heard + awaited.len());
        Ok(Some(RecoveryProgress { since, heard, awaited, unknown }))
    }

    /// Ends the recovery if nobody is missing. Clients without an agent cannot tell anything, so a hub
    /// that has only those needs its administrator.
    pub(super) async fn end_recovery_if_complete(&self) -> Result<(), HubResponse> {
        match self.progress().await? {
            Some(RecoveryProgress { since, heard: heard @ 1.., awaited, unknown: 0 })
                if awaited.is_empty() =>
            {
                self.update(|state| drop(state.recovery.take_if(|now| now.since == since))).await?;
                info!(
                    machines = heard,
                    "all machines have told the hub what they know: it grants slots again"
                );
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a recovery was under way.
    pub(super) async fn end_recovery(&self) -> Result<bool, HubResponse> {
        let was_recovering = self.read(Duration::ZERO).await?.0.recovery.is_some();
        if was_recovering {
            self.update(|state| state.recovery = None).await?;
            warn!("an administrator has ended the recovery: the hub grants slots again");
        }
        Ok(self.lock_witness().take().is_some() || was_recovering)
    }
}
