//! Tests `scripts/release` in a temporary repository with a temporary GPG key. The build is
//! replaced by a script that makes a minimal real package, so that nothing has to be compiled.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::disallowed_methods, reason = "runs the script as a maintainer does")]

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use tempfile::TempDir;

const MAINTAINER: &str = "Maintainer <maintainer@example.com>";
/// A stand-in for `make deb` that builds an empty package with the version from `debian/changelog`.
const BUILD: &str = r#"#!/bin/sh
set -e
mkdir -p root/DEBIAN build
version=$(dpkg-parsechangelog --show-field Version)
printf 'Package: lockkeeper\nVersion: %s\nArchitecture: all\nMaintainer: Nobody <nobody@example.com>\nDescription: a package\n' "$version" > root/DEBIAN/control
dpkg-deb --root-owner-group --build root build
"#;

/// A temporary maintainer environment: a git repository with one commit, and a signing key.
struct Desk(TempDir);

impl Desk {
    fn new() -> Self {
        let desk = Self(tempfile::tempdir().unwrap());
        fs::create_dir(desk.path("gpg")).unwrap();
        desk.run("chmod", &["700", "../gpg"]);
        desk.run(
            "gpg",
            &["--batch", "--passphrase", "", "--quick-generate-key", MAINTAINER, "ed25519", "sign"],
        );
        let tree = Path::new(env!("CARGO_MANIFEST_DIR"));
        for file in [
            "Cargo.toml",
            "Cargo.lock",
            "CHANGELOG.md",
            "docs/man/rebootctl.1",
            "docs/man/lockkeeper.toml.5",
            "scripts/release",
            ".gitignore",
        ] {
            let copy = desk.path("tree").join(file);
            fs::create_dir_all(copy.parent().unwrap()).unwrap();
            fs::copy(tree.join(file), copy).unwrap();
        }
        let version = env!("CARGO_PKG_VERSION");
        desk.write(
            "CHANGELOG.md",
            &format!("# Changelog\n\n## {version} — 2026-11-30\n\n### Added\n- All.\n"),
        );
        desk.write(
            "debian/changelog",
            &format!(
                "lockkeeper ({version}) unstable; urgency=medium\n\n  * All.\n\n -- {MAINTAINER}  \
                 Mon, 30 Nov 2026 12:00:00 +0000\n"
            ),
        );
        desk.write("scripts/small", BUILD);
        desk.run("chmod", &["755", "scripts/small"]);
        desk.run("git", &["init", "--quiet"]);
        desk.commit();
        desk
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn write(&self, file: &str, text: &str) {
        let file = self.path("tree").join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    fn change(&self, file: &str, from: &str, to: &str) {
        let text = fs::read_to_string(self.path("tree").join(file)).unwrap();
        assert!(text.contains(from), "{file}: {text}");
        self.write(file, &text.replacen(from, to, 1));
    }

    fn command(&self, program: &str, arguments: &[&str]) -> Output {
        let tree = self.path("tree");
        fs::create_dir_all(&tree).unwrap();
        Command::new(program)
            .args(arguments)
            .current_dir(tree)
            .env("HOME", self.0.path())
            .env("GNUPGHOME", self.path("gpg"))
            .env("GIT_CONFIG_NOSYSTEM", "1")
            .env("RELEASE_BUILD", "scripts/small")
            .env_remove("RELEASE_KEY")
            .output()
            .unwrap()
    }

    fn run(&self, program: &str, arguments: &[&str]) -> String {
        let output = self.command(program, arguments);
        assert!(output.status.success(), "{program} {arguments:?}: {}", said(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn commit(&self) {
        self.run("git", &["add", "--all"]);
        let me = ["-c", "user.name=M", "-c", "user.email=maintainer@example.com"];
        self.run("git", &[&me[..], &["commit", "--quiet", "--message=All"]].concat());
        for (key, value) in [
            ("user.name", "M"),
            ("user.email", "maintainer@example.com"),
            ("user.signingkey", MAINTAINER),
        ] {
            self.run("git", &["config", key, value]);
        }
    }

    /// Runs the release script, asserts that it fails without creating files or a tag, and returns
    /// its output.
    fn refusal(&self) -> String {
        let output = self.command("scripts/release", &[]);
        assert_eq!(output.status.code(), Some(1), "{}", said(&output));
        assert!(!self.path("tree/build/release").exists());
        assert_eq!(self.run("git", &["tag"]), "");
        said(&output)
    }
}

impl Drop for Desk {
    fn drop(&mut self) {
        self.command("gpgconf", &["--kill", "all"]);
    }
}

fn said(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes)).concat()
}

#[test]
fn a_release_is_built_summed_signed_and_tagged() {
    let desk = Desk::new();
    let version = env!("CARGO_PKG_VERSION");
    let dry = desk.run("scripts/release", &["--dry-run"]);
    assert!(dry.contains(&format!("{version} is ready")), "{dry}");
    assert!(!desk.path("tree/build").exists(), "a dry run must not create files");
    assert_eq!(desk.run("git", &["tag"]), "");

    let folder = desk.run("scripts/release", &[]);
    let folder = desk.path("tree").join(folder.trim());
    let mut names: Vec<_> = fs::read_dir(&folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    let (deb, source) =
        (format!("lockkeeper_{version}_all.deb"), format!("lockkeeper-{version}.tar.gz"));
    assert_eq!(names, ["SHA256SUMS", "SHA256SUMS.asc", &source, &deb]);
    // Verify the checksums and the signature, as a user would after downloading the release.
    let at = folder.to_str().unwrap();
    desk.run(
        "sh",
        &[
            "-ec",
            &format!(
                "cd {at} && sha256sum --check --strict SHA256SUMS && gpg --verify SHA256SUMS.asc"
            ),
        ],
    );
    let sums = fs::read_to_string(folder.join("SHA256SUMS")).unwrap();
    assert!(sums.contains(&deb) && sums.contains(&source) && sums.lines().count() == 2, "{sums}");
    desk.run("git", &["verify-tag", &format!("v{version}")]);

    let again = desk.command("scripts/release", &[]);
    assert!(!again.status.success() && said(&again).contains("there is a tag"), "{}", said(&again));
}

#[test]
fn what_does_not_agree_is_refused_all_at_once() {
    let desk = Desk::new();
    let version = env!("CARGO_PKG_VERSION");
    desk.change("CHANGELOG.md", "2026-11-30", "unreleased");
    desk.change("debian/changelog", "unstable", "UNRELEASED");
    desk.change("docs/man/rebootctl.1", &format!("lockkeeper {version}"), "lockkeeper 0.0.1");
    desk.run("git", &["config", "user.signingkey", "stranger@example.com"]);
    let said = desk.refusal();
    for problem in [
        "not committed",
        &format!("no date for {version}"),
        "says UNRELEASED",
        "BLESS=1",
        "no secret key stranger@example.com",
    ] {
        assert!(said.contains(problem), "{problem}: {said}");
    }
}

#[test]
fn a_version_that_was_raised_in_one_place_only_is_refused() {
    let desk = Desk::new();
    let version = format!("version = \"{}\"", env!("CARGO_PKG_VERSION"));
    desk.change("Cargo.toml", &version, "version = \"99.0.0\"");
    desk.commit();
    let said = desk.refusal();
    for problem in [
        "Cargo.lock has version",
        "debian/changelog begins",
        "CHANGELOG.md begins",
        "not with 99.0.0",
    ] {
        assert!(said.contains(problem), "{problem}: {said}");
    }
}

#[test]
fn a_build_without_the_package_leaves_no_release() {
    let desk = Desk::new();
    desk.write("scripts/small", "#!/bin/sh\nmkdir build\n");
    desk.commit();
    assert!(desk.refusal().contains("left no package lockkeeper"));
}
