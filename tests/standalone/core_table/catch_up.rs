//! Tests when a machine that was off during a window installs its update after the boot.

use lockkeeper_core::cycle::{
    event::Event, policy::Policy, resume::resume_from_stored_state, step::step,
};
use support::builders::{NIGHT, NOON, boot, now, policy, staged_state};

const HOUR: i64 = 3600;

#[test]
fn only_an_installation_catches_up_and_only_after_a_missed_window() {
    for (case, catches_up, last_seen, has_booted, at_boot, expected) in [
        ("off all night", true, NIGHT - 6 * HOUR, true, false, "probing"),
        ("the setting is off", false, NIGHT - 6 * HOUR, true, false, "steady"),
        ("on during the window", true, NIGHT, true, false, "steady"),
        ("only the agent has restarted", true, NIGHT - 6 * HOUR, false, false, "steady"),
        ("the update needs a reboot", true, NIGHT - 6 * HOUR, true, true, "steady"),
    ] {
        let policy = Policy { catches_up, at_boot, ..policy("web-1") };
        let stored = staged_state(now(last_seen, 0));
        let resumed = resume_from_stored_state(
            stored,
            &boot(1 + u32::from(has_booted)),
            &policy,
            now(NOON, 0),
        );
        assert_eq!(resumed.state.phase.name(), expected, "{case}");
    }
}

#[test]
fn catching_up_ends_after_two_hours() {
    let policy = Policy { catches_up: true, ..policy("web-1") };
    let mut stored = staged_state(now(NIGHT - 6 * HOUR, 0));
    let staged = stored.staged.take();
    let mut state = resume_from_stored_state(stored, &boot(2), &policy, now(NOON, 0)).state;
    state.staged = staged;
    let phase =
        |hours| step(&state, &policy, now(NOON + hours * HOUR, 0), Event::Tick).state.phase.name();
    assert_eq!([phase(1), phase(2)], ["probing", "steady"]);
}

#[test]
fn a_machine_catches_up_after_sleeping_through_a_window() {
    let policy = Policy { catches_up: true, ..policy("web-1") };
    let woken = now(NOON, 20 * 3_600_000);
    for (next_check, catches_up) in [(now(NIGHT - 5 * HOUR, 0), true), (woken, false)] {
        let mut state = staged_state(now(NIGHT - 6 * HOUR, 0));
        state.preparation.next_check = next_check.mono;
        let state = step(&state, &policy, woken, Event::Tick).state;
        assert_eq!(state.catches_up_until.is_some(), catches_up);
    }
}
