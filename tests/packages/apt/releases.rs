//! Tests a node that follows a release channel, with real signed metadata, the executor's channel
//! code and real apt.

use std::{fs, os::unix::fs::PermissionsExt as _, time::Duration};

use lockkeeper_core::packages::plan::SystemImage;
use lockkeeper_executor::{
    channel,
    cycle::confirm::confirm_plan_and_keep_rollback,
    packages::{apply as verb, describe::describe_staged_plan},
};
use lockkeeper_host::clock;
use lockkeeper_packages::{going_back::update_journal, plans};
use lockkeeper_releases::{
    archive,
    listing::{RecallAction, ReleaseOffer},
    release::{self, ReleaseSystemSet},
};
use semver::Version;
use support::server::FileServer;

use super::{
    archive::{Package, readable_temp_dir},
    channel_fixture::{
        ChannelFixture, RULES_ID, concern, current_release, host_package_set, kept_back_by_release,
    },
    requested_rollback::ROLLBACK_RETENTION,
    variants::{enable_variant, preferred_build},
    version_changes,
};

#[tokio::test]
async fn exactly_the_release_is_installed_and_then_reported_as_current() {
    let fixture = ChannelFixture::new().await;
    let (report, release) = fixture.check().await;
    assert_eq!(report.plan, None, "nothing is planned without a release");
    let none = "stable has no release for this machine";
    assert_eq!(
        kept_back_by_release(&report),
        [format!("alpha 1.2: {none}"), format!("beta 1.2: {none}")]
    );
    assert_eq!((current_release(&release), release.target), (None, None));

    fixture.publish_release("1.0.0", &[("alpha", "1.1")]).await;
    let (report, release) = fixture.check().await;
    let plan = report.plan.clone().unwrap();
    assert_eq!(version_changes(&plan), ["alpha 1.0 1.1"]);
    assert_eq!(
        kept_back_by_release(&report),
        ["beta 1.2: release 1.0.0 of stable does not include this package"]
    );
    assert_eq!((current_release(&release), release.target), (None, Some(Version::new(1, 0, 0))));
    let release = fixture.update().await;
    assert_eq!(fixture.installed_versions(), ["1.1", "1.0"]);
    assert_eq!((current_release(&release).as_deref(), release.target), (Some("1.0.0"), None));
    let (report, _) = fixture.check().await;
    assert_eq!(
        kept_back_by_release(&report),
        [
            "alpha 1.2: release 1.0.0 of stable has 1.1",
            "beta 1.2: release 1.0.0 of stable does not include this package"
        ]
    );
}

#[tokio::test]
async fn a_recalled_release_is_not_offered_and_is_downgraded_only_if_the_channel_says_so() {
    let fixture = ChannelFixture::new().await;
    fixture.publish_release("1.0.0", &[("alpha", "1.1"), ("beta", "1.1")]).await;
    fixture.update().await;
    fixture.publish_release("2.0.0", &[("alpha", "1.2"), ("beta", "1.2")]).await;
    assert!(fixture.check().await.0.plan.is_some());
    let recall =
        |offers: &mut Vec<ReleaseOffer>| offers[1].recalled = Some("eats disks".to_owned());
    fixture.edit_offers(recall).await;
    let (report, release) = fixture.check().await;
    assert_eq!(report.plan, None, "the release was recalled before it was installed");
    assert_eq!(release.held, ["2.0.0 was recalled: eats disks"]);
    assert_eq!(current_release(&release).as_deref(), Some("1.0.0"));

    fixture.edit_offers(|offers| offers[1].recalled = None).await;
    assert_eq!(current_release(&fixture.update().await).as_deref(), Some("2.0.0"));
    fixture.edit_offers(recall).await;
    let (report, release) = fixture.check().await;
    assert_eq!(report.plan, None, "the channel does not allow a downgrade");
    assert_eq!(current_release(&release).as_deref(), Some("2.0.0"));
    let text = concern(&release, "release-recalled");
    assert!(
        text.starts_with("2.0.0 runs here, but was recalled (eats disks), and no other"),
        "{text}"
    );
    fixture.edit_offers(|offers| offers[0].downgrade = true).await;
    let plan = fixture.check().await.0.plan.unwrap();
    assert_eq!(version_changes(&plan), ["alpha 1.2 1.1", "beta 1.2 1.1"]);
    assert_eq!(current_release(&fixture.update().await).as_deref(), Some("1.0.0"));
    assert_eq!(fixture.installed_versions(), ["1.1", "1.1"]);
}

#[tokio::test]
async fn a_package_whose_digest_differs_from_the_release_is_kept_back() {
    let fixture = ChannelFixture::new().await;
    let swapped = release::ReleasePackage {
        sha256: "ab".repeat(32),
        ..fixture.archive_package("alpha", "1.2")
    };
    fixture.publish_packages("1.0.0", vec![swapped, fixture.archive_package("beta", "1.1")]).await;
    let (report, _) = fixture.check().await;
    assert_eq!(report.plan, None);
    let expected =
        "the package file in the archive does not match the digest in release 1.0.0 of stable";
    assert!(
        kept_back_by_release(&report).iter().any(|kept| kept.ends_with(expected)),
        "{:?}",
        kept_back_by_release(&report)
    );
}

#[tokio::test]
async fn a_package_missing_from_the_archive_holds_back_the_whole_release() {
    let fixture = ChannelFixture::new().await;
    let gone = release::ReleasePackage {
        version: "1.0.5".to_owned(),
        ..fixture.archive_package("beta", "1.1")
    };
    fixture.publish_packages("1.0.0", vec![fixture.archive_package("alpha", "1.1"), gone]).await;
    let (report, release) = fixture.check().await;
    assert_eq!((&report.plan, current_release(&release)), (&None, None));
    assert_eq!(
        kept_back_by_release(&report)[0],
        "alpha 1.1: other packages of its release cannot be installed"
    );
    let text = concern(&release, "release-incomplete");
    assert!(
        text.contains("1 of its packages cannot be: beta:all 1.0.5 (no archive has it)"),
        "{text}"
    );
    // A newer version that an admin has installed satisfies the release.
    fixture.node.apt(&["update"]);
    fixture.node.apt(&["install", "beta=1.1"]);
    let release = fixture.update().await;
    assert_eq!(
        concern(&release, "release"),
        "release 1.0.0 of stable runs here, but 1 package is newer than in it"
    );
    assert!(!release.is_stuck());
}

#[tokio::test]
async fn a_node_with_newer_packages_than_a_barrier_release_has_passed_the_barrier() {
    let fixture = ChannelFixture::new().await;
    let gone = release::ReleasePackage {
        version: "1.0.5".to_owned(),
        ..fixture.archive_package("beta", "1.1")
    };
    fixture.publish_packages("1.0.0", vec![gone]).await;
    fixture.edit_offers(|offers| offers[0].barrier = Some("new format".to_owned())).await;
    fixture.publish_release("2.0.0", &[("alpha", "1.1"), ("beta", "1.2")]).await;
    let (report, release) = fixture.check().await;
    assert_eq!((report.plan, current_release(&release)), (None, None));
    fixture.node.apt(&["update"]);
    fixture.node.apt(&["install", "beta=1.1"]);
    assert_eq!(current_release(&fixture.check().await.1).as_deref(), Some("1.0.0"));
    assert_eq!(
        version_changes(&fixture.check().await.0.plan.unwrap()),
        ["alpha 1.0 1.1", "beta 1.1 1.2"]
    );
}

#[tokio::test]
async fn a_release_counts_as_installed_despite_a_held_package() {
    let fixture = ChannelFixture::new().await;
    fixture.node.apt_mark(&["hold", "beta"]);
    fixture.publish_release("1.0.0", &[("alpha", "1.1"), ("beta", "1.1")]).await;
    let release = fixture.update().await;
    assert_eq!(
        (current_release(&release).as_deref(), release.unavailable),
        (Some("1.0.0"), vec![])
    );
    assert_eq!(fixture.installed_versions(), ["1.1", "1.0"]);
}

#[tokio::test]
async fn expired_channel_metadata_blocks_all_installs() {
    let fixture = ChannelFixture::new().await;
    fixture.publish_release("1.0.0", &[("alpha", "1.1")]).await;
    let plan = fixture.check().await.0.plan.unwrap();
    let layout = &fixture.node.layout;
    let plan_release = describe_staged_plan(layout, &plan.id).await.unwrap().release;
    assert_eq!(plan_release, Some(Version::new(1, 0, 0)));
    let expiry = plans::load_plan_channel_release(layout, &plan.id).unwrap().unwrap().until;
    let places = fixture.places();
    let find_blocker = |now| {
        verb::find_plan_blocker_in_settings(layout, &plan.id, Some(RULES_ID), Some(&places), now)
            .unwrap()
            .map(|why| why.to_string())
    };
    assert_eq!(find_blocker(expiry - Duration::from_secs(1)), None);
    let blocker = find_blocker(expiry).unwrap();
    assert!(blocker.starts_with("the channel metadata for release 1.0.0 expired at "), "{blocker}");
    // Metadata is valid for two weeks, so metadata signed three weeks ago has expired.
    let long_ago = clock::wall_clock_now() - Duration::from_hours(21 * 24);
    fixture.publisher().refresh_signatures(long_ago).await.unwrap();
    let (report, release) = fixture.check().await;
    assert_eq!(report.plan, None);
    assert_ne!(concern(&release, "channel-expired"), "");
    let problem = release.problem.unwrap();
    assert!(
        problem.contains("the signatures have expired") && problem.contains("channel refresh"),
        "{problem}"
    );
    assert!(kept_back_by_release(&report).iter().all(|kept| kept.contains("is no longer trusted")));
}

#[tokio::test]
async fn a_rolled_back_release_is_not_offered_to_the_node_again() {
    let fixture = ChannelFixture::new().await;
    fixture.publish_release("1.0.0", &[("alpha", "1.1")]).await;
    let plan = fixture.check().await.0.plan.unwrap();
    channel::deny_rolled_back_release(&fixture.places(), &fixture.node.layout, &plan.id).unwrap();
    let (report, release) = fixture.check().await;
    assert_eq!(report.plan, None);
    let expected = "1.0.0 failed on this machine (run `rebootctl allow 1.0.0` to try it again)";
    assert_eq!(release.held, [expected]);
    let denials = fixture.places().load_release_history().unwrap().denied_releases_with_plans();
    assert_eq!(denials, [(Version::new(1, 0, 0), [plan.id.clone()].into())].into());
    fixture.places().allow_release(&Version::new(1, 0, 0)).unwrap();
    assert_eq!(fixture.check().await.0.plan.map(|again| again.id), Some(plan.id.clone()));
    channel::deny_rolled_back_release(&fixture.places(), &fixture.node.layout, &plan.id).unwrap();
    fixture.publish_release("1.0.1", &[("alpha", "1.2")]).await;
    assert_eq!(version_changes(&fixture.check().await.0.plan.unwrap()), ["alpha 1.0 1.2"]);
}

#[tokio::test]
async fn a_later_release_does_not_bring_back_all_that_an_administrator_has_rolled_back() {
    let fixture = ChannelFixture::new().await;
    let (layout, first) = (&fixture.node.layout, Version::new(1, 0, 0));
    fixture.publish_release("1.0.0", &[("alpha", "1.1")]).await;
    let plan = fixture.check().await.0.plan.unwrap();
    fixture.stage_and_apply(&plan).await;
    confirm_plan_and_keep_rollback(layout, &plan.id, ROLLBACK_RETENTION).unwrap();
    update_journal(layout, |journal| journal.note_taken_back(first.clone(), &plan));
    super::roll_back(&fixture.node, &plan.id).await;
    channel::deny_rolled_back_release(&fixture.places(), layout, &plan.id).unwrap();

    fixture.publish_release("1.0.1", &[("alpha", "1.1"), ("beta", "1.1")]).await;
    let (report, release) = fixture.check().await;
    assert_eq!(report.plan, None);
    assert!(
        concern(&release, "release-incomplete").contains("rebootctl allow 1.0.0"),
        "{release:?}"
    );
    fixture.places().allow_release(&first).unwrap();
    assert_eq!(fixture.check().await.0.plan.unwrap().packages.len(), 2);
}

#[tokio::test]
async fn a_release_is_reported_as_taken_back_after_a_downgrade_by_hand() {
    let fixture = ChannelFixture::new().await;
    fixture.node.apt_mark(&["hold", "beta"]);
    fixture.publish_release("1.0.0", &[("alpha", "1.1"), ("beta", "1.1")]).await;
    fixture.update().await;
    let release = fixture.check().await.1;
    assert_eq!((release.current, release.taken_back.len()), (Some(Version::new(1, 0, 0)), 0));
    fixture.node.apt(&["update"]);
    fixture.node.apt(&["install", "--allow-downgrades", "alpha=1.0"]);
    fixture.node.apt_mark(&["hold", "alpha"]);
    assert_eq!(Vec::from_iter(fixture.check().await.1.taken_back), [Version::new(1, 0, 0)]);
}

#[tokio::test]
async fn a_release_whose_failure_was_accepted_is_current_only_once_nothing_is_missing() {
    let fixture = ChannelFixture::new().await;
    fixture.publish_release("1.0.0", &[("alpha", "1.1")]).await;
    let (plan, layout) = (fixture.check().await.0.plan.unwrap(), &fixture.node.layout);
    fixture.stage_and_apply(&plan).await;
    let failed = plans::TransactionOutcome::Failed { reason: "a script has failed".to_owned() };
    plans::store_transaction_outcome(layout, &plan.id, plans::TransactionDirection::Apply, &failed)
        .unwrap();

    channel::record_plan_release_installed(&fixture.places(), layout, &plan.id).unwrap();

    let memory = fixture.places().load_release_history().unwrap();
    assert_eq!((memory.current, memory.partial), (None, Some(Version::new(1, 0, 0))));
    assert_eq!(current_release(&fixture.check().await.1).as_deref(), Some("1.0.0"));
}

#[tokio::test]
async fn a_recalled_release_is_downgraded_even_if_version_0_1_installed_only_a_part_of_it() {
    let fixture = ChannelFixture::new().await;
    fixture.publish_release("1.0.0", &[("alpha", "1.1"), ("beta", "1.1")]).await;
    fixture.update().await;
    for (version, complete, expected) in
        [("2.0.0", true, (Some("2.0.0"), None)), ("3.0.0", false, (Some("1.0.0"), Some("3.0.0")))]
    {
        fixture.publish_release(version, &[("alpha", "1.2")]).await;
        let (plan, layout) = (fixture.check().await.0.plan.unwrap(), &fixture.node.layout);
        let mut source = plans::load_plan_channel_release(layout, &plan.id).unwrap().unwrap();
        source.complete = complete;
        plans::store_plan(layout, &plan, RULES_ID, None, Some(&source)).unwrap();
        fixture.stage_and_apply(&plan).await;
        channel::record_plan_release_installed(&fixture.places(), layout, &plan.id).unwrap();
        let memory = fixture.places().load_release_history().unwrap();
        let text = |version: &Option<Version>| version.as_ref().map(ToString::to_string);
        let found = (text(&memory.current), text(&memory.partial));
        assert_eq!((found.0.as_deref(), found.1.as_deref()), expected);
        fixture
            .edit_offers(|offers| {
                let last = offers.last_mut().unwrap();
                last.recalled = Some("eats disks".to_owned());
                last.recall_action = Some(RecallAction::RollBackTo(Version::new(1, 0, 0)));
            })
            .await;
        let plan = fixture.check().await.0.plan.unwrap();
        assert_eq!(version_changes(&plan), ["alpha 1.2 1.1"]);
        assert_eq!(current_release(&fixture.update().await).as_deref(), Some("1.0.0"));
        assert_eq!(fixture.places().load_release_history().unwrap().partial, None);
    }
}

#[tokio::test]
async fn a_release_can_add_an_archive_for_versions_that_other_archives_have_dropped() {
    let mut fixture = ChannelFixture::new().await;
    fixture.node.layout = fixture.node.layout.with_download_limit(Some(1 << 20));
    let snapshot = readable_temp_dir();
    for file in fs::read_dir(fixture.archive.path()).unwrap() {
        let path = file.unwrap().path();
        fs::copy(&path, snapshot.path().join(path.file_name().unwrap())).unwrap();
    }
    let server = FileServer::serve(snapshot.path()).await;
    let wanted = fixture.archive_package("alpha", "1.1");
    fixture.archive.delete_package("alpha");
    fixture.archive.publish(&[Package::new("alpha", "1.2")]);
    fixture.publish_packages("1.0.0", vec![wanted.clone()]).await;
    let (report, release) = fixture.check().await;
    assert_eq!(
        (report.plan, release.unavailable),
        (None, vec!["alpha:all 1.1 (no archive has it)".to_owned()])
    );

    // Use the IP address, because the minimal test system cannot resolve `localhost`.
    let line = format!("deb http://127.0.0.1:{} ./", server.url.port().unwrap());
    let archives = vec![archive::AptArchive::parse_sources_line(&line).unwrap()];
    fixture.publish_with_archives("1.0.1", vec![wanted], archives).await;
    assert_eq!(current_release(&fixture.update().await).as_deref(), Some("1.0.1"));
    assert_eq!(fixture.installed_versions(), ["1.1", "1.0"]);
    let mode =
        fs::metadata(fixture.node.layout.channel_sources_list_path()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "a source URL may contain a password");
    // The added source belongs to release 1.0.1, so the next release removes it.
    fixture.publish_release("1.0.2", &[("alpha", "1.2")]).await;
    assert_eq!(current_release(&fixture.update().await).as_deref(), Some("1.0.2"));
    assert!(!fixture.node.layout.channel_sources_list_path().exists());
}

#[tokio::test]
async fn a_plan_does_not_start_if_its_release_is_recalled_or_it_has_no_release() {
    let fixture = ChannelFixture::new().await;
    fixture.publish_release("1.0.0", &[("alpha", "1.1")]).await;
    let plan = fixture.check().await.0.plan.unwrap();
    let (layout, places) = (&fixture.node.layout, fixture.places());
    let find_blocker = || {
        verb::find_plan_blocker_in_settings(
            layout,
            &plan.id,
            Some(RULES_ID),
            Some(&places),
            clock::wall_clock_now(),
        )
        .unwrap()
        .map(|why| why.to_string())
    };
    assert_eq!(find_blocker(), None);
    fixture.edit_offers(|offers| offers[0].recalled = Some("eats disks".to_owned())).await;
    fixture.archive.break_signature();
    let (report, _) = fixture.check().await;
    assert_eq!(report.plan, None, "the recalled release must no longer be planned");
    let blocker = find_blocker().unwrap();
    assert_eq!(
        blocker,
        "release 1.0.0 is no longer offered to this machine: run `rebootctl check`"
    );
    plans::store_plan(layout, &plan, RULES_ID, None, None).unwrap();
    assert!(find_blocker().unwrap().contains("the plan belongs to no release"));
}

#[tokio::test]
async fn a_node_without_image_slots_installs_only_the_packages_of_a_release() {
    let fixture = ChannelFixture::new().await;
    let image = SystemImage { version: "12.9".to_owned(), sha256: "0f".repeat(32), size: 4096 };
    let image = Some(image);
    fixture
        .publish_set(
            "1.0.0",
            ReleaseSystemSet { image: image.clone(), ..host_package_set(Vec::new()).await },
        )
        .await;
    let (report, release) = fixture.check().await;
    assert_eq!(report.plan, None);
    let expected = "image 12.9 needs image slots, which this machine does not have yet: run rebootctl slots adopt";
    assert_eq!(release.held, [expected]);
    assert_eq!(release.current, None);
    let packages = vec![fixture.archive_package("alpha", "1.1")];
    fixture
        .publish_set("2.0.0", ReleaseSystemSet { image, ..host_package_set(packages).await })
        .await;
    let (report, _) = fixture.check().await;
    let plan = report.plan.unwrap();
    assert!(plan.image.is_none() && plan.packages[0].to == "1.1");
}

#[tokio::test]
async fn a_release_for_a_cpu_variant_is_installed_only_where_apt_uses_that_variant() {
    let fixture = ChannelFixture::new().await;
    let fast = Package::new("alpha", "2.0").arch("amd64").field("Architecture-Variant", "amd64v3");
    fixture.archive.publish(&[fast]);
    let set = host_package_set(vec![fixture.archive_package("alpha", "2.0")]).await;
    fixture.publish_set("1.0.0", ReleaseSystemSet { arch: "amd64v3".to_owned(), ..set }).await;
    assert_eq!(fixture.check().await.0.plan, None);
    enable_variant(&fixture.node);
    if preferred_build() == "amd64v3" {
        assert_eq!(current_release(&fixture.update().await).as_deref(), Some("1.0.0"));
        assert_eq!(fixture.installed_versions(), ["2.0", "1.0"]);
    } else {
        assert_eq!(fixture.check().await.0.plan, None);
    }
}
