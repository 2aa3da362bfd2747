//! Tests that `explain` gives the right verdict for every wait, and that docs/verdicts.md lists
//! every verdict code.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    time::Duration,
};

use lockkeeper_core::{
    cycle::{
        event::Event,
        explain::{Explanation, explain},
        invariants::every_wait_has_a_reason,
        policy::Policy,
        resume::resume,
        state::{Cause, HoldOff, Job, Phase, State, SupplyTask, Task},
        step::step,
        verdict::{Concern, Verdict, Word},
    },
    doctor::{Agent, Facts, Finding, Waits, examine, in_trouble},
    lock::semaphore::{Halt, Holder, Slots, SlotsView},
    packages::choice::{Code, KeptBack, Objection},
    reboot::reboots::Arrival,
    time::{Mono, Now},
    window::{Freeze, Schedule},
    workloads::health::{Awaited, Evidence},
};
use support::{
    builders::{
        CHOICE, NIGHT, NOON, boot, job, nightly, now, plan, policy, quiet, running, staged, wall,
    },
    claims,
};

use super::{
    doctor::machine,
    events,
    situations::{self, denied},
};

fn open() -> Now {
    now(NIGHT, 10_000_000)
}

struct Case {
    code: &'static str,
    /// Text that the verdict's message must contain.
    says: &'static str,
    state: State,
    schedule: Schedule,
    act: bool,
    now: Now,
}

fn case(code: &'static str, says: &'static str, state: State) -> Case {
    Case { code, says, state, schedule: nightly(), act: true, now: open() }
}

/// Adds a unit that is still starting to the state of `case`.
fn still_starting(mut case: Case) -> Case {
    let text = "db.service is activating (start)".to_owned();
    let awaited = Awaited { text, since: None, missed: true };
    case.state.patience.look(vec![awaited], Mono(0));
    case
}

fn queued(view: Option<SlotsView>) -> State {
    let mut state = running(staged(open()), Phase::Queued { job: job(Some(plan(0).id)) });
    state.store.view = view.map(|view| [("default".to_owned(), view)].into());
    state.store.at = Some(wall(NIGHT));
    state
}

fn holder(name: &str) -> Holder {
    Holder {
        name: name.to_owned(),
        nonce: "other".to_owned(),
        since: wall(NIGHT),
        reason: "1 package(s)".to_owned(),
        ..claims::holder(&format!("{name}-id"))
    }
}

fn view(slots: Slots, settling: bool) -> Option<SlotsView> {
    Some(SlotsView { slots, queue: Vec::new(), settling })
}

fn too_new() -> KeptBack {
    KeptBack {
        name: "base-files".to_owned(),
        arch: "amd64".to_owned(),
        installed: Some("12.4".to_owned()),
        version: "13.8".to_owned(),
        why: Objection::new(Code::NewRelease, "an upgrade from bookworm to trixie"),
        security: false,
    }
}

fn idle_cases() -> Vec<Case> {
    let mut unchecked = quiet(open());
    unchecked.supply.last_ok = None;
    let mut checked = quiet(open());
    checked.supply.last_ok = Some(wall(NIGHT - 60));
    let mut checking = quiet(open());
    checking.supply.task = SupplyTask::Checking { id: lockkeeper_core::cycle::effect::EffectId(7) };
    let mut hanging = checking.clone();
    hanging.supply.next_check = Mono(10_000_000 - 7 * 60_000);
    let mut staging = quiet(open());
    staging.supply.task = SupplyTask::Staging {
        id: lockkeeper_core::cycle::effect::EffectId(7),
        plan: plan(1),
        choice: CHOICE.to_owned(),
    };
    let mut other = staged(open());
    if let Some(staged) = &mut other.staged {
        "security".clone_into(&mut staged.choice);
    }
    let mut failing = checked.clone();
    failing.supply.problem = Some(Verdict::new(Word::CheckFailed, "no route").since(wall(NIGHT)));
    let mut denying = checked.clone();
    denying.supply.offered = Some(plan(0).id);
    denying.denied = denied(plan(0).id);
    let mut broken = checked.clone();
    let text = "lab-a 2 is half-configured";
    broken.unfinished = Some(Verdict::new(Word::PackagesBroken, text).since(wall(NIGHT)));
    let mut upgraded = checked.clone();
    upgraded.supply.kept_back = vec![too_new()];
    let mut full = checked.clone();
    let why = Objection::new(Code::Space, "/boot has no room for it");
    full.supply.kept_back = vec![KeptBack { why, ..too_new() }];
    let mut behind = checked.clone();
    let why = Objection::new(Code::Canary, "no node of canary has verified 13.8");
    behind.supply.kept_back = vec![KeptBack { why, ..too_new() }];
    let mut holed = checked.clone();
    let why = Objection::new(Code::Removes, "it would have php7 removed");
    holed.supply.kept_back = vec![KeptBack { why, security: true, ..too_new() }];
    holed.supply.hole_since = Some(wall(NIGHT));
    vec![
        case("security-waits", "php7", holed),
        case("canary-waits", "base-files waits: no node of canary", behind),
        case("packages-broken", "lab-a", broken),
        case("new-release", "bookworm to trixie", upgraded),
        case("no-room", "/boot has no room", full),
        case("not-checked", "no check", unchecked),
        case("up-to-date", "nothing to install", checked),
        case("rules-changed", "other rules", other),
        case("checking", "checking", checking),
        case("check-slow", "for 7 minutes", hanging),
        case("staging", "2 package(s)", staging),
        case("check-failed", "no route", failing),
        case("denied", "it broke", denying),
    ]
}

fn waiting_cases() -> Vec<Case> {
    let at = |secs| now(NIGHT + secs, 10_000_000);
    let freeze = Freeze {
        from: jiff::civil::date(2026, 3, 4),
        to: jiff::civil::date(2026, 3, 5),
        zone: jiff::tz::TimeZone::UTC,
        reason: "year end".to_owned(),
    };
    let frozen = Schedule { freezes: vec![freeze], ..nightly() };
    let spread = Schedule { spread: Duration::from_secs(4 * 3600), ..nightly() };
    let mut held_off = staged(open());
    let why = Verdict::new(Word::Inhibited, "shutdown is inhibited: backup").since(wall(NIGHT));
    held_off.hold_off = Some(HoldOff { until: Mono(10_000_001), why });
    let rebooted = |count| {
        let mut state = quiet(open());
        state.reboot_needed = Evidence::Yes { reasons: vec!["driver-7".to_owned()] };
        state.reboots.count = count;
        state.reboots.last = Some(Arrival { boot: boot(1), at: open() });
        state
    };
    vec![
        case("reboot-too-soon", "driver-7", rebooted(1)),
        case("reboot-limit", "`rebootctl reboot`", rebooted(3)),
        case("ready", "about to queue", staged(open())),
        case("inhibited", "backup", held_off),
        Case { act: false, ..case("strategy-off", "never touches", staged(open())) },
        Case {
            now: now(NOON, 10_000_000),
            ..case("window-closed", "opens at 2026-03-05T02", staged(open()))
        },
        Case {
            now: at(2 * 3600 + 2700 + 1),
            ..case("window-too-short", "opens at 2026-03-05T02", staged(open()))
        },
        Case { schedule: frozen, ..case("frozen", "year end", staged(open())) },
        Case { schedule: spread, now: at(-3600), ..case("spread", "turn", staged(open())) },
    ]
}

fn queue_cases() -> Vec<Case> {
    let taken = Slots { holders: vec![holder("web-2")], ..Slots::default() };
    let halt = Halt {
        reason: "nginx did not start".to_owned(),
        by: "web-3".to_owned(),
        since: wall(NIGHT),
        release: None,
        expires: None,
    };
    let mut gone = queued(view(Slots::default(), false));
    gone.store.error = Some(("connection refused".to_owned(), wall(NIGHT)));
    vec![
        case("queued", "joining", queued(None)),
        case("queued", "for a slot", queued(view(Slots::default(), false))),
        case("queued", "settles", queued(view(Slots::default(), true))),
        case("queued", "web-2", queued(view(taken, false))),
        case("halted", "nginx did not start", queued(view(Slots::default().halted(halt), false))),
        case("lock-store-unreachable", "connection refused", gone),
    ]
}

fn phase_cases() -> Vec<Case> {
    let p = || job(Some(plan(0).id));
    let case = |code, says, phase| case(code, says, running(staged(open()), phase));
    let verifying = |failing: &[&str]| Phase::Verifying {
        job: p(),
        healthy_since: None,
        failing: failing.iter().map(|text| (*text).to_owned()).collect(),
    };
    let failed = |halted| Phase::Failed {
        job: p(),
        cause: Cause::Health,
        reason: "web.service is failed".to_owned(),
        halted,
        healthy_since: None,
    };
    let undoing = Phase::Undoing {
        job: p(),
        cause: Cause::Health,
        reason: "web.service is failed".to_owned(),
        halted: true,
        orders: 1,
    };
    let rebooting = Phase::Rebooting {
        job: p(),
        boot: boot(1),
        reasons: vec!["kernel".to_owned()],
        requests: 1,
    };
    vec![
        case("probing", "blockers", Phase::Probing { job: p() }),
        case("leaving", "ticket", Phase::Leaving),
        case("preflight", "slot is held", Phase::Preflight { job: p() }),
        case("draining", "draining", Phase::Draining { job: p() }),
        case("recording", "running", Phase::Recording { job: p() }),
        case("applying", "installing", Phase::Applying { job: p(), orders: 1 }),
        case("deciding", "reboot", Phase::Deciding { job: p() }),
        case("rebooting", "kernel", rebooting),
        case("restoring", "starting", Phase::Restoring { job: p() }),
        case("verifying", "settled", verifying(&[])),
        case("not-healthy", "web.service", verifying(&["web.service is failed"])),
        still_starting(case("still-starting", "db.service", verifying(&[]))),
        case("confirming", "good", Phase::Confirming { job: p() }),
        case(
            "returning",
            "into service",
            Phase::Returning { job: p(), ended: lockkeeper_core::cycle::state::Ended::Done },
        ),
        case(
            "releasing",
            "slot back",
            Phase::Releasing { job: p(), ended: lockkeeper_core::cycle::state::Ended::Done },
        ),
        case("undoing", "web.service", undoing),
        case("failed", "is being halted", failed(false)),
        case("failed", "is halted", failed(true)),
    ]
}

fn cases() -> Vec<Case> {
    [idle_cases(), waiting_cases(), queue_cases(), phase_cases()].into_iter().flatten().collect()
}

#[test]
fn each_wait_has_its_word_and_its_sentence() {
    for case in cases() {
        let policy = lockkeeper_core::cycle::policy::Policy {
            act: case.act,
            schedule: case.schedule,
            ..policy("web-1")
        };
        let verdict = explain(&case.state, &policy, case.now).verdict;
        assert_eq!(verdict.code, case.code, "{}", verdict.text);
        assert!(verdict.text.contains(case.says), "{}: {:?}", case.code, verdict.text);
    }
}

#[test]
fn what_else_an_admin_should_know_is_said_beside_the_verdict() {
    let codes = |state: &State| -> Vec<String> {
        let also = explain(state, &policy("web-1"), open()).also;
        also.into_iter().map(|verdict| verdict.code).collect()
    };
    let mut unknown = quiet(open());
    unknown.reboot_needed = Evidence::Unknown { why: "no dbus".to_owned() };
    assert_eq!(codes(&unknown), ["reboot-unknown"]);
    let mut useless = quiet(open());
    useless.reboot_needed = Evidence::Yes { reasons: vec!["kernel".to_owned()] };
    useless.rebooted_for = vec!["kernel".to_owned()];
    assert_eq!(codes(&useless), ["reboot-did-not-help"]);
    let mut retrying = running(
        staged(open()),
        Phase::Releasing {
            job: Job {
                plan: None,
                reason: String::new(),
                always_reboot: false,
                now: false,
                at_boot: false,
                ..Job::default()
            },
            ended: lockkeeper_core::cycle::state::Ended::Done,
        },
    );
    retrying.task = Task::Later {
        at: Mono(10_001_000),
        tries: 3,
        error: "etcd is gone".to_owned(),
        since: wall(NIGHT),
    };
    retrying.store.error = Some(("refused".to_owned(), wall(NIGHT)));
    assert_eq!(codes(&retrying), ["lock-store-unreachable", "retrying"]);
    let why = explain(&retrying, &policy("web-1"), open()).verdict.text;
    assert_eq!(why, "the slot is not given back yet: etcd is gone");
}

#[test]
fn every_state_the_table_reaches_has_a_verdict_that_the_manual_knows() {
    let listed = documented();
    let check = |state: &State,
                 policy: &lockkeeper_core::cycle::policy::Policy,
                 now,
                 name: &str| {
        let explanation = explain(state, policy, now);
        assert_eq!(every_wait_has_a_reason(&explanation.verdict), Ok(()), "{name}");
        for verdict in explanation.also.iter().chain([&explanation.verdict]) {
            assert!(listed.contains_key(&verdict.code), "{name}: {verdict:?} is not in the manual");
        }
    };
    for row in situations::all() {
        for (name, event) in events::all(row.id) {
            let after = step(&row.state, &row.policy, row.now, event).state;
            check(&after, &row.policy, row.now, &format!("{} × {name}", row.name));
        }
        for n in [1, 2] {
            let after = resume(row.state.clone(), &boot(n), &row.policy, row.now).state;
            check(&after, &row.policy, row.now, &format!("{} × boot {n}", row.name));
        }
    }
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the meaning of each verdict code, from the table in docs/verdicts.md.
fn documented() -> BTreeMap<String, String> {
    let text = fs::read_to_string(root().join("docs/verdicts.md")).unwrap();
    let rows = text.lines().filter_map(|line| {
        let (code, meaning) = line.strip_prefix("| `")?.split_once("` | ")?;
        Some((code.to_owned(), meaning.trim_end_matches(" |").to_owned()))
    });
    rows.collect()
}

#[test]
fn the_manual_lists_exactly_the_words_there_are() {
    let listed = documented();
    let words: BTreeSet<String> = Word::ALL.iter().map(|word| word.code().to_owned()).collect();
    assert_eq!(listed.keys().cloned().collect::<BTreeSet<_>>(), words);
    assert!(listed.values().all(|meaning| meaning.len() > 15), "each verdict needs a description");
}

/// The verdict codes for normal waits and work in progress, which `doctor` must not report as
/// trouble.
const ORDINARY: &str = "not-checked up-to-date rules-changed checking staging reboot-too-soon ready strategy-off \
                        window-closed window-too-short frozen spread queued probing leaving preflight draining \
                        recording applying deciding rebooting restoring verifying not-healthy still-starting \
                        canary-waits confirming returning releasing undoing";

/// Returns the findings of `doctor` for an otherwise healthy machine whose agent reports
/// `explanation`.
fn doctor(explanation: Explanation, at: Now) -> Vec<Finding> {
    let all = std::iter::once(explanation.verdict).chain(explanation.also);
    let explained = all.map(|verdict| Waits::at(verdict, at.wall)).collect();
    let machine = machine(Agent { explained, ..Agent::default() });
    examine(&Facts { machine: Some(machine), store: None })
}

#[test]
fn doctor_and_explain_agree_on_what_keeps_a_machine_from_being_updated() {
    // In addition to the listed cases, try every verdict with a concern level as the reason for a
    // hold-off.
    let ends = Word::ALL.iter().filter(|word| word.concern() != Concern::None).map(|word| {
        let mut state = staged(open());
        let why = Verdict::new(*word, "it is so").since(wall(NIGHT));
        state.hold_off = Some(HoldOff { until: Mono(10_000_001), why });
        case(word.code(), "it is so", state)
    });
    for case in cases().into_iter().chain(ends) {
        // `doctor` reads halts from the lock itself, because their severity depends on who halted
        // the group.
        if case.code == "halted" {
            continue;
        }
        let policy = Policy { act: case.act, schedule: case.schedule, ..policy("web-1") };
        let explanation = explain(&case.state, &policy, case.now);
        let why = explanation.verdict.clone();
        assert_eq!(why.code, case.code);
        let later = Now { wall: wall(NIGHT + 3 * 86_400), ..case.now };
        let findings = doctor(explanation, later);
        let is_ordinary = ORDINARY.split_whitespace().any(|word| word == case.code);
        assert_eq!(in_trouble(&findings), !is_ordinary, "{}: {findings:?}", case.code);
        let says = findings.iter().any(|finding| finding.text.contains(&why.text));
        assert_eq!(says, !is_ordinary, "{}: {findings:?}", case.code);
    }
}

#[test]
fn what_was_in_the_way_is_remembered_outside_the_window_until_an_attempt_succeeds() {
    let mut state = staged(open());
    let why = Verdict::new(Word::ProbeUnknown, "Prometheus does not answer").since(wall(NIGHT));
    state.hold_off = Some(HoldOff { until: Mono(10_000_000), why });
    let noon = now(NOON, 20_000_000);
    let policy = Policy { schedule: nightly(), ..policy("web-1") };
    let explanation = explain(&state, &policy, noon);
    assert_eq!(explanation.verdict.code, "window-closed");
    let also = &explanation.also[0];
    assert_eq!(also.code, "probe-unknown");
    assert!(also.text.contains("the last attempt was given up: Prometheus"), "{also:?}");
    assert!(in_trouble(&doctor(explanation, noon)));
    // Without pending work, the blocker is forgotten.
    state.staged = None;
    let after = step(&state, &policy, noon, Event::Tick).state;
    assert_eq!(after.hold_off, None);
    assert_eq!(explain(&after, &policy, noon).also, []);
}
