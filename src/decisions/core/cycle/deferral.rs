//! Reboots that have a schedule of their own. While a reboot is *deferred*, updates are installed
//! without it, and it starts no cycle.

use std::time::Duration;

use jiff::Timestamp;

use super::{
    policy::{Policy, RebootSchedule},
    state::{Job, RebootDeferral, RebootRequest, State},
    verdict::{Verdict, VerdictCode},
};
use crate::{
    health::Evidence,
    packages::plan::Plan,
    reboot::{
        rate_limit::already_rebooted_for,
        reason::{RebootReason, name_reboot_reasons},
    },
    text::{self, DurationPrecision},
    time::Now,
    window::{MaintenanceSchedule, MaintenanceWindowStatus, WindowWaitReason},
};

const MAX_LISTED_REASONS: usize = 4;

/// Returns the reasons for a pending reboot, unless the last reboot was made for all of them and
/// did not clear them.
#[must_use]
pub(crate) fn pending_reboot_reasons(state: &State) -> Option<&Vec<String>> {
    match &state.reboot_needed {
        Evidence::Yes { reasons } if !already_rebooted_for(reasons, &state.rebooted_for) => {
            Some(reasons)
        }
        Evidence::Yes { .. } | Evidence::No | Evidence::Unknown { .. } => None,
    }
}

/// Returns why no cycle may begin for a reboot `now`.
pub(crate) fn find_deferral(state: &State, policy: &Policy, now: Now) -> Option<RebootDeferral> {
    use MaintenanceWindowStatus::{Closed, Frozen, Open, OpenButWaiting};
    let by_schedule = match &policy.reboots {
        RebootSchedule::WithUpdates => None,
        RebootSchedule::Manual => return Some(RebootDeferral::Manual),
        RebootSchedule::Own(schedule) => match schedule.status_at(now.wall, 0.0) {
            Open { .. } | OpenButWaiting { why: WindowWaitReason::Spread, .. } => None,
            OpenButWaiting { next, .. } | Closed { next } | Frozen { next, .. } => {
                Some(RebootDeferral::Window(next))
            }
        },
    };
    by_schedule.or_else(|| livepatch_end(state, policy, now).map(RebootDeferral::Livepatch))
}

/// Returns until when Livepatch postpones the pending reboot, if it does.
fn livepatch_end(state: &State, policy: &Policy, now: Now) -> Option<Timestamp> {
    let mut reasons = pending_reboot_reasons(state)?.iter();
    // A check that fails does not renew Livepatch's answer.
    let is_covered = state.preparation.failures == 0
        && reasons.any(|reason| RebootReason::parse(reason) == RebootReason::Livepatched);
    let end = state.reboot_since.unwrap_or(now.wall).checked_add(policy.livepatch_limit).ok()?;
    (is_covered && now.wall < end).then_some(end)
}

/// Returns whether `plan` cannot be installed without a reboot.
pub(crate) fn is_installed_with_reboot(plan: &Plan, policy: &Policy) -> bool {
    policy.at_boot || plan.image.is_some() || plan.replaces_kernel_drivers()
}

/// Returns the request for a reboot. One that waits for its window does not join an immediate
/// installation or rollback while reboots are deferred.
pub(crate) fn active_request(state: &State) -> Option<&RebootRequest> {
    let is_other_first = state.reboot_deferral.is_some()
        && (state.immediate_apply_since.is_some()
            || state.rollback.as_ref().is_some_and(|rollback| rollback.now));
    state.request.as_ref().filter(|request| request.now || request.rehearsal || !is_other_first)
}

/// Returns the job that the next reboot window will start.
#[must_use]
pub fn scheduled_reboot(state: &State, policy: &Policy) -> Option<Job> {
    let plan = deferred_plan(state, policy).map(|plan| plan.id.clone());
    let reason = pending_reboot_reasons(state).map(|reasons| reasons.join(", "));
    let is_scheduled = matches!(state.reboot_deferral, Some(RebootDeferral::Window(_)));
    (is_scheduled && (plan.is_some() || reason.is_some())).then(|| Job {
        plan,
        reason: reason.unwrap_or_default(),
        ..Job::default()
    })
}

/// Returns the staged plan if it waits for a deferred reboot.
pub(crate) fn deferred_plan<'a>(state: &'a State, policy: &Policy) -> Option<&'a Plan> {
    let is_deferred = active_request(state).is_none()
        && matches!(
            state.reboot_deferral,
            Some(RebootDeferral::Window(_) | RebootDeferral::Manual)
        );
    let plan = &state.staged.as_ref()?.plan;
    (is_deferred && is_installed_with_reboot(plan, policy)).then_some(plan)
}

/// Returns the schedule that decides when the pending work begins: that of reboots if one is due,
/// unless a maintenance window opens earlier and has work too.
#[must_use]
pub fn schedule_of_pending_work<'a>(
    state: &State,
    policy: &'a Policy,
    now: Now,
) -> &'a MaintenanceSchedule {
    let RebootSchedule::Own(own) = &policy.reboots else { return &policy.schedule };
    let needs_reboot =
        state.staged.as_ref().map(|staged| is_installed_with_reboot(&staged.plan, policy));
    let is_reboot_due = pending_reboot_reasons(state).is_some() || needs_reboot == Some(true);
    let has_other_work = needs_reboot == Some(false)
        || state.request.is_some()
        || state.rollback.is_some()
        || state.repairs.is_repair_due()
        || state.contained_changes().next().is_some();
    let comes_first = |opens: Timestamp| matches!(policy.schedule.status_at(now.wall, 0.0), MaintenanceWindowStatus::Closed { next } if next.is_none_or(|next| opens < next));
    match state.reboot_deferral {
        None if is_reboot_due => own,
        Some(RebootDeferral::Window(opens))
            if is_reboot_due && (!has_other_work || opens.is_some_and(comes_first)) =>
        {
            own
        }
        _ => &policy.schedule,
    }
}

/// Returns whether the running cycle of `job` has to go on without its reboot.
pub(crate) fn is_reboot_deferred(state: &State, policy: &Policy, now: Now, job: &Job) -> bool {
    let is_exempt = job.always_reboot || job.must_reboot || job.failed_kernel_boot().is_some();
    let is_scheduled = match &policy.reboots {
        RebootSchedule::WithUpdates => true,
        RebootSchedule::Own(own) => own.allows_maintenance_at(now.wall),
        RebootSchedule::Manual => false,
    };
    !is_exempt && (!is_scheduled || livepatch_end(state, policy, now).is_some())
}

/// Says for how long and why a reboot has been pending, if it is deferred or overdue.
pub(crate) fn pending_reboot_verdict(state: &State, policy: &Policy, now: Now) -> Option<Verdict> {
    if state.phase.job_holding_slot().is_some() {
        return None;
    }
    let plan =
        deferred_plan(state, policy).map(|plan| format!("the staged update of {}", plan.summary()));
    let names = name_reboot_reasons(pending_reboot_reasons(state).map_or(&[], Vec::as_slice));
    let reasons =
        text::abbreviated_list(names.iter().chain(&plan).map(String::as_str), MAX_LISTED_REASONS);
    let since = state.reboot_since.filter(|_| !reasons.is_empty())?;
    let age = Duration::try_from(now.wall.duration_since(since)).unwrap_or_default();
    let limit = policy.reboot_overdue_after;
    let is_overdue = !limit.is_zero() && age >= limit;
    let next = match state.reboot_deferral.filter(|_| state.request.is_none()) {
        Some(RebootDeferral::Window(next)) => {
            format!("; the next reboot window opens {}", describe_next_window_start(next))
        }
        Some(RebootDeferral::Manual) => "; it waits for `rebootctl reboot`".to_owned(),
        Some(RebootDeferral::Livepatch(end)) => {
            let text =
                format!("a reboot is pending ({reasons}); it is postponed until {end:.0} at most");
            return Some(Verdict::new(VerdictCode::RebootPending, text).with_start_time(since));
        }
        None if is_overdue => String::new(),
        None => return None,
    };
    let verdict = if is_overdue {
        let limit = text::format_duration(limit, DurationPrecision::Exact);
        let text = format!("a reboot has been pending for more than {limit} ({reasons}){next}");
        Verdict::new(VerdictCode::RebootOverdue, text)
    } else {
        Verdict::new(VerdictCode::RebootPending, format!("a reboot is pending ({reasons}){next}"))
    };
    Some(verdict.with_start_time(since))
}

pub(super) fn describe_next_window_start(next: Option<Timestamp>) -> String {
    next.map_or_else(|| "in more than a year, if ever".to_owned(), |at| format!("at {at}"))
}
