//! Tests what `rebootctl channel add` finds out about a release before anybody installs it.

use std::{fs, path::Path};

use serde_json::json;
use support::server::{FileServer, HttpFault};

use super::cli::{run_failing, run_ok, warnings_of};

/// Writes a set of `name=version` packages, whose files are below the URL `archive`.
fn write_set(file: &Path, codename: &str, archive: &str, packages: &[&str]) {
    let package = |spec: &&str| {
        let (name, version) = spec.split_once('=').unwrap();
        let sha256 = format!("{:0>64}", lockkeeper_core::digest::encode_hex(spec.as_bytes()));
        json!({ "name": name, "arch": "all", "version": version, "size": 1, "sha256": sha256,
            "url": format!("{archive}pool/{name}_{version}.deb") })
    };
    let packages: Vec<_> = packages.iter().map(package).collect();
    let set = json!({ "distribution": "debian", "codename": codename, "arch": "amd64", "packages": packages });
    fs::write(file, set.to_string()).unwrap();
}

fn add<'a>(version: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    [&["add", version, "--to", "stable", "--set", "a"], more].concat()
}

#[tokio::test]
async fn packages_and_archives_that_cannot_be_fetched_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for file in ["pool/app_2.deb", "snapshot/pool/tool_2.deb", "snapshot/dists/lab/Release"] {
        fs::create_dir_all(dir.join(file).parent().unwrap()).unwrap();
        fs::write(dir.join(file), "x").unwrap();
    }
    let server = FileServer::serve(dir).await;
    run_ok(dir, &["init", "stable"]).await;
    write_set(&dir.join("a"), "bookworm", server.url.as_str(), &["app=2", "tool=2"]);
    let refusal = run_failing(dir, &add("1.0.0", &[])).await;
    assert!(
        refusal.contains("1 package for debian bookworm (amd64) cannot be fetched: tool 2;"),
        "{refusal}"
    );
    assert!(
        run_failing(dir, &add("1.0.0", &["--keep-packages"])).await.contains("nothing was added")
    );
    let [gone, snapshot] =
        ["gone", "snapshot"].map(|path| format!("deb {}{path} lab main", server.url));
    assert!(
        run_failing(dir, &add("1.0.0", &["--archive", &gone]))
            .await
            .contains("there is no archive at")
    );
    assert_eq!(warnings_of(dir, &add("1.0.0", &["--archive", &snapshot])).await, "");
    server.inject_fault(".deb", HttpFault::Status(401));
    let warnings = warnings_of(dir, &add("1.1.0", &[])).await;
    assert!(
        warnings.contains("2 packages for debian bookworm (amd64) could not be checked"),
        "{warnings}"
    );
    assert!(warnings.contains("use --keep-packages"), "{warnings}");
}

#[tokio::test]
async fn sets_of_one_system_are_merged_unless_they_disagree() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    run_ok(dir, &["init", "stable"]).await;
    for (file, packages) in [
        ("a", ["libc=2", "nginx=1"]),
        ("b", ["libc=2", "postgresql=1"]),
        ("c", ["libc=3", "postfix=1"]),
    ] {
        write_set(&dir.join(file), "bookworm", "file:/nowhere/", &packages);
    }
    assert!(
        run_ok(dir, &add("1.0.0", &["--set", "b"]))
            .await
            .contains(": 3 packages for debian bookworm (amd64);")
    );
    assert!(
        run_failing(dir, &add("1.1.0", &["--set", "c"]))
            .await
            .contains("disagree on libc (2 and 3)")
    );
}

#[tokio::test]
async fn a_release_is_compared_with_those_beside_it() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    run_ok(dir, &["init", "alpha", "stable"]).await;
    write_set(&dir.join("a"), "bookworm", "file:/nowhere/", &["app=2", "sudo=1"]);
    write_set(&dir.join("b"), "trixie", "file:/nowhere/", &["app=2"]);
    run_ok(dir, &add("1.0.0", &["--set", "b"])).await;
    write_set(&dir.join("a"), "bookworm", "file:/nowhere/", &["app=1"]);
    run_ok(dir, &["add", "2.0.0", "--to", "alpha", "--set", "a"]).await;
    let warnings =
        warnings_of(dir, &["promote", "2.0.0", "--from", "alpha", "--to", "stable"]).await;
    assert!(
        warnings
            .contains("2.0.0 has nothing for debian trixie (amd64), whose machines stay on 1.0.0"),
        "{warnings}"
    );
    assert!(
        warnings.contains("for debian bookworm (amd64), 1 package is older than in 1.0.0 (app)"),
        "{warnings}"
    );
    assert!(warnings.contains("2.0.0 lacks 1 package of 1.0.0 (sudo)"), "{warnings}");
    assert!(warnings_of(dir, &add("1.5.0", &[])).await.contains("machines take 2.0.0 instead"));
    // The same contents may be added to a second channel.
    run_ok(dir, &["add", "1.5.0", "--to", "alpha", "--set", "a"]).await;
}
