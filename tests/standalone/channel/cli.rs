//! Runs the documented `rebootctl channel` commands, from an empty directory to a recalled release.

use std::{fs, path::Path, process::Output};

use support::server::{FileServer, HttpFault};

async fn run_channel_command(dir: &Path, arguments: &[&str], env_vars: &[(&str, &str)]) -> Output {
    #[expect(clippy::disallowed_methods, reason = "the program under test")]
    let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_rebootctl"));
    program.arg("channel").args(arguments).envs(env_vars.iter().copied());
    program.env("DBUS_SYSTEM_BUS_ADDRESS", "unix:path=/nonexistent");
    program.current_dir(dir).output().await.unwrap()
}

/// Runs `rebootctl channel`, asserts that it succeeds, and returns its stdout.
pub async fn run_ok(dir: &Path, arguments: &[&str]) -> String {
    run_ok_with_env(dir, arguments, &[]).await
}

/// Like [`run_ok`], with additional environment variables.
pub async fn run_ok_with_env(dir: &Path, arguments: &[&str], env_vars: &[(&str, &str)]) -> String {
    let output = run_channel_command(dir, arguments, env_vars).await;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{arguments:?}: {stderr}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs `rebootctl channel`, asserts that it succeeds, and returns its stderr.
pub async fn warnings_of(dir: &Path, arguments: &[&str]) -> String {
    let output = run_channel_command(dir, arguments, &[]).await;
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{arguments:?}: {stderr}");
    stderr
}

/// Runs `rebootctl channel`, asserts that it exits with status 1, and returns its error message.
pub async fn run_failing(dir: &Path, arguments: &[&str]) -> String {
    run_failing_with_env(dir, arguments, &[]).await
}

/// Like [`run_failing`], with additional environment variables.
pub async fn run_failing_with_env(
    dir: &Path,
    arguments: &[&str],
    env_vars: &[(&str, &str)],
) -> String {
    let output = run_channel_command(dir, arguments, env_vars).await;
    assert_eq!(output.status.code(), Some(1), "{arguments:?}");
    String::from_utf8(output.stderr).unwrap().trim_start_matches("rebootctl: ").trim().to_owned()
}

/// The packages of a release for one distribution and architecture, as input for `--set`.
pub const PACKAGE_SET_JSON: &str = r#"{
    "distribution": "debian", "codename": "bookworm", "arch": "amd64",
    "packages": [{
        "name": "tool", "arch": "amd64", "version": "1:2.0-1", "size": 10,
        "sha256": "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
    }]
}"#;

#[tokio::test]
async fn release_is_added_promoted_mirrored_and_recalled() {
    let dir = tempfile::tempdir().unwrap();
    let (channel_dir, www) = (dir.path(), dir.path().join("www"));
    let target = www.to_str().unwrap();
    let stderr = run_failing(channel_dir, &["show"]).await;
    assert_eq!(stderr, ". contains no channel: run `rebootctl channel init` to create one");
    run_ok(channel_dir, &["init", "alpha", "stable"]).await;
    fs::write(channel_dir.join("set.json"), PACKAGE_SET_JSON).unwrap();
    let stdout =
        run_ok(channel_dir, &["add", "2026.9.0", "--to", "alpha", "--set", "set.json"]).await;
    assert_eq!(
        stdout,
        "release 2026.9.0 is in alpha: 1 packages for debian bookworm (amd64); publish the channel\n"
    );
    let to_stable = ["promote", "2026.9.0", "--from", "alpha", "--to", "stable"];
    run_ok(channel_dir, &[&to_stable[..], &["--over", "24h"]].concat()).await;
    let stderr = run_failing(channel_dir, &to_stable).await;
    assert_eq!(stderr, "stable already has release 2026.9.0");
    run_ok(channel_dir, &["rollout", "pause", "stable", "2026.9.0"]).await;
    run_ok(channel_dir, &["rollout", "set", "stable", "2026.9.0", "40"]).await;
    run_ok(channel_dir, &["publish", target]).await;

    let server = FileServer::serve(&www).await;
    let root = www.join("metadata/1.root.json");
    let root = root.to_str().unwrap();
    let verify = ["verify", server.url.as_str(), "--root", root];
    let report = run_ok(channel_dir, &verify).await;
    assert!(report.contains("stable\n  2026.9.0             40.0 %\n"), "{report}");
    // Plain HTTP must work without any CA certificates.
    let no_ca_env = [("SSL_CERT_FILE", "/nowhere"), ("SSL_CERT_DIR", "/nowhere")];
    assert_eq!(run_ok_with_env(channel_dir, &verify, &no_ca_env).await, report);
    let mirror = channel_dir.join("mirror");
    let mirror = ["mirror", server.url.as_str(), mirror.to_str().unwrap(), "--root", root];
    assert!(
        run_ok(channel_dir, &mirror).await.starts_with("3 files downloaded, 0 already present;")
    );
    assert!(
        run_ok(channel_dir, &mirror).await.starts_with("0 files downloaded, 3 already present;")
    );

    // If the server truncates a file while the recall is being mirrored, the mirror keeps its
    // previous content.
    run_ok(channel_dir, &["recall", "2026.9.0", "--reason", "boots no\u{1b}more"]).await;
    run_ok(channel_dir, &["publish", target]).await;
    server.inject_fault("channel-stable.json", HttpFault::Truncated(10));
    let stderr = run_failing(channel_dir, &mirror).await;
    assert!(stderr.contains("the file is too short"), "{stderr}");
    let from_mirror = ["verify", "mirror", "--root", root];
    assert!(run_ok(channel_dir, &from_mirror).await.contains("40.0 %"));
    server.clear_faults();
    run_ok(channel_dir, &mirror).await;
    let report = run_ok(channel_dir, &from_mirror).await;
    assert_eq!(report.matches("recalled: boots no more").count(), 2, "{report}");

    // `refresh` needs only the online key, and the channel still verifies after a key rotation.
    let release = channel_dir.join("keys/release.pem");
    let away = channel_dir.join("away.pem");
    fs::rename(&release, &away).unwrap();
    run_ok(channel_dir, &["refresh"]).await;
    let stderr = run_failing(channel_dir, &["rollout", "set", "alpha", "2026.9.0", "1"]).await;
    assert_eq!(stderr, "release 2026.9.0 was recalled: boots no more");
    let add_next = ["add", "2026.9.1", "--to", "alpha", "--set", "set.json"];
    assert!(run_failing(channel_dir, &add_next).await.contains("release.pem"));
    fs::rename(&away, &release).unwrap();
    run_ok(channel_dir, &add_next).await;
    run_ok(channel_dir, &["renew-root", "--replace", "release", "--replace", "online"]).await;
    run_ok(channel_dir, &["publish", target]).await;
    assert!(run_ok(channel_dir, &verify).await.contains("alpha\n  2026.9.1"));
}

#[tokio::test]
async fn invalid_input_is_rejected_with_a_reason_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let channel_dir = dir.path();
    run_ok(channel_dir, &["init"]).await;
    fs::write(channel_dir.join("set.json"), PACKAGE_SET_JSON.replace("1:2.0-1", "2.0 1")).unwrap();
    let before = super::lab::snapshot_files(&channel_dir.join("public/metadata"));
    let add = ["add", "1.0.0", "--to", "alpha", "--set", "set.json"];
    assert_eq!(
        run_failing(channel_dir, &add).await,
        "release 1.0.0: \"2.0 1\" is not a valid package version"
    );
    fs::write(channel_dir.join("set.json"), "{}").unwrap();
    assert!(run_failing(channel_dir, &add).await.starts_with("set.json: missing field"));
    let stderr =
        run_failing(channel_dir, &["add", "1.0.0", "--to", "gamma", "--set", "set.json"]).await;
    assert_eq!(stderr, "there is no channel \"gamma\"; available channels: alpha, beta, stable");
    for (arguments, expected) in [
        (&["recall", "1.0.0", "--reason", "x"][..], "no channel has release 1.0.0"),
        (
            &["recall", "1.0.0", "--reason", "x", "--channel", "gamma"],
            "there is no channel \"gamma\"; available channels: alpha, beta, stable",
        ),
        (&["rollout", "pause", "alpha", "1.0.0"], "alpha has no release 1.0.0"),
        (
            &["verify", "nowhere", "--root", "x"],
            "nowhere is neither an http:// or https:// URL nor a directory",
        ),
    ] {
        assert_eq!(run_failing(channel_dir, arguments).await, expected);
    }
    assert_eq!(super::lab::snapshot_files(&channel_dir.join("public/metadata")), before);
}

#[tokio::test]
async fn a_file_that_is_no_image_gets_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    run_ok(dir.path(), &["init", "alpha"]).await;
    for (version, magic, is_image) in
        [("1.0.0", [0xE2, 0xE1, 0xF5, 0xE0], true), ("2.0.0", [7; 4], false)]
    {
        fs::write(dir.path().join("image"), [&[0; 1024][..], &magic].concat()).unwrap();
        let add = [
            "add",
            version,
            "--to",
            "alpha",
            "--image",
            "image",
            "--image-for",
            "debian bookworm amd64",
        ];
        let said = warnings_of(dir.path(), &add).await;
        assert_eq!(said.contains("is no EROFS image"), !is_image, "{said}");
    }
}

#[tokio::test]
async fn image_is_published_mirrored_and_verified_with_its_release() {
    let dir = tempfile::tempdir().unwrap();
    let (channel_dir, www) = (dir.path(), dir.path().join("www"));
    run_ok(channel_dir, &["init", "alpha", "stable"]).await;
    fs::write(channel_dir.join("image.erofs"), super::images::random_bytes(3, 300_000)).unwrap();
    let add = ["add", "2026.9.0", "--to", "alpha", "--image", "image.erofs"];
    let stderr = run_failing(channel_dir, &[&add[..], &["--image-for", "debian"]].concat()).await;
    assert_eq!(stderr, "\"debian\" is not a valid system: use the form \"debian bookworm amd64\"");
    let stdout =
        run_ok(channel_dir, &[&add[..], &["--image-for", "debian bookworm amd64"]].concat()).await;
    assert_eq!(
        stdout,
        "release 2026.9.0 is in alpha: 0 packages and an image for debian bookworm (amd64); publish the channel\n"
    );
    run_ok(channel_dir, &["publish", www.to_str().unwrap()]).await;
    let server = FileServer::serve(&www).await;
    let root = www.join("metadata/1.root.json");
    let root = root.to_str().unwrap();
    run_ok(channel_dir, &["verify", server.url.as_str(), "--root", root]).await;
    let mirror = channel_dir.join("mirror");
    let mirror = ["mirror", server.url.as_str(), mirror.to_str().unwrap(), "--root", root];
    assert!(
        run_ok(channel_dir, &mirror).await.starts_with("5 files downloaded, 0 already present;")
    );
    server.inject_fault(".index", HttpFault::Truncated(10));
    let stderr = run_failing(channel_dir, &["verify", server.url.as_str(), "--root", root]).await;
    assert!(stderr.contains("the file is too short"), "{stderr}");
    let republished = run_ok(channel_dir, &["publish", www.to_str().unwrap()]).await;
    assert!(republished.contains(": 0 of "), "{republished}");
    // `publish` detects a truncated copy by its size and uploads the file again.
    let data = fs::read_dir(www.join("targets")).unwrap().map(|entry| entry.unwrap().path());
    let data = data.filter(|path| path.extension().is_some_and(|end| end == "data"));
    let data = data.collect::<Vec<_>>().remove(0);
    let original = fs::read(&data).unwrap();
    fs::write(&data, &original[..1000]).unwrap();
    let republished = run_ok(channel_dir, &["publish", www.to_str().unwrap()]).await;
    assert!(republished.contains(": 1 of "), "{republished}");
    assert!(fs::read(&data).unwrap() == original);
}

#[tokio::test]
async fn invalid_image_release_is_rejected_before_the_image_is_packed() {
    let dir = tempfile::tempdir().unwrap();
    let channel_dir = dir.path();
    run_ok(channel_dir, &["init", "alpha", "stable"]).await;
    fs::write(channel_dir.join("set.json"), PACKAGE_SET_JSON).unwrap();
    run_ok(channel_dir, &["add", "1.0.0", "--to", "alpha", "--set", "set.json"]).await;
    let before = super::lab::snapshot_files(&channel_dir.join("public/targets"));
    fs::write(channel_dir.join("image.erofs"), super::images::random_bytes(4, 300_000)).unwrap();
    fs::write(channel_dir.join("empty"), "").unwrap();
    let huge = fs::File::create(channel_dir.join("huge")).unwrap();
    huge.set_len((16 << 30) + 1).unwrap();
    let (to_alpha, to_stable) = (["--to", "alpha"], ["--to", "stable"]);
    for (version, to, image, image_version, expected) in [
        ("1.0.0", to_alpha, "image.erofs", "1", "alpha already has release 1.0.0"),
        ("1.0.0", to_stable, "image.erofs", "1", "release 1.0.0 already exists"),
        ("1.0.1", to_alpha, "image.erofs", "a b", "\"a b\" is not a valid image version"),
        ("1.0.1", to_alpha, "empty", "1", "empty: the image has 0 bytes; it must not be empty"),
        ("1.0.1", to_alpha, "huge", "1", "huge: the image has 17179869185 bytes"),
    ] {
        let add = ["add", version, "--image", image, "--image-version", image_version];
        let system = ["--image-for", "debian bookworm amd64"];
        let stderr = run_failing(channel_dir, &[&add[..], &to, &system].concat()).await;
        assert!(stderr.contains(expected), "{stderr}");
    }
    assert!(!channel_dir.join("image.part").exists());
    assert_eq!(super::lab::snapshot_files(&channel_dir.join("public/targets")), before);
}
