//! Stores the warnings from the last update check, such as broken package sources, and its report on
//! the channel. Otherwise a
//! restarted agent would report "up-to-date" until its next check.

use std::path::{Path, PathBuf};

use lockkeeper_core::{
    cycle::{state::State, verdict::Verdict},
    error::format_error_chain,
    packages::plan::PlanId,
};
use lockkeeper_host::state_file;
use lockkeeper_releases::report::ChannelCheckReport;
use serde::{Deserialize, Serialize};
use tracing::warn;

const VERDICT_NOTES_SCHEMA: u32 = 1;

/// The findings of an update check that are shown to administrators. They affect no decision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckNotes {
    pub notes: Vec<Verdict>,
    #[serde(default, skip_serializing_if = "follows_no_channel")]
    pub channel: ChannelCheckReport,
    /// The warning about a plan, for as long as it is staged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub of_stage: Option<(PlanId, Verdict)>,
}

impl CheckNotes {
    /// Returns the warning about the plan that waits for its installation.
    pub(super) fn stage_warning(&self, state: &State) -> Option<&Verdict> {
        let staged = state.staged.as_ref().filter(|_| state.phase.job_holding_slot().is_none())?;
        self.of_stage.as_ref().filter(|(id, _)| *id == staged.plan.id).map(|(_, warning)| warning)
    }
}

fn follows_no_channel(report: &ChannelCheckReport) -> bool {
    report.channel.is_empty()
}

#[derive(Debug, Serialize, Deserialize)]
struct StoredVerdictNotes {
    schema: u32,
    #[serde(flatten)]
    notes: CheckNotes,
}

fn verdict_notes_path(state_dir: &Path) -> PathBuf {
    state_dir.join("notes.json")
}

pub(super) fn load_verdict_notes(state_dir: &Path) -> CheckNotes {
    let stored = state_file::read_state_file::<StoredVerdictNotes>(
        &verdict_notes_path(state_dir),
        VERDICT_NOTES_SCHEMA,
    )
    .ok()
    .flatten();
    stored.map_or_default(|document| document.notes)
}

/// Saves the informational verdicts of the last update check, if they changed. A write error is
/// only logged, because the next check tries again.
pub(super) fn save_verdict_notes(state_dir: &Path, notes: &CheckNotes) {
    if load_verdict_notes(state_dir) == *notes {
        return;
    }
    let document = StoredVerdictNotes { schema: VERDICT_NOTES_SCHEMA, notes: notes.clone() };
    if let Err(error) = state_file::write_state_file(&verdict_notes_path(state_dir), &document) {
        warn!("{}", format_error_chain(&error));
    }
}
