//! The virtual machines and system containers of libvirt, LXC, Incus and LXD, and who starts them after a reboot.

use std::fmt;

use lockkeeper_core::glob::matches_glob;
use serde::{Deserialize, Serialize};

use crate::{owner::WorkloadAfterReboot, process::Process};

/// These services run guests for a cloud, which may start them on another host.
const ORCHESTRATORS: [&str; 6] =
    ["nova-compute*", "vdsmd.service", "ganeti*", "cloudstack-agent*", "opennebula*", "pve*"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuestManager {
    Libvirt,
    Lxc,
    Incus,
    Lxd,
}

impl GuestManager {
    /// Returns the services that shut the guests down when the manager's package is updated.
    #[must_use]
    pub const fn stopping_services(self) -> &'static [&'static str] {
        match self {
            Self::Libvirt | Self::Lxc => &[],
            Self::Incus => &["incus-startup.service"],
            Self::Lxd => &["lxd-containers.service", "snap.lxd.daemon.service"],
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guest {
    pub manager: GuestManager,
    pub name: String,
    /// The directory in which the manager defines its guests.
    pub directory: String,
    pub after_reboot: WorkloadAfterReboot,
    /// It still ran when lockkeeper requested the reboot, so it has not been migrated.
    #[serde(default)]
    pub ran_until_reboot: bool,
    /// Its networks of libvirt. Debian's `default` has no autostart.
    #[serde(default)]
    pub networks: Vec<String>,
    /// The mount points on which its disks and directories lie, other than the root.
    #[serde(default)]
    pub mounts: Vec<String>,
    /// A bridge or a file system that it needs, and that no boot sets up.
    #[serde(default)]
    pub made_by_hand: Option<String>,
}

impl Guest {
    #[must_use]
    pub fn new(manager: GuestManager, directory: &str, name: &str) -> Self {
        let (name, directory) = (name.to_owned(), directory.to_owned());
        Self {
            manager,
            name,
            directory,
            after_reboot: WorkloadAfterReboot::StartedByLockkeeper,
            ran_until_reboot: false,
            networks: Vec::new(),
            mounts: Vec::new(),
            made_by_hand: None,
        }
    }

    /// Returns the container that `process` is the monitor of. Only root on this machine may name one.
    #[must_use]
    pub fn monitored_by(process: &Process) -> Option<Self> {
        let title = process.command.join(" ");
        let (directory, name) =
            title.strip_prefix("[lxc monitor] ")?.trim_end().rsplit_once(' ')?;
        let manager = match directory {
            _ if !process.is_root || process.executable.is_empty() => return None,
            "/var/lib/incus/containers" => GuestManager::Incus,
            _ if directory.ends_with("/lxd/containers") => GuestManager::Lxd,
            _ => GuestManager::Lxc,
        };
        Some(Self::new(manager, directory, name))
    }

    /// Returns the file or directory that exists for as long as the guest does. A transient guest has none.
    #[must_use]
    pub fn definition(&self) -> String {
        let extension = if self.manager == GuestManager::Libvirt { ".xml" } else { "" };
        format!("{}/{}{extension}", self.directory, self.name)
    }

    #[must_use]
    pub fn is_among(&self, guests: &[Self]) -> bool {
        guests.iter().any(|other| (&other.directory, &other.name) == (&self.directory, &self.name))
    }

    /// Returns whether lockkeeper starts it after a reboot if nothing else has, and requires it to run.
    #[must_use]
    pub const fn is_restored(&self) -> bool {
        matches!(
            self.after_reboot,
            WorkloadAfterReboot::ByItself | WorkloadAfterReboot::StartedByLockkeeper
        )
    }

    /// Returns the program that starts the guest, and its arguments.
    #[must_use]
    pub fn start_command(&self) -> (&'static str, Vec<&str>) {
        let (project, instance) = self.name.split_once('_').unwrap_or(("default", &self.name));
        let in_project = vec!["--force-local", "--project", project, "start", instance];
        match self.manager {
            GuestManager::Libvirt => (
                "/usr/bin/virsh",
                vec!["--connect", "qemu:///system", "start", "--domain", &self.name],
            ),
            GuestManager::Lxc => {
                ("/usr/bin/lxc-start", vec!["--lxcpath", &self.directory, "--name", &self.name])
            }
            GuestManager::Incus => ("/usr/bin/incus", in_project),
            GuestManager::Lxd if self.directory.starts_with("/var/snap/") => {
                ("/snap/bin/lxc", in_project)
            }
            GuestManager::Lxd => ("/usr/bin/lxc", in_project),
        }
    }

    /// Returns the arguments of that program which start the guest's networks. They fail for one that runs.
    pub fn network_start_arguments(&self) -> impl Iterator<Item = Vec<&str>> {
        self.networks
            .iter()
            .map(|name| vec!["--connect", "qemu:///system", "net-start", "--network", name])
    }

    pub(crate) fn describe_comeback(&self) -> String {
        let text = match self.after_reboot {
            WorkloadAfterReboot::Lost if let Some(what) = &self.made_by_hand => {
                return format!("it needs {what}, which no file in /etc sets up");
            }
            WorkloadAfterReboot::ByItself => "its manager starts it",
            WorkloadAfterReboot::StartedByLockkeeper => "it has no autostart",
            WorkloadAfterReboot::LeftDown => {
                "a cluster manager or a cloud may move it to another machine"
            }
            WorkloadAfterReboot::Lost => "it is transient, so nothing can start it again",
        };
        text.to_owned()
    }
}

impl fmt::Display for Guest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let manager = match self.manager {
            GuestManager::Libvirt => "libvirt",
            GuestManager::Lxc => "lxc",
            GuestManager::Incus => "incus",
            GuestManager::Lxd => "lxd",
        };
        write!(f, "guest {} ({manager})", self.name)
    }
}

/// Returns whether the service `unit` runs this machine's guests for a cloud.
#[must_use]
pub fn is_guest_orchestrator(unit: &str) -> bool {
    ORCHESTRATORS.iter().any(|glob| matches_glob(glob, unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_monitor_of_this_machines_root_names_a_guest() {
        for (title, is_root, executable, expected) in [
            (
                "/var/lib/lxc db",
                true,
                "/usr/bin/lxc-start",
                "guest db (lxc): --lxcpath /var/lib/lxc --name db",
            ),
            (
                "/var/lib/incus/containers shop_db",
                true,
                "/incusd",
                "guest shop_db (incus): --force-local --project shop start db",
            ),
            (
                "/var/snap/lxd/common/lxd/containers db",
                true,
                "/lxd",
                "guest db (lxd): --force-local --project default start db",
            ),
            ("/var/lib/lxc db", false, "/usr/bin/lxc-start", ""),
            ("/var/lib/lxc nested", true, "", ""),
        ] {
            let (command, executable) =
                (vec![format!("[lxc monitor] {title}")], executable.to_owned());
            let found = Guest::monitored_by(&Process {
                command,
                executable,
                is_root,
                ..Process::default()
            });
            let describe = |guest: Guest| format!("{guest}: {}", guest.start_command().1.join(" "));
            assert_eq!(found.map_or_default(describe), expected);
        }
    }
}
