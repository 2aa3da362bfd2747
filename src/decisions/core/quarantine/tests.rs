use jiff::Timestamp;
use proptest::prelude::*;

use super::{
    Quarantine, QuarantineEntry,
    change::{MAX_ENTRIES, MAX_VERSIONS_IN_ENTRY, QuarantineRefusal},
    *,
};
use crate::{
    change::Change,
    packages::{
        plan::{PackageChange, Plan, testing::sample_package_change},
        version::{InstalledPackage, NamedVersion},
    },
};

const AT: Timestamp = Timestamp::UNIX_EPOCH;

fn nginx_plan(version: &str) -> Plan {
    let package = |name| PackageChange {
        source: Some(NamedVersion::new("nginx", version)),
        origin: "Debian-Security:12/stable-security".to_owned(),
        ..sample_package_change(name, "all", Some("1"), version)
    };
    Plan::new(vec![package("nginx"), package("nginx-common")]).unwrap()
}

fn entry(versions: &[(&str, &str)]) -> QuarantineEntry {
    let versions = versions.iter().map(|(name, version)| NamedVersion::new(name, version));
    QuarantineEntry::new(versions, Some(&nginx_plan("2")), ("web-1", "it does not start"), AT)
}

fn add(to: &Quarantine, entry: QuarantineEntry) -> Result<Quarantine, QuarantineRefusal> {
    to.with_change(&QuarantineChange::Add(entry))
}

fn with(versions: &[(&str, &str)]) -> Quarantine {
    add(&Quarantine::default(), entry(versions)).unwrap()
}

fn lift(from: &Quarantine, name: &str) -> Quarantine {
    from.with_change(&QuarantineChange::Lift(Lift::new(name, ("alice", ""), AT))).unwrap()
}

#[test]
fn entry_covers_one_version_of_all_packages_of_a_source() {
    let digest = "ab".repeat(32);
    let quarantine = with(&[("nginx", "2"), ("shop:1", &digest)]);
    for (name, version, expected) in [
        ("nginx", "2", true),
        ("nginx-common", "2", true),
        ("nginx", "3", false),
        ("redis", "2", false),
        ("registry.example/shop:latest", &*format!("sha256:{digest}"), true),
        ("shop:1", &*"cd".repeat(32), false),
    ] {
        let found = quarantine.keep_back_reason(&NamedVersion::new(name, version));
        assert_eq!(found.is_some(), expected, "{name} {version}");
    }
    let only_a_module = PackageChange {
        source: Some(NamedVersion::new("nginx", "2")),
        ..sample_package_change("libnginx-mod-mail", "all", Some("1"), "2")
    };
    assert!(quarantine.refusal(&Change::from(&Plan::new(vec![only_a_module]).unwrap())).is_some());
    assert_eq!(quarantine.refusal(&Change::from(&nginx_plan("3"))), None);
}

#[test]
fn description_names_the_machine_the_reason_and_the_security_fixes() {
    let mut entry = entry(&[("nginx", "2")]);
    entry
        .note_cves(|name| (name == "nginx").then(|| "CVE-2026-1".to_owned()).into_iter().collect());
    assert_eq!(
        entry.describe(),
        "nginx 2, quarantined by web-1: it does not start; this holds back security fixes in nginx (CVE-2026-1)"
    );
}

#[test]
fn lifting_takes_only_what_is_named() {
    let quarantine = with(&[("nginx", "2"), ("redis", "7")]);
    let id = &*quarantine.entries[0].id;
    for (name, left) in [
        ("nginx", "redis 7"),
        ("nginx-common", "redis 7"),
        ("redis=7", "nginx 2"),
        ("redis=8", "nginx 2, redis 7"),
        (id, ""),
        (&id[..2], "nginx 2, redis 7"),
        ("", "nginx 2, redis 7"),
    ] {
        let entries = lift(&quarantine, name).entries;
        assert_eq!(
            entries.iter().map(QuarantineEntry::summary).collect::<String>(),
            left,
            "{name}"
        );
    }
}

#[test]
fn repeated_write_adds_nothing_and_does_not_undo_a_lift() {
    let quarantine = with(&[("nginx", "2")]);
    let same = quarantine.entries[0].clone();
    assert_eq!(add(&quarantine, same.clone()).unwrap(), quarantine);
    assert_eq!(add(&lift(&quarantine, "nginx"), same).unwrap().entries, []);
}

#[test]
fn entries_beyond_the_limits_are_refused() {
    let many = |count: usize, name: &str| {
        let versions = (0..count).map(|n| NamedVersion::new(&format!("{name}{n}"), "1"));
        QuarantineEntry::new(versions, None, ("alice", ""), AT)
    };
    let fill = |versions| {
        (0..=MAX_ENTRIES).try_fold(Quarantine::default(), |quarantine, n| {
            add(&quarantine, many(versions, &format!("p{n}-"))).map_err(|why| (n, why))
        })
    };
    assert_eq!(fill(1), Err((MAX_ENTRIES, QuarantineRefusal::Full)));
    assert!(matches!(fill(MAX_VERSIONS_IN_ENTRY), Err((..10, QuarantineRefusal::Full))));
    let invalid = |name: &str| QuarantineRefusal::InvalidName(name.to_owned());
    for (entry, expected) in [
        (many(0, "p"), QuarantineRefusal::VersionCount),
        (many(MAX_VERSIONS_IN_ENTRY + 1, "p"), QuarantineRefusal::VersionCount),
        (
            QuarantineEntry { reason: "x".repeat(501).into(), ..many(1, "p") },
            QuarantineRefusal::LongText,
        ),
        (entry(&[("--all", "1")]), invalid("--all")),
        (entry(&[("nginx", "1; reboot")]), invalid("1; reboot")),
    ] {
        assert_eq!(add(&Quarantine::default(), entry), Err(expected));
    }
}

#[test]
fn entry_is_superseded_by_a_newer_version_or_if_its_package_is_not_installed() {
    let installed = |name, version| {
        let binary = NamedVersion::new(name, version);
        [InstalledPackage { source: binary.clone(), binary }]
    };
    for (entry, packages, expected) in [
        (("nginx", "2"), installed("nginx", "1"), false),
        (("nginx", "2"), installed("nginx", "2"), false),
        (("nginx", "2"), installed("nginx", "3"), true),
        (("nginx", "2"), installed("redis", "7"), true),
        // No update has shown that this is the name of a package.
        (("ngnix", "2"), installed("redis", "7"), false),
    ] {
        let ended = with(&[entry]).superseded_entries(&packages, |version, bad| version > bad);
        assert_eq!(!ended.is_empty(), expected, "{entry:?} with {packages:?}");
    }
}

proptest! {
    #[test]
    fn any_changes_leave_a_quarantine_that_can_be_stored_and_shown(
        changes in prop::collection::vec((any::<bool>(), "[a-c=-]{0,3}", "\\PC{0,150}|[\n\u{1b}a]{9}"), 0..120),
    ) {
        let mut quarantine = Quarantine::default();
        for (second, (is_lift, name, reason)) in (0..).zip(&changes) {
            let (by, at) = (("alice", reason.as_str()), Timestamp::from_second(second).unwrap());
            let change = if *is_lift {
                QuarantineChange::Lift(Lift::new(name, by, at))
            } else {
                QuarantineChange::Add(QuarantineEntry::new([NamedVersion::new(name, "1")], None, by, at))
            };
            if let Ok(next) = quarantine.with_change(&change) {
                prop_assert_eq!(next.with_change(&change), Ok(next.clone()));
                quarantine = next;
            }
        }
        let json = serde_json::to_vec(&quarantine).unwrap();
        prop_assert!(json.len() <= MAX_QUARANTINE_BYTES);
        prop_assert!(quarantine.entries.iter().all(|entry| !entry.describe().contains(char::is_control)));
        prop_assert_eq!(serde_json::from_slice::<Quarantine>(&json).unwrap(), quarantine);
    }
}

#[test]
fn one_version_is_one_entry_on_any_number_of_machines() {
    let failure = |node: &str, secs, versions: &[(&str, &str)]| QuarantineEntry {
        id: format!("entry-of-{node}"),
        node: Some(node.to_owned()),
        since: Timestamp::from_second(secs).unwrap(),
        ..entry(versions)
    };
    let (first, second) = (failure("a", 1, &[("redis", "2")]), failure("b", 2, &[("redis", "2")]));
    let once = add(&Quarantine::default(), first).unwrap();
    assert_eq!(add(&once, second).unwrap(), once);

    let wider = add(&once, failure("c", 3, &[("redis", "2"), ("curl", "8")])).unwrap();
    assert_eq!(wider.entries[1].summary(), "curl 8");

    let by_person = add(&wider, entry(&[("redis", "2")])).unwrap();
    let authors = by_person.entries.iter().map(|entry| (entry.node.as_deref(), entry.summary()));
    assert!(
        authors.eq([(Some("c"), "curl 8".to_owned()), (None, "redis 2".to_owned())]),
        "a person's entry takes over"
    );
    assert_eq!(lift(&by_person, "curl=8 redis=2").entries, []);
}

#[test]
fn an_image_is_quarantined_and_lifted_by_any_of_its_spellings() {
    let (id, digest) = ("1".repeat(64), "2".repeat(64));
    let image = |digest| {
        let item = crate::change::ChangeItem {
            new_digest: digest,
            ..crate::change::ChangeItem::new("web:1", "old", &id)
        };
        Change::new(crate::change::ChangeKind::ContainerImages, "shop".to_owned(), vec![item], None)
    };
    let (known, only_by_id) = (image(Some(digest.clone())), image(None));
    let entry = |version| {
        QuarantineEntry::new(
            [NamedVersion::new("web:1", version)],
            None,
            ("web-1", ""),
            jiff::Timestamp::UNIX_EPOCH,
        )
    };
    let of = |entry| Quarantine { entries: vec![entry], ..Quarantine::default() };
    for stored in [&id[..], &id[..12], &digest, &digest[..12]] {
        assert!(of(entry(stored)).refusal(&known).is_some(), "{stored}");
    }
    assert_eq!(of(entry(&digest[..11])).refusal(&known), None);

    let both = of(entry(&digest).with_image_ids([&known]));
    assert!(both.refusal(&only_by_id).is_some());
    assert_eq!(both.entries[0].summary(), "web:1 222222222222");
    for name in ["web:1", "222222222222", "web:1=222222222222"] {
        assert_eq!(both.selected_by(name), both.entries, "{name}");
    }
}
