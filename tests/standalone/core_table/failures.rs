//! Tests how a failed update is reported to administrators, and when the update is ruled out as the
//! cause.

use std::time::Duration;

use lockkeeper_api::executor::{UndoAnswer, UndoReport};
use lockkeeper_core::{
    cycle::{
        event::Outcome,
        explain::explain,
        reason,
        resume::resume,
        state::{Phase, State, Task},
        step::step,
        verdict::{Verdict, Word},
    },
    packages::stalled::{Process, Script, ScriptWatch},
    time::Now,
    workloads::health::{Evidence, HealthReport},
};
use support::{
    builders::{NIGHT, boot, done, job, now, plan, policy, running, staged},
    dice::Dice,
};

const NGINX_ERROR: &str =
    "[emerg] unknown directive \"ssl_strict\" in /etc/nginx/conf.d/hardening.conf:1";

/// Returns a time that is more than `verify.timeout` after the start of the current phase.
fn late(state: &State) -> Now {
    now(NIGHT, state.entered.mono.0 + 601_000)
}

fn answer(state: &State, outcome: Outcome) -> State {
    let Task::Running { id, .. } = state.task else { panic!("no effect is running: {state:?}") };
    step(state, &policy("web-1"), late(state), done(id, outcome)).state
}

fn failed_units(names: &[String]) -> HealthReport {
    let failing = names.iter().map(|name| format!("{name} is failed (exit-code)")).collect();
    HealthReport { failing, missing: names.to_vec(), ..HealthReport::default() }
}

fn rolling_back(report: HealthReport) -> State {
    let phase =
        Phase::Verifying { job: job(Some(plan(0).id)), healthy_since: None, failing: Vec::new() };
    let failed = answer(&running(staged(now(NIGHT, 0)), phase), Outcome::Verified(report));
    answer(&failed, Outcome::Halted)
}

/// Returns the state of a node that was unhealthy after the update and again after the rollback.
fn fails_twice(reports: [HealthReport; 2], notes: Option<&str>, reboots: bool) -> State {
    let [first, second] = reports;
    let deciding =
        answer(&rolling_back(first), Outcome::Undone { notes: notes.map(str::to_owned) });
    let restoring = if reboots {
        let evidence = Evidence::Yes { reasons: vec!["kernel".to_owned()] };
        let rebooting = answer(&deciding, Outcome::EvidenceRead(evidence));
        resume(rebooting, &boot(2), &policy("web-1"), now(NIGHT, 0)).state
    } else {
        answer(&deciding, Outcome::EvidenceRead(Evidence::No))
    };
    answer(&answer(&restoring, Outcome::Restored(Vec::new())), Outcome::Verified(second))
}

fn reason_of(state: &State) -> &str {
    let (Phase::Failed { reason, .. } | Phase::Undoing { reason, .. }) = &state.phase else {
        panic!("the cycle has not failed: {:?}", state.phase);
    };
    reason
}

#[test]
fn an_update_is_cleared_only_by_a_reboot_after_an_exact_rollback_and_if_nothing_points_to_it() {
    let shop = || failed_units(&["shop.service".to_owned()]);
    let tied = HealthReport { ties: vec!["shop 2 has /usr/bin/shop".to_owned()], ..shop() };
    let mut with_hook = shop();
    with_hook.failing.push("a hook failed".to_owned());
    for (case, first, notes, reboots, cleared) in [
        ("the same after a reboot", shop(), None, true, true),
        ("no reboot", shop(), None, false, false),
        ("the update has the program", tied, None, true, false),
        ("the rollback left a file", shop(), Some("/etc/shop.conf stays"), true, false),
        ("more failed with the update", with_hook, None, true, false),
        ("another unit", failed_units(&["web.service".to_owned()]), None, true, false),
    ] {
        let state = fails_twice([first, shop()], notes, reboots);
        let reason = reason_of(&state);
        assert_eq!(state.denied.is_empty(), cleared, "{case}: {reason}");
        assert_eq!(
            reason.contains("not the cause") || reason.contains("reboot"),
            cleared,
            "{case}: {reason}"
        );
    }
}

#[test]
fn a_reason_stays_short_and_keeps_the_error_however_many_units_fail() {
    let names: Vec<String> = (0..300).map(|number| format!("site-{number}.service")).collect();
    let mut report = failed_units(&names);
    report.failing[0] = format!("{}: {NGINX_ERROR}", report.failing[0]);
    let undoing = rolling_back(report.clone());
    assert!(reason_of(&undoing).ends_with(" more; log: journalctl -u site-0.service"));
    let not_undone =
        answer(&undoing, Outcome::UndoFailed("a 1 is unpacked; ".repeat(500) + "log: undo.log"));
    assert!(reason_of(&not_undone).ends_with("log: undo.log"));
    let again = fails_twice([report.clone(), report], None, false);
    assert!(
        reason_of(&again).ends_with("; rolled back, and then: the same"),
        "{}",
        reason_of(&again)
    );
    for state in [undoing, not_undone, again] {
        for reason in [reason_of(&state), &state.denied[&plan(0).id].reason] {
            assert!(reason.len() <= 500 && reason.matches(NGINX_ERROR).count() == 1, "{reason}");
        }
    }
}

#[test]
fn any_failure_of_an_installation_is_limited() {
    let applying =
        running(staged(now(NIGHT, 0)), Phase::Applying { job: job(Some(plan(0).id)), orders: 1 });
    let long = format!("first\n{} last", "ä".repeat(5000));
    for outcome in [Outcome::ApplyFailed(long.clone()), Outcome::PackagesFailed(long)] {
        let state = answer(&applying, outcome);
        let reason = reason_of(&state);
        assert!(
            reason.len() <= 500 && reason.starts_with("first ä") && reason.ends_with(" last"),
            "{reason}"
        );
    }
}

#[test]
fn the_quote_is_the_programs_own_error() {
    let quote = |output: &str| reason::quote(&output.lines().collect::<Vec<_>>());
    assert_eq!(quote(include_str!("../../fixtures/apt/debian-12/nginx-journal.txt")), NGINX_ERROR);
    assert_eq!(
        quote("start\nSyntax error in line 3\na\nb\nc\nd\nd"),
        "Syntax error in line 3; b; c; d"
    );
    assert_eq!(quote("Job for web.service failed.\n\n"), "");
}

#[test]
fn no_text_breaks_the_limits() {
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
        let mut dice = Dice::new(seed);
        let mut text = || (0..dice.below(600)).map(|_| *dice.pick(&words)).collect::<String>();
        let (first, second) = (text(), text());
        let quote = reason::quote(&first.lines().collect::<Vec<_>>());
        assert!(quote.len() <= 240 && !quote.contains(char::is_control), "seed {seed}: {quote:?}");
        let sentences: Vec<String> = first.lines().map(str::to_owned).collect();
        assert!(reason::list(&sentences, 100).len() <= 100, "seed {seed}");
        assert!(reason::followed_by(&first, "then", &second).len() <= 500, "seed {seed}");
        let limited = reason::limit(&first);
        assert!(limited.len() <= 500 && reason::limit(&limited) == limited, "seed {seed}");
    }
}

#[test]
fn the_notes_of_a_rollback_are_shown_for_a_week() {
    let undoing = rolling_back(failed_units(&["shop.service".to_owned()]));
    let state =
        answer(&undoing, Outcome::Undone { notes: Some("the user redis stays".to_owned()) });
    let shown = |days: i64| {
        let also = explain(&state, &policy("web-1"), now(NIGHT + days * 86_400, 0)).also;
        also.iter().any(|note| note.is(Word::RollbackNotes) && note.text == "the user redis stays")
    };
    assert_eq!([shown(0), shown(6), shown(7)], [true, true, false]);
}

#[test]
fn old_and_new_programs_read_each_others_answers_to_undo() {
    let new =
        UndoAnswer { report: UndoReport::Undone, notes: vec!["a stays".to_owned()], log: None };
    let for_old_agent = serde_json::to_string(&new).unwrap();
    assert_eq!(serde_json::from_str::<UndoReport>(&for_old_agent).unwrap(), UndoReport::Undone);
    let from_old_executor: UndoAnswer = serde_json::from_str(r#"{"outcome":"undone"}"#).unwrap();
    assert_eq!(from_old_executor, UndoAnswer { notes: Vec::new(), ..new });
}

/// Samples a package's maintainer script once a minute, applying `change` before each sample.
/// Returns the minute of the first verdict, and that verdict.
fn first_verdict(change: fn(&mut Script, u32)) -> Option<(u32, Verdict)> {
    let process = |pid, program: &str| Process { pid, program: program.to_owned() };
    let mut script = Script {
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
        watch = Some(ScriptWatch::after(watch.take(), script.clone(), at));
        Some((minute, watch.as_ref()?.verdict(Duration::from_secs(600), at)?))
    })
}

#[test]
fn an_idle_script_is_reported_after_the_limit_and_a_busy_one_much_later() {
    let (minute, idle) = first_verdict(|_, _| ()).unwrap();
    let start =
        "the postinst script of db has made no progress for over 10 min, in process 42 (sleep)";
    assert!(
        minute == 10 && idle.text.starts_with(start) && idle.text.contains("`kill 40 41 42`"),
        "{idle:?}"
    );
    let (minute, polling) = first_verdict(|script, _| {
        script.cpu_millis += 600;
        script.processes[2].pid += 1;
    })
    .unwrap();
    assert!(minute == 10 && polling.text.contains("`kill 40 41`"), "{polling:?}");
    let busy: [fn(&mut Script, u32); 3] = [
        |script, _| script.cpu_millis += 30_000,
        |script, _| script.disk_bytes += 1 << 19,
        |script, _| script.log_bytes += 1,
    ];
    for change in busy {
        let (minute, verdict) = first_verdict(change).unwrap();
        assert!(minute == 60 && verdict.text.contains("still busy"), "{minute}: {verdict:?}");
    }
    let one_after_another = first_verdict(|script, minute| script.processes[0].pid = minute / 9);
    assert_eq!(one_after_another, None);
}
