//! Defines [`RollbackPlan`], which records during staging how each package of a plan can be
//! restored.

use lockkeeper_core::packages::plan::{PackageChange, Plan, Removal};
use serde::{Deserialize, Serialize};

/// Describes how to restore each package that a plan changes or removes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WayBack {
    /// One entry for each package that the plan installs, in the plan's order.
    pub packages: Vec<Earlier>,
    /// One entry for each package that the plan removes, in the plan's order.
    #[serde(default)]
    pub removed: Vec<Earlier>,
    /// The removed packages (`name:arch`) that were marked as automatically installed.
    #[serde(default)]
    pub automatic: Vec<String>,
    /// Packages that were already broken before the plan, one sentence each.
    #[serde(default)]
    pub broken: Vec<String>,
    /// Packages whose files other packages of the plan may take over. By dpkg's rule for
    /// `Replaces`, the previous version lacks these files if it is unpacked while the replacing
    /// package is installed. Only lockkeeper 0.1 writes this field.
    #[serde(default)]
    pub replaced: Vec<String>,
}

/// Describes how to restore one package to its state before the plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Earlier {
    /// Binary package name, without architecture.
    pub name: String,
    #[serde(flatten)]
    pub how: How,
}

/// The method by which a rollback restores one package.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "how", rename_all = "kebab-case")]
pub enum How {
    /// The package was not installed before the plan, so the rollback removes it.
    Remove {
        /// Ignored, and written as false. Version 0.1 needs the field, and purges the package if it is true.
        purge: bool,
    },
    /// Install the previous version as downloaded from the archive. Used with dnf, and with apt in
    /// lockkeeper 0.1.
    Archive {
        /// The change from the plan's version to the previous version.
        package: PackageChange,
    },
    /// Install a package that was rebuilt from the previously installed files.
    Repacked {
        /// The change from the plan's version to the previous version.
        package: PackageChange,
    },
    /// The previous version could not be saved, so the package cannot be rolled back.
    Missing {
        /// The previous version, which is not available.
        version: String,
        /// Why the previous version could not be saved.
        why: String,
    },
}

impl Earlier {
    /// Returns the version that was installed before the plan, if any.
    fn version(&self) -> Option<&String> {
        match &self.how {
            How::Remove { .. } => None,
            How::Archive { package } | How::Repacked { package } => Some(&package.to),
            How::Missing { version, .. } => Some(version),
        }
    }
}

impl WayBack {
    /// Returns the changes that reinstall the previous versions for which a package file was saved.
    #[must_use]
    pub fn changes(&self) -> Vec<PackageChange> {
        let change = |earlier: &Earlier| match &earlier.how {
            How::Archive { package } | How::Repacked { package } => Some(package.clone()),
            How::Remove { .. } | How::Missing { .. } => None,
        };
        self.packages.iter().chain(&self.removed).filter_map(change).collect()
    }

    /// Returns whether this rollback restores exactly the versions that `plan` replaces or removes.
    #[must_use]
    pub fn is_of(&self, plan: &Plan) -> bool {
        let changed = |(package, earlier): (&PackageChange, &Earlier)| {
            earlier.name == package.name && earlier.version() == package.from.as_ref()
        };
        let removed = |(package, earlier): (&Removal, &Earlier)| {
            earlier.name == package.name && earlier.version() == Some(&package.version)
        };
        self.packages.len() == plan.packages.len()
            && self.removed.len() == plan.removes.len()
            && plan.packages.iter().zip(&self.packages).all(changed)
            && plan.removes.iter().zip(&self.removed).all(removed)
    }

    /// Returns a line such as `web 1.0: it is only half installed` for each package that could not
    /// be saved.
    #[must_use]
    pub fn missing(&self) -> Vec<String> {
        let missing = |earlier: &Earlier| match &earlier.how {
            How::Missing { version, why } => Some(format!("{} {version}: {why}", earlier.name)),
            How::Remove { .. } | How::Archive { .. } | How::Repacked { .. } => None,
        };
        self.packages.iter().chain(&self.removed).filter_map(missing).collect()
    }
}
