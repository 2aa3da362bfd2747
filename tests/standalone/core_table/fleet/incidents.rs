//! Tests that one cause is one incident, with one next step.

use lockkeeper_core::{
    cycle::{
        recovery::{Recovery, WayOut},
        verdict::{NO_ALLOWED_ARCHIVE, Verdict, VerdictCode},
    },
    lock::semaphore::GroupHalt,
    packages::version::NamedVersion,
    quarantine::{
        QuarantineEntry,
        status::{QuarantineStatus, RetryOutlook, RetryStep},
    },
    reason::Reason,
};
use lockkeeper_doctor::problems::add_incident_findings;
use lockkeeper_fleet::{
    incidents::{Incident, advise_on_problems, find_incidents},
    overview::{Fleet, FleetMachine},
    record::{NodeUpdateStatus, SecurityWait},
};
use support::builders::{NOON, wall};

use super::{
    at_a_glance::{also, nginx_entry},
    builders::{add_machine, halt, holder, web_group},
};

const NEWER_VERSION: &str = "Nothing to do: a newer version is installed when it appears.";

fn told(fleet: &Fleet) -> Vec<String> {
    let incidents = find_incidents(fleet, wall(NOON), Some(std::time::Duration::from_hours(24)));
    incidents.iter().map(|one| format!("{}. {}", one.headline, one.step)).collect()
}

pub(super) fn waits(report: &mut NodeUpdateStatus) {
    report.quarantine = Some(QuarantineStatus {
        waiting: [nginx_entry().id].into(),
        ..QuarantineStatus::default()
    });
    also(report, VerdictCode::Quarantined);
}

pub(super) fn recovery(way_out: WayOut, ends_own_halt: bool) -> Option<Recovery> {
    Recovery { way_out, ends_own_halt, entry: Some(nginx_entry().id) }.into()
}

fn is_overdue(report: &mut NodeUpdateStatus) {
    report.security = Some(SecurityWait {
        since: wall(0),
        count: 1,
        packages: "nginx".into(),
        groups: Vec::new(),
    });
}

/// nginx has failed on `a`, and `a` and `b` wait for a newer version.
pub(super) fn after_rollback() -> Fleet {
    let mut fleet = Fleet::default();
    add_machine(&mut fleet, "a", waits);
    add_machine(&mut fleet, "b", waits);
    fleet.quarantine.entries.push(nginx_entry());
    fleet.quarantine.entries[0].versions[0].security = true;
    fleet
}

#[test]
fn one_failure_is_one_incident_whatever_it_has_caused() {
    let mut fleet = after_rollback();
    assert_eq!(
        told(&fleet),
        [format!("nginx 2 failed on a, and was rolled back. {NEWER_VERSION}")]
    );

    web_group(&mut fleet).slots.halt = Some(halt("a", NOON));
    fleet.groups.insert("db".into(), fleet.groups["web"].clone());
    add_machine(&mut fleet, "c", is_overdue);
    let resume = "To let the other updates go on, run as an administrator: rebootctl resume";
    assert_eq!(
        told(&fleet),
        [format!("nginx 2 failed on a, and was rolled back. {resume} --fleet")]
    );
    let advised = advise_on_problems(&fleet, wall(NOON), None);
    assert!(
        advised.len() == 4
            && advised.iter().all(|one| one.step.command == "rebootctl resume --fleet"),
        "{advised:?}"
    );

    web_group(&mut fleet).slots.holders.push(holder("a", true));
    let down = "nginx 2 failed on a, which is out of service";
    for (way_out, ends_own_halt, step) in [
        (WayOut::RollBack, true, "run on a: rebootctl rollback --now"),
        (WayOut::RollBack, false, "run on a: rebootctl rollback --now && rebootctl resume"),
        (WayOut::Reboot, false, "run on a: rebootctl resume && systemctl reboot"),
        (WayOut::Itself, true, "run as an administrator: rebootctl unlock a"),
        (WayOut::Update, true, "installed, run as an administrator: rebootctl resume --fleet"),
        (WayOut::Repair, false, "run on a: rebootctl accept"),
    ] {
        add_machine(&mut fleet, "a", |report| {
            (report.failed_since, report.recovery) =
                (Some(wall(NOON)), recovery(way_out, ends_own_halt));
        });

        assert!(
            matches!(&told(&fleet)[..], [one] if one.starts_with(down) && one.ends_with(step)),
            "{:?}",
            told(&fleet)
        );
    }

    // Neither a person's halt nor another failure hides behind it.
    web_group(&mut fleet).slots.more_halts = vec![halt("an admin on b", NOON), halt("b", NOON)];
    let others = [
        format!("A cycle failed on b. {resume} --group=web"),
        "Updates of group web are halted by an admin on b. To let the updates go on, run as an \
         administrator: rebootctl resume --group=web"
            .to_owned(),
    ];
    assert_eq!(told(&fleet)[1..], others);

    // Once the halts have ended, a staged repair needs no command. But the machine is still down.
    for group in fleet.groups.values_mut() {
        (group.slots.halt, group.slots.more_halts) = (None, Vec::new());
    }
    fleet.machines.remove("c");
    add_machine(&mut fleet, "a", |report| {
        (report.failed_since, report.recovery) = (Some(wall(NOON)), recovery(WayOut::Update, true));
    });
    let unlock = "To go on without waiting for a, run as an administrator: rebootctl unlock a";
    assert_eq!(told(&fleet), [format!("{down}. {unlock}")]);
    web_group(&mut fleet).slots.holders[0].overdue = false;
    let wait = "Repair that, or wait: a installs a newer version in its next window.";
    assert_eq!(told(&fleet), [format!("{down}. {wait}")]);
    assert!(!find_incidents(&fleet, wall(NOON), None)[0].is_dormant());
}

#[test]
fn machines_that_have_a_quarantined_version_are_named() {
    let mut fleet = after_rollback();
    let nginx = || [(nginx_entry().id, NamedVersion::new("nginx", "2"))].into();
    for (is_bypassed, step) in [(false, NEWER_VERSION), (true, "run on c: apt-cache policy nginx")]
    {
        add_machine(&mut fleet, "c", |report| {
            let bypassed = if is_bypassed { nginx() } else { [].into() };
            report.quarantine = Some(QuarantineStatus {
                installed: nginx(),
                bypassed,
                ..QuarantineStatus::default()
            });
        });
        let incident = &find_incidents(&fleet, wall(NOON), None)[0];
        assert_eq!(incident.effects[1], "nginx 2 is installed on c.");
        assert!(incident.step.to_string().ends_with(step), "{}", incident.step);
    }
}

#[test]
fn an_entry_outlasts_its_machine_by_thirty_days() {
    let mut fleet = after_rollback();
    for name in ["a", "b"] {
        add_machine(&mut fleet, name, |report| {
            report.quarantine = Some(QuarantineStatus {
                passed: [nginx_entry().id].into(),
                ..QuarantineStatus::default()
            });
        });
    }
    let after = |days: i64| nginx_entry().since + jiff::SignedDuration::from_hours(24 * days);
    assert_eq!(fleet.ended_quarantine_entries(after(0)).len(), 1);
    fleet.machines.remove("a");
    assert_eq!([29, 31].map(|days| fleet.ended_quarantine_entries(after(days)).len()), [0, 1]);
}

#[test]
fn a_late_failure_on_two_machines_is_one_incident() {
    let mut fleet = after_rollback();
    let again = QuarantineEntry {
        id: "again".into(),
        by: "b".into(),
        node: Some("b".into()),
        ..nginx_entry()
    };
    fleet.quarantine.entries.push(again);
    let fails = |report: &mut NodeUpdateStatus| {
        also(report, VerdictCode::FailedLater);
        report.recovery = recovery(WayOut::RollBack, true);
    };
    add_machine(&mut fleet, "a", fails);
    add_machine(&mut fleet, "b", fails);
    let step = "To return to the previous versions, run on";
    assert_eq!(
        told(&fleet),
        [format!(
            "nginx 2 failed on a, b, which are out of service. {step} a, b: rebootctl rollback --now"
        )]
    );
    add_machine(&mut fleet, "a", waits);
    assert_eq!(
        told(&fleet),
        [format!(
            "nginx 2 failed on a, b; b is out of service. {step} b: rebootctl rollback --now"
        )]
    );
}

#[test]
fn an_earlier_halt_keeps_its_cause_and_does_not_block_the_step_of_a_late_failure() {
    let mut fleet = after_rollback();
    let redis = QuarantineEntry::new(
        vec![NamedVersion::new("redis", "7")],
        None,
        ("a", "redis is down"),
        wall(0),
    );
    web_group(&mut fleet).slots.halt =
        Some(GroupHalt { reason: redis.reason.clone(), ..halt("a", 0) });
    fleet.quarantine.entries.insert(0, QuarantineEntry { node: Some("a".into()), ..redis });
    for (way_out, step) in [
        (WayOut::RollBack, "rebootctl rollback --now && rebootctl resume"),
        (WayOut::Itself, "rebootctl resume --group=web"),
    ] {
        add_machine(&mut fleet, "a", |report| {
            also(report, VerdictCode::FailedLater);
            report.recovery = recovery(way_out, true);
        });
        std::sync::Arc::make_mut(&mut fleet.machines.get_mut("a").unwrap().record).phase =
            "steady".into();
        let told = told(&fleet);
        assert!(told[0].starts_with("nginx 2") && told[0].ends_with(step), "{told:?}");
        assert!(
            told[1].starts_with("redis 7") && told[1].ends_with("resume --group=web"),
            "{told:?}"
        );
    }
}

#[test]
fn a_quarantine_needs_nobody_unless_a_repair_or_a_fix_is_overdue() {
    let retries = |step: RetryStep| {
        move |report: &mut NodeUpdateStatus| {
            waits(report);
            let outlook = RetryOutlook::new("tries nginx again".into(), step.clone());
            report.quarantine.as_mut().unwrap().retries.insert(nginx_entry().id, outlook);
        }
    };
    let overdue = |report: &mut NodeUpdateStatus| {
        waits(report);
        is_overdue(report);
    };
    let cases = [
        (
            &retries(RetryStep::Window) as &dyn Fn(&mut NodeUpdateStatus),
            "Nothing to do: a tries nginx again.",
        ),
        (&retries(RetryStep::Repair), "rebootctl quarantine lift nginx"),
        (
            &retries(RetryStep::Restart { units: ["a b.service".into()].into() }),
            "systemctl restart -- 'a b.service' && rebootctl check",
        ),
        (&overdue, "rebootctl quarantine lift nginx"),
    ];
    for (edit, step) in cases {
        let mut fleet = after_rollback();
        add_machine(&mut fleet, "a", edit);
        assert!(matches!(&told(&fleet)[..], [one] if one.ends_with(step)), "{:?}", told(&fleet));
    }
    let mut by_hand = Fleet::default();
    add_machine(&mut by_hand, "a", overdue);
    by_hand.quarantine.entries.push(nginx_entry());
    by_hand.quarantine.entries[0].node = None;
    assert!(
        matches!(&told(&by_hand)[..], [one] if one.ends_with("lift nginx")),
        "{:?}",
        told(&by_hand)
    );
}

#[test]
fn what_follows_from_a_silence_or_a_failing_check_is_a_part_of_it() {
    let mut fleet = Fleet::default();
    add_machine(&mut fleet, "a", |report| {
        report.last_check = Some(wall(0));
        also(report, VerdictCode::CheckFailed);
        is_overdue(report);
    });
    assert!(
        matches!(&told(&fleet)[..], [one] if one.starts_with("The check for updates fails: a")),
        "{:?}",
        told(&fleet)
    );
    fleet.machines.get_mut("a").unwrap().silent_secs = Some(3600);
    assert!(
        matches!(&told(&fleet)[..], [one] if one.starts_with("Not reporting: a") && one.ends_with("rebootctl forget a")),
        "{:?}",
        told(&fleet)
    );
}

#[test]
fn only_lockkeepers_own_words_become_a_command() {
    for (text, command) in [
        (
            Reason::from("it converts data (`rebootctl allow mariadb-server` approves it)"),
            "rebootctl allow mariadb-server",
        ),
        (Reason::from("the hook said: `rebootctl allow x; reboot`"), "rebootctl check"),
        (Reason::from("the hook failed").quoting("run `kill 1`"), "rebootctl check"),
    ] {
        let mut fleet = Fleet::default();
        add_machine(&mut fleet, "a", |report| {
            report.other_verdicts.push(Verdict::new(VerdictCode::UpdateWaits, text));
        });
        assert_eq!(find_incidents(&fleet, wall(NOON), None)[0].step.command, command);
    }
}

#[test]
fn a_single_machine_speaks_of_no_group_or_slot() {
    let mut fleet = Fleet { is_standalone: true, ..after_rollback() };
    add_machine(&mut fleet, "a", |report| report.failed_since = Some(wall(NOON)));
    web_group(&mut fleet).slots.holders.push(holder("a", true));
    web_group(&mut fleet).slots.more_halts = vec![halt("a", NOON), halt("an admin on a", NOON)];
    for incident in find_incidents(&fleet, wall(NOON), None) {
        let words = format!(
            "{} {:?} {:?} {}",
            incident.headline,
            incident.describe(9),
            incident.effects,
            incident.step
        );
        assert!(["group", "slot", "store"].iter().all(|word| !words.contains(word)), "{words}");
    }
}

#[test]
fn a_restored_etcd_is_no_failed_update() {
    let mut fleet = Fleet::default();
    web_group(&mut fleet).slots.halt = Some(halt("the agents", NOON));
    assert!(told(&fleet)[0].starts_with("Updates of group web are halted by the agents"));
}

#[test]
fn origins_that_match_no_archive_are_one_incident() {
    let mut fleet = Fleet::default();
    add_machine(&mut fleet, "a", |report| {
        also(report, VerdictCode::UpdateWaits);
        report.other_verdicts.push(Verdict::new(VerdictCode::NoSecuritySource, NO_ALLOWED_ARCHIVE));
    });

    assert!(
        matches!(&told(&fleet)[..], [one] if one.starts_with("An update needs you: a")),
        "{:?}",
        told(&fleet)
    );
}

#[test]
fn a_reason_does_not_repeat_the_headline() {
    let mut fleet = Fleet::default();
    let verdict = Verdict::new(VerdictCode::OutOfService, "out of service: nginx is failed");
    add_machine(&mut fleet, "a", |report| report.other_verdicts.push(verdict.clone()));

    let incidents = find_incidents(&fleet, wall(NOON), None);

    assert_eq!(incidents[0].headline, "Out of service: a");
    assert_eq!(incidents[0].describe(1), [Reason::from("nginx is failed")]);
}

#[test]
fn doctor_tells_machines_with_similar_names_apart() {
    let mut fleet = Fleet::default();
    add_machine(&mut fleet, "web-1", |_| ());
    fleet.machines.get_mut("web-1").unwrap().silent_secs = Some(3600);
    for (name, is_same) in [("web-1", true), ("web-10", false)] {
        let text = format!("{name} ({name}) is not reporting");
        let silent = serde_json::json!({"severity": "warning", "code": "node-silent", "text": text, "commands": []});
        let mut findings = vec![serde_json::from_value(silent).unwrap()];

        add_incident_findings(&mut findings, &find_incidents(&fleet, wall(NOON), None), None);

        assert_eq!((findings.len() == 1, findings.last().unwrap().is_told), (is_same, is_same));
    }
}

#[test]
fn a_failed_reboot_is_no_failed_update() {
    let mut fleet = Fleet { is_standalone: true, ..Fleet::default() };
    add_machine(&mut fleet, "a", |_| ());
    web_group(&mut fleet).slots.halt = Some(halt("a", NOON));

    assert!(told(&fleet)[0].starts_with("A cycle failed on a"), "{:?}", told(&fleet));
}

#[test]
fn a_restored_store_names_the_machine_that_it_waits_for() {
    for (by, without_it) in
        [("the hub", "lockkeeper-hub status"), ("the agents", "rebootctl resume --group=web")]
    {
        let mut fleet = Fleet::default();
        add_machine(&mut fleet, "a", |_| {});
        web_group(&mut fleet).slots.halt = Some(halt(by, NOON));
        assert!(told(&fleet)[0].ends_with(without_it), "{:?}", told(&fleet));

        let old = FleetMachine { silent_secs: Some(600), ..fleet.machines["a"].clone() };
        fleet.machines.insert("old".to_owned(), old);
        let step = "Another a reports. If that has replaced the silent one, run as an administrator: \
            rebootctl forget old";
        assert!(told(&fleet)[0].ends_with(step), "{:?}", told(&fleet));
    }
}

#[test]
fn a_machine_without_a_channel_is_an_incident_only_beside_followers() {
    type Edit = fn(&mut NodeUpdateStatus);
    let rows: [(Edit, bool); 7] = [
        (|_| (), true),
        (|r| r.groups = vec!["db".into(), "web".into()], true),
        (|r| r.groups = vec!["db".into()], false),
        (|r| r.versions.channel = Some("alpha".into()), false),
        (|r| r.versions.agent = "0.1.0".into(), false),
        (|r| r.last_check = None, false),
        (|r| (r.takes_no_slot, r.groups) = (true, Vec::new()), false),
    ];
    let told = |fleet: &Fleet| -> Vec<String> {
        let tell =
            |one: &Incident<'_>| format!("{}: {}. {}", one.headline, one.describe(1)[0], one.step);
        find_incidents(fleet, wall(NOON), None).iter().map(tell).collect()
    };
    let expected = "No channel: new: takes its updates straight from the archives, but others in group web \
        follow stable. With the address and the fingerprint from the channel's publisher, run on new: \
        rebootctl join --channel NAME --channel-url URL --channel-root FINGERPRINT";
    for (row, (edit, is_incident)) in rows.into_iter().enumerate() {
        let mut alone = Fleet::default();
        add_machine(&mut alone, "new", edit);
        assert!(told(&alone).is_empty(), "row {row}");
        let mut fleet = alone.clone();
        add_machine(&mut fleet, "old", |r| r.versions.channel = Some("stable".into()));
        assert_eq!(told(&fleet), Vec::from_iter(is_incident.then_some(expected)), "row {row}");
        alone.other_channels = fleet.channels_by_group();
        assert_eq!(told(&alone), told(&fleet), "row {row}");
    }
}
