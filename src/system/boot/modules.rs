//! Finds out which kernel modules the machine needs, and which a kernel and its initrd provide.

use std::{
    fs,
    path::{Path, PathBuf},
};

use lockkeeper_core::{
    error::format_error_chain,
    reboot::kernel_trial::boot_check::{InitrdContents, KernelFiles, ModuleNames, module_names},
};
use lockkeeper_host::{command::last_lines, layout::SystemPathLayout, mounts};

use crate::initrd_tool::InitrdTool;

/// Compares the `next` kernel's modules with those that the `running` kernel uses.
#[must_use]
pub fn read_kernel_files(
    layout: &SystemPathLayout,
    running: &str,
    next: &str,
    initrd: InitrdContents,
) -> KernelFiles {
    let read = |path: &str| fs::read_to_string(layout.path_under_root(path)).unwrap_or_default();
    let index = |release: &str, name: &str| read(&format!("lib/modules/{release}/{name}"));
    let loaded = read("proc/modules");
    let is_loaded = |name: &String| loaded.lines().any(|line| line.split(' ').next() == Some(name));
    let running_modules = index(running, "modules.dep");
    let dkms =
        module_names(running_modules.lines().filter(|line| line.starts_with("updates/dkms/")));
    // File systems and sysfs also have names that are no module's.
    let known = &module_names(running_modules.lines()) | &read_built_in_modules(layout, running);
    KernelFiles {
        initrd,
        built_in: read_built_in_modules(layout, next),
        installed: module_names(index(next, "modules.dep").lines()),
        root_drivers: &find_root_drivers(layout) & &known,
        loaded_dkms: dkms.into_iter().filter(is_loaded).collect(),
    }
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
            let module = fs::read_link(dir.join("driver/module")).ok();
            drivers.extend(module.and_then(|path| Some(path.file_name()?.to_str()?.to_owned())));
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
