//! Gives each update that converts data a plan of its own, and stores the steps that wait for
//! approval.

use lockkeeper_core::packages::{kept_back::KeepBackCode, plan::DataStep, version::NamedVersion};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    PackageError, PackageManager, ResolvedUpdates, SelectionCriteria,
    data_steps::{Approvals, load_data_packages},
};
use lockkeeper_selection::data_steps::{AdmittedSteps, DataStepRule, one_for_each_product};

use super::ages;

/// Resolves the ordinary updates, or else the next data step. They go first because they can be
/// rolled back, and the step then brings along only what cannot be installed without it.
pub(super) async fn resolve_updates_or_data_step(
    manager: &dyn PackageManager,
    layout: &SystemPathLayout,
    criteria: &SelectionCriteria,
) -> Result<ResolvedUpdates, PackageError> {
    // dnf lists nothing while a package is broken. The installation then refuses a data step.
    let installed = manager.installed_sources().await.unwrap_or_default();
    let rule = DataStepRule {
        known: load_data_packages(layout.root())?,
        installed: installed.into_iter().map(|package| package.binary).collect(),
        approved: Approvals::load(layout)?.approved,
        admitted: AdmittedSteps::None,
    };
    let resolve = async |admitted| {
        let data_steps = DataStepRule { admitted, ..rule.clone() };
        let criteria = SelectionCriteria { data_steps, ..criteria.clone() };
        ages::resolve_old_enough_updates(manager, layout, &criteria).await
    };
    // A release is installed whole, and named packages come without the others anyway.
    let is_given = criteria.release.is_some() || !criteria.only.is_empty();
    let mut found =
        resolve(if is_given { AdmittedSteps::All } else { AdmittedSteps::None }).await?;
    for step in kept_back_steps(&rule, &found, &KeepBackCode::NotRequested) {
        if found.plan.is_none() && !is_given {
            found = resolve(AdmittedSteps::OfProduct(step.product)).await?;
        }
    }
    if let Some(plan) = &mut found.plan {
        plan.converts = rule.known.steps_of(plan, &rule.installed);
    }
    let mut waiting = kept_back_steps(&rule, &found, &KeepBackCode::ConvertsData);
    // A recall never reverses a data step, so there is nothing to approve.
    for target in criteria.release.iter().flat_map(|release| &release.undo.targets) {
        let back = rule
            .known
            .find_step(&NamedVersion::new(&target.name, &target.version), &rule.installed);
        waiting.retain(|step| Some(step) != back.as_ref());
    }
    Approvals::update(layout, |approvals| approvals.waiting = waiting)?;
    Ok(found)
}

/// Returns one step for each product that is kept back with `code`.
fn kept_back_steps(
    rule: &DataStepRule,
    found: &ResolvedUpdates,
    code: &KeepBackCode,
) -> Vec<DataStep> {
    let kept = found.kept_back.iter().filter(|kept| kept.why.code == *code);
    let versions = kept.map(|kept| NamedVersion::new(&kept.name, &kept.version));
    let steps = versions.filter_map(|new| rule.known.find_step(&new, &rule.installed));
    one_for_each_product(steps.collect())
}
