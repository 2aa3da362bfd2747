//! Defines [`RollbackPlan`], which records during staging how each package of a plan can be
//! restored.

use lockkeeper_core::packages::plan::{PackageChange, PackageRemoval, Plan};
use serde::{Deserialize, Serialize};

/// Describes how to restore each package that a plan changes or removes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackPlan {
    /// One entry for each package that the plan installs, in the plan's order.
    pub packages: Vec<RollbackEntry>,
    /// One entry for each package that the plan removes, in the plan's order.
    #[serde(default)]
    pub removed: Vec<RollbackEntry>,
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
    /// Why a simulation during staging has shown that the rollback would be refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// A sentence for each path in `/etc` that is beyond the limits of saving.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_files: Vec<String>,
    /// If a package was not saved for lack of room: how many bytes were free after the others were saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_when_short: Option<u64>,
}

/// Describes how to restore one package to its state before the plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackEntry {
    /// Binary package name, without architecture.
    pub name: String,
    #[serde(flatten)]
    pub method: RestoreMethod,
}

/// The method by which a rollback restores one package.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "how", rename_all = "kebab-case")]
pub enum RestoreMethod {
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

impl RollbackEntry {
    /// Returns the version that was installed before the plan, if any.
    fn previous_version(&self) -> Option<&String> {
        match &self.method {
            RestoreMethod::Remove { .. } => None,
            RestoreMethod::Archive { package } | RestoreMethod::Repacked { package } => {
                Some(&package.to)
            }
            RestoreMethod::Missing { version, .. } => Some(version),
        }
    }
}

impl RollbackPlan {
    /// Returns the changes that reinstall the previous versions for which a package file was saved.
    #[must_use]
    pub fn saved_packages(&self) -> Vec<PackageChange> {
        let change = |entry: &RollbackEntry| match &entry.method {
            RestoreMethod::Archive { package } | RestoreMethod::Repacked { package } => {
                Some(package.clone())
            }
            RestoreMethod::Remove { .. } | RestoreMethod::Missing { .. } => None,
        };
        self.packages.iter().chain(&self.removed).filter_map(change).collect()
    }

    /// Returns whether this rollback restores exactly the versions that `plan` replaces or removes.
    #[must_use]
    pub fn matches_plan(&self, plan: &Plan) -> bool {
        let changed = |(package, entry): (&PackageChange, &RollbackEntry)| {
            entry.name == package.name && entry.previous_version() == package.from.as_ref()
        };
        let removed = |(package, entry): (&PackageRemoval, &RollbackEntry)| {
            entry.name == package.name && entry.previous_version() == Some(&package.version)
        };
        self.packages.len() == plan.packages.len()
            && self.removed.len() == plan.removes.len()
            && plan.packages.iter().zip(&self.packages).all(changed)
            && plan.removes.iter().zip(&self.removed).all(removed)
    }

    /// Returns all that is known to prevent a complete rollback, each to follow "cannot roll back".
    #[must_use]
    pub fn obstacles(&self) -> Vec<String> {
        let refusal = self.refusal.iter().map(|why| format!("this update: {why}"));
        self.unsaved_packages().into_iter().chain(refusal).collect()
    }

    /// Returns a line such as `web 1.0: it is only half installed` for each package that could not
    /// be saved.
    #[must_use]
    pub fn unsaved_packages(&self) -> Vec<String> {
        let missing = |entry: &RollbackEntry| match &entry.method {
            RestoreMethod::Missing { version, why } => {
                Some(format!("{} {version}: {why}", entry.name))
            }
            RestoreMethod::Remove { .. }
            | RestoreMethod::Archive { .. }
            | RestoreMethod::Repacked { .. } => None,
        };
        self.packages.iter().chain(&self.removed).filter_map(missing).collect()
    }
}
