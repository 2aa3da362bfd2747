//! A follower of a canary, with an archive that keeps only the newest version.

use lockkeeper::{
    config::settings::{Packages, Settings, WithoutWayBack},
    core::packages::{canary::Ripe, choice::Origins, plan::Plan},
    dbus::executor::ApplyReport,
    executor::{
        Rules,
        packages::{check::check, stage::stage},
    },
};

use crate::{
    apply,
    archive::{Archive, Package, run},
    changes,
    system::System,
};

/// The plan when these versions of `app` have passed their soak.
async fn plan(system: &System, versions: &[&str]) -> Option<Plan> {
    let Settings { packages, containers, download, .. } = Settings::default();
    let rules = Rules {
        packages: Packages { origins: Origins::All, ..packages },
        follow: Some("canary".to_owned()),
        choice: "of the test".to_owned(),
        containers,
        channel: None,
        download,
    };
    let versions = versions.iter().map(ToString::to_string).collect();
    let ripe = Ripe { allowed: [("app:all".to_owned(), versions)].into(), ..Ripe::default() };
    check(&system.layout, &rules, Some(ripe), None).await.unwrap().plan
}

#[tokio::test]
async fn a_staged_version_outlives_its_archive_unless_it_is_withdrawn_held_or_superseded() {
    let archive = Archive::with(&[Package::new("app", "1.0")]);
    let system = System::with(&archive, &["app"]);
    archive.publish(&[Package::new("app", "4.0")]);
    let staged = plan(&system, &["4.0"]).await.unwrap();
    stage(&system.layout, &staged.id, WithoutWayBack::Allow).await.unwrap();

    archive.withdraw("app");
    archive.publish(&[Package::new("app", "4.1")]);
    assert_eq!(plan(&system, &["4.0"]).await.as_ref(), Some(&staged));
    assert_eq!(plan(&system, &[]).await, None, "the canary has rolled it back");
    assert_eq!(changes(&plan(&system, &["4.0", "4.1"]).await.unwrap()), ["app 1.0 4.1"]);
    run(system.program("apt-mark").args(["hold", "app"]));
    assert_eq!(plan(&system, &["4.0"]).await, None, "it is on hold");
    run(system.program("apt-mark").args(["unhold", "app"]));

    // The agent stages a plan again after a check that did not offer it.
    assert_eq!(plan(&system, &["4.0"]).await.as_ref(), Some(&staged));
    stage(&system.layout, &staged.id, WithoutWayBack::Allow).await.unwrap();
    assert_eq!(apply(&system, &staged.id).await, ApplyReport::Applied);
    assert_eq!(plan(&system, &["4.0"]).await, None, "it is installed");
}
