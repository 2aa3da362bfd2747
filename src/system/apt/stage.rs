//! Stages a plan: downloads its packages, verifies their digests, and checks that apt can install
//! them offline.

use std::collections::BTreeSet;

use lockkeeper_core::packages::plan::{PackageChange, PackageRemoval, Plan};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{plans, refusal::SimulationDifference, rollback_plan::RestoreMethod};

use super::{
    AptError, apt_get, footprint, installed,
    refused_downloads::download_and_note_missed,
    repository::{self, LocalRepository},
    saved_packages,
    simulation::{SimulatedInstall, Simulation, is_apt_name_for},
    space,
};

/// Returns whether a plan's staged packages and the packages saved for its rollback are intact.
pub async fn are_staged_packages_intact(layout: &SystemPathLayout, plan: &Plan) -> bool {
    repository::verify_debs(&LocalRepository::for_stage(layout, plan)).await.is_ok()
        && saved_packages::are_saved_packages_valid(layout, plan).await
}

/// Downloads and verifies a plan's packages, and saves the previous versions for a rollback.
pub async fn stage_plan(layout: &SystemPathLayout, plan: &Plan) -> Result<(), AptError> {
    let should_all_fit = space::make_room_for_stage(layout, plan).await?;
    let stage = LocalRepository::for_stage(layout, plan);
    download_and_note_missed(layout, &stage).await?;
    apt_get::remove_private_apt_cache(layout)?;
    repository::verify_debs(&stage).await?;
    verify_offline_install(layout, plan).await?;
    stage.sync_to_disk()?;
    saved_packages::save_previous_versions(layout, plan).await?;
    if should_all_fit { fail_if_underestimated(layout, plan) } else { Ok(()) }
}

/// Fails if packages were not saved for lack of room, so that the next check can choose a smaller batch.
fn fail_if_underestimated(layout: &SystemPathLayout, plan: &Plan) -> Result<(), AptError> {
    let saved = plans::load_rollback_plan(layout, &plan.id)?.unwrap_or_default();
    let entries = saved.packages.into_iter().chain(saved.removed);
    let unsaved: Vec<String> = entries
        .filter(|entry| matches!(entry.method, RestoreMethod::Missing { .. }))
        .map(|entry| entry.name)
        .collect();
    if saved.free_when_short.is_none() || !footprint::note_underestimated(layout, &unsaved)? {
        return Ok(());
    }
    let message = format!(
        "{} took more space than expected, so the update is planned again",
        unsaved.join(", ")
    );
    Err(AptError::Failed { operation: "saving the installed packages", message })
}

/// Checks with a simulation that apt installs exactly the plan from the stage alone, without
/// network access.
pub async fn verify_offline_install(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<(), AptError> {
    let stage = &LocalRepository::for_stage(layout, plan);
    repository::build_local_repository_index(layout, stage).await?;
    let simulation = repository::simulate_local_repository_install(layout, stage).await?;
    match compare_simulation_with_changes(stage.packages(), stage.removes(), &simulation) {
        None => Ok(()),
        Some(why) => Err(AptError::Differs { id: stage.id().clone(), why: why.to_string() }),
    }
}

/// Compares a simulation with the expected changes and removals. Returns `None` if they match
/// exactly.
#[must_use]
pub(crate) fn compare_simulation_with_changes(
    wanted: &[PackageChange],
    removes: &[PackageRemoval],
    simulation: &Simulation,
) -> Option<SimulationDifference> {
    let Simulation { installs, removes: by_apt, .. } = simulation;
    let expects_downgrades = repository::has_downgrade(wanted);
    let wanted: BTreeSet<String> = wanted.iter().map(installed::name_arch_version_spec).collect();
    let found: BTreeSet<String> = installs.iter().map(SimulatedInstall::spec).collect();
    let older = installs.iter().filter(|p| !expects_downgrades && p.is_downgrade());
    let is_same = |name: &str, p: &PackageRemoval| is_apt_name_for(name, &p.name, &p.arch);
    let kept = removes.iter().filter(|p| !by_apt.iter().any(|name| is_same(name, p)));
    let unwanted = by_apt.iter().filter(|name| !removes.iter().any(|p| is_same(name, p)));
    SimulationDifference::from_lists(&[
        ("without", wanted.difference(&found).map(String::as_str).collect()),
        ("with", found.difference(&wanted).map(String::as_str).collect()),
        ("downgrading", older.map(|p| p.name.as_str()).collect()),
        ("keeping", kept.map(|p| p.name.as_str()).collect()),
        ("removing", unwanted.map(String::as_str).collect()),
    ])
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::packages::plan::testing::sample_package_change;

    use super::*;
    use crate::simulation::parse_apt_simulation;

    #[test]
    fn difference_lists_missing_extra_kept_and_removed_packages() {
        let text = "Inst a [1] (2 Lab:stable [all])\nInst b [2] (1 Lab:stable [all])\n\
                    Remv old [1]\nRemv lib:i386 [1]\n";
        let found = parse_apt_simulation(text).unwrap();
        let all = "without c:all=1; with b:all=1; keeping lib; removing lib:i386";
        for ((name, from), removes, expected) in [
            (("b", Some("2")), [("old", "amd64"), ("lib", "i386")], None),
            (("b", None), [("old", "amd64"), ("lib", "i386")], Some("downgrading b")),
            (("c", Some("2")), [("old", "all"), ("lib", "amd64")], Some(all)),
        ] {
            let wanted = [("a", Some("1"), "2"), (name, from, "1")]
                .map(|(name, from, to)| sample_package_change(name, "all", from, to));
            let removes = removes.map(|(name, arch)| PackageRemoval {
                name: name.into(),
                arch: arch.into(),
                version: "1".into(),
            });
            let difference = compare_simulation_with_changes(&wanted, &removes, &found);
            assert_eq!(difference.map(|found| found.to_string()).as_deref(), expected);
        }
    }
}
