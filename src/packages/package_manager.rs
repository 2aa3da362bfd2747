//! Finds out which package manager a system has.

use lockkeeper_host::layout::Layout;

use super::{
    apt::{Apt, repair},
    dnf::Dnf,
};
use crate::{PackageManager, condition::Condition, database::Database, error::PackageError};

/// The package manager of a system, by what it keeps its packages in.
///
/// # Errors
/// When there is none that is known, or nobody can tell which.
pub fn of(layout: &Layout) -> Result<Box<dyn PackageManager + '_>, PackageError> {
    Ok(match Database::of(layout)? {
        Database::Dpkg => Box::new(Apt::new(layout)),
        Database::Rpm => Box::new(Dnf::new(layout)),
    })
}

/// Looks at the packages of a system. Where there is no package manager that we know, there is nothing of
/// theirs to wait for.
///
/// # Errors
/// When it cannot be determined.
pub async fn condition(layout: &Layout) -> Result<Condition, PackageError> {
    match of(layout) {
        Ok(manager) => manager.condition().await,
        // Whoever looks after the system: dpkg is at work there.
        Err(PackageError::NoManager(_)) if layout.at("var/lib/dpkg/status").exists() => {
            repair::condition(layout).await
        }
        Err(PackageError::NoManager(_)) => Ok(Condition::default()),
        Err(error) => Err(error),
    }
}
