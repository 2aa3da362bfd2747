//! Loads the next kernel with `kexec(8)`, so that a reboot can skip the firmware and the boot
//! loader, and checks whether the machine allows that.

use std::{fs, io, path::Path, time::Duration};

use lockkeeper_host::{
    boot::{self, is_running_in_container},
    layout::SystemPathLayout,
    trust::{self, UntrustedFileError},
};
use lockkeeper_systemd::{
    oneshot::OneshotError,
    scripts::{self, ScriptSpec},
};
use zbus::Connection;

use super::{
    boot_files,
    boot_loader::{self, FirmwareRequest, KernelBootSpec, LOADER_TYPE_SYSCTL},
};

pub const KEXEC_PROGRAM: &str = "/usr/sbin/kexec";
/// The arguments that make `kexec` unload the loaded kernel.
pub const KEXEC_UNLOAD_ARGS: [&str; 2] = ["--kexec-file-syscall", "--unload"];
const KEXEC_TRANSIENT_UNIT: &str = "lockkeeper-kexec.service";
/// Generous, since loading a kernel and an initrd takes only seconds.
const KEXEC_TIMEOUT: Duration = Duration::from_secs(60);
const KEXEC_LOAD_DISABLED_SYSCTL: &str = "proc/sys/kernel/kexec_load_disabled";
const KEXEC_LOADED_PATH: &str = "sys/kernel/kexec_loaded";
/// The boot loader type that the kernel reports after a kexec (the kernel's
/// `Documentation/arch/x86/boot.rst`).
const LOADER_TYPE_KEXEC: u32 = 0xd;
/// The configuration file of Debian's kexec-tools, which can turn every reboot into a kexec.
const KEXEC_TOOLS_CONFIG: &str = "etc/default/kexec";

/// A kernel could not be loaded or unloaded with `kexec`.
#[derive(Debug, thiserror::Error)]
pub enum KexecError {
    /// The `kexec` program could not be run.
    #[error(transparent)]
    Run(#[from] OneshotError),
    /// The `kexec` program is missing, or users other than root can modify it.
    #[error(transparent)]
    Program(#[from] UntrustedFileError),
    /// The `kexec` program reported a failure.
    #[error("kexec {0}")]
    Failed(scripts::ScriptFailure),
    /// The `kexec` program succeeded, but the kernel reports that nothing is loaded.
    #[error("kexec reported success, but no kernel is loaded")]
    NothingLoaded,
}

/// Why this machine cannot reboot by kexec.
#[derive(Debug, thiserror::Error)]
pub enum HostKexecObstacle {
    #[error("an image slot is running, and its kernel is not in its /boot")]
    InSlot,
    #[error("another kernel is already loaded for kexec")]
    AlreadyLoaded,
    #[error("a container has no kernel of its own")]
    Container,
    #[error("kexec-tools is not installed")]
    NotInstalled,
    #[error(transparent)]
    Untrusted(UntrustedFileError),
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
    #[error("cannot inspect /{dir}: {source}")]
    Unreadable { dir: &'static str, source: io::Error },
}

/// Returns a reason why the next reboot of this machine cannot use kexec, if there is one.
#[must_use]
pub fn find_kexec_obstacle(layout: &SystemPathLayout) -> Option<HostKexecObstacle> {
    if layout.is_in_image_slot() {
        return Some(HostKexecObstacle::InSlot);
    }
    missing_kexec_prerequisite(layout)
        .or_else(|| {
            is_kexec_kernel_loaded(layout.root()).then_some(HostKexecObstacle::AlreadyLoaded)
        })
        .or_else(|| boot_loader::pending_firmware_request(layout).map(HostKexecObstacle::Firmware))
        .or_else(|| kexec_obstacle_from_loader_change(layout))
}

/// Returns a prerequisite for kexec that this machine lacks, if there is one.
#[must_use]
pub fn missing_kexec_prerequisite(layout: &SystemPathLayout) -> Option<HostKexecObstacle> {
    let read = |path: &str| fs::read_to_string(layout.path_under_root(path)).ok();
    let number = |path: &str| read(path).and_then(|text| text.trim().parse::<u32>().ok());
    if is_running_in_container(layout) {
        return Some(HostKexecObstacle::Container);
    }
    if !layout.path_under_root(KEXEC_PROGRAM).exists() {
        return Some(HostKexecObstacle::NotInstalled);
    }
    if let Err(why) = trust::resolve_trusted_program(layout.root(), Path::new(KEXEC_PROGRAM)) {
        return Some(HostKexecObstacle::Untrusted(why));
    }
    match (
        number(KEXEC_LOAD_DISABLED_SYSCTL),
        number(KEXEC_LOADED_PATH),
        number(LOADER_TYPE_SYSCTL),
    ) {
        (Some(0), Some(_), Some(_)) => {}
        (Some(0), Some(_), None) => {
            return Some(HostKexecObstacle::UnknownLoader);
        }
        (Some(_), Some(_), _) => {
            return Some(HostKexecObstacle::Disabled);
        }
        _ => return Some(HostKexecObstacle::Unsupported),
    }
    let is_xen = read("sys/hypervisor/type").is_some_and(|kind| kind.trim() == "xen");
    is_xen.then_some(HostKexecObstacle::Xen)
}

/// Reports a boot loader or firmware file that changed since the kernel started; only a full reboot
/// would put it into effect.
fn kexec_obstacle_from_loader_change(layout: &SystemPathLayout) -> Option<HostKexecObstacle> {
    let scan = |dir| {
        boot_files::find_loader_file_changed_since(
            &layout.path_under_root(dir),
            boot::kernel_boot_time()?,
        )
    };
    ["boot", "efi"].into_iter().find_map(|dir| match scan(dir) {
        Ok(None) => None,
        Ok(Some(file)) => Some(HostKexecObstacle::LoaderChanged { file }),
        Err(source) => Some(HostKexecObstacle::Unreadable { dir, source }),
    })
}

/// Returns whether the running kernel was started by kexec.
#[must_use]
pub fn was_booted_by_kexec(layout: &SystemPathLayout) -> bool {
    let text = fs::read_to_string(layout.path_under_root(LOADER_TYPE_SYSCTL)).unwrap_or_default();
    text.trim().parse::<u32>().is_ok_and(|kind| kind >> 4 == LOADER_TYPE_KEXEC)
}

/// Returns whether kexec-tools is configured to turn every reboot into a kexec (`LOAD_KEXEC=true`).
#[must_use]
pub fn kexec_replaces_all_reboots(layout: &SystemPathLayout) -> bool {
    let text = fs::read_to_string(layout.path_under_root(KEXEC_TOOLS_CONFIG)).unwrap_or_default();
    text.lines().rfind(|line| line.trim().starts_with("LOAD_KEXEC=")).is_some_and(|line| {
        line.split_once('=').is_some_and(|(_, value)| value.trim().trim_matches('"') == "true")
    })
}

/// Loads the kernel and initrd for the next kexec. The running kernel reads and checks the files
/// itself, so it rejects a missing or invalid signature where it requires one (Secure Boot,
/// lockdown).
pub async fn load_kexec_kernel(
    bus: &Connection,
    layout: &SystemPathLayout,
    next: &KernelBootSpec,
) -> Result<(), KexecError> {
    let arguments = kexec_load_args(next);
    run_kexec(bus, layout, &arguments.each_ref().map(String::as_str)).await?;
    if is_kexec_kernel_loaded(layout.root()) { Ok(()) } else { Err(KexecError::NothingLoaded) }
}

/// Returns the arguments that make `kexec` load `next`.
#[must_use]
pub fn kexec_load_args(next: &KernelBootSpec) -> [String; 5] {
    [
        "--kexec-file-syscall".to_owned(),
        "--load".to_owned(),
        next.kernel.display().to_string(),
        format!("--initrd={}", next.initrd.display()),
        format!("--command-line={}", next.command_line),
    ]
}

/// Unloads the loaded kernel, which an unrelated reboot might otherwise start.
pub async fn unload_kexec_kernel(
    bus: &Connection,
    layout: &SystemPathLayout,
) -> Result<(), KexecError> {
    run_kexec(bus, layout, &KEXEC_UNLOAD_ARGS).await
}

/// Returns whether the system at `root` has a kernel loaded for kexec.
#[must_use]
pub fn is_kexec_kernel_loaded(root: &Path) -> bool {
    fs::read_to_string(root.join(KEXEC_LOADED_PATH)).is_ok_and(|text| text.trim() == "1")
}

/// Runs `kexec` in a transient unit, because the executor lacks the privilege to load a kernel.
async fn run_kexec(
    bus: &Connection,
    layout: &SystemPathLayout,
    arguments: &[&str],
) -> Result<(), KexecError> {
    let program = trust::resolve_trusted_program(layout.root(), Path::new(KEXEC_PROGRAM));
    let request = ScriptSpec {
        unit: KEXEC_TRANSIENT_UNIT,
        description: "lockkeeper: kexec",
        program: &program?,
        arguments,
        environment: &[],
        input: &[],
        limit: KEXEC_TIMEOUT,
    };
    match scripts::run_script_in_unit(bus, &request).await?.failure() {
        None => Ok(()),
        Some(complaint) => Err(KexecError::Failed(complaint)),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn fake_system_root() -> (tempfile::TempDir, SystemPathLayout) {
        let dir = tempfile::tempdir().unwrap();
        let layout =
            SystemPathLayout::for_root_dir(dir.path(), dir.path(), &dir.path().join("apt.conf"));
        (dir, layout)
    }

    fn write_fixture_file(layout: &SystemPathLayout, path: &str, text: &str) {
        let path = layout.path_under_root(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    #[test]
    fn each_obstacle_is_detected_and_described() {
        let (_dir, layout) = fake_system_root();
        let assert_obstacle = |part: &str| {
            let message = find_kexec_obstacle(&layout).map(|why| why.to_string());
            assert!(
                message.as_ref().is_some_and(|message| message.contains(part)),
                "{part}: {message:?}"
            );
        };
        assert_obstacle("not installed");
        write_fixture_file(&layout, KEXEC_PROGRAM, "");
        assert_obstacle("does not support kexec");
        for (path, text) in [
            (KEXEC_LOAD_DISABLED_SYSCTL, "1\n"),
            (KEXEC_LOADED_PATH, "1\n"),
            (LOADER_TYPE_SYSCTL, "114\n"),
        ] {
            write_fixture_file(&layout, path, text);
        }
        assert_obstacle("kexec_load_disabled");
        write_fixture_file(&layout, KEXEC_LOAD_DISABLED_SYSCTL, "0\n");
        assert_obstacle("already loaded");
        write_fixture_file(&layout, KEXEC_LOADED_PATH, "0\n");
        assert!(find_kexec_obstacle(&layout).is_none());
        write_fixture_file(&layout, "run/lockkeeper-slots/entered", "a\n");
        assert_obstacle("an image slot is running");
        fs::remove_file(layout.path_under_root("run/lockkeeper-slots/entered")).unwrap();
        write_fixture_file(&layout, "boot/grub/i386-pc/core.img", "");
        assert_obstacle("core.img was changed");
        fs::remove_file(layout.path_under_root("boot/grub/i386-pc/core.img")).unwrap();
        write_fixture_file(&layout, "sys/hypervisor/type", "xen\n");
        assert_obstacle("Xen");
        fs::remove_file(layout.path_under_root(LOADER_TYPE_SYSCTL)).unwrap();
        assert_obstacle("which boot loader started it");
        fs::set_permissions(
            layout.path_under_root(KEXEC_PROGRAM),
            fs::Permissions::from_mode(0o777),
        )
        .unwrap();
        assert_obstacle("can be written by others");
        write_fixture_file(&layout, "run/systemd/container", "systemd-nspawn\n");
        assert_obstacle("container");
    }

    #[test]
    fn boot_by_kexec_is_detected_from_the_loader_type() {
        let (_dir, layout) = fake_system_root();
        assert!(!was_booted_by_kexec(&layout));
        for (kind, expected) in [("114\n", false), ("208\n", true), ("33\n", false), ("", false)] {
            write_fixture_file(&layout, LOADER_TYPE_SYSCTL, kind);
            assert_eq!(was_booted_by_kexec(&layout), expected, "{kind}");
        }
    }

    #[test]
    fn load_kexec_setting_is_parsed() {
        let (_dir, layout) = fake_system_root();
        assert!(!kexec_replaces_all_reboots(&layout));
        for (text, expected) in [
            ("# LOAD_KEXEC=true\nLOAD_KEXEC=true\nUSE_GRUB_CONFIG=false\n", true),
            ("LOAD_KEXEC=\"true\"\n", true),
            ("LOAD_KEXEC=true\nLOAD_KEXEC=false\n", false),
            ("#LOAD_KEXEC=true\n", false),
        ] {
            write_fixture_file(&layout, KEXEC_TOOLS_CONFIG, text);
            assert_eq!(kexec_replaces_all_reboots(&layout), expected, "{text}");
        }
    }
}
