//! Identifies the root that a snapshot is taken of: a btrfs subvolume, an LVM thin volume or a ZFS
//! dataset. This is stored with the plan.

use lockkeeper_config::settings::SnapshotBackend as Choice;
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::{layout::SystemPathLayout, state_file};
use lockkeeper_packages::{
    PackageError,
    plans::{plan_file_path, read_plan_file, write_plan_file},
};
use serde::{Deserialize, Serialize};

use super::{dataset::ZfsRoot, subvolume::RootSubvolume, volume::LvmThinRoot};

/// The identity of the root file system, for each supported kind of snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum SnapshotRoot {
    Btrfs(RootSubvolume),
    LvmThin(LvmThinRoot),
    Zfs(ZfsRoot),
}

/// Staging's decision that a snapshot is to be taken before a plan is installed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArrangedSnapshot {
    /// The root file system to take the snapshot of.
    pub root: SnapshotRoot,
    /// Whether the snapshot has been taken.
    pub taken: bool,
}

/// Records that a snapshot is arranged for a plan, or that it has been taken.
pub(crate) fn store_arranged_snapshot(
    layout: &SystemPathLayout,
    id: &PlanId,
    arranged: &ArrangedSnapshot,
) -> Result<(), PackageError> {
    write_plan_file(&plan_file_path(layout, id, "snapshot.json"), arranged)
}

/// Returns the snapshot that is arranged for a plan, if any.
pub fn arranged_snapshot(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<Option<ArrangedSnapshot>, PackageError> {
    read_plan_file(&plan_file_path(layout, id, "snapshot.json"))
}

/// Deletes the record of a plan's snapshot, so that the plan is installed without one.
pub(crate) fn clear_arranged_snapshot(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<(), PackageError> {
    Ok(state_file::remove_state_file(&plan_file_path(layout, id, "snapshot.json"))?)
}

impl SnapshotRoot {
    /// Returns the value of `packages.snapshot` that corresponds to this kind of root.
    pub(super) fn snapshot_setting(&self) -> Choice {
        match self {
            Self::Btrfs(_) => Choice::Btrfs,
            Self::LvmThin(_) => Choice::LvmThin,
            Self::Zfs(_) => Choice::Zfs,
        }
    }

    /// Returns whether both identify the same root, by its id and by the name under which the next
    /// boot finds it.
    pub(super) fn is_same_root(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Btrfs(a), Self::Btrfs(b)) => (&a.name, a.id) == (&b.name, b.id),
            (Self::LvmThin(a), Self::LvmThin(b)) => a == b,
            // Compare only the GUID: lockkeeper may have renamed the dataset since.
            (Self::Zfs(a), Self::Zfs(b)) => a.guid == b.guid,
            (Self::Btrfs(_) | Self::LvmThin(_) | Self::Zfs(_), _) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use lockkeeper_core::packages::plan::PlanId;
    use lockkeeper_host::layout::SystemPathLayout;
    use lockkeeper_packages::plans::{self, TransactionDirection};

    use super::*;
    use crate::rolled_back::started_snapshot_rollbacks;

    fn sample_snapshot_roots() -> [SnapshotRoot; 3] {
        let btrfs = r#"{"name": "@", "id": 256, "source": "/dev/vda1"}"#;
        let thin = r#"{"group": "vg", "volume": "root", "uuid": "abc", "thin": 1}"#;
        let zfs = r#"{"dataset": "rpool/ROOT/debian", "guid": 7}"#;
        [btrfs, thin, zfs].map(|text| serde_json::from_str(text).unwrap())
    }

    #[test]
    fn each_kind_of_root_round_trips_through_json() {
        let roots = sample_snapshot_roots();
        let choices = roots.each_ref().map(SnapshotRoot::snapshot_setting);
        assert_eq!(choices, [Choice::Btrfs, Choice::LvmThin, Choice::Zfs]);
        for (i, a) in roots.iter().enumerate() {
            let text = serde_json::to_string(a).unwrap();
            assert_eq!(serde_json::from_str::<SnapshotRoot>(&text).unwrap(), *a);
            for (j, b) in roots.iter().enumerate() {
                assert_eq!(a.is_same_root(b), i == j);
            }
        }
    }

    #[test]
    fn started_rollbacks_lists_only_rolled_back_plans_with_a_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let layout = SystemPathLayout::for_running_system(dir.path());
        assert_eq!(started_snapshot_rollbacks(&layout).unwrap(), []);
        let [_, root, _] = sample_snapshot_roots();
        let plan = |letters: &str, taken, attempts| {
            let id = PlanId::parse(&letters.repeat(32)).unwrap();
            fs::create_dir_all(layout.plan_dir(&id)).unwrap();
            let arranged = ArrangedSnapshot { root: root.clone(), taken };
            store_arranged_snapshot(&layout, &id, &arranged).unwrap();
            plans::store_transaction_attempts(
                &layout,
                &id,
                TransactionDirection::Rollback,
                attempts,
            )
            .unwrap();
            id
        };
        plan("aa", true, 0);
        plan("bb", false, 1);
        let rolled_back_id = plan("cc", true, 1);
        assert_eq!(
            started_snapshot_rollbacks(&layout).unwrap(),
            [(rolled_back_id.clone(), root.clone())]
        );
        fs::write(layout.plan_dir(&rolled_back_id).join("snapshot.json"), "{").unwrap();
        assert!(
            started_snapshot_rollbacks(&layout).is_err(),
            "an unreadable snapshot.json must be an error"
        );
    }
}
