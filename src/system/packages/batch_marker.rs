//! Marks a plan that is only a part of the available updates. The next part would end its rollback, so that
//! waits for as long as a late failure is rolled back automatically.

use std::time::Duration;

use jiff::Timestamp;
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::{layout::SystemPathLayout, state_file};

use crate::{
    PackageError,
    plans::{self, Marker, plan_file_path, write_plan_file},
};

const MARKER_FILE: &str = "batch";
const PAUSE_AFTER_BATCH: Duration = Duration::from_secs(3600);

pub fn set_batch(
    layout: &SystemPathLayout,
    id: &PlanId,
    is_batch: bool,
) -> Result<(), PackageError> {
    let path = plan_file_path(layout, id, MARKER_FILE);
    if is_batch {
        write_plan_file(&path, Marker {})
    } else {
        Ok(state_file::remove_state_file(&path)?)
    }
}

/// Returns when the pause after the last batch ends, if that is still to come.
pub fn end_of_pause(
    layout: &SystemPathLayout,
    now: Timestamp,
) -> Result<Option<Timestamp>, PackageError> {
    let last = plans::plan_with_kept_rollback(layout)?;
    let batch = last.filter(|id| plan_file_path(layout, id, MARKER_FILE).exists());
    let confirmed = batch.and_then(|id| plans::plan_confirmed_at(layout, &id).ok()?);
    // A clock that was set back must not prolong it.
    let end =
        confirmed.filter(|at| *at <= now).and_then(|at| at.checked_add(PAUSE_AFTER_BATCH).ok());
    Ok(end.filter(|end| now < *end))
}
