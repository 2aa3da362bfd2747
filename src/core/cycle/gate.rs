//! Decides whether the node has pending work, and whether a cycle may start, stay queued or reboot
//! now. Every refusal comes with a verdict that explains it.

use super::{
    policy::Policy,
    rollback::RollbackRequest,
    state::{Job, Purpose, State},
    verdict::{Verdict, Word},
};
use crate::{
    reboot::reboots::answered,
    time::Now,
    window::{NotYet, Opening},
    workloads::health::Evidence,
};

/// Returns the job for the next cycle, or `None` if the node has no pending work.
#[must_use]
pub fn wanted(state: &State, policy: &Policy) -> Option<Job> {
    if let Some(command) = &state.command {
        let (purpose, reason) = (Purpose::Command(command.caller.clone()), command.reason.clone());
        return Some(Job { purpose, reason, now: true, ..Job::default() });
    }
    let rehearsal = state.request.as_ref().is_some_and(|request| request.rehearsal);
    if let Some(rollback) = pending_rollback(state).filter(|_| !rehearsal) {
        return Some(Job {
            purpose: Purpose::Rollback,
            plan: Some(rollback.plan.clone()),
            reason: rollback.reason.clone(),
            always_reboot: state.request.is_some(),
            now: rollback.now || state.request.as_ref().is_some_and(|request| request.now),
            ..Job::default()
        });
    }
    let plan = state
        .staged
        .as_ref()
        .filter(|staged| staged.choice == policy.choice)
        .map(|staged| &staged.plan)
        .filter(|plan| !state.denied.contains_key(&plan.id));
    let pending = pending_reboot(state);
    let repairs = state.repairs.are_due();
    // An installation during boot needs intact packages, so a pending repair goes first. Other
    // updates do the repair themselves.
    let plan = plan.filter(|plan| !(repairs && (policy.at_boot || plan.image.is_some())));
    let plan = plan.filter(|_| !rehearsal);
    if state.request.is_none() && plan.is_none() && pending.is_none() && !repairs {
        return None;
    }
    let mut reasons = Vec::new();
    if repairs {
        reasons.push("packages that are not completely installed".to_owned());
    }
    if let Some(plan) = plan {
        reasons.push(plan.in_short());
    }
    reasons.extend(pending.into_iter().flatten().cloned());
    if rehearsal {
        reasons.push("a reboot rehearsal".to_owned());
    } else if state.request.is_some() || state.at_once.is_some() {
        reasons.push("asked by an admin".to_owned());
    }
    let image = plan.is_some_and(|plan| plan.image.is_some());
    let purpose = if rehearsal {
        Purpose::Rehearsal
    } else if image {
        Purpose::Image
    } else {
        Purpose::Update
    };
    Some(Job {
        purpose,
        plan: plan.map(|plan| plan.id.clone()),
        reason: reasons.join(", "),
        always_reboot: state.request.is_some(),
        now: state.at_once.is_some() || state.request.as_ref().is_some_and(|request| request.now),
        at_boot: image || (plan.is_some() && policy.at_boot),
        ..Job::default()
    })
}

/// Returns the requested rollback, unless the executor has refused it.
#[must_use]
pub fn pending_rollback(state: &State) -> Option<&RollbackRequest> {
    state.rollback.as_ref().filter(|request| request.is_pending())
}

/// Returns a job that installs a different plan, which may fix the machine after the job `failed`.
#[must_use]
pub fn cure(state: &State, policy: &Policy, failed: &Job) -> Option<Job> {
    wanted(state, policy)
        .filter(|next| next.plan.is_some() && next.plan != failed.plan && !next.is_rollback())
}

/// Returns whether the last snapshot of the lock store shows none of this machine's groups as
/// halted. False without a snapshot.
#[must_use]
pub fn is_resumed(state: &State) -> bool {
    let views = state.store.view.as_ref();
    views.is_some_and(|views| views.values().all(|view| view.slots.halt.is_none()))
}

/// Returns the reasons for a pending reboot, unless the last reboot was made for all of them and
/// did not clear them.
#[must_use]
pub(crate) fn pending_reboot(state: &State) -> Option<&Vec<String>> {
    match &state.reboot_needed {
        Evidence::Yes { reasons } if !answered(reasons, &state.rebooted_for) => Some(reasons),
        Evidence::Yes { .. } | Evidence::No | Evidence::Unknown { .. } => None,
    }
}

/// Checks whether a cycle for `job` may start now. The error is the verdict that forbids it.
pub fn may_begin(state: &State, policy: &Policy, now: Now, job: &Job) -> Result<(), Verdict> {
    may_wait(state, policy, now, job)?;
    match opening(policy, now, job) {
        Some(Opening::OpenButWaiting { why: NotYet::Spread, next, .. }) => Err(Verdict::new(
            Word::Spread,
            format!("the window is open, but starts are staggered (schedule.spread): this node may start {}", when(next)),
        )),
        _ => Ok(()),
    }
}

/// Checks whether `job` may stay in the queue. Unlike [`may_begin`], this ignores the staggered
/// start time, which the job has already passed.
pub(crate) fn may_wait(state: &State, policy: &Policy, now: Now, job: &Job) -> Result<(), Verdict> {
    if !policy.act {
        return Err(Verdict::new(
            Word::StrategyOff,
            "strategy is \"off\": lockkeeper only checks for updates and stages them, and never installs or reboots",
        ));
    }
    if let Some(hold_off) = state.hold_off.as_ref().filter(|h| h.until > now.mono) {
        return Err(hold_off.why.clone());
    }
    // A package repair may not need a reboot, so the reboot rate limit does not block it.
    if !repairs(state, job) {
        not_too_often(state, now, job)?;
    }
    match opening(policy, now, job) {
        None | Some(Opening::Open { .. } | Opening::OpenButWaiting { why: NotYet::Spread, .. }) => {
            Ok(())
        }
        Some(Opening::OpenButWaiting { why: NotYet::TooShort, next, .. }) => Err(Verdict::new(
            Word::WindowTooShort,
            format!("too little of the maintenance window is left; the next opens {}", when(next)),
        )),
        Some(Opening::Closed { next }) => Err(Verdict::new(
            Word::WindowClosed,
            format!("outside every maintenance window; the next opens {}", when(next)),
        )),
        Some(Opening::Frozen { reason, next }) => Err(Verdict::new(
            Word::Frozen,
            format!("a freeze is in effect ({reason}); the next cycle may begin {}", when(next)),
        )),
    }
}

/// Returns whether `job` has to complete half-installed packages as a separate step. A job with a
/// plan does that during its installation.
#[must_use]
pub fn repairs(state: &State, job: &Job) -> bool {
    job.plan.is_none() && state.repairs.are_due()
}

/// Applies the reboot rate limit to `job`. An administrator's requests are exempt. So are updates,
/// unless an installation during boot is being retried after an aborted cycle.
pub(crate) fn not_too_often(state: &State, now: Now, job: &Job) -> Result<(), Verdict> {
    let again = job.at_boot && state.in_vain > 0;
    if job.always_reboot || job.caller().is_some() || (job.plan.is_some() && !again) {
        return Ok(());
    }
    state.reboots.may_another(&state.boot_id, now, &job.reason)
}

/// Checks whether a running cycle may reboot now: the maintenance window must still be open, unless
/// the job ignores windows.
pub(crate) fn may_reboot(policy: &Policy, now: Now, job: &Job) -> Result<(), Verdict> {
    if job.now || policy.schedule.contains(now.wall) {
        return Ok(());
    }
    Err(Verdict::new(
        Word::WindowClosed,
        "the maintenance window closed before the reboot; the reboot is postponed to the next window",
    ))
}

/// Checks that neither a shutdown inhibitor nor etcd's quorum forbids taking the machine down. An
/// unknown result forbids it too.
pub fn clear(inhibitors: &Evidence, quorum: &Evidence) -> Result<(), Verdict> {
    let no = |word: Word, what: &str, evidence: &Evidence| match evidence {
        Evidence::No => Ok(()),
        Evidence::Yes { reasons } => {
            Err(Verdict::new(word, format!("{what}: {}", reasons.join("; "))))
        }
        Evidence::Unknown { why } => {
            Err(Verdict::new(Word::ProbeUnknown, format!("cannot determine whether {what}: {why}")))
        }
    };
    no(Word::Inhibited, "shutdown is inhibited", inhibitors)?;
    no(Word::QuorumAtRisk, "etcd's quorum is at risk", quorum)
}

fn opening(policy: &Policy, now: Now, job: &Job) -> Option<Opening> {
    if job.now {
        return None;
    }
    let release = job.plan.as_ref().map_or("", |plan| plan.as_str());
    Some(policy.schedule.at(now.wall, policy.place(release)))
}

fn when(next: Option<jiff::Timestamp>) -> String {
    next.map_or_else(|| "never".to_owned(), |at| format!("at {at}"))
}
