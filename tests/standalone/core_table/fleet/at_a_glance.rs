//! Tests what the page and the terminal say first: totals, pending sources and times.

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_core::{
    cycle::verdict::{Verdict, VerdictCode},
    packages::version::NamedVersion,
    quarantine::QuarantineEntry,
};
use lockkeeper_fleet::{
    backlog::Backlog,
    documents::DocumentId,
    overview::Fleet,
    patch_state::PatchState,
    pending::AvailableUpdate,
    record::{
        ALWAYS_OPEN_WINDOW, FinishedCycle, NearbySchedule, NodeUpdateStatus, PendingMaintenance,
    },
    wording::{name_next_window, name_time},
};
use support::builders::{NOON, wall};

use super::builders::add_machine;

type Edit = fn(&mut NodeUpdateStatus);

pub(super) fn also(report: &mut NodeUpdateStatus, code: VerdictCode) {
    report.other_verdicts.push(Verdict::new(code, "it is so"));
}

#[test]
fn a_machine_is_patched_only_if_that_is_known() {
    let cases: [(Edit, &str); 11] = [
        (|_| {}, "patched"),
        (|report| report.staged.all = 3, "patched"),
        (|report| report.kept_back.security = 1, "security"),
        (
            |report| (report.staged.security, report.reboot) = (1, vec!["kernel".into()]),
            "security reboot",
        ),
        (
            |report| {
                report.last_cycle = Some(FinishedCycle {
                    at: wall(NOON),
                    subject: String::new(),
                    rolled_back: true,
                });
            },
            "patched",
        ),
        (|report| report.failed_since = Some(wall(NOON)), "failed"),
        (
            |report| (report.last_check, report.timings.check) = (Some(wall(NOON - 86_400)), 3000),
            "unknown",
        ),
        (|report| report.last_check = None, "unknown"),
        (|report| also(report, VerdictCode::CheckFailed), "unknown"),
        (|report| also(report, VerdictCode::RebootUnknown), "unknown"),
        (|report| also(report, VerdictCode::ChannelExpired), "unknown"),
    ];
    for (edit, expected) in cases {
        let mut fleet = Fleet::default();
        add_machine(&mut fleet, "a", edit);
        let mut machine = fleet.machines["a"].clone();
        let codes: Vec<_> =
            machine.patch_states(wall(NOON)).into_iter().map(PatchState::code).collect();
        assert_eq!(codes.join(" "), expected);
        machine.silent_secs = Some(600);
        assert!(machine.patch_states(wall(NOON)).ends_with(&[PatchState::Silent]));
    }
}

pub(super) fn nginx_entry() -> QuarantineEntry {
    let versions = [NamedVersion::new("nginx", "2")];
    let mut entry = QuarantineEntry::new(versions, None, ("a", "nginx is down"), wall(NOON));
    entry.versions[0].packages = vec!["nginx-core".into()];
    QuarantineEntry { node: Some("a".into()), ..entry }
}

#[test]
fn pending_updates_are_grouped_by_source_and_missing_lists_are_named() {
    let update = |name: &str, source: Option<&str>, kept_back: Option<&str>| AvailableUpdate {
        name: name.into(),
        to: "2".into(),
        security: source == Some("openssl"),
        source: source.map(|source| NamedVersion::new(source, "2")),
        kept_back: kept_back.map(str::to_owned),
        ..AvailableUpdate::default()
    };
    let lists = [
        (
            "a",
            vec![
                update("libssl3", Some("openssl"), None),
                update("openssl", Some("openssl"), None),
            ],
        ),
        (
            "b",
            vec![
                update("libssl3", Some("openssl"), Some("held")),
                update("nginx-core", None, Some("quarantined")),
            ],
        ),
        ("lost", Vec::new()),
    ];
    let lists = lists.map(|(name, list)| (name, serde_json::to_string(&list).unwrap()));
    let mut fleet = Fleet::default();
    for (name, list) in &lists {
        add_machine(&mut fleet, name, |report| {
            report.documents.pending = Some(DocumentId::of(list));
        });
    }
    add_machine(&mut fleet, "old", |_| {});
    fleet.quarantine.entries.push(nginx_entry());
    let mut backlog = Backlog::new(&fleet, &Vec::from_iter(&fleet.machines));
    for (_, list) in &lists[..2] {
        backlog.add(DocumentId::of(list), list);
    }
    let (sources, unknown) = backlog.finish();
    let rows: Vec<_> = sources
        .iter()
        .map(|one| format!("{} {} {:?}", one.named, one.can_be_ordered(), one.machines))
        .collect();
    let expected = [
        r#"openssl 2 true {None: [("a", "a")], KeptBack("held"): [("b", "b")]}"#,
        r#"nginx 2 false {KeptBack("quarantined"): [("b", "b")]}"#,
    ];
    assert_eq!(rows, expected);
    assert_eq!(unknown, [("lost", "lost"), ("old", "old")]);
}

fn at(day_and_time: &str) -> Timestamp {
    format!("2026-12-{day_and_time}:00Z").parse().unwrap()
}

#[test]
fn times_are_named_as_one_says_them() {
    for (now, time, expected) in [
        ("07T08:00", "08T03:00", "tonight 03:00"),
        ("07T08:00", "07T22:00", "tonight 22:00"),
        ("07T01:00", "07T03:00", "tonight 03:00"),
        ("07T04:00", "08T03:00", "Tue 03:00"),
        ("07T08:00", "07T03:00", "today 03:00"),
        ("07T08:00", "06T03:04", "Sun 03:04"),
        ("07T08:00", "14T03:00", "Mon 14 Dec 03:00"),
    ] {
        assert_eq!(name_time(at(time), at(now), &TimeZone::UTC), expected);
    }
}

#[test]
fn the_next_window_is_that_of_the_pending_work() {
    let period = |from, to| (at(from).as_second(), at(to).as_second());
    let windows = vec![period("08T03:00", "08T05:00"), period("09T03:00", "09T05:00")];
    let mut report = NodeUpdateStatus {
        next_opening: Some(at("08T03:20")),
        schedule: Some(NearbySchedule { windows, freezes: Vec::new() }),
        ..NodeUpdateStatus::default()
    };
    let name = |report: &_, now| name_next_window(report, at(now), &TimeZone::UTC);
    assert_eq!(name(&report, "07T08:00"), "tonight 03:00–05:00");
    assert_eq!(name(&report, "08T03:30"), "now, until 05:00");
    let openings = vec![period("13T03:00", "13T04:45")];
    report.pending_work = Some(PendingMaintenance { openings, ..PendingMaintenance::default() });
    assert_eq!(name(&report, "08T03:30"), "Sun 03:00");
    let openings = vec![ALWAYS_OPEN_WINDOW];
    report.pending_work = Some(PendingMaintenance { openings, ..PendingMaintenance::default() });
    assert_eq!(name(&report, "07T08:00"), "tonight 03:00–05:00");
    assert_eq!(name(&NodeUpdateStatus::default(), "07T08:00"), "never");
}
