//! Detects from `/sys/class/power_supply` whether the machine is running on battery, which can
//! block a cycle.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_core::health::Evidence;

/// The sysfs directory that lists the machine's power supplies.
pub const POWER_SUPPLY_DIR: &str = "/sys/class/power_supply";

/// Returns *yes* if no external power supply is online and one of the machine's batteries is
/// discharging. Batteries of peripherals such as mice (`scope` is `Device`) do not count.
#[must_use]
pub fn on_battery_evidence(supplies: &Path) -> Evidence {
    match find_discharging_battery(supplies) {
        Ok(Some(name)) => Evidence::Yes { reasons: vec![format!("{name} is discharging")] },
        Ok(None) => Evidence::No,
        Err(error) => Evidence::Unknown { why: format!("{}: {error}", supplies.display()) },
    }
}

/// Returns the name of the discharging battery, if the machine is running on battery.
fn find_discharging_battery(supplies: &Path) -> io::Result<Option<String>> {
    let mut found = None;
    for supply in list_power_supplies(supplies)? {
        let read = |name: &str| read_sysfs_attribute(&supply.join(name));
        if read("scope")?.as_deref() == Some("Device") {
            continue;
        }
        let is_battery = matches!(read("type")?.as_deref(), Some("Battery" | "UPS"));
        if is_battery && read("status")?.as_deref() == Some("Discharging") {
            let name = supply.file_name().unwrap_or_default().to_string_lossy();
            found.get_or_insert(name.into_owned());
        } else if !is_battery && read("online")?.is_some_and(|online| online != "0") {
            return Ok(None);
        }
    }
    Ok(found)
}

/// Returns the directory of each power supply, sorted by name.
fn list_power_supplies(supplies: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(supplies) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut all =
        entries.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<Vec<_>>>()?;
    all.sort();
    Ok(all)
}

/// Reads a sysfs attribute. Returns `None` if it does not exist, or the power supply has just been
/// removed.
fn read_sysfs_attribute(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text.trim_end().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        // ENODEV and ENODATA: the device is gone, or has no value at the moment.
        Err(error) if matches!(error.raw_os_error(), Some(19 | 61)) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn battery_evidence_from_fake_sysfs(files: &[(&str, &str)]) -> Evidence {
        let dir = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        on_battery_evidence(dir.path())
    }

    #[test]
    fn a_machine_runs_on_battery_when_one_discharges_and_nothing_is_plugged_in() {
        let battery = [("BAT0/type", "Battery"), ("BAT0/status", "Discharging")];
        let yes = Evidence::Yes { reasons: vec!["BAT0 is discharging".to_owned()] };
        assert_eq!(battery_evidence_from_fake_sysfs(&battery), yes);
        let with = |more: &[(&'static str, &'static str)]| {
            battery_evidence_from_fake_sysfs(&[&battery[..], more].concat())
        };
        assert_eq!(with(&[("AC/type", "Mains"), ("AC/online", "0")]), yes);
        assert_eq!(with(&[("AC/type", "Mains"), ("AC/online", "1")]), Evidence::No);
        assert_eq!(with(&[("ucsi/type", "USB"), ("ucsi/online", "1")]), Evidence::No);
        let ups = [("ups/type", "UPS"), ("ups/status", "Discharging")];
        assert!(matches!(battery_evidence_from_fake_sysfs(&ups), Evidence::Yes { .. }));
    }

    #[test]
    fn a_machine_without_a_battery_of_its_own_runs_on_mains() {
        assert_eq!(on_battery_evidence(Path::new("/nowhere/power_supply")), Evidence::No);
        let mains = [("AC/type", "Mains"), ("AC/online", "0")];
        let mouse =
            [("hid/type", "Battery"), ("hid/status", "Discharging"), ("hid/scope", "Device")];
        for files in [&[][..], &mains, &mouse] {
            assert_eq!(battery_evidence_from_fake_sysfs(files), Evidence::No, "{files:?}");
        }
        for status in ["Charging", "Full", "Not charging", "Unknown"] {
            let battery = [("BAT0/type", "Battery"), ("BAT0/status", status)];
            assert_eq!(battery_evidence_from_fake_sysfs(&battery), Evidence::No, "{status}");
        }
    }

    #[test]
    fn unreadable_supply_directory_gives_unknown() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(matches!(on_battery_evidence(file.path()), Evidence::Unknown { .. }));
    }
}
