//! Lists the virtual machines and system containers that run, without asking their managers, which may be down.

use std::{fs, path::Path};

use lockkeeper_host::config_lines::read_lines_without_comments;
use lockkeeper_workloads::{
    baseline::guest::{Guest, GuestManager},
    owner::WorkloadAfterReboot,
    process::Process,
};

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
        let networks =
            status.split("<source network='").skip(1).filter_map(|rest| rest.split('\'').next());
        let networks = networks.map(str::to_owned).collect();
        let guest =
            Guest { networks, ..Guest::new(GuestManager::Libvirt, "/etc/libvirt/qemu", name) };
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
    let all = of_libvirt.chain(of_incus).chain(containers);
    all.map(|guest| Guest { after_reboot: predict_comeback(&guest), ..guest }).collect()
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
        _ if !is_defined(guest) => return WorkloadAfterReboot::Lost,
        GuestManager::Libvirt => {
            Path::new(&format!("{}/autostart/{}.xml", guest.directory, guest.name)).exists()
                || has_line("/etc/default/libvirt-guests", "ON_BOOT=start")
        }
        GuestManager::Lxc => {
            has_line(&format!("{}/config", guest.definition()), "lxc.start.auto=1")
        }
        // By default, they start the instances that ran.
        GuestManager::Incus | GuestManager::Lxd => true,
    };
    if has_autostart {
        WorkloadAfterReboot::ByItself
    } else {
        WorkloadAfterReboot::StartedByLockkeeper
    }
}
