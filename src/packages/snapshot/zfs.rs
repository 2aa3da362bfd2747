//! Runs the `zfs` and `zpool` tools, and parses their reports on a pool.

use lockkeeper_core::packages::plan::PlanId;

use super::{error::SnapshotError, outside};

/// The ZFS kernel module's control device. If it is missing, this process is in a sandbox without
/// devices.
const DOOR: &str = "/dev/zfs";
/// The properties that `zfs list` is asked to report for each dataset.
const FIELDS: &str =
    "name,type,guid,origin,mountpoint,canmount,org.lockkeeper:plan,org.lockkeeper:left";
/// The user property of a clone that holds the id of the plan that it rolls back.
const PLAN: &str = "org.lockkeeper:plan";
/// The user property of a clone that holds the GUID and name of the old root that it replaces.
const LEFT: &str = "org.lockkeeper:left";
/// Properties that a clone does not take from the root. Reservations would be counted twice, the
/// key location belongs to the dataset that owns the key, and lockkeeper sets its own properties
/// afresh.
const NOT_COPIED: [&str; 5] = ["reservation", "refreservation", "keylocation", PLAN, LEFT];

/// A ZFS pool's boot dataset and its list of datasets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pool {
    /// The dataset that the pool's `bootfs` property names, if it is set.
    pub bootfs: Option<String>,
    /// All file systems, volumes and snapshots in the pool.
    pub datasets: Vec<Shown>,
}

/// A ZFS file system, volume or snapshot, as `zfs list` reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Shown {
    pub name: String,
    kind: String,
    /// The dataset's GUID, which survives a rename.
    pub guid: u64,
    /// For a clone, the snapshot that it was created from.
    pub origin: Option<String>,
    pub mountpoint: String,
    pub canmount: String,
    plan: String,
    left: String,
}

impl Shown {
    /// Returns whether the dataset is a file system, as opposed to a snapshot or a volume.
    pub(super) fn is_file_system(&self) -> bool {
        self.kind == "filesystem"
    }

    /// Returns the plan that this dataset rolls back, if it is one of lockkeeper's clones.
    pub(super) fn plan(&self) -> Option<PlanId> {
        self.is_file_system().then(|| PlanId::parse(&self.plan).ok()).flatten()
    }

    /// Returns the GUID and name of the old root that this dataset replaces, if it is one of
    /// lockkeeper's clones.
    pub(super) fn left(&self) -> Option<(u64, &str)> {
        let (guid, name) = self.left.split_once(' ')?;
        self.is_file_system().then_some((guid.parse().ok()?, name))
    }
}

/// Reads the `bootfs` and the datasets of the pool `name`.
pub(super) async fn pool(name: &str) -> Result<Pool, SnapshotError> {
    let bootfs = run("zpool", &["get", "-H", "-o", "value", "bootfs", name]).await?;
    let all = ["list", "-H", "-p", "-r", "-t", "filesystem,volume,snapshot", "-o", FIELDS, name];
    parse(&bootfs, &run("zfs", &all).await?)
}

/// Lists the pools whose `bootfs` property is set.
pub(super) async fn bootable() -> Result<Vec<String>, SnapshotError> {
    let all = run("zpool", &["list", "-H", "-o", "name,bootfs"]).await?;
    let pools = all.lines().filter_map(|line| line.split_once('\t'));
    Ok(pools.filter(|(_, bootfs)| *bootfs != "-").map(|(name, _)| name.to_owned()).collect())
}

/// Returns the value of one property of a dataset. Numbers are exact, without a unit.
pub(super) async fn value(name: &str, property: &str) -> Result<String, SnapshotError> {
    let said = run("zfs", &["get", "-H", "-p", "-o", "value", property, name]).await?;
    Ok(said.trim().to_owned())
}

/// Returns the name of a file system's most recent snapshot.
pub(super) async fn newest_snapshot(name: &str) -> Result<Option<String>, SnapshotError> {
    let by_time =
        ["list", "-H", "-t", "snapshot", "-d", "1", "-o", "name", "-s", "createtxg", name];
    Ok(run("zfs", &by_time).await?.lines().last().map(str::to_owned))
}

/// Parses the output of `zpool get bootfs` and `zfs list`.
pub(super) fn parse(bootfs: &str, list: &str) -> Result<Pool, SnapshotError> {
    let unknown = |line: &str| SnapshotError::Dataset(line.to_owned());
    let bootfs = match bootfs.trim_end_matches('\n') {
        "" => return Err(unknown(bootfs)),
        "-" => None,
        name => Some(name.to_owned()),
    };
    let dataset = |line: &str| shown(line).ok_or_else(|| unknown(line));
    Ok(Pool { bootfs, datasets: list.lines().map(dataset).collect::<Result<_, _>>()? })
}

fn shown(line: &str) -> Option<Shown> {
    let fields: Vec<&str> = line.split('\t').collect();
    let &[name, kind, guid, origin, mountpoint, canmount, plan, left] = &fields[..] else {
        return None;
    };
    Some(Shown {
        name: name.to_owned(),
        kind: kind.to_owned(),
        guid: guid.parse().ok()?,
        origin: (origin != "-").then(|| origin.to_owned()),
        mountpoint: mountpoint.to_owned(),
        canmount: canmount.to_owned(),
        plan: plan.to_owned(),
        left: left.to_owned(),
    })
}

/// Creates a snapshot, which is durable on return.
pub(super) async fn snapshot(name: &str) -> Result<(), SnapshotError> {
    run("zfs", &["snapshot", name]).await.map(drop)
}

/// Clones `snapshot` as the file system `name`, with the properties that are set on `old_root`.
/// User properties record the plan and the old root. The clone is durable on return, and is not
/// mounted.
pub(super) async fn copy(
    snapshot: &str,
    name: &str,
    plan: &PlanId,
    left: &Shown,
) -> Result<(), SnapshotError> {
    let set =
        ["get", "-H", "-p", "-s", "local,received", "-o", "property,value", "all", &left.name];
    let mut options = copied(&run("zfs", &set).await?);
    options.push(format!("{PLAN}={plan}"));
    options.push(format!("{LEFT}={} {}", left.guid, left.name));
    let mut arguments = vec!["clone"];
    arguments.extend(options.iter().flat_map(|option| ["-o", option.as_str()]));
    arguments.extend([snapshot, name]);
    run("zfs", &arguments).await.map(drop)
}

/// Selects the properties that a clone takes over from the `zfs get` output for the root, as
/// `property=value`.
fn copied(set: &str) -> Vec<String> {
    let properties = set.lines().filter_map(|line| line.split_once('\t'));
    let copied = properties.filter(|(property, _)| !NOT_COPIED.contains(property));
    copied.map(|(property, value)| format!("{property}={value}")).collect()
}

/// Sets the file system that the next boot starts. The change is atomic and durable.
pub(super) async fn boot(pool: &str, name: &str) -> Result<(), SnapshotError> {
    run("zpool", &["set", &format!("bootfs={name}"), pool]).await.map(drop)
}

/// Promotes a clone, so that it owns its origin snapshot and no longer depends on the old root.
pub(super) async fn promote(name: &str) -> Result<(), SnapshotError> {
    run("zfs", &["promote", name]).await.map(drop)
}

/// Renames a file system without remounting it.
pub(super) async fn rename(name: &str, to: &str) -> Result<(), SnapshotError> {
    run("zfs", &["rename", "-u", name, to]).await.map(drop)
}

/// Clears the property of a clone that names the old root that it replaced.
pub(super) async fn forget_left(name: &str) -> Result<(), SnapshotError> {
    run("zfs", &["inherit", LEFT, name]).await.map(drop)
}

/// Destroys a snapshot, or a file system without snapshots. Never recurses.
pub(super) async fn destroy(name: &str) -> Result<(), SnapshotError> {
    run("zfs", &["destroy", name]).await.map(drop)
}

async fn run(program: &str, arguments: &[&str]) -> Result<String, SnapshotError> {
    outside::run(DOOR, program, arguments).await
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a recorded pool from before the snapshot. The next four fixtures show the snapshot
    /// taken, the clone created, `bootfs` set to the clone, and the old root replaced by the clone.
    pub(in super::super) fn before() -> Pool {
        recorded(include_str!("../../../tests/fixtures/zfs/debian-12/before.txt"))
    }

    pub(in super::super) fn taken() -> Pool {
        recorded(include_str!("../../../tests/fixtures/zfs/debian-12/taken.txt"))
    }

    pub(in super::super) fn copied_root() -> Pool {
        recorded(include_str!("../../../tests/fixtures/zfs/debian-12/copied.txt"))
    }

    pub(in super::super) fn going() -> Pool {
        recorded(include_str!("../../../tests/fixtures/zfs/debian-12/going.txt"))
    }

    pub(in super::super) fn settled() -> Pool {
        recorded(include_str!("../../../tests/fixtures/zfs/debian-12/settled.txt"))
    }

    fn recorded(text: &str) -> Pool {
        let (bootfs, list) = text.split_once('\n').unwrap();
        parse(bootfs, list).unwrap()
    }

    #[test]
    fn a_copy_tells_which_plan_it_is_for_and_what_was_left_for_it() {
        let id = PlanId::parse(&"ab".repeat(32)).unwrap();
        let tells = |pool: &Pool| -> Vec<String> {
            let all = pool.datasets.iter().filter(|shown| shown.plan() == Some(id.clone()));
            all.map(|shown| shown.name.clone()).collect()
        };
        assert_eq!(tells(&taken()), Vec::<String>::new());
        let copy = format!("lab/ROOT/lockkeeper_{id}");
        for pool in [copied_root(), going()] {
            assert_eq!(tells(&pool), std::slice::from_ref(&copy));
            let [root, copy] = ["lab/ROOT/debian", &copy].map(|name| pool.named(name).unwrap());
            assert_eq!(copy.left(), Some((root.guid, "lab/ROOT/debian")));
            assert_eq!(copy.origin, Some(format!("lab/ROOT/debian@lockkeeper_{id}")));
            assert_eq!((root.plan(), root.left(), &root.origin), (None, None, &None));
        }
        assert_eq!(tells(&settled()), ["lab/ROOT/debian"]);
        assert_eq!(settled().named("lab/ROOT/debian").unwrap().left(), None);
    }

    #[test]
    fn what_is_no_dataset_is_an_error() {
        assert!(parse("", "").is_err());
        assert!(parse("-\n", "no datasets available\n").is_err());
        assert!(parse("-\n", "lab\tfilesystem\tmany\t-\tnone\ton\t-\t-\n").is_err());
        assert_eq!(parse("-\n", "").unwrap(), Pool { bootfs: None, datasets: vec![] });
        let pool = parse("lab/a b\n", "lab/a b\tfilesystem\t7\t-\tnone\ton\t-\t-\n").unwrap();
        assert_eq!(pool.next().unwrap().guid, 7);
    }

    #[test]
    fn a_copy_gets_what_is_set_for_its_root_but_room_and_what_we_have_said_of_another() {
        let set = "mountpoint\t/\ncanmount\tnoauto\nreservation\t1024\norg.lockkeeper:left\t7 lab\n\
                   org.example:note\ta b\n";
        assert_eq!(copied(set), ["mountpoint=/", "canmount=noauto", "org.example:note=a b"]);
    }
}
