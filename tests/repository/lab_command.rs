//! Tests `command` of the lab, which runs the host's programs for scenarios and virtual machines.
#![expect(clippy::disallowed_methods, reason = "runs Python")]

use std::process::Command;

/// Runs the script in its first argument, and exits on SIGTERM, as a scenario does.
const SCENARIO: &str = r#"
import os, signal, sys
from lab.host import command

signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
command("sh", "-c", sys.argv[1], "sh", str(os.getpid()))
"#;

/// A program with a worker that cleans up. The worker first writes more than a pipe holds, so that
/// `command` is already reading when the scenario gets the signal.
const PROGRAM: &str = r#"
(
    trap 'touch cleaned-up; exit' TERM
    sleep 30 &
    head -c 2000000 /dev/zero
    kill "$1"
    wait
) &
wait
"#;

#[test]
fn children_of_an_interrupted_command_clean_up_and_end() {
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new("python3")
        .args(["-B", "-c", SCENARIO, PROGRAM])
        .env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster"))
        .current_dir(dir.path())
        .output()
        .unwrap();

    assert_eq!(output.status.code(), Some(143), "{output:?}");
    assert!(dir.path().join("cleaned-up").exists(), "the worker has outlived the command");
}
