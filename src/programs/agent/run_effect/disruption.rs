//! The effects that take the node out of service and back: checking for blockers, draining,
//! rebooting and undraining.

use std::{path::Path, time::Duration};

use lockkeeper_api::{
    Json,
    error::is_unknown_method,
    executor::{ExecutorProxy, RebootReport, Refusal},
};
use lockkeeper_config::settings::{BatteryPolicy, BlockerSettings, LoggedInUsersPolicy};
use lockkeeper_core::{
    cycle::{
        blocker::{self, BlockerProbeResult, CycleBlockerKind},
        config_test::ConfigTestScope,
        event::EffectOutcome,
        gate,
        hook::HookPoint,
        state::{Job, JobPurpose, State},
    },
    error::format_error_chain,
    health::Evidence,
    packages::{plan::PlanId, unfinished::BrokenPackagePolicy},
};
use lockkeeper_fleet::quorum::EtcdLeadershipHandover;
use lockkeeper_host::{clock, command::FETCH_UNIT_PATTERN, node, power};
use lockkeeper_lock::{
    LockStore, LockStoreError, application::Application, etcd::recovery::recovery_halt_reason,
};
use lockkeeper_systemd::Systemd;
use lockkeeper_workloads::remote_commands::Callers;
use tracing::{info, warn};

use super::{
    channel,
    context::{
        APPLY_AT_BOOT_TIMEOUT, EffectContext, EffectResult, ensure_lock_slot_held,
        ensure_node_record_published,
    },
    error::EffectError,
    turn,
};
use crate::{
    alerts,
    executor_calls::{
        ExecutorCallError, QUICK_EXECUTOR_CALL_TIMEOUT, call_with_timeout, none_if_unknown_method,
        query_with_timeout, quick_query,
    },
    quarantine::STORE_TIMEOUT,
    rollback,
    shared_settings::GroupReading,
};

/// How long before the disruption logged-in users get their last warning.
const FINAL_USER_WARNING_PERIOD: Duration = Duration::from_secs(10);

/// The job, and the parts of the state that decide which blockers count.
pub(super) struct BlockerCheck {
    job: Option<Job>,
    broken: BrokenPackagePolicy,
    application: Application,
}

impl BlockerCheck {
    pub(super) fn new(context: &EffectContext, state: &State) -> Self {
        let job = state.phase.job().cloned();
        let repairs = job.as_ref().is_some_and(|job| gate::needs_package_repair_step(state, job));
        Self {
            job,
            broken: if repairs { BrokenPackagePolicy::Repair } else { BrokenPackagePolicy::Block },
            application: turn::build_application(context, state),
        }
    }
}

/// Whether an administrator or the update cycle requested a reboot.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum RebootCause {
    /// An administrator requested the reboot.
    Admin,
    /// The update cycle needs the reboot.
    Cycle,
    /// The machine has to leave a failed kernel, which may be why a hook or a configuration test fails.
    FailedKernel,
}

/// Checks for blockers before the node queues for a slot.
pub(super) async fn check_blockers_before_queueing(
    mut context: EffectContext,
    check: BlockerCheck,
) -> EffectResult {
    // This only saves a turn in the queue: the quarantine is read again with the slot held.
    let _ = tokio::time::timeout(STORE_TIMEOUT, context.read_quarantine()).await;
    let objection = turn::ask_before_queueing(&context, check.application.clone()).await;
    find_blockers(&context, &check, objection).await
}

/// Checks for blockers again once the slot is held. Downloads are cancelled only if nothing else
/// blocks the cycle.
pub(super) async fn check_blockers_holding_lock(
    mut context: EffectContext,
    check: BlockerCheck,
) -> EffectResult {
    let mut outcome = find_blockers(&context, &check, None).await?;
    if let (EffectOutcome::Probed { inhibitors, quorum, blockers }, Some(job)) =
        (&mut outcome, &check.job)
        && gate::check_inhibitors_and_quorum(inhibitors, quorum).is_ok()
        && blocker::ensure_job_not_blocked(job, blockers).is_ok()
    {
        if let Some(objection) = turn::ask_holding_slot(&context, check.application.clone()).await?
        {
            blockers.push(objection);
            return Ok(outcome);
        }
        blockers.push(BlockerProbeResult::new(
            CycleBlockerKind::Work,
            cancel_downloads(&context).await?,
        ));
        if let Some(reader) = context.group_reader.clone() {
            let GroupReading { views, failure } = reader.read_or_go_on().await?;
            failure.map_or(Ok(()), |why| Err(EffectError::SettingsNotStored(why)))?;
            if let Some(why) = recovery_halt_reason(&views) {
                return Err(LockStoreError::Unreachable { message: why.to_owned() }.into());
            }
        }
        if let Some(why) = Box::pin(channel::find_withdrawal(&context, job)).await? {
            let evidence = Evidence::Yes { reasons: vec![why] };
            blockers.push(BlockerProbeResult::new(CycleBlockerKind::Plan, evidence));
        }
        // Check the plan again: a download that has just finished may have replaced it.
        blockers.push(check_executor_refusal(&context, job).await);
        context.read_quarantine().await?;
    }
    Ok(outcome)
}

/// Cancels the executor's downloads. Returns *yes* if a download is still running.
async fn cancel_downloads(context: &EffectContext) -> Result<Evidence, EffectError> {
    let executor = context.executor_proxy().await?;
    match tokio::time::timeout(QUICK_EXECUTOR_CALL_TIMEOUT, executor.cancel_downloads()).await {
        Ok(Ok(())) => Ok(Evidence::No),
        // An executor from before an upgrade cannot cancel, so the cycle waits.
        Ok(Err(error)) if is_unknown_method(&error) => Ok(Systemd::new(context.bus.clone())
            .check_busy_units(&[FETCH_UNIT_PATTERN.to_owned()])
            .await),
        Ok(Err(error)) => Err(EffectError::DownloadsNotCancelled(ExecutorCallError::Reply(error))),
        Err(_) => {
            let reason = "staging was cancelled, and has not stopped yet".to_owned();
            Ok(Evidence::Yes { reasons: vec![reason] })
        }
    }
}

/// Collects everything that forbids disrupting the node now, and runs the pre-lock hooks.
async fn find_blockers(
    context: &EffectContext,
    check: &BlockerCheck,
    of_fleet: Option<BlockerProbeResult>,
) -> EffectResult {
    let (job, settings) = (check.job.as_ref(), &context.settings);
    let systemd = Systemd::new(context.bus.clone());
    let inhibitors = systemd.check_inhibitors().await;
    let callers = context.find_callers().await?;
    let mut blockers = check_configured_blockers(&systemd, &settings.blockers, &callers).await;
    blockers.extend(match context.scan_unfinished_packages().await {
        Ok(unfinished) => unfinished.blockers(check.broken).to_vec(),
        Err(error) => {
            vec![BlockerProbeResult::new(
                CycleBlockerKind::PackagesAtWork,
                Evidence::Unknown { why: format_error_chain(&error) },
            )]
        }
    });
    let executor = context.executor_proxy().await?;
    blockers.push(query_blocker(CycleBlockerKind::Work, executor.running_jobs()).await);
    let uptime = clock::time_since_boot();
    // Maintenance windows and freezes need a synchronised clock.
    let is_scheduled = !settings.windows.is_empty() || !settings.freezes.is_empty();
    if is_scheduled && uptime < blocker::CLOCK_SYNC_TIMEOUT {
        blockers.push(BlockerProbeResult::for_clock_sync(
            uptime,
            systemd.is_clock_synchronised().await.unwrap_or(false),
        ));
    }
    if let Some(job) = job {
        blockers.push(check_executor_refusal(context, job).await);
    }
    blockers.push(query_blocker(CycleBlockerKind::Checks, executor.unrunnable_checks()).await);
    blockers.extend(of_fleet);
    let is_unblocked =
        job.is_none_or(|job| blocker::ensure_job_not_blocked(job, &blockers).is_ok());
    // Run the pre-lock hooks last, and only if nothing else blocks the cycle, because they may do
    // real work.
    if inhibitors == Evidence::No
        && is_unblocked
        && let Some(why) = context.run_hooks(HookPoint::PreLock).await?
    {
        return Ok(EffectOutcome::HookFailed(why));
    }
    let quorum = match node::node_ip_addresses() {
        Ok(addresses) => context.store.quorum_risk(&addresses).await,
        Err(error) => Evidence::Unknown { why: format_error_chain(&error) },
    };
    Ok(EffectOutcome::Probed { inhibitors, quorum, blockers })
}

/// Asks the executor whether it would refuse the job's plan, rollback or reboot, so that the node
/// is not drained for nothing.
async fn check_executor_refusal(context: &EffectContext, job: &Job) -> BlockerProbeResult {
    let kind = match job {
        Job { purpose: JobPurpose::Rollback, .. } => CycleBlockerKind::Rollback,
        // Nothing that forbids a reboot forbids this.
        _ if job.is_contained() => {
            return BlockerProbeResult::new(CycleBlockerKind::Plan, Evidence::No);
        }
        Job { plan: Some(_), .. } => CycleBlockerKind::Plan,
        Job { .. } => CycleBlockerKind::Trial,
    };
    let plan = job.plan.as_ref().map_or("", PlanId::as_str);
    let query = async {
        if job.is_rollback() {
            let preview =
                rollback::fetch_rollback_preview(&context.bus, None, (plan, None)).await?;
            return Ok(
                rollback::find_rollback_refusal(&preview, plan).map(|why| Refusal::other(&why))
            );
        }
        let executor = context.executor_proxy().await?;
        let refusal = query_plan_or_reboot_refusal(&executor, plan).await?;
        if refusal.is_none() && !plan.is_empty() {
            return find_config_test_refusal(context, &executor).await;
        }
        Ok(refusal)
    };
    let (kind, evidence) = match query.await {
        Ok(None) => (kind, Evidence::No),
        Ok(Some(Refusal { kind: Some(CycleBlockerKind::ConfigTest), .. }))
            if context.config_test_scope == ConfigTestScope::Exempt =>
        {
            (CycleBlockerKind::ConfigTest, Evidence::No)
        }
        // With a kind of its own, the plan stays staged, and can start as soon as the cause is gone.
        Ok(Some(refusal)) => {
            (refusal.kind.unwrap_or(kind), Evidence::Yes { reasons: vec![refusal.reason] })
        }
        Err(error) => (kind, Evidence::Unknown { why: format_error_chain(&error) }),
    };
    BlockerProbeResult::new(kind, evidence)
}

/// Returns the executor's reason against `plan`, or against a reboot if `plan` is empty.
async fn query_plan_or_reboot_refusal(
    executor: &ExecutorProxy<'_>,
    plan: &str,
) -> Result<Option<Refusal>, ExecutorCallError> {
    if let Some(refusal) = none_if_unknown_method(quick_query(executor.find_refusal(plan)).await)? {
        return Ok(refusal);
    }
    Ok(quick_query(executor.describe_refusal(plan)).await?.map(|reason| Refusal::other(&reason)))
}

/// Returns the failing configuration tests that forbid the job's reboot, if it is to reboot.
async fn find_config_test_refusal(
    context: &EffectContext,
    executor: &ExecutorProxy<'_>,
) -> Result<Option<Refusal>, ExecutorCallError> {
    if context.config_test_scope != ConfigTestScope::Reboot {
        return Ok(None);
    }
    // An executor from before an upgrade names no kind.
    let refusal = query_plan_or_reboot_refusal(executor, "").await?;
    Ok(refusal
        .filter(|refusal| refusal.kind.is_none_or(|kind| kind == CycleBlockerKind::ConfigTest)))
}

/// Makes a blocker of the reasons that the executor returns for `call`. An executor from before an
/// upgrade may lack the method, which counts as no reasons.
async fn query_blocker(
    kind: CycleBlockerKind,
    call: impl Future<Output = zbus::Result<Json<Vec<String>>>>,
) -> BlockerProbeResult {
    let evidence = match none_if_unknown_method(quick_query(call).await) {
        Ok(Some(reasons)) if !reasons.is_empty() => Evidence::Yes { reasons },
        Ok(_) => Evidence::No,
        Err(error) => Evidence::Unknown { why: format_error_chain(&error) },
    };
    BlockerProbeResult::new(kind, evidence)
}

/// Evaluates the conditions configured in `[blockers]`.
async fn check_configured_blockers(
    systemd: &Systemd,
    config: &BlockerSettings,
    callers: &Callers,
) -> Vec<BlockerProbeResult> {
    let mut blockers = Vec::new();
    let mut add = |kind, evidence| blockers.push(BlockerProbeResult::new(kind, evidence));
    add(CycleBlockerKind::Units, systemd.check_busy_units(&config.units).await);
    if !callers.remote_commands.is_empty() {
        add(CycleBlockerKind::Work, Evidence::Yes { reasons: callers.remote_commands.clone() });
    }
    if config.users == LoggedInUsersPolicy::Wait {
        add(CycleBlockerKind::Users, systemd.check_logged_in_users(&callers.waiting_units).await);
    }
    if config.battery == BatteryPolicy::Wait {
        add(
            CycleBlockerKind::Power,
            power::on_battery_evidence(Path::new(power::POWER_SUPPLY_DIR)),
        );
    }
    if let Some(alerts) = &config.alerts {
        add(CycleBlockerKind::Alerts, alerts::check_firing_alerts(alerts).await);
    }
    blockers
}

/// Takes the node out of service.
pub(super) async fn drain_node(context: EffectContext) -> EffectResult {
    let (config, wait) = (&context.settings.blockers, context.settings.drain.wait);
    ensure_node_record_published(&context.publisher).await?;
    ensure_lock_slot_held(&context).await?;
    hand_over_etcd_leadership(&context.store).await;
    // Warn logged-in users while waiting for load balancers to notice the drain.
    let warning = async {
        if config.users == LoggedInUsersPolicy::Warn {
            warn_users(&context, config.notice).await
        } else {
            Ok(())
        }
    };
    let ((), warned) = tokio::join!(tokio::time::sleep(wait), warning);
    warned?;
    Ok(match context.run_hooks(HookPoint::PreApply).await? {
        Some(why) => EffectOutcome::HookFailed(why),
        None => EffectOutcome::Drained,
    })
}

/// Returns the node to service by running the in-service hooks. Does nothing if the node was not
/// drained.
pub(super) async fn undrain_node(context: EffectContext) -> EffectResult {
    match context.run_hooks(HookPoint::InService).await? {
        Some(why) => Err(EffectError::HookRefused(why.into())),
        None => Ok(EffectOutcome::Undrained),
    }
}

/// Warns logged-in users repeatedly until `notice` has passed. Returns as soon as no user is logged
/// in.
async fn warn_users(context: &EffectContext, notice: Duration) -> Result<(), EffectError> {
    let systemd = Systemd::new(context.bus.clone());
    let mut left = notice;
    while !left.is_zero() {
        match systemd.check_logged_in_users(&context.find_callers().await?.waiting_units).await {
            Evidence::No => return Ok(()),
            Evidence::Yes { .. } => {}
            // Users may not receive the warning, but they still get the full notice period.
            Evidence::Unknown { why } => warn!("cannot determine who is logged in: {why}"),
        }
        let executor = context.executor_proxy().await?;
        call_with_timeout(
            QUICK_EXECUTOR_CALL_TIMEOUT,
            executor.warn_logged_in_users(left.as_secs()),
        )
        .await?;
        let pause = if left > FINAL_USER_WARNING_PERIOD {
            left.div_f32(2.0).max(FINAL_USER_WARNING_PERIOD)
        } else {
            left
        };
        tokio::time::sleep(pause).await;
        left = left.saturating_sub(pause);
    }
    Ok(())
}

/// Transfers etcd's leadership to another machine. A failure is only logged, because etcd elects a
/// new leader anyway when this machine goes down.
async fn hand_over_etcd_leadership(store: &LockStore) {
    let handover = match node::node_ip_addresses() {
        Ok(addresses) => {
            store.transfer_etcd_leadership(&addresses).await.map_err(|why| why.to_string())
        }
        Err(error) => Err(format_error_chain(&error)),
    };
    match handover {
        Err(why) => warn!("cannot hand over etcd's leadership: {why}"),
        Ok(EtcdLeadershipHandover { new_leader: handed_to, warning }) => {
            if let Some(name) = handed_to {
                info!("etcd's leadership was handed to member {name}");
            }
            if let Some(text) = warning {
                warn!("{text}");
            }
        }
    }
}

/// Returns an outcome that postpones the effect if workloads are still starting, because they must
/// not be interrupted. An executor from before an upgrade may lack the method, which counts as
/// none.
pub(super) async fn postpone_if_workloads_starting(
    executor: &ExecutorProxy<'_>,
) -> Result<Option<EffectOutcome>, EffectError> {
    let starting = match quick_query(executor.still_starting_workloads()).await {
        Err(ExecutorCallError::Timeout(_)) => return Err(EffectError::StartingWorkloadsUnknown),
        starting => none_if_unknown_method(starting)?.unwrap_or_default(),
    };
    Ok((!starting.is_empty()).then_some(EffectOutcome::StillStarting(starting)))
}

/// Runs the pre-reboot hooks and asks the executor to reboot. `plan_to_install` is set if the next
/// boot is to install a plan.
pub(super) async fn run_hooks_and_reboot(
    context: EffectContext,
    boot: String,
    plan_to_install: Option<PlanId>,
    cause: RebootCause,
) -> EffectResult {
    let executor = context.executor_proxy().await?;
    if let Some(outcome) = postpone_if_workloads_starting(&executor).await? {
        return Ok(outcome);
    }
    if cause != RebootCause::FailedKernel
        && let Some(why) = find_config_test_refusal(&context, &executor).await?
    {
        return Ok(EffectOutcome::RebootRefused(why.reason.into(), why.kind));
    }
    if cause != RebootCause::FailedKernel && context.wait_for_commands_and_jobs().await {
        // The state machine checks the window again, and repeats this effect.
        return Ok(EffectOutcome::StillStarting(Vec::new()));
    }
    if let Some(why) = context.run_hooks(HookPoint::PreReboot).await? {
        if cause != RebootCause::FailedKernel {
            return Ok(EffectOutcome::HookFailed(why));
        }
        warn!("rebooting despite a failed hook, to leave the failed kernel: {why}");
    }
    if let Err(error) = ensure_lock_slot_held(&context).await {
        return Ok(EffectOutcome::RebootRefused(format_error_chain(&error).into(), None));
    }
    let report = match &plan_to_install {
        None => quick_query(executor.request_reboot(&boot, cause != RebootCause::Cycle)).await?,
        Some(plan) => {
            let call = executor.install_plan_at_boot(plan.as_str(), &boot);
            query_with_timeout(APPLY_AT_BOOT_TIMEOUT, call).await?
        }
    };
    match report {
        RebootReport::NotReady { reason } => Ok(EffectOutcome::ApplyRefused(reason)),
        RebootReport::Accepted => Ok(EffectOutcome::RebootAccepted),
        RebootReport::Refused(Refusal { reason, kind }) => {
            Ok(EffectOutcome::RebootRefused(reason.into(), kind))
        }
        RebootReport::AlreadyHappened => Err(EffectError::BootIdMismatch),
    }
}
