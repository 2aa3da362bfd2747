//! The verdicts about updates that are refused, denied or kept back. [`super::explain`] combines them
//! with the others.

use std::collections::BTreeSet;

use super::{
    failure_reason,
    state::{LastCycle, State},
    verdict::{Verdict, VerdictCode},
};
use crate::{
    packages::{kept_back::KeepBackCode, plan::PlanId},
    quarantine::{QuarantineEntry, retry::Retry},
    reason::Reason,
};

/// The most packages that one verdict lists by name.
const MAX_NAMED_PACKAGES: usize = 5;

/// Reports an update whose installation was refused, whether or not it has been staged again since.
pub(super) fn refused_update_verdict(state: &State) -> Option<Verdict> {
    let refused = state.refused.as_ref()?;
    let names: Vec<&str> =
        refused.packages.iter().map(|p| p.name.as_str()).take(MAX_NAMED_PACKAGES).collect();
    let more = refused.packages.len().saturating_sub(names.len());
    let package_list = match (names.join(", "), more) {
        (none, _) if none.is_empty() => String::new(),
        (names, 0) => format!(" ({names})"),
        (names, more) => format!(" ({names} and {more} more)"),
    };
    let text = format!(
        "an update{package_list} could not be installed, and waits for the next attempt: {}",
        refused.why
    );
    Some(Verdict::new(VerdictCode::UpdateWaits, text).with_start_time(refused.since))
}

/// Reports packages that failed to install and are now left out of updates.
pub(super) fn failed_packages_verdict(state: &State) -> Option<Verdict> {
    let faulty =
        state.preparation.kept_back.iter().filter(|kept| kept.why.code == KeepBackCode::Failed);
    let entries: Vec<String> =
        faulty.map(|kept| format!("{} {}: {}", kept.name, kept.version, kept.why.text)).collect();
    let text = format!(
        "an update is kept back: {}",
        failure_reason::join_sentences_within_limit(
            &entries,
            failure_reason::MAX_FAILURE_REASON_BYTES
        )
    );
    (!entries.is_empty()).then(|| Verdict::new(VerdictCode::UpdateWaits, text))
}

/// Reports the updates whose wait only a person can end.
pub(super) fn endless_wait_verdict(state: &State) -> Option<Verdict> {
    let reasons = state.preparation.kept_back.iter().map(|kept| &kept.why);
    let waiting = reasons.filter(|why| why.code == KeepBackCode::ConvertsData || why.needs_person);
    let texts = Vec::from_iter(waiting.map(|why| &*why.text).collect::<BTreeSet<_>>());
    (!texts.is_empty()).then(|| Verdict::new(VerdictCode::UpdateWaits, texts.join("; ")))
}

/// Reports the updates that are kept back because they are quarantined.
pub(super) fn quarantined_verdict(state: &State) -> Option<Verdict> {
    let kept_back = state.preparation.kept_back.iter();
    let waiting: Vec<_> = kept_back.filter(|kept| kept.why.quarantine.is_some()).collect();
    let first = waiting.first()?;
    let names = waiting.iter().map(|kept| kept.name.as_str());
    let kind =
        if waiting.iter().any(|kept| kept.security) { "a security update" } else { "an update" };
    let names = crate::text::abbreviated_list(names, MAX_NAMED_PACKAGES);
    let retry = state.quarantine.retries.iter().find_map(Retry::outlook);
    let retry = retry.map_or_default(|retry| format!(", but this machine {}", retry.text));
    let text = first.why.text.after(format!("{kind} is kept back ({names}){retry}: "));
    let entries = state.quarantine.entries();
    let awaited = entries
        .filter(|entry| waiting.iter().any(|kept| kept.why.quarantine.as_ref() == Some(&entry.id)));
    let since = awaited.map(|entry| entry.since).min().or(state.preparation.last_ok);
    Some(Verdict { since, ..Verdict::new(VerdictCode::Quarantined, text) })
}

pub(super) fn rollback_refused_verdict(state: &State) -> Option<Verdict> {
    state.rollback.as_ref()?.refusal_verdict(state.phase.job_holding_slot().is_some())
}

/// Reports package versions that `rebootctl rollback` has removed, and that
/// the archive still offers.
pub(super) fn rolled_back_packages_verdict(state: &State) -> Option<Verdict> {
    Some(Verdict::new(
        VerdictCode::RolledBack,
        describe_kept_back_updates(state, &KeepBackCode::RolledBack)?,
    ))
}

pub(super) fn verdict_mentions_refused_update(verdict: &Verdict, state: &State) -> bool {
    state.refused.as_ref().is_some_and(|refused| verdict.text.contains(&refused.why))
}

pub(super) fn denied_plan_verdict(state: &State) -> Option<Verdict> {
    // Until the next check, the plan that has just been rolled back still counts as offered. So it
    // does while the quarantine keeps it from being offered.
    let is_unchecked =
        |last: &&LastCycle| state.preparation.last_ok.is_none_or(|checked| checked <= last.at);
    let is_quarantined = |last: &&LastCycle| {
        let denied = last.plan.as_ref().and_then(|plan| state.denied.get(plan));
        let is_awaited = |entry: &QuarantineEntry| {
            let mut kept_back = state.preparation.kept_back.iter();
            kept_back.any(|kept| kept.why.quarantine.as_ref() == Some(&entry.id))
        };
        let mut own = state
            .quarantine
            .entries()
            .filter(|entry| entry.plan.is_none() || entry.plan == last.plan);
        denied.is_some_and(|denied| denied.quarantined) && own.any(is_awaited)
    };
    let rolled_back = state.last.as_ref().filter(|last| is_unchecked(last) || is_quarantined(last));
    let plans =
        [state.preparation.offered.as_ref(), rolled_back.and_then(|last| last.plan.as_ref())];
    let ready = state.changes.available.ready.iter().map(|change| &change.id);
    plans.into_iter().flatten().chain(ready).find_map(|offered: &PlanId| {
        let denied = state.denied.get(offered).filter(|_| !state.quarantine.will_retry(offered))?;
        // After a lift, the next check ends the denial.
        let may_be_its_entry = |entry: &QuarantineEntry| {
            entry.plan.as_ref().is_none_or(|plan| state.denied.contains_key(plan))
                || state.quarantine.retries.iter().any(|retry| retry.entry == entry.id)
        };
        if denied.quarantined && !state.quarantine.entries().any(may_be_its_entry) {
            return None;
        }
        let id = offered.short();
        let failure = denied.reason.after(format!("{id} failed on this machine: "));
        let text = failure.and(format!(" (run `rebootctl allow {id}` to try it again)"));
        Some(Verdict::new(VerdictCode::Denied, text).with_start_time(denied.at))
    })
}

/// Reports that this machine is being upgraded to another release of its distribution.
pub(super) fn distribution_upgrade_verdict(state: &State) -> Option<Verdict> {
    let why = state.preparation.kept_back.iter().map(|kept| &kept.why);
    let why = why.into_iter().find(|why| why.code == KeepBackCode::NewRelease)?;
    Some(Verdict::new(VerdictCode::NewRelease, &why.text))
}

/// Reports an update that an obstacle keeps from this machine alone. The fleet's entries have incidents.
pub(super) fn obstacle_verdict(state: &State) -> Option<Verdict> {
    let (memory, is_idle) = (&state.quarantine, state.phase.job_holding_slot().is_none());
    let is_blocked =
        |id: &String| memory.retries.iter().any(|retry| retry.entry == *id && retry.is_blocked());
    let entry = memory.local.entries.iter().find(|entry| is_idle && is_blocked(&entry.id))?;
    let text =
        entry.reason.after(format!("{} cannot be installed on this machine: ", entry.summary()));
    Some(Verdict::new(VerdictCode::UpdateWaits, text).with_start_time(entry.since))
}

/// Reports updates that are kept back for lack of disk space.
pub(super) fn no_space_verdict(state: &State) -> Option<Verdict> {
    Some(Verdict::new(
        VerdictCode::NoRoom,
        describe_kept_back_updates(state, &KeepBackCode::Space)?,
    ))
}

/// Reports updates that the canary group has not verified yet, or that are too young.
pub(super) fn soak_wait_verdict(state: &State) -> Option<Verdict> {
    [(VerdictCode::CanaryWaits, KeepBackCode::Canary), (VerdictCode::AgeWaits, KeepBackCode::Age)]
        .into_iter()
        .find_map(|(code, kept)| {
            Some(Verdict::new(code, describe_kept_back_updates(state, &kept)?))
        })
}

/// Names the first update that is kept back with `code`, and counts the others.
fn describe_kept_back_updates(state: &State, code: &KeepBackCode) -> Option<Reason> {
    let mut kept = state.preparation.kept_back.iter().filter(|kept| kept.why.code == *code);
    let first = kept.next()?;
    let more = match kept.count() {
        0 => String::new(),
        more => format!(" (and {more} more)"),
    };
    Some(first.why.text.after(format!("the update of {}{more} is kept back: ", first.name)))
}

/// Reports security updates that stay kept back until an administrator acts.
pub(super) fn security_kept_back_verdict(state: &State) -> Option<Verdict> {
    let since = state.preparation.security_kept_back_since?;
    let kept_back: Vec<_> = state
        .preparation
        .kept_back
        .iter()
        .filter(|kept| kept.is_blocked_security_update())
        .collect();
    let entries = kept_back
        .iter()
        .take(MAX_NAMED_PACKAGES)
        .map(|kept| format!("{} {}: {}", kept.name, kept.version, kept.why.text));
    let entries = entries.collect::<Vec<_>>().join("; ");
    let more = match kept_back.len().saturating_sub(MAX_NAMED_PACKAGES) {
        0 => String::new(),
        more => format!("; and {more} more"),
    };
    let text = format!("security updates kept back: {entries}{more}");
    (!kept_back.is_empty())
        .then(|| Verdict::new(VerdictCode::SecurityWaits, text).with_start_time(since))
}

/// Reports security updates that the configuration leaves out, so that the machine is not called
/// up to date.
pub(super) fn security_pending_verdict(state: &State) -> Option<Verdict> {
    let kept: Vec<_> = state.preparation.kept_back.iter().filter(|kept| kept.security).collect();
    let names = crate::text::abbreviated_list(
        kept.iter().map(|kept| kept.name.as_str()),
        MAX_NAMED_PACKAGES,
    );
    let start =
        format!("nothing will be installed, but security updates are kept back ({names}): ");
    let text = kept.first()?.why.text.after(start);
    Some(Verdict::new(VerdictCode::SecurityPending, text))
}

/// Reports the ready changes that start no cycle on this machine.
pub(super) fn contained_changes_verdict(state: &State) -> Option<Verdict> {
    let names = crate::text::abbreviated_list(
        state.contained_changes().map(|change| change.name.as_str()),
        MAX_NAMED_PACKAGES,
    );
    let text =
        format!("new container images wait for the next cycle, or for `rebootctl apply`: {names}");
    (!names.is_empty()).then(|| Verdict::new(VerdictCode::ImagesNewer, text))
}
