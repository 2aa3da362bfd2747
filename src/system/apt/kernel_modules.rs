//! Adds a new kernel's optional module packages to an upgrade, or keeps the kernel back.

use std::collections::BTreeSet;

use lockkeeper_core::packages::{
    kept_back::{KeepBackCode, KeepBackReason},
    kernel_name::kernel_release_from_package_name,
};
use lockkeeper_host::{boot::running_kernel_release, layout::SystemPathLayout};
use lockkeeper_selection::kernel_modules::find_missing_modules;

use crate::{
    AptError, installed, releases,
    simulation::{SimulatedInstall, Simulation},
};

pub(crate) enum KernelModules {
    Complete,
    /// This package has to be installed too.
    Lacks(String),
    /// This kernel has to wait.
    Unavailable(Box<SimulatedInstall>, KeepBackReason),
}

pub(crate) fn waits_for_reboot() -> KeepBackReason {
    KeepBackReason::new(
        KeepBackCode::NotRequested,
        "it comes with a kernel's driver, and is installed together with the next reboot",
    )
}

/// Compares the proposal's kernel with the running one. Each package is added only once, as noted in
/// `tried`. One that the archives do not have may have been merged into the kernel, so it is left to
/// the check before the reboot.
pub(crate) async fn complete_kernel(
    layout: &SystemPathLayout,
    installed: &[String],
    proposal: &Simulation,
    tried: &mut BTreeSet<String>,
) -> Result<KernelModules, AptError> {
    let installed: Vec<&str> = installed.iter().map(String::as_str).collect();
    let planned: Vec<&str> = proposal.installs.iter().map(|install| &*install.name).collect();
    let found = find_missing_modules(&running_kernel_release(), &installed, &planned);
    let Some((release, missing)) = found.filter(|(_, missing)| !missing.is_empty()) else {
        return Ok(KernelModules::Complete);
    };
    let is_image = |name: &str| kernel_release_from_package_name(name) == Some(release);
    let kernel =
        proposal.installs.iter().find(|install| is_image(&install.name) && install.from.is_none());
    let present = installed::query_dpkg_packages(layout)
        .await?
        .into_iter()
        .find(|package| is_image(&package.name));
    let arch = kernel
        .map(|kernel| kernel.arch.clone())
        .or(present.map(|package| package.arch))
        .unwrap_or_default();
    let policy =
        releases::query_apt_policy(layout, missing.iter().map(|name| format!("{name}:{arch}")))
            .await?;
    for name in missing.into_iter().filter(|name| policy.candidate(name, &arch).is_some()) {
        if tried.insert(name.clone()) {
            return Ok(KernelModules::Lacks(name));
        }
        if let Some(kernel) = kernel {
            let why = KeepBackReason::new(
                KeepBackCode::Needs,
                format!("it waits for {name}, which cannot be installed"),
            );
            return Ok(KernelModules::Unavailable(Box::new(kernel.clone()), why));
        }
    }
    Ok(KernelModules::Complete)
}
