//! Tests long-term use of a publisher's directory: concurrent commands, outdated copies, and
//! unattended refreshes.

use std::{fs, path::Path, process::Command, time::Duration};

use lockkeeper_config::settings::ChannelSettings;
use lockkeeper_core::channel::choose::ChannelNodeFacts;
use lockkeeper_download::fetch::fetch_channel;
use lockkeeper_host::clock;
use lockkeeper_publish::{ChannelPublisher, SignatureLifetimes};
use semver::Version;
use support::server::FileServer;

use super::{
    cli::{PACKAGE_SET_JSON, run_failing, run_ok},
    lab::{ChannelFixture, DOWNLOAD_OPTIONS},
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn copy_dir(from: &Path, to: &Path) {
    #[expect(clippy::disallowed_methods, reason = "copies a directory with cp, as a user would")]
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
    assert!(copied.success());
}

async fn add_release(dir: &Path, version: &str) -> String {
    run_ok(dir, &["add", version, "--to", "stable", "--set", "../set.json"]).await
}

#[tokio::test]
async fn concurrent_publisher_commands_are_serialized() {
    let dir = tempfile::tempdir().unwrap();
    let channel_dir = dir.path().join("fleet");
    fs::create_dir(&channel_dir).unwrap();
    fs::write(dir.path().join("set.json"), PACKAGE_SET_JSON).unwrap();
    run_ok(&channel_dir, &["init", "stable"]).await;
    let versions = ["1.0.0", "1.1.0", "1.2.0", "1.3.0", "1.4.0", "1.5.0"];
    futures_util::future::join_all(versions.map(|version| add_release(&channel_dir, version)))
        .await;
    let shown = run_ok(&channel_dir, &["show"]).await;
    assert!(versions.iter().all(|version| shown.contains(version)), "{shown}");
    run_ok(&channel_dir, &["verify", "public", "--root", "public/metadata/1.root.json"]).await;
}

#[tokio::test]
async fn outdated_copy_cannot_overwrite_the_published_channel() {
    let dir = tempfile::tempdir().unwrap();
    let (mine, old, www) =
        (dir.path().join("mine"), dir.path().join("old"), dir.path().join("www"));
    fs::create_dir(&mine).unwrap();
    fs::write(dir.path().join("set.json"), PACKAGE_SET_JSON).unwrap();
    run_ok(&mine, &["init", "stable"]).await;
    add_release(&mine, "1.0.0").await;
    copy_dir(&mine, &old);
    let publish = ["publish", www.to_str().unwrap()];
    for version in ["1.1.0", "1.2.0"] {
        add_release(&mine, version).await;
        run_ok(&mine, &publish).await;
    }
    let before = super::lab::snapshot_files(&www.join("metadata"));
    // Publishing from the outdated copy fails, even once that copy has more changes than the
    // published channel.
    for version in ["2.0.0", "2.1.0", "2.2.0", "2.3.0"] {
        let stderr = run_failing(&old, &publish).await;
        assert!(stderr.contains("changes that are missing from this directory"), "{stderr}");
        add_release(&old, version).await;
    }
    assert_eq!(super::lab::snapshot_files(&www.join("metadata")), before);
    // Recover as the error message advises: mirror the published channel into the outdated copy.
    let www = www.to_str().unwrap();
    run_ok(&old, &["mirror", www, "public", "--root", "public/metadata/1.root.json"]).await;
    add_release(&old, "2.4.0").await;
    run_ok(&old, &publish).await;
    let report = run_ok(&old, &["verify", www, "--root", "public/metadata/1.root.json"]).await;
    for version in ["1.0.0", "1.1.0", "1.2.0", "2.4.0"] {
        assert!(report.contains(version), "{report}");
    }
    // An unrelated channel may replace the published one.
    let other = dir.path().join("other");
    fs::create_dir(&other).unwrap();
    run_ok(&other, &["init", "stable"]).await;
    run_ok(&other, &publish).await;
}

#[tokio::test]
async fn refresh_renews_the_release_signature_if_the_release_key_is_present() {
    let dir = tempfile::tempdir().unwrap();
    let now = clock::wall_clock_now();
    let names = ["stable".to_owned()];
    let open = || ChannelPublisher::open(dir.path(), SignatureLifetimes::default()).unwrap();
    let long_ago = now - 100 * DAY;
    ChannelPublisher::create(dir.path(), &names, (1, 1), SignatureLifetimes::default(), long_ago)
        .await
        .unwrap();
    assert_eq!(open().refresh_signatures(now).await.unwrap(), now + 180 * DAY);
    let valid_until = open().refresh_signatures(now + 60 * DAY).await.unwrap();
    assert_eq!(
        valid_until.as_second(),
        (now + 180 * DAY).as_second(),
        "the signature must not be renewed before half of its lifetime has passed"
    );
    fs::remove_file(dir.path().join("keys/release.pem")).unwrap();
    assert_eq!(open().refresh_signatures(now + 170 * DAY).await.unwrap(), valid_until);
    let message = open().refresh_signatures(now + 190 * DAY).await.unwrap_err().to_string();
    assert!(message.contains("keys/release.pem is needed"), "{message}");
}

#[tokio::test]
async fn outdated_mirror_does_not_hide_a_current_one() {
    let lab = ChannelFixture::new().await;
    let old = lab.dir.path().join("old");
    copy_dir(&lab.channel_dir().join("public"), &old);
    let old = FileServer::serve(&old).await;
    lab.publish("1.1.0").await;
    let state = lab.dir.path().join("state");
    let channel = |urls: &[&FileServer]| ChannelSettings {
        name: "stable".to_owned(),
        urls: urls.iter().map(|server| server.url.clone()).collect(),
        root: lab.dir.path().join("root.json"),
        ca_file: None,
        pacer: None,
        within: None,
    };
    let node = ChannelNodeFacts::from_release_state(
        &lockkeeper_core::channel::release_state::NodeReleaseState::default(),
        "0123".into(),
        None,
        None,
    );
    let node = node.unwrap();
    let new = Version::new(1, 1, 0);
    fetch_channel(&state, &channel(&[&lab.server]), &DOWNLOAD_OPTIONS, &node).await.unwrap();
    let both = fetch_channel(&state, &channel(&[&old, &lab.server]), &DOWNLOAD_OPTIONS, &node)
        .await
        .unwrap();
    assert_eq!(both.report.target, Some(new));
    let message = fetch_channel(&state, &channel(&[&old]), &DOWNLOAD_OPTIONS, &node)
        .await
        .unwrap_err()
        .to_string();
    assert!(message.contains("older than the version that was verified earlier"), "{message}");
}
