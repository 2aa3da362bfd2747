//! Tests that a node takes the newest release that has something for it, takes it whole, and says when it cannot.

use lockkeeper_releases::{archive::AptArchive, listing::RecallAction, release::ReleaseSystemSet};
use semver::Version;

use super::{
    archive::Package,
    channel_fixture::{ChannelFixture, concern, current_release, host_package_set},
    version_changes,
};

#[tokio::test]
async fn a_node_goes_back_to_all_of_a_release_or_reports_that_it_cannot() {
    let fixture = ChannelFixture::new().await;
    for (release, version) in [("1.0.0", "1.1"), ("2.0.0", "1.2")] {
        fixture.publish_release(release, &[("alpha", version), ("beta", version)]).await;
        fixture.update().await;
    }
    fixture.archive.delete_package("beta");
    fixture.archive.publish(&[Package::new("beta", "1.2")]);
    fixture
        .edit_offers(|offers| {
            offers[1].recalled = Some("eats disks".to_owned());
            offers[1].recall_action = Some(RecallAction::RollBackTo(Version::new(1, 0, 0)));
        })
        .await;
    let (report, release) = fixture.check().await;
    assert_eq!((report.plan, current_release(&release).as_deref()), (None, Some("2.0.0")));
    assert_eq!(release.unavailable, ["beta:all 1.1 (no archive has it)"]);
    assert!(
        concern(&release, "release-recalled").ends_with("1.0.0 cannot be installed in its place")
    );
}

#[tokio::test]
async fn a_staged_release_stays_when_the_archive_drops_one_of_its_packages() {
    let fixture = ChannelFixture::new().await;
    fixture.publish_release("1.0.0", &[("alpha", "1.1"), ("beta", "1.1")]).await;
    let plan = fixture.check().await.0.plan.unwrap();
    fixture.stage(&plan).await;
    fixture.archive.delete_package("beta");
    fixture.archive.publish(&[Package::new("beta", "1.2")]);
    assert_eq!(current_release(&fixture.update().await).as_deref(), Some("1.0.0"));
    assert_eq!(fixture.installed_versions(), ["1.1", "1.1"]);
}

#[tokio::test]
async fn a_release_for_other_systems_hides_no_earlier_one_and_is_no_barrier() {
    let fixture = ChannelFixture::new().await;
    let other =
        ReleaseSystemSet { codename: "other".to_owned(), ..host_package_set(Vec::new()).await };
    fixture.publish_set("0.9.0", other.clone()).await;
    fixture.edit_offers(|offers| offers[0].barrier = Some("new format".to_owned())).await;
    assert!(concern(&fixture.check().await.1, "release-blocked").contains("0.9.0 has nothing for"));
    fixture.publish_release("1.0.0", &[("alpha", "1.1"), ("beta", "1.1")]).await;
    fixture.publish_set("2.0.0", other).await;
    let release = fixture.update().await;
    assert_eq!(current_release(&release).as_deref(), Some("1.0.0"));
    let text = concern(&fixture.check().await.1, "release-blocked");
    assert!(
        text.starts_with("2 updates wait, with no release to install: 2.0.0 has nothing for"),
        "{text}"
    );
}

#[tokio::test]
async fn a_newer_version_that_apt_keeps_back_does_not_hide_the_releases() {
    let fixture = ChannelFixture::new().await;
    fixture.archive.publish(&[Package::new("alpha", "2.0").field("Depends", "nowhere")]);
    fixture.publish_release("1.0.0", &[("alpha", "1.1"), ("beta", "1.1")]).await;
    assert_eq!(current_release(&fixture.update().await).as_deref(), Some("1.0.0"));
}

#[tokio::test]
async fn packages_that_are_in_no_release_are_counted() {
    let fixture = ChannelFixture::new().await;
    fixture.publish_release("1.0.0", &[("alpha", "1.1")]).await;
    let text = concern(&fixture.update().await, "not-in-release");
    let expected = "1 installed package is not in release 1.0.0 of stable, 1 of them with updates (0 security): beta;";
    assert!(text.starts_with(expected), "{text}");
    fixture.publish_release("1.1.0", &[("alpha", "1.1"), ("beta", "1.1")]).await;
    assert_eq!(fixture.update().await.concerns, []);
}

#[tokio::test]
async fn an_archive_of_the_release_that_is_down_does_not_stop_the_update() {
    let fixture = ChannelFixture::new().await;
    let server = support::server::FileServer::serve(fixture.dir.path()).await;
    let line = format!("deb http://127.0.0.1:{}/gone lab main", server.url.port().unwrap());
    let archives = vec![AptArchive::parse_sources_line(&line).unwrap()];
    fixture
        .publish_with_archives("1.0.0", vec![fixture.archive_package("alpha", "1.1")], archives)
        .await;
    assert_eq!(current_release(&fixture.update().await).as_deref(), Some("1.0.0"));
}

#[tokio::test]
async fn a_hold_excuses_the_packages_that_need_the_held_one_but_a_missing_dependency_does_not() {
    let fixture = ChannelFixture::new().await;
    let needs = |version, dependency| Package::new("alpha", version).field("Depends", dependency);
    fixture.archive.publish(&[
        needs("2.0", "beta (>= 1.1)"),
        needs("3.0", "gamma"),
        Package::new("alpha", "4.0"),
    ]);
    fixture.node.apt_mark(&["hold", "beta"]);
    fixture.publish_release("1.0.0", &[("alpha", "3.0"), ("beta", "1.1")]).await;
    let (report, release) = fixture.check().await;
    assert_eq!(report.plan, None);
    assert!(release.unavailable[0].contains("gamma"), "{:?}", release.unavailable);
    fixture.publish_release("2.0.0", &[("alpha", "2.0"), ("beta", "1.1")]).await;
    assert_eq!(current_release(&fixture.check().await.1).as_deref(), Some("2.0.0"));
}

#[tokio::test]
async fn a_hold_on_one_of_two_packages_that_go_together_does_not_stop_the_release() {
    for held in ["server", "common"] {
        let fixture = ChannelFixture::new().await;
        let pair = |version: &str| {
            let server =
                Package::new("server", version).field("Depends", &format!("common (= {version})"));
            [server, Package::new("common", version)]
        };
        fixture.archive.publish(&pair("1.0"));
        fixture.node.apt(&["update"]);
        fixture.node.apt(&["install", "server"]);
        fixture.archive.publish(&pair("1.1"));
        fixture.node.apt_mark(&["hold", held]);
        let release = [("alpha", "1.1"), ("common", "1.1"), ("server", "1.1")];
        fixture.publish_release("1.0.0", &release).await;
        let (report, release) = fixture.check().await;
        assert_eq!(release.unavailable, [""; 0], "{held}");
        assert_eq!(version_changes(&report.plan.unwrap()), ["alpha 1.0 1.1"], "{held}");
    }
}

#[tokio::test]
async fn a_lower_release_replaces_a_recalled_one_unless_that_needs_a_downgrade() {
    let fixture = ChannelFixture::new().await;
    fixture.publish_release("20260.7.0", &[("alpha", "1.2"), ("beta", "1.1")]).await;
    fixture.update().await;
    fixture.edit_offers(|offers| offers[0].recalled = Some("mistyped".to_owned())).await;
    fixture.publish_release("2026.7.0", &[("alpha", "1.1"), ("beta", "1.2")]).await;
    let (report, release) = fixture.check().await;
    assert_eq!((report.plan, current_release(&release).as_deref()), (None, Some("20260.7.0")));
    fixture.publish_release("2026.8.0", &[("alpha", "1.2"), ("beta", "1.2")]).await;
    assert_eq!(version_changes(&fixture.check().await.0.plan.unwrap()), ["beta 1.1 1.2"]);
    let release = fixture.update().await;
    assert_eq!(
        (current_release(&release).as_deref(), release.concerns),
        (Some("2026.8.0"), vec![])
    );
}

#[tokio::test]
async fn a_channel_replaces_the_security_archive_but_not_the_support_of_a_release() {
    let lab = ChannelFixture::new().await;
    lab.publish_release("1.0.0", &[("alpha", "1.0")]).await;
    lab.node.write("etc/os-release", "ID=debian\nVERSION_ID=12\nVERSION_CODENAME=bookworm\n");
    for (end, expected) in [("2999-01-01", false), ("2020-01-01", true)] {
        lab.node
            .write("usr/share/distro-info/debian.csv", &format!("series,eol\nbookworm,{end}\n"));
        let notes = lab.check().await.0.notes;
        assert_eq!(
            notes.iter().any(|note| note.code == "no-security-source"),
            expected,
            "{notes:?}"
        );
    }
}
