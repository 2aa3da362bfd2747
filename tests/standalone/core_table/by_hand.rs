//! Tests `rebootctl run`, and the reporting of reboots that happened without a lock slot.

use lockkeeper_core::{
    cycle::{
        command::{Caller, Command, News, Turn},
        event::{Ask, Event, Outcome},
        explain::explain,
        invariants::step_keeps_promises,
        resume::resume,
        state::{State, Task},
        step::step,
    },
    lock::semaphore::{Holder, SlotsView},
    workloads::health::Evidence,
};
use support::builders::{NOON, answers, boot, done, now, policy, quiet, staged, wall};

pub fn me() -> Caller {
    Caller("bus:1.7".to_owned())
}

pub fn command() -> Command {
    Command { caller: me(), reason: "apt, by root".to_owned() }
}

/// Handles `event` outside the maintenance window, asserts the invariants, and returns the new
/// state.
fn take(state: &State, event: Event) -> State {
    let (policy, at, answered) = (policy("web-1"), now(NOON, 1000), answers(state, &event));
    let result = step(state, &policy, at, event);
    assert_eq!(step_keeps_promises(state, &result, &policy, at, answered), Ok(()));
    result.state
}

fn answer(state: &State, outcome: Outcome) -> State {
    let Task::Running { id, .. } = state.task else { panic!("no effect is running: {state:?}") };
    take(state, done(id, outcome))
}

/// Runs the cycle of a `rebootctl run` command up to `phase`, on a machine with a staged update.
fn reach(phase: &str) -> State {
    let clear =
        || Outcome::Probed { inhibitors: Evidence::No, quorum: Evidence::No, blockers: Vec::new() };
    let mut way =
        [clear(), Outcome::SlotGranted, clear(), Outcome::Drained, Outcome::Recorded].into_iter();
    let mut state = take(&staged(now(NOON, 0)), Event::Command(News::Asked(command())));
    while state.phase.word() != phase {
        assert_eq!(state.turn(&me()), Turn::Waiting);
        state = answer(&state, way.next().unwrap());
    }
    state
}

fn restarted(state: State, in_boot: u32) -> State {
    resume(state, &boot(in_boot), &policy("web-1"), now(NOON, 1000)).state
}

#[test]
fn only_its_caller_gets_the_turn_and_ends_it_and_nothing_is_installed() {
    let other = Caller("bus:1.8".to_owned());
    let second = Event::Command(News::Asked(Command { caller: other.clone(), ..command() }));
    assert_eq!(take(&reach("queued"), second.clone()).command, Some(command()));
    let mut state = restarted(reach("running"), 1);
    for event in [second, Event::Command(News::Ended(other.clone())), Event::Ask(Ask::Cancel)] {
        state = take(&state, event);
        assert_eq!((state.turn(&me()), state.turn(&other)), (Turn::Go, Turn::Over));
    }
    let state = take(&state, Event::Command(News::Ended(me())));
    assert_eq!((state.phase.word(), state.turn(&me())), ("restoring", Turn::Ending));
    assert_eq!(state.phase.held().unwrap().plan, None);
}

#[test]
fn a_command_that_is_given_up_before_its_turn_leaves_nothing_behind() {
    for (phase, next) in [
        ("queued", "leaving"),
        ("preflight", "releasing"),
        ("draining", "returning"),
        ("recording", "returning"),
    ] {
        for state in [
            take(&reach(phase), Event::Command(News::Ended(me()))),
            take(&reach(phase), Event::Command(News::Gone(me()))),
            take(&reach(phase), Event::Ask(Ask::Cancel)),
            restarted(reach(phase), 2),
        ] {
            assert_eq!((state.phase.word(), state.command), (next, None), "{phase}");
        }
    }
    let refused = answer(&reach("draining"), Outcome::HookFailed("busy".to_owned()));
    assert_eq!((refused.phase.word(), refused.command), ("returning", None));
}

#[test]
fn a_command_whose_caller_has_gone_keeps_the_slot_until_an_admin_or_a_reboot_ends_it() {
    let lost = restarted(take(&reach("running"), Event::Command(News::Gone(me()))), 1);
    assert_eq!(explain(&lost, &policy("web-1"), now(NOON, 1000)).verdict.code, "command-lost");
    assert_eq!(take(&lost, Event::Ask(Ask::Cancel)).phase.word(), "restoring");
    assert_eq!(restarted(lost, 2).phase.word(), "restoring");
}

#[test]
fn a_boot_without_a_slot_is_reported_for_a_week_unless_one_was_taken_by_hand() {
    let mut locked = SlotsView::default();
    locked.slots.holders.push(Holder {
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
    assert!(locked.slots.holders[0].by_hand());
    let (free, steady) = (SlotsView::default(), quiet(now(NOON, 0)));
    for (name, state, in_boot, looks, days, reported) in [
        ("a bare reboot", &steady, 2, vec![&free], 6, true),
        ("in the queue", &reach("queued"), 2, vec![&free], 0, true),
        ("locked too late", &steady, 2, vec![&free, &locked], 0, true),
        ("long ago", &steady, 2, vec![&free], 7, false),
        ("locked by hand", &steady, 2, vec![&locked, &free], 0, false),
        ("only the agent restarted", &steady, 1, vec![&free], 0, false),
        ("with a slot", &reach("running"), 2, vec![&free], 0, false),
    ] {
        let outage = state.outage_in(&boot(in_boot), wall(NOON));
        let mut state = restarted(State { outage, ..state.clone() }, in_boot);
        for view in looks {
            state = take(&state, Event::Store(Ok([("default".to_owned(), view.clone())].into())));
        }
        let also = explain(&state, &policy("web-1"), now(NOON + days * 86_400, 1000)).also;
        assert_eq!(also.iter().any(|also| also.code == "down-without-slot"), reported, "{name}");
    }
}
