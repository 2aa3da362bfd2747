//! Tests the ages of pending updates, the entries of the update log, and what the digest and the
//! report make of them.

use std::{collections::BTreeMap, slice};

use lockkeeper_core::{
    change::Change,
    cycle::{
        event::Event,
        gate,
        state::{CycleOutcome, CycleStartDelay, FailureCause, Job, Phase, State},
        step::step,
        verdict::{Verdict, VerdictCode},
    },
    health::Evidence,
    packages::{
        kept_back::{KeepBackCode, KeepBackReason},
        plan::{Plan, testing::sample_package_change},
        unfinished::UnfinishedPackages,
    },
};
use lockkeeper_fleet::{
    cycle_recorder::CycleRecorder,
    documents::DocumentId,
    messages::digest::{DigestCycles, EmptyDigestPolicy, build_digest_notification},
    overview::Fleet,
    pending::{PendingUpdates, find_cve_ids},
    report::{PatchReport, PeriodSummary},
    select::MachineSelection,
    update_log::{CycleKind, LoggedOutcome, PublishedLog, UpdateLogEntry, update_log_table},
};
use support::builders::{NOON, boot, idle_state, job, now, policy, staged_state, wall};

use super::builders::add_machine;

const HOUR: i64 = 3600;

/// Returns a plan that updates `acl`, and `sudo` to `version` from the archive `origin`.
fn plan_with_sudo(version: &str, origin: &str) -> Plan {
    let mut sudo = sample_package_change("sudo", "amd64", Some("1"), version);
    sudo.origin = origin.into();
    Plan::new(vec![sample_package_change("acl", "amd64", Some("1"), "2"), sudo]).unwrap()
}

/// Returns the plan and the pending updates of a machine that staged a fix at noon.
fn staged_fix() -> (Plan, PendingUpdates) {
    let (plan, mut pending) = (plan_with_sudo("2", "Debian-Security"), PendingUpdates::default());
    pending.record_check(Some(&plan), &[], wall(NOON));
    let cves = [("acl", ""), ("sudo", "CVE-2026-1234")]
        .map(|(name, text)| (name.to_owned(), find_cve_ids(text)));
    pending.record_cves(&plan, &cves.into());
    (plan, pending)
}

#[test]
fn a_security_update_keeps_its_age_until_its_old_code_is_gone() {
    let (plan, mut pending) = staged_fix();
    let state = idle_state(now(NOON, 0));
    let since = |pending: &PendingUpdates| pending.security_wait(&state).map(|wait| wait.since);
    assert!(pending.unread_changelogs(&plan).is_empty());

    let held = Change::from(&plan).kept_back(&KeepBackReason::new(KeepBackCode::Held, "held"));
    pending.record_check(None, &held, wall(NOON + HOUR));
    assert_eq!(since(&pending), Some(wall(NOON)));

    let point_release = plan_with_sudo("3", "Debian");
    pending.record_check(Some(&point_release), &[], wall(NOON + 2 * HOUR));
    assert_eq!(
        (since(&pending), pending.unread_changelogs(&point_release)),
        (Some(wall(NOON)), vec!["sudo".to_owned()])
    );

    pending.record_check(Some(&plan_with_sudo("2", "Debian")), &[], wall(NOON + 3 * HOUR));
    pending.mark_installed("sudo", "amd64", "2", wall(NOON + 3 * HOUR));
    pending.record_check(None, &[], wall(NOON + 3 * HOUR));
    pending.remove_complete(Some(&[("sudo".to_owned(), "a reboot is pending".to_owned())].into()));
    // Unknown old code completes nothing.
    pending.remove_complete(None);
    assert_eq!(since(&pending), Some(wall(NOON)));
    pending.remove_complete(Some(&BTreeMap::new()));
    assert_eq!(since(&pending), None);

    // The wait of an ordinary update does not count.
    pending.record_check(Some(&plan_with_sudo("4", "Debian")), &[], wall(NOON + 4 * HOUR));
    pending.record_check(Some(&plan_with_sudo("5", "Debian-Security")), &[], wall(NOON + 5 * HOUR));
    assert_eq!(since(&pending), Some(wall(NOON + 5 * HOUR)));
}

#[test]
fn an_incomplete_fix_does_not_repeat_the_reason_for_a_pending_reboot() {
    let (kernel, new_kernel) = ("linux-image-amd64", "kernel 6.2 is installed, 6.1 runs");
    let (old_kernel, db) = ("kernel 6.1 still runs", "db.service still uses its old files");
    // The package, its old code, the reason for a reboot, whether that was tried, and whether the fix is told.
    for (package, why, reason, has_rebooted, is_told) in [
        (kernel, old_kernel, new_kernel, false, false),
        (kernel, old_kernel, "linux-base asks for a reboot", false, false),
        (kernel, old_kernel, "dbus asks for a reboot", false, true),
        (kernel, old_kernel, new_kernel, true, true),
        ("libc6", db, "libc6 asks for a reboot", false, false),
        ("libc6", db, "db.service still uses files that were replaced", false, false),
        ("libc6", db, "dbus.service still uses files that were replaced", false, true),
        ("libc6", db, new_kernel, false, true),
    ] {
        let mut fix = sample_package_change(package, "amd64", Some("1"), "2");
        fix.origin = "Debian-Security".into();
        let mut pending = PendingUpdates::default();
        pending.record_check(Plan::new(vec![fix]).as_ref(), &[], wall(NOON));
        pending.mark_installed(package, "amd64", "2", wall(NOON));
        let mut state = staged_state(now(NOON, 0));
        state.old_code = Some([(package.to_owned(), why.to_owned())].into());
        state.reboot_needed = Evidence::Yes { reasons: vec![reason.to_owned()] };
        state.rebooted_for = has_rebooted.then(|| reason.to_owned()).into_iter().collect();

        let verdict = pending.incomplete_fix_verdict(&state);

        assert_eq!(verdict.is_some(), is_told, "{package}: {reason}");
    }
}

/// Runs a cycle through the named phases, a minute each, from `hours` after noon. The recorder is
/// reloaded at each step, as in a restart of the agent. Returns the last entry that it writes.
fn record_cycle(phases: &str, ended: CycleOutcome, hours: i64) -> Option<UpdateLogEntry> {
    let ((plan, pending), mut recorder, mut last) = (staged_fix(), CycleRecorder::default(), None);
    let mut state: State = staged_state(now(NOON, 0));
    state.staged.as_mut().unwrap().plan = plan.clone();
    for (phase, minute) in phases.split(' ').chain(["releasing", "steady"]).zip(0..) {
        let (job, cause, reason) =
            (job(Some(plan.id.clone())), FailureCause::Health, "nginx is down".to_owned());
        state.phase = match phase {
            "draining" => Phase::Draining { job },
            "applying" => Phase::Applying { job, attempts: 1 },
            "rebooted" => {
                state.boot_id = boot(9);
                Phase::Restoring { job }
            }
            "failed" => Phase::Failed {
                job,
                cause,
                reason: reason.into(),
                halted: true,
                healthy_since: None,
            },
            "broken" => Phase::Failed {
                job,
                cause: FailureCause::Apply,
                reason: reason.into(),
                halted: true,
                healthy_since: None,
            },
            "lost" => {
                Phase::Confirming { job: Job { lost: Some("program app".to_owned()), ..job } }
            }
            "refused" => {
                let why = Verdict::new(VerdictCode::ApplyRefused, "apt is busy");
                state.hold_off = Some(CycleStartDelay { until: now(NOON, 30_000).mono, why });
                Phase::Returning { job, ended }
            }
            "releasing" => Phase::Releasing { job, ended },
            _ => Phase::Steady,
        };
        recorder = serde_json::from_str(&serde_json::to_string(&recorder).unwrap()).unwrap();
        last = recorder
            .observe(&state, &pending, wall(NOON + hours * HOUR + minute * 60))
            .pop()
            .or(last);
    }
    last
}

#[test]
fn a_repair_of_packages_is_logged_as_no_reboot_and_fails_if_they_stay_broken() {
    let (policy, at) = (policy("web-1"), now(NOON, 0));
    let broken = UnfinishedPackages {
        broken: vec!["db 2 is half-configured".to_owned()],
        ..UnfinishedPackages::default()
    };
    let mut state = step(&idle_state(at), &policy, at, Event::Packages(broken.clone())).state;
    let job = gate::pending_job(&state, &policy).unwrap();
    for (left, expected) in
        [(broken.half_installed_verdict(), LoggedOutcome::Failed), (None, LoggedOutcome::Done)]
    {
        let (mut recorder, pending) = (CycleRecorder::default(), PendingUpdates::default());
        (state.unfinished, state.phase) = (left, Phase::Confirming { job: job.clone() });
        recorder.observe(&state, &pending, wall(NOON));
        state.phase = Phase::Releasing { job: job.clone(), ended: CycleOutcome::Done };

        let entry = recorder.observe(&state, &pending, wall(NOON)).pop().unwrap();

        assert_eq!((entry.kind, entry.outcome), (CycleKind::Update, expected));
    }
}

#[test]
fn each_cycle_that_changes_the_machine_is_logged_with_its_outcome() {
    let good = record_cycle("draining applying rebooted", CycleOutcome::Done, 2).unwrap();
    assert_eq!(
        (good.outcome, good.rebooted, good.out_of_service_secs),
        (LoggedOutcome::Done, true, Some(180))
    );
    assert_eq!(good.packages[0].describe(), "sudo 1 → 2 (security, waited 2 h: CVE-2026-1234)");
    assert_eq!(good.time_to_patch_secs(), Some(2 * 3600 + 180));

    let bad = record_cycle("draining applying failed", CycleOutcome::RolledBack, 2).unwrap();
    assert_eq!(
        (bad.outcome, bad.rebooted, &*bad.reason),
        (LoggedOutcome::RolledBack, false, "nginx is down")
    );
    assert_eq!(bad.time_to_patch_secs(), None);

    let repaired = record_cycle("applying failed", CycleOutcome::Done, 2).unwrap();
    assert_eq!(repaired.reason, "repaired after a failure: nginx is down");
    let incomplete = record_cycle("applying broken", CycleOutcome::Done, 2).unwrap();
    assert_eq!(
        [repaired.outcome, incomplete.outcome],
        [LoggedOutcome::Done, LoggedOutcome::Failed]
    );
    assert_eq!(record_cycle("draining", CycleOutcome::Aborted, 2), None);
    assert_eq!(record_cycle("draining refused", CycleOutcome::Aborted, 2), None);

    let aborted = record_cycle("draining applying refused", CycleOutcome::Aborted, 2).unwrap();
    assert_eq!((aborted.outcome, &*aborted.reason), (LoggedOutcome::Aborted, "apt is busy"));
}

#[test]
fn a_cycle_that_has_lost_something_is_not_logged_as_healthy() {
    let entry = record_cycle("applying lost", CycleOutcome::Done, 2).unwrap();
    assert_eq!(
        (entry.label().1, entry.describe_loss().as_deref()),
        ("done, with a loss", Some("Missing afterwards: program app"))
    );
    let csv = update_log_table(slice::from_ref(&entry)).to_csv();
    let last_cells: Vec<_> = csv.lines().filter_map(|row| row.rsplit(',').next()).collect();
    assert_eq!(last_cells, ["lost", "program app", "program app"], "a row for each package");
    // The update stays, and so its fixes count.
    assert!(entry.time_to_patch_secs().is_some());
}

#[test]
fn a_fix_stays_pending_after_a_failed_installation_that_was_not_rolled_back() {
    for (phases, is_pending) in [("applying", false), ("applying failed", true)] {
        let (_, mut pending) = staged_fix();

        pending.record_update(&record_cycle(phases, CycleOutcome::Done, 2).unwrap());
        pending.remove_complete(Some(&BTreeMap::new()));

        let wait = pending.security_wait(&staged_state(now(NOON, 0)));
        assert_eq!(wait.is_some(), is_pending, "{phases}");
    }
}

#[test]
fn a_fix_that_something_else_undoes_keeps_its_age_and_is_reported() {
    let installed = record_cycle("applying", CycleOutcome::Done, 2).unwrap();
    let rolled_back = record_cycle("applying failed", CycleOutcome::RolledBack, 3).unwrap();
    for (log, is_reverted) in
        [(vec![installed.clone()], true), (vec![rolled_back, installed], false)]
    {
        let mut pending = PendingUpdates::default();
        pending.record_check(Some(&staged_fix().0), &[], wall(NOON + 30 * HOUR));

        pending.record_reverts(log.into_iter());

        let since = pending.security_wait(&staged_state(now(NOON, 0))).unwrap().since;
        assert_eq!(
            (since == wall(NOON), pending.reverted_verdict().is_some()),
            (is_reverted, is_reverted)
        );
    }
}

#[test]
fn the_published_log_has_a_size_limit_and_says_what_it_lacks() {
    let mut entry = record_cycle("applying", CycleOutcome::Done, 2).unwrap();
    entry.packages.extend(vec![entry.packages[1].clone(); 300]);
    let entries = |count: i64| {
        (0..count)
            .rev()
            .map(|hours| UpdateLogEntry { began: wall(NOON + hours * HOUR), ..entry.clone() })
            .collect()
    };
    for (count, is_complete) in [(20, true), (200, false)] {
        let log = PublishedLog::new(entries(count), wall(0));
        assert!(serde_json::to_string(&log).unwrap().len() < 17_000);
        assert_eq!(log.complete_since == wall(0), is_complete);
        for short in &log.entries {
            assert!(short.began > log.complete_since);
            assert_eq!(
                (short.packages.len() + short.omitted_packages, short.time_to_patch_secs()),
                (302, entry.time_to_patch_secs())
            );
        }
    }
}

#[test]
fn the_digest_and_the_report_cover_every_cycle() {
    let mut ordinary = record_cycle("applying", CycleOutcome::Done, 3).unwrap();
    ordinary.packages.remove(0);
    let earlier = [
        ("applying", CycleOutcome::Done, 2),
        ("applying failed", CycleOutcome::RolledBack, 1),
        ("applying", CycleOutcome::Done, -5),
    ];
    let entries = [ordinary]
        .into_iter()
        .chain(earlier.map(|(phases, ended, hours)| record_cycle(phases, ended, hours).unwrap()));
    let log = serde_json::to_string(&PublishedLog::new(entries.collect(), wall(0))).unwrap();
    let (id, mut fleet, until) = (DocumentId::of(&log), Fleet::default(), wall(NOON + 9 * HOUR));
    add_machine(&mut fleet, "=a", |report| {
        (report.documents.log, report.old_code) = (Some(id), Some([].into()));
    });

    let mut cycles = DigestCycles::new(&fleet, wall(NOON), until);
    assert_eq!(cycles.logs_to_read(), [id]);
    cycles.add_log(id, &log);
    let digest = build_digest_notification(&fleet, &cycles, None, EmptyDigestPolicy::Skip).unwrap();
    let subject = "=a: 1 update failed or rolled back, 1 package fixed, 1 more updated";
    assert_eq!(digest.subject, subject);

    let mut pair = fleet.clone();
    add_machine(&mut pair, "b", |report| report.reboot = vec!["dbus asks for a reboot".into()]);
    let mut cycles = DigestCycles::new(&pair, wall(NOON), until);
    cycles.add_log(id, &log);
    let digest = build_digest_notification(&pair, &cycles, None, EmptyDigestPolicy::Skip).unwrap();
    let subject = "2 machines: 1 to reboot, 1 rolled back, 1 updated for security, 1 updated";
    assert_eq!(digest.subject, subject);
    assert_eq!(digest.lines[..2], ["To reboot:", "  b: dbus"]);
    assert_eq!(digest.lines[6..8], ["Updated for security:", "  =a: sudo 2 (security), acl 2"]);

    let periods = [(id, PeriodSummary::from_log(&log, wall(NOON)))].into();
    let csv = PatchReport::new(
        &MachineSelection::default().select_machines(&fleet),
        &periods,
        wall(NOON),
        until,
    )
    .to_csv();
    assert!(csv.contains("\r\n'=a,'=a,") && csv.ends_with(",2,1,1,7260,7260,240,0\r\n"), "{csv}");
}

#[test]
fn a_rollback_takes_the_fixes_out_of_the_update_that_it_undoes() {
    let entry = |kind: &str, outcome: &str| -> UpdateLogEntry {
        let package = serde_json::json!({"name": "libc6", "arch": "all", "to": "2", "security": true, "cves": ["CVE-2026-1"]});
        let entry = serde_json::json!({"schema": 1, "began": wall(NOON), "kind": kind, "plan": support::builders::plan(0).id,
            "subject": "", "packages": [package], "rebooted": false, "outcome": outcome, "reason": ""});
        serde_json::from_value(entry).unwrap()
    };
    let installed = || entry("update", "done");
    for (mut newest_first, counts) in [
        (vec![entry("rollback", "done"), installed()], false),
        (vec![entry("update", "rolled-back"), installed()], false),
        (vec![entry("rollback", "aborted"), installed()], true),
        (vec![entry("update", "rolled-back"), installed(), installed()], true),
    ] {
        let mut rollbacks = lockkeeper_fleet::update_log::Rollbacks::default();
        for entry in &mut *newest_first {
            rollbacks.apply(entry);
        }
        let oldest = newest_first.last().unwrap();
        assert_eq!(
            [oldest.is_installed_update(), !oldest.packages[0].cves.is_empty()],
            [counts; 2]
        );
    }
}
