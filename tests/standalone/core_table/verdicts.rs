//! Tests that `explain` gives the right verdict for every wait.

use std::{sync::Arc, time::Duration};

use lockkeeper_core::{
    cycle::{
        event::Event,
        explain::explain_agent_state,
        invariants::every_wait_has_a_reason,
        policy::{Mode, Policy},
        resume::resume_from_stored_state,
        state::{
            CycleOutcome, CycleStartDelay, FailureCause, Job, LastCycle, Phase, PhaseEffectStatus,
            PreparationTask, State,
        },
        step::step,
        verdict::{Verdict, VerdictCode},
    },
    health::{Evidence, StartingWorkload},
    lock::semaphore::{GroupHalt, GroupSemaphore, LockGroupView, LockSlotHolder},
    packages::kept_back::{KeepBackCode, KeptBackPackage},
    reboot::rate_limit::CompletedReboot,
    time::{MonotonicTime, Now},
    window::{MaintenanceFreeze, MaintenanceSchedule},
};
use lockkeeper_doctor::{
    DoctorAgentFacts, DoctorFacts, DoctorFinding, diagnose_machine_and_lock_store, has_trouble,
    problems::add_incident_findings,
};
use lockkeeper_fleet::{incidents::find_incidents, overview::Fleet};
use support::{
    builders::{
        NIGHT, NOON, SELECTION_RULES_ID, boot, idle_state, job, kept_back_package,
        nightly_schedule, now, plan, policy, staged_state, wall, with_running_effect,
    },
    claims,
};

use super::{
    doctor::healthy_machine,
    events,
    fleet::builders::add_machine,
    quarantine,
    situations::{self, denied_plans},
};

fn time_in_window() -> Now {
    now(NIGHT, 10_000_000)
}

struct VerdictCase {
    code: &'static str,
    /// Text that the verdict's message must contain.
    expected_text: &'static str,
    state: State,
    schedule: MaintenanceSchedule,
    mode: Mode,
    now: Now,
}

fn case(code: &'static str, expected_text: &'static str, state: State) -> VerdictCase {
    VerdictCase {
        code,
        expected_text,
        state,
        schedule: nightly_schedule(),
        mode: Mode::Active,
        now: time_in_window(),
    }
}

/// Adds a unit that is still starting to the state of `case`.
fn with_starting_unit(mut case: VerdictCase) -> VerdictCase {
    let text = "db.service is activating (start)".to_owned();
    let awaited = StartingWorkload { text, since: None, required: true };
    case.state.startup_wait.record_poll(vec![awaited], MonotonicTime(0));
    case
}

fn queued_state(view: Option<LockGroupView>) -> State {
    let mut state = with_running_effect(
        staged_state(time_in_window()),
        Phase::Queued { job: job(Some(plan(0).id)) },
    );
    state.store.view = view.map(|view| [("default".to_owned(), view)].into());
    state.store.at = Some(wall(NIGHT));
    state
}

fn holder(name: &str) -> LockSlotHolder {
    LockSlotHolder {
        name: name.to_owned(),
        nonce: "other".to_owned(),
        since: wall(NIGHT),
        reason: "1 package".to_owned(),
        ..claims::holder(&format!("{name}-id"))
    }
}

fn group_view(slots: GroupSemaphore, settling: bool) -> Option<LockGroupView> {
    Some(LockGroupView { slots, queue: Vec::new(), settling })
}

fn idle_cases() -> Vec<VerdictCase> {
    let mut unchecked = idle_state(time_in_window());
    unchecked.preparation.last_ok = None;
    let mut checked = idle_state(time_in_window());
    checked.preparation.last_ok = Some(wall(NIGHT - 60));
    let mut checking = idle_state(time_in_window());
    checking.preparation.task =
        PreparationTask::Checking { id: lockkeeper_core::cycle::effect::EffectId(7) };
    let mut hanging = checking.clone();
    hanging.preparation.next_check = MonotonicTime(10_000_000 - 7 * 60_000);
    let mut staging = idle_state(time_in_window());
    staging.preparation.task = PreparationTask::Staging {
        id: lockkeeper_core::cycle::effect::EffectId(7),
        plan: plan(1),
        choice: SELECTION_RULES_ID.to_owned(),
    };
    let mut other = staged_state(time_in_window());
    if let Some(staged) = &mut other.staged {
        "security".clone_into(&mut staged.choice);
    }
    let mut failing = checked.clone();
    failing.preparation.problem =
        Some(Verdict::new(VerdictCode::CheckFailed, "no route").with_start_time(wall(NIGHT)));
    let mut denying = checked.clone();
    denying.preparation.offered = Some(plan(0).id);
    denying.denied = denied_plans(plan(0).id);
    let mut broken = checked.clone();
    let text = "lab-a 2 is half-configured";
    broken.unfinished =
        Some(Verdict::new(VerdictCode::PackagesBroken, text).with_start_time(wall(NIGHT)));
    let mut upgraded = checked.clone();
    upgraded.preparation.kept_back =
        vec![kept_back_package(KeepBackCode::NewRelease, "an upgrade from bookworm to trixie")];
    let mut full = checked.clone();
    full.preparation.kept_back =
        vec![kept_back_package(KeepBackCode::Space, "/boot has no room for it")];
    let mut behind = checked.clone();
    behind.preparation.kept_back =
        vec![kept_back_package(KeepBackCode::Canary, "no machine of canary has verified 13.8")];
    let mut security_kept_back = checked.clone();
    let kept = kept_back_package(KeepBackCode::Removes, "it would have php7 removed");
    security_kept_back.preparation.kept_back = vec![KeptBackPackage { security: true, ..kept }];
    security_kept_back.preparation.security_kept_back_since = Some(wall(NIGHT));
    let mut denied_security = checked.clone();
    let kept = kept_back_package(KeepBackCode::Denied, "packages.deny has it");
    denied_security.preparation.kept_back = vec![KeptBackPackage { security: true, ..kept }];
    let mut just_rolled_back = State { denied: denied_plans(plan(0).id), ..checked.clone() };
    just_rolled_back.last = Some(LastCycle {
        ended: CycleOutcome::RolledBack,
        at: wall(NIGHT),
        plan: Some(plan(0).id),
        accepted: None,
        rehearsal: false,
    });
    vec![
        case("security-pending", "packages.deny", denied_security),
        case("denied", "it broke", just_rolled_back),
        case("security-waits", "php7", security_kept_back),
        case("canary-waits", "base-files is kept back: no machine of canary", behind),
        case("packages-broken", "lab-a", broken),
        case("new-release", "bookworm to trixie", upgraded),
        case("no-room", "/boot has no room", full),
        case("not-checked", "no check", unchecked),
        case("up-to-date", "nothing to install", checked),
        case("rules-changed", "different [packages] or [canary] settings", other),
        case("checking", "checking", checking),
        case("check-slow", "for 7 minutes", hanging),
        case("staging", "2 packages", staging),
        case("check-failed", "no route", failing),
        case("denied", "it broke", denying),
    ]
}

fn waiting_cases() -> Vec<VerdictCase> {
    let at = |secs| now(NIGHT + secs, 10_000_000);
    let freeze = MaintenanceFreeze {
        from: jiff::civil::date(2026, 3, 4),
        to: jiff::civil::date(2026, 3, 5),
        zone: jiff::tz::TimeZone::UTC,
        reason: "year end".to_owned(),
        set_at: None,
    };
    let frozen = MaintenanceSchedule { freezes: vec![freeze], ..nightly_schedule() };
    let spread = MaintenanceSchedule { spread: Duration::from_hours(4), ..nightly_schedule() };
    let mut held_off = staged_state(time_in_window());
    let why = Verdict::new(VerdictCode::Inhibited, "shutdown is inhibited: backup")
        .with_start_time(wall(NIGHT));
    held_off.hold_off = Some(CycleStartDelay { until: MonotonicTime(10_000_001), why });
    let rebooted = |count| {
        let mut state = idle_state(time_in_window());
        state.reboot_needed = Evidence::Yes { reasons: vec!["driver-7".to_owned()] };
        state.reboots.count = count;
        state.reboots.last = Some(CompletedReboot { boot: boot(1), at: time_in_window() });
        state
    };
    vec![
        case("quarantined", "by web-2", quarantine::waiting_state(time_in_window())),
        case("reboot-too-soon", "driver-7", rebooted(1)),
        case("reboot-limit", "`rebootctl reboot`", rebooted(3)),
        case("ready", "about to queue", staged_state(time_in_window())),
        case("inhibited", "backup", held_off),
        VerdictCase {
            mode: Mode::Off,
            ..case("strategy-off", "never installs or reboots", staged_state(time_in_window()))
        },
        VerdictCase {
            mode: Mode::SwitchingLock,
            ..case("configuration-pending", "newly configured lock", staged_state(time_in_window()))
        },
        VerdictCase {
            now: now(NOON, 10_000_000),
            ..case("window-closed", "opens at 2026-03-05T02", staged_state(time_in_window()))
        },
        VerdictCase {
            now: at(2 * 3600 + 2700 + 1),
            ..case("window-too-short", "opens at 2026-03-05T02", staged_state(time_in_window()))
        },
        VerdictCase {
            schedule: frozen,
            ..case("frozen", "year end", staged_state(time_in_window()))
        },
        VerdictCase {
            schedule: spread,
            now: at(-3600),
            ..case("spread", "staggered", staged_state(time_in_window()))
        },
    ]
}

fn queue_cases() -> Vec<VerdictCase> {
    let taken = GroupSemaphore { holders: vec![holder("web-2")], ..GroupSemaphore::default() };
    let halt = GroupHalt {
        reason: "nginx did not start".into(),
        by: "web-3".into(),
        since: wall(NIGHT),
        release: None,
        expires: None,
        node: None,
    };
    let mut gone = queued_state(group_view(GroupSemaphore::default(), false));
    gone.store.error = Some(("connection refused".to_owned(), wall(NIGHT)));
    vec![
        case("queued", "joining", queued_state(None)),
        case("queued", "in the queue", queued_state(group_view(GroupSemaphore::default(), false))),
        case(
            "queued",
            "pausing after an unlock",
            queued_state(group_view(GroupSemaphore::default(), true)),
        ),
        case("queued", "web-2", queued_state(group_view(taken, false))),
        case(
            "halted",
            "nginx did not start",
            queued_state(group_view(GroupSemaphore::default().with_halt(halt), false)),
        ),
        case("lock-store-unreachable", "connection refused", gone),
    ]
}

fn phase_cases() -> Vec<VerdictCase> {
    let p = || job(Some(plan(0).id));
    let case = |code, expected_text, phase| {
        case(code, expected_text, with_running_effect(staged_state(time_in_window()), phase))
    };
    let verifying = |failing: &[&str]| Phase::Verifying {
        job: p(),
        healthy_since: None,
        failing: failing.iter().map(Into::into).collect(),
    };
    let failed = |halted| Phase::Failed {
        job: p(),
        cause: FailureCause::Health,
        reason: "web.service is failed".into(),
        halted,
        healthy_since: None,
    };
    let undoing = Phase::Undoing {
        job: p(),
        cause: FailureCause::Health,
        reason: "web.service is failed".into(),
        halted: true,
        attempts: 1,
    };
    let rebooting = Phase::Rebooting {
        job: p(),
        boot: boot(1),
        reasons: vec!["kernel".to_owned()],
        requests: 1,
    };
    vec![
        case("probing", "blockers", Phase::Probing { job: p() }),
        case("leaving", "leaving the queue", Phase::Leaving),
        case("preflight", "blockers again", Phase::Preflight { job: p() }),
        case("draining", "draining", Phase::Draining { job: p() }),
        case("recording", "running", Phase::Recording { job: p() }),
        case("applying", "installing", Phase::Applying { job: p(), attempts: 1 }),
        case("deciding", "reboot", Phase::Deciding { job: p() }),
        case("rebooting", "kernel", rebooting),
        case("restoring", "starting", Phase::Restoring { job: p() }),
        case("verifying", "checking the machine", verifying(&[])),
        case("not-healthy", "web.service", verifying(&["web.service is failed"])),
        with_starting_unit(case("still-starting", "db.service", verifying(&[]))),
        case("confirming", "new state", Phase::Confirming { job: p() }),
        case("returning", "into service", Phase::Returning { job: p(), ended: CycleOutcome::Done }),
        case(
            "releasing",
            "ending the cycle",
            Phase::Releasing { job: p(), ended: CycleOutcome::Done },
        ),
        case("undoing", "web.service", undoing),
        case("failed", "is about to be rolled back", failed(false)),
        case("failed", "is halted", failed(true)),
    ]
}

fn all_cases() -> Vec<VerdictCase> {
    [idle_cases(), waiting_cases(), queue_cases(), phase_cases()].into_iter().flatten().collect()
}

/// Returns the state, the policy and the time of every case.
pub(super) fn case_states() -> impl Iterator<Item = (State, Policy, Now)> {
    all_cases().into_iter().map(|VerdictCase { state, schedule, mode, now, .. }| {
        (state, Policy { mode, schedule, ..policy("web-1") }, now)
    })
}

#[test]
fn each_wait_has_the_expected_verdict_code_and_message() {
    for case in all_cases() {
        let policy = Policy { mode: case.mode, schedule: case.schedule, ..policy("web-1") };
        let verdict = explain_agent_state(&case.state, &policy, case.now).verdict;
        assert_eq!(verdict.code, case.code, "{}", verdict.text);
        assert!(verdict.text.contains(case.expected_text), "{}: {:?}", case.code, verdict.text);
    }
}

#[test]
fn secondary_problems_are_reported_with_the_main_verdict() {
    let codes = |state: &State| -> Vec<String> {
        let also = explain_agent_state(state, &policy("web-1"), time_in_window()).also;
        also.into_iter().map(|verdict| verdict.code).collect()
    };
    let mut unknown = idle_state(time_in_window());
    unknown.reboot_needed = Evidence::Unknown { why: "no dbus".to_owned() };
    assert_eq!(codes(&unknown), ["reboot-unknown"]);
    let mut ineffective = idle_state(time_in_window());
    ineffective.reboot_needed = Evidence::Yes { reasons: vec!["kernel".to_owned()] };
    ineffective.rebooted_for = vec!["kernel".to_owned()];
    assert_eq!(codes(&ineffective), ["reboot-did-not-help"]);
    let mut retrying = with_running_effect(
        staged_state(time_in_window()),
        Phase::Releasing {
            job: Job {
                plan: None,
                reason: String::new(),
                always_reboot: false,
                immediate: false,
                at_boot: false,
                ..Job::default()
            },
            ended: CycleOutcome::Done,
        },
    );
    retrying.task = PhaseEffectStatus::Later {
        at: MonotonicTime(10_001_000),
        tries: 3,
        error: "etcd is gone".to_owned(),
        since: wall(NIGHT),
    };
    retrying.store.error = Some(("refused".to_owned(), wall(NIGHT)));
    assert_eq!(codes(&retrying), ["lock-store-unreachable", "retrying"]);
    let why = explain_agent_state(&retrying, &policy("web-1"), time_in_window()).verdict.text;
    assert_eq!(why, "cannot release the slot yet: etcd is gone");
    retrying.phase = Phase::Confirming { job: job(None) };
    let why = explain_agent_state(&retrying, &policy("web-1"), time_in_window()).verdict.text;
    assert!(why.ends_with("; this has failed, and is repeated: etcd is gone"), "{why}");
}

#[test]
fn every_state_in_the_table_has_a_known_verdict() {
    let check = |state: &State, policy: &Policy, now, name: &str| {
        let explanation = explain_agent_state(state, policy, now);
        assert_eq!(every_wait_has_a_reason(&explanation.verdict), Ok(()), "{name}");
        for verdict in explanation.also.iter().chain([&explanation.verdict]) {
            assert!(verdict.known_code().is_some(), "{name}: {verdict:?}");
        }
    };
    for row in situations::all_situations() {
        for (name, event) in events::all_events(row.id) {
            let after = step(&row.state, &row.policy, row.now, event).state;
            check(&after, &row.policy, row.now, &format!("{} × {name}", row.name));
        }
        for n in [1, 2] {
            let after =
                resume_from_stored_state(row.state.clone(), &boot(n), &row.policy, row.now).state;
            check(&after, &row.policy, row.now, &format!("{} × boot {n}", row.name));
        }
    }
}

/// The verdict codes for normal waits and work in progress, which `doctor` must not report as
/// trouble.
const ORDINARY_VERDICT_CODES: &str = "not-checked up-to-date rules-changed checking staging reboot-too-soon ready strategy-off \
                        window-closed window-too-short frozen spread queued probing leaving preflight draining \
                        recording applying deciding rebooting restoring verifying not-healthy still-starting \
                        canary-waits security-pending confirming returning releasing undoing";

/// Returns the findings of `doctor` for an otherwise healthy machine whose agent reports `verdicts`.
pub(super) fn doctor_findings(
    verdicts: impl Iterator<Item = Verdict>,
    at: Now,
) -> Vec<DoctorFinding> {
    let verdicts: Vec<_> = verdicts.collect();
    let mut fleet = Fleet::default();
    add_machine(&mut fleet, "a", |report| {
        (report.last_check, report.other_verdicts) = (Some(at.wall), verdicts.clone());
    });
    let record = Arc::make_mut(&mut fleet.machines.get_mut("a").unwrap().record);
    record.phase = "steady".into();
    if let Some(failed) = verdicts.iter().find(|verdict| verdict.has_code(VerdictCode::Failed)) {
        (record.phase, record.text) = ("failed".to_owned(), failed.text.clone());
    }
    let machine = healthy_machine(DoctorAgentFacts { verdicts, ..DoctorAgentFacts::default() });
    let mut findings =
        diagnose_machine_and_lock_store(&DoctorFacts { machine: Some(machine), store: None });
    add_incident_findings(&mut findings, &find_incidents(&fleet, at.wall, None), Some("a"));
    findings
}

#[test]
fn doctor_and_explain_agree_on_which_verdicts_block_updates() {
    // In addition to the listed cases, try every verdict with a concern level as the reason for a
    // hold-off.
    let hold_off_cases = VerdictCode::ALL
        .iter()
        .filter(|word| word.condition().level.delays().listed.is_some())
        .map(|word| {
            let mut state = staged_state(time_in_window());
            let why = Verdict::new(*word, "it is so").with_start_time(wall(NIGHT));
            state.hold_off = Some(CycleStartDelay { until: MonotonicTime(10_000_001), why });
            case(word.code(), "it is so", state)
        });
    for case in all_cases().into_iter().chain(hold_off_cases) {
        // `doctor` reads halts from the lock itself, because their severity depends on who halted
        // the group.
        if case.code == "halted" {
            continue;
        }
        let policy = Policy { mode: case.mode, schedule: case.schedule, ..policy("web-1") };
        let explanation = explain_agent_state(&case.state, &policy, case.now);
        let why = explanation.verdict.clone();
        assert_eq!(why.code, case.code);
        let later = Now { wall: wall(NIGHT + 3 * 86_400), ..case.now };
        let findings =
            doctor_findings(explanation.also.into_iter().chain([explanation.verdict]), later);
        let is_ordinary = ORDINARY_VERDICT_CODES.split_whitespace().any(|word| word == case.code);
        // These are reported, but block nothing, or end without a person.
        let blocks = !is_ordinary
            && ![
                "channel-expires",
                "certificate-expires",
                "quarantined",
                "check-slow",
                "kernel-failed",
            ]
            .contains(&case.code);
        assert_eq!(has_trouble(&findings), blocks, "{}: {findings:?}", case.code);
        let is_reported = findings.iter().any(|finding| finding.text.contains(&*why.text));
        assert_eq!(is_reported, !is_ordinary, "{}: {findings:?}", case.code);
    }
}

#[test]
fn last_blocker_is_reported_outside_the_window_while_work_is_pending() {
    let mut state = staged_state(time_in_window());
    let why = Verdict::new(VerdictCode::ProbeUnknown, "Prometheus does not answer")
        .with_start_time(wall(NIGHT));
    state.hold_off = Some(CycleStartDelay { until: MonotonicTime(10_000_000), why });
    let noon = now(NOON, 20_000_000);
    let policy = Policy { schedule: nightly_schedule(), ..policy("web-1") };
    let explanation = explain_agent_state(&state, &policy, noon);
    assert_eq!(explanation.verdict.code, "window-closed");
    let also = &explanation.also[0];
    assert_eq!(also.code, "probe-unknown");
    assert!(also.text.contains("the last attempt was aborted: Prometheus"), "{also:?}");
    assert!(has_trouble(&doctor_findings(
        explanation.also.into_iter().chain([explanation.verdict]),
        noon
    )));
    // Without pending work, the blocker is forgotten.
    state.staged = None;
    let after = step(&state, &policy, noon, Event::Tick).state;
    assert_eq!(after.hold_off, None);
    assert_eq!(explain_agent_state(&after, &policy, noon).also, []);
}
