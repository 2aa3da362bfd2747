//! Tests releases whose packages the channel keeps, from `rebootctl channel add` to the installation.

use std::{fs, process::Command};

use lockkeeper_channel::names::{package_file_name, spooled_package_path, target_path};
use lockkeeper_core::packages::{origin::AllowedOrigins, plan::Plan};

use super::{
    archive::{Package, run},
    channel_fixture::{ChannelFixture, current_release, host_package_set},
    version_changes,
};

pub fn rebootctl(fixture: &ChannelFixture, arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rebootctl"));
    command.env("DBUS_SYSTEM_BUS_ADDRESS", "unix:path=/nonexistent");
    run(command.arg("channel").args(arguments).current_dir(fixture.dir.path().join("channel")))
}

pub async fn add_and_keep(fixture: &ChannelFixture, release: &str, packages: &[(&str, &str)]) {
    let set = packages.iter().map(|(name, version)| fixture.archive_package(name, version));
    let mut set = serde_json::to_value(host_package_set(set.collect()).await).unwrap();
    for (json, (name, version)) in set["packages"].as_array_mut().unwrap().iter_mut().zip(packages)
    {
        json["url"] =
            format!("file:{}/{name}_{version}_all.deb", fixture.archive.path().display()).into();
    }
    fs::write(fixture.dir.path().join("set.json"), set.to_string()).unwrap();
    rebootctl(
        fixture,
        &["add", release, "--to", "stable", "--set", "../set.json", "--keep-packages"],
    );
}

/// Does the agent's part: puts the plan's packages into the spool.
pub fn download(fixture: &ChannelFixture, plan: &Plan) {
    let spool = fixture.places().spool;
    fs::create_dir_all(spool.join("packages")).unwrap();
    for package in &plan.packages {
        let kept = target_path(&package.sha256, &package_file_name(&package.name, &package.sha256));
        fs::copy(spool.join(kept), spool.join(spooled_package_path(&package.sha256))).unwrap();
    }
}

#[tokio::test]
async fn releases_are_installed_and_rolled_back_after_the_archive_has_dropped_them() {
    let mut fixture = ChannelFixture::new().await;
    fixture.archive.publish(&[
        Package::new("alpha", "2.0").field("Depends", "gamma"),
        Package::new("gamma", "1.0"),
    ]);
    add_and_keep(&fixture, "1.0.0", &[("alpha", "1.1"), ("beta", "1.1")]).await;
    add_and_keep(&fixture, "2.0.0", &[("alpha", "2.0"), ("beta", "1.1"), ("gamma", "1.0")]).await;
    for name in ["alpha", "beta", "gamma"] {
        fixture.archive.delete_package(name);
    }
    fixture.archive.publish(&[Package::new("alpha", "3.0"), Package::new("beta", "3.0")]);
    fixture.trust_packages = false;
    assert_eq!(fixture.check().await.0.plan, None);
    fixture.trust_packages = true;
    fixture.origins = AllowedOrigins::Patterns(vec!["o=Lab".to_owned()]);
    download(&fixture, &fixture.check().await.0.plan.unwrap());
    assert_eq!(current_release(&fixture.update().await).as_deref(), Some("2.0.0"));
    assert_eq!(
        (fixture.installed_versions(), fixture.node.version("gamma")),
        (["2.0", "1.1"].map(str::to_owned), "ii 1.0".to_owned())
    );

    let said = rebootctl(&fixture, &["recall", "2.0.0", "--reason", "bad", "--back-to", "1.0.0"]);
    assert!(said.contains("1 package is downgraded, from the channel"), "{said}");
    let plan = fixture.check().await.0.plan.unwrap();
    assert_eq!(version_changes(&plan), ["alpha 2.0 1.1"]);
    download(&fixture, &plan);
    assert_eq!(current_release(&fixture.update().await).as_deref(), Some("1.0.0"));
}

#[tokio::test]
async fn the_archive_supplies_what_the_agent_has_not_downloaded_or_has_altered() {
    let fixture = ChannelFixture::new().await;
    add_and_keep(&fixture, "1.0.0", &[("alpha", "1.1"), ("beta", "1.1")]).await;
    let plan = fixture.check().await.0.plan.unwrap();
    download(&fixture, &plan);
    let file = |index: usize| {
        fixture.places().spool.join(spooled_package_path(&plan.packages[index].sha256))
    };
    fs::rename(file(0), file(1)).unwrap();
    fixture.update().await;
    assert_eq!(fixture.installed_versions(), ["1.1", "1.1"]);
}
