//! Regression tests for the cycle's state machine, with one test for each past bug.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::print_stdout,
    clippy::unnecessary_wraps,
    clippy::struct_excessive_bools,
    reason = "test helpers may panic, print, always return a value and have many flags"
)]

use std::time::Duration;

use lockkeeper_core::{
    cycle::{
        blocker::{Blocker, Kind},
        effect::EffectId,
        event::{Again, Ask, Event, Outcome},
        explain::explain,
        gate,
        invariants::attempts_are_bounded,
        policy::Policy,
        resume::resume,
        state::{Cause, Denied, Ended, HoldOff, Job, Phase, Request, State, SupplyTask, Task},
        step::{next_wakeup, step},
        verdict::{Verdict, Word},
    },
    reboot::reboot_kind,
    time::Mono,
    workloads::health::Evidence,
};
use support::builders::{
    CHOICE, NIGHT, NOON, boot, done, job, now, plan, policy, quiet, running, staged, wall, words,
};

#[test]
fn a_pause_that_is_over_does_not_wake_the_agent_up_for_ever() {
    let mut state = quiet(now(NIGHT, 1000));
    let why = Verdict::new(Word::Inhibited, "shutdown is inhibited");
    state.hold_off = Some(HoldOff { until: Mono(5000), why });
    assert_eq!(next_wakeup(&state, now(NIGHT, 1000)), Mono(5000));
    assert_eq!(next_wakeup(&state, now(NIGHT, 5000)), Mono(65_000));
}

fn applying(orders: u32) -> State {
    running(staged(now(NIGHT, 0)), Phase::Applying { job: job(Some(plan(0).id)), orders })
}

#[test]
fn an_agent_that_restarts_often_while_applying_attaches_each_time_and_counts_no_further() {
    let mut state = applying(1);
    for _ in 0..20 {
        let step = resume(state.clone(), &boot(1), &policy("web-1"), now(NIGHT, 1000));
        assert_eq!(words(&step), ["apply"]);
        assert_eq!(attempts_are_bounded(&step.state), Ok(()));
        state = step.state;
    }
}

#[test]
fn an_apply_that_every_boot_interrupts_is_given_up_and_the_slot_is_kept() {
    let mut state = applying(1);
    for n in 2..=10 {
        state = resume(state, &boot(n), &policy("web-1"), now(NIGHT, 1000)).state;
        assert_eq!(state.phase.word(), "applying");
    }
    let step = resume(state, &boot(11), &policy("web-1"), now(NIGHT, 1000));
    assert_eq!((step.state.phase.word(), words(&step)), ("failed", vec!["halt"]));
    assert!(step.state.denied.contains_key(&plan(0).id));
}

#[test]
fn an_apply_answered_with_something_else_time_and_again_fails() {
    let mut state = applying(1);
    for n in 0..30 {
        let Task::Running { id, .. } = state.task else { break };
        let at = now(NIGHT, 100_000 * n);
        let later = now(NIGHT, 100_000 * n + 90_000);
        state = step(&state, &policy("web-1"), at, done(id, Outcome::Drained)).state;
        state = step(&state, &policy("web-1"), later, Event::Tick).state;
        assert_eq!(attempts_are_bounded(&state), Ok(()));
    }
    assert_eq!(state.phase.word(), "failed");
}

/// Returns a state in the `rebooting` phase for an admin's reboot, after `requests` calls to
/// logind.
fn asked_reboot(requests: u32) -> State {
    let mut state = quiet(now(NIGHT, 0));
    state.request = Some(Request { at: wall(NIGHT), now: true, rehearsal: false });
    let job = Job { always_reboot: true, now: true, ..job(None) };
    let reasons = vec!["asked by an admin".to_owned()];
    running(state, Phase::Rebooting { job, boot: boot(1), reasons, requests })
}

#[test]
fn a_reboot_an_admin_asked_for_is_not_forgotten_when_logind_refuses_it() {
    let refused = Outcome::RebootRefused("inhibited by backup".to_owned());
    let event = done(EffectId(7), refused);
    let refused = step(&asked_reboot(1), &policy("web-1"), now(NIGHT, 1000), event).state;
    assert_eq!(refused.phase.word(), "restoring");
    let released = running(
        refused.clone(),
        Phase::Releasing { job: refused.phase.held().unwrap().clone(), ended: Ended::Done },
    );
    let event = done(EffectId(7), Outcome::Released);
    let steady = step(&released, &policy("web-1"), now(NIGHT, 30_000), event).state;
    assert_eq!(steady.phase.word(), "steady");
    let again = step(&steady, &policy("web-1"), now(NIGHT, 90_000), Event::Tick).state;
    assert_eq!(again.phase.word(), "probing");
    assert!(gate::wanted(&again, &policy("web-1")).unwrap().always_reboot);
}

#[test]
fn a_reboot_an_admin_asked_for_is_made_once() {
    let step = resume(asked_reboot(1), &boot(2), &policy("web-1"), now(NIGHT, 1000));
    assert_eq!(step.state.phase.word(), "restoring");
    assert_eq!(step.state.request, None);
}

#[test]
fn a_soft_reboot_ends_the_wait_and_is_no_answer_to_an_admin() {
    let softly = reboot_kind::boot(&boot(1).0, 1);
    let step = resume(asked_reboot(1), &softly, &policy("web-1"), now(NIGHT, 1000));
    assert_eq!(step.state.phase.word(), "restoring");
    assert!(step.state.request.is_some(), "an admin's reboot request needs a full reboot");
    assert_eq!(step.state.rebooted_for, [""; 0], "reasons that a soft reboot did not clear must count again");
    // A power loss during or after the soft reboot changes the kernel's boot id, which counts as a
    // full reboot.
    let step = resume(step.state, &boot(2), &policy("web-1"), now(NIGHT, 2000));
    assert_eq!((step.state.phase.word(), step.state.request), ("restoring", None));
    let step = resume(asked_reboot(1), &boot(1), &policy("web-1"), now(NIGHT, 1000));
    assert_eq!(step.state.phase.word(), "rebooting");
}

#[test]
fn a_plan_does_not_bring_back_a_reboot_that_did_not_help() {
    let mut state = running(staged(now(NIGHT, 0)), Phase::Deciding { job: job(None) });
    let reasons = vec!["kernel 6.1.0-56 is installed, 6.1.0-55 runs".to_owned()];
    state.rebooted_for.clone_from(&reasons);
    state.reboot_needed = Evidence::Yes { reasons: reasons.clone() };
    let decide = |state: &State, reasons: &[String]| {
        let evidence = Evidence::Yes { reasons: reasons.to_vec() };
        let event = done(EffectId(7), Outcome::EvidenceRead(evidence));
        let step = step(state, &policy("web-1"), now(NIGHT, 1000), event);
        step.state.phase.word().to_owned()
    };
    assert_eq!(decide(&state, &reasons), "restoring");
    assert_eq!(decide(&state, &["libc6".to_owned()]), "rebooting");
    state.phase = Phase::Deciding { job: Job { always_reboot: true, ..job(None) } };
    assert_eq!(decide(&state, &reasons), "rebooting");
}

#[test]
fn a_second_plan_that_needs_a_reboot_for_the_same_reason_gets_it() {
    // The second plan was staged during the first plan's cycle, so no update check has run since
    // the reboot.
    let mut state = running(staged(now(NIGHT, 0)), Phase::Deciding { job: job(None) });
    let reasons = vec!["libc6 asks for it".to_owned()];
    state.rebooted_for.clone_from(&reasons);
    state.reboot_needed = Evidence::No;
    let event = done(EffectId(7), Outcome::EvidenceRead(Evidence::Yes { reasons }));
    let step = step(&state, &policy("web-1"), now(NIGHT, 1000), event);
    assert_eq!(step.state.phase.word(), "rebooting");
}

#[test]
fn a_slot_given_back_because_of_the_policy_is_explained_by_the_policy_of_the_moment() {
    let job = job(Some(plan(0).id));
    let state = running(staged(now(NIGHT, 0)), Phase::Preflight { job: job.clone() });
    let off = Policy { act: false, ..policy("web-1") };
    let clear =
        Outcome::Probed { inhibitors: Evidence::No, quorum: Evidence::No, blockers: Vec::new() };
    let back = step(&state, &off, now(NIGHT, 1000), done(EffectId(7), clear)).state;
    assert_eq!(back.phase.word(), "releasing");
    let id = EffectId(back.next_effect - 1);
    let steady = step(&back, &off, now(NIGHT, 2000), done(id, Outcome::Released)).state;
    assert_eq!(explain(&steady, &off, now(NIGHT, 3000)).verdict.code, "strategy-off");
    assert_eq!(explain(&steady, &policy("web-1"), now(NIGHT, 3000)).verdict.code, "ready");
}

#[test]
fn a_blocker_seen_again_after_it_was_gone_counts_from_then() {
    let seen = |state: &State, at| {
        let probing = running(state.clone(), Phase::Probing { job: job(None) });
        let event = done(EffectId(7), Outcome::Failed("no bus".to_owned()));
        step(&probing, &policy("web-1"), at, event).state
    };
    let since = |state: &State| state.hold_off.as_ref().unwrap().why.since;
    let first = seen(&quiet(now(NIGHT, 0)), now(NIGHT, 0));
    let again = seen(&first, now(NIGHT + 31, 31_000));
    assert_eq!(since(&again), Some(wall(NIGHT)));
    let next_night = seen(&again, now(NIGHT + 86_400, 86_400_000));
    assert_eq!(since(&next_night), Some(wall(NIGHT)), "the timestamp must stay while every attempt is blocked");
    let clear =
        Outcome::Probed { inhibitors: Evidence::No, quorum: Evidence::No, blockers: Vec::new() };
    let probing = running(again, Phase::Probing { job: job(None) });
    let gone = done(EffectId(7), clear);
    let gone = step(&probing, &policy("web-1"), now(NIGHT + 62, 62_000), gone).state;
    let much_later = seen(&gone, now(NIGHT + 7200, 7_200_000));
    assert_eq!(since(&much_later), Some(wall(NIGHT + 7200)));
}

/// Runs `times` drains that a hook refuses. Returns the final state and the back-off after each
/// drain, in seconds.
fn drained_in_vain(mut state: State, times: usize) -> (State, Vec<u64>) {
    let mut pauses = Vec::new();
    for _ in 0..times {
        // Let extra time pass: the back-off must not depend on how long an attempt took.
        let at = state.hold_off.as_ref().map_or(0, |hold_off| hold_off.until.0) + 600_000;
        state = running(state, Phase::Draining { job: job(Some(plan(0).id)) });
        let no =
            done(EffectId(7), Outcome::HookFailed("hook pre-apply/10-pool says no".to_owned()));
        state = step(&state, &policy("web-1"), now(NIGHT, at), no).state;
        assert_eq!(state.phase.word(), "returning");
        pauses.push((state.hold_off.as_ref().unwrap().until.0 - at) / 1000);
    }
    (state, pauses)
}

#[test]
fn a_node_that_is_drained_in_vain_is_left_in_service_for_longer_each_time() {
    let (state, pauses) = drained_in_vain(staged(now(NIGHT, 0)), 9);
    assert_eq!(pauses, [30, 60, 120, 240, 480, 960, 1920, 3600, 3600]);
    let why = state.hold_off.clone().unwrap().why;
    assert_eq!(why.code, "hook-failed");
    assert!(why.text.contains("10-pool says no") && why.text.contains("60 min"), "{}", why.text);
    // A check or reboot requested by an admin clears the back-off and resets the count of aborted
    // cycles.
    for ask in [Ask::Check, Ask::Reboot { now: false }] {
        let asked = step(&state, &policy("web-1"), now(NIGHT, 1000), Event::Ask(ask)).state;
        assert_eq!((&asked.hold_off, asked.in_vain), (&None, 0));
    }
    let id = plan(0).id;
    let applying = running(state, Phase::Applying { job: job(Some(id)), orders: 1 });
    let event = done(EffectId(7), Outcome::Applied);
    assert_eq!(step(&applying, &policy("web-1"), now(NIGHT, 9000), event).state.in_vain, 0);
}

#[test]
fn what_an_admin_has_called_off_stays_off_after_a_check() {
    let draining = running(staged(now(NIGHT, 0)), Phase::Draining { job: job(Some(plan(0).id)) });
    let take =
        |state: &State, ask| step(state, &policy("web-1"), now(NIGHT, 1000), Event::Ask(ask));
    let off = take(&draining, Ask::Cancel).state;
    assert_eq!(take(&off, Ask::Check).state.hold_off.unwrap().why.code, "called-off");
}

#[test]
fn a_node_in_the_queue_goes_by_what_an_admin_says_meanwhile() {
    let asked = |now| Some(Request { at: wall(NIGHT), now, rehearsal: false });
    let queued = |now_said, now_wanted| {
        let job = Job { always_reboot: true, now: now_said, ..job(None) };
        let mut state = running(quiet(now(NOON, 0)), Phase::Queued { job });
        state.request = asked(now_wanted);
        step(&state, &policy("web-1"), now(NOON, 1000), Event::Tick).state.phase.word()
    };
    assert_eq!(queued(false, true), "queued");
    assert_eq!(queued(true, false), "leaving");
}

#[test]
fn a_check_that_an_admin_asks_for_during_a_cycle_follows_it() {
    let releasing = Phase::Releasing { job: job(None), ended: Ended::Done };
    let state = running(quiet(now(NIGHT, 0)), releasing);
    let asked = step(&state, &policy("web-1"), now(NIGHT, 1000), Event::Ask(Ask::Check));
    assert_eq!((words(&asked), &asked.ignored), (vec![], &None));
    let event = done(EffectId(7), Outcome::Released);
    let released = step(&asked.state, &policy("web-1"), now(NIGHT, 9000), event);
    assert_eq!(words(&released), ["check"]);
}

#[test]
fn what_a_check_saw_before_the_cycle_does_not_begin_another_one_after_it() {
    let job = job(Some(plan(0).id));
    let mut state = running(staged(now(NIGHT, 0)), Phase::Queued { job: job.clone() });
    state.supply.task = SupplyTask::Checking { id: EffectId(5) };
    let granted = done(EffectId(7), Outcome::SlotGranted);
    let held = step(&state, &policy("web-1"), now(NIGHT, 1000), granted).state;
    let released = running(held, Phase::Releasing { job, ended: Ended::Done });
    let event = done(EffectId(7), Outcome::Released);
    let steady = step(&released, &policy("web-1"), now(NIGHT, 60_000), event).state;
    assert_eq!(steady.staged, None);
    // This check result is outdated: it was computed before the plan was installed.
    let old = Outcome::Checked {
        plan: Some(plan(0)),
        kept_back: Vec::new(),
        reboot: Evidence::No,
        choice: CHOICE.to_owned(),
        again: Again::default(),
    };
    let late = step(&steady, &policy("web-1"), now(NIGHT, 61_000), done(EffectId(5), old));
    assert!(late.ignored.is_some());
    assert!(!words(&late).contains(&"stage"), "{:?}", words(&late));
}

#[test]
fn an_inhibitor_of_half_an_hour_after_a_crash_does_not_use_up_the_reboot_requests() {
    // The response to the first reboot request was lost in a crash, and a backup inhibits the later
    // requests.
    let mut state = asked_reboot(2);
    for minute in 0..30 {
        let at = now(NIGHT + minute * 60, 60_000 * u64::try_from(minute).unwrap());
        state = step(&state, &policy("web-1"), at, Event::Tick).state;
        if let Task::Running { id, .. } = state.task {
            let refused = Outcome::RebootRefused("inhibited by backup".to_owned());
            state = step(&state, &policy("web-1"), at, done(id, refused)).state;
        }
        assert_eq!(state.phase.word(), "rebooting", "after {minute} minutes");
        assert_eq!(explain(&state, &policy("web-1"), at).also[0].code, "retrying");
    }
}

#[test]
fn a_plan_chosen_by_other_rules_is_never_applied_and_replaced_at_once() {
    let old = staged(now(NIGHT, 1000));
    let strict = Policy { choice: "security".to_owned(), ..policy("web-1") };
    assert_eq!(gate::wanted(&old, &strict), None);
    let changed = step(&old, &strict, now(NIGHT, 2000), Event::PolicyChanged);
    assert_eq!(words(&changed), ["check"]);

    // If the new selection rules yield the same packages, the plan is not staged again.
    let SupplyTask::Checking { id } = changed.state.supply.task else { panic!("{changed:?}") };
    let same = Outcome::Checked {
        plan: Some(plan(0)),
        kept_back: Vec::new(),
        reboot: Evidence::No,
        choice: strict.choice.clone(),
        again: Again::default(),
    };
    let found = step(&changed.state, &strict, now(NIGHT, 3000), done(id, same));
    assert_eq!(words(&found), ["probe"]);
    assert!(gate::wanted(&found.state, &strict).is_some());
}

#[test]
fn an_answer_by_rules_that_are_no_longer_in_force_is_staged_and_waits() {
    let mut state = quiet(now(NIGHT, 1000));
    state.supply.task = SupplyTask::Checking { id: EffectId(5) };
    let strict = Policy { choice: "security".to_owned(), ..policy("web-1") };
    let old = Outcome::Checked {
        plan: Some(plan(0)),
        kept_back: Vec::new(),
        reboot: Evidence::No,
        choice: CHOICE.to_owned(),
        again: Again::default(),
    };
    let staging = step(&state, &strict, now(NIGHT, 2000), done(EffectId(5), old)).state;
    let SupplyTask::Staging { id, .. } = staging.supply.task else { panic!("{staging:?}") };
    let staged = step(&staging, &strict, now(NIGHT, 3000), done(id, Outcome::Staged));
    assert!(words(&staged).is_empty(), "{:?}", words(&staged));
    assert_eq!(gate::wanted(&staged.state, &strict), None);
}

#[test]
fn an_admin_calls_a_cycle_off_as_long_as_it_has_changed_nothing() {
    let asked = |phase: Phase| {
        let mut state = running(staged(now(NIGHT, 0)), phase);
        state.request = Some(Request { at: wall(NIGHT), now: false, rehearsal: false });
        step(&state, &policy("web-1"), now(NIGHT, 1000), Event::Ask(Ask::Cancel))
    };
    let it = || job(Some(plan(0).id));
    for phase in [
        Phase::Preflight { job: it() },
        Phase::Draining { job: it() },
        Phase::Recording { job: it() },
    ] {
        let expected = match phase {
            Phase::Preflight { .. } => "releasing",
            // A drained node is undrained before it releases the slot.
            _ => "returning",
        };
        let step = asked(phase);
        assert_eq!((step.state.phase.word(), step.ignored), (expected, None));
        assert_eq!(step.state.request, None);
        assert_eq!(step.state.hold_off.unwrap().why.code, "called-off");
    }
    for phase in [
        Phase::Applying { job: it(), orders: 1 },
        Phase::Deciding { job: it() },
        Phase::Restoring { job: it() },
        Phase::Confirming { job: it() },
    ] {
        let step = asked(phase.clone());
        assert_eq!(step.state.phase, phase);
        assert!(step.ignored.is_some() && step.state.request.is_some());
    }
}

#[test]
fn what_an_admin_does_not_want_disturbed_keeps_a_cycle_from_going_on() {
    let probed = |phase: Phase, kind: Kind| {
        let evidence = Evidence::Yes { reasons: vec!["backup.service is running".to_owned()] };
        let outcome = Outcome::Probed {
            inhibitors: Evidence::No,
            quorum: Evidence::No,
            blockers: vec![Blocker::new(kind, evidence)],
        };
        let state = running(staged(now(NIGHT, 0)), phase);
        step(&state, &policy("web-1"), now(NIGHT, 1000), done(EffectId(7), outcome)).state
    };
    let it = |now| Job { now, ..job(Some(plan(0).id)) };
    let before = probed(Phase::Probing { job: it(false) }, Kind::Units);
    assert_eq!(before.phase, Phase::Steady);
    let verdict = explain(&before, &policy("web-1"), now(NIGHT, 2000)).verdict;
    assert_eq!(
        (verdict.code.as_str(), verdict.text.as_str()),
        ("unit-running", "backup.service is running")
    );
    let held = probed(Phase::Preflight { job: it(false) }, Kind::Users);
    assert_eq!(held.phase.word(), "releasing");
    assert_eq!(held.hold_off.unwrap().why.code, "users-logged-in");
    let asked_now = probed(Phase::Preflight { job: it(true) }, Kind::Users);
    assert_eq!(asked_now.phase.word(), "draining");
}

#[test]
fn a_plan_that_would_be_refused_does_not_keep_what_else_a_cycle_is_for_waiting() {
    let outcome = |kind| Outcome::Probed {
        inhibitors: Evidence::No,
        quorum: Evidence::No,
        blockers: vec![Blocker::new(kind, Evidence::Yes { reasons: vec!["no".to_owned()] })],
    };
    let probing = || running(staged(now(NIGHT, 0)), Phase::Probing { job: job(Some(plan(0).id)) });
    for (kind, kept) in [(Kind::Plan, false), (Kind::Units, true)] {
        let answer = done(EffectId(7), outcome(kind));
        let stepped = step(&probing(), &policy("web-1"), now(NIGHT, 1000), answer);
        assert_eq!(stepped.state.staged.is_some(), kept, "{kind:?}");
        assert_eq!(stepped.state.phase.word(), "steady");
    }
}

#[test]
fn an_update_that_is_refused_before_the_drain_waits_with_its_reason_and_is_tried_more_and_more_rarely()
 {
    let why = "dpkg-statoverride names a user that is gone";
    let blockers = vec![Blocker::new(Kind::Plan, Evidence::Yes { reasons: vec![why.to_owned()] })];
    let mut state = staged(now(NIGHT, 0));
    let (mut at, mut pauses) = (0, Vec::new());
    for _ in 0..9 {
        let seconds = i64::try_from(at).unwrap();
        state.staged = staged(now(NIGHT, 0)).staged;
        let probing = running(state, Phase::Probing { job: job(Some(plan(0).id)) });
        let (inhibitors, quorum) = (Evidence::No, Evidence::No);
        let seen = Outcome::Probed { inhibitors, quorum, blockers: blockers.clone() };
        let moment = now(NIGHT + seconds, at * 1000);
        state = step(&probing, &policy("web-1"), moment, done(EffectId(7), seen)).state;
        let verdict = explain(&state, &policy("web-1"), moment).verdict;
        assert_eq!((&*verdict.code, verdict.since), ("update-waits", Some(wall(NIGHT))));
        assert!(verdict.text.contains(why), "{}", verdict.text);
        let pause = state.supply.next_check.since(moment.mono).as_secs();
        pauses.push(pause);
        at += pause;
    }
    assert_eq!(pauses, [30, 30, 60, 120, 240, 480, 960, 1920, 3600]);
}

#[test]
fn a_channel_says_when_it_wants_to_be_looked_at_again() {
    let policy = policy("web-1");
    let next = |again: Again| {
        let mut state = quiet(now(NIGHT, 1000));
        state.supply.task = SupplyTask::Checking { id: EffectId(5) };
        let answer = Outcome::Checked {
            plan: None,
            kept_back: Vec::new(),
            reboot: Evidence::No,
            choice: CHOICE.to_owned(),
            again,
        };
        let state = step(&state, &policy, now(NIGHT, 2000), done(EffectId(5), answer)).state;
        state.supply.next_check.since(now(NIGHT, 2000).mono)
    };
    let usual = next(Again::default());
    let turn = |seconds: i64| Again { at: Some(now(NIGHT + seconds, 0).wall), ..Again::default() };
    assert_eq!(next(turn(90)), Duration::from_secs(90));
    assert_eq!(next(turn(-90)), Duration::from_secs(1), "the hinted time has already passed");
    assert_eq!(next(turn(7 * 24 * 3600)), usual, "the regular check comes before the hinted time");
    let day = Duration::from_secs(24 * 3600);
    let slow = next(Again { wait: Some(day), ..Again::default() });
    assert!(slow + policy.check_spread >= day && slow > usual, "{slow:?}");
}

#[test]
fn a_denied_plan_is_tried_again_when_an_admin_allows_it_and_not_while_it_is_undone() {
    let mut state = staged(now(NIGHT, 0));
    let failed = Denied { reason: "it broke".to_owned(), at: wall(NIGHT) };
    state.denied = [(plan(0).id, failed.clone()), (plan(1).id, failed)].into();
    let allow =
        |state: &State| step(state, &policy("web-1"), now(NIGHT, 1000), Event::Allow(plan(0).id));
    let after = allow(&state);
    assert_eq!(after.state.denied.keys().collect::<Vec<_>>(), [&plan(1).id]);
    assert_eq!(after.ignored, None);
    let undoing = Phase::Undoing {
        job: job(Some(plan(0).id)),
        cause: Cause::Apply,
        reason: "it broke".to_owned(),
        halted: true,
        orders: 1,
    };
    let state = running(state, undoing);
    let after = allow(&state);
    assert!(after.ignored.is_some() && after.state.denied == state.denied);
}

/// Runs `checks` update checks that all end in `outcome`. Returns the delay after each check, in
/// seconds, and the final state.
fn waits(policy: &Policy, checks: usize, answer: &Outcome) -> (Vec<u64>, State) {
    let mut state = quiet(now(NIGHT, 1000));
    let waits = (0..checks).map(|_| {
        state.supply.task = SupplyTask::Checking { id: EffectId(5) };
        state = step(&state, policy, now(NIGHT, 2000), done(EffectId(5), answer.clone())).state;
        state.supply.next_check.since(now(NIGHT, 2000).mono).as_secs()
    });
    (waits.collect(), state)
}

#[test]
fn what_fails_is_looked_at_less_and_less_often_and_as_usual_after_the_first_success() {
    let policy = policy("web-1");
    let answer = |unseen| Outcome::Checked {
        plan: None,
        kept_back: Vec::new(),
        reboot: Evidence::No,
        choice: CHOICE.to_owned(),
        again: Again { unseen, ..Again::default() },
    };
    let doubling = [20, 40, 80, 160, 320, 640, 1280, 2560, 5120, 10240, 14400, 14400];
    let failed = Outcome::Failed("no answer".to_owned());
    for failure in [failed.clone(), answer(true)] {
        let (seen, state) = waits(&policy, 12, &failure);
        assert_eq!(seen, doubling);
        let asked = step(&state, &policy, now(NIGHT, 2000), Event::Ask(Ask::Check)).state;
        assert!(matches!(asked.supply.task, SupplyTask::Checking { .. }), "a manual check must start immediately");
        let good = done(EffectId(state.next_effect), answer(false));
        let well = step(&asked, &policy, now(NIGHT, 2000), good).state;
        assert_eq!((well.supply.failures, well.supply.problem), (0, None));
        let next = well.supply.next_check.since(now(NIGHT, 2000).mono);
        assert!(next <= policy.check_interval + policy.check_spread, "{next:?}");
    }
    let quick = Policy { check_interval: Duration::from_secs(10), ..policy };
    assert_eq!(waits(&quick, 4, &failed).0, [20, 40, 60, 60], "the delay is at most six check intervals");
}

#[test]
fn an_update_that_was_refused_is_never_called_up_to_date() {
    let why = "dpkg: /etc has changes that nobody has committed";
    let later = |secs: i64| now(NIGHT + secs, u64::try_from(secs * 1000).unwrap());
    let refused = done(EffectId(7), Outcome::ApplyRefused(why.to_owned()));
    let mut state = step(&applying(1), &policy("web-1"), later(1), refused).state;
    assert_eq!(state.staged, None);
    state = State { phase: Phase::Steady, task: Task::Due, hold_off: None, ..state };
    state.supply.last_ok = Some(wall(NIGHT));
    let says = |state: &State, at| {
        let said = explain(state, &policy("web-1"), later(at));
        let all = [said.verdict.clone()].into_iter().chain(said.also);
        let waits = all.into_iter().find(|verdict| verdict.code == "update-waits");
        (said.verdict.code, waits)
    };
    let (code, waits) = says(&state, 2);
    let waits = waits.unwrap();
    assert_eq!((code.as_str(), waits.since), ("update-waits", Some(wall(NIGHT + 1))));
    assert!(waits.text.contains("package-0") && waits.text.contains(why), "{}", waits.text);
    // When the plan is staged again outside the window, the refusal is still reported with its
    // original time.
    state.staged = staged(later(3)).staged;
    let (code, waits) = says(&state, 9 * 3600);
    assert_eq!((code.as_str(), waits.unwrap().since), ("window-closed", Some(wall(NIGHT + 1))));
    let mut again = running(state.clone(), applying(1).phase);
    again = step(&again, &policy("web-1"), later(60), done(EffectId(7), Outcome::Applied)).state;
    assert_eq!(again.refused, None);
    state.supply.task = SupplyTask::Checking { id: EffectId(7) };
    let nothing = Outcome::Checked {
        plan: None,
        kept_back: Vec::new(),
        reboot: Evidence::No,
        choice: CHOICE.to_owned(),
        again: Again::default(),
    };
    let withdrawn = step(&state, &policy("web-1"), later(60), done(EffectId(7), nothing)).state;
    assert_eq!(says(&withdrawn, 61).0, "up-to-date");
}

#[test]
fn what_is_staged_is_installed_at_once_where_an_admin_says_so_and_reboots_only_if_needed() {
    let noon = now(NOON, 10_000_000);
    let (policy, apply) = (policy("web-1"), Event::Ask(Ask::Apply));
    let nothing = step(&quiet(noon), &policy, noon, apply.clone());
    assert!(nothing.ignored.unwrap().contains("nothing to install"));
    assert_eq!(nothing.state.at_once, None);

    let asked = step(&staged(noon), &policy, noon, apply).state;
    let Phase::Probing { job } = &asked.phase else { panic!("{:?}", asked.phase) };
    assert!(job.now && job.plan.is_some() && !job.always_reboot, "{job:?}");
    let reasons = vec!["kernel".to_owned()];
    for (evidence, next) in [(Evidence::No, "restoring"), (Evidence::Yes { reasons }, "rebooting")]
    {
        let deciding = running(asked.clone(), Phase::Deciding { job: job.clone() });
        let event = done(EffectId(7), Outcome::EvidenceRead(evidence));
        assert_eq!(step(&deciding, &policy, noon, event).state.phase.word(), next);
    }

    // A manual apply covers only the work that was pending, and no later updates.
    let finished = State { staged: None, ..running(asked, Phase::Steady) };
    assert_eq!(step(&finished, &policy, noon, Event::Tick).state.at_once, None);
}
