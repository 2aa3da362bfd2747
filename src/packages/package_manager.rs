//! Finds out which package manager a system has.

use lockkeeper_host::{layout::Layout, os_release::distribution};

use super::{
    apt::{Apt, repair},
    dnf::Dnf,
};
use crate::{PackageManager, condition::Condition, error::PackageError};

/// Where rpm may keep its database, in each of its formats (`%_dbpath`, `%_db_backend`).
const RPM_DATABASES: [&str; 6] = [
    "usr/lib/sysimage/rpm/rpmdb.sqlite",
    "usr/lib/sysimage/rpm/Packages.db",
    "usr/lib/sysimage/rpm/Packages",
    "var/lib/rpm/rpmdb.sqlite",
    "var/lib/rpm/Packages.db",
    "var/lib/rpm/Packages",
];

/// The package manager of a system, by what it keeps its packages in.
///
/// # Errors
/// When there is none that is known, or nobody can tell which.
pub fn of(layout: &Layout) -> Result<Box<dyn PackageManager + '_>, PackageError> {
    let dpkg = layout.at("var/lib/dpkg/status").exists();
    let rpm = RPM_DATABASES.iter().any(|path| layout.at(path).exists());
    match (dpkg, rpm) {
        (true, false) => Ok(Box::new(Apt::new(layout))),
        (false, true) => Ok(Box::new(Dnf::new(layout))),
        (false, false) => Err(PackageError::NoManager("neither dpkg's status nor an rpm database")),
        // Either can be installed beside the other, to look into the other's packages.
        (true, true) if distribution(layout).is_like("debian") => Ok(Box::new(Apt::new(layout))),
        (true, true) if distribution(layout).is_like("fedora") => Ok(Box::new(Dnf::new(layout))),
        (true, true) => Err(PackageError::NoManager("dpkg's status beside an rpm database")),
    }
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
