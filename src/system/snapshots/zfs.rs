//! Runs the `zfs` and `zpool` tools, and parses their reports on a pool.

use lockkeeper_core::packages::plan::PlanId;

use super::{device_access, error::SnapshotError};

/// The ZFS kernel module's control device. If it is missing, this process is in a sandbox without
/// devices.
const ZFS_CONTROL_DEVICE_PATH: &str = "/dev/zfs";
/// The properties that `zfs list` is asked to report for each dataset.
const ZFS_LIST_PROPERTIES: &str =
    "name,type,guid,origin,mountpoint,canmount,org.lockkeeper:plan,org.lockkeeper:left";
/// The user property of a clone that holds the id of the plan that it rolls back.
const ZFS_PLAN_ID_PROPERTY: &str = "org.lockkeeper:plan";
/// The user property of a clone that holds the GUID and name of the old root that it replaces.
const ZFS_OLD_ROOT_PROPERTY: &str = "org.lockkeeper:left";
/// Properties that a clone does not take from the root. Reservations would be counted twice, the
/// key location belongs to the dataset that owns the key, and lockkeeper sets its own properties
/// afresh.
const ZFS_PROPERTIES_NOT_CLONED: [&str; 5] =
    ["reservation", "refreservation", "keylocation", ZFS_PLAN_ID_PROPERTY, ZFS_OLD_ROOT_PROPERTY];

/// A ZFS pool's boot dataset and its list of datasets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ZfsPool {
    /// The dataset that the pool's `bootfs` property names, if it is set.
    pub bootfs: Option<String>,
    /// All file systems, volumes and snapshots in the pool.
    pub datasets: Vec<ZfsDataset>,
}

/// A ZFS file system, volume or snapshot, as `zfs list` reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ZfsDataset {
    pub name: String,
    kind: String,
    /// The dataset's GUID, which survives a rename.
    pub guid: u64,
    /// For a clone, the snapshot that it was created from.
    pub origin: Option<String>,
    pub mountpoint: String,
    pub canmount: String,
    plan: String,
    old_root: String,
}

impl ZfsDataset {
    /// Returns whether the dataset is a file system, as opposed to a snapshot or a volume.
    pub(super) fn is_file_system(&self) -> bool {
        self.kind == "filesystem"
    }

    /// Returns the plan that this dataset rolls back, if it is one of lockkeeper's clones.
    pub(super) fn rolled_back_plan(&self) -> Option<PlanId> {
        self.is_file_system().then(|| PlanId::parse(&self.plan).ok()).flatten()
    }

    /// Returns the GUID and name of the old root that this dataset replaces, if it is one of
    /// lockkeeper's clones.
    pub(super) fn replaced_root(&self) -> Option<(u64, &str)> {
        let (guid, name) = self.old_root.split_once(' ')?;
        self.is_file_system().then_some((guid.parse().ok()?, name))
    }
}

/// Reads the `bootfs` and the datasets of the pool `name`.
pub(super) async fn read_zfs_pool(name: &str) -> Result<ZfsPool, SnapshotError> {
    let bootfs = run_zfs_command("zpool", &["get", "-H", "-o", "value", "bootfs", name]).await?;
    let list_args = [
        "list",
        "-H",
        "-p",
        "-r",
        "-t",
        "filesystem,volume,snapshot",
        "-o",
        ZFS_LIST_PROPERTIES,
        name,
    ];
    parse_zfs_pool(&bootfs, &run_zfs_command("zfs", &list_args).await?)
}

/// Lists the pools whose `bootfs` property is set.
pub(super) async fn bootable_zfs_pools() -> Result<Vec<String>, SnapshotError> {
    let stdout = run_zfs_command("zpool", &["list", "-H", "-o", "name,bootfs"]).await?;
    let pools = stdout.lines().filter_map(|line| line.split_once('\t'));
    Ok(pools.filter(|(_, bootfs)| *bootfs != "-").map(|(name, _)| name.to_owned()).collect())
}

/// Returns the value of one property of a dataset. Numbers are exact, without a unit.
pub(super) async fn read_zfs_property(name: &str, property: &str) -> Result<String, SnapshotError> {
    let stdout =
        run_zfs_command("zfs", &["get", "-H", "-p", "-o", "value", property, name]).await?;
    Ok(stdout.trim().to_owned())
}

/// Returns the name of a file system's most recent snapshot.
pub(super) async fn newest_zfs_snapshot(name: &str) -> Result<Option<String>, SnapshotError> {
    let by_time =
        ["list", "-H", "-t", "snapshot", "-d", "1", "-o", "name", "-s", "createtxg", name];
    Ok(run_zfs_command("zfs", &by_time).await?.lines().last().map(str::to_owned))
}

/// Parses the output of `zpool get bootfs` and `zfs list`.
pub(super) fn parse_zfs_pool(bootfs: &str, list: &str) -> Result<ZfsPool, SnapshotError> {
    let unknown = |line: &str| SnapshotError::ZfsOutput(line.to_owned());
    let bootfs = match bootfs.trim_end_matches('\n') {
        "" => return Err(unknown(bootfs)),
        "-" => None,
        name => Some(name.to_owned()),
    };
    let dataset = |line: &str| parse_zfs_dataset(line).ok_or_else(|| unknown(line));
    Ok(ZfsPool { bootfs, datasets: list.lines().map(dataset).collect::<Result<_, _>>()? })
}

fn parse_zfs_dataset(line: &str) -> Option<ZfsDataset> {
    let fields: Vec<&str> = line.split('\t').collect();
    let &[name, kind, guid, origin, mountpoint, canmount, plan, old_root] = &fields[..] else {
        return None;
    };
    Some(ZfsDataset {
        name: name.to_owned(),
        kind: kind.to_owned(),
        guid: guid.parse().ok()?,
        origin: (origin != "-").then(|| origin.to_owned()),
        mountpoint: mountpoint.to_owned(),
        canmount: canmount.to_owned(),
        plan: plan.to_owned(),
        old_root: old_root.to_owned(),
    })
}

/// Creates a snapshot, which is durable on return.
pub(super) async fn create_zfs_snapshot(name: &str) -> Result<(), SnapshotError> {
    run_zfs_command("zfs", &["snapshot", name]).await.map(drop)
}

/// Clones `snapshot` as the file system `name`, with the properties that are set on `old_root`.
/// User properties record the plan and the old root. The clone is durable on return, and is not
/// mounted.
pub(super) async fn create_zfs_rollback_clone(
    snapshot: &str,
    name: &str,
    plan: &PlanId,
    old_root: &ZfsDataset,
) -> Result<(), SnapshotError> {
    let get_args =
        ["get", "-H", "-p", "-s", "local,received", "-o", "property,value", "all", &old_root.name];
    let mut options = zfs_properties_for_clone(&run_zfs_command("zfs", &get_args).await?);
    options.push(format!("{ZFS_PLAN_ID_PROPERTY}={plan}"));
    options.push(format!("{ZFS_OLD_ROOT_PROPERTY}={} {}", old_root.guid, old_root.name));
    let mut arguments = vec!["clone"];
    arguments.extend(options.iter().flat_map(|option| ["-o", option.as_str()]));
    arguments.extend([snapshot, name]);
    run_zfs_command("zfs", &arguments).await.map(drop)
}

/// Selects the properties that a clone takes over from the `zfs get` output for the root, as
/// `property=value`.
fn zfs_properties_for_clone(zfs_get_output: &str) -> Vec<String> {
    let properties = zfs_get_output.lines().filter_map(|line| line.split_once('\t'));
    let copied = properties.filter(|(property, _)| !ZFS_PROPERTIES_NOT_CLONED.contains(property));
    copied.map(|(property, value)| format!("{property}={value}")).collect()
}

/// Sets the file system that the next boot starts. The change is atomic and durable.
pub(super) async fn set_bootfs(pool: &str, name: &str) -> Result<(), SnapshotError> {
    run_zfs_command("zpool", &["set", &format!("bootfs={name}"), pool]).await.map(drop)
}

/// Promotes a clone, so that it owns its origin snapshot and no longer depends on the old root.
pub(super) async fn promote_zfs_clone(name: &str) -> Result<(), SnapshotError> {
    run_zfs_command("zfs", &["promote", name]).await.map(drop)
}

/// Renames a file system without remounting it.
pub(super) async fn rename_zfs_dataset(name: &str, to: &str) -> Result<(), SnapshotError> {
    run_zfs_command("zfs", &["rename", "-u", name, to]).await.map(drop)
}

/// Clears the property of a clone that names the old root that it replaced.
pub(super) async fn clear_old_root_property(name: &str) -> Result<(), SnapshotError> {
    run_zfs_command("zfs", &["inherit", ZFS_OLD_ROOT_PROPERTY, name]).await.map(drop)
}

/// Destroys a snapshot, or a file system without snapshots. Never recurses.
pub(super) async fn destroy_zfs_dataset(name: &str) -> Result<(), SnapshotError> {
    run_zfs_command("zfs", &["destroy", name]).await.map(drop)
}

async fn run_zfs_command(program: &str, arguments: &[&str]) -> Result<String, SnapshotError> {
    device_access::run_with_control_device(ZFS_CONTROL_DEVICE_PATH, program, arguments).await
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a recorded pool from before the snapshot. The next four fixtures show the snapshot
    /// taken, the clone created, `bootfs` set to the clone, and the old root replaced by the clone.
    pub(crate) fn sample_pool_before_snapshot() -> ZfsPool {
        parse_zfs_pool_fixture(include_str!("../../../tests/fixtures/zfs/debian-12/before.txt"))
    }

    pub(crate) fn sample_pool_with_snapshot() -> ZfsPool {
        parse_zfs_pool_fixture(include_str!("../../../tests/fixtures/zfs/debian-12/taken.txt"))
    }

    pub(crate) fn sample_pool_with_clone() -> ZfsPool {
        parse_zfs_pool_fixture(include_str!("../../../tests/fixtures/zfs/debian-12/copied.txt"))
    }

    pub(crate) fn sample_pool_booting_clone() -> ZfsPool {
        parse_zfs_pool_fixture(include_str!("../../../tests/fixtures/zfs/debian-12/going.txt"))
    }

    pub(crate) fn sample_pool_after_rollback() -> ZfsPool {
        parse_zfs_pool_fixture(include_str!("../../../tests/fixtures/zfs/debian-12/settled.txt"))
    }

    fn parse_zfs_pool_fixture(text: &str) -> ZfsPool {
        let (bootfs, list) = text.split_once('\n').unwrap();
        parse_zfs_pool(bootfs, list).unwrap()
    }

    #[test]
    fn a_clone_records_its_plan_and_the_old_root() {
        let id = PlanId::parse(&"ab".repeat(32)).unwrap();
        let clones_of_plan = |pool: &ZfsPool| -> Vec<String> {
            let all = pool
                .datasets
                .iter()
                .filter(|dataset| dataset.rolled_back_plan() == Some(id.clone()));
            all.map(|dataset| dataset.name.clone()).collect()
        };
        assert_eq!(clones_of_plan(&sample_pool_with_snapshot()), Vec::<String>::new());
        let copy = format!("lab/ROOT/lockkeeper_{id}");
        for pool in [sample_pool_with_clone(), sample_pool_booting_clone()] {
            assert_eq!(clones_of_plan(&pool), std::slice::from_ref(&copy));
            let [root, copy] =
                ["lab/ROOT/debian", &copy].map(|name| pool.find_by_name(name).unwrap());
            assert_eq!(copy.replaced_root(), Some((root.guid, "lab/ROOT/debian")));
            assert_eq!(copy.origin, Some(format!("lab/ROOT/debian@lockkeeper_{id}")));
            assert_eq!(
                (root.rolled_back_plan(), root.replaced_root(), &root.origin),
                (None, None, &None)
            );
        }
        assert_eq!(clones_of_plan(&sample_pool_after_rollback()), ["lab/ROOT/debian"]);
        assert_eq!(
            sample_pool_after_rollback().find_by_name("lab/ROOT/debian").unwrap().replaced_root(),
            None
        );
    }

    #[test]
    fn malformed_zfs_output_is_an_error() {
        assert!(parse_zfs_pool("", "").is_err());
        assert!(parse_zfs_pool("-\n", "no datasets available\n").is_err());
        assert!(parse_zfs_pool("-\n", "lab\tfilesystem\tmany\t-\tnone\ton\t-\t-\n").is_err());
        assert_eq!(parse_zfs_pool("-\n", "").unwrap(), ZfsPool { bootfs: None, datasets: vec![] });
        let pool =
            parse_zfs_pool("lab/a b\n", "lab/a b\tfilesystem\t7\t-\tnone\ton\t-\t-\n").unwrap();
        assert_eq!(pool.boot_dataset().unwrap().guid, 7);
    }

    #[test]
    fn a_clone_copies_the_roots_properties_except_reservations_and_our_own() {
        let zfs_get_output = "mountpoint\t/\ncanmount\tnoauto\nreservation\t1024\norg.lockkeeper:left\t7 lab\n\
                   org.example:note\ta b\n";
        assert_eq!(
            zfs_properties_for_clone(zfs_get_output),
            ["mountpoint=/", "canmount=noauto", "org.example:note=a b"]
        );
    }
}
