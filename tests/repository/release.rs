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
const STUB_BUILD_SCRIPT: &str = r#"#!/bin/sh
set -e
mkdir -p root/DEBIAN build
version=$(dpkg-parsechangelog --show-field Version)
printf 'Package: lockkeeper\nVersion: %s\nArchitecture: all\nMaintainer: Nobody <nobody@example.com>\nDescription: a package\n' "$version" > root/DEBIAN/control
dpkg-deb --root-owner-group --build root build
"#;

/// A temporary maintainer environment: a git repository with one commit, and a signing key.
struct ReleaseEnv(TempDir);

impl ReleaseEnv {
    fn new() -> Self {
        let release_env = Self(tempfile::tempdir().unwrap());
        fs::create_dir(release_env.path("gpg")).unwrap();
        release_env.run("chmod", &["700", "../gpg"]);
        release_env.run(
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
            let copy = release_env.path("tree").join(file);
            fs::create_dir_all(copy.parent().unwrap()).unwrap();
            fs::copy(tree.join(file), copy).unwrap();
        }
        let version = env!("CARGO_PKG_VERSION");
        release_env.write(
            "CHANGELOG.md",
            &format!("# Changelog\n\n## {version} — 2026-11-30\n\n### Added\n- All.\n"),
        );
        release_env.write(
            "debian/changelog",
            &format!(
                "lockkeeper ({version}) unstable; urgency=medium\n\n  * All.\n\n -- {MAINTAINER}  \
                 Mon, 30 Nov 2026 12:00:00 +0000\n"
            ),
        );
        release_env.write("scripts/small", STUB_BUILD_SCRIPT);
        release_env.run("chmod", &["755", "scripts/small"]);
        release_env.run("git", &["init", "--quiet"]);
        release_env.commit();
        release_env
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn write(&self, file: &str, text: &str) {
        let file = self.path("tree").join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    fn replace_in_file(&self, file: &str, from: &str, to: &str) {
        let text = fs::read_to_string(self.path("tree").join(file)).unwrap();
        assert!(text.contains(from), "{file}: {text}");
        self.write(file, &text.replacen(from, to, 1));
    }

    fn run_unchecked(&self, program: &str, arguments: &[&str]) -> Output {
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
        let output = self.run_unchecked(program, arguments);
        assert!(output.status.success(), "{program} {arguments:?}: {}", combined_output(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn commit(&self) {
        self.run("git", &["add", "--all"]);
        let identity = ["-c", "user.name=M", "-c", "user.email=maintainer@example.com"];
        self.run("git", &[&identity[..], &["commit", "--quiet", "--message=All"]].concat());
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
    fn expect_refusal(&self) -> String {
        let output = self.run_unchecked("scripts/release", &[]);
        assert_eq!(output.status.code(), Some(1), "{}", combined_output(&output));
        assert!(!self.path("tree/build/release").exists());
        assert_eq!(self.run("git", &["tag"]), "");
        combined_output(&output)
    }
}

impl Drop for ReleaseEnv {
    fn drop(&mut self) {
        self.run_unchecked("gpgconf", &["--kill", "all"]);
    }
}

fn combined_output(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes)).concat()
}

#[test]
fn release_is_built_checksummed_signed_and_tagged() {
    let release_env = ReleaseEnv::new();
    let version = env!("CARGO_PKG_VERSION");
    let dry = release_env.run("scripts/release", &["--dry-run"]);
    assert!(dry.contains(&format!("{version} is ready")), "{dry}");
    assert!(!release_env.path("tree/build").exists(), "a dry run must not create files");
    assert_eq!(release_env.run("git", &["tag"]), "");

    let release_dir = release_env.run("scripts/release", &[]);
    let release_dir = release_env.path("tree").join(release_dir.trim());
    let mut names: Vec<_> = fs::read_dir(&release_dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    let (deb, source) =
        (format!("lockkeeper_{version}_all.deb"), format!("lockkeeper-{version}.tar.gz"));
    assert_eq!(names, ["SHA256SUMS", "SHA256SUMS.asc", &source, &deb]);
    // Verify the checksums and the signature, as a user would after downloading the release.
    let dir = release_dir.to_str().unwrap();
    release_env.run(
        "sh",
        &[
            "-ec",
            &format!(
                "cd {dir} && sha256sum --check --strict SHA256SUMS && gpg --verify SHA256SUMS.asc"
            ),
        ],
    );
    let sums = fs::read_to_string(release_dir.join("SHA256SUMS")).unwrap();
    assert!(sums.contains(&deb) && sums.contains(&source) && sums.lines().count() == 2, "{sums}");
    release_env.run("git", &["verify-tag", &format!("v{version}")]);

    let again = release_env.run_unchecked("scripts/release", &[]);
    assert!(
        !again.status.success() && combined_output(&again).contains("there is a tag"),
        "{}",
        combined_output(&again)
    );
}

#[test]
fn all_release_problems_are_reported_at_once() {
    let release_env = ReleaseEnv::new();
    let version = env!("CARGO_PKG_VERSION");
    release_env.replace_in_file("CHANGELOG.md", "2026-11-30", "unreleased");
    release_env.replace_in_file("debian/changelog", "unstable", "UNRELEASED");
    release_env.replace_in_file(
        "docs/man/rebootctl.1",
        &format!("lockkeeper {version}"),
        "lockkeeper 0.0.1",
    );
    release_env.run("git", &["config", "user.signingkey", "stranger@example.com"]);
    let output = release_env.expect_refusal();
    for problem in [
        "not committed",
        &format!("no date for {version}"),
        "says UNRELEASED",
        "BLESS=1",
        "no secret key stranger@example.com",
    ] {
        assert!(output.contains(problem), "{problem}: {output}");
    }
}

#[test]
fn version_bumped_only_in_cargo_toml_is_refused() {
    let release_env = ReleaseEnv::new();
    let version = format!("version = \"{}\"", env!("CARGO_PKG_VERSION"));
    release_env.replace_in_file("Cargo.toml", &version, "version = \"99.0.0\"");
    release_env.commit();
    let output = release_env.expect_refusal();
    for problem in [
        "Cargo.lock has version",
        "debian/changelog begins",
        "CHANGELOG.md begins",
        "not with 99.0.0",
    ] {
        assert!(output.contains(problem), "{problem}: {output}");
    }
}

#[test]
fn release_fails_if_the_build_produces_no_package() {
    let release_env = ReleaseEnv::new();
    release_env.write("scripts/small", "#!/bin/sh\nmkdir build\n");
    release_env.commit();
    assert!(release_env.expect_refusal().contains("left no package lockkeeper"));
}
