//! Checks that the jobs of a workflow, taken together, run each scenario once.
#![expect(clippy::disallowed_methods, reason = "runs the lab's program")]
#![allow(clippy::unwrap_used)] // also outside of test functions

use std::process::Command;

fn scenario_names(options: &[&str]) -> Vec<String> {
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/run");
    let output = Command::new(program).arg("--names").args(options).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn parts_have_each_scenario_once_and_are_of_equal_size() {
    for selection in [&[][..], &["--short"]] {
        let part = |part| scenario_names(&[selection, &["--part", part]].concat());
        let parts = ["1/3", "2/3", "3/3"].map(part);
        assert!(parts[0].len() - parts[2].len() <= 1, "{parts:?}");
        let (mut dealt, mut all) = (parts.concat(), scenario_names(selection));
        dealt.sort();
        all.sort();
        assert_eq!(dealt, all);
    }
}
