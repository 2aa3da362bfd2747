//! Tests the detection of machines that share a machine id, and therefore write the same node
//! record.

use lockkeeper_fleet::{
    duplicates::{hosts_sharing_machine_id, with_earlier_record_writers},
    overview::{Fleet, FleetMachine},
    record::{NodeRecord, NodeUpdateStatus, RecordWriterId},
};
use support::builders::{NOON, wall};

/// Returns the stored node record after `writes`, a space-separated list of
/// `NAME/INSTALLATION/BOOT/NUMBER OF ITS LAST CHECK`.
fn record_after_writes(writes: &str) -> NodeRecord {
    let write = |previous: Option<NodeRecord>, write: &str| {
        let parts: Vec<&str> = write.split('/').collect();
        let report = NodeUpdateStatus {
            writer: Some(RecordWriterId { installation: parts[1].into(), boot: parts[2].into() }),
            last_check: Some(wall(NOON + parts[3].parse::<i64>().unwrap())),
            ..NodeUpdateStatus::default()
        };
        let record = NodeRecord {
            name: parts[0].into(),
            report: Some(Box::new(report)),
            ..NodeRecord::default()
        };
        Some(with_earlier_record_writers(&record, previous.as_ref()))
    };
    writes.split(' ').fold(None, write).unwrap()
}

#[test]
fn duplicate_is_distinguished_from_a_reboot_rename_or_reinstallation() {
    for (case, writes, expected) in [
        ("reboots", "a/i/1/0 a/i/2/0 a/i/3/0", ""),
        ("renames", "a/i/1/0 b/i/1/0 c/i/2/0", ""),
        ("a reinstallation", "a/i/1/0 a/j/2/0", ""),
        ("a recognised clone", "a/i/1/0 b/j/2/0", "a b"),
        ("the template writes again", "a/i/1/0 b/j/2/0 a/i/1/1", "a b"),
        ("two clones", "a/i/1/0 b/j/2/0 c/k/3/0", "a b c"),
        ("a perfect copy looks like a reboot", "a/i/1/0 a/i/2/0", ""),
        ("until the template writes again", "a/i/1/0 a/i/2/0 a/i/1/1", "a"),
        ("the clone reboots", "a/i/1/0 b/j/2/0 b/j/3/0", "a b"),
        ("the template is renamed", "a/i/1/0 b/j/2/0 c/i/3/0", "b c"),
        ("two checks without the other", "a/i/1/0 b/j/2/0 b/j/2/1 b/j/2/1 b/j/2/2", "a b"),
        ("three checks without the other", "a/i/1/0 b/j/2/0 b/j/2/1 b/j/2/2 b/j/2/3", ""),
    ] {
        assert_eq!(
            hosts_sharing_machine_id(&record_after_writes(writes)).join(" "),
            expected,
            "{case}"
        );
    }
}

#[test]
fn node_list_and_doctor_report_the_duplicates_and_the_fix() {
    let machine = FleetMachine::new_reporting(record_after_writes("web-1/i/1/0 web\x1b-2/j/2/0"));
    let sentence = machine.status_line();
    assert!(sentence.contains("duplicate machine id") && sentence.contains("web-1"), "{sentence}");
    assert!(sentence.contains("/etc/machine-id") && !sentence.contains('\x1b'), "{sentence}");
    let mut findings = Vec::new();
    let fleet = Fleet { machines: [("id".to_owned(), machine)].into(), ..Fleet::default() };
    lockkeeper_doctor::duplicates::add_duplicate_machine_id_findings(&mut findings, &fleet);
    assert!(lockkeeper_doctor::has_trouble(&findings));
    assert_eq!(findings[0].code, "duplicate-machine-id");
    assert!(findings[0].commands[0].contains("/etc/machine-id"));
}
