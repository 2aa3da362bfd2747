//! The D-Bus side of the agent.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use lockkeeper_api::{
    AGENT_NAME, AGENT_PATH,
    agent::{AcceptRequest, AcceptedDoc, LockDoc},
    executor::{ExecutorProxy, PlanDetails},
    rollback::RollbackPreview,
};
use lockkeeper_core::{
    cycle::{
        command::{Command, News},
        event::{Ask, Event},
        progress::Progress,
    },
    error::chain,
    fleet::metrics,
    lock::change::Change,
    packages::{
        denied::{Denials, Lift},
        plan::PlanId,
    },
};
use lockkeeper_host::node;
use lockkeeper_lock::{NodeRecord, SlotStore, StoreError};
use lockkeeper_notify as notify;
use tokio::sync::{mpsc::UnboundedSender, oneshot, watch};
use tracing::debug;
use zbus::{Connection, fdo, message::Header, object_server::SignalEmitter};

use super::{
    accept, command,
    input::{Input, now},
    messages, missed, rollback,
    snapshot::Snapshot,
};

/// How long `Status` waits for the lock store.
const LOOK: Duration = Duration::from_secs(3);

/// Serves both interfaces, and begins what goes on beside the driver.
pub(super) async fn serve(
    bus: &Connection,
    snapshots: watch::Receiver<Snapshot>,
    inputs: UnboundedSender<Input>,
    outbox: PathBuf,
) -> zbus::Result<()> {
    tokio::spawn(messages::send(outbox.clone(), snapshots.clone()));
    let status = StatusInterface::new(snapshots.clone(), inputs.clone(), outbox);
    let control = ControlInterface::new(snapshots.clone(), inputs.clone());
    bus.object_server().at(AGENT_PATH, status).await?;
    bus.object_server().at(AGENT_PATH, control).await?;
    tokio::spawn(signal_progress(bus.clone(), snapshots.clone()));
    tokio::spawn(command::watch(bus.clone(), snapshots.clone(), inputs));
    tokio::spawn(missed::watch(bus.clone(), snapshots));
    bus.request_name(AGENT_NAME).await
}

/// `org.lockkeeper1.Status`.
#[derive(Debug)]
pub(crate) struct StatusInterface {
    snapshots: watch::Receiver<Snapshot>,
    inputs: UnboundedSender<Input>,
    outbox: PathBuf,
}

impl StatusInterface {
    pub fn new(
        snapshots: watch::Receiver<Snapshot>,
        inputs: UnboundedSender<Input>,
        outbox: PathBuf,
    ) -> Self {
        Self { snapshots, inputs, outbox }
    }

    /// Lets the driver see the store as it is now, and waits until it has.
    async fn look(&self) -> BTreeMap<String, NodeRecord> {
        let (store, groups) = {
            let snapshot = self.snapshots.borrow();
            (snapshot.store.clone(), snapshot.lock_groups.clone())
        };
        let look = async { tokio::join!(store.view(&groups), store.nodes()) };
        let (seen, nodes) = match tokio::time::timeout(LOOK, look).await {
            Ok((view, nodes)) => (view.map_err(|e| chain(&e)), nodes.unwrap_or_default()),
            Err(_) => (Err(format!("no answer within {} s", LOOK.as_secs())), BTreeMap::new()),
        };
        let (reply, known) = oneshot::channel();
        if self.inputs.send(Input::Look(seen, reply)).is_ok() {
            let _ = known.await;
        }
        nodes
    }
}

#[zbus::interface(name = "org.lockkeeper1.Status")]
impl StatusInterface {
    async fn status(&self) -> fdo::Result<String> {
        let nodes = self.look().await;
        json(&self.snapshots.borrow().status(&nodes))
    }

    async fn explain(&self) -> fdo::Result<String> {
        self.look().await;
        json(&self.snapshots.borrow().explanation)
    }

    fn progress(&self) -> fdo::Result<String> {
        json(&self.snapshots.borrow().progress)
    }

    #[zbus(signal)]
    async fn progressed(
        emitter: &SignalEmitter<'_>,
        doing: &str,
        percent: u8,
        step: &str,
    ) -> zbus::Result<()>;

    async fn nodes(&self) -> fdo::Result<String> {
        let store = self.snapshots.borrow().store.clone();
        json(&store.nodes().await.map_err(|error| store_failed(&error))?)
    }

    async fn silent(&self) -> fdo::Result<String> {
        let store = self.snapshots.borrow().store.clone();
        let fleet = store.fleet().await.map_err(|error| store_failed(&error))?;
        let silent =
            fleet.machines.iter().filter_map(|(node, machine)| Some((node, machine.silent_secs?)));
        json(&silent.collect::<BTreeMap<_, _>>())
    }

    async fn fleet(&self) -> fdo::Result<String> {
        let store = self.snapshots.borrow().store.clone();
        json(&store.fleet().await.map_err(|error| store_failed(&error))?)
    }

    fn metrics(&self) -> String {
        metrics::of_machine(&self.snapshots.borrow().record)
    }

    async fn message_problems(&self) -> fdo::Result<String> {
        let store = self.snapshots.borrow().store.clone();
        let sends = !self.snapshots.borrow().notify.ways().is_empty();
        let problems = notify::problems(&store, sends.then_some(self.outbox.as_path())).await;
        json(&problems.map_err(|error| store_failed(&error))?)
    }

    async fn details(&self, #[zbus(connection)] bus: &Connection) -> fdo::Result<String> {
        let Some(plan) = staged(&self.snapshots) else { return json(&None::<PlanDetails>) };
        match ExecutorProxy::new(bus).await?.describe(plan.as_str()).await {
            // It has gone meanwhile.
            Err(error) if is_unknown(&error) => json(&None::<PlanDetails>),
            answer => answer.map_err(|error| failed(chain(&error))),
        }
    }

    async fn history(&self, group: &str) -> fdo::Result<String> {
        let (store, group) = store_and_group(&self.snapshots, group);
        json(&store.history(&group).await.map_err(|error| store_failed(&error))?)
    }
}

/// Tells on `bus` how far work has come, whenever that is news; ends with the agent.
async fn signal_progress(bus: zbus::Connection, mut snapshots: watch::Receiver<Snapshot>) {
    let Ok(emitter) = SignalEmitter::new(&bus, AGENT_PATH) else { return };
    let mut told = None;
    while snapshots.changed().await.is_ok() {
        let now = snapshots.borrow_and_update().progress.clone();
        if now == told {
            continue;
        }
        let Progress { doing, percent, step } = now.clone().unwrap_or(Progress {
            doing: String::new(),
            percent: 100,
            step: String::new(),
        });
        if let Err(error) = StatusInterface::progressed(&emitter, &doing, percent, &step).await {
            debug!("progress is not told: {error}");
        }
        told = now;
    }
}

/// `org.lockkeeper1.Control`. The bus policy lets only root and the group `lockkeeper` call it.
#[derive(Debug)]
pub(crate) struct ControlInterface {
    snapshots: watch::Receiver<Snapshot>,
    inputs: UnboundedSender<Input>,
}

impl ControlInterface {
    pub fn new(snapshots: watch::Receiver<Snapshot>, inputs: UnboundedSender<Input>) -> Self {
        Self { snapshots, inputs }
    }

    async fn ask(&self, ask: Ask) -> fdo::Result<()> {
        self.wish(Event::Ask(ask)).await
    }

    fn refuse_during_cycle(&self) -> fdo::Result<()> {
        let snapshot = self.snapshots.borrow();
        let Some(job) = snapshot.state.phase.held() else { return Ok(()) };
        let (phase, why) = (snapshot.state.phase.word(), &job.reason);
        Err(failed(format!("a cycle is under way ({phase}, {why}): ask after it")))
    }

    async fn rollback_preview(&self, bus: &Connection) -> fdo::Result<RollbackPreview> {
        self.refuse_during_cycle()?;
        rollback::preview(bus).await.map_err(failed)
    }

    async fn wish(&self, wish: Event) -> fdo::Result<()> {
        let (reply, answer) = oneshot::channel();
        let gone = |_| failed("the agent is stopping");
        self.inputs.send(Input::Ask(wish, reply)).map_err(|_| failed("the agent is stopping"))?;
        answer.await.map_err(gone)?.map_err(failed)
    }
}

#[zbus::interface(name = "org.lockkeeper1.Control")]
impl ControlInterface {
    async fn check(&self) -> fdo::Result<String> {
        let mut snapshots = self.snapshots.clone();
        let stopping = |_| failed("the agent is stopping");
        let begun_before = snapshots.borrow().state.supply.checks;
        self.ask(Ask::Check).await?;
        let ended = |s: &Snapshot| !s.state.may_check() || s.checks_ended() > begun_before;
        let ended = snapshots.wait_for(ended).await.map_err(stopping)?;
        match ended.state.phase.held().filter(|_| !ended.state.may_check()) {
            Some(job) => Err(failed(format!(
                "a cycle is under way ({}, {}); the next check follows it",
                ended.state.phase.word(),
                job.reason
            ))),
            None => json(&ended.supply_doc()),
        }
    }

    async fn changelogs(
        &self,
        package: &str,
        #[zbus(connection)] bus: &Connection,
    ) -> fdo::Result<String> {
        let plan = staged(&self.snapshots).ok_or_else(|| failed("nothing is staged"))?;
        let answer = ExecutorProxy::new(bus).await?.changelogs(plan.as_str(), package).await;
        answer.map_err(|error| failed(chain(&error)))
    }

    async fn workloads(&self, #[zbus(connection)] bus: &Connection) -> fdo::Result<String> {
        let answer = ExecutorProxy::new(bus).await?.workloads().await;
        answer.map_err(|error| failed(chain(&error)))
    }

    async fn apply(&self) -> fdo::Result<()> {
        self.ask(Ask::Apply).await
    }

    async fn preview_rollback(&self, #[zbus(connection)] bus: &Connection) -> fdo::Result<String> {
        json(&self.rollback_preview(bus).await?)
    }

    async fn roll_back(
        &self,
        plan: &str,
        now: bool,
        #[zbus(connection)] bus: &Connection,
        #[zbus(header)] header: Header<'_>,
    ) -> fdo::Result<()> {
        let (preview, by) = (self.rollback_preview(bus).await?, caller(bus, &header).await);
        let request = rollback::request(preview, plan, now, &by).map_err(failed)?;
        self.wish(Event::RollBack(request)).await
    }

    async fn reboot(&self, now: bool) -> fdo::Result<()> {
        self.ask(Ask::Reboot { now }).await
    }

    async fn rehearse(&self, now: bool) -> fdo::Result<()> {
        self.ask(Ask::Rehearse { now }).await
    }

    async fn accept(
        &self,
        request: &str,
        #[zbus(connection)] bus: &Connection,
        #[zbus(header)] header: Header<'_>,
    ) -> fdo::Result<String> {
        let request: AcceptRequest = serde_json::from_str(request)
            .map_err(|error| fdo::Error::InvalidArgs(format!("not a request: {error}")))?;
        let by = caller(bus, &header).await;
        let snapshot = self.snapshots.borrow().clone();
        let (wish, doc) = accept::decide(bus, &snapshot, by, request).await.map_err(failed)?;
        let Some(wish) = wish else { return json(&doc) };
        self.wish(wish).await?;
        json(&AcceptedDoc { resumed: accept::resume(&snapshot).await.map_err(failed)?, ..doc })
    }

    async fn begin_turn(
        &self,
        reason: &str,
        #[zbus(connection)] bus: &Connection,
        #[zbus(header)] header: Header<'_>,
    ) -> fdo::Result<()> {
        let reason = command::reason(reason, &caller(bus, &header).await)?;
        let caller = command::caller(bus, &header)?;
        self.wish(Event::Command(News::Asked(Command { caller, reason }))).await
    }

    #[allow(clippy::needless_pass_by_value, reason = "as zbus calls it")]
    fn turn(
        &self,
        #[zbus(connection)] bus: &Connection,
        #[zbus(header)] header: Header<'_>,
    ) -> fdo::Result<String> {
        json(&command::turn(&self.snapshots.borrow(), &command::caller(bus, &header)?))
    }

    async fn end_turn(
        &self,
        #[zbus(connection)] bus: &Connection,
        #[zbus(header)] header: Header<'_>,
    ) -> fdo::Result<String> {
        self.wish(Event::Command(News::Ended(command::caller(bus, &header)?))).await?;
        self.turn(bus, header)
    }

    async fn notify_test(&self) -> fdo::Result<String> {
        let snapshot = self.snapshots.borrow().clone();
        json(&messages::courier(&snapshot).test(&snapshot.name).await.map_err(failed)?)
    }

    async fn cancel(&self) -> fdo::Result<()> {
        self.ask(Ask::Cancel).await
    }

    async fn allow(
        &self,
        name: &str,
        #[zbus(connection)] bus: &Connection,
        #[zbus(header)] header: Header<'_>,
    ) -> fdo::Result<String> {
        self.refuse_during_cycle()?;
        let plans = self.snapshots.borrow().state.denied.keys().cloned().collect();
        let executor = ExecutorProxy::new(bus).await?;
        let said = executor.denied().await.map_err(|error| failed(chain(&error)))?;
        let denials: Denials = serde_json::from_str(&said).map_err(|e| failed(e.to_string()))?;
        let by = caller(bus, &header).await;
        let lift = Lift { by, ..denials.named(&plans, name).map_err(failed)? };
        // First what may fail: half of it would be a release without its plans.
        let lifted = json(&lift)?;
        executor.allow(&lifted).await.map_err(|error| failed(chain(&error)))?;
        for plan in &lift.plans {
            self.wish(Event::Allow(plan.clone())).await?;
        }
        self.ask(Ask::Check).await?;
        Ok(lifted)
    }

    async fn admin(&self, group: &str, change: &str) -> fdo::Result<String> {
        let change: Change = serde_json::from_str(change)
            .map_err(|error| fdo::Error::InvalidArgs(format!("not a change: {error}")))?;
        let (store, group) = store_and_group(&self.snapshots, group);
        let before = store.view(std::slice::from_ref(&group)).await;
        let before = before.map_err(|error| store_failed(&error))?.remove(&group);
        let after = store.admin(&group, &change).await.map_err(|error| store_failed(&error))?;
        let documents = [before.unwrap_or_default(), after]
            .map(|view| LockDoc::of(&group, &view, Some(now().wall), |_| String::new()));
        json(&documents)
    }
}

/// Who calls, for the journal.
async fn caller(bus: &Connection, header: &Header<'_>) -> String {
    let user = async {
        let daemon = fdo::DBusProxy::new(bus).await.ok()?;
        daemon.get_connection_unix_user(header.sender()?.clone().into()).await.ok()
    };
    match user.await {
        Some(id) => node::user_name(id).unwrap_or_else(|| format!("user {id}")),
        None => "somebody".to_owned(),
    }
}

fn staged(snapshots: &watch::Receiver<Snapshot>) -> Option<PlanId> {
    snapshots.borrow().state.staged.as_ref().map(|staged| staged.plan.id.clone())
}

fn is_unknown(error: &zbus::Error) -> bool {
    matches!(error, zbus::Error::MethodError(name, ..) if name.ends_with(".UnknownPlan"))
}

/// The store in force, and the group that is meant: an empty name is the first of this node's.
fn store_and_group(snapshots: &watch::Receiver<Snapshot>, group: &str) -> (Arc<SlotStore>, String) {
    let snapshot = snapshots.borrow();
    let first = || snapshot.groups.first().cloned().unwrap_or_default();
    let group = if group.is_empty() { first() } else { group.to_owned() };
    (snapshot.store.clone(), group)
}

fn json(document: &impl serde::Serialize) -> fdo::Result<String> {
    serde_json::to_string(document).map_err(|error| failed(error.to_string()))
}

/// A refusal is `Failed`; a store that cannot be used is `IOError`: another exit code of `rebootctl`.
fn store_failed(error: &StoreError) -> fdo::Error {
    match error {
        StoreError::Refused(_) => failed(chain(error)),
        StoreError::Unreachable { .. } | StoreError::Unusable { .. } => {
            fdo::Error::IOError(chain(error))
        }
    }
}

fn failed(text: impl Into<String>) -> fdo::Error {
    fdo::Error::Failed(text.into())
}
