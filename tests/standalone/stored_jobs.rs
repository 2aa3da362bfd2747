//! Checks that a job keeps its form in the state file.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use lockkeeper_core::cycle::{
    command::RunCommandCallerId,
    failure::{FailureStage, Halt},
    state::{Job, JobPurpose},
};

fn round_trip(stored: &str) -> Job {
    let job: Job = serde_json::from_str(stored).unwrap();
    assert_eq!(serde_json::to_string(&job).unwrap(), stored);
    job
}

#[test]
fn purposes_and_flags_are_stored_unchanged() {
    let command = JobPurpose::Command(RunCommandCallerId("admin".to_owned()));
    for (purpose, flags) in [
        (JobPurpose::Update, r#""image":false,"undone":null"#),
        (JobPurpose::Update, r#""image":true,"undone":null"#),
        (JobPurpose::Rehearsal, r#""image":false,"undone":null,"rehearsal":true"#),
        (command, r#""image":false,"undone":null,"command":"admin""#),
        (JobPurpose::Rollback, r#""image":false,"undone":null,"rollback":true"#),
    ] {
        for bits in 0..8 {
            let [reboot, now, boot] = [1, 2, 4].map(|bit| bits & bit != 0);
            let job = round_trip(&format!(
                r#"{{"plan":null,"reason":"r","always_reboot":{reboot},"now":{now},"at_boot":{boot},{flags}}}"#
            ));
            assert_eq!((&job.purpose, &job.failure), (&purpose, &None));
            assert_eq!([job.always_reboot, job.immediate, job.at_boot], [reboot, now, boot]);
        }
    }
}

#[test]
fn each_stage_of_a_failure_is_stored_unchanged() {
    let undone = |complete, halted| {
        format!(r#"{{"cause":"health","reason":"r","complete":{complete},"halted":{halted}}}"#)
    };
    for (undone, flags, stage, halt) in [
        ("null".to_owned(), r#","has_halted":true"#, "found", Halt::Needed),
        ("null".to_owned(), r#","missing":["web"],"alone":true"#, "found", Halt::Spared),
        (undone(true, false), r#","missing":["web"]"#, "rolled back", Halt::Needed),
        (undone(true, true), r#","alone":true"#, "rolled back", Halt::Spared),
        (undone(false, true), r#","failed_kernel_boot":"b""#, "not rolled back", Halt::Written),
        (undone(true, true), r#","has_halted":true,"cleared":true"#, "cleared", Halt::Written),
    ] {
        let start =
            r#"{"plan":null,"reason":"r","always_reboot":false,"now":false,"at_boot":false"#;
        let failure = round_trip(&format!(r#"{start},"image":false,"undone":{undone}{flags}}}"#))
            .failure
            .unwrap();
        let found = match failure.stage {
            FailureStage::Found { .. } => "found",
            FailureStage::RolledBack { .. } => "rolled back",
            FailureStage::NotRolledBack { .. } => "not rolled back",
            FailureStage::Cleared { .. } => "cleared",
        };
        assert_eq!((found, failure.halt), (stage, halt), "{undone}{flags}");
    }
}
