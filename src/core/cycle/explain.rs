//! Turns the agent's state into verdicts that say why this machine is, or is not, being updated or
//! rebooted. The CLI, D-Bus and the journal all get their explanation from here.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    gate,
    policy::Policy,
    reason,
    state::{HoldOff, Job, Phase, Purpose, State, SupplyTask, Task},
    verdict::{Concern, Verdict, Word},
};
use crate::{
    fleet::outage,
    lock::semaphore::{Holder, SlotsView, Views},
    packages::{choice::Code, plan::PlanId},
    reboot::reboots::answered,
    time::Now,
    workloads::health::Evidence,
};

/// The most packages that one verdict lists by name.
const NAMED: usize = 5;

/// Why the agent is acting or waiting, as `rebootctl explain` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The main reason for the agent's current behaviour.
    pub verdict: Verdict,
    /// Additional verdicts that an administrator should know about, such as a failing check or a
    /// denied plan.
    pub also: Vec<Verdict>,
}

impl Explanation {
    /// Adds a verdict that does not derive from the agent's state. Canaries that stopped reporting,
    /// or a broken package source, replace an `up-to-date` verdict, which would be misleading.
    pub fn add(&mut self, note: Verdict) {
        let up_to_date = self.verdict.is(Word::UpToDate);
        let idle = up_to_date || self.verdict.is(Word::CanaryWaits);
        if (note.is(Word::CanarySilent) && idle) || (note.is(Word::SourceSilent) && up_to_date) {
            self.verdict = note;
        } else {
            self.also.push(note);
        }
    }
}

/// Explains what the agent is doing or waiting for. Every state yields a verdict.
#[must_use]
pub fn explain(state: &State, policy: &Policy, now: Now) -> Explanation {
    let verdict = verdict(state, policy, now);
    let mut also: Vec<Verdict> = [
        state.supply.problem.clone(),
        store_problem(state),
        reboot_unknown(state),
        useless_reboot(state),
        state.unfinished.clone(),
        refused(state).filter(|_| !says_why(&verdict, state)),
        last_attempt(state, policy, now),
        requested(state, &verdict),
        rollback_refused(state),
        rolled_back(state),
        halted(state).filter(|_| state.phase.held().is_none()),
    ]
    .into_iter()
    .flatten()
    .chain(slow_check(state, now))
    .chain(denied(state))
    .chain(faulty(state))
    .chain(upgrade(state))
    .chain(no_room(state))
    .chain(hole(state))
    .chain(retrying(state))
    .chain(last(state))
    .chain(rollback_notes(state, now))
    .chain(down_without_slot(state, policy, now))
    .chain(state.identity.as_ref().and_then(|identity| identity.abandoned.clone()))
    .chain(cure(state, policy))
    .chain(awaited(state))
    .filter(|other| other.code != verdict.code)
    .collect();
    also.dedup();
    Explanation { verdict, also }
}

fn verdict(state: &State, policy: &Policy, now: Now) -> Verdict {
    let at = state.entered.wall;
    let doing = |word: Word, text: String| Verdict::new(word, text).since(at);
    if let Some(awaited) = awaited(state)
        && !matches!(state.phase, Phase::Failed { .. })
    {
        return awaited;
    }
    match &state.phase {
        Phase::Steady => idle(state, policy, now),
        Phase::Probing { job } => {
            doing(Word::Probing, format!("checking for blockers before {}", what(job)))
        }
        Phase::Queued { job } => queued(state, policy, job, at),
        Phase::Leaving => doing(Word::Leaving, "leaving the queue for a slot".to_owned()),
        Phase::Preflight { job } => doing(
            Word::Preflight,
            format!("holding a slot; checking for blockers again before {}", what(job)),
        ),
        Phase::Draining { job } => doing(Word::Draining, format!("draining before {}", what(job))),
        Phase::Recording { .. } => {
            doing(Word::Recording, "recording which workloads are running".to_owned())
        }
        Phase::Running { job } if state.command.is_some() => {
            doing(Word::Running, format!("waiting for {} to finish", what(job)))
        }
        Phase::Running { job } => doing(
            Word::CommandLost,
            format!(
                "`rebootctl run` has disconnected, and {} may still be running; the slot is kept until you run \
                    `rebootctl cancel` or the machine reboots",
                what(job)
            ),
        ),
        Phase::Applying { job, .. } if job.is_image() => {
            doing(Word::Applying, format!("checking whether the machine has booted into {}", what(job)))
        }
        Phase::Applying { job, .. } => doing(Word::Applying, format!("installing {}", what(job))),
        Phase::Deciding { .. } => {
            doing(Word::Deciding, "checking whether a reboot is needed".to_owned())
        }
        Phase::Rebooting { reasons, requests, .. } => doing(
            Word::Rebooting,
            format!("rebooting (attempt {requests}): {}", reasons.join(", ")),
        ),
        Phase::Restoring { .. } => {
            doing(Word::Restoring, "starting the workloads that were running before".to_owned())
        }
        Phase::Verifying { failing, healthy_since: None, .. } if !failing.is_empty() => {
            doing(Word::NotHealthy, format!("not healthy yet: {}", failing.join("; ")))
        }
        Phase::Verifying { .. } => {
            doing(Word::Verifying, "healthy so far; waiting to see that the machine stays healthy".to_owned())
        }
        Phase::Confirming { .. } => {
            doing(Word::Confirming, "confirming the machine's new state and cleaning up".to_owned())
        }
        Phase::Returning { .. } => {
            doing(Word::Returning, "putting the node back into service".to_owned())
        }
        Phase::Undoing { job, reason, .. } if job.is_image() => {
            doing(Word::Undoing, format!("rolling back to the previous system: {reason}"))
        }
        Phase::Undoing { reason, .. } => {
            doing(Word::Undoing, format!("rolling back to the previous packages: {reason}"))
        }
        Phase::Releasing { .. } => match &state.task {
            Task::Later { error, .. } if !error.is_empty() => {
                doing(Word::Releasing, format!("cannot release the slot yet: {error}"))
            }
            _ => doing(Word::Releasing, "releasing the slot".to_owned()),
        },
        Phase::Failed { job, reason, halted, .. } => {
            doing(Word::Failed, failed(job, reason, *halted))
        }
    }
}

fn failed(job: &Job, reason: &str, halted: bool) -> String {
    let what = match job.purpose {
        Purpose::Rollback => "the rollback failed",
        _ if job.plan.is_some() => "the update failed",
        Purpose::Command(_) => "this machine is not healthy after a command",
        Purpose::Rehearsal => "this machine is not healthy after the reboot rehearsal",
        Purpose::Update | Purpose::Image => "this machine is not healthy after a reboot",
    };
    let group = if halted { "is halted" } else { "is being halted" };
    format!(
        "{what}: {reason}; the slot is kept and the group {group} (repair this machine and run `rebootctl \
            resume`, or run `rebootctl accept` to keep it as it is)"
    )
}

/// Reports that the last cycle was a successful reboot rehearsal, or that an administrator accepted
/// its failures.
fn last(state: &State) -> Option<Verdict> {
    let last = state.last.as_ref()?;
    if last.rehearsal {
        let text = "the reboot rehearsal succeeded: everything that was running before it came back";
        return Some(Verdict::new(Word::Rehearsed, text).since(last.at));
    }
    let accepted = last.accepted.as_ref()?;
    let why = if accepted.why.is_empty() { String::new() } else { format!(" ({})", accepted.why) };
    let text =
        format!("{} accepted this machine despite failures{why}: {}", accepted.by, accepted.what.join("; "));
    Some(Verdict::new(Word::Accepted, text).since(accepted.at))
}

/// Returns the notes of the last rollback. They are shown for a week, or until the next rollback.
fn rollback_notes(state: &State, now: Now) -> Option<Verdict> {
    let is_recent = |since| now.wall.duration_since(since).as_hours() < 7 * 24;
    state.rollback_notes.clone().filter(|notes| notes.since.is_some_and(is_recent))
}

fn down_without_slot(state: &State, policy: &Policy, now: Now) -> Option<Verdict> {
    let back = state.outage.filter(|outage| outage.is_news(now.wall))?.back;
    Some(Verdict::new(Word::DownWithoutSlot, outage::sentence(&policy.name, back)).since(back))
}

/// Reports that a failed machine has staged another update, which may fix the failure.
fn cure(state: &State, policy: &Policy) -> Option<Verdict> {
    let Phase::Failed { job, .. } = &state.phase else { return None };
    let next = gate::cure(state, policy, job)?;
    let text = format!(
        "another update is staged and may fix the failure ({}): run `rebootctl resume` to install it",
        next.reason
    );
    Some(Verdict::new(Word::CureStaged, text))
}

fn idle(state: &State, policy: &Policy, now: Now) -> Verdict {
    if let Some(job) = gate::wanted(state, policy) {
        return match gate::may_begin(state, policy, now, &job) {
            Ok(()) => Verdict::new(Word::Ready, format!("about to queue for {}", what(&job))),
            Err(verdict) => verdict,
        };
    }
    match &state.supply.task {
        SupplyTask::Checking { .. } => {
            let usual = || Verdict::new(Word::Checking, "checking for updates");
            return slow_check(state, now).unwrap_or_else(usual);
        }
        SupplyTask::Staging { plan, .. } => {
            let text = format!("staging {} ({})", plan.id.short(), plan.in_short());
            return Verdict::new(Word::Staging, text);
        }
        SupplyTask::Idle => {}
    }
    if state.staged.as_ref().is_some_and(|staged| staged.choice != policy.choice) {
        let text = "the staged update will not be installed, because it was selected under different [packages] or \
            [canary] settings; the next check replaces it";
        return Verdict::new(Word::RulesChanged, text);
    }
    if let Some(problem) = &state.supply.problem {
        return problem.clone();
    }
    if let Some(refused) = rollback_refused(state) {
        return refused;
    }
    if let Some(denied) = denied(state).next() {
        return denied;
    }
    if let Some(refused) = refused(state) {
        return refused;
    }
    if let Some(faulty) = faulty(state) {
        return faulty;
    }
    if let Some(unfinished) = &state.unfinished {
        return unfinished.clone();
    }
    if let Some(upgrade) = upgrade(state) {
        return upgrade;
    }
    if let Some(no_room) = no_room(state) {
        return no_room;
    }
    if let Some(rolled_back) = rolled_back(state) {
        return rolled_back;
    }
    if let Some(hole) = hole(state) {
        return hole;
    }
    if let Some(behind) = behind_canary(state) {
        return behind;
    }
    match state.supply.last_ok {
        // A separate verdict covers the reboot, so do not claim that none is pending.
        Some(at) if useless_reboot(state).is_some() || reboot_unknown(state).is_some() => {
            Verdict::new(Word::UpToDate, "nothing to install").since(at)
        }
        Some(at) => {
            Verdict::new(Word::UpToDate, "nothing to install and no reboot pending").since(at)
        }
        None => Verdict::new(Word::NotChecked, "no check for updates has run yet"),
    }
}

fn queued(state: &State, policy: &Policy, job: &Job, at: Timestamp) -> Verdict {
    if let Some(problem) = store_problem(state) {
        return problem;
    }
    let Some(views) = &state.store.view else {
        return Verdict::new(Word::Queued, format!("joining the queue for {}", what(job)))
            .since(at);
    };
    if let Some(halted) = halted(state) {
        return halted;
    }
    let whys = views.iter().filter_map(|(group, view)| {
        blocked(view, &policy.node).map(|why| format!("{}{why}", of(views, group)))
    });
    let text = match whys.collect::<Vec<_>>().join("; ") {
        none if none.is_empty() => "waiting in the queue for a slot".to_owned(),
        whys => format!("waiting in the queue: {whys}"),
    };
    Verdict::new(Word::Queued, text).since(at)
}

/// Returns a `group: ` prefix for a message, or an empty string if the node is in only one group.
fn of(views: &Views, group: &str) -> String {
    if views.len() > 1 { format!("{group}: ") } else { String::new() }
}

/// Reports that one of this machine's lock groups is halted.
fn halted(state: &State) -> Option<Verdict> {
    let views = state.store.view.as_ref()?;
    let halt = views.iter().find_map(|(group, view)| Some((group, view.slots.halt.as_ref()?)));
    let (group, halt) = halt?;
    let text = format!(
        "{}the group is halted by {}: {} (run `rebootctl resume` to continue)",
        of(views, group),
        halt.by,
        halt.reason
    );
    Some(Verdict::new(Word::Halted, text).since(halt.since))
}

/// Reports a requested reboot, rehearsal, rollback or installation that has no lock slot yet.
fn requested(state: &State, verdict: &Verdict) -> Option<Verdict> {
    let (what, since) = match (&state.request, gate::pending_rollback(state), state.at_once) {
        _ if state.phase.held().is_some() => return None,
        (Some(request), ..) if request.rehearsal => ("a reboot rehearsal", request.at),
        (_, Some(rollback), _) => ("a rollback", rollback.at),
        (Some(request), ..) => ("a reboot", request.at),
        (.., Some(at)) => ("an immediate installation", at),
        (None, None, None) => return None,
    };
    let text = format!(
        "{what} was requested and is waiting (`rebootctl cancel` cancels it): {}",
        verdict.text
    );
    Some(Verdict::new(Word::RebootRequested, text).since(since))
}

/// Reports what blocked the last attempt to start a cycle. Shown until an attempt succeeds, even
/// outside maintenance windows.
fn last_attempt(state: &State, policy: &Policy, now: Now) -> Option<Verdict> {
    let HoldOff { until, why } = state.hold_off.as_ref()?;
    let is_over =
        *until <= now.mono && matches!(state.phase, Phase::Steady | Phase::Probing { .. });
    let matters = why.word().is_none_or(|word| word.concern() != Concern::None)
        && !state.refused.as_ref().is_some_and(|refused| why.text.contains(&refused.why))
        && gate::wanted(state, policy).is_some();
    let text = format!("the last attempt was aborted: {}", why.text);
    (is_over && matters).then(|| Verdict { text, ..why.clone() })
}

/// Returns why `node` cannot get a slot in this lock group now, if the view shows a reason.
fn blocked(view: &SlotsView, node: &str) -> Option<String> {
    if let Some(own) = view.slots.holder(node).filter(|holder| holder.by_hand()) {
        let why = &own.reason;
        return Some(format!(
            "this node's slot was locked manually ({why}): run `rebootctl unlock` first"
        ));
    }
    let before = view.queue.iter().take_while(|ticket| ticket.node != node).last();
    let queue = before.map(|ticket| format!("behind {}", ticket.name));
    let holder = |h: &Holder| {
        if h.overdue { format!("{} (overdue)", h.name) } else { h.name.clone() }
    };
    let holders: Vec<String> = view.slots.holders.iter().map(holder).collect();
    let slots = if view.slots.available() == 0 {
        let (taken, max) = (holders.len(), view.slots.max);
        Some(format!("{taken} of {max} slot(s) taken by {}", holders.join(", ")))
    } else if view.settling {
        Some("the group is pausing after an unlock".to_owned())
    } else {
        None
    };
    let whys: Vec<String> = queue.into_iter().chain(slots).collect();
    (!whys.is_empty()).then(|| whys.join(", "))
}

fn store_problem(state: &State) -> Option<Verdict> {
    let (text, since) = state.store.error.as_ref()?;
    let seen = state.store.at.map_or("never".to_owned(), |at| at.to_string());
    let text = format!("the lock store cannot be reached: {text}; last seen: {seen}");
    Some(Verdict::new(Word::LockStoreUnreachable, text).since(*since))
}

fn reboot_unknown(state: &State) -> Option<Verdict> {
    match &state.reboot_needed {
        Evidence::Unknown { why } => Some(Verdict::new(
            Word::RebootUnknown,
            format!("not rebooting, because it is unknown whether a reboot is needed: {why}"),
        )),
        Evidence::Yes { .. } | Evidence::No => None,
    }
}

/// An update check counts as slow after this long. Checks normally take seconds, or a minute or two
/// on a slow link.
const SLOW: Duration = Duration::from_secs(5 * 60);

/// Reports an update check that is taking unusually long, so that a hang does not go unnoticed.
fn slow_check(state: &State, now: Now) -> Option<Verdict> {
    let SupplyTask::Checking { .. } = state.supply.task else { return None };
    let lasts = now.mono.since(state.supply.next_check);
    let text = format!(
        "the check for updates has been running for {} minutes; it times out after half an hour and is then retried",
        lasts.as_secs() / 60
    );
    (lasts >= SLOW).then(|| Verdict::new(Word::CheckSlow, text))
}

fn useless_reboot(state: &State) -> Option<Verdict> {
    match &state.reboot_needed {
        Evidence::Yes { reasons } if answered(reasons, &state.rebooted_for) => Some(Verdict::new(
            Word::RebootDidNotHelp,
            format!(
                "not rebooting again, because the last reboot did not clear these reasons: {}",
                reasons.join(", ")
            ),
        )),
        Evidence::Yes { .. } | Evidence::No | Evidence::Unknown { .. } => None,
    }
}

/// Reports an update whose installation was refused, whether or not it has been staged again since.
fn refused(state: &State) -> Option<Verdict> {
    let refused = state.refused.as_ref()?;
    let names: Vec<&str> = refused.packages.iter().map(|p| p.name.as_str()).take(NAMED).collect();
    let more = refused.packages.len().saturating_sub(names.len());
    let of = match (names.join(", "), more) {
        (none, _) if none.is_empty() => String::new(),
        (names, 0) => format!(" ({names})"),
        (names, more) => format!(" ({names} and {more} more)"),
    };
    let text = format!("an update{of} is pending, because it could not be installed: {}", refused.why);
    Some(Verdict::new(Word::UpdateWaits, text).since(refused.since))
}

/// Reports packages that failed to install and are now left out of updates.
fn faulty(state: &State) -> Option<Verdict> {
    let faulty = state.supply.kept_back.iter().filter(|kept| kept.why.code == Code::Failed);
    let each: Vec<String> =
        faulty.map(|kept| format!("{} {}: {}", kept.name, kept.version, kept.why.text)).collect();
    let text = format!("an update is kept back: {}", reason::list(&each, reason::MAX_BYTES));
    (!each.is_empty()).then(|| Verdict::new(Word::UpdateWaits, text))
}

fn rollback_refused(state: &State) -> Option<Verdict> {
    state.rollback.as_ref()?.refusal()
}

/// Reports package versions that `rebootctl rollback` has removed, and that the archive still
/// offers.
fn rolled_back(state: &State) -> Option<Verdict> {
    Some(Verdict::new(Word::RolledBack, describe_kept_back(state, &Code::RolledBack)?))
}

fn says_why(verdict: &Verdict, state: &State) -> bool {
    state.refused.as_ref().is_some_and(|refused| verdict.text.contains(&refused.why))
}

fn denied(state: &State) -> impl Iterator<Item = Verdict> {
    state.supply.offered.iter().filter_map(|offered: &PlanId| {
        let denied = state.denied.get(offered)?;
        let (id, why) = (offered.short(), &denied.reason);
        let text = format!(
            "{id} failed on this machine: {why} (run `rebootctl allow {id}` to try it again)"
        );
        Some(Verdict::new(Word::Denied, text).since(denied.at))
    })
}

/// Reports that this machine is being upgraded to another release of its distribution.
fn upgrade(state: &State) -> Option<Verdict> {
    let why = state.supply.kept_back.iter().map(|kept| &kept.why);
    let why = why.into_iter().find(|why| why.code == Code::NewRelease)?;
    Some(Verdict::new(Word::NewRelease, &why.text))
}

/// Reports updates that are kept back for lack of disk space.
fn no_room(state: &State) -> Option<Verdict> {
    Some(Verdict::new(Word::NoRoom, describe_kept_back(state, &Code::Space)?))
}

/// Reports updates that the canary group has not verified yet, or whose soak time has not passed.
fn behind_canary(state: &State) -> Option<Verdict> {
    Some(Verdict::new(Word::CanaryWaits, describe_kept_back(state, &Code::Canary)?))
}

/// Names the first update that is kept back with `code`, and counts the others.
fn describe_kept_back(state: &State, code: &Code) -> Option<String> {
    let mut kept = state.supply.kept_back.iter().filter(|kept| kept.why.code == *code);
    let first = kept.next()?;
    let more = match kept.count() {
        0 => String::new(),
        more => format!(" (and {more} more)"),
    };
    Some(format!("the update of {}{more} is kept back: {}", first.name, first.why.text))
}

/// Reports security updates that stay kept back until an administrator acts.
fn hole(state: &State) -> Option<Verdict> {
    let since = state.supply.hole_since?;
    let open: Vec<_> = state.supply.kept_back.iter().filter(|kept| kept.leaves_a_hole()).collect();
    let each = open
        .iter()
        .take(NAMED)
        .map(|kept| format!("{} {}: {}", kept.name, kept.version, kept.why.text));
    let each = each.collect::<Vec<_>>().join("; ");
    let more = match open.len().saturating_sub(NAMED) {
        0 => String::new(),
        more => format!("; and {more} more"),
    };
    let text = format!("security updates are kept back: {each}{more}");
    (!open.is_empty()).then(|| Verdict::new(Word::SecurityWaits, text).since(since))
}

fn retrying(state: &State) -> Option<Verdict> {
    match &state.task {
        Task::Later { error, tries, since, .. } if !error.is_empty() => {
            let text = format!("{} failed {tries} time(s): {error}", state.phase.word());
            Some(Verdict::new(Word::Retrying, text).since(*since))
        }
        Task::Due | Task::Running { .. } | Task::Later { .. } => None,
    }
}

fn what(job: &Job) -> String {
    match &job.plan {
        Some(_) if job.is_rollback() => format!("the {}", job.reason),
        Some(plan) => format!("{} ({})", plan.short(), job.reason),
        None if job.caller().is_some() => format!("a command ({})", job.reason),
        None => format!("a reboot ({})", job.reason),
    }
}

/// Reports the workloads that are still starting. Returns `None` if the cycle is not waiting for
/// any.
#[must_use]
pub fn awaited(state: &State) -> Option<Verdict> {
    let awaited = &state.patience.awaited;
    let wrong = match &state.phase {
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
    let mut text = format!("waiting for workloads that are still starting: {}", sentences.join("; "));
    if !wrong.is_empty() {
        text = format!("{text}; not healthy yet: {}", wrong.join("; "));
    }
    let since = awaited.iter().filter_map(|awaited| awaited.since).min();
    Some(Verdict::new(Word::StillStarting, text).since(since.unwrap_or(state.entered.wall)))
}
