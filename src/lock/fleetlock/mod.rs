//! The reboot lock of a FleetLock server: airlock, poseidon's, our own hub.
//!
//! The protocol has two requests and no way to look: it tells neither who holds a slot nor whether
//! we do. So a wait is a poll, and [`FleetLockStore::held`] is never answered. Our own hub shows its
//! groups and can halt them; elsewhere a node that has failed keeps its slot instead.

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

/// A server may not have us wait for longer than this.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// A server that could not show its groups is asked for them again after this.
const LOOK_AGAIN: Duration = Duration::from_secs(600);

/// The lock at a FleetLock server. A claim is for one group.
#[derive(Clone, Debug)]
pub struct FleetLockStore {
    http: Http,
    interval: Duration,
    /// This node's id at other servers than our hub.
    elsewhere: Option<String>,
    /// Where it is noted that a slot is kept in the place of a halt.
    kept: Option<Kept>,
    known: Arc<Mutex<Known>>,
}

/// What is known without asking.
#[derive(Debug)]
struct Known {
    /// What the last request for a slot told of the group, or why it failed.
    last: Result<Views, StoreError>,
    /// Since when the server is known to be one that does not show its groups.
    blind: Option<Instant>,
    /// Since when it is known to take no records.
    deaf: Option<Instant>,
    /// It sends the fleet's messages.
    hub_sends: bool,
}

impl FleetLockStore {
    /// The lock at `server`. Does not connect yet.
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

    /// The same, for an agent: where the server has no halt, it is noted in `state_dir` that this
    /// node keeps its slot after a failure.
    #[must_use]
    pub fn noting(self, state_dir: &Path) -> Self {
        Self { kept: Some(Kept::within(state_dir)), ..self }
    }

    /// The same for a node that other servers than our hub shall know by this id.
    #[must_use]
    pub fn known_elsewhere_as(self, id: String) -> Self {
        Self { elsewhere: Some(id), ..self }
    }

    /// See [`super::SlotStore::acquire`]. The token is 0 where the server has none.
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
                    // The slot may be left over from an earlier request of this machine, which then releases it.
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

    /// Asks for a slot once, under the `id` that is found out first: while a wait lasts it is one.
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

    /// By which id this server is to know this node.
    async fn id_there(&self, group: &str, node: &str) -> Result<String, StoreError> {
        match &self.elsewhere {
            Some(elsewhere) if self.look(group).await?.is_none() => Ok(elsewhere.clone()),
            Some(_) | None => Ok(node.to_owned()),
        }
    }

    /// An early hub shows this node by its id elsewhere.
    fn with_own_id(&self, mut view: SlotsView, claim: &Holder) -> SlotsView {
        let holders = view.slots.holders.iter_mut().map(|holder| &mut holder.node);
        let ids = holders.chain(view.queue.iter_mut().map(|ticket| &mut ticket.node));
        for id in ids.filter(|id| self.elsewhere.as_ref() == Some(id)) {
            id.clone_from(&claim.node);
        }
        view
    }

    /// See [`super::SlotStore::leave`]. The protocol cannot tell whether a slot was granted, so none
    /// is kept: a request under way is ended first, then the slot is given back.
    pub(super) async fn leave(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<Token>, StoreError> {
        self.release(groups, node, nonce).await.map(|()| None)
    }

    /// See [`super::SlotStore::held`].
    ///
    /// # Errors
    /// Always: the protocol has no such question, and neither *yes* nor *no* would be safe to guess.
    pub(super) fn held(&self) -> Result<Option<Token>, StoreError> {
        Err(self.cannot("tell who holds a slot"))
    }

    /// See [`super::SlotStore::release`]. How long a group settles is the server's to decide.
    ///
    /// # Errors
    /// Also while the slot is kept in the place of a halt.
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
        // Under both ids: the agent, or the hub, may have been another one when it was taken.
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
            // "Held by another", says a server that takes an unlock by a non-holder for a mistake.
            Err(Refused::Busy { problem, .. }) if problem.kind == "lock_held" => Ok(()),
            Err(Refused::Busy { problem, .. }) => Err(self.http.unwilling(&problem)),
            Err(Refused::Duplicate(_)) => Ok(()),
            Err(Refused::Failed(error)) => Err(error),
        }
    }

    /// The server may have learned to halt since the slot was kept for want of it.
    async fn make_up_for(&self, note: Note) -> Result<(), StoreError> {
        let reason = note.change.reason.clone();
        if self.http.group(&note.group, Some(note.change)).await?.is_some() {
            return self.forget();
        }
        let what = format!(
            "an update failed here ({reason}), and {} has no halt that would keep others from it: \
             the slot is kept in its place, until `rebootctl resume` on this machine",
            self.http.url()
        );
        Err(StoreError::Unreachable { what })
    }

    /// See [`super::SlotStore::view`]. A server that does not show its groups is known by what it
    /// said last when it was asked for a slot, which may be nothing.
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
                let own = somebody(&halt.by, "the slot is kept since an update failed here");
                SlotsView {
                    slots: Slots { holders: vec![own], ..Slots::default() },
                    ..SlotsView::default()
                }
            });
            view.slots = view.slots.halted(halt);
        }
        Ok(views)
    }

    /// The group, if the server shows it.
    async fn look(&self, group: &str) -> Result<Option<SlotsView>, StoreError> {
        if self.known().blind.is_some_and(|since| since.elapsed() < LOOK_AGAIN) {
            return Ok(None);
        }
        let seen = self.http.group(group, None).await?;
        self.known().blind = seen.is_none().then(Instant::now);
        Ok(seen)
    }

    /// What the last request for a slot told.
    fn last(&self) -> Result<Views, StoreError> {
        match &self.known().last {
            Ok(views) => Ok(views.clone()),
            Err(error) => Err(StoreError::Unreachable { what: error.to_string() }),
        }
    }

    /// See [`super::SlotStore::history`].
    ///
    /// # Errors
    /// Also where the server is not our hub.
    pub(super) async fn history(&self, group: &str) -> Result<Vec<Entry>, StoreError> {
        let said = self.http.history(group).await?;
        said.ok_or_else(|| self.cannot("tell what happened to a group"))
    }

    /// See [`super::SlotStore::groups`].
    pub(super) fn groups(&self) -> Result<Vec<String>, StoreError> {
        Ok(self.last()?.into_keys().collect())
    }

    /// See [`super::SlotStore::admin`].
    ///
    /// # Errors
    /// Where the server is not our hub, and for what is the hub's own to say.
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

    /// See [`super::SlotStore::halt_after_failure`].
    pub(super) async fn halt_after_failure(
        &self,
        group: &str,
        change: &Change,
    ) -> Result<(), StoreError> {
        if self.http.group(group, Some(change.clone())).await?.is_some() {
            return Ok(());
        }
        let Some(kept) = &self.kept else { return Err(self.helpless(group, &change.op)) };
        tracing::warn!(url = self.http.url(), "no halt there: this node keeps its slot instead");
        kept.keep(group, change)
    }

    /// What to do at a server that is not ours.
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
                "{url} cannot halt a group (lockkeeper-hub can), and nothing is halted. What stops the \
                 others is a slot taken by hand, for as long as the server has no second one: {} \
                 (with {} it is given back). One machine is stopped by strategy = \"off\"",
                by_hand(wire::PRE_REBOOT),
                wire::STEADY_STATE
            ),
            AdminOp::Resume => format!(
                "{url} cannot halt a group, so there is nothing to resume here. After a failed \
                 update, `rebootctl resume` belongs on the machine that failed: it keeps its slot"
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

    /// What a refusal without particulars lets us tell.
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

/// A holder of whom no more is known.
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

/// Up to a tenth longer, so that clients do not ask in step.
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
