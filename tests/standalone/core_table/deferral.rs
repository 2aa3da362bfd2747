//! Tests reboots that have a schedule of their own, by the clock of a fortnight.

use std::time::Duration;

use jiff::civil::Weekday;
use lockkeeper_core::{
    cycle::{
        deferral::{schedule_of_pending_work, scheduled_reboot},
        effect::EffectId,
        event::{AdminRequest, EffectOutcome, Event},
        explain::explain_agent_state,
        policy::{Policy, RebootSchedule},
        state::{Job, Phase, PreparationTask, State},
        step::step,
    },
    health::Evidence,
    reboot::reason::RebootReason,
    time::Now,
};
use support::builders::{
    NIGHT, NOON, done, idle_state, job, nightly_schedule, now, plan, policy, staged_state,
    with_running_effect,
};

use super::events::checked;

const DAY: u32 = 24 * 3600;

/// Day 0 is a Wednesday, so days 4 and 11 are Sundays.
fn night(day: u32) -> Now {
    now(NIGHT + i64::from(day * DAY), u64::from(day * DAY) * 1000 + 1000)
}

fn on_sundays() -> Policy {
    let mut sundays = nightly_schedule();
    sundays.windows[0].days = vec![Weekday::Sunday];
    Policy { reboots: RebootSchedule::Own(sundays), ..policy("web-1") }
}

fn by_hand() -> Policy {
    Policy { reboots: RebootSchedule::Manual, ..policy("web-1") }
}

fn kernel(is_livepatched: bool) -> Evidence {
    let kernel = RebootReason::Package("linux-base");
    let reasons = [kernel].into_iter().chain(is_livepatched.then_some(RebootReason::Livepatched));
    Evidence::Yes { reasons: reasons.map(|reason| reason.to_string()).collect() }
}

/// Returns the state after a check that finds nothing to install.
fn check(mut state: State, policy: &Policy, day: u32, reboot: Evidence) -> State {
    state.preparation.task = PreparationTask::Checking { id: EffectId(7) };
    step(&state, policy, night(day), done(EffectId(7), checked(None, reboot))).state
}

/// Returns the first day on which a reboot that has been pending since day 0 starts a cycle.
fn first_reboot_day(policy: &Policy, reboot: impl Fn(u32) -> Evidence) -> Option<u32> {
    let mut state = idle_state(night(0));
    (0..30).find(|&day| {
        state = check(state.clone(), policy, day, reboot(day));
        state.phase != Phase::Steady
    })
}

#[test]
fn a_pending_reboot_starts_a_cycle_only_when_it_is_allowed() {
    let week = Policy { livepatch_limit: Duration::from_secs((7 * DAY).into()), ..policy("web-1") };
    assert_eq!(first_reboot_day(&policy("web-1"), |_| kernel(false)), Some(0));
    assert_eq!(first_reboot_day(&on_sundays(), |_| kernel(false)), Some(4));
    assert_eq!(first_reboot_day(&by_hand(), |_| kernel(false)), None);
    assert_eq!(first_reboot_day(&week, |_| kernel(true)), Some(7));
    assert_eq!(first_reboot_day(&week, |day| kernel(day < 3)), Some(3));
    let both = Policy { livepatch_limit: week.livepatch_limit, ..on_sundays() };
    assert_eq!(first_reboot_day(&both, |_| kernel(true)), Some(11));
}

#[test]
fn daily_installations_reboot_only_on_sundays() {
    let reboots = |policy: &Policy, day: u32, job: Job| {
        let state = with_running_effect(staged_state(night(day)), Phase::Deciding { job });
        let event = done(EffectId(7), EffectOutcome::RebootEvidenceRead(kernel(false)));
        match step(&state, policy, night(day), event).state.phase {
            Phase::Rebooting { .. } => true,
            Phase::Restoring { .. } => false,
            other => panic!("{other:?}"),
        }
    };
    let update = || job(Some(plan(0).id));
    let days = |policy: Policy| -> Vec<u32> {
        (0..14).filter(|&day| reboots(&policy, day, update())).collect()
    };
    assert_eq!(days(on_sundays()), [4, 11]);
    assert!(days(by_hand()).is_empty());
    assert!(reboots(&by_hand(), 0, Job { always_reboot: true, ..update() }));
}

#[test]
fn a_pending_reboot_keeps_its_age_and_becomes_a_problem() {
    let (policy, mut state) = (by_hand(), idle_state(night(0)));
    for (day, code) in [(0, "reboot-pending"), (13, "reboot-pending"), (14, "reboot-overdue")] {
        state = check(state, &policy, day, kernel(false));
        let verdict = explain_agent_state(&state, &policy, night(day)).verdict;
        assert_eq!((&*verdict.code, verdict.since), (code, Some(night(0).wall)));
        assert!(verdict.text.contains("linux-base") && verdict.text.contains("rebootctl reboot"));
    }
    let request =
        |request| step(&state, &policy, night(14), Event::Admin(request)).state.phase.name();
    assert_eq!(request(AdminRequest::Apply), "steady");
    assert_eq!(request(AdminRequest::Reboot { now: true }), "probing");
    assert_eq!(check(state, &policy, 15, Evidence::No).reboot_since, None);
}

#[test]
fn apply_does_not_bring_a_requested_reboot_forward() {
    let (policy, noon) = (by_hand(), now(NOON, 1000));
    let ask = |state: &State, request| step(state, &policy, noon, Event::Admin(request)).state;
    let requested = |state: State| {
        ask(&State { reboot_needed: kernel(false), ..state }, AdminRequest::Reboot { now: false })
    };
    assert_eq!(ask(&requested(idle_state(noon)), AdminRequest::Apply).phase, Phase::Steady);
    let applying = ask(&requested(staged_state(noon)), AdminRequest::Apply);
    let job = applying.phase.job().unwrap();
    assert!(job.plan.is_some() && !job.always_reboot && !job.must_reboot, "{job:?}");
    assert!(applying.request.is_some());
}

#[test]
fn the_next_work_is_expected_in_the_window_that_has_it() {
    let (policy, noon) = (on_sundays(), now(NOON, 1000));
    let pending = |state: State| {
        step(&State { reboot_needed: kernel(false), ..state }, &policy, noon, Event::Tick).state
    };
    let (idle, staged) = (pending(idle_state(noon)), pending(staged_state(noon)));
    assert_eq!(scheduled_reboot(&idle, &policy).unwrap().reason, "linux-base asks for a reboot");
    assert_eq!(schedule_of_pending_work(&idle, &policy, noon).windows[0].days, [Weekday::Sunday]);
    assert_eq!(schedule_of_pending_work(&staged, &policy, noon), &policy.schedule);
}
