//! Identifies the LVM thin volume that is the root, and checks that its pool has room for a
//! snapshot.

use lockkeeper_core::packages::plan::PlanId;
use serde::{Deserialize, Serialize};

use super::{error::SnapshotObstacle, lvm::LogicalVolume};

/// No snapshot is taken once this percentage of a thin pool's data or metadata is used, because a
/// full pool stalls the root file system.
const MAX_THIN_POOL_USAGE_PERCENT: f64 = 80.0;

/// The LVM thin volume that is the root file system, as stored with a plan's snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LvmThinRoot {
    /// Name of the volume group.
    pub group: String,
    /// Name of the logical volume.
    pub volume: String,
    /// The logical volume's UUID, which survives renames and merges.
    pub uuid: String,
    /// The volume's device id in its thin pool. After a merge, the volume has the snapshot's id.
    pub thin: u64,
    /// Digest of the contents of `/boot` when the snapshot was taken.
    #[serde(default)]
    pub boot: Option<String>,
}

impl LvmThinRoot {
    /// Returns `group/name` of the snapshot that is taken before plan `id`.
    pub(super) fn qualified_snapshot_name(&self, id: &PlanId) -> String {
        format!("{}/{}", self.group, lvm_snapshot_name(id))
    }

    /// Returns `group/volume`, the form in which LVM commands take the root volume.
    pub(super) fn qualified_volume_name(&self) -> String {
        format!("{}/{}", self.group, self.volume)
    }

    /// Finds this root's snapshot for plan `id` among `volumes`.
    pub(super) fn find_snapshot<'a>(
        &self,
        volumes: &'a [LogicalVolume],
        id: &PlanId,
    ) -> Option<&'a LogicalVolume> {
        volumes.iter().find(|volume| self.is_snapshot_for_plan(volume, id))
    }

    /// Returns whether `volume` is this root's snapshot for plan `id`.
    pub(super) fn is_snapshot_for_plan(&self, volume: &LogicalVolume, id: &PlanId) -> bool {
        (&volume.group, &volume.origin) == (&self.group, &self.volume)
            && volume.name == lvm_snapshot_name(id)
    }
}

/// Name prefix of lockkeeper's LVM snapshots. It has no hyphen, because device-mapper doubles
/// hyphens and limits the length of names.
const LVM_SNAPSHOT_PREFIX: &str = "lockkeeper_";

/// Returns the name of a plan's snapshot within the root's volume group.
pub(super) fn lvm_snapshot_name(id: &PlanId) -> String {
    format!("{LVM_SNAPSHOT_PREFIX}{id}")
}

/// Returns the plan that `volume` was taken for, if it is named like one of lockkeeper's snapshots.
pub(super) fn plan_id_of_lvm_snapshot(volume: &LogicalVolume) -> Option<PlanId> {
    PlanId::parse(volume.name.strip_prefix(LVM_SNAPSHOT_PREFIX)?).ok()
}

/// Finds the root's thin volume by its device number, and checks that its pool has room for a
/// snapshot.
pub(super) fn find_lvm_thin_root(
    volumes: &[LogicalVolume],
    major: u32,
    minor: u32,
) -> Result<LvmThinRoot, SnapshotObstacle> {
    let root = volumes
        .iter()
        .find(|volume| volume.is_device(major, minor))
        .ok_or(SnapshotObstacle::NotThin)?;
    let thin = root.thin_device_id().ok_or(SnapshotObstacle::NotThin)?;
    let is_pool = |volume: &&LogicalVolume| volume.group == root.group && volume.name == root.pool;
    let pool = volumes.iter().find(is_pool).ok_or(SnapshotObstacle::NotThin)?;
    for (area, percent) in [("data", &pool.data_percent), ("metadata", &pool.metadata_percent)] {
        // A pool whose usage cannot be parsed counts as full.
        if !percent.parse().is_ok_and(|percent: f64| percent < MAX_THIN_POOL_USAGE_PERCENT) {
            return Err(SnapshotObstacle::PoolFull {
                pool: pool.name.clone(),
                area,
                percent: percent.clone(),
            });
        }
    }
    Ok(LvmThinRoot {
        group: root.group.clone(),
        volume: root.name.clone(),
        uuid: root.uuid.clone(),
        thin,
        boot: None,
    })
}

#[cfg(test)]
mod tests {
    use super::{
        super::lvm::tests::{
            sample_volumes_after_merge, sample_volumes_before_snapshot,
            sample_volumes_merge_pending, sample_volumes_with_snapshot,
        },
        *,
    };

    #[test]
    fn the_root_is_found_by_its_device_number() {
        let root = find_lvm_thin_root(&sample_volumes_before_snapshot(), 253, 4).unwrap();
        assert_eq!((root.qualified_volume_name(), root.thin), ("lab/root".to_owned(), 1));
        assert_eq!(root, find_lvm_thin_root(&sample_volumes_with_snapshot(), 253, 4).unwrap());
        assert_eq!(root, find_lvm_thin_root(&sample_volumes_merge_pending(), 253, 4).unwrap());
        // After the merge, the volume has the root's name and UUID, but the snapshot's thin id.
        // Device numbers change with each boot.
        assert_eq!(
            find_lvm_thin_root(&sample_volumes_after_merge(), 253, 6).unwrap(),
            LvmThinRoot { thin: 3, ..root }
        );
        // These devices are the pool itself, a volume outside any pool, and a partition.
        for (major, minor) in [(253, 2), (253, 6), (254, 1)] {
            assert_eq!(
                find_lvm_thin_root(&sample_volumes_before_snapshot(), major, minor),
                Err(SnapshotObstacle::NotThin),
                "{minor}"
            );
        }
    }

    #[test]
    fn a_pool_that_is_nearly_full_or_of_unknown_usage_is_rejected() {
        type Field = fn(&mut LogicalVolume) -> &mut String;
        let fields: [(&str, Field); 2] = [
            ("data", |pool| &mut pool.data_percent),
            ("metadata", |pool| &mut pool.metadata_percent),
        ];
        for (area, field) in fields {
            for (percent, fits) in [("79.99", true), ("80.00", false), ("100", false), ("", false)]
            {
                let mut volumes = sample_volumes_before_snapshot();
                let pool = volumes.iter_mut().find(|volume| volume.name == "pool").unwrap();
                percent.clone_into(field(pool));
                let found = find_lvm_thin_root(&volumes, 253, 4);
                if fits {
                    assert!(found.is_ok(), "{area} {percent}: {found:?}");
                } else {
                    let (pool, percent) = ("pool".to_owned(), percent.to_owned());
                    assert_eq!(found, Err(SnapshotObstacle::PoolFull { pool, area, percent }));
                }
            }
        }
        let volumes: Vec<LogicalVolume> =
            sample_volumes_before_snapshot().into_iter().filter(|v| v.name != "pool").collect();
        assert_eq!(find_lvm_thin_root(&volumes, 253, 4), Err(SnapshotObstacle::NotThin));
    }

    #[test]
    fn a_snapshot_must_match_both_the_root_and_the_plan() {
        let id = PlanId::parse(&"ab".repeat(32)).unwrap();
        let root = find_lvm_thin_root(&sample_volumes_before_snapshot(), 253, 4).unwrap();
        assert_eq!(root.find_snapshot(&sample_volumes_before_snapshot(), &id), None);
        let volumes = sample_volumes_with_snapshot();
        let snapshot = root.find_snapshot(&volumes, &id).unwrap();
        assert_eq!(plan_id_of_lvm_snapshot(snapshot), Some(id.clone()));
        let other = LvmThinRoot { volume: "agent".to_owned(), ..root.clone() };
        assert_eq!(other.find_snapshot(&volumes, &id), None);
        let other = PlanId::parse(&"cd".repeat(32)).unwrap();
        assert_eq!(root.find_snapshot(&volumes, &other), None);
        assert!(
            volumes
                .iter()
                .filter(|volume| plan_id_of_lvm_snapshot(volume).is_some())
                .eq([snapshot])
        );
    }
}
