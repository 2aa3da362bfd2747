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
        blocker::{BlockerProbeResult, CycleBlockerKind},
        effect::EffectId,
        event::{AdminRequest, EffectOutcome, Event, RecheckHint},
        explain::explain_agent_state,
        gate,
        invariants::attempts_are_bounded,
        policy::{Mode, Policy},
        resume::resume_from_stored_state,
        state::{
            CycleOutcome, CycleStartDelay, DeniedPlan, FailureCause, Job, Phase, PhaseEffectStatus,
            PreparationTask, RebootRequest, State,
        },
        step::{next_wakeup, step},
        verdict::{Verdict, VerdictCode},
    },
    health::Evidence,
    lock::semaphore::GroupViews,
    packages::kept_back::KeepBackCode,
    reboot::reboot_kind,
    time::MonotonicTime,
};
use support::builders::{
    NIGHT, NOON, SELECTION_RULES_ID, boot, done, effect_names, idle_state, job, kept_back_package,
    now, plan, policy, staged_state, wall, with_running_effect,
};

#[test]
fn expired_hold_off_does_not_cause_a_wakeup_loop() {
    let mut state = idle_state(now(NIGHT, 1000));
    let why = Verdict::new(VerdictCode::Inhibited, "shutdown is inhibited");
    state.hold_off = Some(CycleStartDelay { until: MonotonicTime(5000), why });
    assert_eq!(next_wakeup(&state, now(NIGHT, 1000)), MonotonicTime(5000));
    assert_eq!(next_wakeup(&state, now(NIGHT, 5000)), MonotonicTime(65_000));
}

fn applying_state(orders: u32) -> State {
    with_running_effect(
        staged_state(now(NIGHT, 0)),
        Phase::Applying { job: job(Some(plan(0).id)), attempts: orders },
    )
}

#[test]
fn agent_restarts_reattach_to_the_apply_without_exceeding_the_attempt_limit() {
    let mut state = applying_state(1);
    for _ in 0..20 {
        let step =
            resume_from_stored_state(state.clone(), &boot(1), &policy("web-1"), now(NIGHT, 1000));
        assert_eq!(effect_names(&step), ["apply"]);
        assert_eq!(attempts_are_bounded(&step.state), Ok(()));
        state = step.state;
    }
}

#[test]
fn apply_interrupted_by_ten_reboots_fails_and_is_quarantined() {
    let mut state = applying_state(1);
    for n in 2..=10 {
        state = resume_from_stored_state(state, &boot(n), &policy("web-1"), now(NIGHT, 1000)).state;
        assert_eq!(state.phase.name(), "applying");
    }
    let step = resume_from_stored_state(state, &boot(11), &policy("web-1"), now(NIGHT, 1000));
    assert_eq!((step.state.phase.name(), effect_names(&step)), ("failed", vec!["quarantine"]));
    assert!(step.state.denied.contains_key(&plan(0).id));
}

#[test]
fn apply_fails_after_repeated_unexpected_outcomes() {
    let mut state = applying_state(1);
    for n in 0..30 {
        let PhaseEffectStatus::Running { id, .. } = state.task else { break };
        let at = now(NIGHT, 100_000 * n);
        let later = now(NIGHT, 100_000 * n + 90_000);
        state = step(&state, &policy("web-1"), at, done(id, EffectOutcome::Drained)).state;
        state = step(&state, &policy("web-1"), later, Event::Tick).state;
        assert_eq!(attempts_are_bounded(&state), Ok(()));
    }
    assert_eq!(state.phase.name(), "failed");
}

/// Returns a state in the `rebooting` phase for an admin's reboot, after `requests` calls to
/// logind.
fn admin_reboot_state(requests: u32) -> State {
    let mut state = idle_state(now(NIGHT, 0));
    state.request =
        Some(RebootRequest { at: wall(NIGHT), now: true, rehearsal: false, order: None });
    let job = Job { always_reboot: true, immediate: true, ..job(None) };
    let reasons = vec!["asked by an admin".to_owned()];
    with_running_effect(state, Phase::Rebooting { job, boot: boot(1), reasons, requests })
}

#[test]
fn admin_reboot_is_retried_after_logind_refuses_it() {
    let refused = EffectOutcome::RebootRefused("inhibited by backup".into(), None);
    let event = done(EffectId(7), refused);
    let refused = step(&admin_reboot_state(1), &policy("web-1"), now(NIGHT, 1000), event).state;
    assert_eq!(refused.phase.name(), "restoring");
    let released = with_running_effect(
        refused.clone(),
        Phase::Releasing {
            job: refused.phase.job_holding_slot().unwrap().clone(),
            ended: CycleOutcome::Done,
        },
    );
    let event = done(EffectId(7), EffectOutcome::Released);
    let steady = step(&released, &policy("web-1"), now(NIGHT, 30_000), event).state;
    assert_eq!(steady.phase.name(), "steady");
    let again = step(&steady, &policy("web-1"), now(NIGHT, 90_000), Event::Tick).state;
    assert_eq!(again.phase.name(), "probing");
    assert!(gate::pending_job(&again, &policy("web-1")).unwrap().always_reboot);
}

#[test]
fn admin_reboot_request_is_cleared_by_the_reboot() {
    let step = resume_from_stored_state(
        admin_reboot_state(1),
        &boot(2),
        &policy("web-1"),
        now(NIGHT, 1000),
    );
    assert_eq!(step.state.phase.name(), "restoring");
    assert_eq!(step.state.request, None);
}

#[test]
fn soft_reboot_ends_the_rebooting_phase_but_keeps_the_admin_request() {
    let soft_boot = reboot_kind::compose_boot_id(&boot(1).0, 1);
    let step = resume_from_stored_state(
        admin_reboot_state(1),
        &soft_boot,
        &policy("web-1"),
        now(NIGHT, 1000),
    );
    assert_eq!(step.state.phase.name(), "restoring");
    assert!(step.state.request.is_some(), "an admin's reboot request needs a full reboot");
    assert_eq!(
        step.state.rebooted_for, [""; 0],
        "reasons that a soft reboot did not clear must count again"
    );
    // A power loss during or after the soft reboot changes the kernel's boot id, which counts as a
    // full reboot.
    let step = resume_from_stored_state(step.state, &boot(2), &policy("web-1"), now(NIGHT, 2000));
    assert_eq!((step.state.phase.name(), step.state.request), ("restoring", None));
    let step = resume_from_stored_state(
        admin_reboot_state(1),
        &boot(1),
        &policy("web-1"),
        now(NIGHT, 1000),
    );
    assert_eq!(step.state.phase.name(), "rebooting");
}

#[test]
fn ineffective_reboot_is_not_repeated_for_the_same_reasons() {
    let mut state =
        with_running_effect(staged_state(now(NIGHT, 0)), Phase::Deciding { job: job(None) });
    let reasons = vec!["kernel 6.1.0-56 is installed, 6.1.0-55 runs".to_owned()];
    state.rebooted_for.clone_from(&reasons);
    state.reboot_needed = Evidence::Yes { reasons: reasons.clone() };
    let decide = |state: &State, reasons: &[String]| {
        let evidence = Evidence::Yes { reasons: reasons.to_vec() };
        let event = done(EffectId(7), EffectOutcome::RebootEvidenceRead(evidence));
        let step = step(state, &policy("web-1"), now(NIGHT, 1000), event);
        step.state.phase.name().to_owned()
    };
    assert_eq!(decide(&state, &reasons), "restoring");
    assert_eq!(decide(&state, &["libc6".to_owned()]), "rebooting");
    state.phase = Phase::Deciding { job: Job { always_reboot: true, ..job(None) } };
    assert_eq!(decide(&state, &reasons), "rebooting");
}

#[test]
fn second_plan_may_reboot_for_the_same_reason() {
    // The second plan was staged during the first plan's cycle, so no update check has run since
    // the reboot.
    let mut state =
        with_running_effect(staged_state(now(NIGHT, 0)), Phase::Deciding { job: job(None) });
    let reasons = vec!["libc6 asks for it".to_owned()];
    state.rebooted_for.clone_from(&reasons);
    state.reboot_needed = Evidence::No;
    let event = done(EffectId(7), EffectOutcome::RebootEvidenceRead(Evidence::Yes { reasons }));
    let step = step(&state, &policy("web-1"), now(NIGHT, 1000), event);
    assert_eq!(step.state.phase.name(), "rebooting");
}

#[test]
fn verdict_follows_the_current_policy_after_a_policy_change_aborts_the_cycle() {
    let job = job(Some(plan(0).id));
    let state =
        with_running_effect(staged_state(now(NIGHT, 0)), Phase::Preflight { job: job.clone() });
    let off = Policy { mode: Mode::Off, ..policy("web-1") };
    let clear = EffectOutcome::Probed {
        inhibitors: Evidence::No,
        quorum: Evidence::No,
        blockers: Vec::new(),
    };
    let aborted = step(&state, &off, now(NIGHT, 1000), done(EffectId(7), clear)).state;
    assert_eq!(aborted.phase.name(), "releasing");
    let id = EffectId(aborted.next_effect - 1);
    let steady = step(&aborted, &off, now(NIGHT, 2000), done(id, EffectOutcome::Released)).state;
    assert_eq!(explain_agent_state(&steady, &off, now(NIGHT, 3000)).verdict.code, "strategy-off");
    assert_eq!(
        explain_agent_state(&steady, &policy("web-1"), now(NIGHT, 3000)).verdict.code,
        "ready"
    );
}

#[test]
fn blocker_timestamp_resets_only_after_the_blocker_clears() {
    let fail_probe = |state: &State, at| {
        let probing = with_running_effect(state.clone(), Phase::Probing { job: job(None) });
        let event = done(EffectId(7), EffectOutcome::Failed("no bus".to_owned()));
        step(&probing, &policy("web-1"), at, event).state
    };
    let since = |state: &State| state.hold_off.as_ref().unwrap().why.since;
    let first = fail_probe(&idle_state(now(NIGHT, 0)), now(NIGHT, 0));
    let again = fail_probe(&first, now(NIGHT + 31, 31_000));
    assert_eq!(since(&again), Some(wall(NIGHT)));
    let next_night = fail_probe(&again, now(NIGHT + 86_400, 86_400_000));
    assert_eq!(
        since(&next_night),
        Some(wall(NIGHT)),
        "the timestamp must stay while every attempt is blocked"
    );
    let clear = EffectOutcome::Probed {
        inhibitors: Evidence::No,
        quorum: Evidence::No,
        blockers: Vec::new(),
    };
    let probing = with_running_effect(again, Phase::Probing { job: job(None) });
    let gone = done(EffectId(7), clear);
    let gone = step(&probing, &policy("web-1"), now(NIGHT + 62, 62_000), gone).state;
    let much_later = fail_probe(&gone, now(NIGHT + 7200, 7_200_000));
    assert_eq!(since(&much_later), Some(wall(NIGHT + 7200)));
}

/// Runs `times` drains that a hook refuses. Returns the final state and the back-off after each
/// drain, in seconds.
fn abort_drains(mut state: State, times: usize) -> (State, Vec<u64>) {
    let mut pauses = Vec::new();
    for _ in 0..times {
        // Let extra time pass: the back-off must not depend on how long an attempt took.
        let at = state.hold_off.as_ref().map_or(0, |hold_off| hold_off.until.0) + 600_000;
        state = with_running_effect(state, Phase::Draining { job: job(Some(plan(0).id)) });
        let hook_failed =
            done(EffectId(7), EffectOutcome::HookFailed("hook pre-apply/10-pool says no".into()));
        state = step(&state, &policy("web-1"), now(NIGHT, at), hook_failed).state;
        assert_eq!(state.phase.name(), "returning");
        pauses.push((state.hold_off.as_ref().unwrap().until.0 - at) / 1000);
    }
    (state, pauses)
}

#[test]
fn backoff_doubles_after_each_aborted_drain() {
    let (state, pauses) = abort_drains(staged_state(now(NIGHT, 0)), 9);
    assert_eq!(pauses, [30, 60, 120, 240, 480, 960, 1920, 3600, 3600]);
    let why = state.hold_off.clone().unwrap().why;
    assert_eq!(why.code, "hook-failed");
    assert!(why.text.contains("10-pool says no") && why.text.contains("60 min"), "{}", why.text);
    // A check or reboot requested by an admin clears the back-off and resets the count of aborted
    // cycles.
    for ask in [AdminRequest::Check, AdminRequest::Reboot { now: false }] {
        let asked = step(&state, &policy("web-1"), now(NIGHT, 1000), Event::Admin(ask)).state;
        assert_eq!((&asked.hold_off, asked.aborted_cycles), (&None, 0));
    }
    let id = plan(0).id;
    let applying = with_running_effect(state, Phase::Applying { job: job(Some(id)), attempts: 1 });
    let event = done(EffectId(7), EffectOutcome::Applied);
    assert_eq!(step(&applying, &policy("web-1"), now(NIGHT, 9000), event).state.aborted_cycles, 0);
}

#[test]
fn manual_check_does_not_clear_the_hold_off_after_a_cancel() {
    let draining = with_running_effect(
        staged_state(now(NIGHT, 0)),
        Phase::Draining { job: job(Some(plan(0).id)) },
    );
    let send_request =
        |state: &State, ask| step(state, &policy("web-1"), now(NIGHT, 1000), Event::Admin(ask));
    let cancelled = send_request(&draining, AdminRequest::Cancel).state;
    assert_eq!(
        send_request(&cancelled, AdminRequest::Check).state.hold_off.unwrap().why.code,
        "called-off"
    );
}

#[test]
fn queued_node_follows_the_latest_reboot_request() {
    let reboot_request =
        |now| Some(RebootRequest { at: wall(NIGHT), now, rehearsal: false, order: None });
    let queued = |queued_as_immediate, requested_as_immediate| {
        let job = Job { always_reboot: true, immediate: queued_as_immediate, ..job(None) };
        let mut state = with_running_effect(idle_state(now(NOON, 0)), Phase::Queued { job });
        state.request = reboot_request(requested_as_immediate);
        step(&state, &policy("web-1"), now(NOON, 1000), Event::Tick).state.phase.name()
    };
    assert_eq!(queued(false, true), "queued");
    assert_eq!(queued(true, false), "leaving");
}

#[test]
fn check_requested_during_a_cycle_runs_after_the_cycle() {
    let releasing = Phase::Releasing { job: job(None), ended: CycleOutcome::Done };
    let state = with_running_effect(idle_state(now(NIGHT, 0)), releasing);
    let asked = step(&state, &policy("web-1"), now(NIGHT, 1000), Event::Admin(AdminRequest::Check));
    assert_eq!((effect_names(&asked), &asked.ignored), (vec![], &None));
    let event = done(EffectId(7), EffectOutcome::Released);
    let released = step(&asked.state, &policy("web-1"), now(NIGHT, 9000), event);
    assert_eq!(effect_names(&released), ["check"]);
}

#[test]
fn reading_the_lock_does_not_hide_that_the_request_for_a_slot_fails() {
    let (policy, at) = (policy("web-1"), now(NIGHT, 0));
    let queued = Phase::Queued { job: job(Some(plan(0).id)) };
    let mut state = with_running_effect(staged_state(at), queued);
    let (read, error) = (|| Ok(GroupViews::new()), || Err("no space".to_owned()));
    for (event, expected) in [
        (Event::Queue(error()), VerdictCode::LockStoreUnreachable),
        (Event::Store(read()), VerdictCode::LockStoreUnreachable),
        (Event::Queue(read()), VerdictCode::Queued),
        (Event::Store(error()), VerdictCode::LockStoreUnreachable),
        (Event::Store(read()), VerdictCode::Queued),
    ] {
        state = step(&state, &policy, at, event.clone()).state;
        let verdict = explain_agent_state(&state, &policy, at).verdict;
        assert!(verdict.has_code(expected), "{event:?}: {verdict:?}");
    }
}

#[test]
fn check_result_from_before_a_cycle_is_ignored_after_the_cycle() {
    let job = job(Some(plan(0).id));
    let mut state =
        with_running_effect(staged_state(now(NIGHT, 0)), Phase::Queued { job: job.clone() });
    state.preparation.task = PreparationTask::Checking { id: EffectId(5) };
    let granted = done(EffectId(7), EffectOutcome::SlotGranted);
    let held = step(&state, &policy("web-1"), now(NIGHT, 1000), granted).state;
    let released = with_running_effect(held, Phase::Releasing { job, ended: CycleOutcome::Done });
    let event = done(EffectId(7), EffectOutcome::Released);
    let steady = step(&released, &policy("web-1"), now(NIGHT, 60_000), event).state;
    assert_eq!(steady.staged, None);
    // This check result is outdated: it was computed before the plan was installed.
    let old = EffectOutcome::Checked {
        plan: Some(plan(0)),
        kept_back: Vec::new(),
        reboot: Evidence::No,
        choice: SELECTION_RULES_ID.to_owned(),
        again: RecheckHint::default(),
    };
    let late = step(&steady, &policy("web-1"), now(NIGHT, 61_000), done(EffectId(5), old));
    assert!(late.ignored.is_some());
    assert!(!effect_names(&late).contains(&"stage"), "{:?}", effect_names(&late));
}

#[test]
fn half_hour_inhibitor_after_a_crash_does_not_exhaust_the_reboot_requests() {
    // The response to the first reboot request was lost in a crash, and a backup inhibits the later
    // requests.
    let mut state = admin_reboot_state(2);
    for minute in 0..30 {
        let at = now(NIGHT + minute * 60, 60_000 * u64::try_from(minute).unwrap());
        state = step(&state, &policy("web-1"), at, Event::Tick).state;
        if let PhaseEffectStatus::Running { id, .. } = state.task {
            let refused = EffectOutcome::RebootRefused("inhibited by backup".into(), None);
            state = step(&state, &policy("web-1"), at, done(id, refused)).state;
        }
        assert_eq!(state.phase.name(), "rebooting", "after {minute} minutes");
        assert_eq!(explain_agent_state(&state, &policy("web-1"), at).also[0].code, "retrying");
    }
}

#[test]
fn changed_selection_rules_block_the_staged_plan_and_trigger_a_check() {
    let old = staged_state(now(NIGHT, 1000));
    let strict = Policy { selection_rules_id: "security".to_owned(), ..policy("web-1") };
    assert_eq!(gate::pending_job(&old, &strict), None);
    let changed = step(&old, &strict, now(NIGHT, 2000), Event::PolicyChanged);
    assert_eq!(effect_names(&changed), ["check"]);

    // If the new selection rules yield the same packages, the plan is not staged again.
    let PreparationTask::Checking { id } = changed.state.preparation.task else {
        panic!("{changed:?}")
    };
    let same = EffectOutcome::Checked {
        plan: Some(plan(0)),
        kept_back: Vec::new(),
        reboot: Evidence::No,
        choice: strict.selection_rules_id.clone(),
        again: RecheckHint::default(),
    };
    let found = step(&changed.state, &strict, now(NIGHT, 3000), done(id, same));
    assert_eq!(effect_names(&found), ["probe"]);
    assert!(gate::pending_job(&found.state, &strict).is_some());
}

#[test]
fn plan_from_outdated_selection_rules_is_staged_but_not_applied() {
    let mut state = idle_state(now(NIGHT, 1000));
    state.preparation.task = PreparationTask::Checking { id: EffectId(5) };
    let strict = Policy { selection_rules_id: "security".to_owned(), ..policy("web-1") };
    let old = EffectOutcome::Checked {
        plan: Some(plan(0)),
        kept_back: Vec::new(),
        reboot: Evidence::No,
        choice: SELECTION_RULES_ID.to_owned(),
        again: RecheckHint::default(),
    };
    let staging = step(&state, &strict, now(NIGHT, 2000), done(EffectId(5), old)).state;
    let PreparationTask::Staging { id, .. } = staging.preparation.task else {
        panic!("{staging:?}")
    };
    let staged = step(&staging, &strict, now(NIGHT, 3000), done(id, EffectOutcome::Staged));
    assert!(effect_names(&staged).is_empty(), "{:?}", effect_names(&staged));
    assert_eq!(gate::pending_job(&staged.state, &strict), None);
}

#[test]
fn cycle_can_be_cancelled_only_before_the_apply() {
    let cancel_in = |phase: Phase| {
        let mut state = with_running_effect(staged_state(now(NIGHT, 0)), phase);
        state.request =
            Some(RebootRequest { at: wall(NIGHT), now: false, rehearsal: false, order: None });
        step(&state, &policy("web-1"), now(NIGHT, 1000), Event::Admin(AdminRequest::Cancel))
    };
    let update_job = || job(Some(plan(0).id));
    for phase in [
        Phase::Preflight { job: update_job() },
        Phase::Draining { job: update_job() },
        Phase::Recording { job: update_job() },
    ] {
        let expected = match phase {
            Phase::Preflight { .. } => "releasing",
            // A drained node is undrained before it releases the slot.
            _ => "returning",
        };
        let step = cancel_in(phase);
        assert_eq!((step.state.phase.name(), step.ignored), (expected, None));
        assert_eq!(step.state.request, None);
        assert_eq!(step.state.hold_off.unwrap().why.code, "called-off");
    }
    for phase in [
        Phase::Applying { job: update_job(), attempts: 1 },
        Phase::Deciding { job: update_job() },
        Phase::Restoring { job: update_job() },
        Phase::Confirming { job: update_job() },
    ] {
        let step = cancel_in(phase.clone());
        assert_eq!(step.state.phase, phase);
        assert!(step.ignored.is_some() && step.state.request.is_some());
    }
}

#[test]
fn configured_blockers_stop_the_cycle() {
    let probed = |phase: Phase, kind: CycleBlockerKind| {
        let evidence = Evidence::Yes { reasons: vec!["backup.service is running".to_owned()] };
        let outcome = EffectOutcome::Probed {
            inhibitors: Evidence::No,
            quorum: Evidence::No,
            blockers: vec![BlockerProbeResult::new(kind, evidence)],
        };
        let state = with_running_effect(staged_state(now(NIGHT, 0)), phase);
        step(&state, &policy("web-1"), now(NIGHT, 1000), done(EffectId(7), outcome)).state
    };
    let update_job = |now| Job { immediate: now, ..job(Some(plan(0).id)) };
    let before = probed(Phase::Probing { job: update_job(false) }, CycleBlockerKind::Units);
    assert_eq!(before.phase, Phase::Steady);
    let verdict = explain_agent_state(&before, &policy("web-1"), now(NIGHT, 2000)).verdict;
    assert_eq!(
        (verdict.code.as_str(), &*verdict.text),
        ("unit-running", "backup.service is running")
    );
    let held = probed(Phase::Preflight { job: update_job(false) }, CycleBlockerKind::Users);
    assert_eq!(held.phase.name(), "releasing");
    assert_eq!(held.hold_off.unwrap().why.code, "users-logged-in");
    let asked_now = probed(Phase::Preflight { job: update_job(true) }, CycleBlockerKind::Users);
    assert_eq!(asked_now.phase.name(), "draining");
}

#[test]
fn plan_blocker_discards_the_staged_plan_but_other_blockers_keep_it() {
    let outcome = |kind| EffectOutcome::Probed {
        inhibitors: Evidence::No,
        quorum: Evidence::No,
        blockers: vec![BlockerProbeResult::new(
            kind,
            Evidence::Yes { reasons: vec!["no".to_owned()] },
        )],
    };
    for (kind, always_reboot, kept) in [
        (CycleBlockerKind::Plan, false, false),
        (CycleBlockerKind::Units, false, true),
        (CycleBlockerKind::Memory, false, true),
        (CycleBlockerKind::Memory, true, false),
    ] {
        let job = Job { always_reboot, ..job(Some(plan(0).id)) };
        let probing = with_running_effect(staged_state(now(NIGHT, 0)), Phase::Probing { job });
        let event = done(EffectId(7), outcome(kind));
        let stepped = step(&probing, &policy("web-1"), now(NIGHT, 1000), event);
        assert_eq!(stepped.state.staged.is_some(), kept, "{kind:?}");
        assert_eq!(stepped.state.phase.name(), "steady");
    }
}

#[test]
fn update_refused_before_the_drain_reports_its_reason_and_backs_off() {
    let why = "dpkg-statoverride names a user that is gone";
    let blockers = vec![BlockerProbeResult::new(
        CycleBlockerKind::Plan,
        Evidence::Yes { reasons: vec![why.to_owned()] },
    )];
    let mut state = staged_state(now(NIGHT, 0));
    let (mut at, mut pauses) = (0, Vec::new());
    for _ in 0..9 {
        let seconds = i64::try_from(at).unwrap();
        state.staged = staged_state(now(NIGHT, 0)).staged;
        let probing = with_running_effect(state, Phase::Probing { job: job(Some(plan(0).id)) });
        let (inhibitors, quorum) = (Evidence::No, Evidence::No);
        let outcome = EffectOutcome::Probed { inhibitors, quorum, blockers: blockers.clone() };
        let moment = now(NIGHT + seconds, at * 1000);
        state = step(&probing, &policy("web-1"), moment, done(EffectId(7), outcome)).state;
        let verdict = explain_agent_state(&state, &policy("web-1"), moment).verdict;
        assert_eq!((&*verdict.code, verdict.since), ("update-waits", Some(wall(NIGHT))));
        assert!(verdict.text.contains(why), "{}", verdict.text);
        let pause = state.preparation.next_check.since(moment.mono).as_secs();
        pauses.push(pause);
        at += pause;
    }
    assert_eq!(pauses, [30, 30, 60, 120, 240, 480, 960, 1920, 3600]);
}

#[test]
fn recheck_hint_from_the_channel_sets_the_next_check() {
    let policy = policy("web-1");
    let next = |again: RecheckHint| {
        let mut state = idle_state(now(NIGHT, 1000));
        state.preparation.task = PreparationTask::Checking { id: EffectId(5) };
        let outcome = EffectOutcome::Checked {
            plan: None,
            kept_back: Vec::new(),
            reboot: Evidence::No,
            choice: SELECTION_RULES_ID.to_owned(),
            again,
        };
        let state = step(&state, &policy, now(NIGHT, 2000), done(EffectId(5), outcome)).state;
        state.preparation.next_check.since(now(NIGHT, 2000).mono)
    };
    let usual = next(RecheckHint::default());
    let recheck_in = |seconds: i64| RecheckHint {
        at: Some(now(NIGHT + seconds, 0).wall),
        ..RecheckHint::default()
    };
    assert_eq!(next(recheck_in(90)), Duration::from_secs(90));
    assert_eq!(next(recheck_in(-90)), Duration::from_secs(1), "the hinted time has already passed");
    assert_eq!(
        next(recheck_in(7 * 24 * 3600)),
        usual,
        "the regular check comes before the hinted time"
    );
    let day = Duration::from_hours(24);
    let slow = next(RecheckHint { wait: Some(day), ..RecheckHint::default() });
    assert!(slow + policy.check_spread >= day && slow > usual, "{slow:?}");
}

#[test]
fn admin_can_allow_a_denied_plan_except_during_its_rollback() {
    let mut state = staged_state(now(NIGHT, 0));
    let failed = DeniedPlan { reason: "it broke".into(), at: wall(NIGHT), quarantined: false };
    state.denied = [(plan(0).id, failed.clone()), (plan(1).id, failed)].into();
    let allow =
        |state: &State| step(state, &policy("web-1"), now(NIGHT, 1000), Event::Allow(plan(0).id));
    let after = allow(&state);
    assert_eq!(after.state.denied.keys().collect::<Vec<_>>(), [&plan(1).id]);
    assert_eq!(after.ignored, None);
    let undoing = Phase::Undoing {
        job: job(Some(plan(0).id)),
        cause: FailureCause::Apply,
        reason: "it broke".into(),
        halted: true,
        attempts: 1,
    };
    let state = with_running_effect(state, undoing);
    let after = allow(&state);
    assert!(after.ignored.is_some() && after.state.denied == state.denied);
}

/// Runs `checks` update checks that all end in `outcome`. Returns the delay after each check, in
/// seconds, and the final state.
fn check_delays(policy: &Policy, checks: usize, outcome: &EffectOutcome) -> (Vec<u64>, State) {
    let mut state = idle_state(now(NIGHT, 1000));
    let waits = (0..checks).map(|_| {
        state.preparation.task = PreparationTask::Checking { id: EffectId(5) };
        state = step(&state, policy, now(NIGHT, 2000), done(EffectId(5), outcome.clone())).state;
        state.preparation.next_check.since(now(NIGHT, 2000).mono).as_secs()
    });
    (waits.collect(), state)
}

#[test]
fn failed_checks_back_off_until_the_first_success() {
    let policy = policy("web-1");
    let check_outcome = |unseen| EffectOutcome::Checked {
        plan: None,
        kept_back: Vec::new(),
        reboot: Evidence::No,
        choice: SELECTION_RULES_ID.to_owned(),
        again: RecheckHint { fetch_failed: unseen, ..RecheckHint::default() },
    };
    let doubling = [20, 40, 80, 160, 320, 640, 1280, 2560, 5120, 10240, 14400, 14400];
    let failed = EffectOutcome::Failed("no answer".to_owned());
    for failure in [failed.clone(), check_outcome(true)] {
        let (delays, state) = check_delays(&policy, 12, &failure);
        assert_eq!(delays, doubling);
        let asked =
            step(&state, &policy, now(NIGHT, 2000), Event::Admin(AdminRequest::Check)).state;
        assert!(
            matches!(asked.preparation.task, PreparationTask::Checking { .. }),
            "a manual check must start immediately"
        );
        let good = done(EffectId(state.next_effect), check_outcome(false));
        let recovered = step(&asked, &policy, now(NIGHT, 2000), good).state;
        assert_eq!((recovered.preparation.failures, recovered.preparation.problem), (0, None));
        let next = recovered.preparation.next_check.since(now(NIGHT, 2000).mono);
        assert!(next <= policy.check_interval + policy.check_spread, "{next:?}");
    }
    let quick = Policy { check_interval: Duration::from_secs(10), ..policy };
    assert_eq!(
        check_delays(&quick, 4, &failed).0,
        [20, 40, 60, 60],
        "the delay is at most six check intervals"
    );
}

#[test]
fn node_with_a_refused_update_is_not_reported_as_up_to_date() {
    let why = "dpkg: /etc has changes that nobody has committed";
    let later = |secs: i64| now(NIGHT + secs, u64::try_from(secs * 1000).unwrap());
    let refused = done(EffectId(7), EffectOutcome::ApplyRefused(why.to_owned()));
    let mut state = step(&applying_state(1), &policy("web-1"), later(1), refused).state;
    assert_eq!(state.staged, None);
    state = State { phase: Phase::Steady, task: PhaseEffectStatus::Due, hold_off: None, ..state };
    state.preparation.last_ok = Some(wall(NIGHT));
    let verdicts_at = |state: &State, at| {
        let explanation = explain_agent_state(state, &policy("web-1"), later(at));
        let all = [explanation.verdict.clone()].into_iter().chain(explanation.also);
        let waits = all.into_iter().find(|verdict| verdict.code == "update-waits");
        (explanation.verdict.code, waits)
    };
    let (code, waits) = verdicts_at(&state, 2);
    let waits = waits.unwrap();
    assert_eq!((code.as_str(), waits.since), ("update-waits", Some(wall(NIGHT + 1))));
    assert!(waits.text.contains("package-0") && waits.text.contains(why), "{}", waits.text);
    // When the plan is staged again outside the window, the refusal is still reported with its
    // original time.
    state.staged = staged_state(later(3)).staged;
    let (code, waits) = verdicts_at(&state, 9 * 3600);
    assert_eq!((code.as_str(), waits.unwrap().since), ("window-closed", Some(wall(NIGHT + 1))));
    let mut again = with_running_effect(state.clone(), applying_state(1).phase);
    again =
        step(&again, &policy("web-1"), later(60), done(EffectId(7), EffectOutcome::Applied)).state;
    assert_eq!(again.refused, None);
    state.preparation.task = PreparationTask::Checking { id: EffectId(7) };
    let nothing = EffectOutcome::Checked {
        plan: None,
        kept_back: Vec::new(),
        reboot: Evidence::No,
        choice: SELECTION_RULES_ID.to_owned(),
        again: RecheckHint::default(),
    };
    let withdrawn = step(&state, &policy("web-1"), later(60), done(EffectId(7), nothing)).state;
    assert_eq!(verdicts_at(&withdrawn, 61).0, "up-to-date");
}

#[test]
fn manual_apply_starts_immediately_and_reboots_only_if_needed() {
    let noon = now(NOON, 10_000_000);
    let (policy, apply) = (policy("web-1"), Event::Admin(AdminRequest::Apply));
    let nothing = step(&idle_state(noon), &policy, noon, apply.clone());
    assert!(nothing.ignored.unwrap().contains("nothing to install"));
    assert_eq!(nothing.state.immediate_apply_since, None);

    let asked = step(&staged_state(noon), &policy, noon, apply).state;
    let Phase::Probing { job } = &asked.phase else { panic!("{:?}", asked.phase) };
    assert!(job.immediate && job.plan.is_some() && !job.always_reboot, "{job:?}");
    let reasons = vec!["kernel".to_owned()];
    for (evidence, next) in [(Evidence::No, "restoring"), (Evidence::Yes { reasons }, "rebooting")]
    {
        let deciding = with_running_effect(asked.clone(), Phase::Deciding { job: job.clone() });
        let event = done(EffectId(7), EffectOutcome::RebootEvidenceRead(evidence));
        assert_eq!(step(&deciding, &policy, noon, event).state.phase.name(), next);
    }

    // A manual apply covers only the work that was pending, and no later updates.
    let finished = State { staged: None, ..with_running_effect(asked, Phase::Steady) };
    assert_eq!(step(&finished, &policy, noon, Event::Tick).state.immediate_apply_since, None);
}

#[test]
fn refusal_ends_when_changed_rules_have_staged_a_plan() {
    let refusal = done(EffectId(7), EffectOutcome::ApplyRefused("run a reload".to_owned()));
    let refused = step(&applying_state(1), &policy("web-1"), now(NIGHT, 1000), refusal).state;
    let noon = now(NOON, 10_000_000);
    for (staged_by, in_force, is_reported) in [
        (SELECTION_RULES_ID, SELECTION_RULES_ID, true),
        ("edited", SELECTION_RULES_ID, true),
        ("edited", "edited", false),
    ] {
        let mut state = State { phase: Phase::Steady, hold_off: None, ..refused.clone() };
        state.staged = staged_state(noon).staged;
        staged_by.clone_into(&mut state.staged.as_mut().unwrap().choice);
        let policy = Policy { selection_rules_id: in_force.to_owned(), ..policy("web-1") };
        let state = step(&state, &policy, noon, Event::Tick).state;
        let explanation = explain_agent_state(&state, &policy, noon);
        assert_eq!(
            explanation.find(VerdictCode::UpdateWaits).is_some(),
            is_reported,
            "{staged_by}, {in_force}"
        );
    }
}

#[test]
fn degraded_group_stays_reported_after_a_manual_check_until_it_has_recovered() {
    let (noon, policy) = (now(NOON, 10_000_000), policy("web-1"));
    let why = Verdict::new(VerdictCode::GroupDegraded, "web-2 is out of service");
    let mut waiting = staged_state(noon);
    waiting.hold_off = Some(CycleStartDelay { until: MonotonicTime(10_030_000), why });
    let is_reported = |state: &State| {
        explain_agent_state(state, &policy, noon).find(VerdictCode::GroupDegraded).is_some()
    };
    let check = || Event::Admin(AdminRequest::Check);
    let checking = step(&waiting, &policy, noon, check()).state;
    assert!(is_reported(&checking));
    assert!(!is_reported(&step(&checking, &policy, noon, Event::GroupReviewed(None)).state));
    let other_cause = Event::GroupReviewed(Some("web-3 is out of service".to_owned()));
    let reviewed = step(&checking, &policy, noon, other_cause).state;
    let explanation = explain_agent_state(&reviewed, &policy, noon);
    let verdict = explanation.find(VerdictCode::GroupDegraded).unwrap();
    assert_eq!(verdict.text, "the last attempt was aborted: web-3 is out of service");
    let in_window = step(&waiting, &policy, now(NIGHT, 10_000_000), check()).state;
    assert_eq!(in_window.phase.name(), "probing", "a check must still end the pause");
}

#[test]
fn waiting_installation_is_not_labelled_as_a_reboot() {
    let (noon, policy) = (now(NOON, 10_000_000), policy("web-1"));
    let asked = step(&staged_state(noon), &policy, noon, Event::Admin(AdminRequest::Apply)).state;
    let explanation = explain_agent_state(&asked, &policy, noon);
    let code = &explanation.find(VerdictCode::RebootRequested).unwrap().code;
    assert_eq!(lockkeeper_fleet::wording::label_verdict(code).1, "a request is waiting");
}

#[test]
fn apply_after_a_failed_download_names_it() {
    let mut state = idle_state(now(NIGHT, 0));
    state.preparation.problem = Some(Verdict::new(VerdictCode::StageFailed, "staging failed: 403"));
    let asked = step(&state, &policy("web-1"), now(NIGHT, 0), Event::Admin(AdminRequest::Apply));
    assert_eq!(asked.ignored.as_deref(), Some("nothing is staged: staging failed: 403"));
}

#[test]
fn the_notes_of_a_rollback_end_with_a_good_update_that_skips_no_bad_version() {
    for (installed, kept_back, are_kept) in [
        (Some(plan(0).id), KeepBackCode::NotRequested, false),
        (Some(plan(0).id), KeepBackCode::Quarantined, true),
        (None, KeepBackCode::NotRequested, true),
    ] {
        let phase = Phase::Releasing { job: job(installed), ended: CycleOutcome::Done };
        let mut state = with_running_effect(idle_state(now(NIGHT, 0)), phase);
        state.preparation.kept_back = vec![kept_back_package(kept_back, "it stays")];
        state.rollback_notes = Some(Verdict::new(VerdictCode::RollbackNotes, "web fails"));
        let released = done(EffectId(7), EffectOutcome::Released);
        let after = step(&state, &policy("web-1"), now(NIGHT, 1000), released).state;
        assert_eq!(after.phase, Phase::Steady);
        assert_eq!(after.rollback_notes.is_some(), are_kept);
    }
}
