//! Tests adding, renaming and ending channels, and what their followers learn.

use std::fs;

use lockkeeper_download::fetch::fetch_channel;
use lockkeeper_releases::report::ChannelCheckReport;

use super::{
    cli::{PACKAGE_SET_JSON, run_failing, run_ok},
    lab::{ChannelFixture, DOWNLOAD_OPTIONS, new_node},
};

/// Returns the release that a new follower of `stable` takes, and the codes of its concerns.
async fn follow_stable(lab: &ChannelFixture) -> (String, Vec<String>) {
    let (state, settings) = (lab.dir.path().join("state"), lab.settings(&[&lab.server]));
    let check = fetch_channel(&state, &settings, &DOWNLOAD_OPTIONS, &new_node()).await.unwrap();
    let ChannelCheckReport { target, concerns, .. } = check.report;
    (target.unwrap().to_string(), concerns.into_iter().map(|concern| concern.code).collect())
}

#[tokio::test]
async fn followers_keep_their_releases_through_renames_and_are_told_of_the_end() {
    let lab = ChannelFixture::new().await;
    let dir = &lab.channel_dir();
    fs::write(dir.join("set.json"), PACKAGE_SET_JSON).unwrap();
    let add = |version, channel| ["add", version, "--to", channel, "--set", "set.json"];
    run_ok(dir, &["create", "lts"]).await;
    run_ok(dir, &add("0.9.0", "lts")).await;
    for taken in [&["create", "lts"][..], &["rename", "stable", "lts"]] {
        assert_eq!(run_failing(dir, taken).await, "there is already a channel lts");
    }
    run_ok(dir, &["rename", "stable", "live"]).await;
    run_ok(dir, &["rename", "live", "production"]).await;
    assert_eq!(run_failing(dir, &add("2.0.0", "stable")).await, "stable is now called production");
    run_ok(dir, &add("2.0.0", "production")).await;
    assert_eq!(follow_stable(&lab).await, ("2.0.0".to_owned(), vec!["channel-renamed".to_owned()]));

    run_ok(dir, &["rename", "production", "stable"]).await;
    run_ok(dir, &["end", "stable", "--reason", "follow lts"]).await;
    assert!(run_failing(dir, &add("3.0.0", "stable")).await.starts_with("stable has ended"));
    run_ok(dir, &["recall", "2.0.0", "--reason", "bad"]).await;
    assert_eq!(follow_stable(&lab).await, ("1.0.0".to_owned(), vec!["channel-ended".to_owned()]));
    run_ok(dir, &["create", "stable"]).await;
    assert_eq!(follow_stable(&lab).await, ("1.0.0".to_owned(), vec![]));
}
