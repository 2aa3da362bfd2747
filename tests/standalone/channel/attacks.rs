//! Tests channel verification against an attacker who controls the network or a mirror, or who
//! holds an old signing key or too few current keys.

use std::{fs, time::Duration};

use lockkeeper_channel::{ChannelErrorKind, client::ChannelClient, directory::DirectoryTransport};
use lockkeeper_host::clock;
use lockkeeper_publish::{ChannelPublisher, SignatureLifetimes, SigningKeyRole};
use serde_json::json;
use support::server::HttpFault;

use super::lab::{
    ChannelFixture, forge_metadata, load_key_pair, public_key_entry, restore_files, snapshot_files,
};

const DAY: Duration = Duration::from_hours(24);

#[tokio::test]
async fn replayed_older_metadata_is_rejected() {
    let lab = ChannelFixture::new().await;
    let old = snapshot_files(&lab.channel_dir().join("public/metadata"));
    lab.publish("2.0.0").await;
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0", "2.0.0"]);
    let new = snapshot_files(&lab.channel_dir().join("public/metadata"));
    restore_files(&old);
    lab.assert_rejected(ChannelErrorKind::Rollback).await;
    restore_files(&new);
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0", "2.0.0"]);
}

#[tokio::test]
async fn expired_metadata_is_rejected() {
    let lab = ChannelFixture::new().await;
    let now = clock::wall_clock_now();
    lab.publisher().refresh_signatures(now - 30 * DAY).await.unwrap();
    let message = lab.assert_rejected(ChannelErrorKind::Expired).await;
    assert!(
        message.contains("Timestamp metadata is expired") || message.contains("timestamp"),
        "{message}"
    );
    lab.publisher().refresh_signatures(now).await.unwrap();
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0"]);
    // The signature on the releases also expires, and `refresh` can renew it only if the release
    // key is present.
    lab.publisher().commit(now - 400 * DAY).await.unwrap();
    let (key, away) = (lab.key_path("release"), lab.key_path("release").with_extension("away"));
    fs::rename(&key, &away).unwrap();
    let message = lab.publisher().refresh_signatures(now).await.unwrap_err().to_string();
    assert!(message.contains("the signature on the releases expired at"), "{message}");
    lab.assert_rejected(ChannelErrorKind::Expired).await;
    fs::rename(&away, &key).unwrap();
    lab.publisher().refresh_signatures(now).await.unwrap();
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0"]);
}

#[tokio::test]
async fn metadata_mixed_from_two_versions_is_rejected() {
    let lab = ChannelFixture::new().await;
    let metadata = |number: u64, name: &str| lab.metadata_path(&format!("{number}.{name}.json"));
    lab.publish("2.0.0").await;
    for name in ["targets", "snapshot"] {
        let original = fs::read(metadata(3, name)).unwrap();
        fs::copy(metadata(2, name), metadata(3, name)).unwrap();
        lab.assert_rejected(ChannelErrorKind::DigestMismatch).await;
        fs::write(metadata(3, name), original).unwrap();
    }
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0", "2.0.0"]);
}

#[tokio::test]
async fn metadata_from_another_publisher_is_rejected() {
    let (lab, other) = (ChannelFixture::new().await, ChannelFixture::new().await);
    other.publish("6.6.6").await;
    restore_files(
        &snapshot_files(&other.channel_dir().join("public/metadata"))
            .into_iter()
            .map(|(path, text)| {
                (lab.metadata_path(path.file_name().unwrap().to_str().unwrap()), text)
            })
            .collect(),
    );
    lab.assert_rejected(ChannelErrorKind::Signature).await;
}

#[tokio::test]
async fn metadata_not_signed_by_its_role_key_is_rejected() {
    let lab = ChannelFixture::new().await;
    let untrusted_key = load_key_pair(&ChannelFixture::new().await.key_path("online"));
    let online = load_key_pair(&lab.key_path("online"));
    let release = load_key_pair(&lab.key_path("release"));
    let path = lab.metadata_path("timestamp.json");
    let original = fs::read(&path).unwrap();
    let newer = |signed: &mut serde_json::Value| signed["version"] = json!(99);
    for keys in [vec![], vec![&untrusted_key], vec![&release], vec![&untrusted_key, &release]] {
        forge_metadata(&path, &keys, newer);
        lab.assert_rejected(ChannelErrorKind::Signature).await;
    }
    // A duplicate signature is rejected, even if the key is the right one.
    forge_metadata(&path, &[&online, &online], newer);
    lab.assert_rejected(ChannelErrorKind::Signature).await;
    let flipped = String::from_utf8(original.clone()).unwrap().replacen("2.0.0", "2.0.1", 1);
    fs::write(&path, flipped.replacen("\"version\": 2", "\"version\": 3", 1)).unwrap();
    lab.assert_rejected(ChannelErrorKind::Signature).await;
    fs::write(&path, original).unwrap();
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0"]);
}

#[tokio::test]
async fn signatures_below_the_threshold_are_rejected() {
    let lab = ChannelFixture::new().await;
    let (first, second) = (
        load_key_pair(&lab.key_path("online")),
        load_key_pair(&ChannelFixture::new().await.key_path("online")),
    );
    let (id, key) = public_key_entry(&second);
    let root = lab.metadata_path("2.root.json");
    fs::copy(lab.metadata_path("1.root.json"), &root).unwrap();
    forge_metadata(&root, &[&load_key_pair(&lab.key_path("root-1"))], |signed| {
        signed["version"] = json!(2);
        signed["keys"][&id] = key;
        signed["roles"]["timestamp"]["keyids"].as_array_mut().unwrap().push(json!(id));
        signed["roles"]["timestamp"]["threshold"] = json!(2);
    });
    lab.assert_rejected(ChannelErrorKind::Signature).await;
    forge_metadata(&lab.metadata_path("timestamp.json"), &[&first, &second], |signed| {
        signed["version"] = json!(50);
    });
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0"]);
}

#[tokio::test]
async fn root_rotation_needs_a_quorum_and_the_next_version_number() {
    let lab = ChannelFixture::with_roots(3, 2).await;
    let keys = [1, 2, 3].map(|number| load_key_pair(&lab.key_path(&format!("root-{number}"))));
    let untrusted_key = load_key_pair(&ChannelFixture::new().await.key_path("root-1"));
    let (id, key) = public_key_entry(&untrusted_key);
    let root = lab.metadata_path("2.root.json");
    let replace_root_keys = |signed: &mut serde_json::Value| {
        signed["version"] = json!(2);
        signed["keys"][&id] = key.clone();
        signed["roles"]["root"] = json!({ "keyids": [id], "threshold": 1 });
    };
    for signers in [vec![&untrusted_key], vec![&keys[0]], vec![&keys[0], &untrusted_key]] {
        fs::copy(lab.metadata_path("1.root.json"), &root).unwrap();
        forge_metadata(&root, &signers, replace_root_keys);
        lab.assert_rejected(ChannelErrorKind::Signature).await;
    }
    // A new root that only the old keys have signed is rejected: it might be impossible to rotate
    // again.
    fs::copy(lab.metadata_path("1.root.json"), &root).unwrap();
    forge_metadata(&root, &[&keys[0], &keys[1]], replace_root_keys);
    lab.assert_rejected(ChannelErrorKind::Signature).await;
    fs::copy(lab.metadata_path("1.root.json"), &root).unwrap();
    forge_metadata(&root, &[&keys[0], &keys[1]], |signed| signed["version"] = json!(7));
    lab.assert_rejected(ChannelErrorKind::Rollback).await;
    fs::copy(lab.metadata_path("1.root.json"), &root).unwrap();
    forge_metadata(&root, &[&keys[0], &keys[2]], |signed| signed["version"] = json!(2));
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0"]);
    // The node keeps the last root that it verified, even if the mirror no longer has that root.
    fs::remove_file(&root).unwrap();
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0"]);
    assert_eq!(lab.stored_metadata()["root.json"]["signed"]["version"], 2);
}

#[tokio::test]
async fn key_rotation_revokes_the_old_key_and_resets_version_numbers() {
    let lab = ChannelFixture::new().await;
    let (old, new) = (
        load_key_pair(&lab.key_path("online")),
        load_key_pair(&ChannelFixture::new().await.key_path("online")),
    );
    // Fast-forward attack: a stolen online key signs the highest possible version, so every later
    // timestamp looks like a rollback.
    let stolen = lab.metadata_path("timestamp.json");
    let original = fs::read(&stolen).unwrap();
    forge_metadata(&stolen, &[&old], |signed| signed["version"] = json!(u64::MAX));
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0"]);
    fs::write(&stolen, &original).unwrap();
    lab.assert_rejected(ChannelErrorKind::Rollback).await;
    // A new root replaces the online key, which lets the version numbers start again.
    let (id, key) = public_key_entry(&new);
    let root = lab.metadata_path("2.root.json");
    fs::copy(lab.metadata_path("1.root.json"), &root).unwrap();
    forge_metadata(&root, &[&load_key_pair(&lab.key_path("root-1"))], |signed| {
        signed["version"] = json!(2);
        signed["keys"][&id] = key;
        for role in ["timestamp", "snapshot"] {
            signed["roles"][role]["keyids"] = json!([id]);
        }
    });
    lab.assert_rejected(ChannelErrorKind::Signature).await;
    let snapshot = lab.metadata_path("2.snapshot.json");
    forge_metadata(&snapshot, &[&new], |_| {});
    let text = fs::read(&snapshot).unwrap();
    forge_metadata(&stolen, &[&new], |signed| {
        use sha2::Digest as _;
        let digest = lockkeeper_core::digest::encode_hex(&sha2::Sha256::digest(&text));
        signed["meta"]["snapshot.json"]["length"] = json!(text.len());
        signed["meta"]["snapshot.json"]["hashes"]["sha256"] = json!(digest);
    });
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0"]);
}

#[tokio::test]
async fn different_metadata_with_the_same_version_is_rejected() {
    let lab = ChannelFixture::new().await;
    forge_metadata(
        &lab.metadata_path("timestamp.json"),
        &[&load_key_pair(&lab.key_path("online"))],
        |signed| {
            signed["expires"] = json!("2030-01-01T00:00:00Z");
        },
    );
    lab.assert_rejected(ChannelErrorKind::Equivocation).await;
}

#[tokio::test]
async fn oversized_and_endless_responses_are_rejected() {
    let lab = ChannelFixture::new().await;
    for vice in
        [HttpFault::Endless, HttpFault::Padded(1 << 20), HttpFault::Text(vec![b'['; 1 << 20])]
    {
        lab.server.inject_fault("timestamp.json", vice);
        lab.assert_rejected(ChannelErrorKind::TooLarge).await;
    }
    lab.server.clear_faults();
    lab.publish("2.0.0").await;
    for file in ["3.snapshot.json", "3.targets.json", "channel-stable.json"] {
        for vice in [HttpFault::Endless, HttpFault::Padded(1)] {
            lab.server.clear_faults();
            lab.server.inject_fault(file, vice);
            let refused = lab.offered_versions().await.unwrap_err();
            assert_eq!(refused.kind, ChannelErrorKind::TooLarge, "{file}: {refused}");
        }
    }
    lab.server.clear_faults();
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0", "2.0.0"]);
}

#[tokio::test]
async fn malformed_metadata_is_rejected() {
    let lab = ChannelFixture::new().await;
    let original = fs::read_to_string(lab.metadata_path("timestamp.json")).unwrap();
    let twice = original.replacen('{', "{\"signed\": {\"_type\": \"timestamp\"},", 1);
    let nested = [vec![b'['; 20_000], vec![b']'; 20_000]].concat();
    let not_a_number = original.replacen("\"version\": 2", "\"version\": NaN", 1);
    let bytes = [original.as_bytes(), &[0xff]].concat();
    for text in
        [twice.into_bytes(), nested, not_a_number.into_bytes(), bytes, vec![], b"null".to_vec()]
    {
        lab.server.inject_fault("timestamp.json", HttpFault::Text(text));
        lab.assert_rejected(ChannelErrorKind::MalformedMetadata).await;
    }
    // Serve the snapshot in place of the timestamp: the signing key is the same, but the role is
    // wrong.
    let snapshot = fs::read(lab.metadata_path("2.snapshot.json")).unwrap();
    lab.server.inject_fault("timestamp.json", HttpFault::Text(snapshot));
    lab.assert_rejected(ChannelErrorKind::Signature).await;
    let two_versions = original.replacen("\"version\": 2", "\"version\": 2, \"version\": 9", 1);
    lab.server.inject_fault("timestamp.json", HttpFault::Text(two_versions.into_bytes()));
    lab.assert_rejected(ChannelErrorKind::MalformedMetadata).await;
}

#[tokio::test]
async fn verification_fails_if_the_clock_went_back() {
    let lab = ChannelFixture::new().await;
    let time = lab.dir.path().join("store/current/latest_known_time.json");
    let original = fs::read(&time).unwrap();
    fs::write(&time, "\"2100-01-01T00:00:00Z\"").unwrap();
    lab.assert_rejected(ChannelErrorKind::ClockWentBack).await;
    fs::write(&time, original).unwrap();
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0"]);
}

#[tokio::test]
async fn corrupt_local_metadata_is_an_error() {
    let lab = ChannelFixture::new().await;
    let known = lab.dir.path().join("store/current/timestamp.json");
    let text = fs::read(&known).unwrap();
    // Simulate a write torn by a power loss. An unreadable file must not be treated as a missing
    // one.
    fs::write(&known, &text[..text.len() / 2]).unwrap();
    let refused = lab.offered_versions().await.unwrap_err();
    assert_eq!(refused.kind, ChannelErrorKind::LocalStorage, "{refused}");
    fs::write(&known, text).unwrap();
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0"]);
}

#[tokio::test]
async fn correctly_signed_but_invalid_documents_are_rejected() {
    let lab = ChannelFixture::new().await;
    let sign = |document: serde_json::Value| {
        let lab = &lab;
        async move {
            let text = serde_json::to_vec(&document).unwrap();
            replace_target(lab, "channel-stable.json", &text);
        }
    };
    let listing = json!({ "schema": 1, "channel": "stable", "releases": [] });
    let with = |name: &str, value: serde_json::Value| {
        let mut changed = listing.clone();
        changed[name] = value;
        changed
    };
    for (document, expected) in [
        (with("schema", json!(2)), "schema version 2 is not supported"),
        (with("only_if", json!("full moon")), "\"only_if\""),
        (with("channel", json!("alpha")), "the listing is for channel \"alpha\""),
        (with("releases", json!([{ "version": "one" }])), "cannot be parsed"),
    ] {
        sign(document).await;
        let refused = lab.offered_versions().await.unwrap_err();
        assert_eq!(refused.kind, ChannelErrorKind::InvalidDocument, "{refused}");
        assert!(refused.to_string().contains(expected), "{refused}");
    }
    // Publish the document of release 9.9.9 under the file name of release 1.0.0.
    let other = serde_json::to_vec(&super::lab::sample_release(&"9.9.9".parse().unwrap())).unwrap();
    replace_target(&lab, "release-1.0.0.json", &other);
    let channel = lab.open().await.unwrap();
    let refused = channel.fetch_release(&"1.0.0".parse().unwrap()).await.unwrap_err();
    assert_eq!(refused.kind, ChannelErrorKind::InvalidDocument, "{refused}");
}

/// Replaces the TUF target `name` with `text` and signs it with the real keys, as an admin might by
/// mistake.
fn replace_target(lab: &ChannelFixture, name: &str, text: &[u8]) {
    use sha2::Digest as _;
    let digest = |text: &[u8]| lockkeeper_core::digest::encode_hex(&sha2::Sha256::digest(text));
    fs::write(
        lab.channel_dir().join("public/targets").join(format!("{}.{name}", digest(text))),
        text,
    )
    .unwrap();
    let referenced_version = |name: &str, role: &str| -> u64 {
        let text = fs::read(lab.metadata_path(name)).unwrap();
        let value: serde_json::Value = serde_json::from_slice(&text).unwrap();
        value["signed"]["meta"][format!("{role}.json")]["version"].as_u64().unwrap()
    };
    let snapshot = referenced_version("timestamp.json", "snapshot");
    let targets = referenced_version(&format!("{snapshot}.snapshot.json"), "targets");
    let (old, new) = (targets, targets + 1);
    let next = lab.metadata_path(&format!("{new}.targets.json"));
    fs::copy(lab.metadata_path(&format!("{old}.targets.json")), &next).unwrap();
    forge_metadata(&next, &[&load_key_pair(&lab.key_path("release"))], |signed| {
        signed["version"] = json!(new);
        signed["targets"][name] =
            json!({ "length": text.len(), "hashes": { "sha256": digest(text) } });
    });
    let meta_entry = |path: &std::path::Path, version: u64| {
        let text = fs::read(path).unwrap();
        json!({ "version": version, "length": text.len(), "hashes": { "sha256": digest(&text) } })
    };
    let online = load_key_pair(&lab.key_path("online"));
    let described = meta_entry(&next, new);
    let path = lab.metadata_path(&format!("{}.snapshot.json", snapshot + 1));
    fs::copy(lab.metadata_path(&format!("{snapshot}.snapshot.json")), &path).unwrap();
    forge_metadata(&path, &[&online], |signed| {
        signed["version"] = json!(snapshot + 1);
        signed["meta"]["targets.json"] = described;
    });
    let described = meta_entry(&path, snapshot + 1);
    forge_metadata(&lab.metadata_path("timestamp.json"), &[&online], |signed| {
        signed["version"] = json!(signed["version"].as_u64().unwrap() + 1);
        signed["meta"]["snapshot.json"] = described;
    });
}

#[tokio::test]
async fn target_names_cannot_escape_their_directory() {
    let lab = ChannelFixture::new().await;
    let channel = lab.open().await.unwrap();
    let inside = lab.dir.path().join("inside");
    fs::create_dir(&inside).unwrap();
    for name in ["../root.json", "/etc/passwd", "a/../../b", "%2e%2e/x", "", "."] {
        let refused = channel.save_target_file(name, &inside.join("file")).await.unwrap_err();
        assert!(
            matches!(refused.kind, ChannelErrorKind::Missing | ChannelErrorKind::UnsafeName),
            "{name}: {refused}"
        );
    }
    assert_eq!(fs::read_dir(&inside).unwrap().count(), 0);
}

#[tokio::test]
async fn directory_transport_rejects_symlinks_and_fifos() {
    let lab = ChannelFixture::new().await;
    let client =
        ChannelClient::new(&lab.dir.path().join("root.json"), &lab.dir.path().join("second"));
    let public = lab.channel_dir().join("public");
    client.fetch_and_verify_metadata(DirectoryTransport::new(&public)).await.unwrap();
    let timestamp = lab.metadata_path("timestamp.json");
    let elsewhere = lab.dir.path().join("elsewhere");
    fs::rename(&timestamp, &elsewhere).unwrap();
    std::os::unix::fs::symlink(&elsewhere, &timestamp).unwrap();
    let refused =
        client.fetch_and_verify_metadata(DirectoryTransport::new(&public)).await.unwrap_err();
    assert_eq!(refused.kind, ChannelErrorKind::Unreachable, "{refused}");
    fs::remove_file(&timestamp).unwrap();
    rustix::fs::mknodat(
        rustix::fs::CWD,
        &timestamp,
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RUSR,
        0,
    )
    .unwrap();
    let refused =
        client.fetch_and_verify_metadata(DirectoryTransport::new(&public)).await.unwrap_err();
    assert_eq!(refused.kind, ChannelErrorKind::Unreachable, "{refused}");
    fs::remove_file(&timestamp).unwrap();
    fs::rename(&elsewhere, &timestamp).unwrap();
    client.fetch_and_verify_metadata(DirectoryTransport::new(&public)).await.unwrap();
}

#[tokio::test]
async fn creation_rejects_an_existing_channel_and_an_impossible_threshold() {
    let lab = ChannelFixture::new().await;
    let message = creation_error(&lab.channel_dir(), (1, 1)).await;
    assert!(message.contains("already contains a channel"), "{message}");
    let new = lab.dir.path().join("new");
    for roots in [(1, 2), (1, 0), (0, 0)] {
        let message = creation_error(&new, roots).await;
        assert!(message.ends_with("it must be between 1 and the number of keys"), "{message}");
    }
}

#[tokio::test]
async fn nodes_follow_key_rotations() {
    let lab = ChannelFixture::with_roots(2, 2).await;
    let now = clock::wall_clock_now();
    for (number, replace) in [
        (2, vec![]),
        (3, vec![SigningKeyRole::Online]),
        (4, vec![SigningKeyRole::Release]),
        (5, vec![SigningKeyRole::Root]),
        (6, vec![SigningKeyRole::Root, SigningKeyRole::Online, SigningKeyRole::Release]),
    ] {
        let before =
            ["root-1", "release", "online"].map(|key| fs::read(lab.key_path(key)).unwrap());
        assert_eq!(lab.publisher().renew_root_metadata(&replace, &[], now).await.unwrap(), number);
        assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0"]);
        let after = ["root-1", "release", "online"].map(|key| fs::read(lab.key_path(key)).unwrap());
        let roles = [SigningKeyRole::Root, SigningKeyRole::Release, SigningKeyRole::Online];
        for (at, role) in roles.into_iter().enumerate() {
            assert_eq!(before[at] != after[at], replace.contains(&role), "{number} {role:?}");
        }
    }
    lab.publish("2.0.0").await;
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0", "2.0.0"]);
    // A new node that trusts only the first root follows the chain of rotations to the latest root.
    let late = ChannelClient::new(&lab.dir.path().join("root.json"), &lab.dir.path().join("late"));
    late.fetch_and_verify_metadata(lab.remote()).await.unwrap();
    // A root key that is kept outside the key directory must be passed by its path.
    let away = lab.dir.path().join("away.pem");
    fs::rename(lab.key_path("root-2"), &away).unwrap();
    let message = lab.publisher().renew_root_metadata(&[], &[], now).await.unwrap_err().to_string();
    assert_eq!(
        message,
        "2 root keys must sign, but only 1 could be found: pass the others with --key FILE"
    );
    lab.publisher().renew_root_metadata(&[], &[away], now).await.unwrap();
    assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0", "2.0.0"]);
}

/// Tries to create a channel in `dir` and returns the error message. `roots` is the number of root
/// keys and their threshold.
async fn creation_error(dir: &std::path::Path, roots: (usize, u64)) -> String {
    let creation = ChannelPublisher::create(
        dir,
        &[],
        roots,
        SignatureLifetimes::default(),
        clock::wall_clock_now(),
    );
    creation.await.unwrap_err().to_string()
}
