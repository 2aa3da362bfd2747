//! Estimates the disk space, the inodes and the memory that a plan, or a part of it, needs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt,
};

use lockkeeper_core::packages::{
    memory::HeaviestStep,
    plan::{PackageChange, PackageRemoval, Plan},
};
use lockkeeper_host::{layout::SystemPathLayout, mounts::mount_point};
use lockkeeper_packages::{
    file_system::{SpaceRequirement, UsedSpace},
    plans,
};
use serde::{Deserialize, Serialize};

use super::{
    AptError, apt_get, control, exact::capture, installed,
    kernel::kernel_release_from_package_name, repository,
};

/// The assumed average file size, to estimate how many files a new package has. It is chosen for
/// kernel headers, which have more files than any other package.
const ESTIMATED_BYTES_PER_FILE: u64 = 4 << 10;
/// The number of files that a kernel has in /boot: the image, the initramfs, the configuration and
/// the symbol map.
const BOOT_FILES_PER_KERNEL: u64 = 4;
/// The number of inodes reserved for a stage's package lists, index and JSON documents.
const STAGE_METADATA_FILES: u64 = 40;
/// The most that a saved package is expected to be larger than the archive's, which takes more time to compress.
const SAVED_SIZE_FACTOR: u64 = 2;
/// What the manifests of a rollback record about one file.
const MANIFEST_BYTES_PER_FILE: u64 = 1 << 10;
const UNDERESTIMATED_FILE: &str = "underestimated.json";

/// The steps of an update that are still to come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Steps {
    All,
    /// All, except for saving the previous versions.
    WithoutSaving,
    Installation,
}

/// What one package of a plan needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PackageFootprint {
    download_bytes: u64,
    /// The installed size of the new version.
    new_bytes: u64,
    /// The installed size of the version that is replaced or removed; zero for a new package.
    old_bytes: u64,
    /// The estimated number of files in the package.
    files: u64,
    /// Whether its saved version has once been larger than its estimate.
    is_underestimated: bool,
    /// Whether the package contains a kernel image.
    is_kernel: bool,
    /// Whether installing the package regenerates the initramfs.
    rebuilds_initramfs: bool,
    heaviest_step: HeaviestStep,
}

impl PackageFootprint {
    /// Estimates the size of the saved previous version, by how well the new one is compressed.
    fn saved_bytes(&self) -> u64 {
        let compressed =
            self.old_bytes.saturating_mul(self.download_bytes).checked_div(self.new_bytes);
        let estimate = compressed.map(|bytes| bytes.saturating_mul(SAVED_SIZE_FACTOR));
        estimate.filter(|_| !self.is_underestimated).unwrap_or(u64::MAX).min(self.old_bytes)
    }
}

/// What each package of a plan needs on this machine.
#[derive(Debug)]
pub(crate) struct Footprint<'a> {
    layout: &'a SystemPathLayout,
    /// By name and architecture. It includes the packages that are removed.
    packages: BTreeMap<String, PackageFootprint>,
    boot: KernelBootDirUsage,
    /// The size of `/etc` and the package databases, which an installation copies.
    configuration_bytes: u64,
    /// The size of apt's cache, which exists while a plan is made or staged.
    cache_bytes: u64,
}

impl<'a> Footprint<'a> {
    /// Estimates from the private package lists.
    pub async fn of_offered(layout: &'a SystemPathLayout, plan: &Plan) -> Result<Self, AptError> {
        let exact = plan.packages.iter().map(installed::name_arch_version_spec);
        let show = apt_get::apt_command_with_private_lists(layout, "apt-cache")
            .args(["-q", "show"])
            .args(exact);
        let index = apt_get::run_apt(show, "looking up the plan's packages").await?;
        Self::estimate(layout, plan, &index).await
    }

    /// Estimates from the index of the plan's stage.
    pub async fn of_staged(layout: &'a SystemPathLayout, plan: &Plan) -> Result<Self, AptError> {
        Self::estimate(layout, plan, &repository::read_staged_packages_index(layout, &plan.id)?)
            .await
    }

    async fn estimate(
        layout: &'a SystemPathLayout,
        plan: &Plan,
        index: &str,
    ) -> Result<Self, AptError> {
        let installed = installed::query_dpkg_packages(layout).await?;
        let bytes: BTreeMap<_, _> = control::stanzas(index)
            .filter_map(|stanza| {
                Some((
                    control::stanza_name_arch_version(stanza)?,
                    control::stanza_installed_bytes(stanza),
                ))
            })
            .collect();
        let (boot, underestimated) =
            (KernelBootDirUsage::measure(layout), load_underestimated(layout));
        let size = |wanted: PackageChange| {
            let identity = (wanted.name.as_str(), wanted.arch.as_str(), wanted.to.as_str());

            let current = installed::find_dpkg_entry_for_change(&installed, &wanted)
                .filter(|current| !current.is_absent());
            let info =
                |kind| installed::read_dpkg_info_file(layout, &wanted.name, &wanted.arch, kind);
            let list = current.and_then(|_| info("list"));
            let files = list.as_ref().map(|list| list.lines().count() as u64);
            // A package need not state its size.
            let old = match current.map_or(0, |current| current.bytes) {
                0 => list.map_or(0, |list| measure_files(layout, &list)),
                stated => stated,
            };
            let new = match bytes.get(&identity) {
                Some(0) => old.max(wanted.size),
                stated => stated.copied().unwrap_or(0),
            };
            let scripts = ["postinst", "triggers"].map(|kind| info(kind).unwrap_or_default());
            let calls = |program| scripts.iter().any(|text| text.contains(program));
            let is_kernel =
                wanted.size > 0 && kernel_release_from_package_name(&wanted.name).is_some();
            let rebuilds_initramfs = calls("update-initramfs");
            let has_sources =
                wanted.name.ends_with("-dkms") || wanted.name.starts_with("linux-headers-");
            let has_locales = calls("locale-gen") || calls("install-language-pack");
            let exists = |path| layout.path_under_root(path).exists();
            let heaviest_step = if has_sources && exists("usr/sbin/dkms") {
                HeaviestStep::KernelModules
            } else if has_locales && exists("usr/lib/locale/locale-archive") {
                HeaviestStep::Locales
            } else if is_kernel || (rebuilds_initramfs && boot.initramfs > 0) {
                HeaviestStep::Initramfs
            } else {
                HeaviestStep::Unpacking
            };
            let footprint = PackageFootprint {
                download_bytes: wanted.size,
                new_bytes: new,
                old_bytes: old,
                is_underestimated: underestimated.contains(&wanted.name),
                files: files.unwrap_or(new / ESTIMATED_BYTES_PER_FILE),

                is_kernel,
                rebuilds_initramfs,
                heaviest_step,
            };
            (wanted.name_arch_key(), footprint)
        };
        Ok(Self {
            layout,
            packages: all_changes(plan).map(size).collect(),
            boot,
            configuration_bytes: capture::measure_configuration(layout)?.0,
            cache_bytes: UsedSpace::of(&layout.apt_cache_path()).bytes,
        })
    }

    fn sizes(&self, part: &Plan) -> Vec<PackageFootprint> {
        let known =
            all_changes(part).filter_map(|change| self.packages.get(&change.name_arch_key()));
        known.copied().collect()
    }

    /// Returns what the `steps` need for `part` of the plan.
    pub fn needs(&self, part: &Plan, steps: Steps) -> Vec<SpaceRequirement> {
        let (layout, sizes) = (self.layout, self.sizes(part));
        let records =
            self.configuration_bytes + sum(&sizes, |size| size.files * MANIFEST_BYTES_PER_FILE);
        let (staged, staged_files) = match steps {
            Steps::All => (sum(&sizes, |size| size.download_bytes + size.saved_bytes()), 2),
            Steps::WithoutSaving => (sum(&sizes, |size| size.download_bytes), 1),
            Steps::Installation => (0, 0),
        };
        let cache = if steps == Steps::Installation { 0 } else { self.cache_bytes };
        vec![
            SpaceRequirement::new(layout.package_plans_dir(), staged.saturating_add(records))
                .with_peak(cache)
                .with_inodes(STAGE_METADATA_FILES + sum(&sizes, |_| staged_files)),
            system_requirement(layout, &sizes),
            self.boot.requirement(layout, &sizes),
        ]
    }

    pub fn heaviest_step(&self) -> HeaviestStep {
        self.packages.values().map(|size| size.heaviest_step).max().unwrap_or_default()
    }

    /// Returns what the installation needs if a file system snapshot keeps the files that it replaces.
    pub fn needs_beside_snapshot(&self, plan: &Plan) -> Vec<SpaceRequirement> {
        let sizes = self.sizes(plan);
        let bytes = sum(&sizes, |size| size.new_bytes);
        vec![
            SpaceRequirement::new(self.layout.path_under_root("usr"), bytes),
            self.boot.requirement(self.layout, &sizes),
        ]
    }
}

/// Returns the size of the regular files in dpkg's `list`.
fn measure_files(layout: &SystemPathLayout, list: &str) -> u64 {
    let files = list.lines().filter_map(|path| {
        fs::symlink_metadata(layout.path_under_root(path.trim_start_matches('/'))).ok()
    });
    files.filter(fs::Metadata::is_file).map(|file| file.size()).fold(0, u64::saturating_add)
}

#[derive(Default, Serialize, Deserialize)]
struct UnderestimatedFile {
    packages: BTreeSet<String>,
}

fn load_underestimated(layout: &SystemPathLayout) -> BTreeSet<String> {
    let stored =
        plans::read_plan_file::<UnderestimatedFile>(&layout.state_dir().join(UNDERESTIMATED_FILE));
    stored.ok().flatten().unwrap_or_default().packages
}

/// Makes later estimates assume that these packages cannot be compressed. Returns whether that is new for any.
pub(crate) fn note_underestimated(
    layout: &SystemPathLayout,
    names: &[String],
) -> Result<bool, AptError> {
    let mut packages = load_underestimated(layout);
    if names.iter().all(|name| packages.contains(name)) {
        return Ok(false);
    }
    packages.extend(names.iter().cloned());
    plans::write_plan_file(
        &layout.state_dir().join(UNDERESTIMATED_FILE),
        UnderestimatedFile { packages },
    )?;
    Ok(true)
}

/// Returns the plan's packages, and a change for each one that it removes.
fn all_changes(plan: &Plan) -> impl Iterator<Item = PackageChange> {
    plan.packages.iter().cloned().chain(plan.removes.iter().map(PackageRemoval::reinstall_change))
}

fn sum(sizes: &[PackageFootprint], amount: impl Fn(&PackageFootprint) -> u64) -> u64 {
    sizes.iter().map(amount).fold(0, u64::saturating_add)
}

/// Packages that shrink make no room. dpkg unpacks one package at a time beside its other version, also in a rollback.
fn system_requirement(layout: &SystemPathLayout, sizes: &[PackageFootprint]) -> SpaceRequirement {
    let growth = sum(sizes, |size| size.new_bytes.saturating_sub(size.old_bytes));
    let replaced = || sizes.iter().filter(|size| size.old_bytes > 0);
    let twice = replaced().map(|size| size.new_bytes.min(size.old_bytes)).max().unwrap_or(0);
    let new_files = sum(sizes, |size| if size.old_bytes == 0 { size.files } else { 0 });
    SpaceRequirement::new(layout.path_under_root("usr"), growth)
        .with_peak(twice)
        .with_inodes(new_files + replaced().map(|size| size.files).max().unwrap_or(0))
}

/// The space that the largest installed kernel takes in /boot, as an estimate for the next kernel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct KernelBootDirUsage {
    /// The size of all files of one kernel, including its initramfs.
    kernel: u64,
    /// The size of the largest initramfs. Its replacement is written before the old one is deleted.
    initramfs: u64,
}

impl KernelBootDirUsage {
    fn measure(layout: &SystemPathLayout) -> Self {
        let entries = fs::read_dir(layout.path_under_root("boot")).into_iter().flatten().flatten();
        let files: Vec<(String, u64)> = entries
            .filter_map(|entry| {
                let meta = entry.metadata().ok().filter(fs::Metadata::is_file)?;
                Some((entry.file_name().into_string().ok()?, meta.size()))
            })
            .collect();
        let mut boot = Self::default();
        for release in files.iter().filter_map(|(name, _)| name.strip_prefix("vmlinuz")) {
            let own = files.iter().filter(|(name, _)| name.ends_with(release));
            boot.kernel = boot.kernel.max(own.map(|(_, size)| size).sum());
        }
        let ramdisks = files.iter().filter(|(name, _)| name.starts_with("initrd.img-"));
        boot.initramfs = ramdisks.map(|(_, size)| *size).max().unwrap_or(0);
        boot
    }

    fn requirement(
        self,
        layout: &SystemPathLayout,
        sizes: &[PackageFootprint],
    ) -> SpaceRequirement {
        let (dir, kernels) =
            (layout.path_under_root("boot"), sum(sizes, |size| size.is_kernel.into()));
        let rebuilds = u64::from(sizes.iter().any(|size| size.rebuilds_initramfs));
        let (added, second) = (kernels.saturating_mul(self.kernel), rebuilds * self.initramfs);
        // No service writes to a partition for /boot, so it needs no reserve.
        let requirement = if mount_point(&dir) == dir {
            SpaceRequirement::new(dir, 0).with_peak(added + second)
        } else {
            SpaceRequirement::new(dir, added).with_peak(second)
        };
        requirement.with_inodes(kernels * BOOT_FILES_PER_KERNEL + rebuilds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shrinking_package_does_not_make_room_and_the_largest_counts_twice() {
        let size = |old, new| PackageFootprint {
            new_bytes: new,
            old_bytes: old,
            ..PackageFootprint::default()
        };
        let layout = SystemPathLayout::for_running_system("/nonexistent".as_ref());
        let need = system_requirement(&layout, &[size(7, 9), size(100, 1), size(0, 5)]);
        assert_eq!((need.bytes, need.peak_bytes), (7, 7));
    }

    #[test]
    fn a_saved_package_is_estimated_by_the_new_one_and_never_above_its_installed_size() {
        for (old_bytes, new_bytes, download_bytes, expected) in [
            (100, 100, 20, 40),
            (200, 100, 20, 80),
            (100, 100, 90, 100),
            (100, 0, 0, 100),
            (0, 100, 20, 0),
        ] {
            let size = PackageFootprint {
                download_bytes,
                new_bytes,
                old_bytes,
                ..PackageFootprint::default()
            };
            assert_eq!(size.saved_bytes(), expected, "{size:?}");
        }
    }

    #[test]
    fn boot_usage_counts_all_kernel_files_and_a_second_initramfs() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("boot")).unwrap();
        for (name, bytes) in [
            ("vmlinuz-1-a", 10),
            ("initrd.img-1-a", 50),
            ("System.map-1-a", 5),
            ("vmlinuz-2-a", 12),
            ("initrd.img-2-a", 40),
            ("grubenv", 1000),
        ] {
            fs::write(dir.path().join("boot").join(name), vec![0; bytes]).unwrap();
        }
        let layout = SystemPathLayout::for_root_dir(dir.path(), dir.path(), dir.path());
        let boot = KernelBootDirUsage::measure(&layout);
        assert_eq!(boot, KernelBootDirUsage { kernel: 65, initramfs: 50 });
        let kernel = PackageFootprint { is_kernel: true, ..PackageFootprint::default() };
        let udev = PackageFootprint { rebuilds_initramfs: true, ..PackageFootprint::default() };
        let taken = |sizes: &[PackageFootprint]| {
            let need = boot.requirement(&layout, sizes);
            (need.bytes, need.peak_bytes)
        };
        assert_eq!(taken(&[kernel, PackageFootprint::default()]), (71, 0));
        assert_eq!(taken(&[udev, udev]), (0, 55));
        assert_eq!(taken(&[kernel, kernel, udev]), (143, 55));
    }
}
