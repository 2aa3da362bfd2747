//! Reads the database of installed packages. A `PackageManager` could do that, but would link all the code that
//! installs packages into the agent.

use std::{cmp::Ordering, collections::BTreeMap, path::Path};

use lockkeeper_core::packages::deb_version::compare_deb_versions;
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{PackageError, database::PackageDatabase};

pub(crate) struct InstalledVersions {
    /// The version of each package, keyed by `name:arch`.
    pub by_package: BTreeMap<String, String>,
    /// The order of versions in this database.
    pub compare: fn(&str, &str) -> Ordering,
}

/// Fails if a package is broken.
pub(crate) async fn read_installed_versions() -> Result<InstalledVersions, PackageError> {
    // Only the package database is read, so the state directory is not needed.
    let layout = SystemPathLayout::for_running_system(Path::new("/nonexistent"));
    Ok(match PackageDatabase::detect(&layout)? {
        PackageDatabase::Dpkg => InstalledVersions {
            by_package: lockkeeper_apt::installed::query_versions(&layout).await?,
            compare: compare_deb_versions,
        },
        PackageDatabase::Rpm => InstalledVersions {
            by_package: lockkeeper_dnf::installed::query_versions(&layout).await?,
            compare: lockkeeper_dnf::version::compare_rpm_versions,
        },
    })
}
