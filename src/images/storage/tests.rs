//! Tests reading and writing the state of image slots.

use lockkeeper_core::images::{SlotState, derive_slot_state};

use super::*;

fn record(image: &str) -> SlotRecord {
    let text = String::new;
    SlotRecord {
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

fn stage(storage: &SlotStorage, image: &str) {
    let partial = storage.begin_staging(SlotName::A).unwrap();
    state_file::write(&partial.join("slot.json"), &record(image)).unwrap();
    storage.publish(SlotName::A).unwrap();
}

fn slot_state(storage: &SlotStorage, boot: &str) -> SlotState {
    derive_slot_state(
        SlotName::A,
        &storage.read_slot(SlotName::A).unwrap(),
        &storage.read_boot_state(boot).unwrap(),
    )
}

#[test]
fn slot_is_published_atomically_and_passes_through_all_states() {
    let (_dir, storage) = temp_storage();
    storage.begin_staging(SlotName::A).unwrap();
    assert_eq!(
        slot_state(&storage, "1"),
        SlotState::Empty,
        "interrupted staging leaves the slot empty"
    );
    stage(&storage, "x");
    assert_eq!(slot_state(&storage, "1"), SlotState::Staged);
    storage.record_trial(SlotName::A, &BootId("1".into()), TrialBootMethod::BootLoader).unwrap();
    assert_eq!(
        slot_state(&storage, "1"),
        SlotState::Staged,
        "the boot loader is not configured yet"
    );
    let entry = SlotName::A.boot_entry_id();
    storage.boot_variables.set(&[(BootVariable::OneShot, &entry)]).unwrap();
    assert_eq!(slot_state(&storage, "1"), SlotState::Armed);
    storage.boot_variables.set(&[(BootVariable::OneShot, "")]).unwrap();
    fs::write(storage.current_dir(SlotName::A).join("trail"), "begun\nentered\n").unwrap();
    fs::write(storage.runtime_dir.join("entered"), "a\n").unwrap();
    assert_eq!(slot_state(&storage, "2"), SlotState::Trying);
    storage.mark_confirmed(SlotName::A).unwrap();
    assert_eq!(slot_state(&storage, "2"), SlotState::Good);
    storage.unmark_confirmed(SlotName::A).unwrap();
    storage.unmark_confirmed(SlotName::A).unwrap();
    fs::remove_file(storage.runtime_dir.join("entered")).unwrap();
    assert!(matches!(slot_state(&storage, "3"), SlotState::Bad(_)));
    stage(&storage, "y");
    assert_eq!(slot_state(&storage, "3"), SlotState::Staged);
    assert_eq!(storage.read_slot(SlotName::A).unwrap().record.unwrap().image, "y");
    let names = fs::read_dir(&storage.slots_dir).unwrap().count();
    assert_eq!(names, 1, "no other files are left behind");
}

#[test]
fn kexec_slot_is_armed_only_while_its_kernel_is_loaded() {
    let (_dir, storage) = temp_storage();
    stage(&storage, "x");
    storage.record_trial(SlotName::A, &BootId("1".into()), TrialBootMethod::Kexec).unwrap();
    assert_eq!(slot_state(&storage, "1"), SlotState::Staged, "the kernel is not loaded");
    let kernel = storage.root.join("sys/kernel");
    fs::create_dir_all(&kernel).unwrap();
    fs::write(kernel.join("kexec_loaded"), "1\n").unwrap();
    assert_eq!(slot_state(&storage, "1"), SlotState::Armed);
    let SlotState::Bad(why) = slot_state(&storage, "2") else {
        panic!("a kernel loaded in a later boot does not arm the slot")
    };
    assert!(why.contains("was not rebooted by kexec"), "{why}");
    fs::write(storage.current_dir(SlotName::A).join("trail"), "begun\n").unwrap();
    assert_eq!(storage.slot_armed_for_kexec("1").unwrap(), None);
}

#[test]
fn staging_removes_leftovers_of_both_slots_except_kept_files() {
    let (_dir, storage) = temp_storage();
    let [a, b] = SlotName::ALL;
    let partial = storage.begin_staging(a).unwrap();
    for file in ["image.erofs", "vmlinuz", "rw/upper/x"] {
        fs::write(partial.join(file), "1").unwrap();
    }
    fs::create_dir_all(storage.old_dir(b).join("rw")).unwrap();
    storage.begin_staging_keeping(a, &["image.erofs"]).unwrap();
    assert!(!storage.old_dir(b).exists());
    assert_eq!(fs::read(partial.join("image.erofs")).unwrap(), b"1");
    assert!(!partial.join("vmlinuz").exists() && !partial.join("rw/upper/x").exists());
    assert!(partial.join("rw/work").is_dir());
    storage.begin_staging_keeping(b, &["image.erofs"]).unwrap();
    assert!(!partial.exists() && storage.staging_dir(b).join("rw/work").is_dir());
}

#[test]
fn removing_the_slots_preserves_unrelated_files() {
    let (_dir, storage) = temp_storage();
    let ready = || {
        let places = storage.create_slot_dirs().unwrap();
        stage(&storage, "x");
        storage
            .write_adoption(&AdoptionRecord::incomplete(
                "0".to_owned(),
                TrialBootMethod::BootLoader,
                places,
            ))
            .unwrap();
        storage.deny("y").unwrap();
    };
    ready();
    let unrelated = storage.slot_dir(SlotName::B).join("unrelated");
    fs::create_dir(&unrelated).unwrap();
    storage.remove_all().unwrap();
    assert!(unrelated.exists() && !storage.slot_dir(SlotName::A).exists());
    assert!(storage.read_adoption().unwrap().is_none());
    fs::remove_dir(unrelated).unwrap();
    ready();
    storage.remove_all().unwrap();
    assert!(!storage.slots_dir().exists());
}

#[test]
fn slot_uses_the_grub_environment_of_the_base_system() {
    let (dir, storage) = temp_storage();
    assert_eq!(
        *storage.boot_variables(),
        BootVariableStore::Grub(dir.path().join("boot/grub/grubenv"))
    );
    assert!(!is_on_trial(dir.path()).unwrap());
    fs::write(storage.runtime_dir.join("entered"), "a\n").unwrap();
    assert!(is_on_trial(dir.path()).unwrap());
    let storage = SlotStorage::at_root(dir.path());
    assert_eq!(
        *storage.boot_variables(),
        BootVariableStore::Grub(storage.runtime_dir.join("base/boot/grub/grubenv"))
    );
    assert_eq!(storage.base_system_path("/etc/x"), storage.runtime_dir.join("base/etc/x"));
    storage.stop_deadline_timer().unwrap();
    assert!(!is_on_trial(dir.path()).unwrap());
}

#[test]
fn slots_lock_is_exclusive() {
    let (_dir, storage) = temp_storage();
    let held = storage.try_lock().unwrap();
    assert!(storage.try_lock().is_err());
    drop(held);
    assert!(storage.try_lock().is_ok());
}
