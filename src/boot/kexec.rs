//! Starting the next kernel from the running one (`kexec(8)`), without firmware and boot loader.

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

/// Starts kernels.
pub const PROGRAM: &str = "/usr/sbin/kexec";
/// Its arguments for forgetting what was loaded.
pub const UNLOADING: [&str; 2] = ["--kexec-file-syscall", "--unload"];
const UNIT: &str = "lockkeeper-kexec.service";
/// Reading a kernel and an initrd takes seconds.
const LIMIT: Duration = Duration::from_secs(60);
/// Whether one may be loaded, and is.
const SWITCH: &str = "proc/sys/kernel/kexec_load_disabled";
const LOADED: &str = "sys/kernel/kexec_loaded";
/// Of the kinds of loaders that a kernel tells of: kexec (`Documentation/arch/x86/boot.rst` of the kernel).
const BY_KEXEC: u32 = 0xd;
/// Debian's own way to have every reboot made by kexec.
const DEFAULTS: &str = "etc/default/kexec";

/// A kernel could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum KexecError {
    /// The program could not be run.
    #[error(transparent)]
    Run(#[from] OneshotError),
    /// The program is not there, or not root's alone.
    #[error(transparent)]
    Program(#[from] Untrusted),
    /// It said no.
    #[error("kexec {0}")]
    Failed(scripts::Complaint),
    /// It said yes, and the kernel has nothing.
    #[error("kexec has loaded nothing")]
    Nothing,
}

/// Why this machine cannot reboot by kexec.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Obstacle {
    #[error("a slot runs, whose kernel is not in its /boot")]
    InSlot,
    #[error("a kernel is loaded already")]
    Loaded,
    #[error("a container has no kernel of its own")]
    Container,
    #[error("kexec-tools is not installed")]
    NotInstalled,
    #[error(transparent)]
    Untrusted(Untrusted),
    #[error("the kernel does not tell what has started it")]
    UnknownLoader,
    #[error("kexec is switched off (kernel.kexec_load_disabled)")]
    Disabled,
    #[error("the running kernel has no kexec")]
    Unsupported,
    #[error("Xen lies below the kernel")]
    Xen,
    #[error(transparent)]
    Firmware(FirmwareRequest),
    #[error("{file} was changed since the kernel was started")]
    LoaderChanged { file: String },
    #[error("/{place} cannot be looked at: {source}")]
    Unreadable { place: &'static str, source: io::Error },
}

/// What of the machine is against kexec.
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

/// What the machine has not that kexec takes.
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

/// Only firmware and boot loader make use of what is new there.
fn changed(layout: &Layout) -> Option<Obstacle> {
    let look = |place| boot_files::loader_changed_since(&layout.at(place), boot::kernel_started()?);
    ["boot", "efi"].into_iter().find_map(|place| match look(place) {
        Ok(None) => None,
        Ok(Some(file)) => Some(Obstacle::LoaderChanged { file }),
        Err(source) => Some(Obstacle::Unreadable { place, source }),
    })
}

/// Whether the running kernel was started by kexec.
#[must_use]
pub fn has_started_this(layout: &Layout) -> bool {
    let text = fs::read_to_string(layout.at(LOADER_TYPE)).unwrap_or_default();
    text.trim().parse::<u32>().is_ok_and(|kind| kind >> 4 == BY_KEXEC)
}

/// Whether kexec-tools itself makes every other reboot one by kexec.
#[must_use]
pub fn takes_all_reboots(layout: &Layout) -> bool {
    let text = fs::read_to_string(layout.at(DEFAULTS)).unwrap_or_default();
    text.lines().rfind(|line| line.trim().starts_with("LOAD_KEXEC=")).is_some_and(|line| {
        line.split_once('=').is_some_and(|(_, value)| value.trim().trim_matches('"') == "true")
    })
}

/// Loads what is to be started next. The kernel itself reads and checks the files: where it asks for
/// signatures (Secure Boot, lockdown), one without a good one is refused.
pub async fn load(bus: &Connection, layout: &Layout, next: &Start) -> Result<(), KexecError> {
    let arguments = loading(next);
    run(bus, layout, &arguments.each_ref().map(String::as_str)).await?;
    if is_loaded(layout.root()) { Ok(()) } else { Err(KexecError::Nothing) }
}

/// The program's arguments for that.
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

/// Forgets what was loaded: whoever asks for a reboot might get it.
pub async fn unload(bus: &Connection, layout: &Layout) -> Result<(), KexecError> {
    run(bus, layout, &UNLOADING).await
}

/// Whether the kernel of the system below `root` has another one loaded, which a reboot by kexec starts.
#[must_use]
pub fn is_loaded(root: &Path) -> bool {
    fs::read_to_string(root.join(LOADED)).is_ok_and(|text| text.trim() == "1")
}

/// In a unit of its own: we may start no kernel.
async fn run(bus: &Connection, layout: &Layout, arguments: &[&str]) -> Result<(), KexecError> {
    let program = trust::trusted(layout.root(), Path::new(PROGRAM));
    let order = Order {
        unit: UNIT,
        description: "lockkeeper: the next kernel",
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
        words("no kexec");
        for (path, text) in [(SWITCH, "1\n"), (LOADED, "1\n"), (LOADER_TYPE, "114\n")] {
            write(&layout, path, text);
        }
        words("kexec_load_disabled");
        write(&layout, SWITCH, "0\n");
        words("loaded already");
        write(&layout, LOADED, "0\n");
        assert!(obstacle(&layout).is_none());
        write(&layout, "run/lockkeeper-slots/entered", "a\n");
        words("a slot runs");
        fs::remove_file(layout.at("run/lockkeeper-slots/entered")).unwrap();
        write(&layout, "boot/grub/i386-pc/core.img", "");
        words("core.img was changed");
        fs::remove_file(layout.at("boot/grub/i386-pc/core.img")).unwrap();
        write(&layout, "sys/hypervisor/type", "xen\n");
        words("Xen");
        fs::remove_file(layout.at(LOADER_TYPE)).unwrap();
        words("what has started it");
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
