//! Completes an upgrade that [undoes a recalled release](lockkeeper_releases::undo): removes what that release has
//! added, and explains what does not go back.

use lockkeeper_core::packages::{
    kept_back::{KeepBackCode, KeepBackReason, KeptBackPackage},
    kernel_name::{KernelPart, kernel_release_from_package_name},
    plan::PackageRemoval,
};
use lockkeeper_host::boot::running_kernel_release;

use crate::{
    AptError, installed,
    kernel::is_needed_by_kernel,
    removals,
    search::{UpgradeSearch, VersionVisibility, find_undo_targets, simulate_apt_get},
    simulation::{SimulatedInstall, Simulation, is_apt_name_for},
};

/// Returns the search's proposal with the removal of the packages that the recalled release has added, as far as
/// nothing needs them. The running kernel stays, and so does a package that somebody has asked for since.
pub(crate) async fn remove_brought_packages(
    search: &UpgradeSearch<'_>,
) -> Result<Simulation, AptError> {
    let mut proposal = search.proposal.clone();
    let mut left = find_removable(search).await?;
    if left.is_empty() || proposal.installs.is_empty() {
        return Ok(proposal);
    }
    search.write_constraints().await?;
    if let Some(without_all) = simulate_removal(search, &proposal, &left).await {
        return Ok(without_all);
    }
    // Each removal may free another package.
    while let Some((index, smaller)) = remove_first_possible(search, &proposal, &left).await {
        left.remove(index);
        proposal = smaller;
    }
    Ok(proposal)
}

async fn find_removable(search: &UpgradeSearch<'_>) -> Result<Vec<PackageRemoval>, AptError> {
    let UpgradeSearch { layout, rules, ref proposal, .. } = *search;
    let mut brought: Vec<PackageRemoval> = rules.brought_by_recalled_release().cloned().collect();
    if brought.is_empty() {
        return Ok(brought);
    }
    let automatic = removals::find_auto_installed(layout, &brought).await?;
    let stays = |name: &&String| brought.iter().all(|package| package.name != **name);
    let planned = proposal.installs.iter().map(|install| &install.name);
    let has_other_kernel = (search.installed.iter().chain(planned).filter(stays))
        .any(|name| kernel_release_from_package_name(name).is_some());
    let running = running_kernel_release();
    brought.retain(|PackageRemoval { name, arch, .. }| {
        let may_go = match KernelPart::parse(name) {
            Some(_) => has_other_kernel && !is_needed_by_kernel(name, &running),
            None => automatic.contains(&format!("{name}:{arch}")),
        };
        may_go && !proposal.removes.iter().any(|removed| is_apt_name_for(removed, name, arch))
    });
    let names: Vec<String> =
        brought.iter().map(|package| format!("{}:{}", package.name, package.arch)).collect();
    let refused = removals::find_refused_removals(layout, rules, &names, |_| true).await?;
    brought.retain(|package| refused.iter().all(|(kept, _)| kept != package));
    Ok(brought)
}

async fn remove_first_possible(
    search: &UpgradeSearch<'_>,
    proposal: &Simulation,
    packages: &[PackageRemoval],
) -> Option<(usize, Simulation)> {
    for (index, package) in packages.iter().enumerate() {
        if let Some(smaller) =
            simulate_removal(search, proposal, std::slice::from_ref(package)).await
        {
            return Some((index, smaller));
        }
    }
    None
}

/// Returns `proposal` with the removal of `packages`, unless that changes anything else.
async fn simulate_removal(
    search: &UpgradeSearch<'_>,
    proposal: &Simulation,
    packages: &[PackageRemoval],
) -> Option<Simulation> {
    let stays =
        |install: &&SimulatedInstall| packages.iter().all(|package| package.name != install.name);
    let installs: Vec<String> =
        proposal.installs.iter().filter(stays).map(SimulatedInstall::spec).collect();
    let added = packages.iter().map(|package| format!("{}:{}-", package.name, package.arch));
    let removes: Vec<String> =
        proposal.removes.iter().map(|name| format!("{name}-")).chain(added).collect();
    let command = ["install", "--no-install-recommends", "--"].into_iter();
    let command: Vec<&str> =
        command.chain(installs.iter().chain(&removes).map(String::as_str)).collect();
    let found =
        simulate_apt_get(search.layout, &command, search.phased, VersionVisibility::WithoutHidden)
            .await
            .ok()?;
    let is_exact = (found.installs.len(), found.removes.len()) == (installs.len(), removes.len());
    // A plan cannot consist of removals alone.
    (is_exact && !installs.is_empty()).then_some(found)
}

/// Returns the packages that do not return to their earlier version, although it is available or they are on hold.
pub(crate) async fn find_kept_targets(
    search: &UpgradeSearch<'_>,
) -> Result<Vec<KeptBackPackage>, AptError> {
    let UpgradeSearch { layout, rules, ref proposal, .. } = *search;
    let mut targets = find_undo_targets(layout, rules).await?;
    targets.retain(|(target, _)| proposal.installs.iter().all(|other| other.name != target.name));
    if targets.is_empty() {
        return Ok(Vec::new());
    }
    let held = installed::query_held(layout).await?;
    let mut kept = Vec::new();
    for (target, is_available) in targets {
        let (name, arch, version) =
            (target.name.clone(), target.arch.clone(), target.version.clone());
        let why = match search.refused.get(&(name.clone(), arch.clone(), version.clone())) {
            _ if held.contains(&format!("{name}:{arch}")) => {
                KeepBackReason::new(KeepBackCode::Held, "it is on hold")
            }
            Some(why) => why.clone(),
            None if !is_available => continue,
            None => {
                KeepBackReason::new(KeepBackCode::Needs, "it needs a package that does not go back")
            }
        };
        kept.push(KeptBackPackage {
            name,
            arch,
            installed: target.installed.clone(),
            version,
            why,
            security: false,
        });
    }
    Ok(kept)
}
