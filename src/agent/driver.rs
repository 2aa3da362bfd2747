//! The driver is the agent's main loop. It passes one event at a time to the state machine, saves
//! and publishes the new state, and only then starts the effects.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use lockkeeper_config::{
    self as config, Loaded, Sources,
    settings::{Settings, Strategy},
};
use lockkeeper_core::{
    channel::followed,
    container_images::pull,
    cycle::{
        adopt::{joins_queue, renew_nonce},
        event::{Ask, Event},
        identity::Fingerprint,
        invariants,
        policy::Policy,
        progress::Progress,
        resume::resume,
        state::{FILE, Phase, State, Task},
        step::{Step, next_wakeup, step},
        verdict::{Verdict, Word},
    },
    error::chain,
    fleet::duplicates,
    lock::{
        change::{AdminOp, Change},
        halts::Halts,
        overdue::Overdue,
        semaphore::{SlotsView, Views},
    },
    reboot::{reboot_kind, stale::Report},
    text::{self, Precision},
    time::{Mono, Now},
};
use lockkeeper_host::{boot::boot_id, node, state_file};
use lockkeeper_lock::{SlotStore, configured};
use lockkeeper_systemd::{Systemd, this_boot::BootError};
use sd_notify::NotifyState;
use tokio::sync::{mpsc, watch};
use tracing::{debug, error, info, warn};

use super::{
    beginning, connect,
    disk::{self, Disk, StateChange},
    error::AgentError,
    identity,
    input::{Input, now},
    last_good, messages, notes,
    paths::Paths,
    publisher::Publisher,
    reporter::Reporter,
    run_effect::Runner,
    service::serve,
    snapshot::Snapshot,
};

/// How often the fleet's lock store is polled in the background.
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// How often the time zone and host name are polled, because the agent is not notified when they
/// change.
const ZONE_LOOKS: Duration = Duration::from_secs(5);

/// Timeout for releasing a stale lock slot. A failed release is retried later.
const GIVE_BACK: Duration = Duration::from_secs(10);

/// The running agent: its settings, its state, and the handles of its background tasks.
#[derive(Debug)]
pub struct Agent {
    paths: Paths,
    bus: zbus::Connection,
    settings: Settings,
    /// Settings that select a different lock. They wait here until this node holds no slot and no
    /// queue ticket.
    pending: Option<Settings>,
    /// The configuration files that `pending_settings` were loaded from, or `settings` if none are
    /// pending.
    sources: Sources,
    config_problem: Option<String>,
    policy: Policy,
    state: State,
    store: Arc<SlotStore>,
    last_look: Option<Mono>,
    overdue: Overdue,
    halts: Halts,
    runner: Runner,
    publisher: Publisher,
    reporter: Reporter,
    stale: Report,
    images: pull::Report,
    release: followed::Report,
    notes: Vec<Verdict>,
    duplicate_id: Option<Verdict>,
    stalled_script: Option<Verdict>,
    disk: Disk,
    progress: Option<Progress>,
    snapshots: watch::Sender<Snapshot>,
    inputs: mpsc::UnboundedReceiver<Input>,
    sender: mpsc::UnboundedSender<Input>,
}

impl Agent {
    /// Loads the configuration and the saved state, and acquires the agent's D-Bus name.
    pub async fn start(paths: Paths) -> Result<Self, AgentError> {
        let (Loaded { settings: loaded, sources, .. }, config_problem) =
            last_good::load(&paths).map_err(AgentError::Config)?;
        let (node, name) = (node::id()?, node::name()?);
        let bus = zbus::Connection::system().await?;
        // Only systemd soft-reboots, so without it (see sd_booted(3)) the soft-reboot count is
        // zero.
        let boot = match sd_notify::booted() {
            Ok(false) => reboot_kind::boot(&boot_id().map_err(BootError::from)?, 0),
            Ok(true) | Err(_) => Systemd::new(bus.clone()).this_boot().await?,
        };
        let now = now();
        let (stored, state) = identity::load_state(&paths.state_dir, &loaded, &boot, now).await?;
        let settings = beginning::in_force(&paths, &state, loaded.clone())?;
        let pending = (settings != loaded).then_some(loaded);
        let mut policy = connect::policy(&settings, &node, &name);
        policy.act &= pending.is_none();
        let store = Arc::new(configured::store(&settings, &paths.state_dir));
        let (sender, inputs) = mpsc::unbounded_channel();
        let publisher = Publisher::start(node.clone(), sender.clone());
        let runner = Runner::new(
            bus.clone(),
            sender.clone(),
            publisher.clone(),
            node,
            name,
            paths.state_dir.clone(),
        );
        let resumed = resume(state.clone(), &boot, &policy, now);
        info!(
            "starting in phase {}, resuming as {}",
            state.phase.word(),
            resumed.state.phase.word()
        );
        let (snapshots, seen) =
            watch::channel(Snapshot::of(&resumed.state, &policy, &settings, now, None, &store));
        let disk = Disk::new(state_path(&paths));
        let outbox = paths.state_dir.join(messages::FILE);
        let mut agent = Self {
            reporter: Reporter::new(&paths.state_dir),
            notes: notes::load(&paths.state_dir),
            paths,
            bus: bus.clone(),
            settings,
            pending,
            sources,
            config_problem,
            policy,
            state: stored.unwrap_or(state),
            store,
            last_look: None,
            overdue: Overdue::default(),
            halts: Halts::default(),
            runner,
            publisher,
            stale: Report::default(),
            images: pull::Report::default(),
            release: followed::Report::default(),
            duplicate_id: None,
            stalled_script: None,
            disk,
            progress: None,
            snapshots,
            inputs,
            sender: sender.clone(),
        };
        agent.settle(resumed, now)?;
        serve(&bus, seen, sender, outbox).await?;
        Ok(agent)
    }

    /// Runs the main loop until SIGTERM or SIGINT. Running effects are not cancelled: [`resume`]
    /// picks them up at the next start.
    pub async fn run(mut self) -> Result<(), AgentError> {
        use tokio::signal::unix::{SignalKind, signal};
        let mut reload = signal(SignalKind::hangup()).map_err(AgentError::Signals)?;
        let mut stop = signal(SignalKind::terminate()).map_err(AgentError::Signals)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(AgentError::Signals)?;
        notify(NotifyState::Ready);
        let bus = self.bus.clone();
        let root = self.paths.config_root.clone();
        let mut zone = last_good::zone_mark(&root);
        let mut zone_looks = tokio::time::interval(ZONE_LOOKS);
        loop {
            self.adopt_pending()?;
            Box::pin(self.release_stale_slot()).await;
            let at = now().mono;
            let wake = next_wakeup(&self.state, now()).since(at).max(Duration::from_millis(1));
            let wake = if self.disk.problem().is_some() { wake.min(disk::RETRY) } else { wake };
            tokio::select! {
                input = self.inputs.recv() => match input {
                    Some(Input::Event(event)) => self.take(event).map(drop)?,
                    Some(Input::Ask(wish, reply)) => {
                        let ignored = self.ask(wish)?;
                        let _ = reply.send(ignored.map_or(Ok(()), Err));
                    }
                    Some(Input::Stale(report)) => {
                        self.stale = report;
                        self.publish(&self.state.clone(), now());
                    }
                    Some(Input::Images(report)) => {
                        self.images = report;
                        self.publish(&self.state.clone(), now());
                    }
                    Some(Input::Release(report)) => {
                        self.release = report;
                        self.publish(&self.state.clone(), now());
                    }
                    Some(Input::Notes(notes)) => {
                        notes::store(&self.paths.state_dir, &notes);
                        self.notes = notes;
                        self.publish(&self.state.clone(), now());
                    }
                    Some(Input::Duplicates(names)) => {
                        let text = duplicates::sentence(&names);
                        self.duplicate_id = text.map(|text| Verdict::new(Word::DuplicateMachineId, text));
                        self.publish(&self.state.clone(), now());
                    }
                    Some(Input::Progress(progress)) => {
                        self.progress = progress;
                        self.publish(&self.state.clone(), now());
                    }
                    Some(Input::StalledScript(verdict)) => {
                        self.stalled_script = verdict;
                        self.publish(&self.state.clone(), now());
                    }
                    Some(Input::Look(seen, reply)) => {
                        // Pending settings have already set their own message, which must not be
                        // overwritten.
                        if self.pending.is_none() {
                            self.config_problem = last_good::unread(&root, &self.settings);
                        }
                        self.take(Event::Store(seen))?;
                        let _ = reply.send(());
                    }
                    None => return Ok(()),
                },
                () = tokio::time::sleep(wake) => self.take(Event::Tick).map(drop)?,
                _ = zone_looks.tick() => {
                    self.follow_host_name();
                    let found = last_good::zone_mark(&root);
                    if found != zone {
                        info!("the time zone has changed");
                        zone = found;
                        self.follow_time_zone()?;
                    }
                }
                _ = reload.recv() => self.reload()?,
                _ = stop.recv() => return Ok(()),
                _ = interrupt.recv() => return Ok(()),
                () = bus.closed() => return Err(AgentError::BusClosed),
            }
            self.look_at_store();
        }
    }

    /// Runs one step of the state machine. If the event was ignored, returns the reason.
    fn take(&mut self, event: Event) -> Result<Option<String>, AgentError> {
        let now = now();
        if let Event::Store(Ok(views)) = &event {
            self.mark_overdue(views, now.mono);
            self.end_halts(views, now.mono);
        }
        let answered = matches!(event, Event::Done { .. });
        let step = step(&self.state, &self.policy, now, event);
        invariants::step_keeps_promises(&self.state, &step, &self.policy, now, answered)?;
        let ignored = step.ignored.clone();
        if let Some(why) = &ignored {
            debug!("event ignored: {why}");
        }
        self.settle(step, now)?;
        Ok(ignored)
    }

    /// Handles an administrator's request, and returns the reason if it is refused. While a lock
    /// switch is pending, the policy is that of strategy "off", so the state machine would give a
    /// misleading reason.
    fn ask(&mut self, event: Event) -> Result<Option<String>, AgentError> {
        let begins = matches!(
            event,
            Event::Ask(Ask::Reboot { .. } | Ask::Rehearse { .. } | Ask::Apply) | Event::RollBack(_)
        );
        if begins && self.pending.is_some() {
            return Ok(Some(
                "another lock is configured but not in effect yet: try again when it is".to_owned(),
            ));
        }
        let stalled = self.stalled_script.clone().filter(|_| event == Event::Ask(Ask::Cancel));
        let way_out = stalled.map(|verdict| format!("; {}", verdict.text)).unwrap_or_default();
        Ok(self.take(event)?.map(|refusal| refusal + &way_out))
    }

    /// Saves the new state of a step, publishes it, and only then starts the step's effects.
    fn settle(&mut self, step: Step, now: Now) -> Result<(), AgentError> {
        let old = std::mem::replace(&mut self.state, step.state);
        if joins_queue(&old, &self.state) {
            // The slot is requested under the node id that the agent started with, even if
            // /etc/machine-id has changed since.
            let fingerprint =
                Fingerprint { node: self.policy.node.clone(), ..node::fingerprint()? };
            renew_nonce(&mut self.state, node::nonce()?, fingerprint);
        }
        let same = durable(&old) == durable(&self.state);
        let change = if same { StateChange::Unchanged } else { StateChange::Changed };
        self.disk.keep(&self.state, change)?;
        self.runner.tell(&old, &self.state, &self.settings);
        self.publish(&old, now);
        for (id, effect) in self.disk.ready(&self.state, step.effects) {
            debug!("effect {}: {}", id.0, effect.word());
            self.runner.run(id, effect, &self.settings, &self.store, &self.state);
        }
        Ok(())
    }

    fn publish(&mut self, old: &State, now: Now) {
        let problem = self.config_problem.as_deref();
        let mut snapshot =
            Snapshot::of(&self.state, &self.policy, &self.settings, now, problem, &self.store)
                .with_stale(&self.stale)
                .with_images(&self.images)
                .with_release(&self.release)
                .with_notes(
                    self.disk.problem().into_iter().chain(&self.notes).chain(&self.duplicate_id),
                )
                .with_notes(self.stalled_script.iter())
                .with_progress(self.progress.clone());
        snapshot.record = self.reporter.record(&snapshot, &self.policy, &self.settings, now);
        let before = self.snapshots.borrow().explanation.verdict.clone();
        let verdict = &snapshot.explanation.verdict;
        if old.phase.word() != self.state.phase.word() {
            info!("{} → {}: {}", old.phase.word(), self.state.phase.word(), verdict.text);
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
        self.publisher.set(&self.store, snapshot.record.clone());
        notify(NotifyState::Status(&format!("{}: {}", self.state.phase.word(), verdict.text)));
        self.snapshots.send_replace(snapshot);
    }

    /// Adopts a changed host name, except during a cycle, because a machine recognises its own halt
    /// by its name.
    fn follow_host_name(&mut self) {
        if let Ok(name) = node::name()
            && name != self.policy.name
            && self.state.phase.held().is_none()
        {
            info!("the host name is now {name}");
            self.runner.rename(name.clone());
            self.policy.name = name;
            self.publish(&self.state.clone(), now());
        }
    }

    /// Polls the fleet's lock store periodically, so that problems show up before a slot is needed.
    fn look_at_store(&mut self) {
        let at = now().mono;
        let due = self.last_look.is_none_or(|last| at.since(last) >= LOOK_EVERY);
        // Without etcd, poll only after a failure, to notice when the group is resumed.
        let waits = matches!(self.state.phase, Phase::Failed { .. });
        if (self.settings.strategy == Strategy::EtcdLock || waits) && due {
            self.last_look = Some(at);
            let (store, sender) = (Arc::clone(&self.store), self.sender.clone());
            let groups = self.settings.lock_groups();
            tokio::spawn(async move {
                let seen = store.view(&groups).await.map_err(|error| chain(&error));
                let _ = sender.send(Input::Event(Event::Store(seen)));
            });
        }
    }

    /// Marks slot holders as overdue in the lock store once they exceed their expected duration.
    fn mark_overdue(&mut self, views: &Views, now: Mono) {
        for (group, holder) in self.overdue.look(views, now) {
            let (name, secs) = (&holder.name, holder.expected_secs);
            warn!("{name} has held its slot in group {group} for longer than the expected {secs} s");
            let change = Change {
                op: AdminOp::MarkOverdue { node: holder.node, nonce: holder.nonce },
                by: self.policy.name.clone(),
                reason: format!("expected to need {secs} s"),
            };
            self.change(group, change);
        }
    }

    /// Lifts timed halts that have expired, in case the lock store has not done so.
    fn end_halts(&mut self, views: &Views, now: Mono) {
        for (group, halt) in self.halts.look(views, now) {
            info!("the halt of group {group} has expired: {}", halt.reason);
            let by = self.policy.name.clone();
            let reason = "the halt has expired".to_owned();
            self.change(group, Change { op: AdminOp::EndHalt(halt), by, reason });
        }
    }

    /// Applies a change to the lock in the background. A failure is only logged, because other
    /// nodes make the same change.
    fn change(&self, group: String, change: Change) {
        let store = Arc::clone(&self.store);
        tokio::spawn(async move {
            if let Err(error) = store.admin(&group, &change).await {
                debug!("group {group} could not be changed: {}", chain(&error));
            }
        });
    }

    /// Recomputes maintenance windows and freezes for a new time zone. Uses the files as last
    /// loaded, so edits that have not been reloaded do not take effect.
    fn follow_time_zone(&mut self) -> Result<(), AgentError> {
        match self.sources.evaluate(&self.paths.config_root) {
            Ok(loaded) => self.apply_settings(loaded.settings),
            Err(errors) => self.refuse_reload(chain(&errors)),
        }
    }

    /// Reloads the configuration. If it is invalid, keeps the old one and reports the errors.
    fn reload(&mut self) -> Result<(), AgentError> {
        match config::load(&self.paths.config_root) {
            Ok(loaded) => {
                last_good::keep(&self.paths, &loaded);
                self.config_problem = None;
                self.sources = loaded.sources;
                self.apply_settings(loaded.settings)
            }
            Err(errors) => self.refuse_reload(chain(&errors)),
        }
    }

    /// Applies `settings`, or makes them pending if they select a different lock.
    fn apply_settings(&mut self, settings: Settings) -> Result<(), AgentError> {
        if settings.lock_choice() == self.settings.lock_choice() {
            self.pending = None;
            return self.adopt(settings);
        }
        let waits = !self.may_adopt(&settings);
        self.pending = Some(settings);
        if waits {
            // A queued node leaves the queue. A running cycle finishes with the lock that it
            // started with.
            self.policy.act = false;
            let why = "another lock is configured, and takes effect once this node holds no slot";
            info!("{why}");
            self.config_problem = Some(why.to_owned());
        }
        self.take(Event::PolicyChanged).map(drop)
    }

    /// Returns whether `settings`, which select a different lock or different connection settings
    /// for it, may take effect now.
    ///
    /// A slot holder switches connection settings at once, because the old ones may be why it
    /// cannot release the slot. A queued node leaves the queue first, because its wait still uses
    /// the old connection.
    fn may_adopt(&self, settings: &Settings) -> bool {
        let same = || settings.lock_choice().is_same_lock(&self.settings.lock_choice());
        beginning::without_lock(&self.state)
            || (self.state.phase.held().is_some() && same())
            || self.is_lock_gone()
    }

    /// Returns whether the node is back in service but keeps failing to release its slot, because
    /// the lock store is gone. If a different lock is configured, there is no point in waiting for
    /// the old one.
    fn is_lock_gone(&self) -> bool {
        let in_vain = matches!(
            (&self.state.phase, &self.state.task),
            (Phase::Releasing { .. }, Task::Later { tries, .. }) if *tries >= beginning::LEAVE_TRIES
        );
        // With a reachable etcd, the release may just be waiting for a member to become healthy.
        in_vain
            && (self.settings.strategy != Strategy::EtcdLock || self.state.store.error.is_some())
    }

    /// Releases a slot that the lock attributes to this idle node, which happens when the lock
    /// store reverts to an older copy. The main loop awaits the release, so that no new slot is
    /// requested meanwhile. A write that arrives after the timeout finds the lock changed, and has
    /// no effect.
    async fn release_stale_slot(&mut self) {
        let (Phase::Steady, Some(identity), Some(views)) =
            (&self.state.phase, &self.state.identity, &self.state.store.view)
        else {
            return;
        };
        let node = &self.policy.node;
        let own_nonce = |view: &SlotsView| identity.nonce_of(view.slots.holder(node)?);
        let Some(nonce) = views.values().find_map(own_nonce) else { return };
        let held = views.iter().filter(|(_, view)| own_nonce(view) == Some(nonce));
        let groups: Vec<String> = held.map(|(group, _)| group.clone()).collect();
        warn!(
            "the lock lists this node as holding a slot in {}, which it no longer needs: releasing the slot",
            groups.join(", ")
        );
        let release = Box::pin(self.store.release(&groups, node, nonce, self.settings.lock.settle));
        match tokio::time::timeout(GIVE_BACK, release).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => warn!("cannot release the stale slot yet: {}", chain(&error)),
            Err(_elapsed) => {
                warn!(
                    "cannot release the stale slot yet: no response within {}",
                    text::duration(GIVE_BACK, Precision::Seconds)
                );
            }
        }
        // The cached view of the lock store is now out of date.
        self.state.store = lockkeeper_core::cycle::state::StoreSeen::default();
        self.last_look = Some(now().mono);
    }

    /// Applies the pending settings as soon as it is safe to switch locks.
    fn adopt_pending(&mut self) -> Result<(), AgentError> {
        match self.pending.take() {
            Some(settings) if self.may_adopt(&settings) => {
                if self.is_lock_gone()
                    && !settings.lock_choice().is_same_lock(&self.settings.lock_choice())
                {
                    warn!(
                        "the lock in which this node held a slot is unreachable: switching to the newly \
                            configured lock. If the old lock comes back, the slot will still be taken there; \
                            release it with: rebootctl unlock {}",
                        self.policy.node
                    );
                }
                match state_file::write(&beginning::lock_path(&self.paths), &settings.lock_choice())
                {
                    Err(error) if error.is_full() => {
                        self.pending = Some(settings);
                        return Ok(());
                    }
                    written => written?,
                }
                self.config_problem = None;
                beginning::leave_fleet(&self.paths, &self.settings, &settings);
                self.store = Arc::new(configured::store(&settings, &self.paths.state_dir));
                self.state.store = lockkeeper_core::cycle::state::StoreSeen::default();
                self.last_look = None;
                self.adopt(settings)
            }
            pending => {
                self.pending = pending;
                Ok(())
            }
        }
    }

    fn adopt(&mut self, settings: Settings) -> Result<(), AgentError> {
        self.settings = settings;
        self.policy = connect::policy(&self.settings, &self.policy.node, &self.policy.name);
        info!("the configuration was reloaded");
        self.take(Event::PolicyChanged).map(drop)
    }

    fn refuse_reload(&mut self, why: String) -> Result<(), AgentError> {
        error!("the configuration was not reloaded, and the old one stays in force: {why}");
        self.config_problem = Some(why);
        self.take(Event::PolicyChanged).map(drop)
    }
}

/// Sends a state notification to systemd, if the agent runs under it.
fn notify(what: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[what]) {
        debug!("cannot notify systemd: {error}");
    }
}

fn state_path(paths: &Paths) -> PathBuf {
    Path::join(&paths.state_dir, FILE)
}

/// Returns the part of the state that must survive a restart.
fn durable(state: &State) -> State {
    State { store: lockkeeper_core::cycle::state::StoreSeen::default(), ..state.clone() }
}
