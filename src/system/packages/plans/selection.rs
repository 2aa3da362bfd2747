//! Stores the plan that a check has selected, and what selected it: the rules, apt's pins and the
//! channel's release.

use lockkeeper_core::packages::plan::{Plan, PlanId};
use lockkeeper_host::{layout::SystemPathLayout, state_file};
use lockkeeper_releases::release_state::PlanSourceRelease;
use serde::{Deserialize, Serialize};

use super::{is_transaction_under_way, plan_file_path, read_plan_file, write_plan_file};
use crate::{PackageError, durable};

/// Written by every check that selects the plan.
const RULES_ID_FILE: &str = "chosen.json";

#[derive(Serialize, Deserialize)]
struct RulesIdFile {
    by: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pins: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct PlanChannelReleaseFile {
    release: PlanSourceRelease,
}

/// Stores a plan so that it can be staged, together with the rules and pins that selected it and
/// its channel release, if any. Does nothing while a transaction of the plan is under way, because
/// the versions that it upgrades from must no longer change.
pub fn store_plan(
    layout: &SystemPathLayout,
    plan: &Plan,
    rules_id: &str,
    digest_of_pins: Option<String>,
    release: Option<&PlanSourceRelease>,
) -> Result<(), PackageError> {
    if is_transaction_under_way(layout, &plan.id)? {
        return Ok(());
    }
    let parent_dir =
        if plan.image.is_some() { layout.image_plans_dir() } else { layout.package_plans_dir() };
    let dir = parent_dir.join(plan.id.as_str());
    if !dir.exists() {
        durable::create_dir(&dir)?;
        durable::sync_path_to_disk(&parent_dir)?;
    }
    store_plan_channel_release(layout, &plan.id, release)?;
    let chosen = RulesIdFile { by: rules_id.to_owned(), pins: digest_of_pins };
    write_plan_file(&dir.join(RULES_ID_FILE), chosen)?;
    write_plan_file(&dir.join("plan.json"), plan)
}

/// Returns the id of the selection rules that last selected the plan, or `None` if none is stored.
pub fn selection_rules_id(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<Option<String>, PackageError> {
    Ok(read_plan_file::<RulesIdFile>(&plan_file_path(layout, id, RULES_ID_FILE))?
        .map(|chosen| chosen.by))
}

/// Returns the digest of the pins under which the plan was last selected, if one is stored.
pub fn digest_of_pins_at_check(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<Option<String>, PackageError> {
    Ok(read_plan_file::<RulesIdFile>(&plan_file_path(layout, id, RULES_ID_FILE))?
        .and_then(|chosen| chosen.pins))
}

/// Stores which channel release a plan belongs to. `None` deletes that information.
fn store_plan_channel_release(
    layout: &SystemPathLayout,
    id: &PlanId,
    release: Option<&PlanSourceRelease>,
) -> Result<(), PackageError> {
    let path = plan_file_path(layout, id, "release.json");
    match release {
        Some(release) => {
            write_plan_file(&path, PlanChannelReleaseFile { release: release.clone() })
        }
        None => Ok(state_file::remove_state_file(&path)?),
    }
}

/// Returns the channel release that a plan belongs to, if any.
pub fn load_plan_channel_release(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<Option<PlanSourceRelease>, PackageError> {
    Ok(read_plan_file::<PlanChannelReleaseFile>(&plan_file_path(layout, id, "release.json"))?
        .map(|stored| stored.release))
}
