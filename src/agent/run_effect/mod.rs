//! Carries out the effects that the state machine issues. Each effect runs in its own task, which
//! ends by sending one `Done` event to the driver.

use std::{collections::BTreeMap, future::Future, path::PathBuf, sync::Arc, time::Duration};

use lockkeeper_api::{
    Json, JsonOrEmpty,
    error::is_unknown_method,
    executor::{ApplyReport, CheckReport, ExecutorProxy, UndoAnswer, UndoReport},
};
use lockkeeper_config::settings::Settings;
use lockkeeper_core::{
    cycle::{
        effect::{Effect, EffectId},
        event::{Event, Outcome},
        gate,
        hook::Point,
        reason,
        state::{Ended, Phase, State},
    },
    error::chain,
    lock::{
        change::{AdminOp, Change},
        semaphore::{Halt, Holder},
    },
    packages::{plan::PlanId, unfinished::BrokenPackages},
    reboot::stale::Report,
    workloads::health::HealthReport,
};
use lockkeeper_host::{clock, layout, node};
use lockkeeper_lock::{SlotStore, StoreError};
use tokio::{
    sync::{Mutex, mpsc::UnboundedSender},
    task::{AbortHandle, JoinHandle},
};
use tracing::warn;

use self::{
    context::{Answer, Context, LastUpdate, flushed},
    error::EffectError,
    leaving::{RebootCause, Timing},
    packages::evidence,
};
use super::{
    calls::{CallError, QUICK, parse, within},
    canary::{self, Told},
    hooks,
    input::Input,
    omaha::Omaha,
    publisher::Publisher,
};

mod channel;
mod context;
mod error;
mod images;
mod leaving;
mod packages;
mod staging;

/// Timeout for inspecting the node's health. The administrator's health checks take five minutes at
/// most.
const HEALTH: Duration = Duration::from_secs(600);
/// Timeout for an update check, long enough to download all package lists from a slow mirror.
const CHECK: Duration = Duration::from_secs(1800);
/// Timeout for restarting the services that use replaced files.
const RESTART: Duration = Duration::from_secs(900);
/// The most bytes of a rollback's notes that `rebootctl explain` shows.
const NOTES_BYTES: usize = 380;

/// Starts a task for each effect, and tracks the tasks so that they can be aborted.
#[derive(Debug)]
pub(crate) struct Runner {
    bus: zbus::Connection,
    inputs: UnboundedSender<Input>,
    publisher: Publisher,
    node: String,
    name: String,
    state_dir: PathBuf,
    told: Told,
    omaha: Omaha,
    /// Held while container images are being pulled.
    pulling: Arc<Mutex<()>>,
    acquire: Option<JoinHandle<()>>,
    running: BTreeMap<&'static str, AbortHandle>,
}

impl Runner {
    /// Creates a runner that sends the outcomes of effects to `inputs`.
    pub fn new(
        bus: zbus::Connection,
        inputs: UnboundedSender<Input>,
        publisher: Publisher,
        node: String,
        name: String,
        state_dir: PathBuf,
    ) -> Self {
        Self {
            omaha: Omaha::start(bus.clone(), node.clone(), name.clone(), &state_dir),
            bus,
            inputs,
            publisher,
            node,
            name,
            state_dir,
            told: Told::default(),
            pulling: Arc::default(),
            acquire: None,
            running: BTreeMap::new(),
        }
    }

    /// Sets the host name that later effects use.
    pub fn rename(&mut self, name: String) {
        self.name = name;
    }

    /// Reports the update progress between the states `old` and `new` to the Omaha server, if the
    /// channel has one.
    pub fn tell(&self, old: &State, new: &State, settings: &Settings) {
        self.omaha.tell(settings.channel.as_ref(), old, new);
    }

    /// Starts one effect in the background.
    pub fn run(
        &mut self,
        id: EffectId,
        effect: Effect,
        settings: &Settings,
        store: &Arc<SlotStore>,
        state: &State,
    ) {
        let context = Context {
            bus: self.bus.clone(),
            inputs: self.inputs.clone(),
            publisher: self.publisher.clone(),
            store: Arc::clone(store),
            node: self.node.clone(),
            name: self.name.clone(),
            nonce: state.nonce.clone(),
            canary: settings.canary.clone(),
            channel: settings.channel.clone(),
            download: settings.download.clone(),
            state_dir: self.state_dir.clone(),
            told: self.told.clone(),
            omaha: self.omaha.under(settings),
            pull: !settings.containers.pulled().is_empty(),
            pulling: Arc::clone(&self.pulling),
            cycle: hooks::cycle(state),
            stalled_after: settings.packages.stalled_after,
            groups: settings.lock.groups.clone(),
            lock_groups: settings.lock_groups(),
        };
        if !state.may_check() {
            self.abort_supply();
        }
        let word = effect.word();
        match effect {
            Effect::AcquireSlot { reason, release } => {
                let claim = self.claim(state, settings, reason, release);
                self.start_acquire(id, context, claim);
            }
            Effect::LeaveQueue => {
                let waiting = self.acquire.take();
                self.spawn(word, id, leave(context, waiting));
            }
            Effect::Check => {
                // After a failed cycle, the node checks while it still holds the slot.
                let last = state.phase.held().map_or(LastUpdate::Good, |_| LastUpdate::Failed);
                self.spawn(word, id, check(context, last));
            }
            Effect::Stage(plan) => {
                let image = staging::image(state, &plan);
                self.spawn(word, id, staging::stage(context, plan, image));
            }
            Effect::Probe | Effect::Preflight => {
                let (job, wish) = (state.phase.job().cloned(), settings.blockers.clone());
                let repairs = job.as_ref().is_some_and(|job| gate::repairs(state, job));
                let broken = if repairs { BrokenPackages::Repair } else { BrokenPackages::Block };
                let timing = Timing::of(settings);
                if effect == Effect::Probe {
                    self.spawn(word, id, leaving::probe(context, wish, job, broken, timing));
                } else {
                    self.spawn(word, id, leaving::preflight(context, wish, job, broken, timing));
                }
            }
            Effect::Drain => {
                let notice = settings.blockers.clone();
                self.spawn(word, id, leaving::drain(context, notice, settings.drain.wait));
            }
            Effect::Record => self.spawn(word, id, record(context)),
            Effect::Apply(plan) => self.spawn(word, id, apply(context, plan)),
            Effect::Undo(plan) => self.spawn(word, id, undo(context, plan)),
            Effect::ReadEvidence => self.spawn(word, id, evidence(context)),
            Effect::Repair => self.spawn(word, id, packages::repair(context)),
            Effect::Reboot(boot) => {
                let by_hand = state.phase.held().is_none_or(|job| job.always_reboot);
                let cause = if by_hand { RebootCause::Admin } else { RebootCause::Cycle };
                self.spawn(word, id, leaving::reboot(context, boot.0, None, cause));
            }
            Effect::ApplyAtBoot { boot, plan } => {
                self.spawn(
                    word,
                    id,
                    leaving::reboot(context, boot.0, Some(plan), RebootCause::Admin),
                );
            }
            Effect::Finish(plan) => self.spawn(word, id, finish(context, plan)),
            Effect::Restore => {
                let plan = state.phase.held().and_then(|job| job.plan.clone());
                self.spawn(word, id, restore(context, plan, settings.verify.grace));
            }
            Effect::Verify(plan) => {
                let undone = state.phase.held().is_some_and(|job| job.undone.is_some());
                let failed = undone || matches!(state.phase, Phase::Failed { .. });
                let fails = matches!(state.phase, Phase::Failed { .. });
                self.spawn(word, id, verify(context, plan, failed, fails));
            }
            Effect::Confirm(plan) => self.spawn(word, id, confirm(context, plan)),
            Effect::Undrain => self.spawn(word, id, leaving::undrain(context)),
            Effect::Release => {
                let was_down =
                    !matches!(state.phase, Phase::Releasing { ended: Ended::GaveBack, .. });
                self.spawn(word, id, release(context, settings.lock.settle, was_down));
            }
            Effect::Halt(halt) => self.spawn(word, id, publish_halt(context, halt)),
        }
    }

    /// Aborts the check and stage tasks, so that they start no download during a cycle. This also
    /// closes the pipe through which the executor receives an image.
    fn abort_supply(&mut self) {
        for word in ["check", "stage"] {
            if let Some(task) = self.running.remove(word).filter(|task| !task.is_finished()) {
                task.abort();
                let _ = self.inputs.send(Input::Progress(None));
            }
        }
    }

    fn claim(
        &self,
        state: &State,
        settings: &Settings,
        reason: String,
        release: Option<PlanId>,
    ) -> Holder {
        Holder {
            node: self.node.clone(),
            name: self.name.clone(),
            nonce: state.nonce.clone(),
            since: clock::wall(),
            reason,
            release: release.map(String::from),
            boot_id: state.boot_id.0.clone(),
            expected_secs: settings.lock.expected.as_secs(),
            overdue: false,
        }
    }

    fn start_acquire(&mut self, id: EffectId, context: Context, claim: Holder) {
        if let Some(old) = self.acquire.take() {
            old.abort();
        }
        let inputs = self.inputs.clone();
        self.acquire = Some(tokio::spawn(async move {
            let seen = |view: Result<_, StoreError>| {
                let view = view.map_err(|error| chain(&error));
                let _ = inputs.send(Input::Event(Event::Store(view)));
            };
            let groups = context.turn_groups(&seen).await;
            let outcome = match context.store.acquire(&groups, &claim, seen).await {
                Ok(_token) => Outcome::SlotGranted,
                Err(error) => Outcome::Failed(chain(&error)),
            };
            let _ = inputs.send(Input::Event(Event::Done { id, outcome }));
        }));
    }

    /// Runs `work` in a task and sends its outcome to the driver. Aborts any earlier task for the
    /// same kind of effect, whose outcome is no longer needed.
    fn spawn(
        &mut self,
        word: &'static str,
        id: EffectId,
        effort: impl Future<Output = Answer> + Send + 'static,
    ) {
        let sender = self.inputs.clone();
        let task = tokio::spawn(async move {
            let outcome = effort.await.unwrap_or_else(|error| Outcome::Failed(chain(&error)));
            let _ = sender.send(Input::Event(Event::Done { id, outcome }));
        });
        if let Some(old) = self.running.insert(word, task.abort_handle()) {
            old.abort();
        }
    }
}

async fn check(context: Context, last: LastUpdate) -> Answer {
    if let Err(why) = context.packages().await {
        warn!("cannot check for half-installed packages: {}", chain(&why));
    }
    if let Some(metered) = context.metered().await {
        return Ok(metered);
    }
    context.tell_followers(last).await;
    let (ripe, silent) =
        canary::ripe(&context.store, &context.canary, &context.state_dir).await?.unzip();
    let verified = JsonOrEmpty::new(ripe.as_ref())?;
    let executor = context.executor().await?;
    let (paced, unseen) = match channel::fetch(&context, &executor).await {
        Ok(paced) => (paced, None),
        Err(why) => (None, Some(why)),
    };
    let paced = JsonOrEmpty::new(paced.as_ref())?;
    let answer = match within(CHECK, executor.check(verified, paced)).await {
        Ok(answer) => answer,
        Err(error) => return Err(check_failure(error, unseen)),
    };
    let CheckReport { plan, kept_back, reboot, choice, stale, release, notes } = parse(&answer)?;
    context.show(stale);
    let _ = context.inputs.send(Input::Notes(notes.into_iter().chain(silent.flatten()).collect()));
    context.omaha.looked(context.channel.as_ref(), release.as_ref());
    let again = channel::show(&context, release, unseen.as_ref());
    images::begin(&context, executor);
    Ok(Outcome::Checked { plan, kept_back, reboot, choice, again })
}

/// Builds the error for a failed update check. `fetch_error` is set if fetching the release channel
/// had already failed before the check.
fn check_failure(error: CallError, unseen: Option<EffectError>) -> EffectError {
    let error = layout::is_link().map_or(EffectError::Call(error), EffectError::StateIsLink);
    match unseen {
        // Report the fetch error first: the executor only failed because the fetched files are
        // missing.
        Some(cause) if !chain(&error).contains(&chain(&cause)) => {
            EffectError::ChannelNotFetched { cause: Box::new(cause), then: Box::new(error) }
        }
        Some(_) | None => error,
    }
}

async fn leave(context: Context, waiting: Option<JoinHandle<()>>) -> Answer {
    if let Some(waiting) = waiting {
        waiting.abort();
        // Whether the task was aborted or had already finished, it has stopped after this await.
        let _ = waiting.await;
    }
    let left = context.store.leave(&context.lock_groups, &context.node, &context.nonce).await;
    Ok(Outcome::LeftQueue { held: left?.is_some() })
}

async fn record(context: Context) -> Answer {
    within(HEALTH, context.executor().await?.record()).await?;
    Ok(Outcome::Recorded)
}

/// Installs a plan. There is no timeout, because an installation must never be abandoned half-way.
async fn apply(context: Context, plan: PlanId) -> Answer {
    let executor = context.executor().await?;
    let outcome = applied(context.watched(&executor, &plan, executor.apply(plan.as_str())).await)?;
    if matches!(outcome, Outcome::PackagesFailed(_)) {
        // This kind of failure does not halt the group, which is where the on-failure hooks
        // normally run.
        context.tell_of_failure().await;
    }
    Ok(outcome)
}

/// Completes an installation that ran during boot. There is no timeout, because an interrupted boot
/// may have left the whole installation to do.
async fn finish(context: Context, plan: PlanId) -> Answer {
    let executor = context.executor().await?;
    applied(context.watched(&executor, &plan, executor.finish(plan.as_str())).await)
}

fn applied(answer: zbus::Result<Json<ApplyReport>>) -> Answer {
    let report: ApplyReport = parse(&answer.map_err(CallError::Reply)?)?;
    Ok(match report {
        ApplyReport::Applied => Outcome::Applied,
        ApplyReport::Refused { reason } => Outcome::ApplyRefused(reason),
        ApplyReport::Failed { reason, alone: true } => Outcome::PackagesFailed(reason),
        ApplyReport::Failed { reason, alone: false } => Outcome::ApplyFailed(reason),
    })
}

/// Rolls back a plan. There is no timeout, because a rollback must never be abandoned half-way.
async fn undo(context: Context, plan: PlanId) -> Answer {
    let executor = context.executor().await?;
    // For a requested rollback, the preflight has already waited for services that are still
    // starting.
    let answer = if context.cycle.rollback {
        context.watched(&executor, &plan, executor.roll_back(plan.as_str())).await
    } else if let Some(awaited) = leaving::awaited(&executor).await? {
        return Ok(awaited);
    } else {
        context.watched(&executor, &plan, executor.undo(plan.as_str())).await
    };
    let UndoAnswer { report, notes, log } = parse(&answer.map_err(CallError::Reply)?)?;
    let notes = (!notes.is_empty()).then(|| {
        let log = log.map(|log| format!("; log: {log}")).unwrap_or_default();
        format!("an update was rolled back: {}{log}", reason::list(&notes, NOTES_BYTES))
    });
    Ok(match report {
        UndoReport::Undone => Outcome::Undone { notes },
        UndoReport::Impossible { reason } => Outcome::UndoImpossible(reason),
        UndoReport::Failed { reason } => Outcome::UndoFailed(reason),
    })
}

/// Restores the recorded workloads. Services that still use replaced files are restarted first, so
/// that the restore can start any that fail to come back.
async fn restore(context: Context, plan: Option<PlanId>, grace: Duration) -> Answer {
    let executor = context.executor().await?;
    if let Some(plan) = plan {
        context.show(restart_stale(&executor, &plan).await?);
    }
    // The timeout covers starting units and containers, waiting for the containers to become
    // healthy, and recreating them with newer images.
    let limit = grace + Duration::from_secs(3600);
    let restored = parse(&within(limit, executor.restore(grace.as_secs())).await?)?;
    // A post-boot hook that fails stays pending, and the node counts as unhealthy until it
    // succeeds.
    context.hooks(Point::PostBoot).await?;
    Ok(Outcome::Restored(restored))
}

/// Restarts the services that use replaced files. Returns `None` if an executor from before an
/// upgrade is still running and lacks the method.
async fn restart_stale(
    executor: &ExecutorProxy<'_>,
    plan: &PlanId,
) -> Result<Option<Report>, CallError> {
    let call = tokio::time::timeout(RESTART, executor.restart_stale(plan.as_str())).await;
    match call {
        Err(_) => Err(CallError::Timeout(RESTART)),
        Ok(Err(error)) if is_unknown_method(&error) => Ok(None),
        Ok(answer) => parse(&answer.map_err(CallError::Reply)?).map(Some),
    }
}

/// Checks the node's health. `accept_rollback` means that the update failed on this node, so a
/// rollback to the previous versions also passes. `in_failed_phase` means that the update failed
/// and no rollback is in progress.
async fn verify(context: Context, plan: Option<PlanId>, failed: bool, fails: bool) -> Answer {
    if fails {
        context.tell_of_failure().await;
    }
    let plan = plan.as_ref().map_or("", PlanId::as_str);
    let executor = context.executor().await?;
    if !fails {
        // Try again to start the workloads that were still down at the last health check. The
        // result is ignored: the check below finds anything that stays down, and an executor from
        // before an upgrade lacks the method.
        let _ = within(HEALTH, executor.restore_again()).await;
    }
    let mut report: HealthReport = parse(&within(HEALTH, executor.verify(plan, failed)).await?)?;
    report.failing.extend(context.hooks(Point::PostBoot).await?);
    Ok(Outcome::Verified(report))
}

async fn confirm(context: Context, plan: Option<PlanId>) -> Answer {
    let plan = plan.as_ref().map_or("", PlanId::as_str);
    within(QUICK, context.executor().await?.confirm(plan)).await?;
    context.tell_followers(LastUpdate::Good).await;
    Ok(Outcome::Confirmed)
}

/// Publishes that the node is back in service, and only then releases its slot. The next node thus
/// drains only after this node, and any etcd member it hosts, is back. A node that never went down
/// skips the wait for etcd.
async fn release(context: Context, settle: Duration, was_down: bool) -> Answer {
    flushed(&context.publisher).await?;
    if was_down {
        let addresses = node::addresses()?;
        context.store.all_well(&addresses).await.map_err(EffectError::Quorum)?;
    }
    let (groups, node, nonce) = (&context.lock_groups, &context.node, &context.nonce);
    context.store.release(groups, node, nonce, settle).await?;
    Ok(Outcome::Released)
}

async fn publish_halt(context: Context, halt: Halt) -> Answer {
    let (by, reason) = (halt.by.clone(), halt.reason.clone());
    let change = Change { op: AdminOp::Halt { halt, for_secs: None }, by, reason };
    let mut halted = Ok(Outcome::Halted);
    for group in &context.groups {
        if let Err(error) = context.store.halt_after_failure(group, &change).await {
            halted = Err(error.into());
            break;
        }
    }
    context.tell_of_failure().await;
    halted
}
