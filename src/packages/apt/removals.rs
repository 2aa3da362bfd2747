//! Handles packages that an update removes: looks them up, and checks whether the rules allow their
//! removal.

use lockkeeper_core::packages::{
    choice::SelectionRules,
    plan::Removal,
    removal::{self, RemovalCandidate, RemovalObstacle},
};
use lockkeeper_host::layout::Layout;

use super::{
    AptError, apt_get,
    installed::{self, DpkgPackage, find_unremoved},
};
use crate::kernel;

/// Converts the package names in apt's `Remv` lines into the removals of a plan.
pub async fn from_apt_names(layout: &Layout, names: &[String]) -> Result<Vec<Removal>, AptError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let installed = installed::query_packages(layout).await?;
    names.iter().map(|name| removal_for_name(&installed, name)).collect()
}

fn removal_for_name(installed: &[DpkgPackage], name: &str) -> Result<Removal, AptError> {
    let current =
        installed::find_by_apt_name(installed, name).ok_or_else(|| AptError::UnexpectedOutput {
            program: "apt-get",
            line: format!("Remv {name}, which is not installed according to dpkg"),
        })?;
    Ok(Removal {
        name: current.name.clone(),
        arch: current.arch.clone(),
        version: current.version.clone(),
    })
}

/// Returns the packages among `names` that must not be removed, each with the reason.
pub(super) async fn find_refused_removals(
    layout: &Layout,
    rules: &SelectionRules,
    names: &[String],
) -> Result<Vec<(Removal, RemovalObstacle)>, AptError> {
    let mut refused = Vec::new();
    if names.is_empty() {
        return Ok(refused);
    }
    let held = installed::query_held(layout).await?;
    let essential = installed::query_essential(layout).await?;
    let running = kernel::running_release();
    for package in from_apt_names(layout, names).await? {
        let full = format!("{}:{}", package.name, package.arch);
        let removable = RemovalCandidate {
            name: package.name.clone(),
            essential: essential.contains(&full),
            held: held.contains(&full),
            is_running_kernel: kernel::is_needed_by_kernel(&package.name, &running),
        };
        refused.extend(removal::removal_obstacle(rules, &removable).map(|why| (package, why)));
    }
    Ok(refused)
}

/// Returns the `name:arch-` arguments that make apt remove those of `removes` that are still
/// installed.
pub(super) fn removal_arguments(installed: &[DpkgPackage], removes: &[Removal]) -> Vec<String> {
    let remaining = removes.iter().filter(|removal| find_unremoved(installed, removal).is_some());
    remaining.map(|removal| format!("{}:{}-", removal.name, removal.arch)).collect()
}

/// Returns the `name:arch` of each package in `removes` that is marked as automatically installed
/// (apt-mark(8)).
pub(super) async fn find_auto_installed(
    layout: &Layout,
    removes: &[Removal],
) -> Result<Vec<String>, AptError> {
    if removes.is_empty() {
        return Ok(Vec::new());
    }
    let shown = apt_get::with_private_lists(layout, "apt-mark").arg("showauto").output().await?;
    // apt-mark omits the native architecture and `all` from package names.
    let is_shown = |removal: &&Removal| {
        let full = format!("{}:{}", removal.name, removal.arch);
        shown.lines().any(|line| line == removal.name || line == full)
    };
    let automatic = removes.iter().filter(is_shown);
    Ok(automatic.map(|removal| format!("{}:{}", removal.name, removal.arch)).collect())
}
