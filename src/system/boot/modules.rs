//! Finds out which kernel modules the machine needs, and which a kernel and its initrd provide.

use std::{
    fs,
    path::{Path, PathBuf},
};

use lockkeeper_core::{error::format_error_chain, glob::matches_glob};
use lockkeeper_host::{command::last_lines, layout::SystemPathLayout, mounts};

use crate::{
    boot_check::{InitrdContents, KernelFiles, ModuleNames, module_names},
    initrd_tool::InitrdTool,
};

/// Compares the `next` kernel's modules with those that the `running` kernel uses.
#[must_use]
pub fn read_kernel_files(
    layout: &SystemPathLayout,
    running: &str,
    next: &str,
    initrd: InitrdContents,
) -> KernelFiles {
    let read = |path: &str| {
        String::from_utf8_lossy(&fs::read(layout.path_under_root(path)).unwrap_or_default())
            .into_owned()
    };
    let index = |release: &str, name: &str| read(&format!("lib/modules/{release}/{name}"));
    let loadable = module_names(index(running, "modules.dep").lines());
    // File systems and sysfs also have names that are no module's.
    let known = &loadable | &read_built_in_modules(layout, running);
    // A built-in driver has its aliases among the entries of `modules.builtin.modinfo`.
    let aliases = index(next, "modules.alias") + &index(next, "modules.builtin.modinfo");
    let devices = find_devices_in_use(layout).filter(|device| known.contains(&device.driver));
    KernelFiles {
        initrd,
        built_in: read_built_in_modules(layout, next),
        installed: module_names(index(next, "modules.dep").lines()),
        root_drivers: &find_root_drivers(layout) & &known,
        // A module that a program has loaded from elsewhere is that program's concern.
        out_of_tree: &find_out_of_tree_modules(&read("proc/modules")) & &loadable,
        device_drivers: devices
            .filter(|device| !has_driver(&aliases, &device.modalias))
            .map(|device| device.driver)
            .collect(),
    }
}

/// Parses lines such as `zfs 6602752 6 - Live 0x0 (PO)`. Modules that serve other modules are left
/// out, because a newer version may have merged them.
fn find_out_of_tree_modules(loaded: &str) -> ModuleNames {
    let name = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [name, _, _, "-" | "[permanent],", _, _, taints] if taints.contains('O') => {
            Some(name.to_owned())
        }
        _ => None,
    };
    loaded.lines().filter_map(name).collect()
}

struct Device {
    driver: String,
    modalias: String,
}

/// Returns the disks and the network cards that are up, with the controllers that lead to them.
fn find_devices_in_use(layout: &SystemPathLayout) -> impl Iterator<Item = Device> {
    let class = |path| {
        fs::read_dir(layout.path_under_root(path))
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    let attribute =
        |dir: &Path, name| Some(fs::read_to_string(dir.join(name)).ok()?.trim().to_owned());
    let disks =
        class("sys/block").filter(move |disk| attribute(disk, "removable").as_deref() != Some("1"));
    let cards = class("sys/class/net")
        .filter(move |card| attribute(card, "operstate").as_deref() != Some("down"));
    let device = move |dir: &Path| {
        Some(Device { driver: driver_module(dir)?, modalias: attribute(dir, "modalias")? })
    };
    let paths = disks.chain(cards).filter_map(|path| path.canonicalize().ok());
    paths.flat_map(move |path| path.ancestors().filter_map(device).collect::<Vec<_>>())
}

fn driver_module(device: &Path) -> Option<String> {
    Some(fs::read_link(device.join("driver/module")).ok()?.file_name()?.to_str()?.to_owned())
}

/// Returns whether one of `aliases`, each `alias PATTERN MODULE` or `MODULE.alias=PATTERN`, matches.
fn has_driver(aliases: &str, modalias: &str) -> bool {
    let mut patterns =
        aliases.split(['\n', '\0']).filter_map(|line| match line.strip_prefix("alias ") {
            Some(rest) => rest.split(' ').next(),
            None => Some(line.split_once(".alias=")?.1),
        });
    patterns.any(|pattern| matches_glob(pattern, modalias))
}

#[must_use]
pub fn read_built_in_modules(layout: &SystemPathLayout, release: &str) -> ModuleNames {
    let path = layout.path_under_root(&format!("lib/modules/{release}/modules.builtin"));
    module_names(fs::read_to_string(path).unwrap_or_default().lines())
}

/// Returns the root's file system type, and the drivers of all devices beneath it.
fn find_root_drivers(layout: &SystemPathLayout) -> ModuleNames {
    let Ok(root) = mounts::mount_containing(layout, Path::new("/")) else {
        return ModuleNames::new();
    };
    let mut devices: Vec<PathBuf> = root.sysfs_device_dir(layout).into_iter().collect();
    let mut drivers = ModuleNames::from([root.fs_type]);
    while let Some(device) = devices.pop() {
        for dir in device.ancestors() {
            drivers.extend(driver_module(dir));
            drivers.extend(dir.join("dm").exists().then(|| "dm_mod".to_owned()));
            let lower = fs::read_dir(dir.join("slaves")).into_iter().flatten().flatten();
            devices.extend(lower.filter_map(|entry| entry.path().canonicalize().ok()));
        }
    }
    drivers
}

/// Unpacks the whole initrd to list it, which also shows whether it is complete.
pub async fn inspect_initrd(initrd: &Path) -> InitrdContents {
    if !initrd.exists() {
        return InitrdContents::Missing;
    }
    let tool = InitrdTool::detect(Path::new("/"));
    if !tool.programs().iter().all(|program| Path::new(program).exists()) {
        return InitrdContents::Unknown;
    }
    match tool.list_command(initrd).run_unchecked().await {
        // `lsinitrd` reports a truncated archive only on standard error.
        Ok(done) if done.status.success() && !done.stderr.contains("premature end") => {
            InitrdContents::from_listing(&done.stdout)
        }
        Ok(done) => InitrdContents::Damaged(last_lines(done.error_output(), 1)),
        Err(error) => InitrdContents::Damaged(format_error_chain(&error)),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::boot_check::find_boot_refusal;

    /// Returns the refusal for a new kernel with these index files. The old one drives a network card
    /// with `ena`, and has NVIDIA's modules loaded.
    fn refusal(files: &[(&str, &str)]) -> Option<String> {
        let root = tempfile::tempdir().unwrap();
        let path = |path: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        };
        for (file, text) in [
            ("proc/modules", "nvidia 9 1 - Live 0x0 (POE)\nena 9 0 - Live 0x0\n"),
            ("lib/modules/old/modules.dep", "kernel/nvidia-550/nvidia.ko:\nkernel/ena.ko.zst:\n"),
            ("sys/devices/pci/modalias", "pci:v00001D0Fd0000EC20\n"),
            ("sys/devices/pci/net/eth0/operstate", "up\n"),
        ] {
            fs::write(path(file), text).unwrap();
        }
        symlink("../../module/ena", path("sys/devices/pci/driver/module")).unwrap();
        symlink("../../devices/pci/net/eth0", path("sys/class/net/eth0")).unwrap();
        for (file, text) in files {
            fs::write(path(&format!("lib/modules/new/modules.{file}")), text).unwrap();
        }
        let layout = SystemPathLayout::for_root_dir(root.path(), root.path(), root.path());
        find_boot_refusal("new", &read_kernel_files(&layout, "old", "new", InitrdContents::Unknown))
    }

    #[test]
    fn drivers_in_use_must_exist_but_may_be_renamed_or_built_in() {
        let gpu = ("dep", "kernel/nvidia-570/nvidia.ko:\n");
        assert!(refusal(&[gpu]).unwrap().contains("it lacks ena, which"));
        assert!(
            refusal(&[("dep", "kernel/ena.ko:\n")]).unwrap().contains("it lacks nvidia, which")
        );
        assert_eq!(refusal(&[gpu, ("alias", "alias pci:v00001D0Fd* amazon_eth\n")]), None);
        assert_eq!(
            refusal(&[gpu, ("builtin.modinfo", "a.x=y\0amazon.alias=pci:v00001D0Fd*\0")]),
            None
        );
    }
}
