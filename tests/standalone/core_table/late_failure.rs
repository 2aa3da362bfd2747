//! Tests what follows when a service fails after its update was confirmed.

use lockkeeper_core::{
    cycle::{
        event::{AdminRequest, EffectOutcome, Event},
        gate,
        policy::Policy,
        service::LateFailure,
        state::{FailureCause, Phase, State},
        step::step,
    },
    packages::version::NamedVersion,
    quarantine::proof::RetryFacts,
    quarantine::{Quarantine, QuarantineEntry},
};
use support::builders::{NOON, idle_state, now, plan, policy, staged_state, wall};

use super::rollback::{complete_effect, explanation_text, handle_event, noon, probed};

pub fn failure_of(suspect: &str, may_roll_back: bool) -> Event {
    Event::LateFailure(Some(Box::new(late_failure(suspect, may_roll_back))))
}

fn late_failure(suspect: &str, may_roll_back: bool) -> LateFailure {
    let versions = [NamedVersion::new(suspect, "0.9")];
    let reason = format!("{suspect}.service has failed");
    let entry = QuarantineEntry::new(versions, Some(&plan(2)), ("", reason), wall(NOON));
    let entry = QuarantineEntry { plan: Some(plan(2).id), ..entry };
    LateFailure {
        entry,
        since: wall(NOON),
        may_roll_back,
        is_edited: false,
        services: ["web.service".to_owned()].into(),
        change: None,
        converts: None,
        disturbances: Vec::new(),
        others: Vec::new(),
    }
}

/// Returns the state in which the slot has just been granted.
fn with_slot() -> State {
    let state = handle_event(&idle_state(noon()), failure_of("web", true)).state;
    let queued = complete_effect(&state, probed(Vec::new())).state;
    complete_effect(&queued, EffectOutcome::SlotGranted).state
}

#[test]
fn an_early_failure_takes_a_slot_outside_the_window_and_ends_like_a_failed_health_check() {
    let mut state = with_slot();
    for outcome in [probed(Vec::new()), EffectOutcome::Drained, EffectOutcome::Recorded] {
        state = complete_effect(&state, outcome).state;
    }
    let Phase::Failed { cause: FailureCause::Health, job, .. } = &state.phase else {
        panic!("{:?}", state.phase)
    };
    assert_eq!((&job.plan, &state.rollback), (&Some(plan(2).id), &None));
    assert_eq!(state.quarantine.effective().entries[0].summary(), "web 0.9");
}

#[test]
fn a_repair_before_the_drain_ends_the_rollback() {
    let repaired = handle_event(&with_slot(), Event::LateFailure(None)).state;
    let state = complete_effect(&repaired, probed(Vec::new())).state;
    assert_eq!(state.phase.name(), "releasing");
    assert_eq!(complete_effect(&state, EffectOutcome::Released).state.rollback, None);
}

#[test]
fn a_cancelled_rollback_is_not_requested_again() {
    let state = handle_event(&idle_state(noon()), failure_of("web", true)).state;
    assert!(state.rollback.is_some());
    let cancelled = handle_event(&state, Event::Admin(AdminRequest::Cancel)).state;
    assert_eq!(handle_event(&cancelled, failure_of("web", true)).state.rollback, None);
}

#[test]
fn any_other_failure_waits_for_a_person() {
    let without_rollbacks = Policy { roll_back: false, ..policy("web-1") };
    for (policy, may_roll_back) in [(policy("web-1"), false), (without_rollbacks, true)] {
        let state =
            step(&idle_state(noon()), &policy, noon(), failure_of("web", may_roll_back)).state;
        assert_eq!((state.phase.name(), &state.rollback), ("steady", &None));
        assert!(
            explanation_text(&state)
                .contains("failed-later: since the last update, web.service has failed")
        );
    }
}

#[test]
fn the_failures_of_other_changes_are_named_and_quarantined_once() {
    let edited = LateFailure { is_edited: true, ..late_failure("mail", false) };
    let others = vec![late_failure("cache", false), edited];
    let all = LateFailure { others, ..late_failure("web", false) };
    let found = || Event::LateFailure(Some(Box::new(all.clone())));
    let due = |state: &State| -> Vec<QuarantineEntry> {
        state.late_failure.as_ref().unwrap().entries_to_quarantine().cloned().collect()
    };
    let mut state = handle_event(&idle_state(noon()), found()).state;
    assert!(explanation_text(&state).contains("also, cache.service has failed"));
    let entries = due(&state);
    let names: Vec<String> = entries.iter().map(QuarantineEntry::summary).collect();
    assert_eq!(names, ["web 0.9", "cache 0.9"]);
    // They are stored and lifted, and then the first service is repaired.
    for event in [
        Event::QuarantineRead(Quarantine { entries, ..Quarantine::default() }),
        Event::QuarantineRead(Quarantine::default()),
        found(),
        failure_of("cache", false),
    ] {
        state = handle_event(&state, event).state;
        assert!(due(&state).is_empty(), "{:?}", state.late_failure);
    }
}

#[test]
fn only_an_update_that_replaces_the_suspect_begins() {
    let staged = staged_state(noon());
    let replaced = staged.staged.as_ref().unwrap().plan.packages[0].source_version().name;
    for (suspect, begins) in [(replaced.as_str(), true), ("another", false)] {
        let state = handle_event(&staged, failure_of(suspect, false)).state;
        assert_eq!(gate::pending_job(&state, &policy("web-1")).is_some(), begins, "{suspect}");
        assert_eq!(
            handle_event(&state, Event::Admin(AdminRequest::Apply)).ignored.is_none(),
            begins
        );
    }
}

#[test]
fn a_version_is_proven_once_its_service_has_run_with_it_for_a_day() {
    let mut failed = handle_event(&idle_state(noon()), failure_of("web", false)).state;
    let entry = failed.late_failure.as_ref().unwrap().failure.entry.clone();
    let stored = Quarantine { entries: vec![entry.clone()], ..Quarantine::default() };
    failed = handle_event(&failed, Event::QuarantineRead(stored)).state;
    failed.old_code = Some([].into());
    let facts = |is_down: bool, installed| {
        let service = || "web.service".to_owned();
        Event::RetryFacts(Box::new(RetryFacts {
            down: is_down.then(service).into_iter().collect(),
            started: [(service(), Some(wall(NOON)))].into(),
            installed,
            faults: Vec::new(),
        }))
    };
    let runs = || facts(false, entry.named_versions());
    let ended = || Event::LateFailure(None);
    for (case, events, is_proven) in [
        ("repaired", vec![ended(), runs()], true),
        ("still crashing", vec![runs()], false),
        ("only stopped", vec![ended(), facts(true, entry.named_versions())], false),
        ("downgraded", vec![ended(), facts(false, [].into())], false),
        ("failed again", vec![ended(), runs(), failure_of("web", false), ended()], false),
    ] {
        let state = events.into_iter().fold(failed.clone(), |state, event| {
            step(&state, &policy("web-1"), now(NOON, 0), event).state
        });
        let found = [23, 24].map(|hours| {
            state.quarantine.retries[0].lift("web-1", wall(NOON + hours * 3600)).is_some()
        });
        assert_eq!(found, [false, is_proven], "{case}");
    }
}
