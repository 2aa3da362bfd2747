//! Narrows a plan down to the packages that an administrator has named (`rebootctl apply PACKAGE`).

use lockkeeper_config::settings::PhasedUpdatePolicy;
use lockkeeper_core::{
    change::Change,
    packages::{
        forward_only::{is_grub, is_shim},
        kept_back::{KeepBackCode, KeepBackReason},
        named::NamedPackages,
        plan::{PackageChange, Plan},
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

/// Fails if one of the `named` packages has an update that is not in the plan.
pub(super) fn refuse_if_kept_back(
    named: &NamedPackages,
    found: &ResolvedUpdates,
) -> Result<(), AptError> {
    let planned = || found.plan.iter().flat_map(|plan| &plan.packages);
    let kept = found.kept_back.iter().find(|kept| {
        named.packages.contains(&kept.name) && planned().all(|package| package.name != kept.name)
    });
    kept.map_or(Ok(()), |kept| {
        Err(refusal(format!("{} {} is kept back: {}", kept.name, kept.version, kept.why.text)))
    })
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
    refuse_if_kept_back(&matched, &found)?;
    let Some(whole) = &found.plan else {
        return Ok(ResolvedUpdates { named: Some(matched), ..found });
    };
    // A new shim may refuse to start the installed GRUB.
    let has_shim =
        planned().any(|package| is_shim(&package.name) && wanted.contains(&package.name));
    let requested: Vec<PackageChange> = planned()
        .filter(|package| wanted.contains(&package.name) || (has_shim && is_grub(&package.name)))
        .cloned()
        .collect();
    let plan = part_of_plan(layout, whole, &requested, phased).await?;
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

/// Returns the part of `whole` that apt needs to install `wanted`. Fails if apt would change anything else.
pub(super) async fn part_of_plan(
    layout: &SystemPathLayout,
    whole: &Plan,
    wanted: &[PackageChange],
    phased: PhasedUpdatePolicy,
) -> Result<Option<Plan>, AptError> {
    if wanted.is_empty() {
        return Ok(None);
    }
    let specs: Vec<String> = wanted.iter().map(name_arch_version_spec).collect();
    let command: Vec<&str> =
        ["install", "--"].into_iter().chain(specs.iter().map(String::as_str)).collect();
    let needed =
        simulate_apt_get(layout, &command, phased, VersionVisibility::WithoutHidden).await?;
    let (mut packages, mut removes) = (whole.packages.clone(), whole.removes.clone());
    packages.retain(|package| {
        needed.installs.iter().any(|install| {
            (&install.name, &install.arch, &install.to)
                == (&package.name, &package.arch, &package.to)
        })
    });
    removes.retain(|removal| {
        needed.removes.iter().any(|name| is_apt_name_for(name, &removal.name, &removal.arch))
    });
    if (packages.len(), removes.len()) != (needed.installs.len(), needed.removes.len()) {
        return Err(refusal("they cannot be installed without the other updates".to_owned()));
    }
    Ok(Plan::new(packages).map(|plan| plan.with_removals(removes)))
}
