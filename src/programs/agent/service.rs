//! The agent's D-Bus service, which `rebootctl` calls. Queries read the latest snapshot, and
//! requests are forwarded to the driver.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use lockkeeper_api::{
    AGENT_BUS_NAME, AGENT_OBJECT_PATH, CallAuthorizer, Json,
    agent::{
        AcceptFailuresRequest, AcceptedFailuresDoc, AgentStatusDoc, CheckAndStageDoc,
        CommandTurnDoc, ControlMethods, ControlObject, LockGroupDoc, QuarantineDoc,
        RequestProgressDoc, StatusMethods, StatusObject, StatusObjectSignals as _, UpdateLogDoc,
    },
    executor::{Changelog, ExecutorProxy, StagedPlanDetails},
    rollback::RollbackPreview,
};
use lockkeeper_core::{
    cycle::{
        command::{Command, RunCommandCallerId, RunCommandEvent},
        event::{AdminRequest, Event},
        explain::AgentExplanation,
        gate,
        progress::UpdateTaskProgress,
        request::InstallRequest,
        state::Phase,
    },
    error::format_error_chain,
    lock::{change::SemaphoreChange, history::LockHistoryEntry},
    packages::plan::PlanId,
    quarantine::{Lift, QuarantineChange},
};
use lockkeeper_fleet::{
    documents::{DOCUMENTS_PER_REQUEST, DocumentId, Documents},
    messages::outbox::TransportTestResult,
    metrics,
    overview::Fleet,
    record::HolderActivity,
};
use lockkeeper_host::node;
use lockkeeper_lock::{LockStore, LockStoreError, NodeRecord};
use lockkeeper_notify as notify;
use lockkeeper_selection::denied::DenialsToLift;
use lockkeeper_workloads::outlook::RebootOutlook;
use tokio::sync::{mpsc::UnboundedSender, oneshot, watch};
use tracing::debug;
use zbus::{Connection, fdo, message::Header, names::UniqueName, object_server::SignalEmitter};

use super::{
    accept,
    input::{DriverInput, read_clocks},
    missing_machines, notifications, quarantine, rollback, run_command,
    snapshot::AgentSnapshot,
    update_log::UpdateLogFiles,
};

/// How long `Status` waits for the lock store.
const LOCK_STORE_READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Exports the `Status` and `Control` interfaces, and starts the background tasks that run
/// alongside the driver.
pub(super) async fn serve_dbus(
    bus: &Connection,
    snapshots: watch::Receiver<AgentSnapshot>,
    inputs: UnboundedSender<DriverInput>,
    state_dir: PathBuf,
) -> zbus::Result<()> {
    tokio::spawn(notifications::run_notification_sender(state_dir.clone(), snapshots.clone()));
    let server =
        AgentDbusService { snapshots: snapshots.clone(), inputs: inputs.clone(), state_dir };
    bus.object_server().at(AGENT_OBJECT_PATH, StatusObject(server.clone())).await?;
    bus.object_server().at(AGENT_OBJECT_PATH, ControlObject(server)).await?;
    tokio::spawn(emit_progress_signals(bus.clone(), snapshots.clone()));
    tokio::spawn(run_command::watch_for_caller_disconnect(bus.clone(), snapshots.clone(), inputs));
    tokio::spawn(missing_machines::watch_for_missing_machines(bus.clone(), snapshots));
    bus.request_name(AGENT_BUS_NAME).await
}

/// The state shared by both D-Bus interfaces. It creates an `AgentCallContext` for each incoming method
/// call.
#[derive(Clone)]
struct AgentDbusService {
    snapshots: watch::Receiver<AgentSnapshot>,
    inputs: UnboundedSender<DriverInput>,
    state_dir: PathBuf,
}

impl CallAuthorizer for AgentDbusService {
    type Call = AgentCallContext;
    type Error = fdo::Error;

    /// Accepts every call, because the bus has already checked the caller's permissions. Its policy
    /// (`org.lockkeeper1.conf`) opens `Status` to everyone, and `Control` to root and the group
    /// `lockkeeper`.
    async fn admit(&self, bus: &Connection, header: &Header<'_>) -> fdo::Result<AgentCallContext> {
        let Self { snapshots, inputs, state_dir } = self.clone();
        let sender = header.sender().map(UniqueName::to_owned);
        Ok(AgentCallContext { snapshots, inputs, state_dir, bus: bus.clone(), sender })
    }
}

/// The context of one D-Bus method call to the agent.
struct AgentCallContext {
    snapshots: watch::Receiver<AgentSnapshot>,
    inputs: UnboundedSender<DriverInput>,
    state_dir: PathBuf,
    bus: Connection,
    sender: Option<UniqueName<'static>>,
}

impl AgentCallContext {
    /// Reads the lock store, and waits until the driver has processed the result.
    async fn refresh_from_lock_store(&self) {
        let Some(reader) = self.snapshots.borrow().group_reader.clone() else { return };
        let views =
            match tokio::time::timeout(LOCK_STORE_READ_TIMEOUT, reader.read_or_go_on()).await {
                Ok(read) => read.map(|read| read.views).map_err(|e| format_error_chain(&e)),
                Err(_) => Err(format!("no answer within {} s", LOCK_STORE_READ_TIMEOUT.as_secs())),
            };
        let (reply, processed) = oneshot::channel();
        if self.inputs.send(DriverInput::StorePolled(views, reply)).is_ok() {
            let _ = processed.await;
        }
    }

    /// Returns what the holders of this machine's groups are doing, or nothing if the store does not tell.
    async fn read_holder_activities(&self) -> BTreeMap<String, HolderActivity> {
        let (store, seen) = {
            let snapshot = self.snapshots.borrow();
            (snapshot.store.clone(), snapshot.state.store.clone())
        };
        let views = seen.view.filter(|_| seen.error.is_none()).unwrap_or_default();
        let read = tokio::time::timeout(LOCK_STORE_READ_TIMEOUT, store.holder_activities(&views));
        Box::pin(read).await.ok().and_then(Result::ok).unwrap_or_default()
    }

    async fn send_admin_request(&self, request: AdminRequest) -> fdo::Result<()> {
        self.send_event_to_driver(Event::Admin(request)).await
    }

    async fn send_rollback_request(
        &self,
        plan: &str,
        now: bool,
        despite_data: bool,
    ) -> fdo::Result<()> {
        let (preview, by) = (self.rollback_preview(plan).await?, self.caller_user_name().await);
        let request = rollback::build_rollback_request(preview, plan, (now, despite_data), &by)
            .map_err(error_to_dbus)?;
        self.send_event_to_driver(Event::RollBack(request)).await
    }

    async fn rollback_preview(&self, name: &str) -> fdo::Result<RollbackPreview> {
        let state = self.snapshots.borrow().state.clone();
        rollback::preview_rollback(&self.bus, &state, name).await.map_err(dbus_failure)
    }

    /// Applies `change` to the quarantine of the lock store and of this machine.
    async fn apply_quarantine_change(&self, change: QuarantineChange) -> fdo::Result<()> {
        let store = self.snapshots.borrow().store.clone();
        let events = quarantine::apply_change(&store, change).await;
        for event in events.map_err(lock_store_error_to_dbus)? {
            self.send_event_to_driver(event).await?;
        }
        Ok(())
    }

    async fn send_event_to_driver(&self, event: Event) -> fdo::Result<()> {
        let (reply, response) = oneshot::channel();
        let stopping = |_| dbus_failure("the agent is stopping");
        self.inputs
            .send(DriverInput::AdminRequest(event, reply))
            .map_err(|_| dbus_failure("the agent is stopping"))?;
        response.await.map_err(stopping)?.map_err(dbus_failure)
    }

    /// Returns the caller's user name, for the journal.
    async fn caller_user_name(&self) -> String {
        let user = async {
            let daemon = fdo::DBusProxy::new(&self.bus).await.ok()?;
            daemon.get_connection_unix_user(self.sender.clone()?.into()).await.ok()
        };
        match user.await {
            Some(id) => node::user_name_of_uid(id).unwrap_or_else(|| format!("user {id}")),
            None => "an unknown user".to_owned(),
        }
    }

    fn command_caller(&self) -> fdo::Result<RunCommandCallerId> {
        run_command::identify_dbus_caller(&self.bus, self.sender.as_ref())
    }
}

impl StatusMethods for AgentCallContext {
    async fn agent_status(&self) -> fdo::Result<Json<AgentStatusDoc>> {
        self.refresh_from_lock_store().await;
        let holders = self.read_holder_activities().await;
        to_json_reply(&self.snapshots.borrow().status_doc(&holders))
    }

    async fn explain_agent_state(&self) -> fdo::Result<Json<AgentExplanation>> {
        self.refresh_from_lock_store().await;
        to_json_reply(&self.snapshots.borrow().explanation)
    }

    async fn plan_progress(&self) -> fdo::Result<Json<Option<UpdateTaskProgress>>> {
        to_json_reply(&self.snapshots.borrow().progress)
    }

    async fn node_records(&self) -> fdo::Result<Json<BTreeMap<String, NodeRecord>>> {
        let store = self.snapshots.borrow().store.clone();
        to_json_reply(&store.node_records().await.map_err(lock_store_error_to_dbus)?)
    }

    async fn silent_node_durations(&self) -> fdo::Result<Json<BTreeMap<String, u64>>> {
        let store = self.snapshots.borrow().store.clone();
        let fleet = store.read_fleet().await.map_err(lock_store_error_to_dbus)?;
        let silent = fleet
            .machines
            .into_iter()
            .filter_map(|(node, machine)| Some((node, machine.silent_secs?)));
        to_json_reply(&silent.collect())
    }

    async fn fleet_overview(&self) -> fdo::Result<Json<Fleet>> {
        let store = self.snapshots.borrow().fleet_store.clone();
        let fleet = store.read_fleet().await.map_err(lock_store_error_to_dbus)?;
        to_json_reply(&Fleet { is_standalone: matches!(*store, LockStore::Local(_)), ..fleet })
    }

    async fn metrics(&self) -> fdo::Result<String> {
        let snapshot = self.snapshots.borrow();
        let unchecked_after = snapshot.settings.notify.policy().unchecked_after;
        Ok(metrics::render_machine_metrics(
            &snapshot.as_fleet(&snapshot.record),
            read_clocks().wall,
            unchecked_after,
        ))
    }

    async fn update_log(&self) -> fdo::Result<Json<UpdateLogDoc>> {
        // Any user may call this, so it must neither hold up the driver nor multiply threads.
        static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let (_guard, files) = (ONE_AT_A_TIME.lock().await, UpdateLogFiles::new(&self.state_dir));
        let reply = tokio::task::spawn_blocking(move || to_json_reply(&files.read_all())).await;
        reply.map_err(|error| dbus_failure(error.to_string()))?
    }

    async fn quarantine(&self) -> fdo::Result<Json<QuarantineDoc>> {
        let store = self.snapshots.borrow().store.clone();
        let stored = store.read_quarantine().await.map_err(lock_store_error_to_dbus)?;
        to_json_reply(&quarantine::describe(&self.snapshots.borrow(), stored))
    }

    async fn has_notifications(&self) -> fdo::Result<bool> {
        let store = self.snapshots.borrow().fleet_store.clone();
        if !self.snapshots.borrow().settings.notify.destinations().is_empty() {
            return Ok(true);
        }
        notify::has_fleet_sender(&store).await.map_err(lock_store_error_to_dbus)
    }

    async fn request_progress(&self) -> fdo::Result<Json<RequestProgressDoc>> {
        to_json_reply(&self.snapshots.borrow().request_progress())
    }

    async fn own_record(&self) -> fdo::Result<Json<NodeRecord>> {
        to_json_reply(&self.snapshots.borrow().record)
    }

    async fn notification_delivery_problems(&self) -> fdo::Result<Json<Vec<String>>> {
        let store = self.snapshots.borrow().store.clone();
        let sends_notifications =
            !self.snapshots.borrow().settings.notify.destinations().is_empty();
        let outbox = self.state_dir.join(notifications::NOTIFICATION_OUTBOX_FILE);
        let problems =
            notify::delivery_problems(&store, sends_notifications.then_some(outbox.as_path()))
                .await;
        to_json_reply(&problems.map_err(lock_store_error_to_dbus)?)
    }

    async fn staged_plan_details(&self) -> fdo::Result<Json<Option<StagedPlanDetails>>> {
        let Some(plan) = staged_plan_id(&self.snapshots) else { return to_json_reply(&None) };
        match ExecutorProxy::new(&self.bus).await?.describe_staged_plan(plan.as_str()).await {
            // The plan was removed in the meantime.
            Err(error) if lockkeeper_api::error::is_dbus_error_named(&error, "UnknownPlan") => {
                to_json_reply(&None)
            }
            response => response.map(Json::into_some).map_err(error_to_dbus),
        }
    }

    async fn lock_group_history(&self, group: &str) -> fdo::Result<Json<Vec<LockHistoryEntry>>> {
        let (store, group) = lock_store_and_group(&self.snapshots, group);
        to_json_reply(&store.group_history(&group).await.map_err(lock_store_error_to_dbus)?)
    }
}

/// Emits a D-Bus signal whenever the progress of staging or installing changes. Runs until the
/// agent exits.
async fn emit_progress_signals(
    bus: zbus::Connection,
    mut snapshots: watch::Receiver<AgentSnapshot>,
) {
    let Ok(emitter) = SignalEmitter::new(&bus, AGENT_OBJECT_PATH) else { return };
    let mut last_signalled = None;
    while snapshots.changed().await.is_ok() {
        let current = snapshots.borrow_and_update().progress.clone();
        if current == last_signalled {
            continue;
        }
        let UpdateTaskProgress { doing, percent, step } =
            current.clone().unwrap_or(UpdateTaskProgress {
                doing: String::new(),
                percent: 100,
                step: String::new(),
            });
        if let Err(error) = emitter.progressed(&doing, percent, &step).await {
            debug!("cannot emit the progress signal: {error}");
        }
        last_signalled = current;
    }
}

impl ControlMethods for AgentCallContext {
    async fn check_and_stage_updates(&self) -> fdo::Result<Json<CheckAndStageDoc>> {
        let mut snapshots = self.snapshots.clone();
        let stopping = |_| dbus_failure("the agent is stopping");
        let checks_started_before = snapshots.borrow().state.preparation.checks;
        let was_steady = snapshots.borrow().state.phase == Phase::Steady;
        self.send_admin_request(AdminRequest::Check).await?;
        let ended = |s: &AgentSnapshot| {
            !s.state.may_check_for_updates()
                || s.finished_update_check_count() > checks_started_before
        };
        let ended = snapshots.wait_for(ended).await.map_err(stopping)?;
        // The request ends the pause before another attempt, so the staged update may begin ahead of the check.
        let has_begun_staged =
            was_steady && ended.state.phase.job().is_some_and(|job| job.plan.is_some());
        let is_busy = !ended.state.may_check_for_updates() && !has_begun_staged;
        match ended.state.phase.job_holding_slot().filter(|_| is_busy) {
            Some(job) => Err(dbus_failure(format!(
                "a cycle is under way ({}, {}); the next check follows it",
                ended.state.phase.name(),
                job.reason
            ))),
            None => to_json_reply(&CheckAndStageDoc {
                is_postponed: ended.finished_update_check_count() <= checks_started_before
                    && has_begun_staged,
                ..ended.update_check_reply()
            }),
        }
    }

    async fn staged_changelogs(&self, package: &str) -> fdo::Result<Json<Vec<Changelog>>> {
        let plan =
            staged_plan_id(&self.snapshots).ok_or_else(|| dbus_failure("nothing is staged"))?;
        let response =
            ExecutorProxy::new(&self.bus).await?.staged_changelogs(plan.as_str(), package).await;
        response.map_err(error_to_dbus)
    }

    async fn fleet_documents(&self, ids: Json<Vec<DocumentId>>) -> fdo::Result<Json<Documents>> {
        let ids = ids.parse().ok().filter(|ids| ids.len() <= DOCUMENTS_PER_REQUEST);
        let ids =
            ids.ok_or_else(|| fdo::Error::InvalidArgs("invalid list of documents".to_owned()))?;
        let store = self.snapshots.borrow().fleet_store.clone();
        to_json_reply(&store.read_documents(&ids).await.map_err(lock_store_error_to_dbus)?)
    }

    async fn predict_reboot_impact(&self) -> fdo::Result<Json<RebootOutlook>> {
        ExecutorProxy::new(&self.bus).await?.predict_reboot_impact().await.map_err(error_to_dbus)
    }

    async fn request_install_now(&self) -> fdo::Result<()> {
        self.send_admin_request(AdminRequest::Apply).await
    }

    async fn request_install_after_check(&self, packages: Vec<&str>) -> fdo::Result<()> {
        let packages = packages.into_iter().map(str::to_owned).collect();
        self.send_event_to_driver(Event::Install(InstallRequest { packages, order: None })).await
    }

    async fn preview_rollback(&self) -> fdo::Result<Json<RollbackPreview>> {
        self.preview_named_rollback("").await
    }

    async fn preview_named_rollback(&self, name: &str) -> fdo::Result<Json<RollbackPreview>> {
        to_json_reply(&self.rollback_preview(name).await?)
    }

    async fn request_rollback(&self, plan: &str, now: bool) -> fdo::Result<()> {
        self.send_rollback_request(plan, now, false).await
    }

    async fn request_rollback_despite_data(&self, plan: &str, now: bool) -> fdo::Result<()> {
        self.send_rollback_request(plan, now, true).await
    }

    async fn request_reboot(&self, now: bool) -> fdo::Result<()> {
        self.send_admin_request(AdminRequest::Reboot { now }).await
    }

    async fn request_reboot_rehearsal(&self, now: bool) -> fdo::Result<()> {
        self.send_admin_request(AdminRequest::Rehearse { now }).await
    }

    async fn accept_failures(
        &self,
        request: Json<AcceptFailuresRequest>,
    ) -> fdo::Result<Json<AcceptedFailuresDoc>> {
        let request = request
            .parse()
            .map_err(|error| fdo::Error::InvalidArgs(format!("invalid request: {error}")))?;
        let by = self.caller_user_name().await;
        let snapshot = self.snapshots.borrow().clone();
        let (event, doc) =
            accept::accept_workload_failures((&self.bus, &self.inputs), &snapshot, by, request)
                .await
                .map_err(error_to_dbus)?;
        let Some(event) = event else { return to_json_reply(&doc) };
        self.send_event_to_driver(event).await?;
        let resumed = accept::lift_own_halts(&snapshot).await.map_err(error_to_dbus)?;
        to_json_reply(&AcceptedFailuresDoc { resumed, ..doc })
    }

    async fn begin_command_turn(&self, reason: &str) -> fdo::Result<()> {
        let reason = run_command::format_command_reason(reason, &self.caller_user_name().await)?;
        let caller = self.command_caller()?;
        self.send_event_to_driver(Event::Command(RunCommandEvent::Requested(Command {
            caller,
            reason,
        })))
        .await
    }

    async fn command_turn_progress(&self) -> fdo::Result<Json<CommandTurnDoc>> {
        to_json_reply(&run_command::command_turn_status(
            &self.snapshots.borrow(),
            &self.command_caller()?,
        ))
    }

    async fn end_command_turn(&self) -> fdo::Result<Json<CommandTurnDoc>> {
        self.send_event_to_driver(Event::Command(RunCommandEvent::Ended(self.command_caller()?)))
            .await?;
        self.command_turn_progress().await
    }

    async fn send_test_notification(&self) -> fdo::Result<Json<Vec<TransportTestResult>>> {
        let snapshot = self.snapshots.borrow().clone();
        let outbox = self.state_dir.join(notifications::NOTIFICATION_OUTBOX_FILE);
        let alarm = notify::current_alarm(Some(&snapshot.store), &outbox)
            .await
            .map_err(|error| error.to_string());
        let tested = notifications::notification_client(&snapshot)
            .send_test_notification(&snapshot.name, alarm.as_deref().map_err(String::as_str))
            .await;
        to_json_reply(&tested.map_err(|error| dbus_failure(error.to_string()))?)
    }

    async fn cancel_requested_cycle(&self) -> fdo::Result<()> {
        self.send_admin_request(AdminRequest::Cancel).await
    }

    async fn allow_denied_updates(&self, name: &str) -> fdo::Result<Json<DenialsToLift>> {
        if let Some(why) = gate::allow_refusal(&self.snapshots.borrow().state) {
            return Err(dbus_failure(why));
        }
        let plans = self.snapshots.borrow().state.denied.keys().cloned().collect();
        let executor = ExecutorProxy::new(&self.bus).await?;
        let response = executor.list_denied_updates().await.map_err(error_to_dbus)?;
        let denials = response.parse().map_err(|e| dbus_failure(e.to_string()))?;
        let by = self.caller_user_name().await;
        let known = self.snapshots.borrow().state.quarantine.all();
        let lift = denials.find_denials_or_quarantined(&plans, &known, name);
        let lift = DenialsToLift { by, ..lift.map_err(|e| dbus_failure(e.to_string()))? };
        if !lift.quarantined.is_empty() {
            let author = format!("{} on {}", lift.by, self.snapshots.borrow().name);
            let change = Lift::new(name, (&author, "rebootctl allow"), read_clocks().wall);
            self.apply_quarantine_change(QuarantineChange::Lift(change)).await?;
        }
        // Have the executor lift the release's denial first, because that may fail. Allowing the
        // plans first could leave them allowed while their release is still denied.
        executor.allow_denied_updates(to_json_reply(&lift)?).await.map_err(error_to_dbus)?;
        for plan in &lift.plans {
            self.send_event_to_driver(Event::Allow(plan.clone())).await?;
        }
        self.send_admin_request(AdminRequest::Check).await?;
        to_json_reply(&lift)
    }

    async fn change_quarantine(&self, change: Json<QuarantineChange>) -> fdo::Result<()> {
        let invalid =
            |error| fdo::Error::InvalidArgs(format!("invalid change to the quarantine: {error}"));
        let change: QuarantineChange = change.parse().map_err(invalid)?;
        let before = self.snapshots.borrow().clone();
        self.apply_quarantine_change(change.clone()).await?;
        let allowed = Box::pin(quarantine::allow_lifted_kernel(&self.bus, &before, &change)).await;
        self.send_admin_request(AdminRequest::Check).await?;
        allowed.map_err(|why| {
            dbus_failure(format!(
                "the quarantine is lifted, but a failed kernel needs `rebootctl allow PACKAGE` \
                 too: {why}"
            ))
        })
    }

    async fn change_lock_group(
        &self,
        group: &str,
        change: Json<SemaphoreChange>,
    ) -> fdo::Result<Json<(LockGroupDoc, LockGroupDoc)>> {
        let change = change.parse().map_err(|error| {
            fdo::Error::InvalidArgs(format!("invalid change to the lock: {error}"))
        })?;
        let (store, group) = lock_store_and_group(&self.snapshots, group);
        let before = store.view_groups(std::slice::from_ref(&group)).await;
        let before = before.map_err(lock_store_error_to_dbus)?.remove(&group);
        let after = store
            .apply_semaphore_change(&group, &change)
            .await
            .map_err(lock_store_error_to_dbus)?;
        // Otherwise the agent would put a lifted halt back into a store that is lost in the next minute.
        self.refresh_from_lock_store().await;
        let documents = [before.unwrap_or_default(), after].map(|view| {
            LockGroupDoc::from_group_view(&group, &view, Some(read_clocks().wall), |_| {
                HolderActivity::default()
            })
        });
        to_json_reply(&documents.into())
    }
}

fn staged_plan_id(snapshots: &watch::Receiver<AgentSnapshot>) -> Option<PlanId> {
    snapshots.borrow().state.staged.as_ref().map(|staged| staged.plan.id.clone())
}

/// Returns the active lock store and the group to use. An empty `group` means this node's first
/// group.
fn lock_store_and_group(
    snapshots: &watch::Receiver<AgentSnapshot>,
    group: &str,
) -> (Arc<LockStore>, String) {
    let snapshot = snapshots.borrow();
    let first = || snapshot.settings.lock.groups.first().cloned().unwrap_or_default();
    let group = if group.is_empty() { first() } else { group.to_owned() };
    (snapshot.store.clone(), group)
}

fn to_json_reply<T: serde::Serialize>(document: &T) -> fdo::Result<Json<T>> {
    Json::new(document).map_err(|error| dbus_failure(error.to_string()))
}

/// Converts a lock store error for D-Bus. A refusal becomes `Failed` and an unusable store
/// `IOError`, so that `rebootctl` can exit with different codes.
fn lock_store_error_to_dbus(error: LockStoreError) -> fdo::Error {
    match error {
        LockStoreError::Refused(_) | LockStoreError::Denied { .. } => error_to_dbus(error),
        LockStoreError::Unreachable { .. } | LockStoreError::Unusable { .. } => {
            fdo::Error::IOError(format_error_chain(&error))
        }
    }
}

fn error_to_dbus(error: impl std::error::Error + 'static) -> fdo::Error {
    dbus_failure(format_error_chain(&error))
}

fn dbus_failure(text: impl Into<String>) -> fdo::Error {
    fdo::Error::Failed(text.into())
}
