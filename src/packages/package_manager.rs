//! Selects the [`PackageManager`] implementation, apt or dnf, for a system.

use lockkeeper_host::layout::SystemPathLayout;

use super::{
    apt::{Apt, repair},
    dnf::Dnf,
};
use crate::{
    PackageManager, database::PackageDatabase, db_status::PackageDbStatus, error::PackageError,
};

/// Returns the package manager that matches the system's package database.
///
/// # Errors
/// If the system has no known package database, or has two and it is unclear which one is in use.
pub fn detect_package_manager(
    layout: &SystemPathLayout,
) -> Result<Box<dyn PackageManager + '_>, PackageError> {
    Ok(match PackageDatabase::detect(layout)? {
        PackageDatabase::Dpkg => Box::new(Apt::new(layout)),
        PackageDatabase::Rpm => Box::new(Dnf::new(layout)),
    })
}

/// Returns the status of a system's package database. A system without a known package manager gets
/// an empty status, which blocks nothing.
pub async fn package_db_status(layout: &SystemPathLayout) -> Result<PackageDbStatus, PackageError> {
    match detect_package_manager(layout) {
        Ok(manager) => manager.db_status().await,
        // It is unclear which package manager is in charge, but dpkg is present and may be running.
        Err(PackageError::NoManager(_))
            if layout.path_under_root("var/lib/dpkg/status").exists() =>
        {
            repair::inspect_dpkg_db_status(layout).await
        }
        Err(PackageError::NoManager(_)) => Ok(PackageDbStatus::default()),
        Err(error) => Err(error),
    }
}
