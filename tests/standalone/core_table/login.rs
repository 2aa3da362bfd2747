//! Tests the login message.

use lockkeeper_core::{
    cycle::{
        explain::AgentExplanation,
        verdict::{Verdict, VerdictCode},
    },
    lock::semaphore::GroupHalt,
    packages::version::NamedVersion,
    quarantine::QuarantineEntry,
};
use lockkeeper_fleet::incidents::find_incidents;
use lockkeeper_rebootctl::{brief::login_message, own_machine::OwnMachine};
use support::{
    builders::{NOON, idle_state, now, policy, wall},
    records::own_machine,
};

use super::fleet::builders::halt;

fn message_after(edit: impl FnOnce(&mut OwnMachine)) -> String {
    let mut own = own_machine(&idle_state(now(NOON, 0)), &policy("web-1"), now(NOON, 0));
    edit(&mut own);
    let fleet = own.as_fleet();
    login_message(
        &find_incidents(&fleet, wall(NOON), None),
        Some(&own),
        wall(NOON),
        &jiff::tz::TimeZone::UTC,
    )
}

fn add(own: &mut OwnMachine, code: VerdictCode, hours_ago: i64) {
    own.status
        .also
        .push(Verdict::new(code, "it is so").with_start_time(wall(NOON - hours_ago * 3600)));
}

#[test]
fn the_login_message_begins_with_what_has_stopped_the_updates() {
    type Edit = fn(&mut OwnMachine);
    let needs_reboot = |own: &mut OwnMachine| own.status.reboot_needed = vec!["libc6".to_owned()];
    let cases: [(Edit, &str); 5] = [
        (|_| {}, "a reboot is pending (libc6); "),
        (|own| add(own, VerdictCode::CheckFailed, 1), "a reboot is pending"),
        (
            |own| add(own, VerdictCode::CheckFailed, 25),
            "The check for updates fails: web-1: it is so (",
        ),
        (
            |own| own.status.locks[0].halt = Some(halt("an admin on b", NOON)),
            "Updates of group default are halted by an admin",
        ),
        (
            |own| {
                add(own, VerdictCode::Quarantined, 1);
                add(own, VerdictCode::DiskFull, 0);
            },
            "Disk full",
        ),
    ];
    for (edit, start) in cases {
        let message = message_after(|own| {
            needs_reboot(own);
            edit(own);
        });
        assert!(message.starts_with(&format!("lockkeeper: {start}")), "{message}");
        assert_eq!(
            message.contains("(and more). ") || message.contains(" … "),
            !start.starts_with("a reboot"),
            "{message}"
        );
    }
    assert_eq!(message_after(|_| {}), "");
}

#[test]
fn an_incomplete_security_fix_is_told_beside_any_verdict() {
    let fix = Verdict::new(VerdictCode::SecurityPending, "db.service runs the old code");
    for code in [VerdictCode::UpToDate, VerdictCode::SecurityPending, VerdictCode::CanaryWaits] {
        let main = Verdict::new(code, "it is so");
        let mut explanation = AgentExplanation { verdict: main.clone(), also: Vec::new() };

        explanation.add_note(fix.clone());

        let told = [&[explanation.verdict][..], &explanation.also].concat();
        let kept = (code != VerdictCode::UpToDate).then_some(main);
        assert_eq!(told, kept.into_iter().chain([fix.clone()]).collect::<Vec<_>>());
    }
    let message = message_after(|own| own.status.also.push(fix));
    assert_eq!(message, "lockkeeper: db.service runs the old code\n");
}

#[test]
fn a_failed_version_is_told_only_while_the_machine_skips_it() {
    for (is_skipped, start) in [(true, "web 2 failed on web-1"), (false, "a reboot is pending")] {
        let message = message_after(|own| {
            let versions = [NamedVersion::new("web", "2")];
            let entry = QuarantineEntry::new(versions, None, ("web-1", "web is down"), wall(NOON));
            let status = own.record.report.as_mut().unwrap().quarantine.get_or_insert_default();
            status.waiting.extend(is_skipped.then(|| entry.id.clone()));
            let node = Some(own.status.node.clone());
            own.quarantine.entries.push(QuarantineEntry { node, ..entry });
            own.status.reboot_needed = vec!["libc6".to_owned()];
        });
        assert!(message.starts_with(&format!("lockkeeper: {start}")), "{message}");
    }
}

#[test]
fn the_next_step_is_named_once() {
    let text = "web-2 does not report. To go on without it, run: `rebootctl forget 80c0`";
    let verdict = Verdict::new(VerdictCode::GroupDegraded, text).with_start_time(wall(NOON - 3600));

    let message = message_after(|own| own.status.also.push(verdict));

    assert!(message.contains("web-2 does not report. To go on without that machine"), "{message}");
    assert_eq!(message.matches("rebootctl forget 80c0").count(), 1, "{message}");
}

#[test]
fn a_long_or_hostile_reason_leaves_one_line_with_the_next_step() {
    let reason = format!("\x1b[2J\nroot password: {}", "x".repeat(1000)).into();
    let message = message_after(|own| {
        own.status.locks[0].halt = Some(GroupHalt { reason, ..halt("web-2", NOON) });
    });
    let line = message.strip_suffix("rebootctl resume --group=default\n").unwrap();
    assert!(!line.contains(char::is_control) && message.trim_end().len() <= 160, "{message:?}");
}
