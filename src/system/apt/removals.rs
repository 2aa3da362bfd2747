//! Handles packages that an update removes: looks them up, and checks whether the rules allow their
//! removal.

use lockkeeper_core::packages::plan::PackageRemoval;
use lockkeeper_host::{boot::running_kernel_release, layout::SystemPathLayout};
use lockkeeper_selection::{
    PackageSelectionRules,
    removal::{self, PackageRemovalCandidate, PackageRemovalObstacle},
};

use super::{
    AptError, apt_get,
    installed::{self, DpkgPackage, find_unremoved},
};
use crate::kernel;

/// Converts the package names in apt's `Remv` lines into the removals of a plan.
pub async fn removals_from_apt_names(
    layout: &SystemPathLayout,
    names: &[String],
) -> Result<Vec<PackageRemoval>, AptError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let installed = installed::query_dpkg_packages(layout).await?;
    names.iter().map(|name| removal_for_name(&installed, name)).collect()
}

fn removal_for_name(installed: &[DpkgPackage], name: &str) -> Result<PackageRemoval, AptError> {
    let current =
        installed::find_by_apt_name(installed, name).ok_or_else(|| AptError::UnexpectedOutput {
            program: "apt-get",
            line: format!("Remv {name}, which is not installed according to dpkg"),
        })?;
    Ok(PackageRemoval {
        name: current.name.clone(),
        arch: current.arch.clone(),
        version: current.version.clone(),
    })
}

/// Returns the packages among `names` that must not be removed, each with the reason.
pub(super) async fn find_refused_removals(
    layout: &SystemPathLayout,
    rules: &PackageSelectionRules,
    names: &[String],
    is_obsolete: impl Fn(&str) -> bool,
) -> Result<Vec<(PackageRemoval, PackageRemovalObstacle)>, AptError> {
    let mut refused = Vec::new();
    if names.is_empty() {
        return Ok(refused);
    }
    let held = installed::query_held(layout).await?;
    let essential = installed::query_essential(layout).await?;
    let running = running_kernel_release();
    for package in removals_from_apt_names(layout, names).await? {
        let full = format!("{}:{}", package.name, package.arch);
        let removable = PackageRemovalCandidate {
            name: package.name.clone(),
            essential: essential.contains(&full),
            held: held.contains(&full),
            is_running_kernel: kernel::is_needed_by_kernel(&package.name, &running),
            is_obsolete: is_obsolete(&package.name),
        };
        refused
            .extend(removal::package_removal_obstacle(rules, &removable).map(|why| (package, why)));
    }
    Ok(refused)
}

/// Returns the `name:arch-` arguments that make apt remove those of `removes` that are still
/// installed.
pub(super) fn apt_removal_arguments(
    installed: &[DpkgPackage],
    removes: &[PackageRemoval],
) -> Vec<String> {
    let remaining = removes.iter().filter(|removal| find_unremoved(installed, removal).is_some());
    remaining.map(|removal| format!("{}:{}-", removal.name, removal.arch)).collect()
}

/// Returns the `name:arch` of each package in `removes` that is marked as automatically installed
/// (apt-mark(8)).
pub(super) async fn find_auto_installed(
    layout: &SystemPathLayout,
    removes: &[PackageRemoval],
) -> Result<Vec<String>, AptError> {
    if removes.is_empty() {
        return Ok(Vec::new());
    }
    let shown = apt_get::apt_command_with_private_lists(layout, "apt-mark")
        .arg("showauto")
        .output()
        .await?;
    // apt-mark omits the native architecture and `all` from package names.
    let is_shown = |removal: &&PackageRemoval| {
        let full = format!("{}:{}", removal.name, removal.arch);
        shown.lines().any(|line| line == removal.name || line == full)
    };
    let automatic = removes.iter().filter(is_shown);
    Ok(automatic.map(|removal| format!("{}:{}", removal.name, removal.arch)).collect())
}
