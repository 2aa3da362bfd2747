//! Checks whether this machine's root file system meets the requirements for a rollback by
//! snapshot. A requirement that cannot be checked counts as not met.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use lockkeeper_config::settings::Snapshot as Choice;
use lockkeeper_host::{layout::Layout, mounts::unescaped};

use super::{
    clone, dataset,
    error::{SnapshotError, Unfit},
    lvm, nested,
    root::Root,
    subvolume::{self, mounted, starts_by_name},
    thin, volume, zfs,
};

/// Directories with package files and package databases. They must be on the root, so that they are
/// rolled back together.
const PARTS: [&str; 4] = ["etc", "usr", "var/lib/dpkg", "var/lib/apt"];
/// The directory with kernels and boot loader files.
const BOOT: &str = "boot";
/// File system types that occupy a whole volume, so that two of them never share a device.
const PLAIN: [&str; 4] = ["ext2", "ext3", "ext4", "xfs"];
/// Directories that packages may install into, but that need not exist.
const MORE_PARTS: [&str; 1] = ["opt"];
/// The agent's state directory, which must survive a rollback.
const AGENT: &str = "var/lib/lockkeeper";
/// The hub's state directory, if a hub runs here. It records the holders of lock slots when the hub
/// keeps its own store.
const HUB: &str = "var/lib/lockkeeper-hub";
/// The directory with system images and the results of trying them.
const SLOTS: &str = ".slots";
/// etcd's default data directory.
const ETCD: &str = "var/lib/etcd";

/// Identifies the root to snapshot, after checking that a rollback by snapshot would work on it.
///
/// # Errors
/// If a requirement is not met. The error names it, and says how to fix it.
pub async fn check(layout: &Layout, choice: Choice) -> Result<Root, SnapshotError> {
    match choice {
        Choice::Off => Err(Unfit::NotAskedFor.into()),
        Choice::Btrfs => {
            let layout = layout.clone();
            // The check walks all directories of the root, so run it on a blocking thread to keep
            // the executor responsive on D-Bus.
            let all = move || subvolume_fits(&layout);
            tokio::task::spawn_blocking(all).await.unwrap_or_else(|panic| {
                Err(SnapshotError::io("examine", "/")(io::Error::other(panic.to_string())))
            })
        }
        Choice::LvmThin => volume_fits(layout).await,
        Choice::Zfs => dataset_fits(layout).await,
    }
}

fn subvolume_fits(layout: &Layout) -> Result<Root, SnapshotError> {
    let root = mounted(layout)?;
    if root.left_by().is_some() {
        return Err(Unfit::LeftBehind.into());
    }
    starts_by_name(&cmdline(layout)?, &root.name)?;
    let own = device(layout.root())?.ok_or(Unfit::NotMounted)?;
    if device(&layout.at(BOOT))? != Some(own) {
        return Err(Unfit::Outside(shown(BOOT)).into());
    }
    divided(layout, own)?;
    for swap in swap_files(layout)? {
        if device(&swap)? == Some(own) {
            return Err(Unfit::SwapInside(swap).into());
        }
    }
    let places = subvolume::places()?;
    match nested::full(layout.root(), |path| places.contains(path))? {
        full if full.is_empty() => Ok(Root::Btrfs(root)),
        full => Err(Unfit::Nested(full).into()),
    }
}

async fn volume_fits(layout: &Layout) -> Result<Root, SnapshotError> {
    let kind = subvolume::kind(layout)?;
    if !PLAIN.contains(&&*kind) {
        return Err(Unfit::NotPlain(kind).into());
    }
    boot_apart(layout)?;
    is_left(thin::left_behind(layout).await?)?;
    let (major, minor) = thin::device(layout)?;
    Ok(Root::LvmThin(volume::find(&lvm::volumes().await?, major, minor)?))
}

async fn dataset_fits(layout: &Layout) -> Result<Root, SnapshotError> {
    let kind = subvolume::kind(layout)?;
    if kind != "zfs" {
        return Err(Unfit::NotZfs(kind).into());
    }
    boot_apart(layout)?;
    is_left(clone::left_behind(layout).await?)?;
    let (name, pool) = clone::mounted(layout).await?;
    let bootable = zfs::bootable().await?;
    dataset::asks_the_pool(&cmdline(layout)?, dataset::pool_of(&name), &bootable)?;
    Ok(Root::Zfs(dataset::find(&pool, &name)?))
}

/// Reads the kernel command line.
fn cmdline(layout: &Layout) -> Result<String, SnapshotError> {
    let path = layout.at("proc/cmdline");
    fs::read_to_string(&path).map_err(SnapshotError::io("read", &path))
}

fn is_left(plan: Option<String>) -> Result<(), Unfit> {
    let Some(plan) = plan else { return Ok(()) };
    tracing::debug!(plan, "this root was rolled back");
    Err(Unfit::LeftBehind)
}

/// Checks that `/boot` is a separate file system, and that the other directories pass
/// [`check_dir_placement`].
fn boot_apart(layout: &Layout) -> Result<(), SnapshotError> {
    let own = device(layout.root())?.ok_or(Unfit::NotMounted)?;
    if device(&layout.at(BOOT))?.is_none_or(|device| device == own) {
        return Err(Unfit::BootInside.into());
    }
    divided(layout, own)
}

/// Checks that all directories that must be rolled back are on the root, and none that must survive
/// a rollback.
fn divided(layout: &Layout, own: u64) -> Result<(), SnapshotError> {
    for part in PARTS {
        if device(&layout.at(part))? != Some(own) {
            return Err(Unfit::Outside(shown(part)).into());
        }
    }
    for part in MORE_PARTS {
        if device(&layout.at(part))?.is_some_and(|device| device != own) {
            return Err(Unfit::Outside(shown(part)).into());
        }
    }
    for state in [layout.state().to_owned(), layout.at(AGENT)] {
        if device(&state)?.is_none_or(|device| device == own) {
            return Err(Unfit::StateInside(state).into());
        }
    }
    for state in [HUB, SLOTS] {
        if device(&layout.at(state))? == Some(own) {
            return Err(Unfit::StateInside(layout.at(state)).into());
        }
    }
    if device(&layout.at(ETCD))? == Some(own) {
        return Err(Unfit::EtcdInside(shown(ETCD)).into());
    }
    Ok(())
}

fn shown(part: &str) -> PathBuf {
    Path::new("/").join(part)
}

/// Returns the device number of `path`, or `None` if it does not exist. Each btrfs subvolume has
/// its own device number.
fn device(path: &Path) -> Result<Option<u64>, SnapshotError> {
    match fs::metadata(path) {
        Ok(meta) => Ok(Some(meta.dev())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(SnapshotError::io("examine", path)(error)),
    }
}

/// Lists the active swap files (`proc_swaps(5)`).
fn swap_files(layout: &Layout) -> Result<BTreeSet<PathBuf>, SnapshotError> {
    let path = layout.at("proc/swaps");
    match fs::read_to_string(&path) {
        Ok(table) => Ok(parse_swaps(&table)),
        // The kernel was built without swap support.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
        Err(error) => Err(SnapshotError::io("read", &path)(error)),
    }
}

fn parse_swaps(table: &str) -> BTreeSet<PathBuf> {
    let file = |line: &str| {
        let mut words = line.split_whitespace();
        let path = words.next()?;
        (words.next() == Some("file")).then(|| unescaped(path))
    };
    table.lines().skip(1).filter_map(file).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swap_files_are_told_from_partitions() {
        let table = "Filename\t\t\t\tType\t\tSize\t\tUsed\t\tPriority\n\
                     /dev/sda3                               partition\t1\t0\t-2\n\
                     /swap\\040file                          file\t\t1\t0\t-3\n";
        assert_eq!(parse_swaps(table), BTreeSet::from(["/swap file".into()]));
    }
}
