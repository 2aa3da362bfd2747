//! Tests long-term use of a publisher's directory: concurrent commands, outdated copies, and
//! unattended refreshes.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command, time::Duration};

use lockkeeper_channel::{
    ChannelErrorKind, check::fetch_channel_and_choose_release, client::ChannelClient,
    directory::DirectoryTransport,
};
use lockkeeper_download::fetch::fetch_channel;
use lockkeeper_host::clock;
use lockkeeper_publish::{ChannelPublisher, SignatureLifetimes};
use semver::Version;
use support::server::FileServer;

use super::{
    cli::{PACKAGE_SET_JSON, run_failing, run_ok},
    lab::{ChannelFixture, DOWNLOAD_OPTIONS, new_node},
};

const DAY: Duration = Duration::from_hours(24);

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
    run_ok(&old, &["refresh", "--renumber"]).await;
    assert!(run_failing(&old, &publish).await.contains("rebootctl channel pull"));
    let www = www.to_str().unwrap();
    let said = run_ok(&old, &["pull", www]).await;
    assert!(said.contains("2.3.0 in stable is not published"), "{said}");
    add_release(&old, "2.4.0").await;
    run_ok(&old, &publish).await;
    let report = run_ok(&old, &["verify", www, "--root", "public/metadata/1.root.json"]).await;
    for version in ["1.0.0", "1.1.0", "1.2.0", "2.4.0"] {
        assert!(report.contains(version), "{report}");
    }
    let other = dir.path().join("other");
    fs::create_dir(&other).unwrap();
    run_ok(&other, &["init", "stable"]).await;
    assert!(run_failing(&other, &publish).await.contains("it has a channel with other keys"));
}

#[tokio::test]
async fn pull_from_a_lagging_mirror_cannot_undo_a_published_recall() {
    let dir = tempfile::tempdir().unwrap();
    let mine = dir.path().join("mine");
    fs::create_dir(&mine).unwrap();
    fs::write(dir.path().join("set.json"), PACKAGE_SET_JSON).unwrap();
    run_ok(&mine, &["init", "stable"]).await;
    add_release(&mine, "1.0.0").await;
    run_ok(&mine, &["publish", "../lagging"]).await;
    run_ok(&mine, &["recall", "1.0.0", "--reason", "bad"]).await;
    run_ok(&mine, &["publish", "../www"]).await;
    assert!(
        run_ok(&mine, &["pull", "../lagging"])
            .await
            .contains("1.0.0 in stable is no longer recalled")
    );
    for version in ["2.0.0", "3.0.0"] {
        assert!(
            run_failing(&mine, &["publish", "../www"]).await.contains("changes that are missing")
        );
        add_release(&mine, version).await;
    }
}

#[tokio::test]
async fn publisher_starts_again_from_the_server_and_the_keys_even_after_the_expiry() {
    let lab = ChannelFixture::new().await;
    let (url, laptop) = (lab.server.url.as_str(), lab.dir.path().join("laptop"));
    fs::write(lab.dir.path().join("set.json"), PACKAGE_SET_JSON).unwrap();
    run_ok(&lab.channel_dir(), &["renew-root", "--replace", "release"]).await;
    lab.publisher().refresh_signatures(clock::wall_clock_now() - 21 * DAY).await.unwrap();
    fs::create_dir(&laptop).unwrap();
    copy_dir(&lab.channel_dir().join("keys"), &laptop);
    for command in ["show", "init"] {
        assert!(
            run_failing(&laptop, &[command]).await.contains("run `rebootctl channel pull URL`")
        );
    }
    // Keys from version 0.1 have no root beside them.
    let beside_keys = laptop.join("keys/1.root.json");
    fs::rename(&beside_keys, laptop.join("from-a-node")).unwrap();
    assert!(run_failing(&laptop, &["pull", url]).await.contains("give --root"));
    run_ok(&laptop, &["pull", url, "--root", "from-a-node"]).await;
    fs::remove_dir_all(laptop.join("public")).unwrap();
    fs::rename(laptop.join("from-a-node"), beside_keys).unwrap();
    assert!(run_ok(&laptop, &["pull", url]).await.contains("the online signature has expired"));
    let publish = ["publish", "../channel/public"];
    assert!(run_failing(&laptop, &publish).await.contains("machines would refuse it"));
    add_release(&laptop, "1.1.0").await;
    run_ok(&laptop, &publish).await;
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0", "1.1.0"]);
}

#[tokio::test]
async fn renumbering_reaches_nodes_after_the_server_was_restored_too() {
    let lab = ChannelFixture::new().await;
    let backup = lab.dir.path().join("backup");
    copy_dir(&lab.channel_dir(), &backup);
    for version in ["1.1.0", "1.2.0", "1.3.0"] {
        lab.publish(version).await;
    }
    lab.offered_versions().await.unwrap();
    fs::remove_dir_all(lab.channel_dir()).unwrap();
    fs::rename(backup, lab.channel_dir()).unwrap();
    let message = lab.assert_rejected(ChannelErrorKind::Rollback).await;
    assert!(message.contains("refresh --renumber"), "{message}");
    run_ok(&lab.channel_dir(), &["refresh", "--renumber"]).await;
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0"]);
}

#[tokio::test]
async fn publisher_and_nodes_are_warned_of_each_signature_in_its_last_third() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, now, names) = (dir.path(), clock::wall_clock_now(), ["stable".to_owned()]);
    let lifetimes = SignatureLifetimes { root: 40 * DAY, release: 40 * DAY, online: 40 * DAY };
    ChannelPublisher::create(dir, &names, (1, 1), lifetimes, now - 30 * DAY).await.unwrap();
    let warned = async |command: &[&str]| {
        let said = run_ok(dir, command).await;
        let keys = ["root", "release", "online"].into_iter();
        keys.filter(|key| said.contains(&format!("the {key} signature expires")))
            .collect::<Vec<_>>()
    };
    assert_eq!(warned(&["show"]).await, ["root", "release", "online"]);
    let client = ChannelClient::new(&dir.join("keys/1.root.json"), &dir.join("seen"));
    let public = DirectoryTransport::new(&dir.join("public"));
    let check = fetch_channel_and_choose_release(&client, public, "stable", &new_node(), now)
        .await
        .unwrap();
    assert_eq!(check.report.concerns[0].code, "channel-expires");
    run_ok(dir, &["publish", "www"]).await;
    assert_eq!(warned(&["refresh"]).await, ["root"]);
    let [.., online] = lockkeeper_channel::metadata::published_signatures(dir).unwrap();
    assert!(online.warning(now).is_some(), "the new signature is not published yet");

    // On a USB stick, every file has mode 0755.
    fs::rename(dir.join("keys/root-1.pem"), dir.join("stick.pem")).unwrap();
    fs::set_permissions(dir.join("stick.pem"), fs::Permissions::from_mode(0o755)).unwrap();
    let mut publisher = ChannelPublisher::open(dir).unwrap();
    let expired = publisher.refresh_signatures(now + 11 * DAY).await.unwrap_err().to_string();
    assert!(expired.contains("renew-root"), "{expired}");
    assert!(
        warned(&["renew-root", "--key", "stick.pem", "--valid-for", "release=1h"]).await.is_empty()
    );
    let lifetimes = publisher.signatures().unwrap().map(|signature| signature.lifetime);
    assert_eq!(lifetimes, [40 * DAY, DAY / 24, 40 * DAY]);
}

#[tokio::test]
async fn refresh_renews_the_release_signature_if_the_release_key_is_present() {
    let dir = tempfile::tempdir().unwrap();
    let now = clock::wall_clock_now();
    let names = ["stable".to_owned()];
    let open = || ChannelPublisher::open(dir.path()).unwrap();
    let long_ago = now - 100 * DAY;
    ChannelPublisher::create(dir.path(), &names, (1, 1), SignatureLifetimes::default(), long_ago)
        .await
        .unwrap();
    let valid_until = async |at| {
        open().refresh_signatures(at).await.unwrap();
        open().signatures().unwrap()[1].expires.as_second()
    };
    let renewed = (now + 180 * DAY).as_second();
    assert_eq!(valid_until(now).await, renewed);
    assert_eq!(valid_until(now + 60 * DAY).await, renewed, "half of its lifetime has not passed");
    fs::remove_file(dir.path().join("keys/release.pem")).unwrap();
    assert_eq!(valid_until(now + 170 * DAY).await, renewed);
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
    let (channel, node) = (|servers: &[&FileServer]| lab.settings(servers), new_node());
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
