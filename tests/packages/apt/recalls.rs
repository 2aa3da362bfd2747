//! Tests that going back from a recalled release undoes what it has changed on the node, and nothing else.

use std::fs;

use lockkeeper_config::settings::RemovalPolicy;
use lockkeeper_core::packages::plan::{PackageChange, Plan};
use lockkeeper_executor::withdrawal::find_withdrawal;
use lockkeeper_packages::{data_steps::Approvals, plans};
use lockkeeper_releases::listing::RecallAction;
use semver::Version;

use super::{
    archive::Package,
    channel_fixture::{ChannelFixture, concern, current_release},
    version_changes,
};

const META: &str = "linux-image-lab";
const OLD_KERNEL: &str = "linux-image-5.0.0-2-lab";
const NEW_KERNEL: &str = "linux-image-5.0.0-3-lab";

fn needs(name: &str, version: &str, dependencies: &str) -> Package {
    Package::new(name, version).field("Depends", dependencies)
}

fn kernels() -> [Package; 4] {
    [
        needs(META, "2", OLD_KERNEL),
        needs(META, "3", NEW_KERNEL),
        Package::new(OLD_KERNEL, "2"),
        Package::new(NEW_KERNEL, "3"),
    ]
}

fn install_by_hand(fixture: &ChannelFixture, packages: &[&str]) {
    fixture.node.apt(&["update"]);
    fixture.node.apt(&[&["install"], packages].concat());
}

async fn recall_second_release(fixture: &ChannelFixture) {
    fixture
        .edit_offers(|offers| {
            offers[1].recalled = Some("eats disks".to_owned());
            offers[1].recall_action = Some(RecallAction::RollBackTo(Version::new(1, 0, 0)));
        })
        .await;
}

fn removed_names(plan: &Plan) -> Vec<&str> {
    plan.removes.iter().map(|package| &*package.name).collect()
}

/// Release 2.0.0 updates alpha and beta, brings a kernel and two libraries, and removes a package. Before it came, beta
/// and mine were newer than in 1.0.0.
async fn node_with_recalled_release() -> ChannelFixture {
    let mut fixture = ChannelFixture::new().await;
    fixture.archive.publish(&[
        needs("alpha", "2.0", "added, shared").field("Conflicts", "removed"),
        Package::new("beta", "1.3"),
        Package::new("mine", "1.0"),
        Package::new("mine", "1.1"),
        Package::new("removed", "1.0"),
        needs("added", "1.0", "alpha (>= 2.0)"),
        Package::new("shared", "1.0"),
        needs("later", "1.0", "shared"),
    ]);
    fixture.archive.publish(&kernels());
    install_by_hand(&fixture, &["beta=1.2", "mine=1.1", "removed", &format!("{META}=2")]);
    let first = [
        ("alpha", "1.1"),
        ("beta", "1.1"),
        ("mine", "1.0"),
        ("removed", "1.0"),
        (META, "2"),
        (OLD_KERNEL, "2"),
    ];
    fixture.publish_release("1.0.0", &first).await;
    fixture.update().await;
    let second = [
        ("alpha", "2.0"),
        ("beta", "1.3"),
        ("mine", "1.1"),
        ("added", "1.0"),
        ("shared", "1.0"),
        (META, "3"),
        (NEW_KERNEL, "3"),
    ];
    fixture.publish_release("2.0.0", &second).await;
    fixture.removals = RemovalPolicy::Allow;
    fixture.update().await;
    fixture.removals = RemovalPolicy::Refuse;
    install_by_hand(&fixture, &["later"]);
    recall_second_release(&fixture).await;
    fixture
}

#[tokio::test]
async fn going_back_undoes_what_the_release_has_changed_and_nothing_else() {
    let fixture = node_with_recalled_release().await;
    let plan = fixture.check().await.0.plan.unwrap();
    assert_eq!(
        version_changes(&plan),
        ["alpha 2.0 1.1", "beta 1.3 1.2", "linux-image-lab 3 2", "removed  1.0"]
    );
    assert_eq!(removed_names(&plan), ["added", NEW_KERNEL]);
    let fix = PackageChange {
        origin: "Debian-Security:12/stable-security".to_owned(),
        ..plan.packages[0].clone()
    };
    assert_eq!(fix.inclusion_reason().name(), "downgrade");
    let release = fixture.update().await;
    assert_eq!(current_release(&release).as_deref(), Some("1.0.0"));
    assert_eq!(concern(&release, "release-recalled"), "");
    let versions =
        ["mine", "removed", "shared", "added", NEW_KERNEL].map(|name| fixture.node.version(name));
    assert_eq!(versions, ["ii 1.1", "ii 1.0", "ii 1.0", "", ""]);
}

#[tokio::test]
async fn a_later_release_that_was_planned_before_the_recall_is_planned_again() {
    let fixture = ChannelFixture::new().await;
    fixture.publish_release("1.0.0", &[("alpha", "1.0"), ("beta", "1.0")]).await;
    fixture.publish_release("2.0.0", &[("alpha", "1.2"), ("beta", "1.0")]).await;
    fixture.update().await;
    fixture.publish_release("3.0.0", &[("alpha", "1.0"), ("beta", "1.1")]).await;
    let (settings, dirs) = (fixture.channel_settings(), fixture.places());
    let reread = async |plan: &Plan| {
        find_withdrawal(&fixture.node.layout, &dirs, &settings, "0123".to_owned(), Some(&plan.id))
            .await
            .unwrap()
    };
    let plan = fixture.check().await.0.plan.unwrap();
    assert_eq!(reread(&plan).await, None);
    recall_second_release(&fixture).await;
    assert_eq!(
        reread(&plan).await.unwrap(),
        "it was planned before the running release was recalled"
    );
    let plan = fixture.check().await.0.plan.unwrap();
    assert_eq!(version_changes(&plan), ["alpha 1.2 1.0", "beta 1.0 1.1"]);
    assert_eq!(reread(&plan).await, None);
}

#[tokio::test]
async fn a_package_that_cannot_go_back_is_reported_until_it_has_changed() {
    let fixture = node_with_recalled_release().await;
    fixture.archive.delete_package("beta");
    fixture.archive.publish(&[Package::new("beta", "1.4")]);
    fixture.node.apt_mark(&["hold", META]);
    let release = fixture.update().await;
    assert_eq!(current_release(&release).as_deref(), Some("1.0.0"));
    assert_eq!(fixture.installed_versions(), ["1.1", "1.3"]);
    assert_eq!(
        concern(&release, "release-recalled"),
        "release 1.0.0 of stable does not undo all of the recalled release: beta is not back at 1.2 (no archive has it); \
         linux-image-lab is not back at 2 (it is on hold); linux-image-5.0.0-3-lab may boot again (start another kernel, \
         and remove this one)"
    );
    fixture.node.apt_mark(&["unhold", META]);
    install_by_hand(&fixture, &["beta=1.4", &format!("{NEW_KERNEL}-")]);
    assert_eq!(concern(&fixture.check().await.1, "release-recalled"), "");
}

#[tokio::test]
async fn a_recalled_version_is_still_reported_when_a_release_before_it_is_offered() {
    let fixture = ChannelFixture::new().await;
    fixture.publish_release("1.0.0", &[("alpha", "1.0"), ("beta", "1.0")]).await;
    fixture.publish_release("3.0.0", &[("alpha", "1.2"), ("beta", "1.0")]).await;
    fixture.update().await;
    fixture.node.apt_mark(&["hold", "alpha"]);
    recall_second_release(&fixture).await;
    let said = concern(&fixture.check().await.1, "release-recalled");
    assert!(said.contains("alpha is not back at 1.0"), "{said}");
    fixture.publish_release("2.0.0", &[("alpha", "1.0"), ("beta", "1.1")]).await;
    let said = concern(&fixture.update().await, "release-recalled");
    assert!(said.contains("alpha 1.2 from 3.0.0 stays"), "{said}");
}

#[tokio::test]
async fn a_recalled_version_is_reported_until_a_later_release_has_a_newer_one() {
    let fixture = ChannelFixture::new().await;
    fixture.publish_release("1.0.0", &[("alpha", "1.1"), ("beta", "1.0")]).await;
    fixture.update().await;
    fixture.edit_offers(|offers| offers[0].recalled = Some("leaks".to_owned())).await;
    for (release, alpha, beta, is_reported) in [
        ("2.0.0", "1.0", "1.1", true),
        ("3.0.0", "1.0", "1.2", true),
        ("4.0.0", "1.2", "1.2", false),
    ] {
        fixture.publish_release(release, &[("alpha", alpha), ("beta", beta)]).await;
        let said = concern(&fixture.update().await, "release-recalled");
        assert_eq!(said.contains("alpha 1.1 from 1.0.0 stays"), is_reported, "{release}: {said}");
    }
}

#[tokio::test]
async fn without_a_record_the_two_releases_are_compared() {
    let fixture = ChannelFixture::new().await;
    fixture.archive.publish(&kernels());
    install_by_hand(&fixture, &["beta=1.2", &format!("{META}=2")]);
    fixture
        .publish_release(
            "1.0.0",
            &[("alpha", "1.1"), ("beta", "1.1"), (META, "2"), (OLD_KERNEL, "2")],
        )
        .await;
    fixture
        .publish_release(
            "2.0.0",
            &[("alpha", "1.2"), ("beta", "1.1"), (META, "3"), (NEW_KERNEL, "3")],
        )
        .await;
    fixture.update().await;
    let layout = &fixture.node.layout;
    fs::remove_file(layout.state_dir().join("channel/changes.json")).unwrap();
    for id in plans::list_package_plans(layout).unwrap() {
        fs::remove_dir_all(layout.plan_dir(&id)).unwrap();
    }
    recall_second_release(&fixture).await;
    let plan = fixture.check().await.0.plan.unwrap();
    assert_eq!(version_changes(&plan), ["alpha 1.2 1.1", "linux-image-lab 3 2"]);
    assert_eq!(removed_names(&plan), [NEW_KERNEL]);
}

#[tokio::test]
async fn a_data_step_is_not_taken_back_and_a_later_release_undoes_the_rest() {
    let fixture = ChannelFixture::new().await;
    let etcd = |version| ("etcd-server", version);
    fixture
        .archive
        .publish(&["3.4.23", "3.5.16"].map(|version| Package::new("etcd-server", version)));
    install_by_hand(&fixture, &["etcd-server=3.4.23"]);
    fixture.publish_release("1.0.0", &[("alpha", "1.1"), etcd("3.4.23")]).await;
    fixture.publish_release("2.0.0", &[("alpha", "1.2"), etcd("3.5.16")]).await;
    fixture.check().await;
    let layout = &fixture.node.layout;
    Approvals::update(layout, |approvals| approvals.approve(&approvals.waiting.clone())).unwrap();
    fixture.update().await;
    recall_second_release(&fixture).await;
    let (report, release) = fixture.check().await;
    assert_eq!((report.plan, Approvals::load(layout).unwrap().waiting), (None, vec![]));
    let text = concern(&release, "release-incomplete");
    assert!(
        text.contains("publish a later release that keeps 3.5.16") && !text.contains("allow"),
        "{text}"
    );
    fixture.publish_release("3.0.0", &[("alpha", "1.1"), etcd("3.5.16")]).await;
    assert_eq!(version_changes(&fixture.check().await.0.plan.unwrap()), ["alpha 1.2 1.1"]);
}

#[tokio::test]
async fn an_extra_package_that_blocks_a_release_is_named() {
    let fixture = ChannelFixture::new().await;
    fixture.archive.publish(&[needs("extra", "1.0", "alpha (= 1.0)")]);
    install_by_hand(&fixture, &["extra"]);
    fixture.publish_release("1.0.0", &[("alpha", "1.1"), ("beta", "1.1")]).await;
    let expected =
        ["alpha:all 1.1 (it would remove extra, for which the release has no matching version)"];
    let without_update = fixture.check().await.1.unavailable;
    fixture
        .archive
        .publish(&[needs("extra", "1.1", "alpha (= 1.1)"), needs("extra", "1.2", "alpha (= 1.2)")]);
    assert_eq!([without_update, fixture.check().await.1.unavailable], [expected, expected]);
}
