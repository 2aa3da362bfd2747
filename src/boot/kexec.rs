//! Loads the next kernel with `kexec(8)`, so that a reboot can skip the firmware and the boot
//! loader, and checks whether the machine allows that.

use std::{fs, io, path::Path, time::Duration};

use lockkeeper_host::{
    boot::{self, is_container},
    layout::Layout,
    trust::{self, Untrusted},
};
use lockkeeper_systemd::{
    oneshot::OneshotError,
    scripts::{self, Order},
};
use zbus::Connection;

use super::{
    boot_files,
    boot_loader::{self, FirmwareRequest, LOADER_TYPE, Start},
};

pub const PROGRAM: &str = "/usr/sbin/kexec";
/// The arguments that make `kexec` unload the loaded kernel.
pub const UNLOADING: [&str; 2] = ["--kexec-file-syscall", "--unload"];
const UNIT: &str = "lockkeeper-kexec.service";
/// Generous, since loading a kernel and an initrd takes only seconds.
const LIMIT: Duration = Duration::from_secs(60);
const SWITCH: &str = "proc/sys/kernel/kexec_load_disabled";
const LOADED: &str = "sys/kernel/kexec_loaded";
/// The boot loader type that the kernel reports after a kexec (the kernel's
/// `Documentation/arch/x86/boot.rst`).
const BY_KEXEC: u32 = 0xd;
/// The configuration file of Debian's kexec-tools, which can turn every reboot into a kexec.
const DEFAULTS: &str = "etc/default/kexec";

/// A kernel could not be loaded or unloaded with `kexec`.
#[derive(Debug, thiserror::Error)]
pub enum KexecError {
    /// The `kexec` program could not be run.
    #[error(transparent)]
    Run(#[from] OneshotError),
    /// The `kexec` program is missing, or users other than root can modify it.
    #[error(transparent)]
    Program(#[from] Untrusted),
    /// The `kexec` program reported a failure.
    #[error("kexec {0}")]
    Failed(scripts::Complaint),
    /// The `kexec` program succeeded, but the kernel reports that nothing is loaded.
    #[error("kexec reported success, but no kernel is loaded")]
    Nothing,
}

/// Why this machine cannot reboot by kexec.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Obstacle {
    #[error("an image slot is running, and its kernel is not in its /boot")]
    InSlot,
    #[error("another kernel is already loaded for kexec")]
    Loaded,
    #[error("a container has no kernel of its own")]
    Container,
    #[error("kexec-tools is not installed")]
    NotInstalled,
    #[error(transparent)]
    Untrusted(Untrusted),
    #[error("the kernel does not report which boot loader started it")]
    UnknownLoader,
    #[error("kexec is switched off (kernel.kexec_load_disabled)")]
    Disabled,
    #[error("the running kernel does not support kexec")]
    Unsupported,
    #[error("the kernel is running under Xen")]
    Xen,
    #[error(transparent)]
    Firmware(FirmwareRequest),
    #[error("{file} was changed since the kernel was started")]
    LoaderChanged { file: String },
    #[error("cannot inspect /{place}: {source}")]
    Unreadable { place: &'static str, source: io::Error },
}

/// Returns a reason why the next reboot of this machine cannot use kexec, if there is one.
#[must_use]
pub fn obstacle(layout: &Layout) -> Option<Obstacle> {
    if layout.at("run/lockkeeper-slots/entered").exists() {
        return Some(Obstacle::InSlot);
    }
    missing(layout)
        .or_else(|| is_loaded(layout.root()).then_some(Obstacle::Loaded))
        .or_else(|| boot_loader::asked_of_firmware(layout).map(Obstacle::Firmware))
        .or_else(|| changed(layout))
}

/// Returns a prerequisite for kexec that this machine lacks, if there is one.
#[must_use]
pub fn missing(layout: &Layout) -> Option<Obstacle> {
    let read = |path: &str| fs::read_to_string(layout.at(path)).ok();
    let number = |path: &str| read(path).and_then(|text| text.trim().parse::<u32>().ok());
    if is_container(layout) {
        return Some(Obstacle::Container);
    }
    if !layout.at(PROGRAM).exists() {
        return Some(Obstacle::NotInstalled);
    }
    if let Err(why) = trust::trusted(layout.root(), Path::new(PROGRAM)) {
        return Some(Obstacle::Untrusted(why));
    }
    match (number(SWITCH), number(LOADED), number(LOADER_TYPE)) {
        (Some(0), Some(_), Some(_)) => {}
        (Some(0), Some(_), None) => {
            return Some(Obstacle::UnknownLoader);
        }
        (Some(_), Some(_), _) => {
            return Some(Obstacle::Disabled);
        }
        _ => return Some(Obstacle::Unsupported),
    }
    let is_xen = read("sys/hypervisor/type").is_some_and(|kind| kind.trim() == "xen");
    is_xen.then_some(Obstacle::Xen)
}

/// Reports a boot loader or firmware file that changed since the kernel started; only a full reboot
/// would put it into effect.
fn changed(layout: &Layout) -> Option<Obstacle> {
    let look = |place| boot_files::loader_changed_since(&layout.at(place), boot::kernel_started()?);
    ["boot", "efi"].into_iter().find_map(|place| match look(place) {
        Ok(None) => None,
        Ok(Some(file)) => Some(Obstacle::LoaderChanged { file }),
        Err(source) => Some(Obstacle::Unreadable { place, source }),
    })
}

/// Returns whether the running kernel was started by kexec.
#[must_use]
pub fn has_started_this(layout: &Layout) -> bool {
    let text = fs::read_to_string(layout.at(LOADER_TYPE)).unwrap_or_default();
    text.trim().parse::<u32>().is_ok_and(|kind| kind >> 4 == BY_KEXEC)
}

/// Returns whether kexec-tools is configured to turn every reboot into a kexec (`LOAD_KEXEC=true`).
#[must_use]
pub fn takes_all_reboots(layout: &Layout) -> bool {
    let text = fs::read_to_string(layout.at(DEFAULTS)).unwrap_or_default();
    text.lines().rfind(|line| line.trim().starts_with("LOAD_KEXEC=")).is_some_and(|line| {
        line.split_once('=').is_some_and(|(_, value)| value.trim().trim_matches('"') == "true")
    })
}

/// Loads the kernel and initrd for the next kexec. The running kernel reads and checks the files
/// itself, so it rejects a missing or invalid signature where it requires one (Secure Boot,
/// lockdown).
pub async fn load(bus: &Connection, layout: &Layout, next: &Start) -> Result<(), KexecError> {
    let arguments = loading(next);
    run(bus, layout, &arguments.each_ref().map(String::as_str)).await?;
    if is_loaded(layout.root()) { Ok(()) } else { Err(KexecError::Nothing) }
}

/// Returns the arguments that make `kexec` load `next`.
#[must_use]
pub fn loading(next: &Start) -> [String; 5] {
    [
        "--kexec-file-syscall".to_owned(),
        "--load".to_owned(),
        next.kernel.display().to_string(),
        format!("--initrd={}", next.initrd.display()),
        format!("--command-line={}", next.options),
    ]
}

/// Unloads the loaded kernel, which an unrelated reboot might otherwise start.
pub async fn unload(bus: &Connection, layout: &Layout) -> Result<(), KexecError> {
    run(bus, layout, &UNLOADING).await
}

/// Returns whether the system at `root` has a kernel loaded for kexec.
#[must_use]
pub fn is_loaded(root: &Path) -> bool {
    fs::read_to_string(root.join(LOADED)).is_ok_and(|text| text.trim() == "1")
}

/// Runs `kexec` in a transient unit, because the executor lacks the privilege to load a kernel.
async fn run(bus: &Connection, layout: &Layout, arguments: &[&str]) -> Result<(), KexecError> {
    let program = trust::trusted(layout.root(), Path::new(PROGRAM));
    let order = Order {
        unit: UNIT,
        description: "lockkeeper: kexec",
        program: &program?,
        arguments,
        environment: &[],
        input: &[],
        limit: LIMIT,
    };
    match scripts::run(bus, &order).await?.complaint() {
        None => Ok(()),
        Some(complaint) => Err(KexecError::Failed(complaint)),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn system() -> (tempfile::TempDir, Layout) {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::rooted(dir.path(), dir.path(), &dir.path().join("apt.conf"));
        (dir, layout)
    }

    fn write(layout: &Layout, path: &str, text: &str) {
        let path = layout.at(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    #[test]
    fn each_obstacle_has_words() {
        let (_dir, layout) = system();
        let words = |part: &str| {
            let said = obstacle(&layout).map(|why| why.to_string());
            assert!(said.as_ref().is_some_and(|said| said.contains(part)), "{part}: {said:?}");
        };
        words("not installed");
        write(&layout, PROGRAM, "");
        words("does not support kexec");
        for (path, text) in [(SWITCH, "1\n"), (LOADED, "1\n"), (LOADER_TYPE, "114\n")] {
            write(&layout, path, text);
        }
        words("kexec_load_disabled");
        write(&layout, SWITCH, "0\n");
        words("already loaded");
        write(&layout, LOADED, "0\n");
        assert!(obstacle(&layout).is_none());
        write(&layout, "run/lockkeeper-slots/entered", "a\n");
        words("an image slot is running");
        fs::remove_file(layout.at("run/lockkeeper-slots/entered")).unwrap();
        write(&layout, "boot/grub/i386-pc/core.img", "");
        words("core.img was changed");
        fs::remove_file(layout.at("boot/grub/i386-pc/core.img")).unwrap();
        write(&layout, "sys/hypervisor/type", "xen\n");
        words("Xen");
        fs::remove_file(layout.at(LOADER_TYPE)).unwrap();
        words("which boot loader started it");
        fs::set_permissions(layout.at(PROGRAM), fs::Permissions::from_mode(0o777)).unwrap();
        words("can be written by others");
        write(&layout, "run/systemd/container", "systemd-nspawn\n");
        words("container");
    }

    #[test]
    fn a_kernel_tells_whether_kexec_has_started_it() {
        let (_dir, layout) = system();
        assert!(!has_started_this(&layout));
        for (kind, expected) in [("114\n", false), ("208\n", true), ("33\n", false), ("", false)] {
            write(&layout, LOADER_TYPE, kind);
            assert_eq!(has_started_this(&layout), expected, "{kind}");
        }
    }

    #[test]
    fn kexec_tools_own_setting_is_seen() {
        let (_dir, layout) = system();
        assert!(!takes_all_reboots(&layout));
        for (text, expected) in [
            ("# LOAD_KEXEC=true\nLOAD_KEXEC=true\nUSE_GRUB_CONFIG=false\n", true),
            ("LOAD_KEXEC=\"true\"\n", true),
            ("LOAD_KEXEC=true\nLOAD_KEXEC=false\n", false),
            ("#LOAD_KEXEC=true\n", false),
        ] {
            write(&layout, DEFAULTS, text);
            assert_eq!(takes_all_reboots(&layout), expected, "{text}");
        }
    }
}
