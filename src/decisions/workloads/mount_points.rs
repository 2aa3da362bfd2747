//! Finds the directories of mount units, and the mounts on which a container's data lies.

use std::path::Path;

use crate::{
    container::Container,
    unit::{SystemdUnit, Units},
};

/// Directories under which container engines, the kernel and login sessions manage their own
/// mounts.
const MANAGED_MOUNT_DIRS: [&str; 17] = [
    "/boot",
    "/dev",
    "/proc",
    "/run",
    "/snap",
    "/sys",
    "/tmp",
    "/var/lib/containerd",
    "/var/lib/containers",
    "/var/lib/docker",
    "/var/lib/incus",
    "/var/lib/kubelet",
    "/var/lib/lxc",
    "/var/lib/lxcfs",
    "/var/lib/lxd",
    "/var/lib/machines",
    "/var/lib/snapd",
];

pub(crate) fn is_mount(name: &str) -> bool {
    name.rsplit('.').next() == Some("mount")
}

/// Returns whether the system or an engine makes the mount at `path`.
#[must_use]
pub fn is_managed_mount(path: &str) -> bool {
    MANAGED_MOUNT_DIRS.iter().any(|dir| is_path_below_dir(path, dir))
}

/// Returns the active mounts with their directories, except those of the system, of an engine and of autofs.
pub(crate) fn administrators_mounts(units: &Units) -> impl Iterator<Item = (&SystemdUnit, String)> {
    let automatic = units.values().filter(|unit| unit.service_type == "autofs").map(mount_point);
    let automatic: Vec<String> = automatic.collect();
    let mounted = units.values().filter(|unit| unit.kind() == "mount" && unit.active == "active");
    mounted.map(|unit| (unit, mount_point(unit))).filter(move |(_, path)| {
        path != "/"
            && !is_managed_mount(path)
            && !automatic.iter().any(|dir| is_path_below_dir(path, dir))
    })
}

/// Returns the mount point of a mount unit, by unescaping the unit's name (systemd.unit(5)).
pub(crate) fn mount_point(unit: &SystemdUnit) -> String {
    mount_point_of_name(&unit.name)
}

pub(crate) fn mount_point_of_name(unit: &str) -> String {
    let name = unit.rsplit_once('.').map_or(unit, |(name, _)| name);
    let mut path = vec![b'/'];
    let mut rest = name.as_bytes();
    while let Some((letter, after)) = rest.split_first() {
        let code = after.get(1..3).and_then(|digits| std::str::from_utf8(digits).ok());
        match code.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) if rest.starts_with(b"\\x") => {
                path.push(byte);
                rest = &after[3..];
            }
            _ => {
                path.push(if *letter == b'-' { b'/' } else { *letter });
                rest = after;
            }
        }
    }
    if name == "-" {
        path.truncate(1);
    }
    String::from_utf8_lossy(&path).into_owned()
}

fn is_path_below_dir(path: &str, dir: &str) -> bool {
    path.strip_prefix(dir).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the names of the mount units that hold the sources of the container's bind mounts and volumes.
pub(crate) fn mounts_of(container: &Container, units: &Units) -> Vec<String> {
    let sources = || container.bind_sources.iter().chain(&container.real_sources);
    let holds_source = |path: &str| sources().any(|source| source.starts_with(path));
    let mounts = administrators_mounts(units).filter(|(_, path)| holds_source(path));
    mounts.map(|(unit, _)| unit.name.clone()).collect()
}

/// Returns the names of the mount units below those sources, as with `-v /mnt:/mnt`. A container that has the whole
/// root only watches the machine.
pub(crate) fn mounts_below(container: &Container, units: &Units) -> Vec<String> {
    let is_below = |path: &Path| {
        let mut sources = container.bind_sources.iter().chain(&container.real_sources);
        sources
            .any(|source| source.parent().is_some() && path != source && path.starts_with(source))
    };
    // An engine's own directory may be among them, with the roots of its containers.
    let mounts = administrators_mounts(units).filter(|(_, path)| !path.ends_with("/merged"));
    mounts
        .filter(|(_, path)| is_below(Path::new(path)))
        .map(|(unit, _)| unit.name.clone())
        .collect()
}
