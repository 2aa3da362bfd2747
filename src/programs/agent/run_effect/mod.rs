//! Carries out the effects that the state machine issues. Each effect runs in its own task, which
//! ends by sending one `Done` event to the driver.

use std::{
    collections::BTreeMap, future::Future, path::PathBuf, pin::Pin, sync::Arc, time::Duration,
};

use lockkeeper_config::settings::Settings;
use lockkeeper_core::{
    cycle::{
        config_test::ConfigTestScope,
        effect::{Effect, EffectId},
        event::{EffectOutcome, Event},
        failure::{FailureStage, RollbackScope},
        gate,
        hook::HookPoint,
        policy::Policy,
        state::{CycleOutcome, Phase, State},
        versions::proven_versions,
    },
    error::format_error_chain,
    lock::semaphore::LockSlotHolder,
    packages::{plan::PlanId, version::NamedVersion},
};
use lockkeeper_fleet::{outage::Outage, pending::PendingUpdates};
use lockkeeper_host::{clock, node};
use lockkeeper_lock::{LockStore, LockStoreError};
use tokio::{
    sync::{Mutex, mpsc::UnboundedSender},
    task::{AbortHandle, JoinHandle},
};

use self::{
    context::{EffectContext, EffectResult, LastUpdateResult},
    disruption::{BlockerCheck, RebootCause, run_hooks_and_reboot},
    lock::{halt_lock_groups, leave_lock_queue, release_lock_slot},
    packages::query_reboot_needed,
};
use super::{
    canary::CanaryPublisher,
    executor_calls::{
        HEALTH_CHECK_TIMEOUT, QUICK_EXECUTOR_CALL_TIMEOUT, call_with_timeout,
        none_if_unknown_method, query_with_timeout,
    },
    hooks,
    input::DriverInput,
    omaha::OmahaHandle,
    publisher::NodeRecordPublisher,
};
use crate::shared_settings::GroupReader;

mod callers;
mod channel;
mod check;
mod container_images;
mod context;
mod disruption;
mod error;
mod install;
mod lock;
mod packages;
mod quarantine;
mod staging;
mod turn;

/// Timeout for restarting the services that use replaced files.
const SERVICE_RESTART_TIMEOUT: Duration = Duration::from_mins(15);
/// How long a machine that has got its slot waits for the fleet's settings.
const SETTINGS_READ_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);

type EffectWork = Pin<Box<dyn Future<Output = EffectResult> + Send>>;

/// Starts a task for each effect, and tracks the tasks so that they can be aborted.
#[derive(Debug)]
pub(crate) struct EffectRunner {
    /// The driver keeps it current.
    pub(super) group_reader: Option<GroupReader>,
    /// The same goes for why the machine is out of service.
    pub(super) outage: Option<Outage>,
    bus: zbus::Connection,
    inputs: UnboundedSender<DriverInput>,
    publisher: NodeRecordPublisher,
    node: String,
    name: String,
    state_dir: PathBuf,
    canary_publisher: CanaryPublisher,
    omaha: OmahaHandle,
    /// Held while container images are being pulled.
    pull_lock: Arc<Mutex<()>>,
    acquire_task: Option<JoinHandle<()>>,
    running: BTreeMap<&'static str, AbortHandle>,
}

impl EffectRunner {
    /// Creates a runner that sends the outcomes of effects to `inputs`.
    pub fn new(
        bus: zbus::Connection,
        inputs: UnboundedSender<DriverInput>,
        publisher: NodeRecordPublisher,
        node: String,
        name: String,
        state_dir: PathBuf,
    ) -> Self {
        Self {
            omaha: OmahaHandle::start(bus.clone(), node.clone(), name.clone(), &state_dir),
            bus,
            inputs,
            publisher,
            node,
            name,
            state_dir,
            canary_publisher: CanaryPublisher::default(),
            pull_lock: Arc::default(),
            acquire_task: None,
            group_reader: None,
            outage: None,
            running: BTreeMap::new(),
        }
    }

    /// Sets the host name that later effects use.
    pub fn set_host_name(&mut self, name: String) {
        self.name = name;
    }

    /// Reports the update progress between the states `old` and `new` to the Omaha server, if the
    /// channel has one.
    pub fn report_progress_to_omaha(&self, old: &State, new: &State, settings: &Settings) {
        self.omaha.report_progress(settings.channel.as_ref(), old, new);
    }

    /// Starts one effect in the background.
    pub fn start_effect(
        &mut self,
        id: EffectId,
        effect: Effect,
        settings: &Arc<Settings>,
        store: &Arc<LockStore>,
        (state, policy): (&State, &Policy),
        pending: &PendingUpdates,
    ) {
        let context = EffectContext {
            bus: self.bus.clone(),
            inputs: self.inputs.clone(),
            publisher: self.publisher.clone(),
            store: Arc::clone(store),
            node: self.node.clone(),
            name: self.name.clone(),
            nonce: state.nonce.clone(),
            settings: Arc::clone(settings),
            state_dir: self.state_dir.clone(),
            canary_publisher: self.canary_publisher.clone(),
            omaha: self.omaha.with_check_timing_from(settings),
            pull_lock: Arc::clone(&self.pull_lock),
            cycle: hooks::build_hook_cycle_info(state),
            config_test_scope: ConfigTestScope::for_current_job(state),
            quarantine: state.quarantine.clone(),
            group_reader: self.group_reader.clone(),
            outage: self.outage.clone(),
        };
        if !state.may_check_for_updates() {
            self.abort_update_check_and_staging();
        }
        let effect_name = effect.name();
        let work: EffectWork = match effect {
            Effect::AcquireSlot { reason, release } => {
                let claim = self.build_lock_claim(state, settings, reason, release);
                return self.start_acquiring_lock_slot(id, context, claim);
            }
            Effect::LeaveQueue => Box::pin(leave_lock_queue(context, self.acquire_task.take())),
            Effect::Check => {
                // After a failed cycle, the node checks for updates while it still holds its lock
                // slot.
                let last = state
                    .phase
                    .job_holding_slot()
                    .map_or(LastUpdateResult::Good, |_| LastUpdateResult::Failed);
                let only = if last == LastUpdateResult::Good {
                    state.named_packages().to_vec()
                } else {
                    Vec::new()
                };
                let staged = staging::StagingContents::of_staged(state, pending);
                let pull_wait = container_images::pull_wait(state);
                let plans = state.plans_to_try_again();
                let application = turn::build_application(&context, state);
                Box::pin(async move {
                    turn::review_last_wait(&context, &application).await;
                    context.prepare_retries(&plans).await;
                    check::check_for_updates(context, last, staged, only, pull_wait).await
                })
            }
            Effect::Stage(plan) => {
                let contents = staging::StagingContents::of(state, &plan, pending);
                Box::pin(staging::stage_update_plan(context, plan, contents))
            }
            Effect::Probe => {
                let check = BlockerCheck::new(&context, state);
                Box::pin(disruption::check_blockers_before_queueing(context, check))
            }
            Effect::Preflight => {
                let check = BlockerCheck::new(&context, state);
                Box::pin(disruption::check_blockers_holding_lock(context, check))
            }
            Effect::Drain => Box::pin(disruption::drain_node(context)),
            Effect::Record => Box::pin(record_workloads(context, gate::mends_late_failure(state))),
            Effect::Apply(plan) => Box::pin(install::install_update_plan(context, plan)),
            Effect::RollBack(plan) => {
                let is_first_attempt = matches!(&state.phase, Phase::Undoing { attempts, job, .. } if *attempts == 1 || matches!(job.stage(), Some(FailureStage::Found { scope: RollbackScope::All, .. })));
                Box::pin(install::roll_back_update_plan(context, plan, is_first_attempt))
            }
            Effect::ReadRebootEvidence => Box::pin(query_reboot_needed(context)),
            Effect::Repair => Box::pin(packages::repair_unfinished_packages(context)),
            Effect::Reboot(boot) => {
                let cause = match state.phase.job_holding_slot() {
                    Some(job) if job.must_leave_kernel(&boot) => RebootCause::FailedKernel,
                    Some(job) if !job.always_reboot => RebootCause::Cycle,
                    _ => RebootCause::Admin,
                };
                Box::pin(run_hooks_and_reboot(context, boot.0, None, cause))
            }
            Effect::ApplyAtBoot { boot, plan } => {
                Box::pin(run_hooks_and_reboot(context, boot.0, Some(plan), RebootCause::Admin))
            }
            Effect::FinishApplyAtBoot(plan) => {
                Box::pin(install::finish_apply_at_boot(context, plan))
            }
            Effect::Restore => {
                let plan =
                    state.phase.job_holding_slot().and_then(|job| job.system_plan().cloned());
                Box::pin(restore_workloads(context, plan, state.services_to_restart()))
            }
            Effect::Verify(plan) => {
                let rolled_back =
                    state.phase.job_holding_slot().is_some_and(|job| job.first_failure().is_some());
                let in_failed_phase = matches!(state.phase, Phase::Failed { .. });
                let accept_rollback = rolled_back || in_failed_phase;
                Box::pin(verify_health(context, plan, accept_rollback, in_failed_phase))
            }
            Effect::Confirm(plan) => {
                let kernel = node::running_software_versions().kernel;
                let proven = state.phase.job().map(|job| proven_versions(state, job, &kernel));
                Box::pin(confirm_update(context, plan, proven.unwrap_or_default()))
            }
            Effect::Undrain => Box::pin(disruption::undrain_node(context)),
            Effect::Release => {
                let was_down =
                    !matches!(state.phase, Phase::Releasing { ended: CycleOutcome::Aborted, .. });
                Box::pin(release_lock_slot(context, was_down, gate::ends_own_halt(state, policy)))
            }
            Effect::Halt(halt) => Box::pin(halt_lock_groups(context, halt)),
            Effect::Quarantine { mut change, survey } => {
                quarantine::note_cves(&mut change, pending);
                Box::pin(quarantine::write_quarantine(context, *change, survey))
            }
        };
        self.spawn_effect_task(effect_name, id, work);
    }

    /// Aborts the check and stage tasks, so that they start no download during a cycle. This also
    /// closes the pipe through which the executor receives an image.
    fn abort_update_check_and_staging(&mut self) {
        for effect_name in ["check", "stage"] {
            if let Some(task) = self.running.remove(effect_name).filter(|task| !task.is_finished())
            {
                task.abort();
                let _ = self.inputs.send(DriverInput::Progress(None));
            }
        }
    }

    fn build_lock_claim(
        &self,
        state: &State,
        settings: &Settings,
        reason: String,
        release: Option<PlanId>,
    ) -> LockSlotHolder {
        LockSlotHolder {
            node: self.node.clone(),
            name: self.name.clone(),
            nonce: state.nonce.clone(),
            since: clock::wall_clock_now(),
            reason,
            release: release.map(String::from),
            boot_id: state.boot_id.0.clone(),
            expected_secs: settings.lock.expected.as_secs(),
            overdue: false,
        }
    }

    fn start_acquiring_lock_slot(
        &mut self,
        id: EffectId,
        context: EffectContext,
        claim: LockSlotHolder,
    ) {
        if let Some(old) = self.acquire_task.take() {
            old.abort();
        }
        let inputs = self.inputs.clone();
        self.acquire_task = Some(tokio::spawn(async move {
            let report_view = |view: Result<_, LockStoreError>| {
                let view = view.map_err(|error| format_error_chain(&error));
                let _ = inputs.send(DriverInput::Event(Event::Queue(view)));
            };
            let groups = context.lock_groups_to_queue_in(&report_view).await;
            let outcome = match context.store.acquire_slots(&groups, &claim, report_view).await {
                Ok(_token) => {
                    // The job is chosen next, so it should leave out what was denied, frozen or
                    // withdrawn in the last minute.
                    if let Some(reader) = context.group_reader.clone()
                        && let Ok(Ok(read)) =
                            tokio::time::timeout(SETTINGS_READ_TIMEOUT, reader.read_or_go_on())
                                .await
                    {
                        report_view(Ok(read.views));
                    }
                    EffectOutcome::SlotGranted
                }
                Err(error) => EffectOutcome::Failed(format_error_chain(&error)),
            };
            let _ = inputs.send(DriverInput::Event(Event::Done { id, outcome }));
        }));
    }

    /// Runs `work` in a task and sends its outcome to the driver. Aborts any earlier task for the
    /// same kind of effect, whose outcome is no longer needed.
    fn spawn_effect_task(&mut self, effect_name: &'static str, id: EffectId, work: EffectWork) {
        let sender = self.inputs.clone();
        let task = tokio::spawn(async move {
            let outcome = work
                .await
                .unwrap_or_else(|error| EffectOutcome::Failed(format_error_chain(&error)));
            let _ = sender.send(DriverInput::Event(Event::Done { id, outcome }));
        });
        if let Some(old) = self.running.insert(effect_name, task.abort_handle()) {
            old.abort();
        }
    }
}

async fn record_workloads(mut context: EffectContext, mends_failure: bool) -> EffectResult {
    let executor = context.executor_proxy().await?;
    call_with_timeout(HEALTH_CHECK_TIMEOUT, executor.record_workloads()).await?;
    if mends_failure {
        call_with_timeout(QUICK_EXECUTOR_CALL_TIMEOUT, executor.expect_failed_services()).await?;
    }
    // A drain can take minutes, in which a machine of another group may have failed.
    context.hand_quarantine_to_executor().await?;
    Ok(EffectOutcome::Recorded)
}

/// Restores the recorded workloads. Services that still use replaced files or are `retried` are restarted
/// first, so that the restore can start any that fail to come back.
async fn restore_workloads(
    context: EffectContext,
    plan: Option<PlanId>,
    retried: Vec<String>,
) -> EffectResult {
    // A rollback or a repair must not wait for a job, which may hang because of the failure.
    if context.config_test_scope != ConfigTestScope::Exempt {
        context.wait_for_endangered_jobs().await;
    }
    let restore = Box::pin(restart_and_restore(&context, plan, retried));
    context.run_with_slow_service_watch(restore).await
}

async fn restart_and_restore(
    context: &EffectContext,
    plan: Option<PlanId>,
    retried: Vec<String>,
) -> EffectResult {
    let executor = context.executor_proxy().await?;
    if let Some(plan) = plan {
        let call = executor.restart_stale_services(plan.as_str());
        let stale =
            none_if_unknown_method(query_with_timeout(SERVICE_RESTART_TIMEOUT, call).await)?;
        context.send_stale_process_report(stale);
    }
    if !retried.is_empty() {
        let call = executor.restart_services(retried.iter().map(String::as_str).collect());
        call_with_timeout(SERVICE_RESTART_TIMEOUT, call).await?;
    }
    // The timeout covers starting units and containers, and waiting for the containers to become
    // healthy.
    let grace = context.settings.verify.grace;
    let limit = grace + Duration::from_secs(3600);
    let restored = query_with_timeout(limit, executor.restore_workloads(grace.as_secs())).await?;
    // A post-boot hook that fails stays pending, and the node counts as unhealthy until it
    // succeeds.
    context.run_hooks(HookPoint::PostBoot).await?;
    Ok(EffectOutcome::Restored(restored))
}

/// Checks the node's health. `accept_rollback` means that the update failed on this node, so a
/// rollback to the previous versions also passes. `in_failed_phase` means that the update failed
/// and no rollback is in progress.
async fn verify_health(
    context: EffectContext,
    plan: Option<PlanId>,
    accept_rollback: bool,
    in_failed_phase: bool,
) -> EffectResult {
    if in_failed_phase {
        context.run_failure_hooks().await;
    }
    let plan = plan.as_ref().map_or("", PlanId::as_str);
    let executor = context.executor_proxy().await?;
    if !in_failed_phase {
        // Try again to start the workloads that were still down at the last health check. The
        // result is ignored: the check below finds anything that stays down, and an executor from
        // before an upgrade lacks the method.
        let _ = call_with_timeout(HEALTH_CHECK_TIMEOUT, executor.retry_workload_restore()).await;
    }
    let call = executor.verify_health_and_versions(plan, accept_rollback);
    let mut report = query_with_timeout(HEALTH_CHECK_TIMEOUT, call).await?;
    report.failing.extend(context.run_hooks(HookPoint::PostBoot).await?);
    Ok(EffectOutcome::Verified(report))
}

async fn confirm_update(
    context: EffectContext,
    plan: Option<PlanId>,
    proven: Vec<NamedVersion>,
) -> EffectResult {
    let plan = plan.as_ref().map_or("", PlanId::as_str);
    let executor = context.executor_proxy().await?;
    call_with_timeout(QUICK_EXECUTOR_CALL_TIMEOUT, executor.confirm_update(plan)).await?;
    turn::confirm_versions(&context, proven).await;
    context.look_at_services().await;
    context.send_installed_packages().await;
    crate::review::send_review(&context.bus, &context.inputs).await;
    context.publish_canary_versions_or_log(LastUpdateResult::Good).await;
    Ok(EffectOutcome::Confirmed)
}
