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

fn state_of_slot_a(on_disk: &ImageSlotOnDisk, boot_state: &ImageSlotBootState) -> ImageSlotState {
    derive_image_slot_state(ImageSlotName::A, on_disk, boot_state)
}

#[test]
fn a_slot_goes_from_staged_to_good_or_bad() {
    let base = boot_state_in_base_system("1");
    let armed = ImageSlotBootState { one_shot: Some(ImageSlotName::A), ..base.clone() };
    let in_slot =
        ImageSlotBootState { running: Some(ImageSlotName::A), ..boot_state_in_base_system("2") };
    let (unbooted, booted) =
        (sample_trial_booted_slot(&[]), sample_trial_booted_slot(&["begun", "entered"]));
    assert_eq!(state_of_slot_a(&ImageSlotOnDisk::default(), &base), ImageSlotState::Empty);
    assert_eq!(state_of_slot_a(&sample_staged_slot(), &base), ImageSlotState::Staged);
    assert_eq!(state_of_slot_a(&unbooted, &armed), ImageSlotState::Armed);
    let later = ImageSlotBootState { boot_id: sample_boot_id("2"), ..armed.clone() };
    assert_eq!(
        state_of_slot_a(&unbooted, &later),
        ImageSlotState::Armed,
        "still armed after a power cut"
    );
    let kept = state_of_slot_a(&booted, &later);
    assert!(matches!(kept, ImageSlotState::Bad(_)), "GRUB could not clear its one-shot entry");
    assert_eq!(state_of_slot_a(&booted, &in_slot), ImageSlotState::Trying);
    let good = ImageSlotOnDisk { confirmed: true, ..booted };
    for here in [&in_slot, &boot_state_in_base_system("3"), &armed] {
        assert_eq!(state_of_slot_a(&good, here), ImageSlotState::Good);
    }
    assert_eq!(state_of_slot_a(&good, &base).tries_left(), 0);
}

#[test]
fn interrupted_arming_does_not_use_up_the_trial() {
    assert_eq!(
        state_of_slot_a(&sample_trial_booted_slot(&[]), &boot_state_in_base_system("1")),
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
        let ImageSlotState::Bad(why) =
            state_of_slot_a(&sample_trial_booted_slot(trail), &boot_state_in_base_system("2"))
        else {
            panic!("{trail:?}");
        };
        assert!(why.contains(part), "{why}");
    }
}

#[test]
fn slot_reported_damaged_by_the_boot_loader_is_bad() {
    let here =
        ImageSlotBootState { damaged: Some(ImageSlotName::A), ..boot_state_in_base_system("2") };
    let why = |found: &ImageSlotOnDisk| match state_of_slot_a(found, &here) {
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
    let forgotten = state_of_slot_a(&refused, &boot_state_in_base_system("2"));
    assert!(
        matches!(forgotten, ImageSlotState::Bad(_)),
        "stays bad after the default entry has changed"
    );
    assert_eq!(
        state_of_slot_a(&sample_staged_slot(), &here),
        ImageSlotState::Staged,
        "the damage report was for an earlier image"
    );
    let inside = ImageSlotBootState { running: Some(ImageSlotName::A), ..here };
    assert_eq!(state_of_slot_a(&good(&["begun", "entered"]), &inside), ImageSlotState::Good);
}

#[test]
fn running_default_or_armed_slot_is_never_overwritten() {
    let base = boot_state_in_base_system("1");
    let by_default = ImageSlotBootState { default: Some(ImageSlotName::A), ..base.clone() };
    let both = ImageSlotBootState { running: Some(ImageSlotName::B), ..by_default.clone() };
    let next = ImageSlotBootState { one_shot: Some(ImageSlotName::B), ..base.clone() };
    let status = |name, state| ImageSlotStatus { name, state, tries_left: 0, record: None };
    for (in_a, in_b, boot_state, expected) in [
        (ImageSlotState::Empty, ImageSlotState::Empty, &base, Some(ImageSlotName::A)),
        (ImageSlotState::Good, ImageSlotState::Bad(String::new()), &base, Some(ImageSlotName::B)),
        (ImageSlotState::Staged, ImageSlotState::Good, &base, Some(ImageSlotName::A)),
        (ImageSlotState::Empty, ImageSlotState::Good, &by_default, Some(ImageSlotName::B)),
        (ImageSlotState::Good, ImageSlotState::Trying, &both, None),
        (ImageSlotState::Good, ImageSlotState::Armed, &next, Some(ImageSlotName::A)),
    ] {
        let slots = [status(ImageSlotName::A, in_a), status(ImageSlotName::B, in_b)];
        assert_eq!(select_writable_image_slot(&slots, boot_state).ok(), expected, "{slots:?}");
    }
}

#[test]
fn try_confirm_and_abandon_check_the_slot_state() {
    let bad = ImageSlotState::Bad("a panic".to_owned());
    let base = boot_state_in_base_system("1");
    let inside = ImageSlotBootState { running: Some(ImageSlotName::A), ..base.clone() };
    let by_default = ImageSlotBootState { default: Some(ImageSlotName::A), ..base.clone() };
    for (state, boot_state, retry, refusal) in [
        (ImageSlotState::Empty, &base, FailedImagePolicy::Allow, Some("is empty")),
        (ImageSlotState::Staged, &base, FailedImagePolicy::Refuse, None),
        (bad.clone(), &base, FailedImagePolicy::Refuse, Some("a panic")),
        (bad, &base, FailedImagePolicy::Allow, None),
        (ImageSlotState::Good, &inside, FailedImagePolicy::Allow, Some("already running")),
        (ImageSlotState::Good, &by_default, FailedImagePolicy::Allow, Some("it is the default")),
        (ImageSlotState::Good, &base, FailedImagePolicy::Refuse, None),
    ] {
        let result = check_trial_boot_allowed(ImageSlotName::A, &state, boot_state, retry);
        match refusal {
            None => assert_eq!(result, Ok(()), "{state:?}"),
            Some(part) => assert!(result.unwrap_err().to_string().contains(part), "{part}"),
        }
    }
    assert_eq!(confirmable_image_slot(&inside), Ok(ImageSlotName::A));
    assert!(confirmable_image_slot(&base).is_err());
    assert!(check_image_slots_removable(&inside).is_err());
    assert!(check_image_slots_removable(&base).is_ok());
    let other_default = ImageSlotBootState { default: Some(ImageSlotName::B), ..base };
    assert!(check_image_slots_removable(&other_default).is_err());
}

#[test]
fn boot_entry_ids_map_back_to_their_slots() {
    for name in ImageSlotName::ALL {
        assert_eq!(ImageSlotName::from_boot_entry_id(&name.boot_entry_id()), Some(name));
    }
    assert_eq!(ImageSlotName::from_boot_entry_id("lockkeeper-slot-c"), None);
    assert_eq!(ImageSlotName::from_boot_entry_id("gnulinux-simple"), None);
}
