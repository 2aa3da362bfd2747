//! Runs the documented `rebootctl channel` commands, from an empty directory to a recalled release.

use std::{fs, path::Path, process::Output};

use support::server::{Server, Vice};

async fn call(folder: &Path, arguments: &[&str], settings: &[(&str, &str)]) -> Output {
    #[expect(clippy::disallowed_methods, reason = "the program under test")]
    let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_rebootctl"));
    program.arg("channel").args(arguments).envs(settings.iter().copied());
    program.current_dir(folder).output().await.unwrap()
}

/// Runs `rebootctl channel`, asserts that it succeeds, and returns its stdout.
pub async fn done(folder: &Path, arguments: &[&str]) -> String {
    done_with(folder, arguments, &[]).await
}

/// Like [`run_ok`], with additional environment variables.
pub async fn done_with(folder: &Path, arguments: &[&str], settings: &[(&str, &str)]) -> String {
    let output = call(folder, arguments, settings).await;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{arguments:?}: {said}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs `rebootctl channel`, asserts that it exits with status 1, and returns its error message.
pub async fn refused(folder: &Path, arguments: &[&str]) -> String {
    refused_with(folder, arguments, &[]).await
}

/// Like [`run_failing`], with additional environment variables.
pub async fn refused_with(folder: &Path, arguments: &[&str], settings: &[(&str, &str)]) -> String {
    let output = call(folder, arguments, settings).await;
    assert_eq!(output.status.code(), Some(1), "{arguments:?}");
    String::from_utf8(output.stderr).unwrap().trim_start_matches("rebootctl: ").trim().to_owned()
}

/// The packages of a release for one distribution and architecture, as input for `--set`.
pub const SET: &str = r#"{
    "distribution": "debian", "codename": "bookworm", "arch": "amd64",
    "packages": [{
        "name": "tool", "arch": "amd64", "version": "1:2.0-1", "size": 10,
        "sha256": "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
    }]
}"#;

#[tokio::test]
async fn a_release_goes_from_an_empty_folder_through_the_channels_and_is_recalled() {
    let dir = tempfile::tempdir().unwrap();
    let (folder, www) = (dir.path(), dir.path().join("www"));
    let target = www.to_str().unwrap();
    let said = refused(folder, &["show"]).await;
    assert_eq!(said, ". has no channel: rebootctl channel init");
    done(folder, &["init", "alpha", "stable"]).await;
    fs::write(folder.join("set.json"), SET).unwrap();
    let said = done(folder, &["add", "2026.9.0", "--to", "alpha", "--set", "set.json"]).await;
    assert_eq!(
        said,
        "release 2026.9.0 is in alpha: 1 packages for debian bookworm (amd64); publish it\n"
    );
    let to_stable = ["promote", "2026.9.0", "--from", "alpha", "--to", "stable"];
    done(folder, &[&to_stable[..], &["--over", "24h"]].concat()).await;
    let said = refused(folder, &to_stable).await;
    assert_eq!(said, "stable has release 2026.9.0 already");
    done(folder, &["rollout", "pause", "stable", "2026.9.0"]).await;
    done(folder, &["rollout", "set", "stable", "2026.9.0", "40"]).await;
    done(folder, &["publish", target]).await;

    let server = Server::of(&www).await;
    let root = www.join("metadata/1.root.json");
    let root = root.to_str().unwrap();
    let verify = ["verify", server.url.as_str(), "--root", root];
    let seen = done(folder, &verify).await;
    assert!(seen.contains("stable\n  2026.9.0             40.0 %\n"), "{seen}");
    // Plain HTTP must work without any CA certificates.
    let none = [("SSL_CERT_FILE", "/nowhere"), ("SSL_CERT_DIR", "/nowhere")];
    assert_eq!(done_with(folder, &verify, &none).await, seen);
    let mirror = folder.join("mirror");
    let mirror = ["mirror", server.url.as_str(), mirror.to_str().unwrap(), "--root", root];
    assert!(done(folder, &mirror).await.starts_with("3 files came, 0 were there;"));
    assert!(done(folder, &mirror).await.starts_with("0 files came, 3 were there;"));

    // If the server truncates a file while the recall is being mirrored, the mirror keeps its
    // previous content.
    done(folder, &["recall", "2026.9.0", "--reason", "boots no more"]).await;
    done(folder, &["publish", target]).await;
    server.vice("channel-stable.json", Vice::Short(10));
    let said = refused(folder, &mirror).await;
    assert!(said.contains("it is too short"), "{said}");
    let from_mirror = ["verify", "mirror", "--root", root];
    assert!(done(folder, &from_mirror).await.contains("40.0 %"));
    server.repent();
    done(folder, &mirror).await;
    let seen = done(folder, &from_mirror).await;
    assert_eq!(seen.matches("recalled: boots no more").count(), 2, "{seen}");

    // `refresh` needs only the online key, and the channel still verifies after a key rotation.
    let release = folder.join("keys/release.pem");
    let away = folder.join("away.pem");
    fs::rename(&release, &away).unwrap();
    done(folder, &["refresh"]).await;
    let said = refused(folder, &["rollout", "set", "alpha", "2026.9.0", "1"]).await;
    assert_eq!(said, "release 2026.9.0 was recalled: boots no more");
    let again = ["add", "2026.9.1", "--to", "alpha", "--set", "set.json"];
    assert!(refused(folder, &again).await.contains("release.pem"));
    fs::rename(&away, &release).unwrap();
    done(folder, &again).await;
    done(folder, &["renew-root", "--replace", "release", "--replace", "online"]).await;
    done(folder, &["publish", target]).await;
    assert!(done(folder, &verify).await.contains("alpha\n  2026.9.1"));
}

#[tokio::test]
async fn what_makes_no_sense_is_refused_with_a_reason_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path();
    done(folder, &["init"]).await;
    fs::write(folder.join("set.json"), SET.replace("1:2.0-1", "2.0 1")).unwrap();
    let before = super::lab::saved(&folder.join("public/metadata"));
    let add = ["add", "1.0.0", "--to", "alpha", "--set", "set.json"];
    assert_eq!(refused(folder, &add).await, "release 1.0.0: \"2.0 1\" is no version of a package");
    fs::write(folder.join("set.json"), "{}").unwrap();
    assert!(refused(folder, &add).await.starts_with("set.json: missing field"));
    let said = refused(folder, &["add", "1.0.0", "--to", "gamma", "--set", "set.json"]).await;
    assert_eq!(said, "there is no channel \"gamma\"; there are: alpha, beta, stable");
    for (arguments, said) in [
        (&["recall", "1.0.0", "--reason", "x"][..], "no channel has release 1.0.0"),
        (
            &["recall", "1.0.0", "--reason", "x", "--channel", "gamma"],
            "there is no channel \"gamma\"",
        ),
        (&["rollout", "pause", "alpha", "1.0.0"], "alpha has no release 1.0.0"),
        (
            &["verify", "nowhere", "--root", "x"],
            "nowhere is neither http://…, https://… nor a folder",
        ),
    ] {
        assert_eq!(refused(folder, arguments).await, said);
    }
    assert_eq!(super::lab::saved(&folder.join("public/metadata")), before);
}

#[tokio::test]
async fn an_image_is_published_beside_its_release_and_carried_like_all_else() {
    let dir = tempfile::tempdir().unwrap();
    let (folder, www) = (dir.path(), dir.path().join("www"));
    done(folder, &["init", "alpha", "stable"]).await;
    fs::write(folder.join("image.erofs"), super::images::bytes(3, 300_000)).unwrap();
    let add = ["add", "2026.9.0", "--to", "alpha", "--image", "image.erofs"];
    let said = refused(folder, &[&add[..], &["--image-for", "debian"]].concat()).await;
    assert_eq!(said, "\"debian\" is no system: write \"debian bookworm amd64\"");
    let said = done(folder, &[&add[..], &["--image-for", "debian bookworm amd64"]].concat()).await;
    assert_eq!(
        said,
        "release 2026.9.0 is in alpha: 0 packages and an image for debian bookworm (amd64); publish it\n"
    );
    done(folder, &["publish", www.to_str().unwrap()]).await;
    let server = Server::of(&www).await;
    let root = www.join("metadata/1.root.json");
    let root = root.to_str().unwrap();
    done(folder, &["verify", server.url.as_str(), "--root", root]).await;
    let mirror = folder.join("mirror");
    let mirror = ["mirror", server.url.as_str(), mirror.to_str().unwrap(), "--root", root];
    assert!(done(folder, &mirror).await.starts_with("5 files came, 0 were there;"));
    server.vice(".index", Vice::Short(10));
    let said = refused(folder, &["verify", server.url.as_str(), "--root", root]).await;
    assert!(said.contains("it is too short"), "{said}");
    let again = done(folder, &["publish", www.to_str().unwrap()]).await;
    assert!(again.contains(": 0 of "), "{again}");
    // `publish` detects a truncated copy by its size and uploads the file again.
    let data = fs::read_dir(www.join("targets")).unwrap().map(|entry| entry.unwrap().path());
    let data = data.filter(|path| path.extension().is_some_and(|end| end == "data"));
    let data = data.collect::<Vec<_>>().remove(0);
    let whole = fs::read(&data).unwrap();
    fs::write(&data, &whole[..1000]).unwrap();
    let again = done(folder, &["publish", www.to_str().unwrap()]).await;
    assert!(again.contains(": 1 of "), "{again}");
    assert!(fs::read(&data).unwrap() == whole);
}

#[tokio::test]
async fn an_image_that_no_release_can_have_is_refused_before_it_is_packed() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path();
    done(folder, &["init", "alpha", "stable"]).await;
    fs::write(folder.join("set.json"), SET).unwrap();
    done(folder, &["add", "1.0.0", "--to", "alpha", "--set", "set.json"]).await;
    let before = super::lab::saved(&folder.join("public/targets"));
    fs::write(folder.join("image.erofs"), super::images::bytes(4, 300_000)).unwrap();
    fs::write(folder.join("empty"), "").unwrap();
    let huge = fs::File::create(folder.join("huge")).unwrap();
    huge.set_len((16 << 30) + 1).unwrap();
    let (to_alpha, to_stable) = (["--to", "alpha"], ["--to", "stable"]);
    for (version, to, image, called, why) in [
        ("1.0.0", to_alpha, "image.erofs", "1", "alpha has release 1.0.0 already"),
        ("1.0.0", to_stable, "image.erofs", "1", "there is another release 1.0.0"),
        ("1.0.1", to_alpha, "image.erofs", "a b", "\"a b\" is no version of an image"),
        ("1.0.1", to_alpha, "empty", "1", "empty: an image of 0 bytes is empty"),
        ("1.0.1", to_alpha, "huge", "1", "huge: an image of 17179869185 bytes"),
    ] {
        let add = ["add", version, "--image", image, "--image-version", called];
        let system = ["--image-for", "debian bookworm amd64"];
        let said = refused(folder, &[&add[..], &to, &system].concat()).await;
        assert!(said.contains(why), "{said}");
    }
    assert!(!folder.join("image.part").exists());
    assert!(super::lab::saved(&folder.join("public/targets")) == before);
}
