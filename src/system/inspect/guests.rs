//! Lists the virtual machines and system containers that run, without asking their managers, which may be down.

use std::{fs, path::Path};

use lockkeeper_host::{
    config_lines::read_lines_without_comments,
    mounts::{Mount, find_mount_containing_path, read_host_mounts},
};
use lockkeeper_workloads::{
    baseline::guest::{Guest, GuestManager},
    mount_points::is_managed_mount,
    owner::WorkloadAfterReboot,
    process::Process,
    running_jobs::RunningJob,
};

/// The texts in libvirt's status file during a job that a reboot would cut off.
const JOB_MARKS: [&str; 4] =
    ["<blockjob ", " async='migration", " async='backup", " async='snapshot"];
/// The files from which a boot sets up bridges and mounts.
const BOOT_CONFIGURATION: [&str; 11] = [
    "etc/fstab",
    "etc/libvirt/qemu/networks",
    "etc/libvirt/storage",
    "etc/netplan",
    "etc/network/interfaces",
    "etc/network/interfaces.d",
    "etc/NetworkManager/system-connections",
    "etc/rc.local",
    "etc/systemd/network",
    "etc/systemd/system",
    "run/systemd/network",
];
/// The beginnings of the names that container managers give their bridges.
const MANAGED_BRIDGES: [&str; 7] =
    ["br-", "docker", "incusbr", "lxcbr", "lxdbr", "podman", "virbr"];

/// A paused or frozen guest does not count, because somebody wants it not to run.
#[must_use]
pub fn list_running_guests(processes: &[Process]) -> Vec<Guest> {
    let is_qemu = |pid_file: &Path| {
        let pid = fs::read_to_string(pid_file).unwrap_or_default().trim().parse();
        let is_emulator = |name: &str| name.starts_with("qemu") || name == "kvm";
        processes.iter().any(|one| Ok(one.pid) == pid && is_emulator(&one.name))
    };
    let names_in = |dir| {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
    };
    let of_libvirt = names_in("/run/libvirt/qemu").filter_map(|(file, path)| {
        let name = file.strip_suffix(".pid").filter(|_| is_qemu(&path))?;
        let status = fs::read_to_string(path.with_extension("xml")).ok()?;
        let networks = sources(&status, "network").map(str::to_owned).collect();
        let guest = Guest::new(GuestManager::Libvirt, "/etc/libvirt/qemu", name);
        let guest = Guest { networks, ..guest };
        (!status.contains("<domstatus state='paused'")).then_some(guest)
    });
    let of_incus = names_in("/run/incus")
        .filter(|(_, path)| is_qemu(&path.join("qemu.pid")))
        .map(|(name, _)| Guest::new(GuestManager::Incus, "/var/lib/incus/virtual-machines", &name));
    let containers = processes.iter().filter_map(Guest::monitored_by).filter(|guest| {
        let freeze =
            fs::read_to_string(format!("/sys/fs/cgroup/lxc.payload.{}/cgroup.freeze", guest.name));
        !freeze.is_ok_and(|state| state.trim() == "1")
    });
    of_libvirt.chain(of_incus).chain(containers).collect()
}

/// Returns `guest` with what a reboot would do to it.
#[must_use]
pub fn with_prediction(mut guest: Guest) -> Guest {
    guest.mounts = find_mounts(&guest);
    guest.made_by_hand = find_need_made_by_hand(&guest);
    Guest { after_reboot: predict_comeback(&guest), ..guest }
}

/// Returns the copies, backups and migrations that libvirt is making of `guests`.
pub fn find_libvirt_jobs(guests: &[Guest]) -> impl Iterator<Item = RunningJob> {
    guests.iter().filter(|guest| guest.manager == GuestManager::Libvirt).filter_map(|guest| {
        let file = format!("/run/libvirt/qemu/{}.xml", guest.name);
        let status = fs::read_to_string(&file).ok()?;
        JOB_MARKS.iter().find(|mark| status.contains(*mark))?;
        // libvirt writes the file when a job begins.
        let started = fs::metadata(&file).ok()?.modified().ok()?.try_into().ok()?;
        Some(RunningJob { name: format!("a copy or a migration of {guest}"), started })
    })
}

/// Returns the values of `attribute` in the `<source>` elements of libvirt's `xml`.
fn sources<'a>(xml: &'a str, attribute: &'a str) -> impl Iterator<Item = &'a str> {
    xml.split("<source ").skip(1).filter_map(move |rest| {
        rest.strip_prefix(attribute)?.strip_prefix("='")?.split('\'').next()
    })
}

/// Returns the paths on this machine that `guest` has as disks or directories.
fn list_paths(guest: &Guest) -> Vec<String> {
    let lines = |file: &str| {
        read_lines_without_comments(Path::new("/"), &[&format!("{}/{file}", guest.definition())])
    };
    let values = |file: &str, separator: char, keys: &[&str]| {
        let value = |line: &String| {
            let (_, value) =
                line.split_once(separator).filter(|(key, _)| keys.contains(&key.trim()))?;
            let path = value.split_whitespace().next()?.trim_start_matches("dir:");
            path.starts_with('/').then(|| path.to_owned())
        };
        lines(file).iter().filter_map(value).collect()
    };
    match guest.manager {
        GuestManager::Libvirt => {
            let xml = fs::read_to_string(guest.definition()).unwrap_or_default();
            sources(&xml, "file").chain(sources(&xml, "dir")).map(str::to_owned).collect()
        }
        GuestManager::Lxc => values("config", '=', &["lxc.mount.entry", "lxc.rootfs.path"]),
        GuestManager::Incus | GuestManager::Lxd => values("backup.yaml", ':', &["source"]),
    }
}

/// Returns whether a file system of `guest` is not mounted, so that it would see the directory below.
#[must_use]
pub fn lacks_mount(guest: &Guest, mounts: &[Mount]) -> bool {
    guest.mounts.iter().any(|point| !mounts.iter().any(|own| own.mount_point == *point))
}

/// Returns the mounts of the administrator's that hold the paths of `guest`. ZFS and autofs mount by themselves.
fn find_mounts(guest: &Guest) -> Vec<String> {
    let table = read_host_mounts(Path::new("/"));
    let automatic = table.iter().filter(|mount| mount.fs_type == "autofs");
    let automatic = Vec::from_iter(automatic.map(|mount| &mount.mount_point));
    let point = |path: &String| {
        let mount = find_mount_containing_path(&table, Path::new(path))?;
        let point = mount.mount_point.to_str()?;
        let is_automatic = point == "/"
            || mount.fs_type == "zfs"
            || is_managed_mount(point)
            || automatic.iter().any(|above| mount.mount_point.starts_with(above));
        (!is_automatic).then(|| point.to_owned())
    };
    list_paths(guest).iter().filter_map(point).collect()
}

/// Returns a mount, a pool or a bridge of `guest` that none of the [`BOOT_CONFIGURATION`] mentions.
fn find_need_made_by_hand(guest: &Guest) -> Option<String> {
    let lines = read_lines_without_comments(Path::new("/"), &BOOT_CONFIGURATION);
    let is_by_hand = |name: &str| {
        let mut lines = lines.iter().filter(|line| !line.contains("noauto"));
        !lines.any(|line| {
            let mut words = line.split(|c: char| " \t\"'=:,<>".contains(c));
            words.any(|word| word.trim_end_matches('/') == name)
        })
    };
    if let Some(point) = guest.mounts.iter().find(|point| is_by_hand(point)) {
        return Some(format!("the mount {point}"));
    }
    // Open vSwitch keeps its bridges in a database.
    let xml = fs::read_to_string(guest.definition()).unwrap_or_default();
    let mut bridges =
        Vec::from_iter(sources(&xml, "bridge").filter(|_| !xml.contains("openvswitch")));
    let config = format!("{}/config", guest.definition());
    let config = read_lines_without_comments(Path::new("/"), &[&config]);
    let devices =
        config.iter().filter_map(|line| line.strip_prefix("lxc.net.")?.split_once(".link"));
    let devices = devices.map(|(_, link)| link.trim_start_matches([' ', '=']));
    // Any other link may be a network card.
    bridges.extend(devices.filter(|link| link.contains("br")));
    if let Some(pool) = sources(&xml, "pool").find(|pool| is_by_hand(pool)) {
        return Some(format!("the storage pool {pool}"));
    }
    let is_managed = |name: &str| MANAGED_BRIDGES.iter().any(|start| name.starts_with(start));
    let bridge = bridges.into_iter().find(|name| !is_managed(name) && is_by_hand(name))?;
    Some(format!("the bridge {bridge}"))
}

#[must_use]
pub fn is_defined(guest: &Guest) -> bool {
    fs::symlink_metadata(guest.definition()).is_ok()
}

fn predict_comeback(guest: &Guest) -> WorkloadAfterReboot {
    let has_line = |file: &str, line: &str| {
        let lines = read_lines_without_comments(Path::new("/"), &[file.trim_start_matches('/')]);
        lines.iter().any(|own| own.replace(' ', "") == line)
    };
    let has_autostart = match guest.manager {
        _ if !is_defined(guest) || guest.made_by_hand.is_some() => {
            return WorkloadAfterReboot::Lost;
        }
        GuestManager::Libvirt => {
            Path::new(&format!("{}/autostart/{}.xml", guest.directory, guest.name)).exists()
                || has_line("/etc/default/libvirt-guests", "ON_BOOT=start")
        }
        GuestManager::Lxc => {
            has_line(&format!("{}/config", guest.definition()), "lxc.start.auto=1")
        }
        GuestManager::Incus | GuestManager::Lxd => {
            let settings = format!("{}/backup.yaml", guest.definition());
            if has_line(&settings, "ephemeral:true") {
                return WorkloadAfterReboot::Lost;
            }
            // By default, they start the instances that ran.
            !has_line(&settings, "boot.autostart:\"false\"")
        }
    };
    if has_autostart {
        WorkloadAfterReboot::ByItself
    } else {
        WorkloadAfterReboot::StartedByLockkeeper
    }
}
