//! Updates that were confirmed before their reboot: marks them, blames them for a failure of that
//! reboot, and rolls them back.

use std::{collections::BTreeSet, path::PathBuf};

use jiff::Timestamp;
use lockkeeper_api::executor::Refusal;
use lockkeeper_apt::kernel::added_kernel_releases;
use lockkeeper_core::{
    cycle::blocker::CycleBlockerKind,
    health::{EarlierUpdates, Evidence, HealthReport},
    packages::{
        earlier::plans_to_roll_back,
        kernel_name::is_kernel_package,
        old_code::{self, OldCode},
        plan::{PackageChange, Plan, PlanId},
        version::NamedVersion,
    },
};
use lockkeeper_host::{layout::SystemPathLayout, state_file};
use lockkeeper_packages::{
    PackageError, plans, quarantine,
    unbooted::{self, UnbootedMarker, UnbootedPlan},
};
use serde::{Deserialize, Serialize};

use crate::{
    context::ExecutorContext,
    cycle::confirm,
    error::WorkloadError,
    package_manager::detect_package_manager,
    workloads::{attribution::Attribution, record_file},
};

const BLAME_SCHEMA: u32 = 1;

/// The earlier updates that the last health check has blamed.
#[derive(Default, Serialize, Deserialize)]
struct BlamedUpdates {
    schema: u32,
    /// Identifies the cycle by its workload record.
    recorded: Timestamp,
    /// The failures that the rest was found for.
    missing: Vec<String>,
    /// The newest first.
    plans: Vec<PlanId>,
    suspects: Vec<(NamedVersion, String)>,
    /// The packages of `plans` that have taken effect with the reboot.
    versions: Vec<NamedVersion>,
}

fn blame_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("earlier-updates.json")
}

fn load_blame(context: &ExecutorContext) -> Result<Option<BlamedUpdates>, WorkloadError> {
    let blame: Option<BlamedUpdates> =
        state_file::read_state_file(&blame_path(&context.layout), BLAME_SCHEMA)?;
    let Some(blame) = blame else { return Ok(None) };
    let record = record_file::load_workload_record(context)?;
    Ok(record.is_some_and(|record| record.taken == blame.recorded).then_some(blame))
}

fn plans_installed_in(
    layout: &SystemPathLayout,
    boot: &str,
) -> Result<Vec<UnbootedPlan>, PackageError> {
    let mut plans = unbooted::list_unbooted_plans(layout)?;
    plans.retain(|unbooted| unbooted.marker.boot == boot);
    Ok(plans)
}

fn waiting_packages(unbooted: &UnbootedPlan) -> impl Iterator<Item = &PackageChange> {
    unbooted.plan.packages.iter().filter(|package| unbooted.marker.waiting.contains(&package.name))
}

/// Marks the plan that is about to be confirmed if its cycle has left a reboot pending.
pub(crate) async fn mark_if_reboot_is_pending(
    context: &ExecutorContext,
    id: &PlanId,
    reboot: impl Future<Output = Result<Evidence, WorkloadError>>,
    old_code: impl Future<Output = OldCode>,
) -> Result<(), WorkloadError> {
    let (layout, boot) = (&context.layout, context.systemd.current_boot_id().await?.0);
    let Some(record) = record_file::load_workload_record(context)? else { return Ok(()) };
    if plans::plan_confirmed_at(layout, id)?.is_some() || !plans::is_plan_stored(layout, id) {
        return Ok(());
    }
    let mut marker = None;
    if record.boot_id == boot
        && let Evidence::Yes { reasons } = reboot.await?
    {
        let mut named = old_code::of_reboot_reasons(&reasons);
        // The reason may be a service that cannot be restarted, such as a hypervisor.
        named.extend(old_code.await);
        let packages = plans::load_stored_plan(layout, id)?.packages.into_iter();
        let waiting = packages
            .filter(|package| package.likely_needs_reboot() || named.contains_key(&package.name));
        marker =
            Some(UnbootedMarker { boot, waiting: waiting.map(|package| package.name).collect() });
    }
    Ok(unbooted::set_marker(layout, id, marker)?)
}

/// Returns why the machine must not reboot, if that would put a quarantined version into effect.
/// Kernels have a check of their own.
pub(crate) async fn find_reboot_refusal(
    context: &ExecutorContext,
) -> Result<Option<Refusal>, WorkloadError> {
    let layout = &context.layout;
    let (plans, quarantine) = (
        plans_installed_in(layout, &context.systemd.current_boot_id().await?.0)?,
        quarantine::load_quarantine(layout)?,
    );
    for package in
        plans.iter().flat_map(waiting_packages).filter(|package| !is_kernel_package(&package.name))
    {
        let versions = [package.source_version(), NamedVersion::new(&package.name, &package.to)];
        if let Some(why) = versions.iter().find_map(|version| quarantine.keep_back_reason(version))
            && detect_package_manager(layout)?
                .installed_versions()
                .await?
                .get(&package.name_arch_key())
                == Some(&package.to)
        {
            let reason = format!(
                "a reboot would start an installed update that has failed: {}; reboots wait until that is lifted or a newer version arrives",
                why.text
            );
            return Ok(Some(Refusal::new(CycleBlockerKind::Quarantined, reason)));
        }
    }
    Ok(None)
}

/// Returns the plan of an earlier cycle that has installed the kernel `release`.
pub(crate) fn find_plan_of_kernel(
    layout: &SystemPathLayout,
    release: &str,
) -> Result<Option<Plan>, PackageError> {
    let mut plans =
        unbooted::list_unbooted_plans(layout)?.into_iter().map(|unbooted| unbooted.plan);
    Ok(plans.find(|plan| added_kernel_releases(plan).any(|added| added == release)))
}

/// Adds to the `report` of a failure which earlier updates may have caused it, if the cycle has
/// rebooted into any. `kernel` is the one that has failed its trial.
pub(crate) async fn blame_earlier_updates(
    context: &ExecutorContext,
    report: &mut HealthReport,
    kernel: Option<&str>,
) -> Result<(), WorkloadError> {
    let Some(record) = record_file::load_workload_record(context)? else { return Ok(()) };
    let earlier = plans_installed_in(&context.layout, &record.boot_id)?;
    if earlier.is_empty() || record.boot_id == context.systemd.current_boot_id().await?.0 {
        return Ok(());
    }
    let known = load_blame(context)?.filter(|blame| blame.missing == report.missing);
    let blame = if let Some(blame) = known {
        blame
    } else {
        let (mut blamed, mut suspects) = (BTreeSet::new(), Vec::new());
        for UnbootedPlan { plan, .. } in &earlier {
            let found = Attribution::find(context, &plan.id, &report.missing, &record.units).await;
            let found = found.map_or_default(|found| found.direct_suspects());
            if !found.is_empty() || added_kernel_releases(plan).any(|added| Some(added) == kernel) {
                blamed.insert(&plan.id);
            }
            suspects.extend(found);
        }
        let mut versions = Vec::new();
        if blamed.is_empty() && report.suspects.is_empty() {
            let waiting = earlier.iter().filter(|unbooted| !unbooted.marker.waiting.is_empty());
            blamed.extend(waiting.map(|unbooted| &unbooted.plan.id));
            versions.extend(
                earlier.iter().flat_map(waiting_packages).map(PackageChange::source_version),
            );
        }
        let all: Vec<&Plan> = earlier.iter().map(|unbooted| &unbooted.plan).collect();
        let plans = plans_to_roll_back(&all, |plan| blamed.contains(&plan.id))
            .iter()
            .map(|plan| plan.id.clone())
            .collect();
        let blame = BlamedUpdates {
            schema: BLAME_SCHEMA,
            recorded: record.taken,
            missing: report.missing.clone(),
            plans,
            suspects,
            versions,
        };
        state_file::write_state_file(&blame_path(&context.layout), &blame)?;
        blame
    };
    if !blame.suspects.is_empty() {
        report.details.changed.clone_from(&report.details.workloads);
    }
    for (version, tie) in blame.suspects {
        report.suspects.push(version);
        report.suspect_packages.push(tie);
    }
    report.earlier = blame
        .plans
        .into_iter()
        .next()
        .map(|newest| EarlierUpdates { newest, versions: blame.versions });
    Ok(())
}

/// Returns the earlier plans that are rolled back after the failed plan `id`, the newest first.
pub(crate) fn blamed_plans(
    context: &ExecutorContext,
    id: &PlanId,
) -> Result<Vec<PlanId>, WorkloadError> {
    let mut blamed = load_blame(context)?.unwrap_or_default().plans;
    blamed.retain(|other| other != id && plans::is_plan_stored(&context.layout, other));
    Ok(blamed)
}

/// Deletes the files of the earlier plans that the ending cycle has rolled back.
pub(crate) fn clean_up(layout: &SystemPathLayout) -> Result<(), WorkloadError> {
    let blame: Option<BlamedUpdates> =
        state_file::read_state_file(&blame_path(layout), BLAME_SCHEMA)?;
    for id in blame.unwrap_or_default().plans {
        if plans::has_rollback_started(layout, &id)? {
            confirm::delete_confirmed_plan_files(layout, &id)?;
        }
    }
    Ok(state_file::remove_state_file(&blame_path(layout))?)
}
