//! Identifies the ZFS dataset that is the root, and checks that the next boot selects its root
//! through the pool's `bootfs` property.

use lockkeeper_core::packages::plan::PlanId;
use serde::{Deserialize, Serialize};

use super::{
    error::SnapshotObstacle,
    zfs::{ZfsDataset, ZfsPool},
};

/// The value of `root=` on the kernel command line that makes the initial ramdisk use the pool's
/// `bootfs`.
const ZFS_BOOTFS_ROOT_ARGUMENT: &str = "zfs:AUTO";
/// Name prefix of lockkeeper's ZFS snapshots and clones. The plan id follows it.
const ZFS_SNAPSHOT_PREFIX: &str = "lockkeeper_";

/// The ZFS dataset that is the root file system, as stored with a plan's snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZfsRoot {
    /// The dataset's full name, including the pool (`rpool/ROOT/debian`).
    pub dataset: String,
    /// The dataset's GUID, which survives a rename.
    pub guid: u64,
    /// Digest of the contents of `/boot` when the snapshot was taken.
    #[serde(default)]
    pub boot: Option<String>,
}

impl ZfsRoot {
    /// Returns the name of the root dataset's pool.
    pub(super) fn pool(&self) -> &str {
        zfs_pool_name_of(&self.dataset)
    }

    /// Returns the name of the snapshot that is taken before plan `id`.
    pub(super) fn snapshot_name_for_plan(&self, id: &PlanId) -> String {
        format!("{}@{ZFS_SNAPSHOT_PREFIX}{id}", self.dataset)
    }

    /// Returns the name of the clone that is booted to roll back plan `id`. The clone is a sibling
    /// of the root dataset.
    pub(super) fn rollback_clone_name(&self, id: &PlanId) -> String {
        let parent = self.dataset.rsplit_once('/').map_or(self.pool(), |(parent, _)| parent);
        format!("{parent}/{ZFS_SNAPSHOT_PREFIX}{id}")
    }

    /// Returns the plan that `dataset` was taken for, if it is one of lockkeeper's snapshots of
    /// this root.
    pub(super) fn plan_of_snapshot(&self, dataset: &ZfsDataset) -> Option<PlanId> {
        let rest = dataset.name.strip_prefix(&self.dataset)?.strip_prefix('@')?;
        PlanId::parse(rest.strip_prefix(ZFS_SNAPSHOT_PREFIX)?).ok()
    }
}

/// Returns the pool part of a dataset name.
pub(super) fn zfs_pool_name_of(name: &str) -> &str {
    name.split('/').next().unwrap_or(name)
}

impl ZfsPool {
    /// Finds a dataset or snapshot by name.
    pub(super) fn find_by_name(&self, name: &str) -> Option<&ZfsDataset> {
        self.datasets.iter().find(|dataset| dataset.name == name)
    }

    /// Finds a dataset or snapshot by GUID.
    pub(super) fn find_by_guid(&self, guid: u64) -> Option<&ZfsDataset> {
        self.datasets.iter().find(|dataset| dataset.guid == guid)
    }

    /// Returns the dataset that the next boot starts, which is the one that `bootfs` names.
    pub(super) fn boot_dataset(&self) -> Option<&ZfsDataset> {
        self.find_by_name(self.bootfs.as_ref()?)
    }
}

/// Looks up the root dataset `name`, and checks that changing `bootfs` alone is enough to boot
/// another dataset instead.
pub(super) fn find_zfs_root(pool: &ZfsPool, name: &str) -> Result<ZfsRoot, SnapshotObstacle> {
    let root = pool
        .find_by_name(name)
        .filter(|dataset| dataset.is_file_system())
        .ok_or(SnapshotObstacle::NotMounted)?;
    if pool.boot_dataset() != Some(root) {
        return Err(SnapshotObstacle::NotBootfs(name.to_owned()));
    }
    // With other settings, the old root would be mounted over the restored root after a rollback.
    if (&*root.mountpoint, &*root.canmount) != ("/", "noauto") {
        return Err(SnapshotObstacle::WrongMountProperties(name.to_owned()));
    }
    let below = format!("{name}/");
    if let Some(inner) = pool.datasets.iter().find(|dataset| dataset.name.starts_with(&below)) {
        return Err(SnapshotObstacle::ChildDataset(inner.name.clone()));
    }
    Ok(ZfsRoot { dataset: name.to_owned(), guid: root.guid, boot: None })
}

/// Checks that the next boot takes its root from the `bootfs` of `pool`, and of no other pool.
/// `bootable` lists the pools that have a `bootfs`.
pub(super) fn require_boot_by_bootfs(
    cmdline: &str,
    pool: &str,
    bootable: &[String],
) -> Result<(), SnapshotObstacle> {
    let last = |key: &str| {
        cmdline.split_whitespace().filter_map(|word| word.strip_prefix(key)).next_back()
    };
    if last("root=") != Some(ZFS_BOOTFS_ROOT_ARGUMENT) {
        return Err(SnapshotObstacle::NotByBootfs);
    }
    match last("rpool=") {
        Some(named) if named == pool => Ok(()),
        Some(_) => Err(SnapshotObstacle::NotByBootfs),
        None => match bootable.iter().find(|other| *other != pool) {
            Some(other) => Err(SnapshotObstacle::AnotherPool(other.clone())),
            None => Ok(()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::zfs::tests::{
            sample_pool_after_rollback, sample_pool_before_snapshot, sample_pool_booting_clone,
            sample_pool_with_snapshot,
        },
        *,
    };

    const SAMPLE_ROOT_DATASET: &str = "lab/ROOT/debian";

    #[test]
    fn the_root_must_be_the_pools_bootfs_and_keeps_its_guid() {
        let root = find_zfs_root(&sample_pool_before_snapshot(), SAMPLE_ROOT_DATASET).unwrap();
        assert_eq!(find_zfs_root(&sample_pool_with_snapshot(), SAMPLE_ROOT_DATASET).unwrap(), root);
        assert_eq!(
            find_zfs_root(&sample_pool_booting_clone(), SAMPLE_ROOT_DATASET),
            Err(SnapshotObstacle::NotBootfs(SAMPLE_ROOT_DATASET.to_owned()))
        );
        let id = PlanId::parse(&"ab".repeat(32)).unwrap();
        let copy =
            find_zfs_root(&sample_pool_booting_clone(), &root.rollback_clone_name(&id)).unwrap();
        assert_ne!(copy.guid, root.guid);
        assert_eq!(
            find_zfs_root(&sample_pool_after_rollback(), SAMPLE_ROOT_DATASET).unwrap(),
            ZfsRoot { dataset: SAMPLE_ROOT_DATASET.to_owned(), ..copy }
        );
        for other in ["lab/ROOT/other", "lab/ROOT/debian@other"] {
            assert_eq!(
                find_zfs_root(&sample_pool_with_snapshot(), other),
                Err(SnapshotObstacle::NotMounted),
                "{other}"
            );
        }
        assert_eq!(
            find_zfs_root(&sample_pool_with_snapshot(), "lab/srv"),
            Err(SnapshotObstacle::NotBootfs("lab/srv".to_owned()))
        );
    }

    #[test]
    fn a_root_with_wrong_mount_properties_or_child_datasets_is_rejected() {
        type Mutation = fn(&mut ZfsDataset);
        let changes: [Mutation; 3] = [
            |root| root.canmount = "on".to_owned(),
            |root| root.mountpoint = "legacy".to_owned(),
            |root| root.mountpoint = "/mnt".to_owned(),
        ];
        for change in changes {
            let mut pool = sample_pool_before_snapshot();
            change(
                pool.datasets
                    .iter_mut()
                    .find(|dataset| dataset.name == SAMPLE_ROOT_DATASET)
                    .unwrap(),
            );
            assert_eq!(
                find_zfs_root(&pool, SAMPLE_ROOT_DATASET),
                Err(SnapshotObstacle::WrongMountProperties(SAMPLE_ROOT_DATASET.to_owned()))
            );
        }
        let mut pool = sample_pool_before_snapshot();
        let inner = format!("{SAMPLE_ROOT_DATASET}/var");
        let mut below = pool.find_by_name("lab/srv").unwrap().clone();
        below.name.clone_from(&inner);
        pool.datasets.push(below);
        assert_eq!(
            find_zfs_root(&pool, SAMPLE_ROOT_DATASET),
            Err(SnapshotObstacle::ChildDataset(inner))
        );
    }

    #[test]
    fn only_snapshots_of_this_root_are_attributed_to_a_plan() {
        let id = PlanId::parse(&"ab".repeat(32)).unwrap();
        let plans_with_snapshot = |root: &ZfsRoot, pool: &ZfsPool| -> Vec<PlanId> {
            pool.datasets.iter().filter_map(|dataset| root.plan_of_snapshot(dataset)).collect()
        };
        let root = find_zfs_root(&sample_pool_before_snapshot(), SAMPLE_ROOT_DATASET).unwrap();
        assert_eq!(plans_with_snapshot(&root, &sample_pool_before_snapshot()), []);
        assert_eq!(
            plans_with_snapshot(&root, &sample_pool_with_snapshot()),
            std::slice::from_ref(&id)
        );
        assert!(
            sample_pool_with_snapshot().find_by_name(&root.snapshot_name_for_plan(&id)).is_some()
        );
        let other = ZfsRoot { dataset: "lab/ROOT/deb".to_owned(), ..root.clone() };
        assert_eq!(plans_with_snapshot(&other, &sample_pool_with_snapshot()), []);
        assert_eq!(
            (root.pool(), root.rollback_clone_name(&id)),
            ("lab", format!("lab/ROOT/lockkeeper_{id}"))
        );
    }

    #[test]
    fn the_kernel_command_line_must_select_this_pools_bootfs() {
        let not_by_bootfs = || Err(SnapshotObstacle::NotByBootfs);
        let other = || Err(SnapshotObstacle::AnotherPool("data".to_owned()));
        for (cmdline, bootable, expected) in [
            ("BOOT_IMAGE=/vmlinuz root=zfs:AUTO rw quiet", vec!["rpool"], Ok(())),
            ("root=ZFS=rpool/ROOT/debian ro root=zfs:AUTO", vec!["rpool"], Ok(())),
            ("root=zfs:AUTO root=ZFS=rpool/ROOT/debian", vec!["rpool"], not_by_bootfs()),
            ("root=ZFS=rpool/ROOT/debian", vec!["rpool"], not_by_bootfs()),
            ("root=zfs:rpool/ROOT/debian", vec!["rpool"], not_by_bootfs()),
            ("quiet", vec!["rpool"], not_by_bootfs()),
            ("root=zfs:AUTO", vec!["data", "rpool"], other()),
            ("root=zfs:AUTO rpool=rpool", vec!["data", "rpool"], Ok(())),
            ("root=zfs:AUTO rpool=data", vec!["data", "rpool"], not_by_bootfs()),
        ] {
            let bootable: Vec<String> = bootable.into_iter().map(str::to_owned).collect();
            assert_eq!(require_boot_by_bootfs(cmdline, "rpool", &bootable), expected, "{cmdline}");
        }
    }
}
