//! A machine with slots in a folder, for tests: the system's own files, and what its initrd would leave.

use std::{fs, path::Path};

use lockkeeper_boot::boot_loader::choices::Choice;
use lockkeeper_config::settings::Settings;
use lockkeeper_core::images::{Name, Record, Starter};
use lockkeeper_host::{layout::Layout, state_file};

use super::Slots;
use crate::storage::{Adopted, Place, image};

/// The machine.
pub struct Lab {
    dir: tempfile::TempDir,
    layout: Layout,
}

impl Lab {
    /// One that is ready for slots, and has none.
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

    /// Where its plans are.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Its slots.
    pub fn slots(&self) -> Slots {
        Slots::of(self.layout.clone(), Settings::default().slots)
    }

    pub fn place(&self) -> Place {
        Place::below(self.dir.path())
    }

    fn entered(&self) -> std::path::PathBuf {
        self.dir.path().join("run/lockkeeper-slots/entered")
    }

    /// Puts an image into a slot: this text. Answers with its digest.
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

    /// The machine starts a slot, or its own system; the loader has forgotten what was for one boot.
    pub fn boots(&self, slot: Option<Name>) {
        let _ = fs::remove_file(self.entered());
        self.place().choices().set(&[(Choice::Once, "")]).unwrap();
        if let Some(name) = slot {
            let trail = self.place().folder(name).join("trail");
            fs::write(trail, "begun\nentered\n").unwrap();
            fs::write(self.entered(), format!("{name}\n")).unwrap();
            // In a slot, the machine's own system is reached by another way.
            let base = self.dir.path().join("run/lockkeeper-slots/base");
            if !base.exists() {
                std::os::unix::fs::symlink(self.dir.path(), base).unwrap();
            }
        }
    }
}
