//! The FleetLock backend of [`crate::SlotStore`]: a client for airlock, poseidon's fleetlock server
//! and lockkeeper-hub.
//!
//! The protocol has only lock and unlock requests, and cannot show who holds a slot. Waiting
//! therefore means polling, and [`FleetLockStore::held_token`] always fails. lockkeeper-hub can
//! also show and halt groups; with other servers, a node whose update failed keeps its slot
//! instead.

use std::{
    hash::{BuildHasher as _, RandomState},
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use jiff::Timestamp;
use tokio::time::{Instant, sleep};

pub use self::{http::Server, kept::FILE as KEPT_FILE};
use lockkeeper_core::lock::{
    change::{AdminOp, Change},
    history::Entry,
    semaphore::{Halt, Holder, Refusal, Slots, SlotsView, Ticket, Views},
};

use self::{
    http::{Caller, Http, Refused, Verb},
    kept::{Kept, Note},
};
use super::{error::StoreError, stored::Token};

mod http;
mod kept;
mod records;
pub mod wire;

/// The upper limit for the delay between polls, whatever the server's `Retry-After` header says.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// How long to wait before querying groups again at a server that does not support group queries.
const LOOK_AGAIN: Duration = Duration::from_secs(600);

/// A lock store backed by a FleetLock server. Each claim is limited to one group.
#[derive(Clone, Debug)]
pub struct FleetLockStore {
    http: Http,
    interval: Duration,
    /// The id that this node uses at servers other than lockkeeper-hub.
    elsewhere: Option<String>,
    /// The file which records that this node keeps its slot because the server cannot halt the
    /// group.
    kept: Option<Kept>,
    known: Arc<Mutex<Known>>,
}

/// Cached results of earlier requests to the FleetLock server.
#[derive(Debug)]
struct Known {
    /// The group's state according to the last lock request, or that request's error.
    last: Result<Views, StoreError>,
    /// When the server was last found not to support group queries.
    blind: Option<Instant>,
    /// When the server was last found not to accept node records.
    deaf: Option<Instant>,
    /// The hub has reported that it sends the fleet's notifications.
    hub_sends: bool,
}

impl FleetLockStore {
    /// Creates a store for the FleetLock `server`. Does not connect yet.
    #[must_use]
    pub fn new(server: &Server) -> Self {
        let known = Known { last: Ok(Views::new()), blind: None, deaf: None, hub_sends: false };
        Self {
            http: Http::new(server),
            interval: server.interval,
            elsewhere: None,
            kept: None,
            known: Arc::new(Mutex::new(known)),
        }
    }

    /// Sets the agent's state directory. If the server cannot halt a group, a file there records
    /// that this node keeps its slot after a failed update.
    #[must_use]
    pub fn noting(self, state_dir: &Path) -> Self {
        Self { kept: Some(Kept::within(state_dir)), ..self }
    }

    /// Sets the id that this node uses at servers other than lockkeeper-hub.
    #[must_use]
    pub fn known_elsewhere_as(self, id: String) -> Self {
        Self { elsewhere: Some(id), ..self }
    }

    /// Polls the server until it grants a slot. The fencing token is 0 if the server sends none.
    pub(super) async fn acquire(
        &self,
        groups: &[String],
        claim: &Holder,
        seen: impl Fn(Result<Views, StoreError>),
    ) -> Result<Token, StoreError> {
        let group = self.only(groups)?;
        let (mut told, mut id) = (None, None);
        loop {
            let pause = match self.ask(group, claim, &mut id).await {
                Ok(token) => {
                    self.learn(Ok(Views::new()));
                    return Ok(token);
                }
                Err(Refused::Busy { problem, retry_after }) => {
                    let view = problem.view.clone().map(|view| self.with_own_id(view, claim));
                    let view = view.unwrap_or_else(|| self.guess(claim, &problem));
                    let views = Views::from([(group.to_owned(), view)]);
                    self.learn(Ok(views.clone()));
                    if told.as_ref() != Some(&views) {
                        seen(Ok(views.clone()));
                        told = Some(views);
                    }
                    retry_after
                }
                Err(Refused::Duplicate(problem)) => {
                    let (node, view) = (claim.node.clone(), problem.view.as_ref());
                    let other = view.and_then(|view| view.slots.holder(&node));
                    let name = other.map_or(problem.value.clone(), |other| other.name.clone());
                    // The slot may be left over from an earlier request by this machine. Report the
                    // view, so that the agent can recognise and release it.
                    if let Some(view) = view {
                        seen(Ok(Views::from([(group.to_owned(), view.clone())])));
                    }
                    return Err(Refusal::DuplicateNode { node, name }.into());
                }
                Err(Refused::Failed(error @ StoreError::Unreachable { .. })) => {
                    told = None;
                    self.learn(Err(StoreError::Unreachable { what: error.to_string() }));
                    seen(Err(error));
                    None
                }
                Err(Refused::Failed(error)) => return Err(error),
            };
            sleep(jittered(pause.unwrap_or(self.interval).min(LONGEST_PAUSE))).await;
        }
    }

    /// Sends one lock request. The client id is determined on the first call and cached in `id`, so
    /// that it stays the same throughout one wait.
    async fn ask(
        &self,
        group: &str,
        claim: &Holder,
        id: &mut Option<String>,
    ) -> Result<Token, Refused> {
        let known = match id {
            Some(known) => known.clone(),
            None => self.id_there(group, &claim.node).await.map_err(Refused::Failed)?,
        };
        *id = Some(known.clone());
        let caller = Caller { id: known, nonce: claim.nonce.clone(), name: claim.name.clone() };
        self.http.post(Verb::Lock, group, caller).await
    }

    /// Returns the id by which this FleetLock server should know the node.
    async fn id_there(&self, group: &str, node: &str) -> Result<String, StoreError> {
        match &self.elsewhere {
            Some(elsewhere) if self.look(group).await?.is_none() => Ok(elsewhere.clone()),
            Some(_) | None => Ok(node.to_owned()),
        }
    }

    /// Replaces this node's third-party id in `view` with its node id. Early hub versions list the
    /// node under the third-party id.
    fn with_own_id(&self, mut view: SlotsView, claim: &Holder) -> SlotsView {
        let holders = view.slots.holders.iter_mut().map(|holder| &mut holder.node);
        let ids = holders.chain(view.queue.iter_mut().map(|ticket| &mut ticket.node));
        for id in ids.filter(|id| self.elsewhere.as_ref() == Some(id)) {
            id.clone_from(&claim.node);
        }
        view
    }

    /// Cancels a claim. FleetLock cannot tell whether a slot was granted, so this waits for any
    /// request in flight, always unlocks, and never returns a token.
    pub(super) async fn leave(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<Token>, StoreError> {
        self.release(groups, node, nonce).await.map(|()| None)
    }

    /// Always fails: FleetLock cannot report who holds a slot, and neither answer is safe to guess.
    pub(super) fn held(&self) -> Result<Option<Token>, StoreError> {
        Err(self.cannot("tell who holds a slot"))
    }

    /// Releases the slot. The server decides on the group's settle time.
    ///
    /// # Errors
    /// Also fails while the node keeps its slot as a substitute for a halt.
    pub(super) async fn release(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<(), StoreError> {
        let group = self.only(groups)?;
        if let Some(note) = self.note(group)? {
            self.make_up_for(note).await?;
        }
        // Unlock under both ids, because the slot may have been taken with another version of the
        // agent or the hub.
        for id in self.elsewhere.as_deref().into_iter().chain([node]) {
            self.give_back(group, id, nonce).await?;
        }
        self.learn(Ok(Views::new()));
        Ok(())
    }

    async fn give_back(&self, group: &str, id: &str, nonce: &str) -> Result<(), StoreError> {
        let caller = Caller { id: id.to_owned(), nonce: nonce.to_owned(), ..Caller::default() };
        match self.http.post(Verb::Unlock, group, caller).await {
            Ok(_) => Ok(()),
            // Some servers reject an unlock by a non-holder with "held by another". Either way, we
            // hold no slot.
            Err(Refused::Busy { problem, .. }) if problem.kind == "lock_held" => Ok(()),
            Err(Refused::Busy { problem, .. }) => Err(self.http.unwilling(&problem)),
            Err(Refused::Duplicate(_)) => Ok(()),
            Err(Refused::Failed(error)) => Err(error),
        }
    }

    /// Retries the halt for which the slot was kept, since the server may support halts by now.
    /// Fails if it still does not.
    async fn make_up_for(&self, note: Note) -> Result<(), StoreError> {
        let reason = note.change.reason.clone();
        if self.http.group(&note.group, Some(note.change)).await?.is_some() {
            return self.forget();
        }
        let what = format!(
            "an update failed on this machine ({reason}), and {} cannot halt the group: this machine keeps its \
                slot to block the others, until you run `rebootctl resume` on it",
            self.http.url()
        );
        Err(StoreError::Unreachable { what })
    }

    /// Returns the group's state. If the server does not support group queries, returns the result
    /// of the last lock request, which may be empty.
    pub(super) async fn view(&self, groups: &[String]) -> Result<Views, StoreError> {
        let group = self.only(groups)?;
        let mut views = match self.look(group).await? {
            Some(view) => Views::from([(group.to_owned(), view)]),
            None => self.last()?,
        };
        if let Some(note) = self.note(group)?
            && let AdminOp::Halt { halt, .. } = note.change.op
        {
            let view = views.entry(group.to_owned()).or_insert_with(|| {
                let own = somebody(&halt.by, "keeps its slot because an update failed on this machine");
                SlotsView {
                    slots: Slots { holders: vec![own], ..Slots::default() },
                    ..SlotsView::default()
                }
            });
            view.slots = view.slots.halted(halt);
        }
        Ok(views)
    }

    /// Queries the group's state. Returns `None` if the server does not support group queries.
    async fn look(&self, group: &str) -> Result<Option<SlotsView>, StoreError> {
        if self.known().blind.is_some_and(|since| since.elapsed() < LOOK_AGAIN) {
            return Ok(None);
        }
        let seen = self.http.group(group, None).await?;
        self.known().blind = seen.is_none().then(Instant::now);
        Ok(seen)
    }

    /// Returns the group's state according to the last lock request, or that request's error.
    fn last(&self) -> Result<Views, StoreError> {
        match &self.known().last {
            Ok(views) => Ok(views.clone()),
            Err(error) => Err(StoreError::Unreachable { what: error.to_string() }),
        }
    }

    /// Returns the group's lock history. Fails if the server is not lockkeeper-hub.
    pub(super) async fn history(&self, group: &str) -> Result<Vec<Entry>, StoreError> {
        let said = self.http.history(group).await?;
        said.ok_or_else(|| self.cannot("tell what happened to a group"))
    }

    pub(super) fn groups(&self) -> Result<Vec<String>, StoreError> {
        Ok(self.last()?.into_keys().collect())
    }

    /// Applies an administrative change at lockkeeper-hub. Fails for other servers, and for changes
    /// that only the hub itself may make.
    pub(super) async fn admin(
        &self,
        group: &str,
        change: &Change,
    ) -> Result<SlotsView, StoreError> {
        match &change.op {
            AdminOp::Halt { .. } | AdminOp::Resume | AdminOp::EndHalt(_) | AdminOp::Unlock(_) => {}
            AdminOp::SetMax(_) | AdminOp::Lock(_) | AdminOp::MarkOverdue { .. } => {
                return Err(self.cannot("change a group: do it at the server"));
            }
        }
        let changed = self.http.group(group, Some(change.clone())).await?;
        if change.op == AdminOp::Resume && self.note(group)?.is_some() {
            self.forget()?;
            return Ok(changed.unwrap_or_default());
        }
        changed.ok_or_else(|| self.helpless(group, &change.op))
    }

    pub(super) async fn halt_after_failure(
        &self,
        group: &str,
        change: &Change,
    ) -> Result<(), StoreError> {
        if self.http.group(group, Some(change.clone())).await?.is_some() {
            return Ok(());
        }
        let Some(kept) = &self.kept else { return Err(self.helpless(group, &change.op)) };
        tracing::warn!(url = self.http.url(), "the FleetLock server cannot halt the group: this node keeps its slot instead");
        kept.keep(group, change)
    }

    /// Builds the error, with a workaround, for an operation that only lockkeeper-hub supports.
    fn helpless(&self, group: &str, op: &AdminOp) -> StoreError {
        let url = self.http.url().trim_end_matches('/');
        let by_hand = |path: &str| {
            format!(
                "curl -H 'fleet-lock-protocol: true' -d \
                 '{{\"client_params\":{{\"id\":\"by-hand\",\"group\":\"{group}\"}}}}' {url}{path}"
            )
        };
        let what = match op {
            AdminOp::Halt { .. } => format!(
                "{url} cannot halt a group (lockkeeper-hub can), and nothing is halted. If the server has only \
                    one slot, you can stop the other machines by taking it manually: {} (use {} to release it). To \
                    stop a single machine, set strategy = \"off\" on it",
                by_hand(wire::PRE_REBOOT),
                wire::STEADY_STATE
            ),
            AdminOp::Resume => format!(
                "{url} cannot halt a group, so there is nothing to resume here. After a failed update, run \
                    `rebootctl resume` on the machine that failed: it keeps its slot until then"
            ),
            AdminOp::SetMax(_)
            | AdminOp::Lock(_)
            | AdminOp::Unlock(_)
            | AdminOp::EndHalt(_)
            | AdminOp::MarkOverdue { .. } => {
                format!("{url}: FleetLock cannot change a group: do it at the server")
            }
        };
        StoreError::Unusable { what }
    }

    fn note(&self, group: &str) -> Result<Option<Note>, StoreError> {
        self.kept.as_ref().map_or(Ok(None), |kept| kept.of(group))
    }

    fn forget(&self) -> Result<(), StoreError> {
        self.kept.as_ref().map_or(Ok(()), Kept::forget)
    }

    fn only<'a>(&self, groups: &'a [String]) -> Result<&'a str, StoreError> {
        match groups {
            [group] => Ok(group),
            _ => Err(self.cannot("take slots of several groups at once: name one")),
        }
    }

    fn learn(&self, last: Result<Views, StoreError>) {
        self.known().last = last;
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Builds an approximate view of the group from a refusal that includes no details.
    fn guess(&self, claim: &Holder, problem: &wire::Problem) -> SlotsView {
        let said = http::said(problem);
        let mut slots = Slots::default();
        if problem.kind == wire::HALTED {
            slots = slots.halted(Halt {
                reason: said,
                by: self.http.url().to_owned(),
                since: Timestamp::UNIX_EPOCH,
                release: None,
                expires: None,
            });
        } else {
            slots.holders.push(somebody(&format!("another node ({said})"), ""));
        }
        SlotsView { slots, queue: vec![Ticket::of(claim)], settling: false }
    }

    pub(super) fn cannot(&self, what: &str) -> StoreError {
        StoreError::Unusable { what: format!("{}: FleetLock cannot {what}", self.http.url()) }
    }
}

/// Returns a placeholder for a slot holder whose identity is unknown.
fn somebody(name: &str, reason: &str) -> Holder {
    Holder {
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
    fn pauses_vary_by_up_to_a_tenth_and_are_never_shorter() {
        let pauses: Vec<_> = (0..100).map(|_| jittered(Duration::from_secs(10))).collect();
        let all = Duration::from_secs(10)..=Duration::from_secs(11);
        assert!(pauses.iter().all(|pause| all.contains(pause)), "{pauses:?}");
        assert!(pauses.iter().any(|pause| *pause != pauses[0]));
    }
}
