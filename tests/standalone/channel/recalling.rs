//! Tests how `rebootctl channel recall` and `lift-barrier` change the release that nodes choose.

use std::{collections::BTreeSet, fs, path::Path};

use lockkeeper_host::clock;
use lockkeeper_releases::{
    choose::{ChannelNodeFacts, choose_release},
    listing::ChannelListing,
};
use semver::Version;

use super::cli::{PACKAGE_SET_JSON, run_failing, run_ok, warnings_of};

/// Initializes `channels` in `dir`, and writes the `set.json` that [`add_release`] uses.
async fn init_channels(dir: &Path, channels: &[&str]) {
    run_ok(dir, &[&["init"], channels].concat()).await;
    fs::write(dir.join("set.json"), PACKAGE_SET_JSON).unwrap();
}

async fn add_release(dir: &Path, channel: &str, version: &str, extra_arguments: &[&str]) {
    let add = ["add", version, "--to", channel, "--set", "set.json"];
    run_ok(dir, &[&add[..], extra_arguments].concat()).await;
}

/// Returns the release that a node in `channel` chooses next. `current` is the release that it
/// runs, if any.
async fn next_release(dir: &Path, channel: &str, current: Option<&str>) -> Option<String> {
    let shown = run_ok(dir, &["show", "--json"]).await;
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    let listings = shown["channels"].as_array().unwrap();
    let listing = listings.iter().find(|listing| listing["channel"] == channel).unwrap();
    let listing = ChannelListing::parse(listing.to_string().as_bytes(), channel).unwrap();
    let node = ChannelNodeFacts {
        id: "0123".to_owned(),
        current: current.map(|version| Version::parse(version).unwrap()),
        partial: None,
        agent_version: Version::new(1, 0, 0),
        within: None,
        denied: BTreeSet::new(),
        pacing: None,
        system: None,
        without_set: BTreeSet::new(),
    };
    choose_release(&listing, &node, clock::wall_clock_now())
        .target
        .map(|offer| offer.version.to_string())
}

#[tokio::test]
async fn nodes_roll_back_only_if_the_recall_names_a_rollback_target() {
    let dir = tempfile::tempdir().unwrap();
    let channel_dir = dir.path();
    init_channels(channel_dir, &["stable"]).await;
    add_release(channel_dir, "stable", "2028.1.0", &[]).await;
    add_release(channel_dir, "stable", "2028.2.0", &[]).await;
    let recall = ["recall", "2028.2.0", "--reason", "it eats disks", "--back-to", "2028.1.0"];
    run_ok(channel_dir, &recall).await;
    assert_eq!(
        next_release(channel_dir, "stable", Some("2028.2.0")).await.as_deref(),
        Some("2028.1.0")
    );

    // A later recall without `--back-to` must not reuse the rollback target of the earlier recall.
    add_release(channel_dir, "stable", "2028.2.1", &[]).await;
    add_release(channel_dir, "stable", "2028.6.0", &[]).await;
    run_ok(channel_dir, &["recall", "2028.6.0", "--reason", "a wrong banner"]).await;
    assert_eq!(
        next_release(channel_dir, "stable", Some("2028.6.0")).await,
        None,
        "nodes must stay on a recalled release that has no rollback target"
    );
    assert_eq!(
        next_release(channel_dir, "stable", Some("2028.2.0")).await.as_deref(),
        Some("2028.2.1")
    );
    let shown = run_ok(channel_dir, &["show"]).await;
    let line = "recalled: it eats disks, machines that run it roll back to 2028.1.0\n";
    assert!(shown.contains(line) && shown.matches("roll back").count() == 1, "{shown}");
}

#[tokio::test]
async fn recall_also_applies_to_channels_that_lack_the_rollback_target() {
    let dir = tempfile::tempdir().unwrap();
    let channel_dir = dir.path();
    init_channels(channel_dir, &["alpha", "stable"]).await;
    add_release(channel_dir, "stable", "1.0.0", &[]).await;
    add_release(channel_dir, "alpha", "2.0.0", &[]).await;
    run_ok(channel_dir, &["promote", "2.0.0", "--from", "alpha", "--to", "stable"]).await;
    let recall = |older| ["recall", "2.0.0", "--reason", "bad", "--back-to", older];
    let stderr = run_failing(channel_dir, &recall("1.7.0")).await;
    assert_eq!(stderr, "nothing was recalled: 1.7.0 is missing or recalled in alpha, stable");
    let stdout = run_ok(channel_dir, &recall("1.0.0")).await;
    for line in [
        "alpha: machines that run 2.0.0 keep it, and report a problem until a later release reaches them\n",
        "  1.0.0 is missing or recalled in alpha\n",
        "stable: machines that run 2.0.0 go back to 1.0.0\n",
    ] {
        assert!(stdout.contains(line), "{stdout}");
    }
    assert_eq!(next_release(channel_dir, "stable", Some("2.0.0")).await.as_deref(), Some("1.0.0"));
    assert_eq!(next_release(channel_dir, "alpha", Some("2.0.0")).await, None);
    assert_eq!(next_release(channel_dir, "alpha", None).await, None);
}

#[tokio::test]
async fn barrier_holds_nodes_until_it_is_lifted_or_recalled() {
    let dir = tempfile::tempdir().unwrap();
    let channel_dir = dir.path();
    init_channels(channel_dir, &["stable"]).await;
    add_release(channel_dir, "stable", "1.0.0", &[]).await;
    add_release(channel_dir, "stable", "2.0.0", &["--barrier", "new format"]).await;
    add_release(channel_dir, "stable", "3.0.0", &["--barrier", "new disks"]).await;
    add_release(channel_dir, "stable", "4.0.0", &[]).await;
    assert_eq!(next_release(channel_dir, "stable", Some("1.0.0")).await.as_deref(), Some("2.0.0"));
    run_ok(channel_dir, &["recall", "2.0.0", "--reason", "a mistake"]).await;
    assert_eq!(next_release(channel_dir, "stable", Some("1.0.0")).await.as_deref(), Some("3.0.0"));
    assert_eq!(
        next_release(channel_dir, "stable", None).await.as_deref(),
        Some("3.0.0"),
        "a new machine"
    );
    let stdout = run_ok(channel_dir, &["lift-barrier", "3.0.0"]).await;
    assert_eq!(stdout, "3.0.0 is no longer a barrier in stable; publish the channel\n");
    assert_eq!(next_release(channel_dir, "stable", Some("1.0.0")).await.as_deref(), Some("4.0.0"));
    assert_eq!(
        run_failing(channel_dir, &["lift-barrier", "9.0.0"]).await,
        "no channel has release 9.0.0"
    );
}

#[tokio::test]
async fn dry_run_says_what_a_recall_needs_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let channel_dir = dir.path();
    init_channels(channel_dir, &["stable"]).await;
    add_release(channel_dir, "stable", "1.0.0", &[]).await;
    fs::write(channel_dir.join("set.json"), PACKAGE_SET_JSON.replace("2.0-1", "2.0-2")).unwrap();
    add_release(channel_dir, "stable", "2.0.0", &[]).await;
    let said = run_ok(
        channel_dir,
        &["recall", "2.0.0", "--reason", "bad", "--back-to", "1.0.0", "--dry-run"],
    )
    .await;
    let need =
        "debian bookworm (amd64): 1 package must be downgraded, and the channel keeps no packages";
    assert!(
        said.starts_with("2.0.0 would be recalled from stable\n") && said.contains(need),
        "{said}"
    );
    assert_eq!(next_release(channel_dir, "stable", None).await.as_deref(), Some("2.0.0"));
}

#[tokio::test]
async fn recall_warns_of_a_data_step_and_of_later_releases_with_the_same_versions() {
    let dir = tempfile::tempdir().unwrap();
    let channel_dir = dir.path();
    init_channels(channel_dir, &["stable"]).await;
    let add = async |release, etcd| {
        let set = PACKAGE_SET_JSON.replace("tool", "etcd-server").replace("1:2.0-1", etcd);
        fs::write(channel_dir.join("set.json"), set).unwrap();
        add_release(channel_dir, "stable", release, &[]).await;
    };
    let recall = ["recall", "2.0.0", "--reason", "bad", "--back-to", "1.0.0", "--dry-run"];
    add("1.0.0", "3.4.23-4").await;
    add("2.0.0", "3.5.16-4").await;
    let said = warnings_of(channel_dir, &recall).await;
    assert!(
        said.contains("2.0.0 has converted the data of etcd-server from 3.4.23 to 3.5.16"),
        "{said}"
    );
    add("3.0.0", "3.5.16-4").await;
    add("4.0.0", "3.5.17-1").await;
    let said = warnings_of(channel_dir, &recall).await;
    let repeated = "versions that 2.0.0 brought are also in 3.0.0, to which machines go on: etcd-server 3.5.16-4;";
    assert!(said.contains(repeated) && !said.contains("converted"), "{said}");
}

#[tokio::test]
async fn pause_stops_a_release_that_is_offered_to_all() {
    let dir = tempfile::tempdir().unwrap();
    init_channels(dir.path(), &["stable"]).await;
    add_release(dir.path(), "stable", "1.0.0", &[]).await;
    run_ok(dir.path(), &["rollout", "pause", "stable", "1.0.0"]).await;
    assert_eq!(next_release(dir.path(), "stable", None).await, None);
}
