//! A test fixture that simulates a machine with image slots in a temporary directory, including the
//! files that its initrd would write.

use std::{fs, path::Path};

use lockkeeper_boot::boot_loader::boot_variables::BootVariable;
use lockkeeper_config::settings::Settings;
use lockkeeper_host::{layout::SystemPathLayout, state_file};
use lockkeeper_image_slots::{ImageSlotName, StagedImageRecord, TrialBootMethod};

use super::{ImageSlotRefusal, ImageSlots};
use crate::storage::{SlotAdoptionRecord, SlotStorage, verified_copy};

/// A simulated machine with image slots.
pub struct SlotTestMachine {
    dir: tempfile::TempDir,
    layout: SystemPathLayout,
}

impl SlotTestMachine {
    /// Creates an adopted machine whose slots are both empty.
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("var/lib/lockkeeper-executor");
        for subdir in [".slots", "boot/grub", "run/lockkeeper-slots", "etc/default/grub.d"] {
            fs::create_dir_all(dir.path().join(subdir)).unwrap();
        }
        fs::create_dir_all(&state).unwrap();
        let layout =
            SystemPathLayout::for_root_dir(&state, dir.path(), Path::new("/nowhere/apt.conf"));
        let lab = Self { dir, layout };
        let storage = lab.storage();
        let file_system_ids = storage.create_slot_dirs().unwrap();
        let adoption = SlotAdoptionRecord::incomplete(
            "0".to_owned(),
            TrialBootMethod::BootLoader,
            file_system_ids,
        );
        storage.write_adoption_record(&SlotAdoptionRecord { complete: true, ..adoption }).unwrap();
        super::adopt::install_grub_drop_in(&storage);
        lab
    }

    pub fn layout(&self) -> &SystemPathLayout {
        &self.layout
    }

    pub fn slots(&self) -> ImageSlots {
        ImageSlots::with_layout(self.layout.clone(), Settings::default().slots)
    }

    pub fn storage(&self) -> SlotStorage {
        SlotStorage::at_root(self.dir.path())
    }

    fn slot_entered_marker_path(&self) -> std::path::PathBuf {
        self.dir.path().join("run/lockkeeper-slots/entered")
    }

    /// Stages an image whose content is the text `image`, and returns its digest.
    pub fn stage_fake_image(&self, name: ImageSlotName, image: &str) -> String {
        let storage = self.storage();
        let partial = storage.begin_staging(name).unwrap();
        let file = |file: &str, text: &str| {
            fs::write(partial.join(file), text).unwrap();
            verified_copy::sha256_from_disk(&partial.join(file)).unwrap()
        };
        let (kernel, initrd) = (file("vmlinuz", "k"), file("initrd.img", "i"));
        let digest = file("image.erofs", image);
        let record = StagedImageRecord {
            schema: 1,
            version: "7".to_owned(),
            image: digest.clone(),
            size: 1,
            kernel_release: String::new(),
            kernel,
            initrd,
        };
        state_file::write_state_file(&partial.join("slot.json"), &record).unwrap();
        storage.publish_staging_dir(name).unwrap();
        digest
    }

    /// Simulates a boot into `slot`, or into the base system for `None`. The boot loader's one-shot
    /// entry is cleared.
    pub fn boot_into(&self, slot: Option<ImageSlotName>) {
        let _ = fs::remove_file(self.slot_entered_marker_path());
        self.storage().boot_variables().set(&[(BootVariable::OneShot, "")]).unwrap();
        if let Some(name) = slot {
            let trail = self.storage().published_contents_dir(name).join("trail");
            fs::write(trail, "begun\nentered\n").unwrap();
            fs::write(self.slot_entered_marker_path(), format!("{name}\n")).unwrap();
            // Inside a slot, the base system is reached through `/run/lockkeeper-slots/base`.
            let base = self.dir.path().join("run/lockkeeper-slots/base");
            if !base.exists() {
                std::os::unix::fs::symlink(self.dir.path(), base).unwrap();
            }
        }
    }
}

/// Asserts that there is a refusal, and that its message contains `part`.
#[track_caller]
pub fn assert_refused(refusal: Option<ImageSlotRefusal>, part: &str) {
    let message = refusal.unwrap().to_string();
    assert!(message.contains(part), "{message}");
}
