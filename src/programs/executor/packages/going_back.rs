//! Decides what becomes of the running kernel when a plan undoes a recalled release, and reports what is not undone.

use std::collections::BTreeMap;

use lockkeeper_apt::kernel::{
    added_kernel_releases, is_needed_by_kernel, kernel_release_from_package_name,
};
use lockkeeper_core::packages::{
    deb_version::compare_deb_versions,
    plan::{PackageRemoval, Plan, PlanId},
};
use lockkeeper_host::{boot::running_kernel_release, layout::SystemPathLayout};
use lockkeeper_packages::{
    PackageError, ResolvedUpdates,
    going_back::{GoingBack, update_journal},
    plans,
};
use lockkeeper_releases::{allowed::AllowedPackages, journal::Leftover};

use crate::{channel::ChannelOffer, reboot::kernel_trial};

/// Returns what the plan that was `found` does besides its changes of versions, if it goes back. Adds to the offer's
/// report what stays of a recalled release.
pub(super) fn complete_plan(
    layout: &SystemPathLayout,
    offer: &mut ChannelOffer,
    found: &ResolvedUpdates,
    installed: &BTreeMap<String, String>,
) -> Option<GoingBack> {
    let source = offer.allowed_release().filter(|source| source.complete)?.clone();
    let (allowed, plan) = (&offer.allowed, found.plan.as_ref());
    let mut afterwards = installed.clone();
    allowed.apply_plan(&mut afterwards, plan);
    let going_back = plan.map_or_default(|plan| describe_plan(allowed, plan, &afterwards));
    let journal = update_journal(layout, |journal| {
        if !allowed.requires_downgrade() {
            let is_for_another =
                journal.leftovers.first().map(|left| left.release != source.version);
            if is_for_another.unwrap_or_else(|| offer.runs_recalled_release()) {
                journal.leftovers =
                    allowed.versions_of_recalled_releases(&source.version, &afterwards, journal);
            }
            return;
        }
        journal.leftovers = allowed.leftovers(&source.version, &afterwards, &found.kept_back);
        let is_left =
            |name| going_back.kernel_packages.contains(name) && kernel_trial::can_pin(layout);
        for package @ PackageRemoval { name, arch, version } in &allowed.undo.brought {
            let key = format!("{name}:{arch}");
            if afterwards.contains_key(&key)
                && !is_left(name)
                && may_boot_again(package, &afterwards)
            {
                let text =
                    format!("{name} may boot again (start another kernel, and remove this one)");
                let (release, version) = (source.version.clone(), Some(version.clone()));
                journal.leftovers.push(Leftover { release, package: key, version, text });
            }
        }
    });
    offer.report.concerns.splice(0..0, allowed.leftovers_verdict(&journal.leftovers, installed));
    allowed.requires_downgrade().then_some(going_back)
}

fn kernels(installed: &BTreeMap<String, String>) -> impl Iterator<Item = &str> {
    installed.keys().filter_map(|key| kernel_release_from_package_name(key.split(':').next()?))
}

/// Returns whether `package` is a kernel, and no newer one is `installed`.
fn may_boot_again(package: &PackageRemoval, installed: &BTreeMap<String, String>) -> bool {
    kernel_release_from_package_name(&package.name)
        .is_some_and(|own| kernels(installed).all(|other| compare_deb_versions(other, own).is_le()))
}

fn describe_plan(
    allowed: &AllowedPackages,
    plan: &Plan,
    afterwards: &BTreeMap<String, String>,
) -> GoingBack {
    let new = plan.packages.iter().filter(|package| package.from.is_none());
    let restored = new.map(|package| (package.name_arch_key(), &package.to));
    let restored =
        restored.filter(|(key, version)| allowed.returns_to(key, version)).map(|(key, _)| key);
    let running = running_kernel_release();
    let brought = || allowed.undo.brought.iter().map(|package| &package.name);
    // A newer kernel gets its trial as usual, and needs the running one to fall back to.
    let leaves_kernel = brought()
        .any(|name| kernel_release_from_package_name(name) == Some(&running))
        && kernels(afterwards).any(|other| other != running)
        && added_kernel_releases(plan).all(|added| compare_deb_versions(added, &running).is_lt());
    let kernel_packages =
        brought().filter(|name| leaves_kernel && is_needed_by_kernel(name, &running));
    GoingBack { restored: restored.collect(), kernel_packages: kernel_packages.cloned().collect() }
}

/// Returns whether a plan that goes back was made while another kernel ran. It would then remove the running kernel,
/// or leave the recalled one as the default.
pub(super) fn is_for_another_kernel(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<bool, PackageError> {
    let Some(GoingBack { kernel_packages, .. }) = GoingBack::load(&layout.plan_dir(id))? else {
        return Ok(false);
    };
    let running = running_kernel_release();
    let is_running = |name: &String| kernel_release_from_package_name(name) == Some(&running);
    Ok(plans::load_stored_plan(layout, id)?.removes.iter().any(|package| is_running(&package.name))
        || !(kernel_packages.is_empty() || kernel_packages.iter().any(is_running)))
}
