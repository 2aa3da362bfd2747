//! Provides the kernel and initrd of a slot that is being staged: the image's kernel with an initrd
//! built on this machine or, if the image has no kernel, copies of the running system's.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_boot::secure_boot;
use lockkeeper_core::packages::deb_version;
use lockkeeper_host::boot::running_kernel_release;
use lockkeeper_image_slots::ImageSlotBootState;

use super::{ImageSlotError, ImageSlotRefusal, ImageSlots, free_space::ensure_free_space};
use crate::storage::{mounted_image::MountedImage, verified_copy};

/// Disk space needed to build an initrd, in bytes.
pub(super) const INITRD_BUILD_SPACE: u64 = 512 * 1024 * 1024;

/// Where an image may keep a kernel's files, with `KIND` and `RELEASE` as placeholders.
const KERNEL_FILE_PATTERNS: [&str; 2] = ["/boot/KIND-RELEASE", "/usr/lib/modules/RELEASE/KIND"];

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

impl ImageSlots {
    /// Installs a kernel and an initrd into the staging directory `partial`.
    pub(super) async fn install_kernel_and_initrd(
        &self,
        mounted: &MountedImage,
        partial: &Path,
        boot_state: &ImageSlotBootState,
    ) -> Result<SlotKernel, ImageSlotError> {
        let failed = || ImageSlotError::io("find the image's kernel");
        if let Some(image_kernel) = find_image_kernel(mounted).map_err(failed())? {
            ensure_free_space(partial, INITRD_BUILD_SPACE)?;
            return self.install_image_kernel(mounted, partial, image_kernel).await;
        }
        let release = running_kernel_release();
        if !image_has_kernel_modules(mounted, &release).map_err(failed())? {
            return Err(ImageSlotRefusal::NoKernel { running: release }.into());
        }
        let (kernel, initrd) = self.running_kernel_and_initrd_paths(boot_state, &release)?;
        self.ensure_initrd_starts_slots(&initrd).await?;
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
        if let Some(reason) =
            secure_boot::find_kernel_rejection(&self.layout, &kernel, partial).await?
        {
            return Err(ImageSlotRefusal::KernelRejected { release, reason }.into());
        }
        let initrd = self.build_initrd_for_image(mounted, partial, &release, &config).await?;
        Ok(SlotKernel {
            kernel_sha256: copy_file_verified(&kernel, &partial.join("vmlinuz"))?,
            initrd_sha256: verified_copy::sha256_from_disk(&initrd)
                .map_err(ImageSlotError::io("read the initrd back"))?,
            release,
            from_image: true,
        })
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

fn image_has_kernel_modules(mounted: &MountedImage, release: &str) -> io::Result<bool> {
    mounted.contains_path(&format!("/usr/lib/modules/{release}/modules.dep"))
}

/// Finds the newest kernel in an image for which the image also has modules.
fn find_image_kernel(mounted: &MountedImage) -> io::Result<Option<ImageKernel>> {
    let mut releases = mounted.list_dir("/usr/lib/modules")?;
    releases.sort_by(|one, other| deb_version::compare_deb_versions(other, one));
    for release in releases {
        if !image_has_kernel_modules(mounted, &release)? {
            continue;
        }
        for pattern in KERNEL_FILE_PATTERNS {
            let path = |kind: &str| pattern.replace("KIND", kind).replace("RELEASE", &release);
            if mounted.contains_path(&path("vmlinuz"))? {
                let kernel = mounted.resolve_to_host_path(&path("vmlinuz"))?;
                let config = mounted.resolve_to_host_path(&path("config"))?;
                return Ok(Some(ImageKernel { release, kernel, config }));
            }
        }
    }
    Ok(None)
}
