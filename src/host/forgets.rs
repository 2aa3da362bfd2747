//! Does this machine forget what is installed on it? Live systems, and machines whose root is an overlay in memory,
//! start from the same state each time.

use std::path::{Path, PathBuf};

use super::{
    layout::Layout,
    mounts::{self, Mount},
};

/// What a package manager changes.
const CHANGED: [&str; 2] = ["/usr", "/var/lib"];
/// Kinds of file systems that are gone with the next boot.
const IN_MEMORY: [&str; 3] = ["tmpfs", "ramfs", "rootfs"];
/// Where systemd and systemd-nspawn put what an overlay keeps in memory (`--volatile=overlay`); they take the
/// place out of sight again.
const UNSEEN: [&str; 2] = ["/run/systemd/overlay-sysroot", "/tmp/nspawn-volatile-"];

/// A directory that packages change is kept in memory.
#[derive(Debug, thiserror::Error)]
#[error(
    "{path} is kept in memory, so whatever is installed is gone after the next boot: lockkeeper installs nothing \
     here and makes no reboot by itself; update what this machine starts from"
)]
pub struct Volatile {
    path: &'static str,
}

/// The first such directory. One whose mount cannot be determined counts as persistent.
#[must_use]
pub fn volatile(layout: &Layout) -> Option<Volatile> {
    let held = |path: &Path| mounts::holding(layout, path).ok();
    let forgotten = |path: &&str| held(Path::new(path)).is_some_and(|mount| forgets(&mount, &held));
    CHANGED.into_iter().find(forgotten).map(|path| Volatile { path })
}

fn forgets(mount: &Mount, held: &dyn Fn(&Path) -> Option<Mount>) -> bool {
    let is_in_memory = |mount: &Mount| IN_MEMORY.contains(&mount.kind.as_str());
    if mount.kind != "overlay" {
        return is_in_memory(mount);
    }
    let upper = mount.options.split(',').find_map(|option| option.strip_prefix("upperdir="));
    let Some(upper) = upper.map(mounts::unescaped) else { return false };
    let unseen =
        |upper: &PathBuf| UNSEEN.iter().any(|begin| upper.to_string_lossy().starts_with(begin));
    unseen(&upper) || held(&upper).is_some_and(|mount| is_in_memory(&mount))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_root_in_memory_forgets_and_one_on_a_disk_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::rooted(dir.path(), dir.path(), &dir.path().join("apt.conf"));
        assert!(volatile(&layout).is_none(), "nobody knows");
        let overlay = |upper: &str| {
            format!(
                "30 1 0:39 / / rw - overlay overlay rw,lowerdir=/l,upperdir={upper}/upper,workdir=/w"
            )
        };
        let run = "31 30 0:23 / /run rw - tmpfs tmpfs rw";
        let disk = "32 31 8:3 / /run/live/persistence/sda3 rw - ext4 /dev/sda3 rw";
        let var = "33 30 0:44 / /var rw - tmpfs tmpfs rw";
        let root = "30 1 8:2 / / rw - ext4 /dev/sda2 rw";
        let table = [
            (vec![root.to_owned(), run.to_owned()], None),
            (vec![root.to_owned(), var.to_owned()], Some("/var/lib")),
            (vec!["30 1 0:2 / / rw - tmpfs tmpfs rw".to_owned()], Some("/usr")),
            (vec![overlay("/run/systemd/overlay-sysroot")], Some("/usr")),
            (vec![overlay("/tmp/nspawn-volatile-x7Aq2c")], Some("/usr")),
            // A live system, and one that keeps what it changes on a disk.
            (vec![overlay("/run/live/overlay"), run.to_owned()], Some("/usr")),
            (vec![overlay("/run/live/persistence/sda3"), run.to_owned(), disk.to_owned()], None),
            (vec![overlay("/var/lib/containers/7f")], None),
        ];
        fs::create_dir_all(dir.path().join("proc/self")).unwrap();
        for (mounts, expected) in table {
            fs::write(dir.path().join("proc/self/mountinfo"), mounts.join("\n") + "\n").unwrap();
            let found = volatile(&layout).map(|why| why.to_string());
            let found = found.as_deref().and_then(|text| text.split(' ').next());
            assert_eq!(found, expected, "{mounts:?}");
        }
    }
}
