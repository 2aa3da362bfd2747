//! Tests a node that follows a canary when the archive keeps only the newest version of each
//! package.

use lockkeeper_api::executor::InstallReport;
use lockkeeper_config::settings::{NoRollbackPolicy, PackageSettings, Settings};
use lockkeeper_core::packages::{origin::AllowedOrigins, plan::Plan};
use lockkeeper_executor::{
    UpdateSettings,
    packages::{check::check_for_package_updates, stage::stage_plan_packages},
};
use lockkeeper_selection::canary::SoakedVersions;

use super::{
    apply,
    archive::{Archive, Package, run},
    file_names,
    system::System,
    version_changes,
};

/// Returns the follower's plan when `versions` of `app` have finished soaking.
async fn follower_plan(system: &System, versions: &[&str]) -> Option<Plan> {
    follower_plan_with(system, AllowedOrigins::All, versions, &[]).await
}

/// Returns the follower's plan when `versions` of `app` have finished soaking, and the versions in
/// `soaking` are verified but still soaking.
async fn follower_plan_with(
    system: &System,
    origins: AllowedOrigins,
    versions: &[&str],
    soaking: &[&str],
) -> Option<Plan> {
    let Settings { packages, containers, download, .. } = Settings::default();
    let rules = UpdateSettings {
        security_limit: std::time::Duration::ZERO,
        defers_reboots: false,
        packages: PackageSettings { origins, ..packages },
        only: Vec::new(),
        canary_group: Some("canary".to_owned()),
        selection_fingerprint: "of the test".to_owned(),
        containers,
        channel: None,
        download,
    };
    let versions = versions.iter().map(ToString::to_string).collect();
    let soaking =
        soaking.iter().map(|version| (version.to_string(), jiff::Timestamp::MAX)).collect();
    let soaked = SoakedVersions {
        allowed: [("app:all".to_owned(), versions)].into(),
        soaking_until: [("app:all".to_owned(), soaking)].into(),
        halted: None,
    };
    check_for_package_updates(&system.layout, &rules, Some(soaked), None).await.unwrap().plan
}

#[tokio::test]
async fn a_staged_version_that_the_archive_drops_stays_unless_withdrawn_held_or_superseded() {
    let archive = Archive::with(&[Package::new("app", "1.0")]);
    let system = System::with(&archive, &["app"]);
    archive.publish(&[Package::new("app", "4.0")]);
    let staged = follower_plan(&system, &["4.0"]).await.unwrap();
    stage_plan_packages(&system.layout, &staged.id, NoRollbackPolicy::Allow).await.unwrap();

    archive.delete_package("app");
    archive.publish(&[Package::new("app", "4.1")]);
    assert_eq!(follower_plan(&system, &["4.0"]).await.as_ref(), Some(&staged));
    assert_eq!(follower_plan(&system, &[]).await, None, "the canary has rolled 4.0 back");
    assert_eq!(
        version_changes(&follower_plan(&system, &["4.0", "4.1"]).await.unwrap()),
        ["app 1.0 4.1"]
    );
    run(system.command("apt-mark").args(["hold", "app"]));
    assert_eq!(follower_plan(&system, &["4.0"]).await, None, "app is on hold");
    run(system.command("apt-mark").args(["unhold", "app"]));

    // The agent stages a plan again after a check that did not offer it.
    assert_eq!(follower_plan(&system, &["4.0"]).await.as_ref(), Some(&staged));
    stage_plan_packages(&system.layout, &staged.id, NoRollbackPolicy::Allow).await.unwrap();
    assert_eq!(apply(&system, &staged.id).await, InstallReport::Applied);
    assert_eq!(follower_plan(&system, &["4.0"]).await, None, "4.0 is already installed");
}

#[tokio::test]
async fn versions_that_the_archive_drops_during_their_soak_are_installed_one_by_one() {
    let release = [("Origin", "Lab"), ("Label", "Lab-Security"), ("Suite", "stable")];
    let archive = Archive::with_release_fields(&release, &[Package::new("app", "1")]);
    let system = System::with(&archive, &["app"]);
    let origins = |pattern: &str| AllowedOrigins::Patterns(vec![pattern.to_owned()]);
    let replace = |version| {
        archive.delete_package("app");
        archive.publish(&[Package::new("app", version)]);
    };
    let all = ["2", "3", "4", "5"];
    for newest in 0..3 {
        replace(all[newest]);
        assert_eq!(follower_plan_with(&system, origins("o=Lab"), &[], &all[..=newest]).await, None);
    }
    replace("5");

    for soaked_count in 1..=2 {
        let plan = follower_plan_with(
            &system,
            origins("o=Lab"),
            &all[..soaked_count],
            &all[soaked_count..],
        )
        .await
        .unwrap();
        assert_eq!(version_changes(&plan), [format!("app {soaked_count} {}", soaked_count + 1)]);
        assert!(plan.packages[0].origin.starts_with("Lab-Security"), "{plan:?}");
        stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Refuse).await.unwrap();
        assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    }

    // The canary has rolled version 5 back, and 2 and 3 are installed: only the copy of 4 stays.
    assert_eq!(follower_plan_with(&system, origins("o=Lab"), &all[..2], &["4"]).await, None);
    assert_eq!(file_names(&system.layout.soaking_packages_dir()).len(), 1);
    // A saved copy of a soaking version does not bypass a later change of `packages.origins`.
    assert_eq!(follower_plan_with(&system, origins("o=Other"), &all[..3], &[]).await, None);
    assert_eq!(file_names(&system.layout.soaking_packages_dir()).len(), 0);
}
