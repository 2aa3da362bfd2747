//! Selects the [`PackageManager`] implementation, apt or dnf, for a system.

use lockkeeper_host::layout::Layout;

use super::{
    apt::{Apt, repair},
    dnf::Dnf,
};
use crate::{PackageManager, condition::Condition, database::Database, error::PackageError};

/// Returns the package manager that matches the system's package database.
///
/// # Errors
/// If the system has no known package database, or has two and it is unclear which one is in use.
pub fn of(layout: &Layout) -> Result<Box<dyn PackageManager + '_>, PackageError> {
    Ok(match Database::of(layout)? {
        Database::Dpkg => Box::new(Apt::new(layout)),
        Database::Rpm => Box::new(Dnf::new(layout)),
    })
}

/// Returns the status of a system's package database. A system without a known package manager gets
/// an empty status, which blocks nothing.
pub async fn condition(layout: &Layout) -> Result<Condition, PackageError> {
    match of(layout) {
        Ok(manager) => manager.condition().await,
        // It is unclear which package manager is in charge, but dpkg is present and may be running.
        Err(PackageError::NoManager(_)) if layout.at("var/lib/dpkg/status").exists() => {
            repair::condition(layout).await
        }
        Err(PackageError::NoManager(_)) => Ok(Condition::default()),
        Err(error) => Err(error),
    }
}
