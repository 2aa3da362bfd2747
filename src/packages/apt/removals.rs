//! Handles packages that an update removes: looks them up, and checks whether the rules allow their
//! removal.

use lockkeeper_core::packages::{
    choice::Rules,
    plan::Removal,
    removal::{self, Removable, RemovalObstacle},
};
use lockkeeper_host::layout::Layout;

use super::{
    AptError, apt_get,
    installed::{self, Installed, there},
};
use crate::kernel;

/// Converts the package names in apt's `Remv` lines into the removals of a plan.
pub async fn of(layout: &Layout, names: &[String]) -> Result<Vec<Removal>, AptError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let installed = installed::query(layout).await?;
    names.iter().map(|name| one(&installed, name)).collect()
}

fn one(installed: &[Installed], name: &str) -> Result<Removal, AptError> {
    let have = installed::named(installed, name).ok_or_else(|| AptError::Output {
        program: "apt-get",
        line: format!("Remv {name}, which is not installed according to dpkg"),
    })?;
    Ok(Removal { name: have.name.clone(), arch: have.arch.clone(), version: have.version.clone() })
}

/// Returns the packages among `names` that must not be removed, each with the reason.
pub(super) async fn refused(
    layout: &Layout,
    rules: &Rules,
    names: &[String],
) -> Result<Vec<(Removal, RemovalObstacle)>, AptError> {
    let mut refused = Vec::new();
    if names.is_empty() {
        return Ok(refused);
    }
    let held = installed::held(layout).await?;
    let essential = installed::essential(layout).await?;
    let running = kernel::running_release();
    for package in of(layout, names).await? {
        let full = format!("{}:{}", package.name, package.arch);
        let removable = Removable {
            name: package.name.clone(),
            essential: essential.contains(&full),
            held: held.contains(&full),
            runs: kernel::is_part_of(&package.name, &running),
        };
        refused.extend(removal::objection(rules, &removable).map(|why| (package, why)));
    }
    Ok(refused)
}

/// Returns the `name:arch-` arguments that make apt remove those of `removes` that are still
/// installed.
pub(super) fn arguments(installed: &[Installed], removes: &[Removal]) -> Vec<String> {
    let still = removes.iter().filter(|going| there(installed, going).is_some());
    still.map(|going| format!("{}:{}-", going.name, going.arch)).collect()
}

/// Returns the `name:arch` of each package in `removes` that is marked as automatically installed
/// (apt-mark(8)).
pub(super) async fn automatic(
    layout: &Layout,
    removes: &[Removal],
) -> Result<Vec<String>, AptError> {
    if removes.is_empty() {
        return Ok(Vec::new());
    }
    let shown = apt_get::with_our_lists(layout, "apt-mark").arg("showauto").output().await?;
    // apt-mark omits the native architecture and `all` from package names.
    let is_shown = |going: &&Removal| {
        let full = format!("{}:{}", going.name, going.arch);
        shown.lines().any(|line| line == going.name || line == full)
    };
    let automatic = removes.iter().filter(is_shown);
    Ok(automatic.map(|going| format!("{}:{}", going.name, going.arch)).collect())
}
