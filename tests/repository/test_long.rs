//! Tests `scripts/test-long` in a temporary repository, with make targets that end at once. `make test`
//! and `make test-system` run their parts with the same code.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::disallowed_methods, reason = "runs the script as a maintainer does")]

use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

use tempfile::TempDir;

/// Each part records its run in `build/runs`, and fails if `build/break-PART` exists.
const MAKEFILE: &str = "\
boot-prerequisites:
first second boot-one boot-two:
\techo $@ >> build/runs
\ttest ! -e build/break-$@
edits-source:
\techo >> Makefile
interrupts:
\ttest ! -e build/interrupt || { kill $$RUNNER; exec sleep 600; }
";
const PARTS: [&str; 4] = ["boot-one", "boot-two", "first", "second"];

struct Repository(TempDir);

impl Repository {
    fn new() -> Self {
        let repository = Self(tempfile::tempdir().unwrap());
        let root = repository.0.path();
        for dir in ["scripts/testing", "build"] {
            fs::create_dir_all(root.join(dir)).unwrap();
        }
        for file in ["scripts/test-long", "scripts/testing/parts.py", ".gitignore"] {
            fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join(file), root.join(file)).unwrap();
        }
        fs::write(root.join("Makefile"), MAKEFILE).unwrap();
        repository.shell("git init --quiet");
        repository
    }

    fn bash(&self, arguments: &[&str]) -> Output {
        let mut bash = Command::new("bash");
        bash.args(arguments).current_dir(self.0.path()).env("HOME", self.0.path());
        bash.env("GIT_CONFIG_NOSYSTEM", "1").env_remove("MAKEFLAGS").output().unwrap()
    }

    fn shell(&self, line: &str) -> String {
        let output = self.bash(&["-ec", line]);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns the script's error message if it fails.
    fn test_long(&self, parts: &[&str]) -> Result<(), String> {
        let output =
            self.bash(&[&["-c", r#"RUNNER=$$ exec scripts/test-long "$@""#, "-"], parts].concat());
        if output.status.success() {
            return Ok(());
        }
        Err(String::from_utf8(output.stderr).unwrap())
    }

    /// Returns the parts that have run since the last call, sorted.
    fn take_runs(&self) -> Vec<String> {
        let runs = self.shell("touch build/runs; sort build/runs; rm build/runs");
        runs.lines().map(str::to_owned).collect()
    }
}

#[test]
fn a_run_goes_on_after_failures_and_the_next_repeats_only_those() {
    let repository = Repository::new();
    repository.shell("touch build/break-first build/break-boot-one");
    let error = repository.test_long(&PARTS).unwrap_err();
    assert!(error.contains("FAILED: boot-one first;"), "{error}");
    assert_eq!(repository.take_runs(), PARTS);

    repository.shell("rm build/break-*");
    repository.test_long(&PARTS).unwrap();
    assert_eq!(repository.take_runs(), ["boot-one", "first"]);

    for change in ["echo >> Makefile", "touch new-file"] {
        repository.shell(change);
        repository.test_long(&PARTS).unwrap();
        assert_eq!(repository.take_runs(), PARTS, "{change}");
    }
    repository.shell("LOCKKEEPER_LAB_SUITE=another scripts/test-long first");
    assert_eq!(repository.take_runs(), ["first"]);
}

#[test]
fn a_part_does_not_count_if_the_source_changes_meanwhile() {
    let error = Repository::new().test_long(&["edits-source"]).unwrap_err();
    assert!(error.contains("FAILED: edits-source;"), "{error}");
}

#[test]
fn an_interrupted_run_fails_and_the_next_one_continues_it() {
    let repository = Repository::new();
    let parts = ["first", "interrupts", "second"];
    repository.shell("touch build/interrupt");
    let error = repository.test_long(&parts).unwrap_err();
    assert!(error.contains("FAILED: interrupted"), "{error}");
    assert_eq!(repository.take_runs(), ["first"]);

    repository.shell("rm build/interrupt");
    repository.test_long(&parts).unwrap();
    assert_eq!(repository.take_runs(), ["second"]);
}
