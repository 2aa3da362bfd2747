//! Determines the reason for each available update that is not in the plan.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_config::settings::PhasedUpdatePolicy;
use lockkeeper_core::packages::{
    deb_version,
    kept_back::{KeepBackCode, KeepBackReason, KeptBackPackage},
};

use super::diagnose::{self, unmet_recommends_reason};
use crate::{
    AptError, going_back,
    installed::{self, DpkgPackage},
    pinned, releases,
    search::{APT_DIST_UPGRADE_ARGS, UpgradeSearch, VersionVisibility, simulate_apt_get},
    simulation::{SimulatedInstall, Simulation},
};

/// A package's name and architecture.
type PackageKey = (String, String);

/// Returns the packages that have a newer version but are not in the search's result, sorted and
/// each with its reason.
pub(crate) async fn explain_kept_back(
    search: &UpgradeSearch<'_>,
) -> Result<Vec<KeptBackPackage>, AptError> {
    let UpgradeSearch { layout, rules, .. } = *search;
    let mut kept = kept_back_by_rules(search);
    let name = |install: &SimulatedInstall| (install.name.clone(), install.arch.clone());
    let planned: BTreeSet<PackageKey> = search.proposal.installs.iter().map(name).collect();
    for install in &search.unrestricted.installs {
        let package = name(install);
        if !planned.contains(&package) && !kept.contains_key(&package) {
            let entry = KeptBackPackage {
                name: install.name.clone(),
                arch: install.arch.clone(),
                installed: install.from.clone(),
                version: install.to.clone(),
                why: needs_kept_back_package(),
                security: false,
            };
            kept.insert(package, entry);
        }
    }
    kept.retain(|package, _| !planned.contains(package));
    let kept_by_apt: Vec<&String> =
        search.unrestricted.kept.iter().chain(&search.unrestricted.deferred).collect();
    if !kept_by_apt.is_empty() {
        let by_apt = kept_back_by_apt(search, &kept_by_apt).await?.into_iter();
        kept.extend(
            by_apt.filter(|(package, _)| rules.release.is_none() || !planned.contains(package)),
        );
    }
    describe_release_versions(search, &mut kept).await?;
    for target in going_back::find_kept_targets(search).await? {
        kept.insert((target.name.clone(), target.arch.clone()), target);
    }
    for pinned in pinned::find_pinned_updates(layout).await? {
        let package = (pinned.name.clone(), pinned.arch.clone());
        if !planned.contains(&package) {
            kept.entry(package).or_insert(pinned);
        }
    }
    // Another build of the installed version is not an update.
    kept.retain(|_, entry| entry.installed.as_ref() != Some(&entry.version));
    let mut kept: Vec<KeptBackPackage> = kept.into_values().collect();
    diagnose::refine_keep_back_reasons(search, &mut kept).await?;
    if !kept.is_empty() {
        let names = kept.iter().map(|entry| format!("{}:{}", entry.name, entry.arch));
        let policy = releases::query_apt_policy(layout, names).await?;
        for entry in &mut kept {
            let from = policy.archives_offering_version(&entry.name, &entry.arch, &entry.version);
            let is_newer =
                |now: &String| deb_version::compare_deb_versions(&entry.version, now).is_gt();
            entry.security =
                rules.has_security_archive(from) && entry.installed.as_ref().is_none_or(is_newer);
        }
    }
    Ok(kept)
}

/// Returns the updates that the administrator's rules have rejected, with the newest rejected
/// version of each package.
fn kept_back_by_rules(search: &UpgradeSearch<'_>) -> BTreeMap<PackageKey, KeptBackPackage> {
    let mut kept: BTreeMap<PackageKey, KeptBackPackage> = BTreeMap::new();
    let from = |name: &str, arch: &str| {
        let same = |p: &&SimulatedInstall| p.name == name && p.arch == arch;
        search.unrestricted.installs.iter().find(same).and_then(|install| install.from.clone())
    };
    for ((name, arch, to), why) in &search.refused {
        let package = (name.clone(), arch.clone());
        let newer =
            |known: &KeptBackPackage| deb_version::compare_deb_versions(to, &known.version).is_gt();
        if kept.get(&package).is_none_or(newer) {
            let entry = KeptBackPackage {
                name: name.clone(),
                arch: arch.clone(),
                installed: from(name, arch),
                version: to.clone(),
                why: why.clone(),
                security: false,
            };
            kept.insert(package, entry);
        }
    }
    kept
}

/// Makes each entry describe the version in the channel's release instead of the newest one, if that
/// version is wanted and on offer. Its reason then says why the release cannot be installed.
async fn describe_release_versions(
    search: &UpgradeSearch<'_>,
    kept: &mut BTreeMap<PackageKey, KeptBackPackage>,
) -> Result<(), AptError> {
    let Some(release) = &search.rules.release else { return Ok(()) };
    let mut outdated = Vec::new();
    for entry in kept.values_mut().filter(|entry| entry.why.code != KeepBackCode::Held) {
        let key = format!("{}:{}", entry.name, entry.arch);
        let Some(wanted) = release.find_package(&key).map(|package| &package.version) else {
            continue;
        };
        let is_older =
            |installed: &String| deb_version::compare_deb_versions(installed, wanted).is_lt();
        if *wanted != entry.version && entry.installed.as_ref().is_some_and(is_older) {
            outdated.push((key, wanted, entry));
        }
    }
    if outdated.is_empty() {
        return Ok(());
    }
    let policy =
        releases::query_apt_policy(search.layout, outdated.iter().map(|(key, ..)| key.clone()))
            .await?;
    for (_, wanted, entry) in outdated {
        if !policy.archives_offering_version(&entry.name, &entry.arch, wanted).is_empty() {
            let refused =
                search.refused.get(&(entry.name.clone(), entry.arch.clone(), wanted.clone()));
            entry.why = refused.cloned().unwrap_or_else(needs_kept_back_package);
            entry.version.clone_from(wanted);
        }
    }
    Ok(())
}

fn needs_kept_back_package() -> KeepBackReason {
    KeepBackReason::new(KeepBackCode::Needs, "it needs a package that is kept back")
}

/// Explains the updates that apt itself keeps back, regardless of the administrator's rules.
async fn kept_back_by_apt(
    search: &UpgradeSearch<'_>,
    names: &[&String],
) -> Result<Vec<(PackageKey, KeptBackPackage)>, AptError> {
    let UpgradeSearch { layout, rules, phased, .. } = *search;
    let installed = installed::query_dpkg_packages(layout).await?;
    let held: BTreeSet<String> = installed::query_held(layout).await?.into_iter().collect();
    let kept_packages: Vec<&DpkgPackage> =
        names.iter().filter_map(|name| installed::find_by_apt_name(&installed, name)).collect();
    let full = |current: &DpkgPackage| format!("{}:{}", current.name, current.arch);
    let policy =
        releases::query_apt_policy(layout, kept_packages.iter().map(|current| full(current)))
            .await?;
    let deferred = |current: &DpkgPackage| {
        search.unrestricted.deferred.iter().any(|name| current.matches_apt_name(name))
    };
    let unexplained =
        kept_packages.iter().any(|current| !held.contains(&full(current)) && !deferred(current));
    let simulate = |phased| {
        simulate_apt_get(layout, APT_DIST_UPGRADE_ARGS, phased, VersionVisibility::Everything)
    };
    let dist_upgrade = if unexplained {
        simulate(PhasedUpdatePolicy::Ignore).await?
    } else {
        Simulation::default()
    };
    let is_upgraded = |all: &Simulation, have: &DpkgPackage| {
        all.installs.iter().any(|p| p.name == have.name && p.arch == have.arch)
    };
    // apt before 2.7 does not list phased updates as deferred. Detect them by repeating the
    // simulation with phasing.
    let in_phase = if kept_packages.iter().any(|current| is_upgraded(&dist_upgrade, current)) {
        simulate(phased).await?
    } else {
        Simulation::default()
    };
    let phase = || {
        let text = "the update is phased, and has not reached this machine yet";
        KeepBackReason::new(KeepBackCode::Phased, text)
    };
    let entry = |current: &DpkgPackage| {
        let candidate = policy.candidate(&current.name, &current.arch).unwrap_or_default();
        let too_new = rules.new_release_keep_back_reason(policy.archives_offering_version(
            &current.name,
            &current.arch,
            candidate,
        ));
        let why = if let Some(why) = too_new {
            why
        } else if held.contains(&full(current)) {
            KeepBackReason::new(KeepBackCode::Held, "it is on hold (`apt-mark unhold` releases it)")
        } else if deferred(current) {
            phase()
        } else if dist_upgrade.removes.iter().any(|name| current.matches_apt_name(name)) {
            KeepBackReason::new(KeepBackCode::Removed, "another update would remove it")
        } else {
            let removes = dist_upgrade.removes.join(", ");
            match (is_upgraded(&dist_upgrade, current), removes.is_empty()) {
                (true, false) => {
                    KeepBackReason::new(KeepBackCode::Removes, format!("it would remove {removes}"))
                }
                (true, true) if is_upgraded(&in_phase, current) => {
                    unmet_recommends_reason(&current.name)
                }
                (true, true) => phase(),
                (false, _) => {
                    KeepBackReason::new(KeepBackCode::Unmet, "its dependencies cannot be installed")
                }
            }
        };
        ((current.name.clone(), current.arch.clone()), current.kept_back(candidate, why))
    };
    Ok(kept_packages.into_iter().map(entry).collect())
}
