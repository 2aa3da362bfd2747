//! Turns the agent's state into verdicts that say why this machine is, or is not, being updated or
//! rebooted. The CLI, D-Bus and the journal all get their explanation from here.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    deferral::pending_reboot_verdict,
    gate,
    lock_verdicts::{group_halted_verdict, lock_store_unreachable_verdict, queued_verdict},
    package_verdicts::{
        contained_changes_verdict, denied_plan_verdict, distribution_upgrade_verdict,
        endless_wait_verdict, failed_packages_verdict, no_space_verdict, obstacle_verdict,
        quarantined_verdict, refused_update_verdict, rollback_refused_verdict,
        rolled_back_packages_verdict, security_kept_back_verdict, security_pending_verdict,
        soak_wait_verdict, verdict_mentions_refused_update,
    },
    policy::Policy,
    state::{
        CycleStartDelay, FailureCause, Job, JobPurpose, Phase, PhaseEffectStatus, PreparationTask,
        State,
    },
    verdict::{Verdict, VerdictCode},
};
use crate::{
    cycle::outage, health::Evidence, reason::Reason, reboot::rate_limit::already_rebooted_for,
    text::counted, time::Now,
};

/// Why the agent is acting or waiting, as `rebootctl explain` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentExplanation {
    /// The main reason for the agent's current behaviour.
    pub verdict: Verdict,
    /// Additional verdicts that an administrator should know about, such as a failing check or a
    /// denied plan.
    pub also: Vec<Verdict>,
}

impl AgentExplanation {
    #[must_use]
    pub fn find(&self, code: VerdictCode) -> Option<&Verdict> {
        self.also.iter().chain([&self.verdict]).find(|verdict| verdict.has_code(code))
    }

    /// Adds a verdict that does not derive from the agent's state. It replaces an `up-to-date` verdict
    /// that it contradicts.
    pub fn add_note(&mut self, note: Verdict) {
        let up_to_date = self.verdict.has_code(VerdictCode::UpToDate)
            || self.verdict.has_code(VerdictCode::SecurityPending);
        let idle = up_to_date || self.verdict.has_code(VerdictCode::CanaryWaits);
        if (note.has_code(VerdictCode::CanarySilent) && idle)
            || (note.contradicts_up_to_date() && up_to_date)
            || (note.has_code(VerdictCode::SecurityPending)
                && self.verdict.has_code(VerdictCode::UpToDate))
        {
            self.verdict = note;
        } else if note.has_code(VerdictCode::Restoring) {
            if self.verdict.has_code(VerdictCode::Restoring) {
                self.verdict.text = self.verdict.text.clone().and(": ").and(note.text);
            }
        } else if !(note.is_reported_by_checks() && note.code == self.verdict.code) {
            self.also.push(note);
        }
    }
}

/// Explains what the agent is doing or waiting for. Every state yields a verdict.
#[must_use]
pub fn explain_agent_state(state: &State, policy: &Policy, now: Now) -> AgentExplanation {
    let verdict = main_verdict_for_phase(state, policy, now);
    let waiting = [endless_wait_verdict(state), state.changes.waiting_verdict()];
    let mut also: Vec<Verdict> = [
        state.preparation.problem.clone(),
        policy.unreadable_settings.verdict(),
        late_failure_verdict(state),
        lock_store_unreachable_verdict(state),
        reboot_need_unknown_verdict(state),
        ineffective_reboot_verdict(state),
        pending_reboot_verdict(state, policy, now),
        state.unfinished.clone(),
        refused_update_verdict(state).filter(|_| !verdict_mentions_refused_update(&verdict, state)),
        last_blocked_start_verdict(state, policy, now),
        pending_request_verdict(state, &verdict),
        recent_lapse_verdict(state, now),
        rollback_refused_verdict(state),
        rolled_back_packages_verdict(state),
        group_halted_verdict(state).filter(|_| state.phase.job_holding_slot().is_none()),
    ]
    .into_iter()
    .flatten()
    .chain(slow_update_check_verdict(state, now))
    .chain(denied_plan_verdict(state))
    .chain(quarantined_verdict(state))
    .chain(failed_packages_verdict(state))
    .chain(distribution_upgrade_verdict(state))
    .chain(no_space_verdict(state))
    .chain(obstacle_verdict(state))
    .chain(security_kept_back_verdict(state))
    .chain(effect_retry_verdict(state))
    .chain(last_cycle_verdict(state))
    .chain(recent_rollback_notes(state, now))
    .chain(down_without_slot_verdict(state, policy, now))
    .chain(state.identity.as_ref().and_then(|identity| identity.abandoned.clone()))
    .chain(recovery_staged_verdict(state, policy))
    .chain(workloads_starting_verdict(state))
    .filter(|other| other.code != verdict.code)
    .chain(waiting.into_iter().flatten().filter(|waiting| *waiting != verdict))
    .collect();
    also.dedup();
    AgentExplanation { verdict, also }
}

fn main_verdict_for_phase(state: &State, policy: &Policy, now: Now) -> Verdict {
    use VerdictCode as Code;
    if let Some(awaited) = workloads_starting_verdict(state)
        && !matches!(state.phase, Phase::Failed { .. })
    {
        return awaited;
    }
    let at = state.entered.wall;
    let job = state.phase.job().map_or_default(describe_job);
    let mut verdict = match &state.phase {
        Phase::Steady => return idle_phase_verdict(state, policy, now),
        Phase::Queued { .. } => return queued_verdict(state, policy, &job, at),
        Phase::Probing { .. } => {
            Verdict::new(Code::Probing, format!("checking for blockers before {job}"))
        }
        Phase::Leaving => Verdict::new(Code::Leaving, "leaving the queue"),
        Phase::Preflight { .. } => {
            Verdict::new(Code::Preflight, format!("checking for blockers again before {job}"))
        }
        Phase::Draining { .. } => Verdict::new(Code::Draining, format!("draining before {job}")),
        Phase::Recording { .. } => {
            Verdict::new(Code::Recording, "recording which workloads are running")
        }
        Phase::Running { .. } if state.command.is_some() => {
            Verdict::new(Code::Running, format!("waiting for {job} to finish"))
        }
        Phase::Running { .. } => Verdict::new(
            Code::CommandLost,
            format!(
                "`rebootctl run` has disconnected, and {job} may still be running; the machine stays drained until you run \
                    `rebootctl cancel` or the machine reboots"
            ),
        ),
        Phase::Applying { job: own, .. } if own.is_booted_on_trial() => Verdict::new(
            Code::Applying,
            format!("checking whether the machine has booted into {job}"),
        ),
        Phase::Applying { .. } => Verdict::new(Code::Applying, format!("installing {job}")),
        Phase::Deciding { .. } => {
            Verdict::new(Code::Deciding, "checking whether a reboot is needed")
        }
        Phase::Rebooting { reasons, requests, .. } => Verdict::new(
            Code::Rebooting,
            format!("rebooting (attempt {requests}): {}", reasons.join(", ")),
        ),
        Phase::Restoring { .. } => {
            Verdict::new(Code::Restoring, "starting the workloads that were running before")
        }
        Phase::Verifying { failing, healthy_since: None, .. } if !failing.is_empty() => {
            Verdict::new(Code::NotHealthy, Reason::join(failing).after("not healthy yet: "))
        }
        Phase::Verifying { healthy_since: None, .. } => {
            Verdict::new(Code::Verifying, "checking the machine's health")
        }
        Phase::Verifying { .. } => Verdict::new(
            Code::Verifying,
            "healthy so far; waiting to see that the machine stays healthy",
        ),
        Phase::Confirming { .. } => {
            Verdict::new(Code::Confirming, "confirming the machine's new state and cleaning up")
        }
        Phase::Returning { .. } => {
            Verdict::new(Code::Returning, "putting the machine back into service")
        }
        Phase::Undoing { job, reason, .. } => Verdict::new(
            Code::Undoing,
            reason.after(format!("rolling back to the previous {}: ", job.kind.noun())),
        ),
        Phase::Releasing { .. } => match state.task.last_failure() {
            Some(error) => {
                Verdict::new(Code::Releasing, format!("cannot release the slot yet: {error}"))
            }
            None => Verdict::new(Code::Releasing, "ending the cycle"),
        },
        Phase::Failed { job, cause, reason, halted, .. } => {
            let next = describe_way_out_of_failure(state, policy, job, *cause, *halted);
            let now = state.obstacle.as_ref().and_then(|obstacle| obstacle.now.clone());
            let now = now.map_or_default(|now| now.and("; at first: "));
            let failure = reason.after(now).after(format!("{}: ", name_cycle_failure(job)));
            Verdict::new(Code::Failed, failure.and(format!("; {next}")))
        }
    };
    // The login message, the list of machines and the messages have only this verdict.
    if let Some(error) = state.task.last_failure()
        && !matches!(state.phase, Phase::Releasing { .. } | Phase::Failed { .. })
    {
        verdict.text = verdict.text.and(format!("; this has failed, and is repeated: {error}"));
    }
    verdict.with_start_time(at)
}

fn late_failure_verdict(state: &State) -> Option<Verdict> {
    // A cycle may be changing just what has failed.
    let open = state.late_failure.as_ref().filter(|_| state.phase.job_holding_slot().is_none())?;
    Some(open.failure.verdict(gate::pending_rollback(state).is_some()))
}

fn name_cycle_failure(job: &Job) -> &'static str {
    match job.purpose {
        JobPurpose::Rollback => "the rollback failed",
        _ if job.plan.is_some() => "the update failed",
        JobPurpose::Command(_) => "this machine is not healthy after a command",
        JobPurpose::Rehearsal => "this machine is not healthy after the reboot rehearsal",
        JobPurpose::Update => "this machine is not healthy after a reboot",
    }
}

const SLOT_IS_KEPT: &str = "the slot is kept";
const ROLLBACK_OFFER: &str = "or run `rebootctl rollback`";

/// Says what a failed machine does next, or what an administrator can do.
fn describe_way_out_of_failure(
    state: &State,
    policy: &Policy,
    job: &Job,
    cause: FailureCause,
    halted: bool,
) -> String {
    if !halted && gate::will_roll_back(state, policy) {
        return "it is about to be rolled back".to_owned();
    }
    let group = if halted { "is halted" } else { "is being halted" };
    let repair = match gate::failed_plan_to_roll_back(state) {
        _ if cause == FailureCause::Reboot => "reboot this machine with `systemctl reboot`",
        Some(_) if job.converts.is_none() && job.first_failure().is_some() => {
            "repair this machine, try `rebootctl rollback` again if it is still needed"
        }
        Some(_) if job.converts.is_none() => &format!("repair this machine {ROLLBACK_OFFER}"),
        Some(_) if job.first_failure().is_none() => {
            "repair this machine, or copy its data and run `rebootctl rollback --allow-data-loss`"
        }
        _ => "repair this machine",
    };
    let then = if gate::is_halt_temporary(job, policy) {
        "and the updates go on by themselves"
    } else {
        "then run `rebootctl resume`"
    };
    let accept = if cause == FailureCause::Reboot {
        ""
    } else {
        "; or run `rebootctl accept` to keep it as it is"
    };
    let advice = format!("{repair}, {then}{accept}");
    let converts = job.converts.as_ref().filter(|_| job.first_failure().is_none());
    let converts = converts.map(|step| format!("{step}, so it is not rolled back; "));
    format!("{}{SLOT_IS_KEPT} and the group {group} ({advice})", converts.unwrap_or_default())
}

/// Returns the failure in the `text` of a verdict [`VerdictCode::Failed`], and whether the way out
/// after it offers a rollback. A machine's record has only that text, in every version.
#[must_use]
pub fn read_failed_verdict(text: &Reason) -> (Reason, bool) {
    let end = text.rfind(&format!("; {SLOT_IS_KEPT}")).unwrap_or(text.len());
    (text.fitted(|line| line[..end].to_owned()), text[end..].contains(ROLLBACK_OFFER))
}

/// Reports that the last cycle was a successful reboot rehearsal, or that an administrator accepted
/// its failures.
fn last_cycle_verdict(state: &State) -> Option<Verdict> {
    let last = state.last.as_ref()?;
    if last.rehearsal {
        let text = "the reboot rehearsal succeeded: all that was expected back has come back";
        return Some(Verdict::new(VerdictCode::Rehearsed, text).with_start_time(last.at));
    }
    let accepted = last.accepted.as_ref()?;
    let why = if accepted.why.is_empty() { String::new() } else { format!(" ({})", accepted.why) };
    let text = format!(
        "{} accepted this machine despite failures{why}: {}",
        accepted.by,
        accepted.failures.join("; ")
    );
    Some(Verdict::new(VerdictCode::Accepted, text).with_start_time(accepted.at))
}

/// Returns the notes of the last rollback. They are shown for a week at most.
fn recent_rollback_notes(state: &State, now: Now) -> Option<Verdict> {
    let is_recent = |since| now.wall.duration_since(since).as_hours() < 7 * 24;
    state.rollback_notes.clone().filter(|notes| notes.since.is_some_and(is_recent))
}

fn down_without_slot_verdict(state: &State, policy: &Policy, now: Now) -> Option<Verdict> {
    let back = state.outage.filter(|outage| outage.should_report(now.wall))?.back;
    Some(
        Verdict::new(
            VerdictCode::DownWithoutSlot,
            outage::unplanned_outage_message(&policy.name, back),
        )
        .with_start_time(back),
    )
}

/// Reports that a failed machine has staged another update, which may fix the failure.
fn recovery_staged_verdict(state: &State, policy: &Policy) -> Option<Verdict> {
    let Phase::Failed { job, .. } = &state.phase else { return None };
    let next = gate::recovery_job(state, policy, job)?;
    let text = format!(
        "another update is staged and may fix the failure ({}): run `rebootctl resume` to install it",
        next.reason
    );
    Some(Verdict::new(VerdictCode::CureStaged, text))
}

fn idle_phase_verdict(state: &State, policy: &Policy, now: Now) -> Verdict {
    if let Some(job) = gate::pending_job(state, policy) {
        return match gate::may_begin_cycle(state, policy, now, &job) {
            Ok(()) => Verdict::new(
                VerdictCode::Ready,
                format!("about to queue for {}", describe_job(&job)),
            ),
            Err(verdict) => verdict,
        };
    }
    match &state.preparation.task {
        PreparationTask::Checking { .. } => {
            let usual = || Verdict::new(VerdictCode::Checking, "checking for updates");
            return slow_update_check_verdict(state, now).unwrap_or_else(usual);
        }
        PreparationTask::Staging { plan, .. } => {
            let text = format!("staging {} ({})", plan.id.short(), plan.summary());
            return Verdict::new(VerdictCode::Staging, text);
        }
        PreparationTask::Idle => {}
    }
    if state.staged.as_ref().is_some_and(|staged| staged.choice != policy.selection_rules_id) {
        let text = "the staged update will not be installed, because it was selected under different [packages] or \
            [canary] settings; the next check replaces it";
        return Verdict::new(VerdictCode::RulesChanged, text);
    }
    if let Some(failure) = late_failure_verdict(state) {
        return failure;
    }
    if let Some(problem) = &state.preparation.problem {
        return problem.clone();
    }
    if let Some(refused) = rollback_refused_verdict(state) {
        return refused;
    }
    if let Some(denied) = denied_plan_verdict(state) {
        return denied;
    }
    if let Some(refused) = refused_update_verdict(state) {
        return refused;
    }
    if let Some(quarantined) = quarantined_verdict(state) {
        return quarantined;
    }
    if let Some(waiting) = failed_packages_verdict(state).or_else(|| endless_wait_verdict(state)) {
        return waiting;
    }
    if let Some(unfinished) = &state.unfinished {
        return unfinished.clone();
    }
    if let Some(upgrade) = distribution_upgrade_verdict(state) {
        return upgrade;
    }
    if let Some(no_room) = no_space_verdict(state) {
        return no_room;
    }
    if let Some(rolled_back) = rolled_back_packages_verdict(state) {
        return rolled_back;
    }
    if let Some(hole) = security_kept_back_verdict(state) {
        return hole;
    }
    if let Some(waiting) = state.changes.waiting_verdict() {
        return waiting;
    }
    if let Some(behind) =
        pending_reboot_verdict(state, policy, now).or_else(|| soak_wait_verdict(state))
    {
        return behind;
    }
    let images = || contained_changes_verdict(state).or(state.changes.pull_error_verdict());
    if let Some(pending) = security_pending_verdict(state).or_else(images) {
        return pending;
    }
    let last_cycle = state.last.as_ref().map(|last| last.at);
    match state.preparation.last_ok.and_then(|checked| last_cycle.max(Some(checked))) {
        // A separate verdict covers the reboot, so do not claim that none is pending.
        Some(at)
            if ineffective_reboot_verdict(state).is_some()
                || reboot_need_unknown_verdict(state).is_some() =>
        {
            Verdict::new(VerdictCode::UpToDate, "nothing to install").with_start_time(at)
        }
        Some(at) => Verdict::new(VerdictCode::UpToDate, "nothing to install and no reboot pending")
            .with_start_time(at),
        None => Verdict::new(VerdictCode::NotChecked, "no check for updates has run yet"),
    }
}

/// Reports a requested reboot, rehearsal, rollback or installation that has no lock slot yet.
fn pending_request_verdict(state: &State, verdict: &Verdict) -> Option<Verdict> {
    let (action, since) =
        match (&state.request, gate::pending_rollback(state), state.immediate_apply_since) {
            _ if state.phase.job_holding_slot().is_some() => return None,
            (Some(request), ..) if request.rehearsal => ("a reboot rehearsal", request.at),
            (_, Some(rollback), _) => ("a rollback", rollback.at),
            (Some(request), ..) => ("a reboot", request.at),
            (.., Some(at)) => ("an immediate installation", at),
            (None, None, None) => return None,
        };
    let text = verdict
        .text
        .after(format!("{action} was requested and is waiting (`rebootctl cancel` cancels it): "));
    Some(Verdict::new(VerdictCode::RebootRequested, text).with_start_time(since))
}

fn recent_lapse_verdict(state: &State, now: Now) -> Option<Verdict> {
    let is_recent = |since| now.wall.duration_since(since).as_hours() < 24;
    let lapse = state.tracked_request.as_ref()?.lapse.as_deref()?;
    lapse.since.is_some_and(is_recent).then(|| lapse.clone())
}

/// Reports what blocked the last attempt to start a cycle. Shown until an attempt succeeds, even
/// outside maintenance windows.
fn last_blocked_start_verdict(state: &State, policy: &Policy, now: Now) -> Option<Verdict> {
    let CycleStartDelay { until, why } = state.hold_off.as_ref()?;
    let hold_off_expired =
        *until <= now.mono && matches!(state.phase, Phase::Steady | Phase::Probing { .. });
    let matters = why.may_block_updates()
        && !why.is_reported_by_checks()
        && !state.refused.as_ref().is_some_and(|refused| why.text.contains(&refused.why))
        && gate::pending_job(state, policy).is_some();
    let text = why.text.after("the last attempt was aborted: ");
    (hold_off_expired && matters).then(|| Verdict { text, ..why.clone() })
}

fn reboot_need_unknown_verdict(state: &State) -> Option<Verdict> {
    match &state.reboot_needed {
        _ if matches!(state.phase, Phase::Rebooting { .. }) => None,
        Evidence::Unknown { why } => Some(Verdict::new(
            VerdictCode::RebootUnknown,
            format!("not rebooting, because it is unknown whether a reboot is needed: {why}"),
        )),
        Evidence::Yes { .. } | Evidence::No => None,
    }
}

/// An update check counts as slow after this long. Checks normally take seconds, or a minute or two
/// on a slow link.
const SLOW_UPDATE_CHECK_THRESHOLD: Duration = Duration::from_mins(5);

/// Reports an update check that is taking unusually long, so that a hang does not go unnoticed.
fn slow_update_check_verdict(state: &State, now: Now) -> Option<Verdict> {
    let PreparationTask::Checking { .. } = state.preparation.task else { return None };
    let elapsed = now.mono.since(state.preparation.next_check);
    let text = format!(
        "the check for updates has been running for {} minutes; it times out after half an hour and is then retried",
        elapsed.as_secs() / 60
    );
    (elapsed >= SLOW_UPDATE_CHECK_THRESHOLD).then(|| Verdict::new(VerdictCode::CheckSlow, text))
}

fn ineffective_reboot_verdict(state: &State) -> Option<Verdict> {
    match &state.reboot_needed {
        // A cycle decides again: a rollback brings the same reasons back, and does reboot for them.
        _ if state.phase.job_holding_slot().is_some() => None,
        Evidence::Yes { reasons } if already_rebooted_for(reasons, &state.rebooted_for) => {
            Some(Verdict::new(
                VerdictCode::RebootDidNotHelp,
                format!(
                    "not rebooting again, because the last reboot did not clear these reasons: {}",
                    reasons.join(", ")
                ),
            ))
        }
        Evidence::Yes { .. } | Evidence::No | Evidence::Unknown { .. } => None,
    }
}

fn effect_retry_verdict(state: &State) -> Option<Verdict> {
    match &state.task {
        PhaseEffectStatus::Later { error, tries, since, .. } if !error.is_empty() => {
            let text = format!("{} failed {}: {error}", state.phase.name(), counted(tries, "time"));
            Some(Verdict::new(VerdictCode::Retrying, text).with_start_time(*since))
        }
        PhaseEffectStatus::Due
        | PhaseEffectStatus::Running { .. }
        | PhaseEffectStatus::Later { .. } => None,
    }
}

fn describe_job(job: &Job) -> String {
    match &job.plan {
        Some(_) if job.is_rollback() => format!("the {}", job.reason),
        Some(_) if job.is_contained() => job.reason.clone(),
        Some(plan) => format!("{} ({})", plan.short(), job.reason),
        None if job.run_command_caller().is_some() => format!("a command ({})", job.reason),
        None if gate::is_only_repair(job) => format!("the repair of {}", job.reason),
        None => format!("a reboot ({})", job.reason),
    }
}

/// Reports the workloads that are still starting. Returns `None` if the cycle is not waiting for
/// any.
#[must_use]
pub fn workloads_starting_verdict(state: &State) -> Option<Verdict> {
    let awaited = &state.startup_wait.awaited;
    let failures = match &state.phase {
        Phase::Verifying { healthy_since: Some(_), .. } => return None,
        Phase::Verifying { failing, .. } => failing.as_slice(),
        _ => &[],
    };
    if awaited.is_empty() {
        return None;
    }
    let sentences: Vec<String> = awaited
        .iter()
        .map(|awaited| match awaited.since {
            Some(since) => format!("{} since {since:.0}", awaited.text),
            None => awaited.text.clone(),
        })
        .collect();
    let mut text =
        Reason::from("waiting for workloads that are still starting: ").and(sentences.join("; "));
    if !failures.is_empty() {
        text = text.and("; not healthy yet: ").and(Reason::join(failures));
    }
    let since = awaited.iter().filter_map(|awaited| awaited.since).min();
    Some(
        Verdict::new(VerdictCode::StillStarting, text)
            .with_start_time(since.unwrap_or(state.entered.wall)),
    )
}
