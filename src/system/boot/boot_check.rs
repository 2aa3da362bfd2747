//! Finds faults that would keep a new kernel from booting or serving, before the reboot.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Module names, with `_` in place of `-`.
pub type ModuleNames = BTreeSet<String>;

/// The executor's findings about the next kernel.
#[derive(Clone, Debug)]
pub struct KernelFiles {
    pub initrd: InitrdContents,
    pub built_in: ModuleNames,
    /// All of the next kernel's loadable modules.
    pub installed: ModuleNames,
    /// The drivers that the running kernel uses for the root file system and its devices.
    pub root_drivers: ModuleNames,
    /// The loaded modules that are built outside the kernel's tree, by DKMS or the distribution.
    pub out_of_tree: ModuleNames,
    /// The drivers of disks and of network cards in use, unless the next kernel drives the device
    /// under another name.
    pub device_drivers: ModuleNames,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InitrdContents {
    /// Neither the running kernel nor the next one has an initrd.
    NotUsed,
    /// The running kernel has an initrd, and the next one has none.
    Missing,
    /// No installed program can list it.
    Unknown,
    /// Listing it has failed with this error.
    Damaged(String),
    Modules(ModuleNames),
}

impl InitrdContents {
    /// Parses the output of `lsinitramfs` or `lsinitrd`.
    #[must_use]
    pub fn from_listing(listing: &str) -> Self {
        let has_init = listing.lines().any(|line| {
            let path = line.split(" -> ").next().unwrap_or(line);
            path.rsplit(' ').next() == Some("init")
        });
        if has_init {
            Self::Modules(module_names(listing.lines()))
        } else {
            Self::Damaged("it has no /init".to_owned())
        }
    }
}

/// Returns the modules named by lines such as `kernel/fs/ext4/ext4.ko.xz`. Anything from a colon
/// after the file name is ignored, as `modules.dep` needs.
pub fn module_names<'a>(lines: impl Iterator<Item = &'a str>) -> ModuleNames {
    let name = |line: &str| {
        let (path, compression) = line.split_once(".ko")?;
        let is_module = compression.is_empty() || compression.starts_with(['.', ':']);
        Some(path.rsplit('/').next().filter(|_| is_module)?.replace('-', "_"))
    };
    lines.filter_map(name).collect()
}

/// Returns why the machine must not reboot into kernel `release`, and what to do about it.
#[must_use]
pub fn find_boot_refusal(release: &str, files: &KernelFiles) -> Option<String> {
    let lacking = |needed: &ModuleNames, available: &ModuleNames| {
        let is_lacking =
            |name: &&String| !available.contains(*name) && !files.built_in.contains(*name);
        let names: Vec<&str> = needed.iter().filter(is_lacking).map(String::as_str).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let root = match &files.initrd {
        InitrdContents::Unknown => None,
        InitrdContents::Missing => Some("it has no initrd".to_owned()),
        InitrdContents::Damaged(why) => Some(format!("its initrd is incomplete ({why})")),
        InitrdContents::NotUsed => lacking(&files.root_drivers, &ModuleNames::new())
            .map(|names| format!("it has no initrd, and the root needs the modules {names}")),
        InitrdContents::Modules(modules) => lacking(&files.root_drivers, modules)
            .map(|names| format!("its initrd lacks {names}, which the root needs")),
    };
    let modules = lacking(&(&files.out_of_tree | &files.device_drivers), &files.installed)
        .map(|names| format!("it lacks {names}, which this machine uses"));
    let problems: Vec<String> = root.into_iter().chain(modules).collect();
    (!problems.is_empty()).then(|| {
        format!(
            "kernel {release} would not boot: {}; reboots wait until that is repaired (install \
             the kernel's module packages, or run `dpkg-reconfigure linux-image-{release}` to \
             build its DKMS modules and initrd again)",
            problems.join(", and ")
        )
    })
}

/// Describes why a kernel that was installed before it was quarantined is not started.
#[must_use]
pub fn describe_quarantined_kernel(release: &str, why: &str) -> String {
    format!(
        "kernel {release} would not boot: {why}; reboots wait until that is lifted, the kernel is \
         removed, or a newer one arrives"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> ModuleNames {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn both_listing_formats_yield_the_modules() {
        let lsinitramfs =
            "init\nusr/bin/make.kool\nusr/lib/modules/6.2/kernel/drivers/md/dm-mod.ko.xz\n";
        let lsinitrd = "lrwxrwxrwx 1 root root 23 Dec 26 11:18 init -> usr/lib/systemd/systemd\n\
                        -rw-r--r-- 1 root root 9 Dec 26 11:18 usr/lib/modules/6.2/dm-mod.ko\n";
        for listing in [lsinitramfs, lsinitrd] {
            assert_eq!(
                InitrdContents::from_listing(listing),
                InitrdContents::Modules(names("dm_mod"))
            );
        }
        let microcode_only = "kernel/x86/microcode/GenuineIntel.bin\nusr/sbin/init\n";
        assert!(matches!(InitrdContents::from_listing(microcode_only), InitrdContents::Damaged(_)));
        let dependencies = "updates/dkms/zfs.ko: updates/dkms/spl.ko\nkernel/a.ko.zst:";
        assert_eq!(module_names(dependencies.lines()), names("a zfs"));
    }

    #[test]
    fn each_fault_is_named() {
        let modules = |text| InitrdContents::Modules(names(text));
        for (initrd, loaded, expected) in [
            (modules("virtio_blk"), "zfs wireguard", None),
            (InitrdContents::Unknown, "", None),
            (modules("nvme"), "", Some("its initrd lacks virtio_blk, which")),
            (InitrdContents::NotUsed, "", Some("the root needs the modules virtio_blk;")),
            (InitrdContents::Missing, "", Some("it has no initrd;")),
            (InitrdContents::Damaged("cut off".into()), "", Some("incomplete (cut off)")),
            (modules("virtio_blk"), "r8125 zfs", Some("it lacks r8125, which")),
        ] {
            let files = KernelFiles {
                initrd,
                built_in: names("ext4 wireguard"),
                installed: names("virtio_blk zfs"),
                root_drivers: names("ext4 virtio_blk"),
                device_drivers: ModuleNames::new(),
                out_of_tree: names(loaded),
            };
            match (find_boot_refusal("6.2", &files), expected) {
                (Some(text), Some(part)) => {
                    assert!(text.contains(part), "{text}");
                }
                (refusal, _) => assert_eq!(refusal.as_deref(), expected),
            }
        }
    }
}
