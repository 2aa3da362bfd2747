//! Asks systemd-machined for the systemd-nspawn containers and virtual machines on this host, to
//! find those that would not come back after a reboot.

use std::{fs, path::Path};

use lockkeeper_core::workloads::boot::Machine;
use zbus::{OwnedObjectPath, proxy::CacheProperties};

use super::{Systemd, SystemdError, failed, proxies::MachinesProxy, says};

/// This directory has a symlink for each guest that libvirt starts automatically.
const AUTOSTART: &str = "/etc/libvirt/qemu/autostart";
/// If configured to, this service starts the guests that were running at shutdown.
const GUESTS: &str = "libvirt-guests.service";
const GUESTS_SETTINGS: [&str; 2] = ["/etc/default/libvirt-guests", "/etc/sysconfig/libvirt-guests"];

impl Systemd {
    /// Returns the running guests that nothing would start again after a reboot. The list is empty
    /// if machined is not available.
    pub async fn machines_by_hand(&self) -> Result<Vec<Machine>, SystemdError> {
        let machined = MachinesProxy::builder(&self.bus).cache_properties(CacheProperties::No);
        let machined = machined.build().await.map_err(failed("the connection to machined"))?;
        let rows = match machined.list_machines().await {
            Err(error) if is_absent(&error) => return Ok(Vec::new()),
            rows => rows.map_err(failed("ListMachines"))?,
        };
        let mut found = Vec::new();
        for (name, class, service, path) in rows {
            let why = if service == "systemd-nspawn" {
                "started by hand (systemd-nspawn)"
            } else if service.starts_with("libvirt") && class == "vm" {
                if self.libvirt_starts(&name).await? {
                    continue;
                }
                "libvirt does not start it at boot (virsh autostart)"
            } else if class == "vm" {
                "a virtual machine that is not run by any service"
            } else {
                // Other container managers restart their own containers.
                continue;
            };
            match self.unit_of(&path).await {
                Ok(unit) if !unit.ends_with(".service") => found.push(Machine { name, why }),
                Ok(_) => {}
                // The machine has stopped since the list was read.
                Err(error) if says(&error, "UnknownObject") => {}
                Err(error) => return Err(failed(format!("reading machine {name}"))(error)),
            }
        }
        Ok(found)
    }

    async fn libvirt_starts(&self, machine: &str) -> Result<bool, SystemdError> {
        if is_autostarted(Path::new(AUTOSTART), machine) {
            return Ok(true);
        }
        let mut told = GUESTS_SETTINGS.iter().filter_map(|path| fs::read_to_string(path).ok());
        let starts = told.any(|text| text.lines().any(|line| line.trim() == "ON_BOOT=start"));
        Ok(starts && self.unit(GUESTS).await?.active == "active")
    }

    async fn unit_of(&self, path: &OwnedObjectPath) -> zbus::Result<String> {
        let look = self.object("org.freedesktop.machine1", path).await?;
        look.get("org.freedesktop.machine1.Machine", "Unit").await?.try_into()
    }
}

/// Returns whether the error means that machined is not installed or is masked.
fn is_absent(error: &zbus::Error) -> bool {
    let words = ["ServiceUnknown", "NameHasNoOwner", "UnitMasked", "NoSuchUnit"];
    words.into_iter().any(|word| says(error, word))
}

/// Returns whether libvirt autostarts the guest that machined calls `machine`. machined's name
/// looks like `qemu-3-shop`: it omits characters that are invalid in host names, and may be
/// truncated.
fn is_autostarted(folder: &Path, machine: &str) -> bool {
    let letters =
        |text: &str| -> String { text.chars().filter(char::is_ascii_alphanumeric).collect() };
    let name = letters(machine.splitn(3, '-').last().unwrap_or_default());
    let entries = fs::read_dir(folder).into_iter().flatten().filter_map(Result::ok);
    let mut guests = entries
        .filter_map(|entry| Some(letters(entry.file_name().to_str()?.strip_suffix(".xml")?)));
    guests.any(|guest| guest == name || (machine.len() >= 60 && guest.starts_with(&name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_that_libvirt_starts_is_known_by_the_name_of_its_machine() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("shop_db-1.xml"), "").unwrap();
        for (machine, expected) in
            [("qemu-3-shopdb-1", true), ("qemu-3-shop", false), ("shop", false)]
        {
            assert_eq!(is_autostarted(dir.path(), machine), expected, "{machine}");
        }
        assert!(!is_autostarted(&dir.path().join("none"), "qemu-3-shopdb-1"));
    }
}
