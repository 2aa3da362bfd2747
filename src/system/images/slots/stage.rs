//! Stages an image in the free slot: copies and verifies it, adds the files carried over from the
//! running system and a kernel, and publishes the slot with an atomic rename.

use std::{fs, path::Path};

use lockkeeper_host::state_file;
use lockkeeper_image_slots::{
    FailedImagePolicy, ImageSlotBootState, ImageSlotName, StagedImageRecord,
};

use super::{
    ImageSlotError, ImageSlotRefusal, ImageSlots, carry_over,
    free_space::ensure_free_space,
    kernel::{SlotKernel, file_size},
};
use crate::storage::{mounted_image::MountedImage, verified_copy};

/// Files that an image must contain to be bootable from a slot.
const FILES_REQUIRED_IN_IMAGE: [&str; 3] =
    ["/sbin/init", "/var/lib/dpkg/status", "/usr/lib/os-release"];

impl ImageSlots {
    /// Stages the EROFS image `file`, which must have the digest `sha256` (hex).
    pub async fn stage_image_file(
        &self,
        file: &Path,
        sha256: &str,
        retry: FailedImagePolicy,
    ) -> Result<String, ImageSlotError> {
        let _lock = self.lock_for_changes_if_set_up()?;
        self.ensure_no_trial_by_update_cycle()?;
        self.ensure_setup_is_current()?;
        let (boot_state, slots) = self.read_boot_and_slot_states()?;
        let name = self.select_slot_for_next_image(&boot_state, &slots)?;
        let sha256 = sha256.to_ascii_lowercase();
        if retry == FailedImagePolicy::Refuse && self.storage.is_image_denied(&sha256)? {
            return Err(ImageSlotRefusal::Denied.into());
        }
        ensure_free_space(&self.storage.slot_dir(name), file_size(file)?)?;
        let failed = |action: &str| {
            ImageSlotError::io(format!("{action} {}", self.storage.staging_dir(name).display()))
        };
        let partial = self.storage.begin_staging(name).map_err(failed("create"))?;
        let copied = verified_copy::copy_and_verify(file, &partial.join("image.erofs"));
        let digest = copied.map_err(ImageSlotError::io(format!("copy {}", file.display())))?;
        if digest != sha256 {
            self.storage.begin_staging(name).map_err(failed("empty"))?;
            return Err(ImageSlotRefusal::FileDigestMismatch {
                file: file.into(),
                found: digest,
                expected: sha256,
            }
            .into());
        }
        self.finish_staging(name, digest, &boot_state).await
    }

    /// Completes and publishes a slot whose image is already in the staging directory and has been
    /// verified.
    pub(super) async fn finish_staging(
        &self,
        name: ImageSlotName,
        digest: String,
        boot_state: &ImageSlotBootState,
    ) -> Result<String, ImageSlotError> {
        let partial = self.storage.staging_dir(name);
        let failed = |action: &str| ImageSlotError::io(format!("{action} {}", partial.display()));
        let (version, slot_kernel) =
            self.mount_image_and_populate_slot(&partial, boot_state).await?;
        let record = StagedImageRecord {
            schema: 1,
            version,
            size: file_size(&partial.join("image.erofs"))?,
            image: digest,
            kernel_release: slot_kernel.release,
            kernel: slot_kernel.kernel_sha256,
            initrd: slot_kernel.initrd_sha256,
        };
        let share = self.settings.share.iter().map(|dir| format!("{dir}\n"));
        let deadline = format!("{}\n", self.settings.deadline.as_secs());
        fs::write(partial.join("share"), share.collect::<String>())
            .map_err(failed("write into"))?;
        fs::write(partial.join("deadline"), deadline).map_err(failed("write into"))?;
        state_file::write_state_file(&partial.join("slot.json"), &record)?;
        self.clear_damaged_boot_files_flag(name, boot_state)?;
        self.storage.publish_staging_dir(name).map_err(failed("publish"))?;
        let origin =
            if slot_kernel.from_image { "its own kernel" } else { "this machine's kernel" };
        let StagedImageRecord { version, kernel_release, .. } = record;
        Ok(format!("version {version} is staged in slot {name}, with {origin} {kernel_release}"))
    }

    /// Mounts the image, validates it, and adds the carried-over files and a kernel to the staging
    /// directory. Returns the image's version and the kernel.
    async fn mount_image_and_populate_slot(
        &self,
        partial: &Path,
        boot_state: &ImageSlotBootState,
    ) -> Result<(String, SlotKernel), ImageSlotError> {
        let mount_point = partial.join("look");
        fs::create_dir(&mount_point)
            .map_err(ImageSlotError::io("create a mount point for the image"))?;
        let mounted = MountedImage::mount(&partial.join("image.erofs"), &mount_point).await?;
        let result = self.populate_slot(&mounted, partial, boot_state).await;
        mounted.unmount().await?;
        fs::remove_dir(&mount_point)
            .map_err(ImageSlotError::io("remove the image's mount point"))?;
        result
    }

    async fn populate_slot(
        &self,
        mounted: &MountedImage,
        partial: &Path,
        boot_state: &ImageSlotBootState,
    ) -> Result<(String, SlotKernel), ImageSlotError> {
        let version = validate_image_and_read_version(mounted)?;
        carry_over::carry_over_files_into_slot(
            &self.settings.carry,
            &partial.join("rw/upper"),
            mounted,
        )
        .await?;
        Ok((version, self.install_kernel_and_initrd(mounted, partial, boot_state).await?))
    }
}

/// Checks that the image contains the required files, and returns its version.
fn validate_image_and_read_version(mounted: &MountedImage) -> Result<String, ImageSlotError> {
    for path in FILES_REQUIRED_IN_IMAGE {
        let failed = ImageSlotError::io(format!("look for {path} in the image"));
        if !mounted.contains_path(path).map_err(failed)? {
            return Err(ImageSlotRefusal::MissingFromImage(path).into());
        }
    }
    let text = mounted
        .read_text_file("/usr/lib/os-release")
        .map_err(ImageSlotError::io("read the image's os-release"))?;
    let text = text.unwrap_or_default();
    let value = |key: &str| {
        let mut lines = text.lines().filter_map(|line| line.split_once('='));
        let found = lines.find(|(known, _)| *known == key);
        found.map(|(_, value)| value.trim_matches(['"', '\'']).to_owned())
    };
    Ok(value("IMAGE_VERSION").or_else(|| value("VERSION_ID")).unwrap_or_default())
}
