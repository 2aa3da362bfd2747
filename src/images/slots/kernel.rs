//! Provides the kernel and initrd of a slot that is being staged: the image's kernel with an initrd
//! built on this machine or, if the image has no kernel, copies of the running system's.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_core::{images::ImageSlotBootState, packages::deb_version};
use lockkeeper_host::{command::HostCommand, mounts};
use rustix::system::uname;

use super::{
    ImageSlotError, ImageSlotRefusal, ImageSlots, files, free_space::ensure_free_space,
    write::write_file_creating_parents,
};
use crate::storage::{mounted_image::MountedImage, verified_copy};

/// lockkeeper's script inside an initrd; present only if the initrd was built after the machine was
/// adopted.
const INITRD_SLOT_SCRIPT: &str = "scripts/local-bottom/lockkeeper-slot";
/// Kernel modules that an initrd needs to boot a slot, in addition to the drivers of the underlying
/// file systems.
const REQUIRED_INITRD_MODULES: [&str; 3] = ["loop", "erofs", "overlay"];
/// Disk space needed to build an initrd, in bytes.
pub(super) const INITRD_BUILD_SPACE: u64 = 512 * 1024 * 1024;
/// Overrides the machine's initramfs setting, which may select only the drivers that its own kernel
/// needs.
const INITRAMFS_MODULES_OVERRIDE: &str = "MODULES=most\n";
/// Builds an initrd from the machine's programs and hooks and the image's modules, without
/// executing anything from the image.
const BUILD_INITRD_SCRIPT: &str = "mount --bind \"$1\" /lib/modules
mount --bind \"$2\" /boot
exec mkinitramfs -d \"$3\" -o \"$4\" \"$5\"";
const INITRAMFS_CONFIG_DIR: &str = "/etc/initramfs-tools";

/// Describes the kernel and initrd that were installed into a slot.
pub(super) struct SlotKernel {
    /// The kernel release, as printed by `uname -r`.
    pub release: String,
    /// SHA-256 of the kernel, in hex.
    pub kernel_sha256: String,
    /// SHA-256 of the initrd, in hex.
    pub initrd_sha256: String,
    /// Whether the kernel comes from the image rather than from the running system.
    pub from_image: bool,
}

/// A kernel found in a mounted image.
struct ImageKernel {
    release: String,
    kernel: PathBuf,
    config: PathBuf,
}

pub(super) fn running_kernel_release() -> String {
    uname().release().to_string_lossy().into_owned()
}

impl ImageSlots {
    /// Installs a kernel and an initrd into the staging directory `partial`.
    pub(super) async fn install_kernel_and_initrd(
        &self,
        mounted: &MountedImage,
        partial: &Path,
        boot_state: &ImageSlotBootState,
    ) -> Result<SlotKernel, ImageSlotError> {
        if let Some(image_kernel) = find_image_kernel(mounted)? {
            ensure_free_space(partial, INITRD_BUILD_SPACE)?;
            return self.install_image_kernel(mounted, partial, image_kernel).await;
        }
        let release = running_kernel_release();
        if !image_has_kernel_modules(mounted, &release) {
            return Err(ImageSlotRefusal::NoKernel { running: release }.into());
        }
        let (kernel, initrd) = self.running_kernel_and_initrd_paths(boot_state, &release)?;
        let listing = list_initrd_contents(&initrd).await?;
        if !initrd_has_slot_script(&listing) {
            return Err(ImageSlotRefusal::InitrdWithoutSlots(initrd).into());
        }
        ensure_free_space(partial, file_size(&kernel)? + file_size(&initrd)?)?;
        let kernel = copy_file_verified(&kernel, &partial.join("vmlinuz"))?;
        let initrd = copy_file_verified(&initrd, &partial.join("initrd.img"))?;
        Ok(SlotKernel { release, kernel_sha256: kernel, initrd_sha256: initrd, from_image: false })
    }

    /// Returns the paths of the kernel and initrd that booted the running system, which are known
    /// to work on this machine.
    fn running_kernel_and_initrd_paths(
        &self,
        boot_state: &ImageSlotBootState,
        release: &str,
    ) -> Result<(PathBuf, PathBuf), ImageSlotError> {
        let (kernel, initrd) = if let Some(name) = boot_state.running {
            let dir = self.storage.published_contents_dir(name);
            (dir.join("vmlinuz"), dir.join("initrd.img"))
        } else {
            let boot = |kind: &str| PathBuf::from(format!("/boot/{kind}-{release}"));
            (boot("vmlinuz"), boot("initrd.img"))
        };
        for file in [&kernel, &initrd] {
            if !file.is_file() {
                return Err(ImageSlotRefusal::KernelFileGone(file.clone()).into());
            }
        }
        Ok((kernel, initrd))
    }

    /// Copies the image's kernel into the staging directory and builds an initrd for it.
    async fn install_image_kernel(
        &self,
        mounted: &MountedImage,
        partial: &Path,
        image_kernel: ImageKernel,
    ) -> Result<SlotKernel, ImageSlotError> {
        let ImageKernel { release, kernel, config } = image_kernel;
        let (work, initrd) = (partial.join("make"), partial.join("initrd.img"));
        let failed = |action: &str| ImageSlotError::io(format!("{action} {}", work.display()));
        for dir in [work.clone(), work.join("boot"), work.join("tmp")] {
            fs::create_dir(&dir).map_err(failed("create"))?;
        }
        fs::copy(&config, work.join("boot").join(format!("config-{release}")))
            .map_err(failed("copy the kernel's configuration into"))?;
        self.write_initramfs_config(&work.join("conf")).await?;
        let modules = mounted.resolve_to_host_path("/usr/lib/modules");
        let modules = modules.map_err(ImageSlotError::io("find the image's modules"))?;
        HostCommand::new("unshare")
            .args(["--mount", "sh", "-euc", BUILD_INITRD_SCRIPT, "sh"])
            .args([&modules, &work.join("boot"), &work.join("conf"), &initrd])
            .arg(&release)
            .env("TMPDIR", work.join("tmp"))
            .output()
            .await?;
        fs::remove_dir_all(&work).map_err(failed("remove"))?;
        let listing = list_initrd_contents(&initrd).await?;
        check_initrd_contents(
            &listing,
            &release,
            mounted,
            &self.file_systems_needed_by_initrd(partial)?,
        )?;
        if self.is_root_on_lvm() && !initrd_has_lvm(&listing) {
            return Err(ImageSlotRefusal::InitrdWithoutLvm.into());
        }
        let synced = fs::File::open(&initrd).and_then(|file| file.sync_all());
        synced.map_err(ImageSlotError::io("write the initrd to the disk"))?;
        Ok(SlotKernel {
            kernel_sha256: copy_file_verified(&kernel, &partial.join("vmlinuz"))?,
            initrd_sha256: verified_copy::sha256_from_disk(&initrd)
                .map_err(ImageSlotError::io("read the initrd back"))?,
            release,
            from_image: true,
        })
    }

    /// Returns the types of the file systems that the initrd must mount before it can enter the
    /// slot.
    fn file_systems_needed_by_initrd(&self, partial: &Path) -> Result<[String; 3], ImageSlotError> {
        let kind = |path: &Path| {
            let mount = mounts::mount_containing(&self.layout, path);
            let failed =
                ImageSlotError::io(format!("determine the file system of {}", path.display()));
            mount.map(|mount| mount.fs_type).map_err(failed)
        };
        Ok([
            kind(&self.storage.base_system_path("/"))?,
            kind(self.storage.slots_dir())?,
            kind(partial)?,
        ])
    }

    /// Returns whether the root file system is on LVM. GRUB passes LVM volumes as `/dev/mapper/…`
    /// and all other devices by UUID.
    fn is_root_on_lvm(&self) -> bool {
        let line =
            fs::read_to_string(self.layout.path_under_root("proc/cmdline")).unwrap_or_default();
        line.split_whitespace().any(|word| word.starts_with("root=/dev/mapper/"))
    }

    /// Writes an initramfs-tools configuration to `dir`: the running system's, plus lockkeeper's
    /// scripts (which a running slot lacks) and `MODULES=most`.
    async fn write_initramfs_config(&self, dir: &Path) -> Result<(), ImageSlotError> {
        HostCommand::new("cp").args(["--archive", INITRAMFS_CONFIG_DIR]).arg(dir).output().await?;
        for path in files::INITRD_SUPPORT_FILES {
            let source = self.storage.base_system_path(path);
            let text = fs::read(&source)
                .map_err(ImageSlotError::io(format!("read {}", source.display())))?;
            write_file_creating_parents(
                &dir.join(path.trim_start_matches(INITRAMFS_CONFIG_DIR).trim_start_matches('/')),
                &text,
                0o755,
            )?;
        }
        write_file_creating_parents(
            &dir.join("conf.d/zz-lockkeeper"),
            INITRAMFS_MODULES_OVERRIDE.as_bytes(),
            0o644,
        )
    }
}

fn copy_file_verified(from: &Path, to: &Path) -> Result<String, ImageSlotError> {
    verified_copy::copy_and_verify(from, to)
        .map_err(ImageSlotError::io(format!("copy {}", from.display())))
}

pub(super) fn file_size(path: &Path) -> Result<u64, ImageSlotError> {
    let length = fs::metadata(path).map(|data| data.len());
    length.map_err(ImageSlotError::io(format!("read {}", path.display())))
}

fn image_has_kernel_modules(mounted: &MountedImage, release: &str) -> bool {
    mounted.contains_path(&format!("/usr/lib/modules/{release}/modules.dep"))
}

/// Finds the newest kernel in an image for which the image also has modules.
fn find_image_kernel(mounted: &MountedImage) -> Result<Option<ImageKernel>, ImageSlotError> {
    let search = || -> io::Result<Option<ImageKernel>> {
        let releases = mounted.list_dir("/usr/lib/modules")?;
        let with_kernel =
            releases.into_iter().filter(|release| image_has_kernel_modules(mounted, release));
        let mut all = with_kernel
            .filter_map(|release| Some((kernel_path_pattern(mounted, &release)?, release)));
        let mut newest: Option<(&str, String)> = None;
        for (pattern, release) in all.by_ref() {
            if newest
                .as_ref()
                .is_none_or(|(_, known)| deb_version::compare_deb_versions(&release, known).is_gt())
            {
                newest = Some((pattern, release));
            }
        }
        let Some((pattern, release)) = newest else { return Ok(None) };
        let file = |kind: &str| {
            mounted
                .resolve_to_host_path(&pattern.replace("KIND", kind).replace("RELEASE", &release))
        };
        Ok(Some(ImageKernel { kernel: file("vmlinuz")?, config: file("config")?, release }))
    };
    search().map_err(ImageSlotError::io("find the image's kernel"))
}

/// Returns the path pattern of a kernel's files in an image, with `KIND` and `RELEASE` as
/// placeholders.
fn kernel_path_pattern(mounted: &MountedImage, release: &str) -> Option<&'static str> {
    let patterns = ["/boot/KIND-RELEASE", "/usr/lib/modules/RELEASE/KIND"];
    let has_kernel = |pattern: &&str| {
        mounted.contains_path(&pattern.replace("KIND", "vmlinuz").replace("RELEASE", release))
    };
    patterns.into_iter().find(has_kernel)
}

async fn list_initrd_contents(initrd: &Path) -> Result<String, ImageSlotError> {
    Ok(HostCommand::new("lsinitramfs").arg(initrd).output().await?)
}

/// Returns whether an initrd listing contains lockkeeper's script. Without it, a slot's boot entry
/// would start the base system.
fn initrd_has_slot_script(listing: &str) -> bool {
    listing.lines().any(|line| line == INITRD_SLOT_SCRIPT)
}

/// Checks that a newly built initrd contains the slot script and every required module that is not
/// built into its kernel.
fn check_initrd_contents(
    listing: &str,
    release: &str,
    mounted: &MountedImage,
    file_systems: &[String],
) -> Result<(), ImageSlotError> {
    let built_in = mounted.read_text_file(&format!("/usr/lib/modules/{release}/modules.builtin"));
    let built_in = built_in
        .map_err(ImageSlotError::io("read the image's modules.builtin"))?
        .unwrap_or_default();
    let missing = if initrd_has_slot_script(listing) {
        let mut all =
            REQUIRED_INITRD_MODULES.into_iter().chain(file_systems.iter().map(String::as_str));
        all.find(|driver| {
            !listing_has_kernel_module(listing, driver)
                && !listing_has_kernel_module(&built_in, driver)
        })
    } else {
        Some(INITRD_SLOT_SCRIPT)
    };
    match missing {
        None => Ok(()),
        Some(what) => Err(ImageSlotRefusal::MissingFromInitrd {
            release: release.to_owned(),
            component: what.to_owned(),
        }
        .into()),
    }
}

fn initrd_has_lvm(listing: &str) -> bool {
    listing.lines().any(|line| line.ends_with("sbin/lvm"))
}

/// Returns whether a file listing contains the kernel module `driver`, compressed or not.
fn listing_has_kernel_module(list: &str, driver: &str) -> bool {
    list.lines().any(|line| {
        let name = line.rsplit('/').next().unwrap_or_default();
        name.strip_prefix(driver).is_some_and(|rest| rest == ".ko" || rest.starts_with(".ko."))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn module_names_must_match_exactly() {
        let list =
            "usr/lib/modules/6/kernel/drivers/block/loop.ko\nx/overlay.ko.xz\nx/not-erofs.ko\n";
        assert!(
            listing_has_kernel_module(list, "loop") && listing_has_kernel_module(list, "overlay")
        );
        assert!(
            !listing_has_kernel_module(list, "erofs") && !listing_has_kernel_module(list, "over")
        );
        assert!(
            initrd_has_lvm("usr/sbin/lvm\n")
                && !initrd_has_lvm("usr/lib/lvm\nusr/sbin/lvmconfig\n")
        );
    }
}
