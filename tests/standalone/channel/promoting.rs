//! Tests that `promote`, `rollout` and `pull` do no more than they say.

use std::{fs, path::Path, time::Duration};

use jiff::Timestamp;
use lockkeeper_publish::{ChannelPublisher, mirror::has_unpublished_changes};
use lockkeeper_releases::{
    listing::{ChannelListing, ReleaseOffer},
    rollout::Rollout,
};
use semver::Version;
use tempfile::TempDir;

use super::cli::{PACKAGE_SET_JSON, run_failing, run_ok};

async fn ok(dir: &Path, line: &str) -> String {
    run_ok(dir, &line.split(' ').collect::<Vec<_>>()).await
}

async fn refusal(dir: &Path, line: &str) -> String {
    run_failing(dir, &line.split(' ').collect::<Vec<_>>()).await
}

/// Creates channels, of which alpha has the barrier 2.0.0 and then 3.0.0.
async fn channels_with_barrier() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("set"), PACKAGE_SET_JSON).unwrap();
    for line in [
        "init alpha beta stable",
        "add 2.0.0 --to alpha --set set --barrier converts",
        "add 3.0.0 --to alpha --set set",
    ] {
        ok(dir.path(), line).await;
    }
    dir
}

#[tokio::test]
async fn promote_names_the_command_that_a_barrier_needs_first() {
    let dir = channels_with_barrier().await;
    let dir = dir.path();
    let named_command =
        |text: &str| text.split('`').nth(1).unwrap().replace("rebootctl channel ", "");
    let text = refusal(dir, "promote 3.0.0 --from alpha --to beta").await;
    assert!(
        text.starts_with("the machines of beta would skip the barrier 2.0.0 (converts)"),
        "{text}"
    );
    ok(dir, &named_command(&text)).await;
    ok(dir, "promote 3.0.0 --from alpha --to beta").await;

    ok(dir, "promote 2.0.0 --from beta --to stable").await;
    ok(dir, "recall 2.0.0 --channel stable --reason bad").await;
    let text = refusal(dir, "promote 3.0.0 --from beta --to stable").await;
    assert_eq!(named_command(&text), "lift-barrier 2.0.0 --channel beta");
    ok(dir, &named_command(&text)).await;
    ok(dir, "promote 3.0.0 --from beta --to stable").await;
}

#[tokio::test]
async fn resume_says_when_it_reaches_all_machines() {
    let dir = channels_with_barrier().await;
    let dir = dir.path();
    ok(dir, "promote 2.0.0 --from alpha --to beta --over 24h").await;
    ok(dir, "rollout pause beta 2.0.0").await;
    let text = ok(dir, "rollout resume beta 2.0.0").await;
    assert!(text.contains("from 0.0 % of beta, and reaches all machines at 2"), "{text}");
    assert!(ok(dir, "show").await.contains("0.0 %, rolling out"));
    assert!(ok(dir, "rollout pause alpha 3.0.0").await.starts_with("3.0.0 goes back to 0.0 %"));
    assert!(ok(dir, "rollout resume alpha 3.0.0").await.contains("all machines at once"));
}

#[test]
fn resume_keeps_the_earlier_pace_or_asks_for_one() {
    let at = |hour: i64| Timestamp::from_second(hour * 3600).unwrap();
    let ramp =
        |start, hours: u64, from| Rollout::Ramp { start: at(start), seconds: hours * 3600, from };
    let version = Version::new(1, 0, 0);
    // The edits happen at hour 2, and `resume` at hour 4.
    for (rollout, edits, over, expected) in [
        (ramp(0, 8, 0.0), "pause", None, Some(ramp(4, 6, 0.25))),
        (ramp(0, 8, 0.5), "pause", None, Some(ramp(4, 6, 0.625))),
        (ramp(0, 8, 0.0), "pause", Some(1), Some(ramp(4, 1, 0.25))),
        (ramp(0, 8, 0.0), "", None, Some(ramp(4, 4, 0.5))),
        (ramp(0, 8, 0.0), "set", None, Some(ramp(4, 4, 0.5))),
        (ramp(0, 8, 0.0), "pause set set", None, Some(ramp(4, 4, 0.5))),
        (ramp(0, 1, 0.0), "pause", None, Some(ramp(4, 1, 0.0))),
        (ramp(9, 8, 0.0), "pause", None, Some(ramp(9, 8, 0.0))),
        (Rollout::ALL_NODES, "pause", None, Some(ramp(4, 0, 0.0))),
        (Rollout::ALL_NODES, "set", None, None),
        (Rollout::ALL_NODES, "pause set", None, None),
        // As an earlier version has paused it.
        (Rollout::Share(0.25), "", None, None),
        (Rollout::Share(0.25), "", Some(0), Some(ramp(4, 0, 0.25))),
    ] {
        let mut listing = ChannelListing::new("stable");
        listing.add_release(ReleaseOffer::new(version.clone(), rollout.clone())).unwrap();
        for edit in edits.split_whitespace() {
            match edit {
                "pause" => listing.pause_rollout(&version, at(2)).map(drop).unwrap(),
                _ => listing.set_rollout_share(&version, 0.5).unwrap(),
            }
            listing =
                ChannelListing::parse(&serde_json::to_vec(&listing).unwrap(), "stable").unwrap();
        }
        let over = over.map(|hours: u64| Duration::from_secs(hours * 3600));
        let resumed = listing.resume_rollout(&version, (None, over), at(4));
        assert_eq!(
            resumed.ok().map(|_| listing.releases[0].rollout.clone()),
            expected,
            "{rollout:?} {edits}"
        );
    }
}

#[tokio::test]
async fn changes_are_unpublished_until_publish_and_pull_names_those_it_discards() {
    let dir = channels_with_barrier().await;
    let dir = dir.path();
    let poll =
        || ChannelPublisher::open(dir).unwrap().channel_listing("alpha").unwrap().poll_seconds;
    assert!(has_unpublished_changes(dir));
    ok(dir, "create alpha --poll 5m").await;
    assert_eq!(poll(), Some(300));
    ok(dir, "publish www").await;
    assert!(!has_unpublished_changes(dir));
    for line in
        ["create alpha --poll 0s", "lift-barrier 2.0.0", "end beta --reason gone", "create lts"]
    {
        ok(dir, line).await;
    }
    assert!(has_unpublished_changes(dir) && poll().is_none());
    let text = ok(dir, "pull www").await;
    let lost = "channel alpha has another --poll\n2.0.0 in alpha is a barrier again\n\
        channel beta is open again\nchannel lts is not published\n";
    assert!(text.ends_with(lost) && !has_unpublished_changes(dir), "{text}");
}
