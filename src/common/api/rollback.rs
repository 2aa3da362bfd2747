//! The reply to the D-Bus method `PreviewRollback`, which `rebootctl rollback --json` prints.

use jiff::Timestamp;
use lockkeeper_core::{
    change::{Change, ChangeItem},
    packages::{
        plan::{DataStep, PlanId},
        version::NamedVersion,
    },
};
use serde::{Deserialize, Serialize};

/// The changes that the rollback of the last confirmed update, or of a failed one, would make.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackPreview {
    /// The update to roll back, or `None` if no update is kept for rollback.
    pub plan: Option<PlanId>,
    /// When the update was confirmed.
    pub confirmed: Option<Timestamp>,
    /// When the packages that were saved for the rollback expire.
    pub until: Option<Timestamp>,
    /// The packages that would be downgraded, removed or installed again.
    pub packages: Vec<RollbackPackageChange>,
    /// Packages that the rollback keeps, because the running kernel needs them or they only go forward.
    pub staying: Vec<String>,
    /// The packages whose rollback will probably require a reboot.
    pub reboot_expected: Vec<String>,
    /// The paths in `/etc` that the update has changed, and that would be restored or removed.
    #[serde(default)]
    pub files: Vec<String>,
    /// The updates that have converted data. The rollback then needs `RollBackDespiteData`.
    #[serde(default)]
    pub converts: Vec<DataStep>,
    /// Paths that others have changed during or after the update. The rollback leaves them unchanged.
    pub changed_since: Vec<String>,
    /// Why the rollback is impossible; `None` if it is possible.
    pub refused: Option<String>,
    /// The versions to quarantine, so that no other machine installs the update.
    #[serde(default)]
    pub versions: Vec<NamedVersion>,
    /// The update, unless it is one of packages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<Change>,
    /// The names of the other images and snaps that can be rolled back.
    #[serde(default)]
    pub others: Vec<String>,
    /// What else to know before the rollback.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// One package's versions before and after a rollback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackPackageChange {
    /// Package name, without architecture.
    pub name: String,
    /// Debian architecture.
    pub arch: String,
    /// The installed version, or `None` if there is none.
    pub from: Option<String>,
    /// The version from before the update; `None` if the package is new.
    pub to: Option<String>,
}

impl RollbackPreview {
    /// Says for each part of the update that has converted data what it has converted.
    #[must_use]
    pub fn conversions(&self) -> Vec<String> {
        self.converts
            .iter()
            .map(ToString::to_string)
            .chain(self.change.iter().filter_map(|change| change.converts.clone()))
            .collect()
    }

    /// Previews the rollback of `change`, without what only its kind can tell.
    #[must_use]
    pub fn of(change: &Change) -> Self {
        let reverse = |item: &ChangeItem| {
            let [to, from] = item.shown_versions();
            RollbackPackageChange {
                name: item.name.clone(),
                arch: item.arch().to_owned(),
                from,
                to,
            }
        };
        Self {
            plan: Some(change.id.clone()),
            packages: change.items.iter().map(reverse).collect(),
            versions: change.suspects(),
            change: change.kind.is_contained().then(|| change.clone()),
            ..Self::default()
        }
    }
}
