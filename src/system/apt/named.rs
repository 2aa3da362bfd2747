//! Narrows a plan down to the packages that an administrator has named (`rebootctl apply PACKAGE`).

use lockkeeper_config::settings::PhasedUpdatePolicy;
use lockkeeper_core::{
    change::Change,
    packages::{
        forward_only::{is_grub, is_shim},
        kept_back::{KeepBackCode, KeepBackReason},
        named::NamedPackages,
        plan::Plan,
    },
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::ResolvedUpdates;

use super::{
    AptError,
    installed::name_arch_version_spec,
    search::{VersionVisibility, simulate_apt_get},
    simulation::is_apt_name_for,
    source_packages,
};

fn refusal(message: String) -> AptError {
    AptError::Failed { operation: "choosing the named packages", message }
}

/// Keeps the updates of `names` in `found`, with what they need. The result is a part of the plan that
/// the machine's rules allow. Fails if the rules keep one of the named updates back.
pub(super) async fn keep_only_named(
    layout: &SystemPathLayout,
    found: ResolvedUpdates,
    names: &[String],
    phased: PhasedUpdatePolicy,
) -> Result<ResolvedUpdates, AptError> {
    let mut matched = NamedPackages::find(names, &source_packages::query_installed(layout).await?);
    let wanted = &matched.packages;
    if wanted.is_empty() {
        return Ok(ResolvedUpdates { named: Some(matched), ..ResolvedUpdates::default() });
    }
    let planned = || found.plan.iter().flat_map(|plan| &plan.packages);
    let mut kept_back = found.kept_back.clone();
    if let Some(kept) = kept_back.iter().find(|kept| {
        wanted.contains(&kept.name) && planned().all(|package| package.name != kept.name)
    }) {
        return Err(refusal(format!(
            "{} {} is kept back: {}",
            kept.name, kept.version, kept.why.text
        )));
    }
    let Some(whole) = &found.plan else {
        return Ok(ResolvedUpdates { named: Some(matched), ..found });
    };
    // A new shim may refuse to start the installed GRUB.
    let has_shim =
        planned().any(|package| is_shim(&package.name) && wanted.contains(&package.name));
    let specs: Vec<String> = planned()
        .filter(|package| wanted.contains(&package.name) || (has_shim && is_grub(&package.name)))
        .map(name_arch_version_spec)
        .collect();
    let mut plan = None;
    if !specs.is_empty() {
        let command: Vec<&str> =
            ["install", "--"].into_iter().chain(specs.iter().map(String::as_str)).collect();
        let needed =
            simulate_apt_get(layout, &command, phased, VersionVisibility::WithoutHidden).await?;
        let packages: Vec<_> = planned()
            .filter(|package| {
                needed.installs.iter().any(|install| {
                    (&install.name, &install.arch, &install.to)
                        == (&package.name, &package.arch, &package.to)
                })
            })
            .cloned()
            .collect();
        let removes: Vec<_> = whole
            .removes
            .iter()
            .filter(|removal| {
                needed
                    .removes
                    .iter()
                    .any(|name| is_apt_name_for(name, &removal.name, &removal.arch))
            })
            .cloned()
            .collect();
        if (packages.len(), removes.len()) != (needed.installs.len(), needed.removes.len()) {
            return Err(refusal("they cannot be installed without the other updates".to_owned()));
        }
        plan = Plan::new(packages).map(|plan| plan.with_removals(removes));
    }
    let why = KeepBackReason::new(KeepBackCode::NotRequested, "an urgent fix goes first");
    let is_planned = |name: &str| {
        plan.iter().flat_map(|plan| &plan.packages).any(|package| package.name == name)
    };
    kept_back.extend(
        Change::from(whole).kept_back(&why).into_iter().filter(|kept| !is_planned(&kept.name)),
    );
    if let Some(plan) = &plan {
        matched.add_plan(plan);
    }
    Ok(ResolvedUpdates { plan, kept_back, named: Some(matched), ..ResolvedUpdates::default() })
}
