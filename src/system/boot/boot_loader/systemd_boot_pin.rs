//! Pins systemd-boot to a kernel, with two copies of existing entries that sort first in its menu.
//!
//! The new kernel's copy has a boot counter of one. systemd-boot counts it down before it starts
//! the kernel, and from then on sorts that copy last, behind the copy of the kept kernel.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_core::reboot::kernel_trial::{DefaultKernel, OneShot, TrialObstacle};
use lockkeeper_host::{layout::SystemPathLayout, state_file};

use super::{
    kernel_menu::{KernelEntry, KernelMenu, KernelPin},
    read_systemd_boot_files,
    systemd_boot::{self, PIN_ENTRY_MARKER, find_conf_field_value, is_pin_entry},
    systemd_boot_mount_point,
};

const KEEP_SUFFIX: &str = "keep.conf";
const TRIAL_SUFFIX: &str = "trial+1.conf";
/// systemd would otherwise remove the counter as soon as the boot has finished.
const NO_BLESSING_ARGUMENT: &str = "systemd.mask=systemd-bless-boot.service";
const CMDLINE_PATHS: [&str; 2] = ["etc/kernel/cmdline", "usr/lib/kernel/cmdline"];

/// An entry's file name and contents.
type Entry = (String, String);

pub(super) fn read_menu(layout: &SystemPathLayout, running: &str) -> Option<KernelMenu> {
    let mount_point = systemd_boot_mount_point(layout)?;
    let (all, mut settings) = read_systemd_boot_files(layout, mount_point)?;
    let (ours, mut stock): (Vec<Entry>, Vec<Entry>) = all.into_iter().partition(is_pin_entry);
    let one_shot =
        match (ours.iter().any(|(name, _)| name.ends_with(TRIAL_SUFFIX)), settings.one_shot.take())
        {
            (true, _) => OneShot::Trial,
            (false, Some(_)) => OneShot::Admin,
            (false, None) => OneShot::None,
        };
    let entries = stock.iter().filter_map(|(_, text)| {
        let initrd =
            text.lines().filter_map(|line| find_conf_field_value(line, "initrd")).next_back();
        let in_partition =
            |path: &str| layout.path_under_root(mount_point).join(path.trim_start_matches('/'));
        Some(KernelEntry {
            release: release_of(text)?.to_owned(),
            initrd: initrd.map(in_partition),
        })
    });
    let entries = entries.collect();
    let default = systemd_boot::next_systemd_boot_kernel_release(&stock, &settings)?;
    // The default is an administrator's choice if a pin would not change it.
    let default = match copy_entry(&stock, running, KEEP_SUFFIX, "") {
        None => DefaultKernel::First(default),
        Some(keep) => {
            stock.push(keep);
            match systemd_boot::selected_entry_file_name(&stock, &settings) {
                Some(name) if name.contains(PIN_ENTRY_MARKER) => DefaultKernel::First(default),
                _ => DefaultKernel::Chosen,
            }
        }
    };
    let keep = ours.iter().find(|(name, _)| name.ends_with(KEEP_SUFFIX));
    let has_cmdline = CMDLINE_PATHS.iter().any(|path| layout.path_under_root(path).exists());
    Some(KernelMenu {
        default,
        entries,
        pinned: keep.and_then(|(_, text)| release_of(text)).map(str::to_owned),
        one_shot,
        obstacle: (!has_cmdline).then_some(TrialObstacle::NoCmdlineFile),
        directory: Path::new("/").join(mount_point).join("loader"),
    })
}

fn release_of(entry: &str) -> Option<&str> {
    find_conf_field_value(entry, "version")
}

/// Copies the entry of kernel `release`. The copy's name begins like the original's, so that a
/// pattern such as `default MACHINE-ID-*` in `loader.conf` matches it too.
fn copy_entry(stock: &[Entry], release: &str, suffix: &str, arguments: &str) -> Option<Entry> {
    let (name, text) = stock.iter().find(|(_, text)| release_of(text) == Some(release))?;
    let prefix = name.split_once(release).map_or("", |(prefix, _)| prefix);
    let (title, order) = (format!("lockkeeper: Linux {release}"), u8::from(suffix == KEEP_SUFFIX));
    let text =
        systemd_boot::format_systemd_boot_entry(&title, &format!("0{order}"), text, arguments);
    Some((format!("{prefix}{PIN_ENTRY_MARKER}{suffix}"), text))
}

/// Makes lockkeeper's entries match `pin`.
pub(super) fn write_pin(layout: &SystemPathLayout, pin: Option<&KernelPin<'_>>) -> io::Result<()> {
    let found = systemd_boot_mount_point(layout).and_then(|mount_point| {
        Some((mount_point, read_systemd_boot_files(layout, mount_point)?.0))
    });
    let Some((mount_point, all)) = found else {
        return Err(io::Error::other("systemd-boot's entries cannot be read"));
    };
    let directory: PathBuf = layout.path_under_root(mount_point).join("loader/entries");
    let (ours, stock): (Vec<Entry>, Vec<Entry>) = all.into_iter().partition(is_pin_entry);
    let keep = pin.and_then(|pin| copy_entry(&stock, pin.kept, KEEP_SUFFIX, ""));
    let trial = pin.and_then(|pin| pin.one_shot).and_then(|(new, arguments)| {
        copy_entry(&stock, new, TRIAL_SUFFIX, &format!("{arguments} {NO_BLESSING_ARGUMENT}"))
    });
    let wanted: Vec<Entry> = keep.into_iter().chain(trial).collect();
    for (name, _) in ours.iter().filter(|(name, _)| wanted.iter().all(|(kept, _)| kept != name)) {
        fs::remove_file(directory.join(name))?;
    }
    for (name, text) in wanted.iter().filter(|entry| !ours.contains(entry)) {
        state_file::replace_file_atomically(&directory.join(name), text.as_bytes(), 0o644)?;
    }
    Ok(rustix::fs::syncfs(fs::File::open(directory)?)?)
}
