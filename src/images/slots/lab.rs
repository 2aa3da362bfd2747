//! A test fixture that simulates a machine with image slots in a temporary directory, including the
//! files that its initrd would write.

use std::{fs, path::Path};

use lockkeeper_boot::boot_loader::choices::Choice;
use lockkeeper_config::settings::Settings;
use lockkeeper_core::images::{Name, Record, Starter};
use lockkeeper_host::{layout::Layout, state_file};

use super::Slots;
use crate::storage::{Adopted, Place, image};

/// A simulated machine with image slots.
pub struct Lab {
    dir: tempfile::TempDir,
    layout: Layout,
}

impl Lab {
    /// Creates an adopted machine whose slots are both empty.
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("var/lib/lockkeeper-executor");
        for folder in [".slots", "boot/grub", "run/lockkeeper-slots", "etc/default/grub.d"] {
            fs::create_dir_all(dir.path().join(folder)).unwrap();
        }
        fs::create_dir_all(&state).unwrap();
        let layout = Layout::rooted(&state, dir.path(), Path::new("/nowhere/apt.conf"));
        let lab = Self { dir, layout };
        let place = lab.place();
        let places = place.settle().unwrap();
        let begun = Adopted::begun("0".to_owned(), Starter::BootLoader, places);
        place.adopt(&Adopted { complete: true, ..begun }).unwrap();
        super::adopt::settle(&place);
        lab
    }

    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    pub fn slots(&self) -> Slots {
        Slots::of(self.layout.clone(), Settings::default().slots)
    }

    pub fn place(&self) -> Place {
        Place::below(self.dir.path())
    }

    fn entered(&self) -> std::path::PathBuf {
        self.dir.path().join("run/lockkeeper-slots/entered")
    }

    /// Stages an image whose content is the text `image`, and returns its digest.
    pub fn stage(&self, name: Name, image: &str) -> String {
        let place = self.place();
        let partial = place.begin(name).unwrap();
        let file = |file: &str, text: &str| {
            fs::write(partial.join(file), text).unwrap();
            image::sha256(&partial.join(file)).unwrap()
        };
        let (kernel, initrd) = (file("vmlinuz", "k"), file("initrd.img", "i"));
        let digest = file("image.erofs", image);
        let record = Record {
            schema: 1,
            version: "7".to_owned(),
            image: digest.clone(),
            size: 1,
            kernel_release: String::new(),
            kernel,
            initrd,
        };
        state_file::write(&partial.join("slot.json"), &record).unwrap();
        place.publish(name).unwrap();
        digest
    }

    /// Simulates a boot into `slot`, or into the base system for `None`. The boot loader's one-shot
    /// entry is cleared.
    pub fn boots(&self, slot: Option<Name>) {
        let _ = fs::remove_file(self.entered());
        self.place().choices().set(&[(Choice::Once, "")]).unwrap();
        if let Some(name) = slot {
            let trail = self.place().folder(name).join("trail");
            fs::write(trail, "begun\nentered\n").unwrap();
            fs::write(self.entered(), format!("{name}\n")).unwrap();
            // Inside a slot, the base system is reached through `/run/lockkeeper-slots/base`.
            let base = self.dir.path().join("run/lockkeeper-slots/base");
            if !base.exists() {
                std::os::unix::fs::symlink(self.dir.path(), base).unwrap();
            }
        }
    }
}
