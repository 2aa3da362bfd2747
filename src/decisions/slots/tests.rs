//! Tests how the state of an image slot is derived.

use super::*;

fn sample_boot_id(id: &str) -> BootId {
    BootId(id.to_owned())
}

fn boot_state_in_base_system(id: &str) -> ImageSlotBootState {
    ImageSlotBootState {
        running: None,
        one_shot: None,
        default: None,
        damaged: None,
        boot_id: sample_boot_id(id),
    }
}

fn sample_staged_slot() -> ImageSlotOnDisk {
    let text = String::new;
    let record = StagedImageRecord {
        schema: 1,
        version: text(),
        image: text(),
        size: 1,
        kernel_release: text(),
        kernel: text(),
        initrd: text(),
    };
    ImageSlotOnDisk { record: Some(record), ..ImageSlotOnDisk::default() }
}

fn sample_trial_booted_slot(trail: &[&str]) -> ImageSlotOnDisk {
    let trail = trail.iter().map(|line| (*line).to_owned()).collect();
    ImageSlotOnDisk {
        armed_in_boot: Some(sample_boot_id("1")),
        initrd_log: trail,
        ..sample_staged_slot()
    }
}

#[test]
fn a_slot_goes_from_staged_to_good_or_bad() {
    let armed =
        ImageSlotBootState { one_shot: Some(ImageSlotName::A), ..boot_state_in_base_system("1") };
    let in_slot =
        ImageSlotBootState { running: Some(ImageSlotName::A), ..boot_state_in_base_system("2") };
    assert_eq!(
        derive_image_slot_state(
            ImageSlotName::A,
            &ImageSlotOnDisk::default(),
            &boot_state_in_base_system("1")
        ),
        ImageSlotState::Empty
    );
    assert_eq!(
        derive_image_slot_state(
            ImageSlotName::A,
            &sample_staged_slot(),
            &boot_state_in_base_system("1")
        ),
        ImageSlotState::Staged
    );
    assert_eq!(
        derive_image_slot_state(ImageSlotName::A, &sample_trial_booted_slot(&[]), &armed),
        ImageSlotState::Armed
    );
    let later = ImageSlotBootState { boot_id: sample_boot_id("2"), ..armed.clone() };
    assert_eq!(
        derive_image_slot_state(ImageSlotName::A, &sample_trial_booted_slot(&[]), &later),
        ImageSlotState::Armed,
        "still armed after a power cut"
    );
    let kept = derive_image_slot_state(
        ImageSlotName::A,
        &sample_trial_booted_slot(&["begun", "entered"]),
        &later,
    );
    assert!(matches!(kept, ImageSlotState::Bad(_)), "GRUB could not clear its one-shot entry");
    assert_eq!(
        derive_image_slot_state(
            ImageSlotName::A,
            &sample_trial_booted_slot(&["begun", "entered"]),
            &in_slot
        ),
        ImageSlotState::Trying
    );
    let good =
        ImageSlotOnDisk { confirmed: true, ..sample_trial_booted_slot(&["begun", "entered"]) };
    for here in [&in_slot, &boot_state_in_base_system("3"), &armed] {
        assert_eq!(derive_image_slot_state(ImageSlotName::A, &good, here), ImageSlotState::Good);
    }
    assert_eq!(
        derive_image_slot_state(ImageSlotName::A, &good, &boot_state_in_base_system("1"))
            .tries_left(),
        0
    );
}

#[test]
fn interrupted_arming_does_not_use_up_the_trial() {
    assert_eq!(
        derive_image_slot_state(
            ImageSlotName::A,
            &sample_trial_booted_slot(&[]),
            &boot_state_in_base_system("1")
        ),
        ImageSlotState::Staged
    );
}

#[test]
fn unconfirmed_trial_is_bad_after_the_next_boot_with_a_reason() {
    for (trail, part) in [
        (&[][..], "not seen to start"),
        (&["begun"], "did not finish"),
        (&["begun", "entered"], "a panic"),
        (&["begun", "entered", "deadline 120"], "within 120 s"),
        (&["begun", "refused it has no /sbin/init"], "refused it: it has no /sbin/init"),
    ] {
        let ImageSlotState::Bad(why) = derive_image_slot_state(
            ImageSlotName::A,
            &sample_trial_booted_slot(trail),
            &boot_state_in_base_system("2"),
        ) else {
            panic!("{trail:?}");
        };
        assert!(why.contains(part), "{why}");
    }
}

#[test]
fn slot_reported_damaged_by_the_boot_loader_is_bad() {
    let here =
        ImageSlotBootState { damaged: Some(ImageSlotName::A), ..boot_state_in_base_system("2") };
    let why =
        |found: &ImageSlotOnDisk| match derive_image_slot_state(ImageSlotName::A, found, &here) {
            ImageSlotState::Bad(why) => why,
            other => panic!("{other:?}"),
        };
    assert!(why(&sample_trial_booted_slot(&[])).contains("damaged"));
    assert!(
        why(&sample_trial_booted_slot(&["begun", "entered"])).contains("a panic"),
        "it was started after all"
    );
    let good = |trail| ImageSlotOnDisk { confirmed: true, ..sample_trial_booted_slot(trail) };
    assert!(why(&good(&["begun", "entered"])).contains("damaged"));
    let refused = good(&["begun", "entered", "begun", "refused x"]);
    assert!(why(&refused).contains("it: x"));
    let forgotten =
        derive_image_slot_state(ImageSlotName::A, &refused, &boot_state_in_base_system("2"));
    assert!(
        matches!(forgotten, ImageSlotState::Bad(_)),
        "stays bad after the default entry has changed"
    );
    assert_eq!(
        derive_image_slot_state(ImageSlotName::A, &sample_staged_slot(), &here),
        ImageSlotState::Staged,
        "the damage report was for an earlier image"
    );
    let inside = ImageSlotBootState { running: Some(ImageSlotName::A), ..here };
    assert_eq!(
        derive_image_slot_state(ImageSlotName::A, &good(&["begun", "entered"]), &inside),
        ImageSlotState::Good
    );
}

#[test]
fn running_default_or_armed_slot_is_never_overwritten() {
    let states =
        |a: ImageSlotState, b: ImageSlotState| [(ImageSlotName::A, a), (ImageSlotName::B, b)];
    let bad = || ImageSlotState::Bad(String::new());
    let here = boot_state_in_base_system("1");
    assert_eq!(
        select_writable_image_slot(&states(ImageSlotState::Empty, ImageSlotState::Empty), &here),
        Ok(ImageSlotName::A)
    );
    assert_eq!(
        select_writable_image_slot(&states(ImageSlotState::Good, bad()), &here),
        Ok(ImageSlotName::B)
    );
    assert_eq!(
        select_writable_image_slot(&states(ImageSlotState::Staged, ImageSlotState::Good), &here),
        Ok(ImageSlotName::A)
    );
    let by_default =
        ImageSlotBootState { default: Some(ImageSlotName::A), ..boot_state_in_base_system("1") };
    assert_eq!(
        select_writable_image_slot(
            &states(ImageSlotState::Empty, ImageSlotState::Good),
            &by_default
        ),
        Ok(ImageSlotName::B)
    );
    let both = ImageSlotBootState { running: Some(ImageSlotName::B), ..by_default };
    assert!(
        select_writable_image_slot(&states(ImageSlotState::Good, ImageSlotState::Trying), &both)
            .is_err()
    );
    let next =
        ImageSlotBootState { one_shot: Some(ImageSlotName::B), ..boot_state_in_base_system("1") };
    assert_eq!(
        select_writable_image_slot(&states(ImageSlotState::Good, ImageSlotState::Armed), &next),
        Ok(ImageSlotName::A)
    );
}

#[test]
fn try_confirm_and_abandon_check_the_slot_state() {
    let bad = ImageSlotState::Bad("a panic".to_owned());
    assert!(
        check_trial_boot_allowed(
            ImageSlotName::A,
            &ImageSlotState::Empty,
            &boot_state_in_base_system("1"),
            FailedImagePolicy::Allow
        )
        .is_err()
    );
    assert!(
        check_trial_boot_allowed(
            ImageSlotName::A,
            &ImageSlotState::Staged,
            &boot_state_in_base_system("1"),
            FailedImagePolicy::Refuse
        )
        .is_ok()
    );
    assert!(
        check_trial_boot_allowed(
            ImageSlotName::A,
            &bad,
            &boot_state_in_base_system("1"),
            FailedImagePolicy::Refuse
        )
        .unwrap_err()
        .to_string()
        .contains("a panic")
    );
    assert!(
        check_trial_boot_allowed(
            ImageSlotName::A,
            &bad,
            &boot_state_in_base_system("1"),
            FailedImagePolicy::Allow
        )
        .is_ok()
    );
    let inside =
        ImageSlotBootState { running: Some(ImageSlotName::A), ..boot_state_in_base_system("1") };
    assert!(
        check_trial_boot_allowed(
            ImageSlotName::A,
            &ImageSlotState::Good,
            &inside,
            FailedImagePolicy::Allow
        )
        .is_err()
    );
    let by_default =
        ImageSlotBootState { default: Some(ImageSlotName::A), ..boot_state_in_base_system("1") };
    let why = check_trial_boot_allowed(
        ImageSlotName::A,
        &ImageSlotState::Good,
        &by_default,
        FailedImagePolicy::Allow,
    )
    .unwrap_err()
    .to_string();
    assert!(why.contains("it is the default"), "{why}");
    assert!(
        check_trial_boot_allowed(
            ImageSlotName::A,
            &ImageSlotState::Good,
            &boot_state_in_base_system("1"),
            FailedImagePolicy::Refuse
        )
        .is_ok()
    );
    assert_eq!(confirmable_image_slot(&inside), Ok(ImageSlotName::A));
    assert!(confirmable_image_slot(&boot_state_in_base_system("1")).is_err());
    assert!(check_image_slots_removable(&inside).is_err());
    assert!(
        check_image_slots_removable(&ImageSlotBootState {
            default: Some(ImageSlotName::B),
            ..boot_state_in_base_system("1")
        })
        .is_err()
    );
    assert!(check_image_slots_removable(&boot_state_in_base_system("1")).is_ok());
}

#[test]
fn boot_entry_ids_map_back_to_their_slots() {
    for name in ImageSlotName::ALL {
        assert_eq!(ImageSlotName::from_boot_entry_id(&name.boot_entry_id()), Some(name));
    }
    assert_eq!(ImageSlotName::from_boot_entry_id("lockkeeper-slot-c"), None);
    assert_eq!(ImageSlotName::from_boot_entry_id("gnulinux-simple"), None);
}
