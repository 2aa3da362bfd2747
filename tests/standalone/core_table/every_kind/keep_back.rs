//! The rules that decide what is installed.

use std::time::Duration;

use jiff::SignedDuration;
use lockkeeper_core::{
    change::{Change, ChangeItem, ChangeKind, offer::Offer},
    packages::{
        kept_back::KeepBackCode,
        origin::{AllowedOrigins, LinuxDistribution},
        version::NamedVersion,
    },
};
use lockkeeper_selection::{
    CandidatePackage, PackageSelectionRules,
    age::{MinimumAge, VersionAges},
    canary::{CanarySoakTracker, CanaryVerifiedVersions},
    data_steps::DataPackages,
    faulty::FaultyVersions,
    rules::ChangeRules,
};
use support::builders::{NIGHT, wall};

use super::{change, quarantine_of};

/// Asks `rules` about Redis 8, in the way in which the executor does for this kind.
fn keep_back_code(kind: ChangeKind, rules: &ChangeRules) -> Option<KeepBackCode> {
    if kind == ChangeKind::Packages {
        let mut all =
            PackageSelectionRules::new(&AllowedOrigins::All, LinuxDistribution::default()).unwrap();
        all.common = rules.clone();
        all.common.data_steps.installed = vec![NamedVersion::new("redis", "7.0")];
        all.common.data_steps.admitted = lockkeeper_selection::data_steps::AdmittedSteps::All;
        let candidate = CandidatePackage {
            name: "redis",
            arch: "all",
            version: "8.0",
            is_new: false,
            releases: &[],
        };
        return all.keep_back_reason(candidate).map(|why| why.code);
    }
    let mut offer = Offer::from(change(kind, 8));
    let name = if kind == ChangeKind::Snap { "redis" } else { "REDIS_VERSION" };
    offer.items[0].contents =
        ["7.0.15", "8.0.2"].map(|version| vec![NamedVersion::new(name, version)]);
    let admission = rules.admit(offer);
    assert_eq!(admission.ready.is_some(), admission.kept_back.is_empty());
    admission.kept_back.first().map(|(_, why)| why.code.clone())
}

/// Has been offered each of `changes` in turn, `hours` ago.
fn aged(changes: &[&Change], hours: i64) -> ChangeRules {
    let (mut ages, day) = (VersionAges::default(), Duration::from_hours(24));
    for change in changes {
        ages.note_offered(change.items.iter(), false, wall(NIGHT));
    }
    let min_age = Some(ages.rule(
        MinimumAge { normal: day, security: day },
        wall(NIGHT) + SignedDuration::from_hours(hours),
    ));
    ChangeRules { min_age, ..ChangeRules::default() }
}

/// Follows a canary that has run each of `changes` in turn.
fn following(changes: &[Change]) -> ChangeRules {
    let (mut canary, mut tracker) =
        (CanaryVerifiedVersions::new("canary-1"), CanarySoakTracker::new("canary"));
    for change in changes {
        let (packages, others): (Vec<_>, Vec<_>) =
            change.items.iter().partition(|item| item.arch.is_some());
        let packages =
            packages.iter().map(|item| (item.key(&item.new), item.new.clone())).collect();
        canary.update(
            (packages, Some(others.iter().map(|item| item.version()).collect())),
            true,
            |a, b| a > b,
        );
    }
    tracker.observe_canary_versions([&canary], wall(NIGHT));
    ChangeRules {
        canary: Some(("canary".to_owned(), tracker.soaked_versions(Duration::ZERO, wall(NIGHT)))),
        ..ChangeRules::default()
    }
}

fn with_data_steps(own: &str) -> ChangeRules {
    let shipped = include_str!("../../../../units/usr/share/lockkeeper/data-packages.toml");
    let mut rules = ChangeRules::default();
    rules.data_steps.known =
        DataPackages::default().with_file(shipped).unwrap().with_file(own).unwrap();
    rules
}

#[test]
fn the_same_rules_keep_every_kind_back() {
    use KeepBackCode::{Age, Canary, ConvertsData, Quarantined, RolledBack};
    for kind in ChangeKind::ALL {
        let [old, new, newer] = [7, 8, 9].map(|version| change(kind, version));
        let denying = |change| ChangeRules {
            faulty: FaultyVersions::default().with_rollback(change, wall(NIGHT)),
            ..ChangeRules::default()
        };
        let quarantining =
            |change| ChangeRules { quarantine: quarantine_of(change), ..ChangeRules::default() };
        for (case, rules, expected) in [
            ("no rule", ChangeRules::default(), None),
            ("too young", aged(&[&new], 23), Some(Age)),
            ("old enough", aged(&[&new], 24), None),
            ("withdrawn, and offered again", aged(&[&new, &newer], 24), Some(Age)),
            ("not on the canary", following(std::slice::from_ref(&old)), Some(Canary)),
            ("on the canary", following(&[old.clone(), new.clone()]), None),
            ("rolled back on the canary", following(&[new.clone(), old.clone()]), Some(Canary)),
            ("quarantined", quarantining(&new), Some(Quarantined)),
            ("another is quarantined", quarantining(&newer), None),
            // A system image replaces no version, and is denied as a whole.
            ("rolled back", denying(&new), (kind != ChangeKind::SystemImage).then_some(RolledBack)),
            ("another was rolled back", denying(&newer), None),
            ("a data step", with_data_steps(""), Some(ConvertsData)),
            ("an approved data step", with_data_steps("redis.approved = true"), None),
        ] {
            assert_eq!(keep_back_code(kind, &rules), expected, "{kind:?}: {case}");
        }
    }
}

#[test]
fn a_project_takes_its_ordinary_images_together_and_then_each_data_step_alone() {
    let mut offer = Offer::from(change(ChangeKind::ContainerImages, 8));
    let url = "https://example.org/redis/archive/8.0.2.tar.gz";
    offer.items[0].contents = [("REDIS_VERSION", "7.4.1"), ("REDIS_DOWNLOAD_URL", url)]
        .map(|(name, value)| vec![NamedVersion::new(name, value)]);
    let others = ["app:1", "worker:1"].map(|name| ChangeItem::new(name, "1", "2"));
    let others = Change::new(offer.kind, offer.name.clone(), others.into(), None);
    offer.items.extend(Offer::from(others.clone()).items);
    let mut rules = with_data_steps("");
    let first = rules.admit(offer.clone());
    assert_eq!((first.ready.as_ref(), &*first.waiting[0].to), (Some(&others), "8.0.2"));

    rules.data_steps.approved.extend(first.waiting[0].approval.clone());
    assert_eq!(rules.admit(offer.clone()).kept_back[0].1.code, KeepBackCode::NotRequested);
    let elsewhere = rules.admit(Offer { name: "Compose project blog".to_owned(), ..offer.clone() });
    assert_eq!(elsewhere.waiting.len(), 1, "each project needs its own approval");

    rules
        .installed
        .entry(offer.name.clone())
        .or_default()
        .insert("app:1".to_owned(), "2".to_owned());
    let second = rules.admit(offer);
    assert!(
        second.kept_back.iter().map(|(item, _)| item).eq(&others.items) && second.undone.is_some()
    );
    assert!(second.ready.unwrap().converts.unwrap().contains("from 7.4.1 to 8.0.2"));
}

#[test]
fn only_the_row_of_a_container_image_names_its_project() {
    for kind in ChangeKind::ALL {
        let new = change(kind, 8);
        let admission = aged(&[&new], 0).admit(Offer::from(new.clone()));
        let (item, why) = &admission.kept_back[0];

        let row = item.kept_back(&admission.name, why).unwrap();

        let start = if kind == ChangeKind::ContainerImages { "Compose project shop: " } else { "" };
        assert_eq!(row.why.text.to_string(), format!("{start}{}", why.text), "{kind:?}");
        assert_eq!(new.kept_back(why), [row], "{kind:?}");
    }
}
