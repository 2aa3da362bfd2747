//! Tests the pin of a kernel trial against a menu that GRUB's own scripts generate, and against
//! entries that `kernel-install` has written.
#![expect(clippy::disallowed_methods, reason = "runs GRUB's tools")]
#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use lockkeeper_boot::boot_loader::{
    next_boot_kernel_release,
    pin::{KernelMenu, KernelPin, read_kernel_menu, write_pin},
};
use lockkeeper_core::reboot::kernel_trial::{DefaultKernel, OneShot, TrialObstacle};
use lockkeeper_host::layout::SystemPathLayout;
use tempfile::TempDir;

const OLD: &str = "6.1.0-54-cloud-amd64";
const NEW: &str = "6.1.0-56-cloud-amd64";
const TRIAL: KernelPin<'_> = KernelPin { kept: OLD, one_shot: Some((NEW, "panic=10")) };
const LOADER_GUID: &str = "4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";

/// Does what `grub-mkconfig` does, with the directory `$1` as /boot. `grub-probe` is replaced,
/// because that directory is on no disk.
const GENERATE_MENU: &str = r####"
mount --bind "$1" /boot
export pkgdatadir=/usr/share/grub grub_probe=/boot/probe grub_mkrelpath=echo
export GRUB_DEVICE=/dev/sda1 GRUB_DEVICE_BOOT=/dev/sda1 GRUB_DISTRIBUTOR=Debian GRUB_FS=ext2
export GRUB_CMDLINE_LINUX=console=ttyS0 GRUB_CMDLINE_LINUX_DEFAULT=quiet
/etc/grub.d/00_header
/etc/grub.d/10_linux
echo "### BEGIN /etc/grub.d/43_lockkeeper_kernel ###"
"$2"
echo "### END /etc/grub.d/43_lockkeeper_kernel ###"
"####;
const PROBE: &str = "#!/bin/sh\ncase $* in *=fs_uuid*) echo 1234 ;; *=fs) echo ext2 ;; esac\n";

struct Machine {
    root: TempDir,
    layout: SystemPathLayout,
}

fn run(command: &mut Command) -> String {
    let done = command.output().unwrap();
    assert!(done.status.success(), "{command:?}: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).unwrap()
}

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

impl Machine {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let layout = SystemPathLayout::for_root_dir(root.path(), root.path(), root.path());
        let machine = Self { root, layout };
        machine.mount_root_as("ext4", "rw");
        machine
    }

    /// Creates a machine with GRUB, whose `/etc/default/grub` has these `settings`.
    fn with_grub(settings: &[(&str, &str)]) -> Self {
        let machine = Self::new();
        for release in [OLD, NEW] {
            machine.write(&format!("boot/vmlinuz-{release}"), "kernel");
            machine.write(&format!("boot/initrd.img-{release}"), "initrd");
        }
        machine.write("boot/probe", PROBE);
        machine.write("proc/cmdline", "BOOT_IMAGE=/boot/vmlinuz ro");
        machine.write("etc/grub.d/43_lockkeeper_kernel", "");
        let menu = run(Command::new("unshare")
            .args(["--mount", "sh", "-ec", GENERATE_MENU, "sh"])
            .args([
                machine.path("boot"),
                in_repository("units/usr/lib/lockkeeper/boot/grub-entries"),
            ])
            .envs(settings.iter().copied()));
        machine.write("boot/grub/grub.cfg", menu);
        machine.grub_editenv(&["create"]);
        machine
    }

    fn with_systemd_boot(loader_conf: &str) -> Self {
        let machine = Self::new();
        machine.set_efi_variable("LoaderInfo", "systemd-boot 252");
        machine.write("etc/kernel/cmdline", "ro");
        machine.write("efi/loader/loader.conf", loader_conf);
        for entry in fs::read_dir(in_repository("tests/fixtures/kernel/debian-12/entries")).unwrap()
        {
            let entry = entry.unwrap();
            let name = entry.file_name().into_string().unwrap();
            machine.write(&format!("efi/loader/entries/{name}"), fs::read(entry.path()).unwrap());
        }
        machine
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path)
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn mount_root_as(&self, file_system: &str, options: &str) {
        let line = format!("1 0 8:1 / / rw - {file_system} /dev/sda1 {options}\n");
        self.write("proc/self/mountinfo", line);
    }

    fn set_efi_variable(&self, name: &str, text: &str) {
        let units = text.encode_utf16().chain([0]).flat_map(u16::to_le_bytes);
        let bytes: Vec<u8> = [6, 0, 0, 0].into_iter().chain(units).collect();
        self.write(&format!("sys/firmware/efi/efivars/{name}-{LOADER_GUID}"), bytes);
    }

    fn grub_editenv(&self, arguments: &[&str]) -> String {
        run(Command::new("grub-editenv").arg(self.path("boot/grub/grubenv")).args(arguments))
    }

    fn menu(&self) -> KernelMenu {
        read_kernel_menu(&self.layout, OLD)
    }

    fn assert_ready_for_trial(&self) {
        let menu = self.menu();
        assert_eq!((&menu.default, &menu.obstacle), (&DefaultKernel::First(NEW.to_owned()), &None));
        let initrd = menu.entry(NEW).unwrap().initrd.as_ref().unwrap();
        assert!(initrd.starts_with(self.root.path()) && initrd.to_str().unwrap().contains(NEW));
        assert_eq!(next_boot_kernel_release(&self.layout).as_deref(), Some(NEW));
    }
}

#[test]
fn the_generated_menu_is_valid_and_has_an_entry_for_each_kernel() {
    for settings in [
        &[][..],
        &[("GRUB_DEFAULT", "saved"), ("GRUB_SAVEDEFAULT", "true")],
        &[("GRUB_DISABLE_SUBMENU", "true"), ("GRUB_RECORDFAIL_TIMEOUT", "-1")],
    ] {
        let machine = Machine::with_grub(settings);
        run(Command::new("grub-script-check").arg(machine.path("boot/grub/grub.cfg")));
        let menu = fs::read_to_string(machine.path("boot/grub/grub.cfg")).unwrap();
        let (_, ours) = menu.split_once("### BEGIN").unwrap();
        let entries: Vec<&str> = ours.split("\nmenuentry ").skip(1).collect();
        assert_eq!(entries.len(), 2, "{ours}");
        for (entry, release) in entries.into_iter().zip([NEW, OLD]) {
            let linux = format!(
                "/vmlinuz-{release} root=/dev/sda1 ro console=ttyS0 quiet $lockkeeper_trial\n"
            );
            for part in
                [format!("--id lockkeeper-{release} {{"), linux, format!("/initrd.img-{release}\n")]
            {
                assert!(entry.contains(&part), "{part} in {entry}");
            }
        }
        machine.assert_ready_for_trial();
    }
}

#[test]
fn grub_sees_the_pin_and_its_variables_are_as_before_afterwards() {
    let machine = Machine::with_grub(&[]);
    machine.grub_editenv(&["set", "recordfail=1"]);
    let stock = fs::read(machine.path("boot/grub/grubenv")).unwrap();

    write_pin(&machine.layout, Some(&TRIAL)).unwrap();
    let expected = format!(
        "recordfail=1\nlockkeeper_keep={OLD}\nlockkeeper_try={NEW}\nlockkeeper_args=panic=10\n"
    );
    assert_eq!(machine.grub_editenv(&["list"]), expected);
    assert_eq!(
        (machine.menu().pinned.as_deref(), machine.menu().one_shot),
        (Some(OLD), OneShot::Trial)
    );
    machine.assert_ready_for_trial();

    // GRUB saves the variable with an empty value.
    machine.grub_editenv(&["set", "lockkeeper_try="]);
    assert_eq!(machine.menu().one_shot, OneShot::None);
    write_pin(&machine.layout, None).unwrap();
    assert_eq!(fs::read(machine.path("boot/grub/grubenv")).unwrap(), stock);
}

#[test]
fn grub_setups_that_rule_out_a_trial_are_recognised() {
    let old_entry = format!("gnulinux-advanced-1234>gnulinux-{OLD}-advanced-1234");
    let machine = Machine::with_grub(&[("GRUB_DEFAULT", &old_entry)]);
    assert_eq!(machine.menu().obstacle, Some(TrialObstacle::ChosenDefault));

    let machine = Machine::with_grub(&[("GRUB_DEFAULT", "saved")]);
    machine.grub_editenv(&["set", &format!("saved_entry={old_entry}")]);
    assert_eq!(machine.menu().default, DefaultKernel::Chosen);
    machine.grub_editenv(&[
        "set",
        "saved_entry=gnulinux-simple-1234",
        &format!("next_entry={old_entry}"),
    ]);
    assert_eq!((machine.menu().obstacle, machine.menu().one_shot), (None, OneShot::Admin));

    let removed_kernel = read_kernel_menu(&machine.layout, "6.1.0-9-cloud-amd64");
    assert_eq!(removed_kernel.obstacle, Some(TrialObstacle::RunningKernelUnlisted));
    machine.mount_root_as("btrfs", "rw");
    assert_eq!(machine.menu().obstacle, Some(TrialObstacle::GrubCannotWrite("btrfs".to_owned())));
    machine.mount_root_as("ext4", "ro");
    assert_eq!(machine.menu().obstacle, Some(TrialObstacle::ReadOnlyFiles));
    machine.mount_root_as("ext4", "rw");
    fs::remove_file(machine.path("etc/grub.d/43_lockkeeper_kernel")).unwrap();
    assert_eq!(machine.menu().obstacle, Some(TrialObstacle::NoGrubEntries));
    machine.write("proc/cmdline", "root=/dev/sda1");
    assert_eq!(machine.menu().obstacle, Some(TrialObstacle::UnknownLoader));
}

#[test]
fn systemd_boot_gets_two_entries_that_go_with_the_pin() {
    let token = "0123456789abcdef0123456789abcdef";
    for loader_conf in [String::new(), format!("default {token}-*\n")] {
        let machine = Machine::with_systemd_boot(&loader_conf);
        let entry = |name: &str| {
            machine.path(&format!("efi/loader/entries/{token}-lockkeeper-kernel-{name}.conf"))
        };
        write_pin(&machine.layout, Some(&TRIAL)).unwrap();
        let trial = fs::read_to_string(entry("trial+1")).unwrap();
        assert!(
            trial.contains(NEW) && trial.contains("\noptions panic=10 systemd.mask="),
            "{trial}"
        );
        assert_eq!(
            (machine.menu().pinned.as_deref(), machine.menu().one_shot),
            (Some(OLD), OneShot::Trial)
        );
        machine.assert_ready_for_trial();

        fs::rename(entry("trial+1"), entry("trial+0-1")).unwrap();
        assert_eq!(machine.menu().one_shot, OneShot::None);
        write_pin(&machine.layout, None).unwrap();
        assert_eq!(fs::read_dir(machine.path("efi/loader/entries")).unwrap().count(), 3);
    }

    let machine = Machine::with_systemd_boot(&format!("default {token}-{NEW}.conf\n"));
    assert_eq!(machine.menu().obstacle, Some(TrialObstacle::ChosenDefault));
    machine.write("efi/loader/loader.conf", "");
    fs::remove_file(machine.path("etc/kernel/cmdline")).unwrap();
    assert_eq!(machine.menu().obstacle, Some(TrialObstacle::NoCmdlineFile));
}

#[test]
fn ubuntus_menus_are_understood() {
    for name in
        ["24.04/grub.cfg", "22.04/grub-cloud.cfg", "24.04/grub-cloud.cfg", "26.04/grub-cloud.cfg"]
    {
        let machine = Machine::with_grub(&[]);
        let menu =
            fs::read(in_repository(&format!("tests/fixtures/kernel/ubuntu-{name}"))).unwrap();
        machine.write("boot/grub/grub.cfg", menu);
        let newest = next_boot_kernel_release(&machine.layout).unwrap();
        let menu = read_kernel_menu(&machine.layout, &newest);
        let initrd = menu.entry(&newest).unwrap().initrd.clone().unwrap();
        assert!(initrd.ends_with(format!("initrd.img-{newest}")), "{name}: {initrd:?}");
        assert_eq!((menu.default, menu.obstacle), (DefaultKernel::First(newest), None), "{name}");
    }
}
