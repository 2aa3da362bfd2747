//! Identifies the LVM thin volume that is the root, and checks that its pool has room for a
//! snapshot.

use lockkeeper_core::packages::plan::PlanId;
use serde::{Deserialize, Serialize};

use super::{error::Unfit, lvm::Shown};

/// No snapshot is taken once this percentage of a thin pool's data or metadata is used, because a
/// full pool stalls the root file system.
const FULL: f64 = 80.0;

/// The LVM thin volume that is the root file system, as stored with a plan's snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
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

impl Volume {
    /// Returns `group/name` of the snapshot that is taken before plan `id`.
    pub(super) fn before(&self, id: &PlanId) -> String {
        format!("{}/{}", self.group, snapshot_name(id))
    }

    /// Returns `group/volume`, the form in which LVM commands take the root volume.
    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.group, self.volume)
    }

    /// Finds this root's snapshot for plan `id` among `volumes`.
    pub(super) fn snapshot<'a>(&self, volumes: &'a [Shown], id: &PlanId) -> Option<&'a Shown> {
        volumes.iter().find(|shown| self.snapshot_is(shown, id))
    }

    /// Returns whether `volume` is this root's snapshot for plan `id`.
    pub(super) fn snapshot_is(&self, shown: &Shown, id: &PlanId) -> bool {
        (&shown.group, &shown.origin) == (&self.group, &self.volume)
            && shown.name == snapshot_name(id)
    }
}

/// Name prefix of lockkeeper's LVM snapshots. It has no hyphen, because device-mapper doubles
/// hyphens and limits the length of names.
const PREFIX: &str = "lockkeeper_";

/// Returns the name of a plan's snapshot within the root's volume group.
pub(super) fn snapshot_name(id: &PlanId) -> String {
    format!("{PREFIX}{id}")
}

/// Returns the plan that `volume` was taken for, if it is named like one of lockkeeper's snapshots.
pub(super) fn taken_for(shown: &Shown) -> Option<PlanId> {
    PlanId::parse(shown.name.strip_prefix(PREFIX)?).ok()
}

/// Finds the root's thin volume by its device number, and checks that its pool has room for a
/// snapshot.
pub(super) fn find(volumes: &[Shown], major: u32, minor: u32) -> Result<Volume, Unfit> {
    let root = volumes.iter().find(|shown| shown.is_device(major, minor)).ok_or(Unfit::NotThin)?;
    let thin = root.thin().ok_or(Unfit::NotThin)?;
    let is_pool = |shown: &&Shown| shown.group == root.group && shown.name == root.pool;
    let pool = volumes.iter().find(is_pool).ok_or(Unfit::NotThin)?;
    for (what, percent) in [("data", &pool.data), ("metadata", &pool.metadata)] {
        // A pool whose usage cannot be parsed counts as full.
        if !percent.parse().is_ok_and(|percent: f64| percent < FULL) {
            return Err(Unfit::Full { pool: pool.name.clone(), what, percent: percent.clone() });
        }
    }
    Ok(Volume {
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
        super::lvm::tests::{before, merged, merging, taken},
        *,
    };

    #[test]
    fn the_root_is_the_thin_volume_with_the_numbers_of_its_device() {
        let root = find(&before(), 253, 4).unwrap();
        assert_eq!((root.path(), root.thin), ("lab/root".to_owned(), 1));
        assert_eq!(root, find(&taken(), 253, 4).unwrap());
        assert_eq!(root, find(&merging(), 253, 4).unwrap());
        // After the merge, the volume has the root's name and UUID, but the snapshot's thin id.
        // Device numbers change with each boot.
        assert_eq!(find(&merged(), 253, 6).unwrap(), Volume { thin: 3, ..root });
        // These devices are the pool itself, a volume outside any pool, and a partition.
        for (major, minor) in [(253, 2), (253, 6), (254, 1)] {
            assert_eq!(find(&before(), major, minor), Err(Unfit::NotThin), "{minor}");
        }
    }

    #[test]
    fn a_pool_that_is_nearly_full_or_does_not_tell_takes_no_snapshot() {
        type Field = fn(&mut Shown) -> &mut String;
        let fields: [(&str, Field); 2] =
            [("data", |pool| &mut pool.data), ("metadata", |pool| &mut pool.metadata)];
        for (what, field) in fields {
            for (percent, fits) in [("79.99", true), ("80.00", false), ("100", false), ("", false)]
            {
                let mut volumes = before();
                let pool = volumes.iter_mut().find(|shown| shown.name == "pool").unwrap();
                percent.clone_into(field(pool));
                let found = find(&volumes, 253, 4);
                if fits {
                    assert!(found.is_ok(), "{what} {percent}: {found:?}");
                } else {
                    let (pool, percent) = ("pool".to_owned(), percent.to_owned());
                    assert_eq!(found, Err(Unfit::Full { pool, what, percent }));
                }
            }
        }
        let volumes: Vec<Shown> = before().into_iter().filter(|v| v.name != "pool").collect();
        assert_eq!(find(&volumes, 253, 4), Err(Unfit::NotThin));
    }

    #[test]
    fn a_snapshot_is_one_of_this_root_and_of_that_plan() {
        let id = PlanId::parse(&"ab".repeat(32)).unwrap();
        let root = find(&before(), 253, 4).unwrap();
        assert_eq!(root.snapshot(&before(), &id), None);
        let volumes = taken();
        let snapshot = root.snapshot(&volumes, &id).unwrap();
        assert_eq!(taken_for(snapshot), Some(id.clone()));
        let other = Volume { volume: "agent".to_owned(), ..root.clone() };
        assert_eq!(other.snapshot(&volumes, &id), None);
        let other = PlanId::parse(&"cd".repeat(32)).unwrap();
        assert_eq!(root.snapshot(&volumes, &other), None);
        assert!(volumes.iter().filter(|shown| taken_for(shown).is_some()).eq([snapshot]));
    }
}
