//! Temporarily moves away maintainer scripts that prevent dpkg from replacing or removing a version
//! during a rollback.
//!
//! dpkg has no option to skip a script. It reads the installed version's scripts from
//! /var/lib/dpkg/info, and proceeds without a script that is missing (deb-prerm(5), deb-postrm(5)).

use std::{fs, path::Path};

use lockkeeper_core::packages::plan::{PackageChange, PlanId};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::durable;

use super::AptError;

/// The maintainer scripts that run when a version is replaced or removed.
const REMOVAL_SCRIPTS: [&str; 2] = ["prerm", "postrm"];

/// Moves the `prerm` and `postrm` scripts of `packages` from dpkg's database into the plan's
/// directory.
pub(crate) fn disable_removal_scripts<'a>(
    layout: &SystemPathLayout,
    id: &PlanId,
    packages: impl Iterator<Item = &'a PackageChange>,
) -> Result<(), AptError> {
    let aside = layout.plan_dir(id).join("scripts");
    durable::create_dir(&aside)?;
    for file in packages.flat_map(removal_script_file_names) {
        let path = layout.path_under_root("var/lib/dpkg/info").join(&file);
        if path.exists() {
            tracing::warn!(
                file,
                "disabling a maintainer script of the failed version for the rollback"
            );
            move_file(&path, &aside.join(&file))?;
        }
    }
    Ok(())
}

/// Moves the disabled scripts back into dpkg's database. `packages` must still be at the version
/// that the scripts belong to.
pub fn restore_removal_scripts<'a>(
    layout: &SystemPathLayout,
    id: &PlanId,
    packages: impl Iterator<Item = &'a PackageChange>,
) -> Result<(), AptError> {
    let aside = layout.plan_dir(id).join("scripts");
    for file in packages.flat_map(removal_script_file_names) {
        let (from, to) =
            (aside.join(&file), layout.path_under_root("var/lib/dpkg/info").join(&file));
        if from.exists() && !to.exists() {
            move_file(&from, &to)?;
        }
    }
    Ok(())
}

/// Returns the possible file names of a package's removal scripts. dpkg names those of multi-arch
/// packages `name:arch.script`.
fn removal_script_file_names(package: &PackageChange) -> impl Iterator<Item = String> {
    let names = [package.name.clone(), package.name_arch_key()];
    names.into_iter().flat_map(|name| REMOVAL_SCRIPTS.map(|script| format!("{name}.{script}")))
}

fn move_file(from: &Path, to: &Path) -> Result<(), AptError> {
    fs::rename(from, to)
        // Renaming fails across file systems, so fall back to copying.
        .or_else(|_| fs::copy(from, to).and_then(|_| fs::remove_file(from)))
        .map_err(AptError::io("move", from))
}
