//! Tests `rebootctl run`, and the reporting of reboots that happened without a lock slot.

use lockkeeper_core::{
    cycle::{
        blocker::{BlockerProbeResult, CycleBlockerKind},
        command::{Command, RunCommandCallerId, RunCommandEvent, RunCommandProgress},
        event::{AdminRequest, EffectOutcome, Event},
        explain::explain_agent_state,
        invariants::check_step_invariants,
        resume::resume_from_stored_state,
        state::{PhaseEffectStatus, State},
        step::step,
    },
    health::Evidence,
    lock::semaphore::{LockGroupView, LockSlotHolder},
};
use support::builders::{
    NOON, boot, completes_running_effect, done, idle_state, now, policy, staged_state, wall,
};

pub fn own_caller() -> RunCommandCallerId {
    RunCommandCallerId("bus:1.7".to_owned())
}

pub fn sample_command() -> Command {
    Command { caller: own_caller(), reason: "apt, by root".to_owned() }
}

/// Handles `event` outside the maintenance window, asserts the invariants, and returns the new
/// state.
fn handle_event(state: &State, event: Event) -> State {
    let (policy, at, answered) =
        (policy("web-1"), now(NOON, 1000), completes_running_effect(state, &event));
    let result = step(state, &policy, at, event);
    assert_eq!(check_step_invariants(state, &result, &policy, at, answered), Ok(()));
    result.state
}

fn complete_effect(state: &State, outcome: EffectOutcome) -> State {
    let PhaseEffectStatus::Running { id, .. } = state.task else {
        panic!("no effect is running: {state:?}")
    };
    handle_event(state, done(id, outcome))
}

/// Runs the cycle of a `rebootctl run` command up to `phase`, on a machine with a staged update.
fn advance_to_phase(phase: &str) -> State {
    let clear = || EffectOutcome::Probed {
        inhibitors: Evidence::No,
        quorum: Evidence::No,
        blockers: Vec::new(),
    };
    let mut outcomes = [
        clear(),
        EffectOutcome::SlotGranted,
        clear(),
        EffectOutcome::Drained,
        EffectOutcome::Recorded,
    ]
    .into_iter();
    let mut state = handle_event(
        &staged_state(now(NOON, 0)),
        Event::Command(RunCommandEvent::Requested(sample_command())),
    );
    while state.phase.name() != phase {
        assert_eq!(state.run_command_progress(&own_caller()), RunCommandProgress::Waiting);
        state = complete_effect(&state, outcomes.next().unwrap());
    }
    state
}

fn restart_agent(state: State, in_boot: u32) -> State {
    resume_from_stored_state(state, &boot(in_boot), &policy("web-1"), now(NOON, 1000)).state
}

#[test]
fn only_the_caller_runs_and_ends_its_command_and_nothing_is_installed() {
    let other = RunCommandCallerId("bus:1.8".to_owned());
    let second = Event::Command(RunCommandEvent::Requested(Command {
        caller: other.clone(),
        ..sample_command()
    }));
    assert_eq!(
        handle_event(&advance_to_phase("queued"), second.clone()).command,
        Some(sample_command())
    );
    let mut state = restart_agent(advance_to_phase("running"), 1);
    for event in [
        second,
        Event::Command(RunCommandEvent::Ended(other.clone())),
        Event::Admin(AdminRequest::Cancel),
    ] {
        state = handle_event(&state, event);
        assert_eq!(
            (state.run_command_progress(&own_caller()), state.run_command_progress(&other)),
            (RunCommandProgress::Go, RunCommandProgress::Over)
        );
    }
    let state = handle_event(&state, Event::Command(RunCommandEvent::Ended(own_caller())));
    assert_eq!(
        (state.phase.name(), state.run_command_progress(&own_caller())),
        ("restoring", RunCommandProgress::Ending)
    );
    assert_eq!(state.phase.job_holding_slot().unwrap().plan, None);
}

#[test]
fn a_check_that_cannot_be_run_ends_the_command_before_the_drain() {
    let reasons = vec!["check 10-disk.sh cannot be run".to_owned()];
    let probed = EffectOutcome::Probed {
        inhibitors: Evidence::No,
        quorum: Evidence::No,
        blockers: vec![BlockerProbeResult::new(
            CycleBlockerKind::Checks,
            Evidence::Yes { reasons },
        )],
    };
    let state = complete_effect(&advance_to_phase("probing"), probed);
    assert_eq!(
        (state.phase.name(), state.run_command_progress(&own_caller()), state.aborted_cycles),
        ("steady", RunCommandProgress::Over, 1)
    );
    assert_eq!(state.hold_off.unwrap().why.code, "record-failed");
}

#[test]
fn command_aborted_before_it_runs_is_cleaned_up() {
    for (phase, next) in [
        ("queued", "leaving"),
        ("preflight", "releasing"),
        ("draining", "returning"),
        ("recording", "returning"),
    ] {
        let events = [
            Event::Command(RunCommandEvent::Ended(own_caller())),
            Event::Command(RunCommandEvent::Disconnected(own_caller())),
            Event::Admin(AdminRequest::Cancel),
        ];
        let states = events.into_iter().map(|event| handle_event(&advance_to_phase(phase), event));
        for state in states.chain([restart_agent(advance_to_phase(phase), 2)]) {
            assert_eq!((state.phase.name(), state.command), (next, None), "{phase}");
        }
    }
    let refused =
        complete_effect(&advance_to_phase("draining"), EffectOutcome::HookFailed("busy".into()));
    assert_eq!((refused.phase.name(), refused.command), ("returning", None));
}

#[test]
fn slot_is_kept_after_the_caller_disconnects_until_a_cancel_or_reboot() {
    let lost = restart_agent(
        handle_event(
            &advance_to_phase("running"),
            Event::Command(RunCommandEvent::Disconnected(own_caller())),
        ),
        1,
    );
    assert_eq!(
        explain_agent_state(&lost, &policy("web-1"), now(NOON, 1000)).verdict.code,
        "command-lost"
    );
    assert_eq!(handle_event(&lost, Event::Admin(AdminRequest::Cancel)).phase.name(), "restoring");
    assert_eq!(restart_agent(lost, 2).phase.name(), "restoring");
}

#[test]
fn reboot_without_a_slot_is_reported_for_a_week_unless_locked_manually() {
    let mut locked = LockGroupView::default();
    locked.slots.holders.push(LockSlotHolder {
        node: policy("web-1").node,
        name: "web-1".to_owned(),
        nonce: String::new(),
        since: wall(NOON),
        reason: "a new disk".to_owned(),
        release: None,
        boot_id: String::new(),
        expected_secs: 0,
        overdue: false,
    });
    assert!(locked.slots.holders[0].is_manual());
    let (free, steady) = (LockGroupView::default(), idle_state(now(NOON, 0)));
    for (name, state, in_boot, lock_views, days, reported) in [
        ("a bare reboot", &steady, 2, vec![&free], 6, true),
        ("in the queue", &advance_to_phase("queued"), 2, vec![&free], 0, true),
        ("locked too late", &steady, 2, vec![&free, &locked], 0, true),
        ("long ago", &steady, 2, vec![&free], 7, false),
        ("locked by hand", &steady, 2, vec![&locked, &free], 0, false),
        ("only the agent restarted", &steady, 1, vec![&free], 0, false),
        ("with a slot", &advance_to_phase("running"), 2, vec![&free], 0, false),
    ] {
        let outage = state.outage_at_startup(&boot(in_boot), wall(NOON));
        let mut state = restart_agent(State { outage, ..state.clone() }, in_boot);
        for view in lock_views {
            state = handle_event(
                &state,
                Event::Store(Ok([("default".to_owned(), view.clone())].into())),
            );
        }
        let also =
            explain_agent_state(&state, &policy("web-1"), now(NOON + days * 86_400, 1000)).also;
        assert_eq!(also.iter().any(|also| also.code == "down-without-slot"), reported, "{name}");
    }
}
