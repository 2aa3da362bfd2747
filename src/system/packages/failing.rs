//! Marks a confirmed plan while one of its services fails. Its rollback is then discarded neither for its
//! age nor for its size.

use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::{layout::SystemPathLayout, state_file};

use crate::{
    PackageError,
    plans::{FAILING_MARKER, Marker, plan_file_path, write_plan_file},
};

pub fn set_failing(
    layout: &SystemPathLayout,
    id: &PlanId,
    is_now: bool,
) -> Result<(), PackageError> {
    let path = plan_file_path(layout, id, FAILING_MARKER);
    match (path.exists(), is_now) {
        (false, true) => write_plan_file(&path, Marker {}),
        (true, false) => Ok(state_file::remove_state_file(&path)?),
        _ => Ok(()),
    }
}

#[must_use]
pub fn is_failing(layout: &SystemPathLayout, id: &PlanId) -> bool {
    plan_file_path(layout, id, FAILING_MARKER).exists()
}
