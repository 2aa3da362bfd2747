//! Detects whether dpkg or rpm manages a system.

use lockkeeper_host::{layout::SystemPathLayout, os_release::read_distribution};

use crate::error::PackageError;

/// The possible locations of rpm's database, for each of its formats (`%_dbpath`, `%_db_backend`).
const RPM_DATABASES: [&str; 6] = [
    "usr/lib/sysimage/rpm/rpmdb.sqlite",
    "usr/lib/sysimage/rpm/Packages.db",
    "usr/lib/sysimage/rpm/Packages",
    "var/lib/rpm/rpmdb.sqlite",
    "var/lib/rpm/Packages.db",
    "var/lib/rpm/Packages",
];

/// The kind of database that lists a system's packages.
#[derive(Clone, Copy, Debug)]
pub enum PackageDatabase {
    Dpkg,
    Rpm,
}

impl PackageDatabase {
    /// Detects the package database of a system. Fails if there is none, or if there are two and
    /// the distribution is neither like Debian nor like Fedora.
    pub fn detect(layout: &SystemPathLayout) -> Result<Self, PackageError> {
        let dpkg = layout.path_under_root("var/lib/dpkg/status").exists();
        let rpm = RPM_DATABASES.iter().any(|path| layout.path_under_root(path).exists());
        match (dpkg, rpm) {
            (true, false) => Ok(Self::Dpkg),
            (false, true) => Ok(Self::Rpm),
            (false, false) => {
                Err(PackageError::NoManager("neither a dpkg status file nor an rpm database"))
            }
            // dpkg and rpm can be installed side by side, to inspect the other format's packages.
            (true, true) if read_distribution(layout).is_or_derives_from("debian") => {
                Ok(Self::Dpkg)
            }
            (true, true) if read_distribution(layout).is_or_derives_from("fedora") => Ok(Self::Rpm),
            (true, true) => {
                Err(PackageError::NoManager("both a dpkg status file and an rpm database"))
            }
        }
    }
}
