//! The agent's D-Bus service, which `rebootctl` calls. Queries read the latest snapshot, and
//! requests are forwarded to the driver.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use lockkeeper_api::{
    AGENT_NAME, AGENT_PATH, Gate, Json,
    agent::{
        AcceptRequest, AcceptedDoc, ControlMethods, ControlObject, LockDoc, StatusDoc,
        StatusMethods, StatusObject, StatusObjectSignals as _, SupplyDoc, TurnDoc,
    },
    executor::{Changelog, ExecutorProxy, PlanDetails},
    rollback::RollbackPreview,
};
use lockkeeper_core::{
    cycle::{
        command::{Caller, Command, News},
        event::{Ask, Event},
        explain::Explanation,
        progress::Progress,
    },
    error::chain,
    fleet::{messages::outbox::Tested, metrics, overview::Fleet},
    lock::{change::Change, history::Entry},
    packages::{denied::Lift, plan::PlanId},
    workloads::outlook::Outlook,
};
use lockkeeper_host::node;
use lockkeeper_lock::{NodeRecord, SlotStore, StoreError};
use lockkeeper_notify as notify;
use tokio::sync::{mpsc::UnboundedSender, oneshot, watch};
use tracing::debug;
use zbus::{Connection, fdo, message::Header, names::UniqueName, object_server::SignalEmitter};

use super::{
    accept, command,
    input::{Input, now},
    messages, missed, rollback,
    snapshot::Snapshot,
};

/// How long `Status` waits for the lock store.
const LOOK: Duration = Duration::from_secs(3);

/// Exports the `Status` and `Control` interfaces, and starts the background tasks that run
/// alongside the driver.
pub(super) async fn serve(
    bus: &Connection,
    snapshots: watch::Receiver<Snapshot>,
    inputs: UnboundedSender<Input>,
    outbox: PathBuf,
) -> zbus::Result<()> {
    tokio::spawn(messages::send(outbox.clone(), snapshots.clone()));
    let server = Server { snapshots: snapshots.clone(), inputs: inputs.clone(), outbox };
    bus.object_server().at(AGENT_PATH, StatusObject(server.clone())).await?;
    bus.object_server().at(AGENT_PATH, ControlObject(server)).await?;
    tokio::spawn(signal_progress(bus.clone(), snapshots.clone()));
    tokio::spawn(command::watch(bus.clone(), snapshots.clone(), inputs));
    tokio::spawn(missed::watch(bus.clone(), snapshots));
    bus.request_name(AGENT_NAME).await
}

/// The state shared by both D-Bus interfaces. It creates an `AgentCall` for each incoming method
/// call.
#[derive(Clone)]
struct Server {
    snapshots: watch::Receiver<Snapshot>,
    inputs: UnboundedSender<Input>,
    outbox: PathBuf,
}

impl Gate for Server {
    type Call = Call;
    type Error = fdo::Error;

    /// Accepts every call, because the bus has already checked the caller's permissions. Its policy
    /// (`org.lockkeeper1.conf`) opens `Status` to everyone, and `Control` to root and the group
    /// `lockkeeper`.
    async fn admit(&self, bus: &Connection, header: &Header<'_>) -> fdo::Result<Call> {
        let Self { snapshots, inputs, outbox } = self.clone();
        let sender = header.sender().map(UniqueName::to_owned);
        Ok(Call { snapshots, inputs, outbox, bus: bus.clone(), sender })
    }
}

/// The context of one D-Bus method call to the agent.
struct Call {
    snapshots: watch::Receiver<Snapshot>,
    inputs: UnboundedSender<Input>,
    outbox: PathBuf,
    bus: Connection,
    sender: Option<UniqueName<'static>>,
}

impl Call {
    /// Reads the lock store, and waits until the driver has processed the result. Returns the
    /// records of all nodes.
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

    async fn ask(&self, ask: Ask) -> fdo::Result<()> {
        self.wish(Event::Ask(ask)).await
    }

    fn refuse_during_cycle(&self) -> fdo::Result<()> {
        let snapshot = self.snapshots.borrow();
        let Some(job) = snapshot.state.phase.held() else { return Ok(()) };
        let (phase, why) = (snapshot.state.phase.word(), &job.reason);
        Err(failed(format!("a cycle is under way ({phase}, {why}): try again when it has finished")))
    }

    async fn rollback_preview(&self) -> fdo::Result<RollbackPreview> {
        self.refuse_during_cycle()?;
        rollback::preview(&self.bus).await.map_err(|error| failed(chain(&error)))
    }

    async fn wish(&self, wish: Event) -> fdo::Result<()> {
        let (reply, answer) = oneshot::channel();
        let gone = |_| failed("the agent is stopping");
        self.inputs.send(Input::Ask(wish, reply)).map_err(|_| failed("the agent is stopping"))?;
        answer.await.map_err(gone)?.map_err(failed)
    }

    /// Returns the caller's user name, for the journal.
    async fn user(&self) -> String {
        let user = async {
            let daemon = fdo::DBusProxy::new(&self.bus).await.ok()?;
            daemon.get_connection_unix_user(self.sender.clone()?.into()).await.ok()
        };
        match user.await {
            Some(id) => node::user_name(id).unwrap_or_else(|| format!("user {id}")),
            None => "an unknown user".to_owned(),
        }
    }

    fn caller(&self) -> fdo::Result<Caller> {
        command::caller(&self.bus, self.sender.as_ref())
    }
}

impl StatusMethods for Call {
    async fn status(&self) -> fdo::Result<Json<StatusDoc>> {
        let nodes = self.look().await;
        json(&self.snapshots.borrow().status(&nodes))
    }

    async fn explain(&self) -> fdo::Result<Json<Explanation>> {
        self.look().await;
        json(&self.snapshots.borrow().explanation)
    }

    async fn progress(&self) -> fdo::Result<Json<Option<Progress>>> {
        json(&self.snapshots.borrow().progress)
    }

    async fn nodes(&self) -> fdo::Result<Json<BTreeMap<String, NodeRecord>>> {
        let store = self.snapshots.borrow().store.clone();
        json(&store.nodes().await.map_err(|error| store_failed(&error))?)
    }

    async fn silent(&self) -> fdo::Result<Json<BTreeMap<String, u64>>> {
        let store = self.snapshots.borrow().store.clone();
        let fleet = store.fleet().await.map_err(|error| store_failed(&error))?;
        let silent = fleet
            .machines
            .into_iter()
            .filter_map(|(node, machine)| Some((node, machine.silent_secs?)));
        json(&silent.collect())
    }

    async fn fleet(&self) -> fdo::Result<Json<Fleet>> {
        let store = self.snapshots.borrow().store.clone();
        json(&store.fleet().await.map_err(|error| store_failed(&error))?)
    }

    async fn metrics(&self) -> fdo::Result<String> {
        Ok(metrics::of_machine(&self.snapshots.borrow().record))
    }

    async fn message_problems(&self) -> fdo::Result<Json<Vec<String>>> {
        let store = self.snapshots.borrow().store.clone();
        let sends = !self.snapshots.borrow().notify.ways().is_empty();
        let problems = notify::problems(&store, sends.then_some(self.outbox.as_path())).await;
        json(&problems.map_err(|error| store_failed(&error))?)
    }

    async fn details(&self) -> fdo::Result<Json<Option<PlanDetails>>> {
        let Some(plan) = staged(&self.snapshots) else { return json(&None) };
        match ExecutorProxy::new(&self.bus).await?.describe(plan.as_str()).await {
            // The plan was removed in the meantime.
            Err(error) if is_unknown(&error) => json(&None),
            answer => answer.map(Json::into_some).map_err(|error| failed(chain(&error))),
        }
    }

    async fn history(&self, group: &str) -> fdo::Result<Json<Vec<Entry>>> {
        let (store, group) = store_and_group(&self.snapshots, group);
        json(&store.history(&group).await.map_err(|error| store_failed(&error))?)
    }
}

/// Emits a D-Bus signal whenever the progress of staging or installing changes. Runs until the
/// agent exits.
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
        if let Err(error) = emitter.progressed(&doing, percent, &step).await {
            debug!("cannot emit the progress signal: {error}");
        }
        told = now;
    }
}

impl ControlMethods for Call {
    async fn check(&self) -> fdo::Result<Json<SupplyDoc>> {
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

    async fn changelogs(&self, package: &str) -> fdo::Result<Json<Vec<Changelog>>> {
        let plan = staged(&self.snapshots).ok_or_else(|| failed("nothing is staged"))?;
        let answer = ExecutorProxy::new(&self.bus).await?.changelogs(plan.as_str(), package).await;
        answer.map_err(|error| failed(chain(&error)))
    }

    async fn workloads(&self) -> fdo::Result<Json<Outlook>> {
        let answer = ExecutorProxy::new(&self.bus).await?.workloads().await;
        answer.map_err(|error| failed(chain(&error)))
    }

    async fn apply(&self) -> fdo::Result<()> {
        self.ask(Ask::Apply).await
    }

    async fn preview_rollback(&self) -> fdo::Result<Json<RollbackPreview>> {
        json(&self.rollback_preview().await?)
    }

    async fn roll_back(&self, plan: &str, now: bool) -> fdo::Result<()> {
        let (preview, by) = (self.rollback_preview().await?, self.user().await);
        let request =
            rollback::request(preview, plan, now, &by).map_err(|error| failed(chain(&error)))?;
        self.wish(Event::RollBack(request)).await
    }

    async fn reboot(&self, now: bool) -> fdo::Result<()> {
        self.ask(Ask::Reboot { now }).await
    }

    async fn rehearse(&self, now: bool) -> fdo::Result<()> {
        self.ask(Ask::Rehearse { now }).await
    }

    async fn accept(&self, request: Json<AcceptRequest>) -> fdo::Result<Json<AcceptedDoc>> {
        let request = request
            .parse()
            .map_err(|error| fdo::Error::InvalidArgs(format!("invalid request: {error}")))?;
        let by = self.user().await;
        let snapshot = self.snapshots.borrow().clone();
        let (wish, doc) = accept::decide(&self.bus, &snapshot, by, request)
            .await
            .map_err(|error| failed(chain(&error)))?;
        let Some(wish) = wish else { return json(&doc) };
        self.wish(wish).await?;
        json(&AcceptedDoc {
            resumed: accept::resume(&snapshot).await.map_err(|error| failed(chain(&error)))?,
            ..doc
        })
    }

    async fn begin_turn(&self, reason: &str) -> fdo::Result<()> {
        let reason = command::reason(reason, &self.user().await)?;
        let caller = self.caller()?;
        self.wish(Event::Command(News::Asked(Command { caller, reason }))).await
    }

    async fn turn(&self) -> fdo::Result<Json<TurnDoc>> {
        json(&command::turn(&self.snapshots.borrow(), &self.caller()?))
    }

    async fn end_turn(&self) -> fdo::Result<Json<TurnDoc>> {
        self.wish(Event::Command(News::Ended(self.caller()?))).await?;
        self.turn().await
    }

    async fn notify_test(&self) -> fdo::Result<Json<Vec<Tested>>> {
        let snapshot = self.snapshots.borrow().clone();
        let tested = messages::courier(&snapshot).test(&snapshot.name).await;
        json(&tested.map_err(|error| failed(error.to_string()))?)
    }

    async fn cancel(&self) -> fdo::Result<()> {
        self.ask(Ask::Cancel).await
    }

    async fn allow(&self, name: &str) -> fdo::Result<Json<Lift>> {
        self.refuse_during_cycle()?;
        let plans = self.snapshots.borrow().state.denied.keys().cloned().collect();
        let executor = ExecutorProxy::new(&self.bus).await?;
        let said = executor.denied().await.map_err(|error| failed(chain(&error)))?;
        let denials = said.parse().map_err(|e| failed(e.to_string()))?;
        let by = self.user().await;
        let lift = Lift { by, ..denials.named(&plans, name).map_err(|e| failed(e.to_string()))? };
        // Call the executor first, because it may fail. In the other order, a failure would leave
        // the plans allowed but their release still denied.
        executor.allow(json(&lift)?).await.map_err(|error| failed(chain(&error)))?;
        for plan in &lift.plans {
            self.wish(Event::Allow(plan.clone())).await?;
        }
        self.ask(Ask::Check).await?;
        json(&lift)
    }

    async fn admin(
        &self,
        group: &str,
        change: Json<Change>,
    ) -> fdo::Result<Json<(LockDoc, LockDoc)>> {
        let change = change
            .parse()
            .map_err(|error| fdo::Error::InvalidArgs(format!("invalid change to the lock: {error}")))?;
        let (store, group) = store_and_group(&self.snapshots, group);
        let before = store.view(std::slice::from_ref(&group)).await;
        let before = before.map_err(|error| store_failed(&error))?.remove(&group);
        let after = store.admin(&group, &change).await.map_err(|error| store_failed(&error))?;
        let documents = [before.unwrap_or_default(), after]
            .map(|view| LockDoc::of(&group, &view, Some(now().wall), |_| String::new()));
        json(&documents.into())
    }
}

fn staged(snapshots: &watch::Receiver<Snapshot>) -> Option<PlanId> {
    snapshots.borrow().state.staged.as_ref().map(|staged| staged.plan.id.clone())
}

fn is_unknown(error: &zbus::Error) -> bool {
    matches!(error, zbus::Error::MethodError(name, ..) if name.ends_with(".UnknownPlan"))
}

/// Returns the active lock store and the group to use. An empty `group` means this node's first
/// group.
fn store_and_group(snapshots: &watch::Receiver<Snapshot>, group: &str) -> (Arc<SlotStore>, String) {
    let snapshot = snapshots.borrow();
    let first = || snapshot.groups.first().cloned().unwrap_or_default();
    let group = if group.is_empty() { first() } else { group.to_owned() };
    (snapshot.store.clone(), group)
}

fn json<T: serde::Serialize>(document: &T) -> fdo::Result<Json<T>> {
    Json::new(document).map_err(|error| failed(error.to_string()))
}

/// Converts a lock store error for D-Bus. A refusal becomes `Failed` and an unusable store
/// `IOError`, so that `rebootctl` can exit with different codes.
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
