//! Decides whether the node has pending work, and whether a cycle may start, stay queued or reboot
//! now. Every refusal comes with a verdict that explains it.

use super::{
    deferral::{self, describe_next_window_start, pending_reboot_reasons},
    policy::{Mode, Policy, RebootSchedule},
    request::{RequestOutcome, RequestStatus},
    rollback::RollbackRequest,
    state::{FailureCause, Job, JobPurpose, Phase, State},
    verdict::{Verdict, VerdictCode},
};
use crate::{
    change::Change,
    health::Evidence,
    packages::{
        kernel_name::is_kernel_package,
        named::NamedPackages,
        old_code::{self, OldCode},
        plan::{Plan, PlanId},
    },
    reason::Reason,
    reboot::reason::RebootReason,
    time::Now,
    window::{MaintenanceWindowStatus, WindowWaitReason},
};

const REPAIR_REASON: &str = "packages that are not completely installed";

/// Returns whether `job` has begun only to complete half-installed packages.
#[must_use]
pub fn is_only_repair(job: &Job) -> bool {
    job.reason == REPAIR_REASON
}

/// Returns the job for the next cycle, or `None` if the node has no pending work.
#[must_use]
pub fn pending_job(state: &State, policy: &Policy) -> Option<Job> {
    if let Some(command) = &state.command {
        let (purpose, reason) =
            (JobPurpose::Command(command.caller.clone()), command.reason.clone());
        return Some(Job { purpose, reason, immediate: true, ..Job::default() });
    }
    let request = deferral::active_request(state);
    let rehearsal = request.is_some_and(|request| request.rehearsal);
    if let Some(rollback) = pending_rollback(state).filter(|_| !rehearsal) {
        let own = rollback.change.as_deref().map_or_default(Job::for_change);
        return Some(Job {
            purpose: JobPurpose::Rollback,
            plan: Some(rollback.plan.clone()),
            reason: rollback.reason.clone(),
            always_reboot: request.is_some() && !own.is_contained(),
            immediate: rollback.now || request.is_some_and(|request| request.now),
            converts: None,
            ..own
        });
    }
    let plan = state
        .staged
        .as_ref()
        .filter(|staged| staged.choice == policy.selection_rules_id)
        .map(|staged| &staged.plan)
        .filter(|plan| !state.denied.contains_key(&plan.id) && !is_staged_plan_quarantined(state));
    let plan = plan.filter(|_| deferral::deferred_plan(state, policy).is_none());
    let plan = plan.filter(|_| !is_staged_plan_held(state));
    let pending = pending_reboot_reasons(state)
        .filter(|_| state.reboot_deferral.is_none() || request.is_some());
    let repairs = state.repairs.is_repair_due();
    // An installation during boot needs intact packages, so a pending repair goes first. Other
    // updates do the repair themselves.
    let plan = plan.filter(|plan| !(repairs && (policy.at_boot || plan.image.is_some())));
    let plan = plan.filter(|_| !rehearsal);
    if request.is_none() && plan.is_none() && pending.is_none() && !repairs {
        return pending_contained_job(state, policy);
    }
    let mut reasons = Vec::new();
    if repairs {
        reasons.push(REPAIR_REASON.to_owned());
    }
    if let Some(plan) = plan {
        reasons.push(plan.summary());
    }
    reasons.extend(pending.into_iter().flatten().cloned());
    if rehearsal {
        reasons.push("a reboot rehearsal".to_owned());
    } else if request.is_some() || state.immediate_apply_since.is_some() {
        reasons.push("asked by an admin".to_owned());
    }
    let image = plan.is_some_and(|plan| plan.image.is_some());
    Some(Job {
        purpose: if rehearsal { JobPurpose::Rehearsal } else { JobPurpose::Update },
        kind: plan.map_or_default(Plan::kind),
        plan: plan.map(|plan| plan.id.clone()),
        reason: reasons.join(", "),
        always_reboot: request.is_some(),
        must_reboot: policy.may_defer_reboots()
            && (request.is_some()
                || plan.is_some_and(|plan| deferral::is_installed_with_reboot(plan, policy))),
        immediate: state.immediate_apply_since.is_some()
            || request.is_some_and(|request| request.now),
        at_boot: image || (plan.is_some() && policy.at_boot),
        converts: plan.and_then(|plan| plan.converts.first()).map(ToString::to_string),
        ..Job::default()
    })
}

/// Returns the job of a cycle that has only contained changes to install.
fn pending_contained_job(state: &State, policy: &Policy) -> Option<Job> {
    let immediate = state.immediate_apply_since.is_some();
    let change = state.contained_changes().find(|change| {
        immediate
            || policy.starts_cycle(change.kind)
            || state.late_failure.as_ref().is_some_and(|open| open.failure.is_mended_by(change))
    })?;
    state.named_packages().is_empty().then(|| Job { immediate, ..Job::for_change(change) })
}

/// Returns whether `rebootctl apply` has anything to do.
pub(crate) fn has_work_to_apply(state: &State, policy: &Policy) -> bool {
    let applying = State { immediate_apply_since: Some(state.entered.wall), ..state.clone() };
    pending_job(&applying, policy).is_some() || state.contained_changes().next().is_some()
}

/// Returns whether the staged plan has a version that is quarantined.
pub(crate) fn is_staged_plan_quarantined(state: &State) -> bool {
    state.staged.as_ref().is_some_and(|staged| {
        !state.quarantine.is_empty()
            && state.quarantine.refusal(&Change::from(&staged.plan)).is_some()
    })
}

/// Returns whether the staged plan waits for the end of a late failure.
pub(crate) fn is_staged_plan_held(state: &State) -> bool {
    let staged = state.staged.as_ref().filter(|_| state.late_failure.is_some());
    staged.is_some_and(|staged| state.is_held(&Change::from(&staged.plan)))
}

/// Returns whether the current job rolls back a late failure, or installs its successor.
#[must_use]
pub fn mends_late_failure(state: &State) -> bool {
    state.late_failure.as_ref().zip(state.phase.job()).is_some_and(|(open, job)| {
        job.plan == open.failure.entry.plan
            || state.change_of(job).is_some_and(|change| open.failure.is_mended_by(&change))
    })
}

/// Returns whether a late failure, or its end, has made `job` obsolete since it was chosen.
pub(crate) fn is_job_overtaken(state: &State, job: &Job) -> bool {
    if job.is_rollback() {
        let is_due = state.late_failure.as_ref().is_some_and(|open| open.failure.may_roll_back);
        return !is_due && state.rollback.as_ref().is_some_and(|request| request.automatic);
    }
    job.recovers_from.is_none()
        && state.late_failure.is_some()
        && state.change_of(job).is_some_and(|change| state.is_held(&change))
}

/// Returns whether `job` would install a quarantined version.
pub(crate) fn is_job_quarantined(state: &State, job: &Job) -> bool {
    !job.is_rollback()
        && !state.quarantine.is_empty()
        && state.change_of(job).is_some_and(|change| state.quarantine.refusal(&change).is_some())
}

/// Returns why denials cannot be lifted now, if they cannot: a rollback relies on them.
#[must_use]
pub fn allow_refusal(state: &State) -> Option<&'static str> {
    let is_in_cycle = state.phase.job_holding_slot().is_some();
    (is_in_cycle && !matches!(state.phase, Phase::Failed { .. }))
        .then_some("a cycle is under way: run `rebootctl allow` again when it has ended")
}

/// Returns why no rollback can be requested in this phase, if none can.
#[must_use]
pub fn rollback_refusal(state: &State) -> Option<&'static str> {
    match &state.phase {
        _ if failed_plan_to_roll_back(state).is_some() => None,
        Phase::Failed { job, cause: FailureCause::Health, .. } if job.plan.is_none() => Some(
            "this machine has failed in a cycle that installed nothing: to roll back an earlier update, run `rebootctl accept` first",
        ),
        Phase::Failed { .. } => {
            Some("this machine has failed, and has no update to roll back: see `rebootctl explain`")
        }
        phase => phase.job_holding_slot().map(|_| "a cycle is under way: see `rebootctl explain`"),
    }
}

/// Returns the plan of a failed machine that has not been rolled back completely, if an
/// administrator can have that tried now.
#[must_use]
pub fn failed_plan_to_roll_back(state: &State) -> Option<&PlanId> {
    let Phase::Failed { job, cause, .. } = &state.phase else { return None };
    job.plan.as_ref().filter(|_| !job.is_rolled_back() && *cause != FailureCause::Reboot)
}

/// Returns whether an administrator's request still waits for a cycle.
#[must_use]
pub fn has_pending_request(state: &State) -> bool {
    state.request.is_some()
        || state.immediate_apply_since.is_some()
        || state.install_request.is_some()
        || pending_rollback(state).is_some()
}

/// Returns the status of the latest request, if there has been one. A failed machine and an aborted
/// cycle count as outcomes, although a repair or a retry may yet fulfil the request.
#[must_use]
pub fn request_status(state: &State, policy: &Policy) -> Option<RequestStatus> {
    let tracked = state.tracked_request.as_ref()?;
    let delay = state.hold_off.as_ref().filter(|_| state.aborted_cycles > 0);
    let (outcome, reason) = match (&state.phase, delay) {
        _ if tracked.has_ended => (tracked.outcome, tracked.reason.clone()),
        (Phase::Steady, Some(delay)) => (
            tracked.outcome.max(Some(RequestOutcome::Aborted)),
            delay.why.text.clone().and("; it will be tried again, unless you cancel it"),
        ),
        _ => outcome_so_far(state, policy),
    };
    let NamedPackages { unmatched, versions, .. } = tracked.named.clone().unwrap_or_default();
    Some(RequestStatus {
        outcome,
        reason,
        order: tracked.order,
        expires: state.current_order().map(|order| order.expires),
        changed: tracked.changed,
        unconfigured: tracked.unconfigured.clone(),
        unmatched,
        versions,
    })
}

/// Returns the status of the cycle that holds a slot, whoever has begun it. That of `rebootctl run` does not
/// count, because its command may be the one that asks.
#[must_use]
pub fn cycle_status(state: &State, policy: &Policy) -> Option<RequestStatus> {
    state.phase.job_holding_slot().filter(|job| job.run_command_caller().is_none())?;
    let (outcome, reason) = outcome_so_far(state, policy);
    Some(RequestStatus { outcome, reason, ..RequestStatus::default() })
}

/// A cycle that is still under way has an outcome only if it has failed, and waits for a person.
fn outcome_so_far(state: &State, policy: &Policy) -> (Option<RequestOutcome>, Reason) {
    match &state.phase {
        Phase::Failed { reason, halted: true, .. } if !will_roll_back(state, policy) => {
            (Some(RequestOutcome::Failed), reason.clone())
        }
        _ => (None, Reason::default()),
    }
}

/// Returns the packages that wait for a restart or a reboot, or `None` if that is unknown. A fix in
/// any other installed package is complete.
#[must_use]
pub fn packages_with_old_code(state: &State) -> Option<OldCode> {
    let mut found =
        old_code::of_reboot_reasons(pending_reboot_reasons(state).map_or(&[], Vec::as_slice));
    found.extend(state.old_code.clone()?);
    Some(found)
}

/// Returns the packages with old code that no reason for the pending reboot accounts for.
#[must_use]
pub fn old_code_beside_reboot(state: &State) -> OldCode {
    let mut found = state.old_code.clone().unwrap_or_default();
    for reason in pending_reboot_reasons(state).into_iter().flatten() {
        found.retain(|package, why| match RebootReason::parse(reason) {
            RebootReason::Package(name) if name == package.as_str() => false,
            RebootReason::Service(unit) => why.split(' ').next() != Some(unit),
            other => !(other.is_about_kernel() && is_kernel_package(package)),
        });
    }
    found
}

/// Returns whether the machine has failed, and its next step is to go back by itself.
#[must_use]
pub fn will_roll_back(state: &State, policy: &Policy) -> bool {
    matches!(&state.phase, Phase::Failed { job, cause, .. }
        if can_roll_back(policy, job, *cause) || job.must_leave_kernel(&state.boot_id))
}

/// Returns the requested rollback, unless the executor has refused it.
#[must_use]
pub fn pending_rollback(state: &State) -> Option<&RollbackRequest> {
    state.rollback.as_ref().filter(|request| request.is_pending())
}

/// Returns a job that installs a different plan, which may fix the machine after the job `failed`.
#[must_use]
pub fn recovery_job(state: &State, policy: &Policy, failed: &Job) -> Option<Job> {
    pending_job(state, policy).filter(|next| {
        next.system_plan().is_some() && next.plan != failed.plan && !next.is_rollback()
    })
}

/// Returns whether the last snapshot of the lock store shows none of this machine's groups as
/// halted. False without a snapshot.
#[must_use]
pub fn is_no_group_halted(state: &State) -> bool {
    let views = state.store.view.as_ref();
    views.is_some_and(|views| views.values().all(|view| view.slots.halt.is_none()))
}

/// Returns whether a halt for the failure of `job` ends once the machine is back in service.
pub(crate) fn is_halt_temporary(job: &Job, policy: &Policy) -> bool {
    match (job.blame(), job.first_failure()) {
        // Its caller would go on to the next machine.
        _ if job.run_command_caller().is_some() => false,
        _ if job.is_rollback() => policy.continues_after_rollback,
        (Some(blame), _) => blame.is_contained,
        // Otherwise, nothing keeps the other machines from what has failed here.
        (None, undone) => job.plan.is_none() && undone.is_none(),
    }
}

/// Returns whether the machine ends its own halt before it releases its slot.
#[must_use]
pub fn ends_own_halt(state: &State, policy: &Policy) -> bool {
    matches!(&state.phase, Phase::Releasing { job, .. } if job.has_sent_halt() && is_halt_temporary(job, policy))
}

/// Checks whether a cycle for `job` may start now. The error is the verdict that forbids it.
pub fn may_begin_cycle(state: &State, policy: &Policy, now: Now, job: &Job) -> Result<(), Verdict> {
    may_stay_queued(state, policy, now, job)?;
    match maintenance_window_status(state, policy, now, job) {
        Some(MaintenanceWindowStatus::OpenButWaiting {
            why: WindowWaitReason::Spread,
            next,
            ..
        }) => Err(Verdict::new(
            VerdictCode::Spread,
            format!(
                "the window is open, but starts are staggered (schedule.spread): this machine may start {}",
                describe_next_window_start(next)
            ),
        )),
        _ => Ok(()),
    }
}

/// Checks whether `job` may stay in the queue. Unlike [`may_begin_cycle`], this ignores the
/// staggered start time, which the job has already passed.
pub fn may_stay_queued(state: &State, policy: &Policy, now: Now, job: &Job) -> Result<(), Verdict> {
    match policy.mode {
        Mode::Active => {}
        Mode::Off => {
            return Err(Verdict::new(
                VerdictCode::StrategyOff,
                "strategy is \"off\": lockkeeper only checks for updates and stages them, and never installs or reboots",
            ));
        }
        Mode::SwitchingLock => {
            return Err(Verdict::new(
                VerdictCode::ConfigurationPending,
                "the next cycle waits for the switch to the newly configured lock",
            ));
        }
    }
    let may_be_denied =
        policy.unreadable_settings.has_denial && job.system_plan().is_some() && !job.is_rollback();
    if let Some(why) =
        policy.unreadable_settings.verdict().filter(|_| !job.immediate || may_be_denied)
    {
        return Err(why);
    }
    if let Some(hold_off) = state.hold_off.as_ref().filter(|h| h.until > now.mono) {
        return Err(hold_off.why.clone());
    }
    // A package repair may not need a reboot, so the reboot rate limit does not block it.
    if !needs_package_repair_step(state, job) {
        check_reboot_rate_limit(state, now, job)?;
    }
    match maintenance_window_status(state, policy, now, job) {
        None
        | Some(
            MaintenanceWindowStatus::Open { .. }
            | MaintenanceWindowStatus::OpenButWaiting { why: WindowWaitReason::Spread, .. },
        ) => Ok(()),
        Some(MaintenanceWindowStatus::OpenButWaiting {
            why: WindowWaitReason::TooShort,
            next,
            ..
        }) => Err(Verdict::new(
            VerdictCode::WindowTooShort,
            format!(
                "too little of the maintenance window is left; the next opens {}",
                describe_next_window_start(next)
            ),
        )),
        Some(MaintenanceWindowStatus::Closed { next }) => Err(Verdict::new(
            VerdictCode::WindowClosed,
            format!(
                "outside every maintenance window; the next opens {}",
                describe_next_window_start(next)
            ),
        )),
        Some(MaintenanceWindowStatus::Frozen { reason, next }) => Err(Verdict::new(
            VerdictCode::Frozen,
            format!(
                "a freeze is in effect ({reason}); the next cycle may begin {}",
                describe_next_window_start(next)
            ),
        )),
    }
}

/// Returns whether `job` has to complete half-installed packages as a separate step. A job with a
/// plan does that during its installation.
#[must_use]
pub fn needs_package_repair_step(state: &State, job: &Job) -> bool {
    job.plan.is_none() && state.repairs.is_repair_due()
}

/// Returns whether a failure of `job` is rolled back automatically.
pub(crate) fn can_roll_back(policy: &Policy, job: &Job, cause: FailureCause) -> bool {
    policy.rolls_back(job.kind)
        && job.plan.is_some()
        && job.converts.is_none()
        && job.first_failure().is_none()
        && cause != FailureCause::Reboot
}

/// Applies the reboot rate limit to `job`. An administrator's requests are exempt. So are the return
/// from a failed kernel, and updates, unless an installation during boot is being retried after an
/// aborted cycle.
pub(crate) fn check_reboot_rate_limit(state: &State, now: Now, job: &Job) -> Result<(), Verdict> {
    let retries_boot_install = job.at_boot && state.aborted_cycles > 0;
    if job.always_reboot
        || job.must_leave_kernel(&state.boot_id)
        || job.run_command_caller().is_some()
        || (job.plan.is_some() && !retries_boot_install)
    {
        return Ok(());
    }
    state.reboots.check_rate_limit(&state.boot_id, now, &job.reason)
}

/// Checks whether a running cycle may reboot now: a window must still be open, unless
/// the job ignores windows.
pub(crate) fn may_reboot(policy: &Policy, now: Now, job: &Job) -> Result<(), Verdict> {
    let is_in_own_window =
        matches!(&policy.reboots, RebootSchedule::Own(own) if own.allows_maintenance_at(now.wall));
    if job.immediate || is_in_own_window || policy.schedule.allows_maintenance_at(now.wall) {
        return Ok(());
    }
    Err(Verdict::new(
        VerdictCode::WindowClosed,
        "the maintenance window closed before the reboot; the reboot is postponed to the next window",
    ))
}

/// Checks that neither a shutdown inhibitor nor etcd's quorum forbids taking the machine down. An
/// unknown result forbids it too.
pub fn check_inhibitors_and_quorum(
    inhibitors: &Evidence,
    quorum: &Evidence,
) -> Result<(), Verdict> {
    let require_absent = |code: VerdictCode, condition: &str, evidence: &Evidence| match evidence {
        Evidence::No => Ok(()),
        Evidence::Yes { reasons } => {
            Err(Verdict::new(code, format!("{condition}: {}", reasons.join("; "))))
        }
        Evidence::Unknown { why } => Err(Verdict::new(
            VerdictCode::ProbeUnknown,
            format!("cannot determine whether {condition}: {why}"),
        )),
    };
    require_absent(VerdictCode::Inhibited, "shutdown is inhibited", inhibitors)?;
    require_absent(VerdictCode::QuorumAtRisk, "etcd's quorum is at risk", quorum)
}

fn maintenance_window_status(
    state: &State,
    policy: &Policy,
    now: Now,
    job: &Job,
) -> Option<MaintenanceWindowStatus> {
    if job.immediate {
        return None;
    }
    let release = job.plan.as_ref().map_or("", |plan| plan.as_str());
    let status = deferral::schedule_of_pending_work(state, policy, now)
        .status_at(now.wall, policy.staggered_start_position(release));
    let catches_up = policy.catches_up
        && state.catches_up_until.is_some_and(|until| now.wall < until)
        && job.plan.is_some()
        && !(job.at_boot || job.must_reboot || job.always_reboot);
    Some(status)
        .filter(|status| !catches_up || matches!(status, MaintenanceWindowStatus::Frozen { .. }))
}
