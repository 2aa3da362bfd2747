//! Tests which states of a machine are open problems.

use lockkeeper_core::{
    cycle::{
        state::{FailureCause, Phase, State},
        verdict::{Verdict, VerdictCode},
    },
    quarantine::status::QuarantineStatus,
};
use lockkeeper_fleet::{
    forecast::DAY,
    overview::{Fleet, FleetMachine},
    problems::{Severity, find_problems},
    record::{FinishedCycle, NodeUpdateStatus, PendingMaintenance, SecurityWait},
    timeline::CycleTimingHistory,
};
use support::builders::{
    NOON, idle_state, job, now, plan, staged_state, wall, with_running_effect,
};

use super::{
    super::quarantine,
    builders::{add_machine, halt, holder, web_group},
    record::record_at,
};

fn days_ago(days: i64) -> jiff::Timestamp {
    wall(NOON - days * 86_400)
}

fn add_verdict(report: &mut NodeUpdateStatus, code: VerdictCode, since: jiff::Timestamp) {
    report.other_verdicts.push(Verdict::new(code, "it is so").with_start_time(since));
}

fn security_since(days: i64) -> SecurityWait {
    SecurityWait { since: days_ago(days), count: 1, packages: "sudo".into(), groups: Vec::new() }
}

/// Returns each problem as `id severity`, with `!` if it sets off the dead man's switch.
fn problems_of(fleet: &Fleet) -> String {
    let problems = find_problems(fleet, wall(NOON), Some(DAY));
    let described = problems.iter().map(|problem| {
        format!(
            "{} {}{}",
            problem.id,
            problem.severity.name(),
            if problem.alarm { "!" } else { "" }
        )
    });
    described.collect::<Vec<_>>().join(", ")
}

#[test]
fn each_record_has_the_expected_problems() {
    type Edit = fn(&mut NodeUpdateStatus);
    let rows: [(Edit, &str); 26] = [
        (|_| (), ""),
        (|r| r.last_check = Some(days_ago(2)), "unchecked warning!"),
        (|r| (r.last_check, r.known_since) = (None, Some(days_ago(2))), "unchecked warning!"),
        (|r| (r.last_check, r.known_since) = (None, Some(days_ago(0))), ""),
        (|r| (r.last_check, r.timings.check) = (Some(days_ago(2)), 7 * 86_400), ""),
        (|r| r.source_broken_since = Some(days_ago(2)), "unchecked warning!"),
        (|r| r.source_broken_since = Some(days_ago(0)), ""),
        (|r| add_verdict(r, VerdictCode::SecurityWaits, days_ago(0)), "security-kept-back warning"),
        (
            |r| add_verdict(r, VerdictCode::ChannelExpires, days_ago(0)),
            "signatures/channel-expires warning",
        ),
        (
            |r| add_verdict(r, VerdictCode::ChannelExpired, days_ago(0)),
            "signatures/channel-expired warning",
        ),
        (|r| r.verdict = "release-recalled".into(), "blocked/release-recalled warning"),
        (|r| r.verdict = "no-room".into(), "blocked/no-room warning"),
        (
            |r| add_verdict(r, VerdictCode::ConfigurationPending, days_ago(0)),
            "blocked/configuration-pending info",
        ),
        (|r| add_verdict(r, VerdictCode::HookFailed, days_ago(0)), "blocked/hook-failed info"),
        (|r| add_verdict(r, VerdictCode::HookFailed, days_ago(2)), "blocked/hook-failed warning"),
        (
            |r| add_verdict(r, VerdictCode::PackagesBroken, days_ago(2)),
            "blocked/packages-broken warning",
        ),
        (
            |r| {
                r.pending_work =
                    Some(PendingMaintenance { since: days_ago(40), ..Default::default() });
            },
            "update-overdue warning",
        ),
        (|r| r.security = Some(security_since(6)), ""),
        (|r| r.security = Some(security_since(8)), "security-overdue warning!"),
        (|r| (r.security, r.security_limit) = (Some(security_since(8)), Some(0)), ""),
        // An agent that does not track its security updates.
        (
            |r| {
                (r.staged.security, r.pending_work) =
                    (1, Some(PendingMaintenance { since: days_ago(8), ..Default::default() }));
            },
            "security-overdue warning!",
        ),
        (|r| r.last_check = Some(days_ago(-3)), "clock warning!"),
        (|r| r.last_check = Some(days_ago(-1)), "clock info"),
        // By its own clock, the machine has just checked and found the update.
        (
            |r| {
                (r.last_check, r.security, r.timings.check) =
                    (Some(days_ago(9)), Some(security_since(9)), 3000);
            },
            "clock warning!",
        ),
        (
            |r| {
                (r.last_check, r.timings.check) = (Some(days_ago(9)), 3000);
                add_verdict(r, VerdictCode::CheckFailed, days_ago(9));
            },
            "unchecked warning!, blocked/check-failed info",
        ),
        (
            |r| {
                r.last_cycle = Some(FinishedCycle {
                    at: days_ago(0),
                    subject: "nginx".into(),
                    rolled_back: true,
                });
                add_verdict(r, VerdictCode::Denied, days_ago(0));
            },
            "rolled-back warning",
        ),
    ];
    for (row, (edit, expected)) in rows.into_iter().enumerate() {
        let mut fleet = Fleet::default();
        add_machine(&mut fleet, "a", edit);
        assert_eq!(problems_of(&fleet), expected, "row {row}");
    }
}

#[test]
fn silence_is_expected_only_of_a_machine_in_its_cycle() {
    for (silent_secs, holds_slot, phase, expected) in [
        (60, false, "steady", "not-reporting info"),
        (3600, false, "steady", "not-reporting warning"),
        (23 * 86_400, false, "steady", "not-reporting warning!"),
        (3600, true, "rebooting", ""),
        (120, true, "verifying", ""),
        (400, true, "verifying", "not-back/a critical!"),
        (60, false, "rebooting", "not-back/a critical!"),
    ] {
        let mut fleet = Fleet::default();
        add_machine(&mut fleet, "a", |_| ());
        let machine = fleet.machines.get_mut("a").unwrap();
        machine.silent_secs = Some(silent_secs);
        let record = std::sync::Arc::make_mut(&mut machine.record);
        (record.service, record.phase) = ("down".into(), phase.into());
        web_group(&mut fleet).slots.holders.extend(holds_slot.then(|| holder("a", false)));
        assert_eq!(problems_of(&fleet), expected);
    }
}

#[test]
fn a_failure_does_not_hide_behind_the_halt_of_an_administrator() {
    let mut fleet = Fleet::default();
    web_group(&mut fleet).slots.halt = Some(halt("an admin on b", NOON));
    assert_eq!(problems_of(&fleet), "halted/web warning");
    web_group(&mut fleet).slots.more_halts.push(halt("a", NOON));
    assert_eq!(problems_of(&fleet), "halted/web warning!");
}

#[test]
fn a_machine_is_down_from_a_failure_that_it_cannot_roll_back_until_it_is_in_service() {
    let (cause, reason) = (FailureCause::Health, String::from("nginx is down"));
    let failed = |job| Phase::Failed {
        job,
        cause,
        reason: reason.clone().into(),
        halted: true,
        healthy_since: None,
    };
    let update = job(Some(plan(0).id));
    let mut rolled_back = update.clone();
    rolled_back.note_rollback(cause, &reason.as_str().into(), true, true);
    let in_phase = |phase| with_running_effect(staged_state(now(NOON, 0)), phase);
    let timeline = &mut CycleTimingHistory::default();
    let states: Vec<(State, bool)> = vec![
        (in_phase(failed(update)), false),
        (in_phase(failed(rolled_back.clone())), true),
        // After a reboot by hand.
        (in_phase(Phase::Restoring { job: rolled_back }), true),
        (idle_state(now(NOON, 0)), false),
    ];
    for (state, is_down) in states {
        let machines =
            [("a".to_owned(), FleetMachine::new_reporting(record_at(&state, timeline, 0)))].into();
        let fleet = Fleet { machines, ..Fleet::default() };
        let problems = find_problems(&fleet, wall(NOON), None);
        assert_eq!(
            problems.iter().any(|problem| problem.severity == Severity::Critical),
            is_down,
            "{:?}",
            state.phase
        );
    }
}

#[test]
fn quarantined_version_is_one_problem_however_many_machines_wait_for_it() {
    let mut fleet = Fleet { quarantine: quarantine::of_plan(0), ..Fleet::default() };
    let id = fleet.quarantine.entries[0].id.clone();
    assert_eq!(problems_of(&fleet), format!("quarantined/{id} info"));
    for name in ["web-1", "web-2"] {
        add_machine(&mut fleet, name, |report| {
            add_verdict(report, VerdictCode::Quarantined, days_ago(1));
            let waiting = [id.clone()].into();
            report.quarantine = Some(QuarantineStatus { waiting, ..QuarantineStatus::default() });
        });
    }
    assert_eq!(problems_of(&fleet), format!("quarantined/{id} warning"));
    let problem = &find_problems(&fleet, wall(NOON), None)[0];
    assert_eq!(problem.machines.len(), 2);
    assert_eq!(problem.text, "package-0 1.1, quarantined by web-2: web.service is failed");
}
