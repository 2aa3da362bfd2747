//! Tests how a failed update is reported to administrators, and when the update is ruled out as the
//! cause.

use std::time::Duration;

use lockkeeper_api::executor::{RollbackReply, RollbackReport};
use lockkeeper_core::{
    cycle::{
        event::{EffectOutcome, Event},
        explain::{explain_agent_state, read_failed_verdict},
        failure_reason, gate,
        resume::resume_from_stored_state,
        state::{Phase, PhaseEffectStatus, State},
        step::step,
        verdict::{Verdict, VerdictCode},
    },
    health::{Evidence, HealthReport},
    packages::{
        plan::DataStep,
        stalled::{MaintainerScriptProcess, MaintainerScriptSample, MaintainerScriptWatch},
    },
    reason::Reason,
    time::Now,
};
use lockkeeper_host::error_quote;
use support::{
    builders::{NIGHT, boot, done, job, now, plan, policy, staged_state, with_running_effect},
    rng::SeededRng,
};

use super::{events::acceptance, quarantine};

const NGINX_ERROR: &str =
    "[emerg] unknown directive \"ssl_strict\" in /etc/nginx/conf.d/hardening.conf:1";

/// Returns a time that is more than `verify.timeout` after the start of the current phase.
fn after_verify_timeout(state: &State) -> Now {
    now(NIGHT, state.entered.mono.0 + 601_000)
}

fn complete_effect(state: &State, outcome: EffectOutcome) -> State {
    let PhaseEffectStatus::Running { id, .. } = state.task else {
        panic!("no effect is running: {state:?}")
    };
    step(state, &policy("web-1"), after_verify_timeout(state), done(id, outcome)).state
}

fn with_quarantine_written(state: &State) -> State {
    let is_due = matches!(state.phase, Phase::Failed { .. } | Phase::Releasing { .. });
    let Some(change) = state.quarantine.unwritten.as_ref().filter(|_| is_due) else {
        return state.clone();
    };
    let stored = state.quarantine.fleet.with_change(change).unwrap();
    complete_effect(state, quarantine::stored(stored, true))
}

fn report_with_failed_units(names: &[String]) -> HealthReport {
    let failing = names.iter().map(|name| format!("{name} is failed (exit-code)").into()).collect();
    let mut report = HealthReport { failing, missing: names.to_vec(), ..HealthReport::default() };
    report.details.workloads.extend(names.iter().cloned());
    report
}

fn changed_by_update(mut report: HealthReport) -> HealthReport {
    report.details.changed.clone_from(&report.details.workloads);
    report
}

fn rolling_back_state(report: HealthReport) -> State {
    let phase =
        Phase::Verifying { job: job(Some(plan(0).id)), healthy_since: None, failing: Vec::new() };
    let failed = complete_effect(
        &with_running_effect(staged_state(now(NIGHT, 0)), phase),
        EffectOutcome::Verified(report),
    );
    complete_effect(&with_quarantine_written(&failed), EffectOutcome::Halted)
}

/// Returns the state of a node that was unhealthy after the update and again after the rollback.
fn fail_update_and_rollback(
    reports: [HealthReport; 2],
    notes: Option<&str>,
    reboots: bool,
) -> State {
    let [first, second] = reports;
    let deciding = complete_effect(
        &rolling_back_state(first),
        EffectOutcome::RolledBack { notes: notes.map(Into::into) },
    );
    let restoring = if reboots {
        let evidence = Evidence::Yes { reasons: vec!["kernel".to_owned()] };
        let rebooting = complete_effect(&deciding, EffectOutcome::RebootEvidenceRead(evidence));
        resume_from_stored_state(rebooting, &boot(2), &policy("web-1"), now(NIGHT, 0)).state
    } else {
        complete_effect(&deciding, EffectOutcome::RebootEvidenceRead(Evidence::No))
    };
    complete_effect(
        &complete_effect(&restoring, EffectOutcome::Restored(Vec::new())),
        EffectOutcome::Verified(second),
    )
}

fn failure_reason(state: &State) -> &str {
    let (Phase::Failed { reason, .. } | Phase::Undoing { reason, .. }) = &state.phase else {
        panic!("the cycle has not failed: {:?}", state.phase);
    };
    reason
}

#[test]
fn update_is_cleared_only_if_the_same_unchanged_workloads_fail_with_the_old_versions() {
    let failed = |names: &[&str]| {
        report_with_failed_units(
            &names.iter().map(|name| format!("{name}.service")).collect::<Vec<_>>(),
        )
    };
    let shop = || failed(&["shop"]);
    let (mut with_hook, mut edited, mut check) = (shop(), changed_by_update(shop()), shop());
    with_hook.failing.push("a hook failed".into());
    edited.details.edited.clone_from(&edited.details.workloads);
    check.details.workloads.clear();
    let with_socket =
        || report_with_failed_units(&["shop.service", "shop.socket"].map(String::from));
    let mut new_socket = with_socket();
    new_socket.details.changed.insert("shop.socket".to_owned());
    for (case, reports, notes, reboots, cleared) in [
        ("the same after a reboot", [shop(), shop()], None, true, true),
        ("no reboot", [shop(), shop()], None, false, true),
        ("the rollback left a file", [shop(), shop()], Some("/etc/shop.conf stays"), true, true),
        ("the update has the program", [changed_by_update(shop()), shop()], None, true, false),
        ("and its configuration was edited", [edited, shop()], None, false, true),
        ("more failed with the update", [with_hook, shop()], None, true, false),
        ("another unit", [failed(&["web"]), shop()], None, true, false),
        ("one more after the rollback", [shop(), failed(&["db", "shop"])], None, true, false),
        ("its socket only with the update", [with_socket(), shop()], None, true, true),
        ("its socket only after the rollback", [shop(), with_socket()], None, true, true),
        ("the update has its socket", [new_socket, shop()], None, true, false),
        ("only a check", [check.clone(), check], None, true, false),
    ] {
        let state = fail_update_and_rollback(reports, notes, reboots);
        assert!(!state.quarantine.all().is_empty(), "{case}");
        assert_eq!(matches!(state.phase, Phase::Failed { .. }), !cleared, "{case}");
        let reason = if cleared {
            &*state.rollback_notes.as_ref().unwrap().text
        } else {
            failure_reason(&state)
        };
        assert!(
            reason.contains("he old version fails too")
                && reason.contains("no evidence") == cleared,
            "{case}: {reason}"
        );
    }
}

/// Leaves the state as after a successful check, with the next one a day away.
fn finish_check_that_offers_the_plan(state: &mut State) {
    state.preparation = staged_state(state.entered).preparation;
    state.preparation.last_ok = Some(state.entered.wall);
    state.preparation.offered = Some(plan(0).id);
    state.preparation.next_check = state.entered.mono.plus(Duration::from_hours(24));
}

/// Ends a cycle that is in the phase `Confirming`, and returns the node's verdict.
fn verdict_after_release(mut state: State) -> Verdict {
    state = with_quarantine_written(&complete_effect(&state, EffectOutcome::Confirmed));
    if matches!(state.phase, Phase::Failed { .. }) {
        state = complete_effect(&state, EffectOutcome::Halted);
    }
    for outcome in [EffectOutcome::Undrained, EffectOutcome::Released] {
        state = with_quarantine_written(&complete_effect(&state, outcome));
    }
    explain_agent_state(&state, &policy("web-1"), state.entered).verdict
}

#[test]
fn node_is_not_up_to_date_after_its_update_was_rolled_back() {
    let shop = || report_with_failed_units(&["shop.service".to_owned()]);
    // `accept` is the value of `--allow`, or `None` if the node becomes healthy instead.
    for (case, is_ruled_out, accept, expected) in [
        ("ruled out as the cause", true, None, "checking"),
        ("accepted with --allow", false, Some(true), "checking"),
        ("accepted", false, Some(false), "checking"),
    ] {
        let first = if is_ruled_out { shop() } else { changed_by_update(shop()) };
        let mut state = fail_update_and_rollback([first, shop()], None, false);
        let at = after_verify_timeout(&state);
        finish_check_that_offers_the_plan(&mut state);
        state = if let Some(allow) = accept {
            step(&state, &policy("web-1"), at, Event::Accept(acceptance(allow))).state
        } else {
            let job = state.phase.job().unwrap().clone();
            with_running_effect(state, Phase::Confirming { job })
        };
        assert_eq!(verdict_after_release(state).code, expected, "{case}");
    }
}

#[test]
fn denied_update_is_still_reported_after_a_cycle_that_only_reboots() {
    let mut state = rolling_back_state(report_with_failed_units(&["shop.service".to_owned()]));
    finish_check_that_offers_the_plan(&mut state);
    state.staged = None;
    let confirming = with_running_effect(state, Phase::Confirming { job: job(None) });
    assert_eq!(verdict_after_release(confirming).code, "denied");
}

#[test]
fn failure_reason_stays_short_and_keeps_the_error_when_many_units_fail() {
    let names: Vec<String> = (0..300).map(|number| format!("site-{number}.service")).collect();
    let mut report = report_with_failed_units(&names);
    report.failing[0] = format!("{}: {NGINX_ERROR}", report.failing[0]).into();
    let undoing = rolling_back_state(report.clone());
    assert!(failure_reason(&undoing).ends_with(" more; log: journalctl -u site-0.service"));
    let rollback_failed = complete_effect(
        &undoing,
        EffectOutcome::RollbackFailed(("a 1 is unpacked; ".repeat(500) + "log: undo.log").into()),
    );
    assert!(failure_reason(&rollback_failed).ends_with("log: undo.log"));
    let again = fail_update_and_rollback([changed_by_update(report.clone()), report], None, false);
    assert!(
        failure_reason(&again).ends_with("; the old version fails too: the same failure"),
        "{}",
        failure_reason(&again)
    );
    for state in [undoing, rollback_failed, again] {
        for reason in [failure_reason(&state), &state.denied[&plan(0).id].reason] {
            assert!(reason.len() <= 500 && reason.matches(NGINX_ERROR).count() == 1, "{reason}");
        }
    }
}

#[test]
fn installation_errors_are_shortened() {
    let applying = with_running_effect(
        staged_state(now(NIGHT, 0)),
        Phase::Applying { job: job(Some(plan(0).id)), attempts: 1 },
    );
    let long = format!("first\n{} last", "ä".repeat(5000));
    for outcome in [quarantine::script_failure(&long), EffectOutcome::ApplyFailed(long.into())] {
        let state = complete_effect(&applying, outcome);
        let reason = failure_reason(&state);
        assert!(
            reason.len() <= 500 && reason.starts_with("first ä") && reason.ends_with(" last"),
            "{reason}"
        );
    }
}

#[test]
fn quoted_output_is_the_error_of_the_failed_program() {
    let quote =
        |output: &str| error_quote::extract_error_from_output(&output.lines().collect::<Vec<_>>());
    assert_eq!(quote(include_str!("../../fixtures/apt/debian-12/nginx-journal.txt")), NGINX_ERROR);
    assert_eq!(
        quote("start\nSyntax error in line 3\na\nb\nc\nd\nd"),
        "Syntax error in line 3; b; c; d"
    );
    assert_eq!(quote("Job for web.service failed.\n\n"), "");
}

#[test]
fn random_text_never_exceeds_the_length_limits() {
    let words = [
        "; ",
        "\n",
        "ä",
        "× ",
        "]: ",
        " ",
        "error",
        "1#2: ",
        "01:15:48 ",
        "\u{1b}",
        "\r",
        "a-long-word",
    ];
    for seed in 0..300 {
        let mut dice = SeededRng::new(seed);
        let mut text = || (0..dice.below(600)).map(|_| *dice.pick(&words)).collect::<String>();
        let (first, second) = (text(), text());
        let quote = error_quote::extract_error_from_output(&first.lines().collect::<Vec<_>>());
        assert!(quote.len() <= 240 && !quote.contains(char::is_control), "seed {seed}: {quote:?}");
        let sentences: Vec<String> = first.lines().map(str::to_owned).collect();
        assert!(
            failure_reason::join_sentences_within_limit(&sentences, 100).len() <= 100,
            "seed {seed}"
        );
        assert!(
            failure_reason::join_failure_reasons(&first.as_str().into(), "then", &second.into())
                .len()
                <= 500,
            "seed {seed}"
        );
        let limited = failure_reason::shorten_failure_reason(&first.into());
        assert!(
            limited.len() <= 500 && failure_reason::shorten_failure_reason(&limited) == limited,
            "seed {seed}"
        );
    }
}

#[test]
fn rollback_notes_are_shown_for_a_week() {
    let undoing = rolling_back_state(report_with_failed_units(&["shop.service".to_owned()]));
    let state = complete_effect(
        &undoing,
        EffectOutcome::RolledBack { notes: Some("the user redis stays".into()) },
    );
    let shown = |days: i64| {
        let also =
            explain_agent_state(&state, &policy("web-1"), now(NIGHT + days * 86_400, 0)).also;
        also.iter().any(|note| {
            note.has_code(VerdictCode::RollbackNotes) && note.text == "the user redis stays"
        })
    };
    assert_eq!([shown(0), shown(6), shown(7)], [true, true, false]);
}

#[test]
fn rollback_response_is_compatible_between_old_and_new_versions() {
    let new = RollbackReply {
        staying: [].into(),
        report: RollbackReport::Undone,
        notes: vec!["a stays".to_owned()],
        log: None,
    };
    let for_old_agent = serde_json::to_string(&new).unwrap();
    assert_eq!(
        serde_json::from_str::<RollbackReport>(&for_old_agent).unwrap(),
        RollbackReport::Undone
    );
    let from_old_executor: RollbackReply = serde_json::from_str(r#"{"outcome":"undone"}"#).unwrap();
    assert_eq!(from_old_executor, RollbackReply { notes: Vec::new(), ..new });
}

/// Samples a package's maintainer script once a minute, applying `change` before each sample.
/// Returns the minute of the first verdict, and that verdict.
fn first_stall_verdict(change: fn(&mut MaintainerScriptSample, u32)) -> Option<(u32, Verdict)> {
    let process = |pid, program: &str| MaintainerScriptProcess { pid, program: program.to_owned() };
    let mut script = MaintainerScriptSample {
        package: "db".to_owned(),
        name: "postinst".to_owned(),
        processes: vec![
            process(40, "db.postinst"),
            process(41, "db-upgrade"),
            process(42, "sleep"),
        ],
        cpu_millis: 0,
        disk_bytes: 0,
        log_bytes: 0,
    };
    let mut watch = None;
    (0..120).find_map(|minute| {
        change(&mut script, minute);
        let at = now(NIGHT, u64::from(minute) * 60_000);
        watch = Some(MaintainerScriptWatch::with_sample(watch.take(), script.clone(), at));
        Some((minute, watch.as_ref()?.stall_verdict(Duration::from_secs(600), at)?))
    })
}

#[test]
fn idle_script_is_reported_at_the_timeout_and_a_busy_script_much_later() {
    let (minute, idle) = first_stall_verdict(|_, _| ()).unwrap();
    let start =
        "the postinst script of db has made no progress for over 10 min, in process 42 (sleep)";
    assert!(
        minute == 10 && idle.text.starts_with(start) && idle.text.contains("`kill 40 41 42`"),
        "{idle:?}"
    );
    let (minute, polling) = first_stall_verdict(|script, _| {
        script.cpu_millis += 600;
        script.processes[2].pid += 1;
    })
    .unwrap();
    assert!(minute == 10 && polling.text.contains("`kill 40 41`"), "{polling:?}");
    let busy: [fn(&mut MaintainerScriptSample, u32); 3] = [
        |script, _| script.cpu_millis += 30_000,
        |script, _| script.disk_bytes += 1 << 19,
        |script, _| script.log_bytes += 1,
    ];
    for change in busy {
        let (minute, verdict) = first_stall_verdict(change).unwrap();
        assert!(minute == 60 && verdict.text.contains("still busy"), "{minute}: {verdict:?}");
    }
    let one_after_another =
        first_stall_verdict(|script, minute| script.processes[0].pid = minute / 9);
    assert_eq!(one_after_another, None);
}

#[test]
fn an_update_that_converts_data_is_not_rolled_back_and_says_why() {
    let mut state = staged_state(now(NIGHT, 0));
    state.staged.as_mut().unwrap().plan.converts = vec![DataStep {
        product: "db".to_owned(),
        package: "db-server".to_owned(),
        from: "1".to_owned(),
        to: "2".to_owned(),
        why: String::new(),
        approval: None,
    }];
    let job = gate::pending_job(&state, &policy("web-1")).unwrap();
    // The job must survive a restart of the agent, when another plan may be staged.
    let job = serde_json::from_value(serde_json::to_value(job).unwrap()).unwrap();
    let phase = Phase::Verifying { job, healthy_since: None, failing: Vec::new() };
    let report = report_with_failed_units(&["other.service".to_owned()]);
    let failed =
        complete_effect(&with_running_effect(state, phase), EffectOutcome::Verified(report));
    let halted = complete_effect(&with_quarantine_written(&failed), EffectOutcome::Halted);
    assert!(matches!(halted.phase, Phase::Failed { halted: true, .. }), "{:?}", halted.phase);
    let text = explain_agent_state(&halted, &policy("web-1"), now(NIGHT, 0)).verdict.text;
    assert!(
        text.contains("db-server from 1 to 2 converts data, so it is not rolled back"),
        "{text}"
    );
    assert!(text.contains("`rebootctl rollback --allow-data-loss`"), "{text}");
    assert!(!read_failed_verdict(&text).1, "a plain rollback is refused, so it is no next step");
}

#[test]
fn a_failure_is_called_the_same_only_if_all_of_it_remains() {
    let first = "a is failed: “bad port”; b is failed; log: a.log";
    for (second, expected) in [
        (first, "the same failure"),
        ("a is failed: “bad port”; log: a.log", "a is failed"),
        ("b is failed; log: b.log", "b is failed; log: b.log"),
        ("b is failed; c is failed", "c is failed"),
    ] {
        let [before, after] = [first, second].map(Reason::from_stored_line);
        let joined = failure_reason::join_failure_reasons(&before, "then", &after);
        assert_eq!(String::from(joined), format!("{first}; then: {expected}"));
    }
}
