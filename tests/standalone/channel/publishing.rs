//! Tests long-term use of a publisher's directory: concurrent commands, outdated copies, and
//! unattended refreshes.

use std::{fs, path::Path, process::Command, time::Duration};

use lockkeeper_config::settings::Channel;
use lockkeeper_core::channel::choose::Node;
use lockkeeper_download::bring::bring;
use lockkeeper_host::clock;
use lockkeeper_publish::{Lifetimes, Publisher};
use semver::Version;
use support::server::Server;

use super::{
    cli::{SET, done, refused},
    lab::{Lab, MANNERS},
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn copy(from: &Path, to: &Path) {
    #[expect(clippy::disallowed_methods, reason = "copies a directory with cp, as a user would")]
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
    assert!(copied.success());
}

async fn add(folder: &Path, version: &str) -> String {
    done(folder, &["add", version, "--to", "stable", "--set", "../set.json"]).await
}

#[tokio::test]
async fn what_several_people_do_at_once_is_done_one_after_another() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("fleet");
    fs::create_dir(&folder).unwrap();
    fs::write(dir.path().join("set.json"), SET).unwrap();
    done(&folder, &["init", "stable"]).await;
    let versions = ["1.0.0", "1.1.0", "1.2.0", "1.3.0", "1.4.0", "1.5.0"];
    futures_util::future::join_all(versions.map(|version| add(&folder, version))).await;
    let shown = done(&folder, &["show"]).await;
    assert!(versions.iter().all(|version| shown.contains(version)), "{shown}");
    done(&folder, &["verify", "public", "--root", "public/metadata/1.root.json"]).await;
}

#[tokio::test]
async fn what_was_published_from_elsewhere_is_not_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (mine, old, www) =
        (dir.path().join("mine"), dir.path().join("old"), dir.path().join("www"));
    fs::create_dir(&mine).unwrap();
    fs::write(dir.path().join("set.json"), SET).unwrap();
    done(&mine, &["init", "stable"]).await;
    add(&mine, "1.0.0").await;
    copy(&mine, &old);
    let publish = ["publish", www.to_str().unwrap()];
    for version in ["1.1.0", "1.2.0"] {
        add(&mine, version).await;
        done(&mine, &publish).await;
    }
    let before = super::lab::saved(&www.join("metadata"));
    // Publishing from the outdated copy fails, even once that copy has more changes than the
    // published channel.
    for version in ["2.0.0", "2.1.0", "2.2.0", "2.3.0"] {
        let said = refused(&old, &publish).await;
        assert!(said.contains("changes that were not made in this folder"), "{said}");
        add(&old, version).await;
    }
    assert_eq!(super::lab::saved(&www.join("metadata")), before);
    // Recover as the error message advises: mirror the published channel into the outdated copy.
    let www = www.to_str().unwrap();
    done(&old, &["mirror", www, "public", "--root", "public/metadata/1.root.json"]).await;
    add(&old, "2.4.0").await;
    done(&old, &publish).await;
    let seen = done(&old, &["verify", www, "--root", "public/metadata/1.root.json"]).await;
    for version in ["1.0.0", "1.1.0", "1.2.0", "2.4.0"] {
        assert!(seen.contains(version), "{seen}");
    }
    // An unrelated channel may replace the published one.
    let other = dir.path().join("other");
    fs::create_dir(&other).unwrap();
    done(&other, &["init", "stable"]).await;
    done(&other, &publish).await;
}

#[tokio::test]
async fn half_a_year_without_a_release_is_no_end_where_the_key_is_there() {
    let dir = tempfile::tempdir().unwrap();
    let now = clock::wall();
    let names = ["stable".to_owned()];
    let open = || Publisher::open(dir.path(), Lifetimes::default()).unwrap();
    let long_ago = now - 100 * DAY;
    Publisher::create(dir.path(), &names, (1, 1), Lifetimes::default(), long_ago).await.unwrap();
    assert_eq!(open().refresh(now).await.unwrap(), now + 180 * DAY);
    let left = open().refresh(now + 60 * DAY).await.unwrap();
    assert_eq!(left.as_second(), (now + 180 * DAY).as_second(), "the signature must not be renewed before half of its lifetime has passed");
    fs::remove_file(dir.path().join("keys/release.pem")).unwrap();
    assert_eq!(open().refresh(now + 170 * DAY).await.unwrap(), left);
    let said = open().refresh(now + 190 * DAY).await.unwrap_err().to_string();
    assert!(said.contains("keys/release.pem has to be there"), "{said}");
}

#[tokio::test]
async fn a_mirror_that_has_stood_still_does_not_hide_a_good_one() {
    let lab = Lab::new().await;
    let old = lab.dir.path().join("old");
    copy(&lab.folder().join("public"), &old);
    let old = Server::of(&old).await;
    lab.publish("1.1.0").await;
    let state = lab.dir.path().join("state");
    let channel = |urls: &[&Server]| Channel {
        name: "stable".to_owned(),
        urls: urls.iter().map(|server| server.url.clone()).collect(),
        root: lab.dir.path().join("root.json"),
        ca_file: None,
        pacer: None,
        within: None,
    };
    let node =
        Node::of(&lockkeeper_core::channel::followed::Memory::default(), "0123".into(), None, None);
    let node = node.unwrap();
    let new = Version::new(1, 1, 0);
    bring(&state, &channel(&[&lab.server]), &MANNERS, &node).await.unwrap();
    let both = bring(&state, &channel(&[&old, &lab.server]), &MANNERS, &node).await.unwrap();
    assert_eq!(both.report.target, Some(new));
    let said = bring(&state, &channel(&[&old]), &MANNERS, &node).await.unwrap_err().to_string();
    assert!(said.contains("it is older than what was seen before"), "{said}");
}
