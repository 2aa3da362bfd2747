//! Reads the kernel's boot id and boot time, and detects whether this system is a container.

use std::{fs, io, path::Path};

use crate::layout::SystemPathLayout;

const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";
const CONTAINER_TYPE_PATH: &str = "/run/systemd/container";

const PROC_STAT_PATH: &str = "/proc/stat";

/// The boot id cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {BOOT_ID_PATH}")]
pub struct BootIdError(#[source] io::Error);

/// Returns when the kernel booted, in seconds since the epoch.
pub fn kernel_boot_time() -> io::Result<i64> {
    let text = fs::read_to_string(PROC_STAT_PATH)?;
    let line = text.lines().find_map(|line| line.strip_prefix("btime "));
    let missing = || io::Error::new(io::ErrorKind::InvalidData, "/proc/stat has no btime");
    line.and_then(|number| number.trim().parse().ok()).ok_or_else(missing)
}

/// Returns the kernel's boot id, a UUID with dashes. Container managers give each container its own
/// boot id.
pub fn boot_id() -> Result<String, BootIdError> {
    Ok(fs::read_to_string(BOOT_ID_PATH).map_err(BootIdError)?.trim().to_owned())
}

/// Returns the type of container that this system runs in (`systemd-nspawn`, `lxc`, `docker`, …),
/// as detected by PID 1, or `None` outside a container.
#[must_use]
pub fn enclosing_container_type() -> Option<String> {
    read_container_type(Path::new(CONTAINER_TYPE_PATH))
}

/// Returns whether this system is a container, in which case the kernel and microcode belong to the
/// host.
#[must_use]
pub fn is_running_in_container(layout: &SystemPathLayout) -> bool {
    ["run/systemd/container", "run/host/container-manager", "run/.containerenv", ".dockerenv"]
        .iter()
        .any(|path| layout.path_under_root(path).exists())
}

fn read_container_type(path: &Path) -> Option<String> {
    let kind = fs::read_to_string(path).ok()?;
    Some(kind.trim().to_owned()).filter(|kind| !kind.is_empty())
}

/// Returns whether `text` is a valid boot id, optionally followed by `+N` for the number of
/// soft-reboots.
#[must_use]
pub fn is_boot_id(text: &str) -> bool {
    let dash = |i| matches!(i, 8 | 13 | 18 | 23);
    let fits = |(i, b): (usize, u8)| if dash(i) { b == b'-' } else { b.is_ascii_hexdigit() };
    let (text, count) = text.split_once('+').unwrap_or((text, "1"));
    let counted = count.bytes().all(|b| b.is_ascii_digit()) && !count.starts_with('0');
    counted
        && (1..=10).contains(&count.len())
        && text.len() == 36
        && text.bytes().enumerate().all(fits)
}

/// Returns the release of the running kernel, as `uname -r` prints it.
#[must_use]
pub fn running_kernel_release() -> String {
    rustix::system::uname().release().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn current_boot_id_is_valid_and_malformed_ids_are_not() {
        let id = boot_id().unwrap();
        assert!(is_boot_id(&id), "{id}");
        assert!(is_boot_id(&format!("{id}+12")));
        for bad in ["+", "+0", "+01", "+a", "+1+1", "+12345678901"] {
            assert!(!is_boot_id(&format!("{id}{bad}")), "{bad}");
        }
        assert!(kernel_boot_time().unwrap() > 0);
        assert!(
            !is_boot_id(&id.replace('-', ""))
                && !is_boot_id("")
                && !is_boot_id(&id.replace('-', "a"))
        );
    }

    #[test]
    fn container_type_is_read_from_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("container");
        assert_eq!(read_container_type(&path), None);
        fs::write(&path, "systemd-nspawn\n").unwrap();
        assert_eq!(read_container_type(&path).as_deref(), Some("systemd-nspawn"));
    }
}
