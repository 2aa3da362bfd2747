//! Tests `packages.min_age`, and checks for named packages, with an archive that keeps only the newest
//! versions.

use std::{fs, time::Duration};

use lockkeeper_api::executor::{InstallReport, UpdateCheckReport};
use lockkeeper_config::settings::{NoRollbackPolicy, PackageSettings, Settings};
use lockkeeper_core::packages::{origin::AllowedOrigins, plan::Plan};
use lockkeeper_executor::{
    UpdateSettings,
    packages::{check::check_for_package_updates, stage::stage_plan_packages},
};
use lockkeeper_packages::PackageError;

use super::{
    apply,
    archive::{Archive, Package, run},
    system::System,
    version_changes,
};

const DAY: Duration = Duration::from_hours(24);

async fn check(system: &System, only: &[&str]) -> Result<UpdateCheckReport, PackageError> {
    let Settings { packages, containers, download, .. } = Settings::default();
    let min_age = 3 * DAY;
    let rules = UpdateSettings {
        security_limit: std::time::Duration::ZERO,
        defers_reboots: false,
        packages: PackageSettings { origins: AllowedOrigins::All, min_age, ..packages },
        only: only.iter().map(|name| (*name).to_owned()).collect(),
        canary_group: None,
        selection_fingerprint: "of the test".to_owned(),
        containers,
        channel: None,
        download,
    };
    check_for_package_updates(&system.layout, &rules, None, None).await
}

async fn install(system: &System, plan: Option<Plan>, expected: &[&str]) {
    let plan = plan.unwrap();
    assert_eq!(version_changes(&plan), expected);
    stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    assert_eq!(apply(system, &plan.id).await, InstallReport::Applied);
}

/// Moves the time at which each version was first found two days back.
fn let_two_days_pass(system: &System) {
    let file = system.layout.version_ages_file();
    let mut ages: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    for versions in ages["versions"].as_object_mut().unwrap().values_mut() {
        for seen in versions.as_object_mut().unwrap().values_mut() {
            let at: jiff::Timestamp = seen["at"].as_str().unwrap().parse().unwrap();
            seen["at"] = (at - 2 * DAY).to_string().into();
        }
    }
    fs::write(file, ages.to_string()).unwrap();
}

#[tokio::test]
async fn a_stream_of_newer_versions_does_not_starve_a_minimum_age() {
    let archive = Archive::with(&[Package::new("app", "1")]);
    let system = System::with(&archive, &["app"]);
    for version in ["2", "3", "4"] {
        archive.delete_package("app");
        archive.publish(&[Package::new("app", version)]);
        let report = check(&system, &[]).await.unwrap();
        if version == "4" {
            install(&system, report.plan, &["app 1 2"]).await;
        } else {
            let kept = &report.kept_back[0];
            assert_eq!((kept.version.as_str(), kept.why.code.as_str()), (version, "age"));
            assert_eq!(report.plan, None);
        }
        let_two_days_pass(&system);
    }
    install(&system, check(&system, &[]).await.unwrap().plan, &["app 2 3"]).await;
}

#[tokio::test]
async fn a_security_update_has_its_own_minimum_age() {
    let archive = Archive::with(&[Package::new("app", "1")]);
    let system = System::with(&archive, &["app"]);
    system.write("etc/os-release", "ID=debian\nVERSION_ID=12\nVERSION_CODENAME=bookworm\n");
    let fields = [
        ("Origin", "Debian"),
        ("Label", "Debian-Security"),
        ("Suite", "stable"),
        ("Codename", "bookworm-security"),
    ];
    let security = Archive::with_release_fields(&fields, &[Package::new("app", "1.1")]);
    system.add_source("security", &security);
    archive.publish(&[Package::new("app", "2")]);
    let report = check(&system, &[]).await.unwrap();
    assert!(report.plan.is_some(), "{:?}", report.kept_back);
    install(&system, report.plan, &["app 1 1.1"]).await;
}

#[tokio::test]
async fn named_packages_bring_only_their_source_and_dependencies_and_obey_holds() {
    let packages = |version: &str| {
        [
            Package::new("ssl", version).field("Depends", &format!("base (>= {version})")),
            Package::new("libssl", version).field("Source", "ssl"),
            Package::new("base", version),
            Package::new("other", version),
        ]
    };
    let archive = Archive::with(&packages("1"));
    let system = System::with(&archive, &["ssl", "libssl", "base", "other"]);
    archive.publish(&packages("2"));

    run(system.command("apt-mark").args(["hold", "libssl"]));
    let refusal = check(&system, &["ssl"]).await.unwrap_err().to_string();
    assert!(refusal.contains("libssl 2 is kept back"), "{refusal}");
    run(system.command("apt-mark").args(["unhold", "libssl"]));

    let report = check(&system, &["ssl"]).await.unwrap();
    assert_eq!(report.kept_back.iter().map(|kept| &*kept.name).collect::<Vec<_>>(), ["other"]);
    install(&system, report.plan, &["base 1 2", "libssl 1 2", "ssl 1 2"]).await;
    assert_eq!(check(&system, &["ssl"]).await.unwrap().plan, None);
    system.apt(&["remove", "--yes", "ssl"]);
    for (name, is_absent) in [("ssl", false), ("mistyped", true)] {
        assert_eq!(check(&system, &[name]).await.unwrap().none_installed, is_absent);
    }
}
