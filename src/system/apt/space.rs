//! Makes room for a plan, and says what an administrator can do if there is too little.

use std::path::Path;

use lockkeeper_core::packages::plan::Plan;
use lockkeeper_host::{layout::SystemPathLayout, mounts::mount_point};
use lockkeeper_packages::{
    file_system::{self, SpaceRequirement, UsedSpace},
    held_space, plans,
    shortage::{DiskResource, SpaceShortage},
};

use super::{
    AptError,
    footprint::{Footprint, Steps},
    kernel::kernel_release_from_package_name,
    old_kernels, repository, simulation,
};

const NEEDED_FOR_UPDATE: &str = "the next update needs the space";

/// Returns the shortage for `needs` that is left once apt's cache and `reclaimable` are deleted.
pub(crate) fn find_shortage(
    layout: &SystemPathLayout,
    needs: Vec<SpaceRequirement>,
    reclaimable: UsedSpace,
) -> Result<Option<SpaceShortage>, AptError> {
    let freed = [reclaimable, UsedSpace::of(&layout.apt_cache_path())].into_iter().sum();
    file_system::find_shortage_after_freeing(needs, layout.state_dir(), freed)
}

/// Deletes the other stages and then the kept rollbacks, as far as `plan` needs their space with its rollback. Returns
/// whether that fits then. Fails if not even the plan alone does.
pub(crate) async fn make_room_for_stage(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<bool, AptError> {
    let footprint = Footprint::of_offered(layout, plan).await?;
    let (all, least) =
        (footprint.needs(plan, Steps::All), footprint.needs(plan, Steps::WithoutSaving));
    // An older stage stays useful until the new one is complete.
    if is_state_dir_short(layout, &all) {
        plans::prune_package_plans(layout, &plan.id)?;
    }
    discard_rollbacks_for(layout, &all)?;
    fail_if_short(layout, least).await?;
    Ok(find_shortage(layout, all, UsedSpace::default())?.is_none())
}

/// Fails if the new versions do not fit in addition to the files that they replace, which a file
/// system snapshot keeps.
pub(crate) async fn make_room_for_snapshot(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<(), AptError> {
    let needs = Footprint::of_staged(layout, plan).await?.needs_beside_snapshot(plan);
    discard_rollbacks_for(layout, &needs)?;
    fail_if_short(layout, needs).await
}

fn is_state_dir_short(layout: &SystemPathLayout, needs: &[SpaceRequirement]) -> bool {
    let shortage = find_shortage(layout, needs.to_vec(), UsedSpace::default()).ok().flatten();
    shortage.is_some_and(|shortage| shortage.mount == mount_point(layout.state_dir()))
}

fn discard_rollbacks_for(
    layout: &SystemPathLayout,
    needs: &[SpaceRequirement],
) -> Result<(), AptError> {
    held_space::discard_rollbacks_while(layout, NEEDED_FOR_UPDATE, || {
        is_state_dir_short(layout, needs)
    })
    .map(drop)
}

/// Deletes the kept rollbacks for an installation that has found the disk full. Returns whether there were any.
pub(crate) fn discard_rollbacks_for_space(layout: &SystemPathLayout) -> Result<bool, AptError> {
    held_space::discard_rollbacks_while(layout, NEEDED_FOR_UPDATE, || true)
}

/// Turns a shortage into an error that suggests remedies.
pub(crate) async fn fail_if_short(
    layout: &SystemPathLayout,
    needs: Vec<SpaceRequirement>,
) -> Result<(), AptError> {
    let Some(shortage) = find_shortage(layout, needs, UsedSpace::default())? else { return Ok(()) };
    let remedies = suggest_disk_space_remedies(layout, &shortage).await;
    Err(AptError::Space { shortage, remedies })
}

/// Deletes the stage of `plan` if staging it again would be better: its installation no longer fits beside it, or
/// there is now room for the packages that could not be saved.
pub(crate) async fn discard_outdated_stage(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<(), AptError> {
    if !plans::is_staged(layout, &plan.id) || plans::is_plan_in_use(layout, &plan.id) {
        return Ok(());
    }
    let footprint = Footprint::of_staged(layout, plan).await?;
    let fits = |steps| {
        find_shortage(layout, footprint.needs(plan, steps), UsedSpace::default())
            .map(|found| found.is_none())
    };
    let free = file_system::measure_room(layout.state_dir())?.bytes
        + UsedSpace::of(&layout.apt_cache_path()).bytes;
    let free_before =
        plans::load_rollback_plan(layout, &plan.id)?.and_then(|back| back.free_when_short);
    let has_more_room = free_before.is_some_and(|before| free > file_system::with_margin(before));
    if !fits(Steps::Installation)? || (has_more_room && fits(Steps::All)?) {
        repository::clear_stage_and_rollback(layout, &plan.id)?;
    }
    Ok(())
}

/// Suggests commands with which an administrator can free space on the file system that is too
/// small.
pub(crate) async fn suggest_disk_space_remedies(
    layout: &SystemPathLayout,
    shortage: &SpaceShortage,
) -> Vec<String> {
    let mut remedies = Vec::new();
    let old_kernels = autoremovable_kernels(layout, &shortage.mount).await;
    if !old_kernels.is_empty() {
        remedies.push(format!("`apt-get autoremove` would remove {}", old_kernels.join(", ")));
    }
    let cache = layout.path_under_root("var/cache/apt/archives");
    if shortage.resource == DiskResource::Bytes
        && mount_point(&cache) == shortage.mount
        && UsedSpace::of(&cache).bytes >= shortage.deficit()
    {
        remedies.push("`apt-get clean` would make room".to_owned());
    }
    remedies
}

/// Returns the kernels that `apt-get autoremove` would remove, if /boot is on the file system at
/// `mount`. apt spares the running kernel and the previous one.
async fn autoremovable_kernels(layout: &SystemPathLayout, mount: &Path) -> Vec<String> {
    if mount_point(&layout.path_under_root("boot")) != mount {
        return Vec::new();
    }
    let result = old_kernels::autoremove_simulation(layout).run_unchecked().await;
    // The list is only a hint for the administrator, so ignore apt's failures.
    let found = result
        .ok()
        .and_then(|done| simulation::parse_apt_simulation(&done.stdout).ok())
        .unwrap_or_default();
    found
        .removes
        .into_iter()
        .filter(|name| kernel_release_from_package_name(name).is_some())
        .collect()
}
