//! The driver is the agent's main loop. It passes one event at a time to the state machine, saves
//! and publishes the new state, and only then starts the effects.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use lockkeeper_api::executor::InstalledReview;
use lockkeeper_config::{
    ConfigSources, LoadedConfig,
    settings::{Settings, Strategy},
};
use lockkeeper_core::{
    cycle::{
        adopt::{renew_slot_request_nonce, starts_new_slot_request},
        event::{AdminRequest, Event},
        identity::MachineFingerprint,
        invariants,
        pending_changes::FoundChanges,
        policy::{Mode, Policy},
        progress::UpdateTaskProgress,
        resume::resume_from_stored_state,
        service::ServiceReport,
        state::{AGENT_STATE_FILE_NAME, Phase, State},
        step::{Step, next_wakeup, step},
        verdict::Verdict,
    },
    error::format_error_chain,
    lock::{
        author::Author,
        change::{SemaphoreAdminOp, SemaphoreChange},
        halts::HaltExpiryTracker,
        overdue::OverdueHolderTracker,
        semaphore::GroupViews,
    },
    reboot::{reboot_kind, stale::StaleUnitsReport},
    time::{MonotonicTime, Now},
};
use lockkeeper_host::{boot::boot_id, node};
use lockkeeper_lock::{LockStore, configured, turn::GROUP_POLL_INTERVAL};
use lockkeeper_systemd::{Systemd, this_boot::CurrentBootIdError};
use lockkeeper_workloads::container_images::pull;
use sd_notify::NotifyState;
use tokio::sync::{mpsc, watch};
use tracing::{debug, info, warn};

use super::{
    disk::{self, PersistentStateChange, StateFileWriter},
    disk_reserve,
    error::AgentError,
    fleet_report::FleetReport,
    history::UpdateHistory,
    identity, in_service,
    input::{DriverInput, read_clocks},
    last_good, lock_switch, notes,
    notes::CheckNotes,
    orders,
    paths::AgentPaths,
    policy,
    publisher::NodeRecordPublisher,
    quarantine,
    reporter::TimelineAndMetricsWriter,
    review,
    run_effect::EffectRunner,
    service::serve_dbus,
    service_status::ServiceStatus,
    shared_settings::GroupReader,
    snapshot::AgentSnapshot,
    store_watch,
};

mod reload;

/// How often the time zone and host name are polled, because the agent is not notified when they
/// change.
const ZONE_AND_HOST_NAME_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The running agent: its settings, its state, and the handles of its background tasks.
#[derive(Debug)]
pub struct Agent {
    paths: AgentPaths,
    bus: zbus::Connection,
    settings: Arc<Settings>,
    /// Settings that select a different lock. They wait here until this node holds no slot and no
    /// queue ticket.
    pending_settings: Option<Settings>,
    /// The configuration files that `pending_settings` were loaded from, or `settings` if none are
    /// pending.
    sources: ConfigSources,
    config_problem: Option<String>,
    policy: Policy,
    state: State,
    store: Arc<LockStore>,
    last_store_poll: Option<MonotonicTime>,
    overdue: OverdueHolderTracker,
    halts: HaltExpiryTracker,
    runner: EffectRunner,
    publisher: NodeRecordPublisher,
    reporter: TimelineAndMetricsWriter,
    history: UpdateHistory,
    fleet_report: Option<FleetReport>,
    stale_report: StaleUnitsReport,
    pull_report: pull::ImagePullReport,
    notes: CheckNotes,
    /// The verdicts of background tasks.
    warnings: Vec<Verdict>,
    effect_note: Option<Verdict>,
    service: ServiceStatus,
    /// Why the fleet's settings are not in force.
    shared_problem: Option<Verdict>,
    state_writer: StateFileWriter,
    progress: Option<UpdateTaskProgress>,
    snapshots: watch::Sender<AgentSnapshot>,
    inputs: mpsc::UnboundedReceiver<DriverInput>,
    sender: mpsc::UnboundedSender<DriverInput>,
}

impl Agent {
    /// Loads the configuration and the saved state, and acquires the agent's D-Bus name.
    pub async fn start(paths: AgentPaths) -> Result<Self, AgentError> {
        let (LoadedConfig { settings: loaded, sources, .. }, config_problem) =
            last_good::load_config_or_last_good(&paths).map_err(AgentError::Config)?;
        let (node, name) = (node::read_own_node_id()?, node::host_name()?);
        let bus = zbus::Connection::system().await?;
        // Only systemd soft-reboots, so without it (see sd_booted(3)) the soft-reboot count is
        // zero.
        let boot = match sd_notify::booted() {
            Ok(false) => {
                reboot_kind::compose_boot_id(&boot_id().map_err(CurrentBootIdError::from)?, 0)
            }
            Ok(true) | Err(_) => Systemd::new(bus.clone()).current_boot_id().await?,
        };
        let now = read_clocks();
        let (stored, state) =
            identity::load_agent_state(&paths.state_dir, &loaded, &boot, now).await?;
        let settings = Arc::new(lock_switch::startup_settings(&paths, &state, loaded.clone())?);
        let pending_settings = (*settings != loaded).then_some(loaded);
        let mut policy = policy::policy_from_settings(&settings, &node, &name);
        if pending_settings.is_some() {
            policy.mode = Mode::SwitchingLock;
        }
        let store = Arc::new(configured::agent_lock_store(&settings, &paths.state_dir));
        let (sender, inputs) = mpsc::unbounded_channel();
        let publisher = NodeRecordPublisher::start(node.clone(), &paths.state_dir, sender.clone());
        let runner = EffectRunner::new(
            bus.clone(),
            sender.clone(),
            publisher.clone(),
            node,
            name,
            paths.state_dir.clone(),
        );
        let resumed = resume_from_stored_state(state.clone(), &boot, &policy, now);
        info!(
            "starting in phase {}, resuming as {}",
            state.phase.name(),
            resumed.state.phase.name()
        );
        let (snapshots, snapshot_rx) = watch::channel(AgentSnapshot::new(
            &resumed.state,
            &policy,
            &settings,
            now,
            None,
            &store,
        ));
        let state_writer = StateFileWriter::new(paths.state_dir.join(AGENT_STATE_FILE_NAME));
        let state_dir = paths.state_dir.clone();
        let mut agent = Self {
            reporter: TimelineAndMetricsWriter::new(&paths.state_dir),
            history: UpdateHistory::open(&paths.state_dir, now.wall),
            fleet_report: FleetReport::for_settings(
                None,
                &settings,
                (&policy.node, &paths.state_dir),
                &sender,
            ),
            notes: notes::load_verdict_notes(&paths.state_dir),
            paths,
            bus: bus.clone(),
            settings,
            pending_settings,
            sources,
            config_problem,
            policy,
            state: stored.unwrap_or(state),
            store,
            last_store_poll: None,
            overdue: OverdueHolderTracker::default(),
            halts: HaltExpiryTracker::default(),
            runner,
            publisher,
            stale_report: StaleUnitsReport::default(),
            pull_report: pull::ImagePullReport::default(),
            warnings: Vec::new(),
            effect_note: None,
            service: ServiceStatus::default(),
            shared_problem: None,
            state_writer,
            progress: None,
            snapshots,
            inputs,
            sender: sender.clone(),
        };
        agent.commit_state_machine_step(resumed, now)?;
        tokio::spawn(in_service::watch_services(bus.clone(), snapshot_rx.clone(), sender.clone()));
        tokio::spawn(disk_reserve::watch_reserve(bus.clone(), snapshot_rx.clone(), sender.clone()));
        tokio::spawn(store_watch::watch_store(snapshot_rx.clone(), sender.clone()));
        tokio::spawn(in_service::answer_roll_calls(
            bus.clone(),
            snapshot_rx.clone(),
            sender.clone(),
        ));
        serve_dbus(&bus, snapshot_rx, sender, state_dir).await?;
        Ok(agent)
    }

    /// Runs the main loop until SIGTERM or SIGINT. Running effects are not cancelled: [`resume_from_stored_state`]
    /// picks them up at the next start.
    pub async fn run(mut self) -> Result<(), AgentError> {
        use tokio::signal::unix::{SignalKind, signal};
        let mut reload = signal(SignalKind::hangup()).map_err(AgentError::Signals)?;
        let mut stop = signal(SignalKind::terminate()).map_err(AgentError::Signals)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(AgentError::Signals)?;
        notify_systemd(NotifyState::Ready);
        let bus = self.bus.clone();
        let root = self.paths.config_root.clone();
        let mut zone = last_good::time_zone_fingerprint(&root);
        let mut host_poll = tokio::time::interval(ZONE_AND_HOST_NAME_POLL_INTERVAL);
        loop {
            self.apply_pending_settings()?;
            Box::pin(self.release_stale_lock_slot()).await;
            let at = read_clocks().mono;
            let wake =
                next_wakeup(&self.state, read_clocks()).since(at).max(Duration::from_millis(1));
            let wake = if self.state_writer.disk_full_verdict().is_some() {
                wake.min(disk::STATE_WRITE_RETRY_DELAY)
            } else {
                wake
            };
            tokio::select! {
                input = self.inputs.recv() => match input {
                    Some(DriverInput::Event(event)) => self.handle_event(event).map(drop)?,
                    Some(DriverInput::AdminRequest(event, reply)) => {
                        let ignored = self.handle_admin_request(event)?;
                        let _ = reply.send(ignored.map_or(Ok(()), Err));
                    }
                    Some(DriverInput::StaleProcesses(report)) => {
                        self.stale_report = report;
                        self.publish_snapshot(&self.state.clone(), read_clocks());
                    }
                    Some(DriverInput::ImagesPulled(report)) => self.handle_pull_report(*report)?,
                    Some(DriverInput::Reviewed(review)) => self.handle_review(*review)?,
                    Some(DriverInput::Service(report, answered)) => self.handle_service_report(*report, answered)?,
                    Some(DriverInput::CheckNotes(notes)) => {
                        self.replace_notes(CheckNotes { of_stage: self.notes.of_stage.clone(), ..*notes });
                    }
                    Some(DriverInput::StageWarning(of_stage)) => {
                        self.replace_notes(CheckNotes { of_stage, ..self.notes.clone() });
                    }
                    Some(DriverInput::Packages(news)) => self.history.record_news(*news, read_clocks().wall),
                    Some(DriverInput::Warning(code, verdict)) => {
                        self.warnings.retain(|known| !known.has_code(code));
                        self.warnings.extend(verdict);
                        self.publish_snapshot(&self.state.clone(), read_clocks());
                    }
                    Some(DriverInput::SharedSettings(failure)) => self.apply_shared_settings(failure)?,
                    Some(DriverInput::Progress(progress)) => {
                        self.progress = progress;
                        self.publish_snapshot(&self.state.clone(), read_clocks());
                    }
                    Some(DriverInput::EffectNote(verdict)) => {
                        self.effect_note = verdict;
                        self.publish_snapshot(&self.state.clone(), read_clocks());
                    }
                    Some(DriverInput::StorePolled(views, reply)) => {
                        // Pending settings have already set their own message, which must not be
                        // overwritten.
                        if self.pending_settings.is_none() {
                            self.config_problem = last_good::describe_unapplied_config(&root, &self.settings);
                        }
                        self.handle_event(Event::Store(views))?;
                        let _ = reply.send(());
                    }
                    None => return Ok(()),
                },
                () = tokio::time::sleep(wake) => self.handle_event(Event::Tick).map(drop)?,
                _ = host_poll.tick() => {
                    self.refresh_host_name();
                    let found = last_good::time_zone_fingerprint(&root);
                    if found != zone {
                        info!("the time zone has changed");
                        zone = found;
                        self.evaluate_config_again()?;
                    } else if !self.settings.unreadable.reasons.is_empty() {
                        self.retry_unreadable_settings()?;
                    }
                }
                _ = reload.recv() => self.reload_config()?,
                _ = stop.recv() => return Ok(()),
                _ = interrupt.recv() => return Ok(()),
                () = bus.closed() => return Err(AgentError::BusClosed),
            }
            self.poll_lock_store_if_due();
        }
    }

    /// Runs one step of the state machine. If the event was ignored, returns the reason.
    fn handle_event(&mut self, event: Event) -> Result<Option<String>, AgentError> {
        let now = read_clocks();
        if let Event::Store(Ok(views)) | Event::Queue(Ok(views)) = &event {
            self.mark_overdue_holders(views, now.mono);
            self.end_expired_halts(views, now.mono);
            orders::take_own_order(
                views,
                (&self.policy.node, &self.state),
                &self.bus,
                &self.sender,
            );
        }
        let is_effect_done = matches!(event, Event::Done { .. });
        let step = step(&self.state, &self.policy, now, event);
        invariants::check_step_invariants(&self.state, &step, &self.policy, now, is_effect_done)?;
        let ignored = step.ignored.clone();
        if let Some(why) = &ignored {
            debug!("event ignored: {why}");
        }
        self.commit_state_machine_step(step, now)?;
        Ok(ignored)
    }

    /// A pull that has failed as a whole, or was cancelled, leaves the known updates as they are.
    fn handle_pull_report(&mut self, report: pull::ImagePullReport) -> Result<(), AgentError> {
        let known = || self.state.changes.available.clone();
        let event = Event::ChangesFound(match report.problem.clone() {
            None => report.updates.clone(),
            pull_error => FoundChanges { pull_error, ..known() },
        });
        self.pull_report = report;
        self.handle_event(event).map(drop)
    }

    fn replace_notes(&mut self, notes: CheckNotes) {
        notes::save_verdict_notes(&self.paths.state_dir, &notes);
        self.notes = notes;
        self.publish_snapshot(&self.state.clone(), read_clocks());
    }

    fn handle_review(&mut self, review: InstalledReview) -> Result<(), AgentError> {
        let InstalledReview { old_code, kernel_pin, failed_kernel, releases } = review;
        if let Some(releases) = &releases {
            self.notes.channel.follow_installed(releases);
        }
        if let Some(kernel) = failed_kernel {
            review::quarantine_in_background(kernel, None, &self.snapshots.borrow(), &self.sender);
        }
        self.notes.notes.retain(|note| !note.is_about_kernel_pin());
        self.notes.notes.extend(kernel_pin);
        notes::save_verdict_notes(&self.paths.state_dir, &self.notes);
        self.handle_event(Event::OldCode(old_code)).map(drop)
    }

    fn handle_service_report(
        &mut self,
        report: Result<ServiceReport, String>,
        answered: Option<BTreeSet<String>>,
    ) -> Result<(), AgentError> {
        self.service.update(report.as_ref().map_err(String::as_str), answered);
        self.runner.outage.clone_from(&self.service.outage);
        self.handle_event(
            report.map_or(Event::Tick, |report| {
                Event::LateFailure(report.late_failure.map(Box::new))
            }),
        )?;
        let Some(open) = &self.state.late_failure else { return Ok(()) };
        for entry in open.entries_to_quarantine() {
            let (entry, since) = (entry.clone(), Some(open.failure.since));
            review::quarantine_in_background(entry, since, &self.snapshots.borrow(), &self.sender);
        }
        Ok(())
    }

    /// Handles an administrator's request, and returns the reason if it is refused.
    fn handle_admin_request(&mut self, event: Event) -> Result<Option<String>, AgentError> {
        let stalled =
            self.effect_note.clone().filter(|_| event == Event::Admin(AdminRequest::Cancel));
        let hint = stalled.map_or_default(|verdict| format!("; {}", verdict.text));
        Ok(self.handle_event(event)?.map(|refusal| refusal + &hint))
    }

    /// Saves the new state of a step, publishes it, and only then starts the step's effects.
    fn commit_state_machine_step(&mut self, step: Step, now: Now) -> Result<(), AgentError> {
        let old = std::mem::replace(&mut self.state, step.state);
        if starts_new_slot_request(&old, &self.state) {
            // The slot is requested under the node id that the agent started with, even if
            // /etc/machine-id has changed since.
            let fingerprint = MachineFingerprint {
                node: self.policy.node.clone(),
                ..node::machine_fingerprint()?
            };
            renew_slot_request_nonce(&mut self.state, node::random_hex_nonce()?, fingerprint);
        }
        let same = persistent_state(&old) == persistent_state(&self.state);
        let change =
            if same { PersistentStateChange::Unchanged } else { PersistentStateChange::Changed };
        self.state_writer.save(&self.state, change)?;
        self.runner.report_progress_to_omaha(&old, &self.state, &self.settings);
        orders::withdraw_order_after_failure(&old, &self.state, &self.store, &self.policy.name);
        self.history.record_state(&self.state, now.wall);
        self.pull_report.forget_finished(&self.state.changes.available.ready);
        self.publish_snapshot(&old, now);
        quarantine::end_passed_entries_after_check(
            (&old, &self.state),
            &self.store,
            &self.publisher,
            &self.sender,
        );
        quarantine::lift_proven_entries_after_check(
            (&old, &self.state),
            &self.policy.name,
            &self.store,
            &self.sender,
        );
        for (id, effect) in self.state_writer.take_ready_effects(&self.state, step.effects) {
            debug!("effect {}: {}", id.0, effect.name());
            self.runner.start_effect(
                id,
                effect,
                &self.settings,
                &self.store,
                (&self.state, &self.policy),
                self.history.pending(),
            );
        }
        Ok(())
    }

    fn publish_snapshot(&mut self, old: &State, now: Now) {
        let problem = self.config_problem.as_deref();
        // A cycle may be changing just what these verdicts are about.
        let is_current = self.state.may_check_for_updates();
        let notes =
            self.notes.notes.iter().filter(|note| is_current || !note.is_about_kernel_pin());
        let is_idle = self.state.phase.job_holding_slot().is_none();
        let is_unchanged = is_idle || self.state.phase.is_cancellable();
        let out_of_service = self
            .service
            .outage
            .as_ref()
            .filter(|_| is_unchanged)
            .and_then(|outage| outage.verdict(now.wall));
        let incomplete_fix =
            self.history.pending().incomplete_fix_verdict(&self.state).filter(|_| is_idle);
        let mut snapshot = AgentSnapshot::new(
            &self.state,
            &self.policy,
            &self.settings,
            now,
            problem,
            &self.store,
        )
        .with_other_verdicts(self.stale_report.verdicts())
        .with_other_verdicts(self.pull_report.verdicts())
        .with_channel_report(&self.notes.channel)
        .with_informational_verdicts(
            self.state_writer
                .disk_full_verdict()
                .into_iter()
                .chain(&disk_reserve::full_disk_verdict(&self.state))
                .chain(&out_of_service)
                .chain(notes)
                .chain(self.notes.stage_warning(&self.state))
                .chain(&self.warnings)
                .chain(&self.shared_problem)
                .chain(&self.effect_note)
                .chain(&incomplete_fix)
                .chain(&self.history.pending().reverted_verdict().filter(|_| is_idle)),
        );
        snapshot.progress.clone_from(&self.progress);
        snapshot.service.clone_from(&self.service);
        snapshot.record =
            self.reporter.write_and_build_node_record(&snapshot, &self.policy, &self.history, now);
        snapshot.group_reader = Some(self.group_reader());
        self.runner.group_reader.clone_from(&snapshot.group_reader);
        if let Some(report) = &self.fleet_report {
            report.queue_record(&snapshot.record);
            snapshot.fleet_store = Arc::clone(&report.store);
            snapshot.explanation.also.extend(report.failure_verdict());
        }
        let before = self.snapshots.borrow().explanation.verdict.clone();
        let verdict = &snapshot.explanation.verdict;
        if old.phase.name() != self.state.phase.name() {
            info!("{} → {}: {}", old.phase.name(), self.state.phase.name(), verdict.text);
        } else if before.code != verdict.code {
            info!("{}: {}", verdict.code, verdict.text);
        }
        for also in &snapshot.explanation.also {
            let known =
                self.snapshots.borrow().explanation.also.iter().any(|a| a.code == also.code);
            if !known {
                warn!("{}: {}", also.code, also.text);
            }
        }
        self.publisher.queue_record(&self.store, snapshot.record.clone());
        notify_systemd(NotifyState::Status(&format!(
            "{}: {}",
            self.state.phase.name(),
            verdict.text
        )));
        self.snapshots.send_replace(snapshot);
    }

    /// Adopts a changed host name, except during a cycle, because a machine recognises its own halt
    /// by its name.
    fn refresh_host_name(&mut self) {
        if let Ok(name) = node::host_name()
            && name != self.policy.name
            && self.state.phase.job_holding_slot().is_none()
        {
            info!("the host name is now {name}");
            self.runner.set_host_name(name.clone());
            self.policy.name = name;
            self.publish_snapshot(&self.state.clone(), read_clocks());
        }
    }

    /// Polls the fleet's lock store periodically, so that problems show up before a slot is needed.
    fn poll_lock_store_if_due(&mut self) {
        let at = read_clocks().mono;
        let due = self.last_store_poll.is_none_or(|last| at.since(last) >= GROUP_POLL_INTERVAL);
        // Without etcd, an error matters only after a failure, when the machine waits for a resume.
        let needs_store = self.settings.strategy == Strategy::EtcdLock
            || matches!(self.state.phase, Phase::Failed { .. });
        if due {
            self.last_store_poll = Some(at);
            let (reader, sender) = (self.group_reader(), self.sender.clone());
            tokio::spawn(async move {
                let views = reader.read().await.map(|read| read.views);
                let views = views.map_err(|error| format_error_chain(&error));
                if needs_store || views.is_ok() {
                    let _ = sender.send(DriverInput::Event(Event::Store(views)));
                }
            });
        }
    }

    fn group_reader(&self) -> GroupReader {
        GroupReader::new(
            (&self.bus, &self.sender),
            &self.store,
            &self.settings,
            &self.paths,
            &self.policy,
        )
    }

    /// Marks slot holders as overdue in the lock store once they exceed their expected duration.
    fn mark_overdue_holders(&mut self, views: &GroupViews, now: MonotonicTime) {
        for (group, holder) in self.overdue.find_overdue(views, now) {
            let (name, secs) = (&holder.name, holder.expected_secs);
            warn!(
                "{name} has held its slot in group {group} for longer than the expected {secs} s"
            );
            let op = SemaphoreAdminOp::MarkOverdue { node: holder.node, nonce: holder.nonce };
            self.spawn_lock_change(group, op, &format!("expected to need {secs} s"));
        }
    }

    /// Lifts timed halts that have expired, in case the lock store has not done so.
    fn end_expired_halts(&mut self, views: &GroupViews, now: MonotonicTime) {
        for (group, halt) in self.halts.find_expired(views, now) {
            info!("the halt of group {group} has expired: {}", halt.reason);
            self.spawn_lock_change(group, SemaphoreAdminOp::EndHalt(halt), "the halt has expired");
        }
    }

    /// Applies a change to the lock in the background. A failure is only logged, because other
    /// nodes make the same change.
    fn spawn_lock_change(&self, group: String, op: SemaphoreAdminOp, reason: &str) {
        let (by, reason) = (Author::Client(self.policy.name.clone()), reason.into());
        let change = SemaphoreChange { op, by, reason };
        let store = Arc::clone(&self.store);
        tokio::spawn(async move {
            if let Err(error) = store.apply_semaphore_change(&group, &change).await {
                debug!("group {group} could not be changed: {}", format_error_chain(&error));
            }
        });
    }
}

/// Sends a state notification to systemd, if the agent runs under it.
fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        debug!("cannot notify systemd: {error}");
    }
}

/// Returns the part of the state that must survive a restart.
fn persistent_state(state: &State) -> State {
    State { store: lockkeeper_core::cycle::state::LockStoreSnapshot::default(), ..state.clone() }
}
