//! The file in which the timer of a channel directory keeps its state and its report.

use std::path::Path;

use jiff::Timestamp;
use lockkeeper_core::text::sanitize_to_one_line;
use lockkeeper_host::state_file;
use lockkeeper_releases::routine_report::{
    ROUTINE_STATE_FILE, ROUTINE_STATE_SCHEMA, RoutineReport,
};
use lockkeeper_routine::state::RoutineState;

use crate::error::CliError;

/// Returns the state after the timer's last run, or `None` if there has been none.
pub(super) fn read_state(dir: &Path) -> Result<Option<RoutineState>, CliError> {
    let state = state_file::read_state_file(&dir.join(ROUTINE_STATE_FILE), ROUTINE_STATE_SCHEMA);
    state.map_err(CliError::from_error)
}

/// The agent reads the file too.
pub(super) fn write_state(dir: &Path, state: &RoutineState) -> Result<(), CliError> {
    let path = dir.join(ROUTINE_STATE_FILE);
    let written =
        state_file::replace_file_atomically(&path, &serde_json::to_vec_pretty(state)?, 0o644);
    written.map_err(|error| CliError::cannot_write(&path, &error))
}

/// Returns a line for each wait and each problem.
pub(super) fn format_report(report: &RoutineReport, now: Timestamp) -> String {
    let problems = report.problems_at(now).into_iter().map(|text| format!("problem: {text}"));
    report
        .waits
        .iter()
        .cloned()
        .chain(problems)
        .map(|text| sanitize_to_one_line(&text) + "\n")
        .collect()
}
