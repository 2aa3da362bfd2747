//! Checks that a plan fits on each file system that it touches, and selects the packages to drop if
//! it does not.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use lockkeeper_config::settings::WithoutWayBack;
use lockkeeper_core::packages::{
    choice::{Code, Objection},
    plan::{PackageChange, Plan},
};
use lockkeeper_host::{layout::Layout, mounts::mount_point};

use super::{
    AptError, apt_get, control, installed,
    old_kernels::{self, is_kernel},
    plans, simulation, way_back,
};
use crate::{
    error::and,
    file_system::{self, Need},
    lack::{Lack, Scarce},
};

/// The assumed average file size, to estimate how many files a new package has. It is chosen for
/// kernel headers, which have more files than any other package.
const BYTES_A_FILE: u64 = 4 << 10;
/// The number of files that a kernel has in /boot: the image, the initramfs, the configuration and
/// the symbol map.
const FILES_OF_KERNEL: u64 = 4;
/// The number of inodes reserved for a stage's package lists, index and JSON documents.
const FILES_OF_STAGE: u64 = 40;

/// The disk space and inodes that one package of a plan needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Size {
    /// The size of the .deb, plus that of the saved previous version if a rollback is required.
    archives: u64,
    /// The installed size of the new version.
    new: u64,
    /// The installed size of the version that is replaced.
    old: u64,
    /// The estimated number of files in the package.
    files: u64,
    /// Whether no version of the package is installed yet.
    is_new: bool,
    /// Whether the package contains a kernel image.
    kernel: bool,
    /// Whether installing the package regenerates the initramfs.
    ramdisk: bool,
}

/// The disk space and inodes that a set of packages needs in total.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Load {
    archives: u64,
    count: u64,
    /// The total growth in bytes of the packages that grow. Packages that shrink do not reduce it.
    growth: u64,
    /// The installed size of the largest new version, which dpkg unpacks next to the old one.
    largest: u64,
    /// The total installed size of all new versions.
    whole: u64,
    /// The number of files in newly installed packages.
    files: u64,
    /// The highest file count of any upgraded package, because dpkg unpacks its files next to the
    /// old ones.
    most_files: u64,
    kernels: u64,
    ramdisk: bool,
}

impl Load {
    fn with(self, size: &Size) -> Self {
        Self {
            archives: self.archives.saturating_add(size.archives),
            count: self.count + 1,
            growth: self.growth.saturating_add(size.new.saturating_sub(size.old)),
            largest: self.largest.max(size.new),
            whole: self.whole.saturating_add(size.new),
            files: self.files + if size.is_new { size.files } else { 0 },
            most_files: self.most_files.max(if size.is_new { 0 } else { size.files }),
            kernels: self.kernels + u64::from(size.kernel),
            ramdisk: self.ramdisk || size.ramdisk,
        }
    }

    fn of<'a>(sizes: impl IntoIterator<Item = &'a Size>) -> Self {
        sizes.into_iter().fold(Self::default(), Self::with)
    }

    /// Returns how many bytes the packages need in /boot.
    fn in_boot(&self, boot: Boot) -> u64 {
        let ramdisk = if self.ramdisk { boot.ramdisk } else { 0 };
        self.kernels.saturating_mul(boot.kernel).saturating_add(ramdisk)
    }

    fn needs(&self, layout: &Layout, boot: Boot) -> Vec<Need> {
        let system = self.growth.saturating_add(self.largest);
        let stage = if self.count == 0 { 0 } else { FILES_OF_STAGE + 2 * self.count };
        vec![
            Need::new(layout.plans(), self.archives).with_files(stage),
            Need::new(layout.at("usr"), system).with_files(self.files + self.most_files),
            Need::new(layout.at("boot"), self.in_boot(boot))
                .with_files(self.kernels * FILES_OF_KERNEL + u64::from(self.ramdisk)),
        ]
    }
}

/// Fails if a plan would fill a file system. It counts the downloads in the state directory, the
/// growth of the system and new kernels in /boot, each with a safety margin, plus `rollback_bytes`
/// for the saved packages.
pub async fn check(layout: &Layout, plan: &Plan, earlier: u64) -> Result<(), AptError> {
    match lack(layout, plan, earlier).await? {
        None => Ok(()),
        Some(lack) => refuse(layout, lack).await,
    }
}

/// Returns the shortage of the file system that is too small for a plan, if there is one.
pub async fn lack(layout: &Layout, plan: &Plan, earlier: u64) -> Result<Option<Lack>, AptError> {
    let sizes = sizes(layout, plan).await?;
    let mut needs = Load::of(&sizes).needs(layout, Boot::of(layout));
    needs.push(Need::new(layout.plans(), earlier));
    file_system::lack(needs)
}

/// Fails if the new versions do not fit in addition to the files that they replace, which a file
/// system snapshot keeps.
pub(crate) async fn check_beside(layout: &Layout, plan: &Plan) -> Result<(), AptError> {
    let load = Load::of(&sizes(layout, plan).await?);
    let bytes = load.whole.saturating_add(load.in_boot(Boot::of(layout)));
    let lack = || file_system::lack(vec![Need::new(layout.at("usr"), bytes)]);
    make_room(layout, lack()?.as_ref())?;
    match lack()? {
        None => Ok(()),
        Some(lack) => refuse(layout, lack).await,
    }
}

/// Deletes the data kept for rolling back the last update, if it is on the file system that is too
/// small.
pub(crate) fn make_room(layout: &Layout, lack: Option<&Lack>) -> Result<(), AptError> {
    if lack.is_some_and(|lack| lack.mount == mount_point(&layout.plans())) {
        plans::discard_kept(layout, "the next update needs the space")?;
    }
    Ok(())
}

async fn refuse(layout: &Layout, lack: Lack) -> Result<(), AptError> {
    let remedies = remedies(layout, &lack).await;
    Err(AptError::Space { lack, remedies })
}

/// Returns the message that a plan's previous versions are not saved for lack of disk space.
pub(crate) async fn no_room_for_way_back(layout: &Layout, lack: &Lack) -> String {
    let remedies = and(&remedies(layout, lack).await);
    format!("{} has no room for it{remedies}", lack.mount.display())
}

/// Selects the packages of a plan that do not fit on disk, each with the reason. At most
/// `max_dropped` are returned, because dropping one may also drop its dependents. Security updates
/// get space first, then small packages before large ones. If plans without a rollback are refused,
/// the rollback must fit too.
pub(super) async fn too_much(
    layout: &Layout,
    plan: &Plan,
    without_rollback: WithoutWayBack,
    most: usize,
) -> Result<Vec<(PackageChange, Objection)>, AptError> {
    let mut sizes = sizes(layout, plan).await?;
    if without_rollback == WithoutWayBack::Refuse {
        let have = installed::query(layout).await?;
        for (size, package) in sizes.iter_mut().zip(&plan.packages) {
            size.archives = size.archives.saturating_add(way_back::bytes_of(&have, package));
        }
    }
    let boot = Boot::of(layout);
    let staged = staged(layout)?;
    let lack = |load: Load| file_system::lack_beside(load.needs(layout, boot), &staged);
    if lack(Load::of(&sizes))?.is_none() {
        return Ok(Vec::new());
    }
    let mut wanted: Vec<_> = plan.packages.iter().zip(&sizes).collect();
    let is_security = |package: &PackageChange| package.origin.to_lowercase().contains("security");
    wanted.sort_by_key(|(package, size)| {
        (!is_security(package), size.archives.saturating_add(size.new))
    });
    let (mut load, mut out) = (Load::default(), Vec::new());
    let mut known: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for (package, size) in wanted {
        let more = load.with(size);
        match lack(more)? {
            None => load = more,
            Some(lack) if out.len() < most => {
                if !known.contains_key(&lack.mount) {
                    known.insert(lack.mount.clone(), remedies(layout, &lack).await);
                }
                let remedies = known.get(&lack.mount).map_or(&[][..], Vec::as_slice);
                let why = objection(layout, &lack, Load::default().with(size), boot, remedies);
                out.push((package.clone(), why));
            }
            Some(_) => {}
        }
    }
    Ok(out)
}

/// Returns the reason for dropping a package that does not fit. The text omits figures such as the
/// free space, which change from one update check to the next.
fn objection(
    layout: &Layout,
    lack: &Lack,
    alone: Load,
    boot: Boot,
    remedies: &[String],
) -> Objection {
    let on_it = |need: &Need| mount_point(need.path()) == lack.mount;
    let needs = alone.needs(layout, boot).into_iter().filter(on_it);
    let (bytes, files) =
        needs.fold((0, 0), |(bytes, files), need| (bytes + need.bytes(), files + need.files()));
    let much = match lack.of {
        Scarce::Bytes => format!("{} MB", bytes.div_ceil(1_000_000)),
        Scarce::Inodes => format!("{files} inodes"),
    };
    let (mount, remedies) = (lack.mount.display(), and(remedies));
    Objection::new(Code::Space, format!("{mount} has no room for it: it takes {much}{remedies}"))
}

/// Returns the space that a new stage may free by deleting older stages and the last update's
/// rollback data.
fn staged(layout: &Layout) -> Result<Need, AptError> {
    let mut taken = Need::new(layout.plans(), 0);
    for id in plans::all(layout)? {
        if !plans::is_needed(layout, &id) {
            let replaced = file_system::taken_by(&layout.plan(&id).join(plans::REPLACED));
            taken = taken.and(&file_system::taken_by(&layout.plan(&id)).without(&replaced));
        }
    }
    Ok(taken)
}

/// Suggests commands with which an administrator can free space on the file system that is too
/// small.
async fn remedies(layout: &Layout, lack: &Lack) -> Vec<String> {
    let mut remedies = Vec::new();
    let old_kernels = old_kernels(layout, &lack.mount).await;
    if !old_kernels.is_empty() {
        remedies.push(format!("`apt-get autoremove` would remove {}", old_kernels.join(", ")));
    }
    let cache = layout.at("var/cache/apt/archives");
    if lack.of == Scarce::Bytes
        && mount_point(&cache) == lack.mount
        && file_system::taken_by(&cache).bytes() >= lack.short()
    {
        remedies.push("`apt-get clean` would make room".to_owned());
    }
    remedies
}

/// Returns the kernels that `apt-get autoremove` would remove, if /boot is on the file system at
/// `mount`. apt spares the running kernel and the previous one.
async fn old_kernels(layout: &Layout, mount: &Path) -> Vec<String> {
    if mount_point(&layout.at("boot")) != mount {
        return Vec::new();
    }
    let ask = old_kernels::unneeded(layout).finish().await;
    // The list is only a hint for the administrator, so ignore apt's failures.
    let found = ask.ok().and_then(|done| simulation::parse(&done.stdout).ok()).unwrap_or_default();
    found.removes.into_iter().filter(|name| is_kernel(name)).collect()
}

/// Estimates the footprint of each package of a plan from the package lists and dpkg's database.
async fn sizes(layout: &Layout, plan: &Plan) -> Result<Vec<Size>, AptError> {
    let exact = plan.packages.iter().map(super::installed::exact_name);
    let show = apt_get::with_our_lists(layout, "apt-cache").args(["-q", "show"]).args(exact);
    let done = show.finish().await?;
    if !done.status.success() {
        let said = super::sources::complaint(done.said());
        return Err(AptError::Said { doing: "looking up the plan's packages", said });
    }
    let installed = installed::query(layout).await?;
    let stanzas = control::stanzas(&done.stdout);
    let bytes: BTreeMap<_, _> = stanzas
        .filter_map(|stanza| Some((control::identity(stanza)?, control::installed_bytes(stanza))))
        .collect();
    let size = |wanted: &PackageChange| {
        let identity = (wanted.name.as_str(), wanted.arch.as_str(), wanted.to.as_str());
        let new = bytes.get(&identity).copied().unwrap_or(0);
        let have = installed::find(&installed, wanted).filter(|have| !have.is_gone());
        let info = |kind| installed::info(layout, &wanted.name, &wanted.arch, kind);
        let list = have.and_then(|_| info("list"));
        let files = list.map(|list| list.lines().count() as u64);
        Size {
            archives: wanted.size,
            new,
            old: have.map_or(0, |have| have.bytes),
            files: files.unwrap_or(new / BYTES_A_FILE),
            is_new: have.is_none(),
            kernel: is_kernel(&wanted.name),
            ramdisk: ["postinst", "triggers"]
                .iter()
                .any(|kind| info(kind).is_some_and(|text| text.contains("update-initramfs"))),
        }
    };
    Ok(plan.packages.iter().map(size).collect())
}

/// The space that the largest installed kernel takes in /boot, as an estimate for the next kernel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Boot {
    /// The size of all files of one kernel, including its initramfs.
    kernel: u64,
    /// The size of the largest initramfs. Its replacement is written before the old one is deleted.
    ramdisk: u64,
}

impl Boot {
    fn of(layout: &Layout) -> Self {
        let entries = fs::read_dir(layout.at("boot")).into_iter().flatten().flatten();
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
        boot.ramdisk = ramdisks.map(|(_, size)| *size).max().unwrap_or(0);
        boot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shrinking_package_does_not_make_room_and_the_largest_counts_twice() {
        let size = |old, new| Size { new, old, ..Size::default() };
        let load = Load::of(&[size(10, 30), size(100, 1), size(0, 5)]);
        assert_eq!((load.growth, load.largest, load.whole), (25, 30, 36));
    }

    #[test]
    fn a_kernel_takes_all_that_is_named_after_it_and_a_new_ramdisk_lies_beside_the_old_one() {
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
        let layout = Layout::rooted(dir.path(), dir.path(), dir.path());
        let boot = Boot::of(&layout);
        assert_eq!(boot, Boot { kernel: 65, ramdisk: 50 });
        let kernel = Size { kernel: true, ..Size::default() };
        let udev = Size { ramdisk: true, ..Size::default() };
        let taken = |sizes: &[Size]| Load::of(sizes).in_boot(boot);
        assert_eq!(taken(&[kernel, Size::default()]), 65);
        assert_eq!(taken(&[udev, udev]), 50);
        assert_eq!(taken(&[kernel, kernel, udev]), 180);
    }

    #[test]
    fn only_packages_with_a_kernel_in_them_need_boot() {
        for (name, expected) in [
            ("linux-image-6.1.0-56-amd64", true),
            ("linux-image-unsigned-6.8.0-51-generic", true),
            ("linux-image-amd64", false),
            ("linux-image-generic", false),
            ("linux-base", false),
        ] {
            assert_eq!(is_kernel(name), expected, "{name}");
        }
    }
}
