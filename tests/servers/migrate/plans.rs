//! Table-driven tests of the migration plan for locksmith and airlock semaphores.

use std::collections::BTreeMap;

use jiff::Timestamp;
use lockkeeper_core::lock::semaphore::{GroupHalt, GroupSemaphore, LockGroupView, LockSlotHolder};
use lockkeeper_migrate::{
    ForeignLockProgram, LockGroupBeforeImport, LockImportGroupOutcome, plan_lock_import,
};
use support::claims;

const DEFAULT_SEMAPHORE_KEY: &str = "/coreos.com/updateengine/rebootlock/semaphore";

fn holder(node: &str) -> LockSlotHolder {
    LockSlotHolder { name: node.to_owned(), nonce: "n".to_owned(), ..claims::holder(node) }
}

fn existing_group(max: u32, holders: &[&str], max_set: bool) -> LockGroupBeforeImport {
    let holders = holders.iter().map(|node| holder(node)).collect();
    let slots = GroupSemaphore { max, holders, ..GroupSemaphore::default() };
    LockGroupBeforeImport {
        exists: true,
        view: LockGroupView { slots, ..LockGroupView::default() },
        max_set_manually: max_set,
    }
}

fn halted_group() -> LockGroupBeforeImport {
    let mut existing = existing_group(1, &[], false);
    let since = Timestamp::UNIX_EPOCH;
    let (reason, by) = ("bad release".into(), "web-1".into());
    existing.view.slots.halt =
        Some(GroupHalt { reason, by, since, release: None, expires: None, node: None });
    existing
}

/// Plans the migration of one group. Returns whether the plan refuses the group, and the plan as
/// text.
fn plan_group(
    source: ForeignLockProgram,
    key: &str,
    value: &str,
    existing: LockGroupBeforeImport,
) -> (bool, String) {
    let values = BTreeMap::from([(key.to_owned(), value.to_owned())]);
    let found = source.parse_semaphores(&values, |id| (id == "M").then(|| "ours".to_owned()));
    let group = found.keys().next().unwrap().clone();
    let plan = plan_lock_import(source, &found, &BTreeMap::from([(group, existing)]));
    (plan.is_incomplete(), plan.to_string())
}

#[test]
fn invalid_semaphore_values_are_refused() {
    for (value, why) in [
        ("", "not a valid locksmith semaphore"),
        ("[]", "not a valid locksmith semaphore"),
        (r#"{"total_slots":1,"holders":[]}"#, "not a valid locksmith semaphore"),
        (r#"{"semaphore":0,"max":0,"holders":null}"#, "max is not a valid number of slots"),
        (r#"{"semaphore":-2,"max":-2,"holders":[]}"#, "max is not a valid number of slots"),
        (r#"{"semaphore":0,"max":99999999999,"holders":[]}"#, "max is not a valid number of slots"),
        (r#"{"semaphore":-1,"max":1,"holders":["a","b"]}"#, "2 machines hold a slot, but max is 1"),
        (r#"{"semaphore":1,"max":1,"holders":["a"]}"#, "do not add up"),
        (r#"{"semaphore":0,"max":1,"holders":[]}"#, "do not add up"),
        (r#"{"semaphore":0,"max":1,"holders":[""]}"#, "is not a valid node id"),
        (r#"{"semaphore":0,"max":1,"holders":["a b"]}"#, "is not a valid node id"),
        (r#"{"semaphore":0,"max":2,"holders":["a","a"]}"#, "a holds two slots"),
        (r#"{"semaphore":0,"max":2,"holders":["M","ours"]}"#, "ours holds two slots"),
    ] {
        let (refused, text) = plan_group(
            ForeignLockProgram::Locksmith,
            DEFAULT_SEMAPHORE_KEY,
            value,
            LockGroupBeforeImport::default(),
        );
        assert!(refused && text.contains(why), "{value}: {text}");
        assert!(text.contains("nothing is changed"), "{text}");
    }
}

#[test]
fn keys_that_map_to_no_valid_group_are_refused() {
    let locksmith = "/coreos.com/updateengine/rebootlock/";
    for (source, key, why) in [
        (
            ForeignLockProgram::Locksmith,
            format!("{locksmith}groups/a_b/semaphore"),
            "not a valid group name in lockkeeper",
        ),
        (
            ForeignLockProgram::Locksmith,
            format!("{locksmith}groups/a%2Fb/semaphore"),
            "not a valid group name in lockkeeper",
        ),
        (ForeignLockProgram::Locksmith, format!("{locksmith}holders/a"), "not a semaphore key"),
        (
            ForeignLockProgram::Locksmith,
            format!("{locksmith}groups/etcd-members/semaphore"),
            "reserved by lockkeeper",
        ),
        (
            ForeignLockProgram::Airlock,
            "com.coreos.airlock/groups/a/v2/semaphore".to_owned(),
            "not a semaphore key",
        ),
        (
            ForeignLockProgram::Airlock,
            "com.coreos.airlock/groups//v1/semaphore".to_owned(),
            "not a semaphore key",
        ),
    ] {
        let value = r#"{"semaphore":1,"max":1,"holders":[]}"#;
        let (refused, text) = plan_group(source, &key, value, LockGroupBeforeImport::default());
        assert!(refused && text.contains(why), "{key}: {text}");
    }
}

#[test]
fn the_plan_depends_on_the_existing_group() {
    let two = r#"{"semaphore":1,"max":3,"holders":["M","b"]}"#;
    for (existing, refused, expected) in [
        (
            LockGroupBeforeImport::default(),
            false,
            "default (new):\n  max 1 -> 3\n  lock ours (machine M)\n  lock b\n",
        ),
        (
            existing_group(1, &[], false),
            false,
            "default:\n  max 1 -> 3\n  lock ours (machine M)\n  lock b\n",
        ),
        (existing_group(3, &["x"], true), false, "default:\n  lock ours (machine M)\n  lock b\n"),
        (
            existing_group(3, &["ours"], true),
            false,
            "default:\n  lock b\n  has a slot already: ours (machine M)\n",
        ),
        (existing_group(1, &[], true), true, "was set to 1 in lockkeeper"),
        (
            existing_group(2, &[], false),
            true,
            "was set to 2 in lockkeeper: make them equal (`rebootctl set-max 3",
        ),
        (existing_group(3, &["x", "y"], true), true, "4 machines would hold a slot, including"),
        (halted_group(), true, "halted here by web-1: bad release"),
    ] {
        let (was_refused, text) =
            plan_group(ForeignLockProgram::Locksmith, DEFAULT_SEMAPHORE_KEY, two, existing);
        assert_eq!(was_refused, refused, "{text}");
        assert!(if refused { text.contains(expected) } else { text == expected }, "{text}");
    }
}

#[test]
fn two_semaphores_for_one_group_are_refused() {
    let named = "/coreos.com/updateengine/rebootlock/groups/default/semaphore";
    let value = r#"{"semaphore":1,"max":1,"holders":null}"#.to_owned();
    let values = BTreeMap::from([
        (DEFAULT_SEMAPHORE_KEY.to_owned(), value.clone()),
        (named.to_owned(), value),
    ]);
    let found = ForeignLockProgram::Locksmith.parse_semaphores(&values, |_| None);
    let plan = plan_lock_import(ForeignLockProgram::Locksmith, &found, &BTreeMap::new());
    let LockImportGroupOutcome::Refused(why) = &plan.groups["default"] else { panic!("{plan}") };
    assert_eq!(why, "two semaphores would become the group \"default\"");
}

#[test]
fn slots_that_fit_are_taken_before_max_is_raised() {
    let value = r#"{"total_slots":3,"holders":["a","b"]}"#.to_owned();
    let key = "com.coreos.airlock/groups/default/v1/semaphore".to_owned();
    let found =
        ForeignLockProgram::Airlock.parse_semaphores(&BTreeMap::from([(key, value)]), |_| None);
    let none = plan_lock_import(ForeignLockProgram::Airlock, &found, &BTreeMap::new());
    let LockImportGroupOutcome::Go(changes) = &none.groups["default"] else { panic!("{none}") };
    assert_eq!((changes.take.len(), changes.locks_before_max_change), (2, 1));
}
