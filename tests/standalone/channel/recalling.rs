//! Tests how `rebootctl channel recall` and `lift-barrier` change the release that nodes choose.

use std::{collections::BTreeSet, fs, path::Path};

use lockkeeper_core::channel::{
    choose::{Node, choose},
    listing::Listing,
};
use lockkeeper_host::clock;
use semver::Version;

use super::cli::{SET, done, refused};

/// Initializes `channels` in `dir`, and writes the `set.json` that [`add_release`] uses.
async fn channel(folder: &Path, channels: &[&str]) {
    done(folder, &[&["init"], channels].concat()).await;
    fs::write(folder.join("set.json"), SET).unwrap();
}

async fn add(folder: &Path, channel: &str, version: &str, more: &[&str]) {
    let add = ["add", version, "--to", channel, "--set", "set.json"];
    done(folder, &[&add[..], more].concat()).await;
}

/// Returns the release that a node in `channel` chooses next. `current` is the release that it
/// runs, if any.
async fn next(folder: &Path, channel: &str, runs: Option<&str>) -> Option<String> {
    let shown = done(folder, &["show", "--json"]).await;
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    let listings = shown["channels"].as_array().unwrap();
    let listing = listings.iter().find(|listing| listing["channel"] == channel).unwrap();
    let listing = Listing::parse(listing.to_string().as_bytes(), channel).unwrap();
    let node = Node {
        id: "0123".to_owned(),
        current: runs.map(|version| Version::parse(version).unwrap()),
        partial: None,
        agent: Version::new(1, 0, 0),
        within: None,
        denied: BTreeSet::new(),
        paced: None,
    };
    choose(&listing, &node, clock::wall()).target.map(|offer| offer.version.to_string())
}

#[tokio::test]
async fn nodes_go_back_from_what_was_recalled_with_a_way_back_and_from_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path();
    channel(folder, &["stable"]).await;
    add(folder, "stable", "2028.1.0", &[]).await;
    add(folder, "stable", "2028.2.0", &[]).await;
    let back = ["recall", "2028.2.0", "--reason", "it eats disks", "--back-to", "2028.1.0"];
    done(folder, &back).await;
    assert_eq!(next(folder, "stable", Some("2028.2.0")).await.as_deref(), Some("2028.1.0"));

    // A later recall without `--back-to` must not reuse the rollback target of the earlier recall.
    add(folder, "stable", "2028.2.1", &[]).await;
    add(folder, "stable", "2028.6.0", &[]).await;
    done(folder, &["recall", "2028.6.0", "--reason", "a wrong banner"]).await;
    assert_eq!(next(folder, "stable", Some("2028.6.0")).await, None, "nodes must stay on a recalled release that has no rollback target");
    assert_eq!(next(folder, "stable", Some("2028.2.0")).await.as_deref(), Some("2028.2.1"));
    let shown = done(folder, &["show"]).await;
    let line = "recalled: it eats disks, nodes that run it roll back to 2028.1.0\n";
    assert!(shown.contains(line) && shown.matches("roll back").count() == 1, "{shown}");
}

#[tokio::test]
async fn a_release_is_recalled_everywhere_also_where_the_older_one_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path();
    channel(folder, &["alpha", "stable"]).await;
    add(folder, "stable", "1.0.0", &[]).await;
    add(folder, "alpha", "2.0.0", &[]).await;
    done(folder, &["promote", "2.0.0", "--from", "alpha", "--to", "stable"]).await;
    let recall = |older| ["recall", "2.0.0", "--reason", "bad", "--back-to", older];
    let said = refused(folder, &recall("1.7.0")).await;
    assert_eq!(said, "there is no release 1.7.0 in alpha, stable");
    let said = done(folder, &recall("1.0.0")).await;
    assert!(
        said.ends_with("no release 1.0.0 in alpha: nodes of it that run 2.0.0 stay\n"),
        "{said}"
    );
    assert_eq!(next(folder, "stable", Some("2.0.0")).await.as_deref(), Some("1.0.0"));
    assert_eq!(next(folder, "alpha", Some("2.0.0")).await, None);
    assert_eq!(next(folder, "alpha", None).await, None);
}

#[tokio::test]
async fn a_barrier_holds_nodes_until_it_is_lifted_or_recalled() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path();
    channel(folder, &["stable"]).await;
    add(folder, "stable", "1.0.0", &[]).await;
    add(folder, "stable", "2.0.0", &["--barrier", "new format"]).await;
    add(folder, "stable", "3.0.0", &["--barrier", "new disks"]).await;
    add(folder, "stable", "4.0.0", &[]).await;
    assert_eq!(next(folder, "stable", Some("1.0.0")).await.as_deref(), Some("2.0.0"));
    done(folder, &["recall", "2.0.0", "--reason", "a mistake"]).await;
    assert_eq!(next(folder, "stable", Some("1.0.0")).await.as_deref(), Some("3.0.0"));
    assert_eq!(next(folder, "stable", None).await.as_deref(), Some("3.0.0"), "a new machine");
    let said = done(folder, &["lift-barrier", "3.0.0"]).await;
    assert_eq!(said, "3.0.0 holds nobody any more in stable; publish it\n");
    assert_eq!(next(folder, "stable", Some("1.0.0")).await.as_deref(), Some("4.0.0"));
    assert_eq!(refused(folder, &["lift-barrier", "9.0.0"]).await, "no channel has release 9.0.0");
}
