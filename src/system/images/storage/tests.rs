//! Tests reading and writing the state of image slots.

use lockkeeper_image_slots::{ImageSlotState, derive_image_slot_state};

use super::*;

fn sample_slot_record(image: &str) -> StagedImageRecord {
    let text = String::new;
    StagedImageRecord {
        schema: 1,
        version: text(),
        image: image.to_owned(),
        size: 0,
        kernel_release: text(),
        kernel: text(),
        initrd: text(),
    }
}

fn temp_storage() -> (tempfile::TempDir, SlotStorage) {
    let dir = tempfile::tempdir().unwrap();
    let storage = SlotStorage::at_root(dir.path());
    for subdir in [&storage.slots_dir, &storage.runtime_dir, &dir.path().join("boot/grub")] {
        fs::create_dir_all(subdir).unwrap();
    }
    (dir, storage)
}

fn stage_fake_image_in_slot_a(storage: &SlotStorage, image: &str) {
    let partial = storage.begin_staging(ImageSlotName::A).unwrap();
    state_file::write_state_file(&partial.join("slot.json"), &sample_slot_record(image)).unwrap();
    storage.publish_staging_dir(ImageSlotName::A).unwrap();
}

fn state_of_slot_a(storage: &SlotStorage, boot: &str) -> ImageSlotState {
    derive_image_slot_state(
        ImageSlotName::A,
        &storage.read_slot(ImageSlotName::A).unwrap(),
        &storage.read_boot_state(boot).unwrap(),
    )
}

#[test]
fn slot_is_published_atomically_and_passes_through_all_states() {
    let (_dir, storage) = temp_storage();
    storage.begin_staging(ImageSlotName::A).unwrap();
    assert_eq!(
        state_of_slot_a(&storage, "1"),
        ImageSlotState::Empty,
        "interrupted staging leaves the slot empty"
    );
    stage_fake_image_in_slot_a(&storage, "x");
    assert_eq!(state_of_slot_a(&storage, "1"), ImageSlotState::Staged);
    storage
        .record_trial(ImageSlotName::A, &BootId("1".into()), TrialBootMethod::BootLoader)
        .unwrap();
    assert_eq!(
        state_of_slot_a(&storage, "1"),
        ImageSlotState::Staged,
        "the boot loader is not configured yet"
    );
    let entry = ImageSlotName::A.boot_entry_id();
    storage.boot_variables.set(&[(BootVariable::OneShot, &entry)]).unwrap();
    assert_eq!(state_of_slot_a(&storage, "1"), ImageSlotState::Armed);
    storage.boot_variables.set(&[(BootVariable::OneShot, "")]).unwrap();
    fs::write(storage.published_contents_dir(ImageSlotName::A).join("trail"), "begun\nentered\n")
        .unwrap();
    fs::write(storage.runtime_dir.join("entered"), "a\n").unwrap();
    assert_eq!(state_of_slot_a(&storage, "2"), ImageSlotState::Trying);
    storage.mark_confirmed(ImageSlotName::A).unwrap();
    assert_eq!(state_of_slot_a(&storage, "2"), ImageSlotState::Good);
    storage.unmark_confirmed(ImageSlotName::A).unwrap();
    storage.unmark_confirmed(ImageSlotName::A).unwrap();
    fs::remove_file(storage.runtime_dir.join("entered")).unwrap();
    assert!(matches!(state_of_slot_a(&storage, "3"), ImageSlotState::Bad(_)));
    stage_fake_image_in_slot_a(&storage, "y");
    assert_eq!(state_of_slot_a(&storage, "3"), ImageSlotState::Staged);
    assert_eq!(storage.read_slot(ImageSlotName::A).unwrap().record.unwrap().image, "y");
    let names = fs::read_dir(&storage.slots_dir).unwrap().count();
    assert_eq!(names, 1, "no other files are left behind");
}

#[test]
fn kexec_slot_is_armed_only_while_its_kernel_is_loaded() {
    let (_dir, storage) = temp_storage();
    stage_fake_image_in_slot_a(&storage, "x");
    storage.record_trial(ImageSlotName::A, &BootId("1".into()), TrialBootMethod::Kexec).unwrap();
    assert_eq!(state_of_slot_a(&storage, "1"), ImageSlotState::Staged, "the kernel is not loaded");
    let kernel = storage.root.join("sys/kernel");
    fs::create_dir_all(&kernel).unwrap();
    fs::write(kernel.join("kexec_loaded"), "1\n").unwrap();
    assert_eq!(state_of_slot_a(&storage, "1"), ImageSlotState::Armed);
    let ImageSlotState::Bad(why) = state_of_slot_a(&storage, "2") else {
        panic!("a kernel loaded in a later boot does not arm the slot")
    };
    assert!(why.contains("was not rebooted by kexec"), "{why}");
    fs::write(storage.published_contents_dir(ImageSlotName::A).join("trail"), "begun\n").unwrap();
    assert_eq!(storage.slot_armed_for_kexec("1").unwrap(), None);
}

#[test]
fn staging_removes_leftovers_of_both_slots_except_kept_files() {
    let (_dir, storage) = temp_storage();
    let [a, b] = ImageSlotName::ALL;
    let partial = storage.begin_staging(a).unwrap();
    for file in ["image.erofs", "vmlinuz", "rw/upper/x"] {
        fs::write(partial.join(file), "1").unwrap();
    }
    fs::create_dir_all(storage.replaced_contents_dir(b).join("rw")).unwrap();
    storage.begin_staging_keeping_files(a, &["image.erofs"]).unwrap();
    assert!(!storage.replaced_contents_dir(b).exists());
    assert_eq!(fs::read(partial.join("image.erofs")).unwrap(), b"1");
    assert!(!partial.join("vmlinuz").exists() && !partial.join("rw/upper/x").exists());
    assert!(partial.join("rw/work").is_dir());
    storage.begin_staging_keeping_files(b, &["image.erofs"]).unwrap();
    assert!(!partial.exists() && storage.staging_dir(b).join("rw/work").is_dir());
}

#[test]
fn removing_the_slots_preserves_unrelated_files() {
    let (_dir, storage) = temp_storage();
    let ready = || {
        let places = storage.create_slot_dirs().unwrap();
        stage_fake_image_in_slot_a(&storage, "x");
        storage
            .write_adoption_record(&SlotAdoptionRecord::incomplete(
                "0".to_owned(),
                TrialBootMethod::BootLoader,
                places,
            ))
            .unwrap();
        storage.add_to_deny_list("y").unwrap();
    };
    ready();
    let unrelated = storage.slot_dir(ImageSlotName::B).join("unrelated");
    fs::create_dir(&unrelated).unwrap();
    storage.remove_slots_and_state_files().unwrap();
    assert!(unrelated.exists() && !storage.slot_dir(ImageSlotName::A).exists());
    assert!(storage.read_adoption_record().unwrap().is_none());
    fs::remove_dir(unrelated).unwrap();
    ready();
    storage.remove_slots_and_state_files().unwrap();
    assert!(!storage.slots_dir().exists());
}

#[test]
fn slot_uses_the_grub_environment_of_the_base_system() {
    let (dir, storage) = temp_storage();
    assert_eq!(
        *storage.boot_variables(),
        BootVariableStore::Grub(dir.path().join("boot/grub/grubenv"))
    );
    assert!(!is_booted_from_unconfirmed_slot(dir.path()).unwrap());
    fs::write(storage.runtime_dir.join("entered"), "a\n").unwrap();
    assert!(is_booted_from_unconfirmed_slot(dir.path()).unwrap());
    let storage = SlotStorage::at_root(dir.path());
    assert_eq!(
        *storage.boot_variables(),
        BootVariableStore::Grub(storage.runtime_dir.join("base/boot/grub/grubenv"))
    );
    assert_eq!(storage.base_system_path("/etc/x"), storage.runtime_dir.join("base/etc/x"));
    storage.stop_confirmation_deadline_timer().unwrap();
    assert!(!is_booted_from_unconfirmed_slot(dir.path()).unwrap());
}

#[test]
fn slots_lock_is_exclusive() {
    let (_dir, storage) = temp_storage();
    let held = storage.try_lock_for_changes().unwrap();
    assert!(storage.try_lock_for_changes().is_err());
    drop(held);
    assert!(storage.try_lock_for_changes().is_ok());
}
