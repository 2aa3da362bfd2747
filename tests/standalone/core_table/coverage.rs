//! Checks that the transition table covers every phase, task, event and outcome. Exhaustive matches
//! give each variant an index, and every index must occur in the table.

use std::collections::BTreeSet;

use lockkeeper_core::cycle::{
    event::{AdminRequest, EffectOutcome, Event},
    state::{CycleOutcome, FailureCause, Phase, PhaseEffectStatus, PreparationTask},
};

use super::{events, situations};

fn phase_index(phase: &Phase) -> usize {
    match phase {
        Phase::Steady => 0,
        Phase::Probing { .. } => 1,
        Phase::Queued { .. } => 2,
        Phase::Leaving => 3,
        Phase::Preflight { .. } => 4,
        Phase::Draining { .. } => 5,
        Phase::Recording { .. } => 6,
        Phase::Applying { .. } => 7,
        Phase::Deciding { .. } => 8,
        Phase::Rebooting { .. } => 9,
        Phase::Restoring { .. } => 10,
        Phase::Verifying { .. } => 11,
        Phase::Confirming { .. } => 12,
        Phase::Releasing { ended: CycleOutcome::Done, .. } => 13,
        Phase::Releasing { ended: CycleOutcome::Aborted, .. } => 14,
        Phase::Failed { cause: FailureCause::Apply, .. } => 15,
        Phase::Failed { cause: FailureCause::Reboot, .. } => 16,
        Phase::Failed { cause: FailureCause::Health, halted: false, .. } => 17,
        Phase::Failed { cause: FailureCause::Health, halted: true, .. } => 18,
        Phase::Undoing { .. } => 19,
        Phase::Releasing { ended: CycleOutcome::RolledBack, .. } => 20,
        Phase::Returning { .. } => 21,
        Phase::Running { .. } => 22,
    }
}

fn event_index(event: &Event) -> usize {
    match event {
        Event::Tick => 0,
        Event::PolicyChanged => 1,
        Event::Store(Ok(_)) => 2,
        Event::Store(Err(_)) => 3,
        Event::Admin(AdminRequest::Check) => 4,
        Event::Admin(AdminRequest::Reboot { now: false }) => 5,
        Event::Admin(AdminRequest::Reboot { now: true }) => 6,
        Event::Admin(AdminRequest::Cancel) => 7,
        Event::Done { .. } => 8,
        Event::Allow(_) => 9,
        Event::Packages(_) => 10,
        Event::Accept(_) => 11,
        Event::Admin(AdminRequest::Rehearse { .. }) => 12,
        Event::Admin(AdminRequest::Apply) => 13,
        Event::Command(_) => 14,
        Event::RollBack(_) => 15,
        Event::Install(_) => 16,
        Event::QuarantineRead(_) => 17,
        Event::QuarantineLifted(_) => 18,
        Event::QuarantineCompared { .. } => 19,
        Event::ChangesFound(_) => 20,
        Event::OldCode(_) => 21,
        Event::NamesMatched(_) => 22,
        Event::LateFailure(_) => 23,
        Event::LossesAccepted(_) => 24,
        Event::RetryFacts(_) => 25,
        Event::Ordered { .. } => 26,
        Event::GroupReviewed(_) => 27,
        Event::StageDeleted => 28,
        Event::Queue(_) => 29,
    }
}

fn outcome_index(outcome: &EffectOutcome) -> usize {
    match outcome {
        EffectOutcome::Checked { .. } => 0,
        EffectOutcome::Staged => 1,
        EffectOutcome::Probed { .. } => 2,
        EffectOutcome::SlotGranted => 3,
        EffectOutcome::LeftQueue { held: false } => 4,
        EffectOutcome::LeftQueue { held: true } => 5,
        EffectOutcome::Drained => 6,
        EffectOutcome::Recorded => 7,
        EffectOutcome::Applied => 8,
        EffectOutcome::ApplyRefused(_) => 9,
        EffectOutcome::ApplyFailed(_) => 10,
        EffectOutcome::RebootEvidenceRead(_) => 11,
        EffectOutcome::RebootAccepted => 12,
        EffectOutcome::RebootRefused(..) => 13,
        EffectOutcome::Restored(_) => 14,
        EffectOutcome::Verified(_) => 15,
        EffectOutcome::Confirmed => 16,
        EffectOutcome::Released => 17,
        EffectOutcome::Halted => 18,
        EffectOutcome::Failed(_) => 19,
        EffectOutcome::RolledBack { .. } => 20,
        EffectOutcome::RollbackImpossible(_) => 21,
        EffectOutcome::RollbackFailed(_) => 22,
        EffectOutcome::Undrained => 23,
        EffectOutcome::HookFailed(_) => 24,
        EffectOutcome::Metered(_) => 25,
        EffectOutcome::StillStarting(_) => 26,
        EffectOutcome::NotInstalled => 27,
        EffectOutcome::Quarantined(_) => 28,
    }
}

fn preparation_task_index(task: &PreparationTask) -> usize {
    match task {
        PreparationTask::Idle => 0,
        PreparationTask::Checking { .. } => 1,
        PreparationTask::Staging { .. } => 2,
    }
}

fn task_index(task: &PhaseEffectStatus) -> usize {
    match task {
        PhaseEffectStatus::Due => 0,
        PhaseEffectStatus::Running { .. } => 1,
        PhaseEffectStatus::Later { .. } => 2,
    }
}

fn assert_all_covered(kind: &str, indexes: impl Iterator<Item = usize>, count: usize) {
    let seen: BTreeSet<usize> = indexes.collect();
    let all: BTreeSet<usize> = (0..count).collect();
    assert_eq!(seen, all, "the table must cover every {kind} variant");
}

#[test]
fn table_covers_every_variant() {
    let rows = situations::all_situations();
    assert_all_covered("phase", rows.iter().map(|row| phase_index(&row.state.phase)), 23);
    assert_all_covered(
        "preparation task",
        rows.iter().map(|row| preparation_task_index(&row.state.preparation.task)),
        3,
    );
    assert_all_covered("task", rows.iter().map(|row| task_index(&row.state.task)), 3);
    assert_all_covered(
        "event",
        events::all_events(events::STALE_EFFECT_ID).iter().map(|(_, e)| event_index(e)),
        30,
    );
    assert_all_covered("outcome", events::outcomes().iter().map(|(_, o)| outcome_index(o)), 29);
}
