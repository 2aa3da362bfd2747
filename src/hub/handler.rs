//! Handles FleetLock requests, which acquire and release lock slots, one request per client at a
//! time.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use lockkeeper_core::{
    lock::semaphore::{Holder, Refusal, SlotsView},
    text::one_line,
};
use lockkeeper_host::clock;
use lockkeeper_lock::{
    SlotStore, StoreError,
    fleetlock::wire::{ClientParams, FULL, HALTED, NONCE, QUEUED, SETTLING},
    poll::Polled,
};
use tokio::{sync::OwnedMutexGuard, time::Instant};
use tracing::{info, warn};

use super::{answer::Answer, rhythm::Rhythms, rules::Rules};

/// The identity of the client that sent a FleetLock request.
#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) params: ClientParams,
    /// Identifies the client's installation; empty if the client does not send the header.
    pub(super) nonce: String,
    /// The client's host name; empty if the client does not send the header.
    pub(super) name: String,
}

/// Executes FleetLock requests against the lock store.
#[derive(Debug)]
pub struct Handler {
    pub(super) store: SlotStore,
    pub(super) rules: Rules,
    /// Path of the hub's outbox file, if the hub sends notifications.
    pub(super) outbox: Option<PathBuf>,
    /// One mutex for each client with a request in progress. A client's requests are serialized,
    /// because a delayed lock request after an unlock would take a slot that is never released.
    turns: Mutex<BTreeMap<ClientParams, Weak<tokio::sync::Mutex<()>>>>,
    rhythms: Mutex<Rhythms>,
}

impl Handler {
    #[must_use]
    pub fn new(store: SlotStore, rules: Rules) -> Self {
        Self { store, rules, turns: Mutex::default(), rhythms: Mutex::default(), outbox: None }
    }

    /// Sets the path of the outbox file, for a hub that sends notifications.
    #[must_use]
    pub fn sending(self, outbox: Option<PathBuf>) -> Self {
        Self { outbox, ..self }
    }

    /// Handles FleetLock's `pre-reboot` request: grants the client a lock slot, or queues it.
    pub(super) async fn lock(&self, client: Client) -> Answer {
        let _turn = self.turn(&client.params).await;
        let ClientParams { id, group } = &client.params;
        let ttl = {
            let mut rhythms = self.rhythms.lock().unwrap_or_else(PoisonError::into_inner);
            rhythms.asks(&client.params, Instant::now(), &self.rules)
        };
        match self.store.poll(group, &claim(&client), ttl).await {
            // The store identifies hub clients only by id, so the slot may belong to a clone.
            Ok(Polled::Granted(token)) => match self.elsewhere(&client).await {
                Ok(None) => {
                    info!(group, ?id, name = client.name, token, "granted a slot");
                    Answer::Granted(token)
                }
                Ok(Some((other, view))) => {
                    let (name, node) = (other.name.clone(), other.node.clone());
                    warn!(group, ?id, asks = client.name, has = name, "two machines share one node id");
                    Answer::duplicate(Refusal::DuplicateNode { node, name }.to_string(), view)
                }
                Err(error) => failed(&error),
            },
            Ok(Polled::Waiting { ahead, view }) => self.waiting(id, ahead, view),
            Err(error) => failed(&error),
        }
    }

    /// Handles FleetLock's `steady-state` request: releases the client's lock slot.
    pub(super) async fn unlock(&self, client: Client) -> Answer {
        let _turn = self.turn(&client.params).await;
        let ClientParams { id, group } = &client.params;
        let given_back = match self.elsewhere(&client).await {
            Ok(None) => self.store.depart(group, id, NONCE, self.rules.settle).await,
            Ok(Some(_)) => Ok(false),
            Err(error) => Err(error),
        };
        match given_back {
            Ok(true) => {
                info!(group, ?id, name = client.name, "released a slot");
                Answer::Ok
            }
            Ok(false) if client.nonce.is_empty() => self.nothing_freed(&client.params).await,
            Ok(false) => Answer::Ok,
            Err(error) => failed(&error),
        }
    }

    /// Responds to an unlock that released nothing. The hub may not release a slot that an agent
    /// took directly in etcd, so a client that tries gets an error.
    async fn nothing_freed(&self, ClientParams { id, group }: &ClientParams) -> Answer {
        let view = match self.store.view(std::slice::from_ref(group)).await {
            Ok(mut views) => views.remove(group).unwrap_or_default(),
            Err(error) => return failed(&error),
        };
        let of_an_agent = |holder: &&Holder| holder.nonce != NONCE && !holder.by_hand();
        let Some(holder) = view.slots.holder(id).filter(of_an_agent) else { return Answer::Ok };
        let name = &holder.name;
        let why = format!(
            "{name} took this slot directly in etcd, not through the hub: release it with `rebootctl unlock --endpoint`"
        );
        Answer::duplicate(why, view)
    }

    /// Returns the holder and its group if another installation holds the slot under this client's
    /// id. That is known only if both have sent an installation nonce.
    async fn elsewhere(&self, client: &Client) -> Result<Option<(Holder, SlotsView)>, StoreError> {
        if client.nonce.is_empty() {
            return Ok(None);
        }
        let ClientParams { id, group } = &client.params;
        let view = self.store.view(std::slice::from_ref(group)).await?.remove(group);
        let view = view.unwrap_or_default();
        let other = |holder: &&Holder| {
            let said = &holder.boot_id;
            holder.nonce == NONCE && !said.is_empty() && *said != client.nonce
        };
        let holder = view.slots.holder(id).filter(other).cloned();
        Ok(holder.map(|holder| (holder, view)))
    }

    /// Handles `/healthz`: checks that the lock store responds and, for the embedded store, that it
    /// is writable.
    pub(super) async fn health(&self) -> Answer {
        let well = match &self.store {
            SlotStore::Local(store) => store.writable(),
            store => store.held(&["default".to_owned()], "", NONCE).await.map(drop),
        };
        match well {
            Ok(()) => Answer::Ok,
            Err(error) => Answer::of_store(&error),
        }
    }

    fn waiting(&self, id: &str, ahead: u64, view: SlotsView) -> Answer {
        let (kind, value) = why(id, ahead, &view);
        let ask_again = Some(self.rules.ask_again).filter(|pause| !pause.is_zero());
        Answer::waiting(kind, value, view, ask_again)
    }

    async fn turn(&self, client: &ClientParams) -> OwnedMutexGuard<()> {
        let turn = {
            let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
            turns.retain(|_, turn| turn.strong_count() > 0);
            let known = turns.get(client).and_then(Weak::upgrade);
            known.unwrap_or_else(|| {
                let new = Arc::default();
                turns.insert(client.clone(), Arc::downgrade(&new));
                new
            })
        };
        turn.lock_owned().await
    }
}

pub(super) fn failed(error: &StoreError) -> Answer {
    warn!("lock store request failed: {error}");
    Answer::of_store(error)
}

/// Builds the slot claim for a client. A client that sends no host name is named by its id.
fn claim(client: &Client) -> Holder {
    let name = if client.name.is_empty() { &client.params.id } else { &client.name };
    Holder {
        node: client.params.id.clone(),
        name: one_line(name),
        nonce: NONCE.to_owned(),
        since: clock::wall(),
        reason: "fleet-lock".to_owned(),
        release: None,
        boot_id: client.nonce.clone(),
        expected_secs: 0,
        overdue: false,
    }
}

/// Returns the error kind and message for a client that must wait. Causes that block the whole
/// group come before the client's queue position.
fn why(id: &str, ahead: u64, view: &SlotsView) -> (&'static str, String) {
    let slots = &view.slots;
    let place = match ahead {
        0 => "you are next".to_owned(),
        1 => "1 node is before you".to_owned(),
        _ => format!("{ahead} nodes are before you"),
    };
    if let Some(halt) = &slots.halt {
        return (HALTED, format!("the group is halted by {}: {}", halt.by, halt.reason));
    }
    if let Some(by_hand) = slots.holder(id).filter(|holder| holder.by_hand()) {
        return (QUEUED, format!("an administrator has taken a slot for this id: {}", by_hand.reason));
    }
    if slots.available() == 0 {
        let holders: Vec<&str> = slots.holders.iter().map(|h| h.name.as_str()).collect();
        let holders = holders.join(", ");
        return (FULL, format!("all {} slot(s) are taken, by {holders}; {place}", slots.max));
    }
    if view.settling {
        return (SETTLING, format!("the group is in its settle time after an unlock; {place}"));
    }
    (QUEUED, format!("a slot is free; {place}"))
}
