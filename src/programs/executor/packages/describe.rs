//! The `Describe`, `Changelogs` and `Cves` methods: details of a staged plan for display to administrators.
//! No decision depends on them.

use std::collections::BTreeSet;

use lockkeeper_api::executor::{
    Changelog, PackageDetails, PackageRollbackMethod, PlanDiskSpace, StagedPlanDetails,
};
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_fleet::pending::{CvesByPackage, find_cve_ids};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    PackageError,
    file_system::{SpaceRequirement, UsedSpace},
    plans,
    rollback_plan::{RestoreMethod, RollbackEntry},
};

use crate::{package_manager, reboot::kernel_trial};

/// Returns the details of a staged plan: why each package is included and how it would be rolled
/// back.
pub async fn describe_staged_plan(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<StagedPlanDetails, PackageError> {
    let plan = plans::load_stored_plan(layout, id)?;
    let manager = package_manager::detect_package_manager(layout)?;
    let rollback = plans::load_rollback_plan(layout, id)?.filter(|back| back.matches_plan(&plan));
    // The rollback plan has one entry per package, in the same order as the update plan.
    let earlier = |index: usize| rollback.as_ref().and_then(|back| back.packages.get(index));
    let mut packages = Vec::new();
    for (index, package) in plan.packages.iter().enumerate() {
        let needed_by = match package.from {
            None => manager.staged_packages_depending_on(id, &package.name).await?,
            Some(_) => Vec::new(),
        };
        packages.push(PackageDetails {
            name: package.name.clone(),
            arch: package.arch.clone(),
            why: package.inclusion_reason().name().to_owned(),
            needed_by,
            asks_for_reboot: package.likely_needs_reboot(),
            rollback: earlier(index).map(rollback_method),
        });
    }
    let rollback = rollback.unwrap_or_default();
    let release = plans::load_plan_channel_release(layout, id)?.map(|source| source.version);
    let mut disk = None;
    if plan.image.is_none() && plans::is_staged(layout, id) {
        let needs = manager.installation_needs(&plan).await?.disk;
        let all = needs.iter().fold(SpaceRequirement::default(), SpaceRequirement::plus);
        let staged = UsedSpace::of(&layout.plan_dir(id)).bytes;
        disk = Some(PlanDiskSpace { staged, installation: all.bytes + all.peak_bytes });
    }
    let old_kernels = Vec::new();
    Ok(StagedPlanDetails {
        id: id.clone(),
        release,
        slot: None,
        packages,
        without_rollback: rollback.obstacles(),
        skipped_files: rollback.skipped_files,
        old_kernels,
        kernel_trial: kernel_trial::describe_plan(layout, &plan),
        disk,
    })
}

fn rollback_method(earlier: &RollbackEntry) -> PackageRollbackMethod {
    match &earlier.method {
        RestoreMethod::Remove { .. } => PackageRollbackMethod::Remove,
        RestoreMethod::Archive { .. } => PackageRollbackMethod::Archive,
        RestoreMethod::Repacked { .. } => PackageRollbackMethod::Repacked,
        RestoreMethod::Missing { why, .. } => PackageRollbackMethod::Missing { why: why.clone() },
    }
}

/// Returns the new changelog entries of the plan's packages named `name`, or of all its packages if
/// `name` is empty.
pub async fn read_plan_changelogs(
    layout: &SystemPathLayout,
    id: &PlanId,
    name: &str,
) -> Result<Vec<Changelog>, PackageError> {
    let plan = plans::load_stored_plan(layout, id)?;
    let manager = package_manager::detect_package_manager(layout)?;
    let mut found = Vec::new();
    for package in plan.packages.iter().filter(|p| name.is_empty() || p.name == name) {
        let news = manager.changelog(id, package).await?;
        let (text, urgency) = news.map(|news| (news.text, news.urgency)).unzip();
        found.push(Changelog {
            name: package.name.clone(),
            arch: package.arch.clone(),
            urgency: urgency.flatten(),
            text,
        });
    }
    Ok(found)
}

/// Returns the CVE ids in the new changelog entries of the staged plan's packages with these `names`.
/// A package without a changelog is left out.
pub async fn read_plan_cves(
    layout: &SystemPathLayout,
    id: &PlanId,
    names: &[&str],
) -> Result<CvesByPackage, PackageError> {
    let mut found = CvesByPackage::new();
    if !plans::is_staged(layout, id) {
        return Ok(found);
    }
    let plan = plans::load_stored_plan(layout, id)?;
    let manager = package_manager::detect_package_manager(layout)?;
    let wanted = || plan.packages.iter().filter(|package| names.contains(&package.name.as_str()));
    let mut read_versions = BTreeSet::new();
    for package in wanted() {
        let text = manager.staged_changelog_text(id, package).await?;
        if !text.is_empty() {
            found.insert(package.name.clone(), find_cve_ids(&text));
            read_versions.insert(&package.to);
        }
    }
    // A package may link to the changelog of another one from the same source.
    for package in wanted().filter(|package| read_versions.contains(&package.to)) {
        found.entry(package.name.clone()).or_default();
    }
    Ok(found)
}
