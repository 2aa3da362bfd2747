//! Tests the trial of a system image through the update cycle.

use lockkeeper_image_slots::FailedImagePolicy;

use super::*;
use crate::slots::fixture::{self, assert_refused};

/// Creates a test machine with an image in slot a, and a plan for that image.
fn sample_machine_with_image_plan() -> (fixture::SlotTestMachine, PlanId) {
    let lab = fixture::SlotTestMachine::new();
    let sha256 = lab.stage_fake_image(ImageSlotName::A, "a");
    let plan = Plan::from_image(SystemImage { version: "7".to_owned(), sha256, size: 1 });
    plans::store_plan(lab.layout(), &plan, "", None, None).unwrap();
    lab.slots().offer_to_update_cycle(None).unwrap();
    (lab, plan.id)
}

fn load_test_image_plan<'a>(lab: &'a fixture::SlotTestMachine, id: &'a PlanId) -> ImagePlan<'a> {
    ImagePlan::load(lab.layout(), id).unwrap().unwrap()
}

fn describe_apply_report(report: InstallReport) -> String {
    match report {
        InstallReport::Applied => "applied".to_owned(),
        InstallReport::Refused { reason } => format!("refused: {reason}"),
        InstallReport::Failed { reason, .. } => format!("failed: {reason}"),
    }
}

#[test]
fn trial_outcome_follows_from_the_running_system_and_the_initrd_log() {
    let (lab, id) = sample_machine_with_image_plan();
    let plan = load_test_image_plan(&lab, &id);
    plan.prepare_for_trial_boot().unwrap();
    assert!(plan.determine_trial_outcome().unwrap().is_none());
    plans::store_transaction_attempts(lab.layout(), &id, TransactionDirection::Apply, 1).unwrap();
    assert!(plans::image_plan_under_way(lab.layout()).unwrap().is_some());
    lab.slots().arm_image_for_trial_boot(&plan.image.sha256, Duration::ZERO).unwrap();
    lab.boot_into(Some(ImageSlotName::A));
    assert_eq!(describe_apply_report(plan.determine_trial_outcome().unwrap().unwrap()), "applied");
    assert!(plan.running_image_mismatches(ExpectedPlanState::Installed).unwrap().is_empty());
    lab.boot_into(None);
    let why = "failed: image 7 failed its trial boot: it booted";
    assert!(
        describe_apply_report(plan.determine_trial_outcome().unwrap().unwrap()).starts_with(why),
        "{:?}",
        plan.determine_trial_outcome()
    );
    assert_eq!(
        plan.running_image_mismatches(ExpectedPlanState::Installed).unwrap(),
        ["image 7 is not running"]
    );
    assert!(
        plan.running_image_mismatches(ExpectedPlanState::InstalledOrRolledBack).unwrap().is_empty()
    );
    assert_refused(plan.find_trial_boot_refusal().unwrap(), "tried already");
    assert!(plans::image_plan_under_way(lab.layout()).unwrap().is_none());
}

#[test]
fn rolled_back_image_needs_a_reboot_while_it_runs() {
    let (lab, id) = sample_machine_with_image_plan();
    let plan = load_test_image_plan(&lab, &id);
    lab.slots().arm_image_for_trial_boot(&plan.image.sha256, Duration::ZERO).unwrap();
    lab.boot_into(Some(ImageSlotName::A));
    assert_eq!(pending_rollback_reboot_evidence(lab.layout()), Evidence::No);
    plans::store_transaction_attempts(lab.layout(), &id, TransactionDirection::Rollback, 1)
        .unwrap();
    assert!(matches!(pending_rollback_reboot_evidence(lab.layout()), Evidence::Yes { .. }));
    assert!(
        plan.running_image_mismatches(ExpectedPlanState::InstalledOrRolledBack).unwrap()[0]
            .contains("has to reboot")
    );
    assert!(
        trial_blocking_reboot(lab.layout()).unwrap().is_none(),
        "the rollback reboot is allowed"
    );
    lab.slots().roll_back_image(&plan.image.sha256).unwrap();
    lab.boot_into(None);
    assert_eq!(pending_rollback_reboot_evidence(lab.layout()), Evidence::No);
    assert!(
        plan.running_image_mismatches(ExpectedPlanState::InstalledOrRolledBack).unwrap().is_empty()
    );
    plans::store_transaction_outcome(
        lab.layout(),
        &id,
        TransactionDirection::Rollback,
        &TransactionOutcome::Complete,
    )
    .unwrap();
    // A manual trial of the same image is not a pending rollback.
    lab.slots().arm_for_trial_boot(Some(ImageSlotName::A), FailedImagePolicy::Allow).unwrap();
    lab.boot_into(Some(ImageSlotName::A));
    assert_eq!(pending_rollback_reboot_evidence(lab.layout()), Evidence::No);
}

#[test]
fn image_trials_and_package_updates_block_each_other() {
    let (lab, id) = sample_machine_with_image_plan();
    let plan = load_test_image_plan(&lab, &id);
    assert!(plan.find_trial_boot_refusal().unwrap().is_none());
    assert!(trial_blocking_package_update(lab.layout()).unwrap().is_none());
    let other = PlanId::parse(&"ab".repeat(32)).unwrap();
    std::fs::create_dir_all(lab.layout().plan_dir(&other)).unwrap();
    plans::store_transaction_attempts(lab.layout(), &other, TransactionDirection::Apply, 1)
        .unwrap();
    assert_refused(plan.find_trial_boot_refusal().unwrap(), "a package update has started");
    plans::clear_transaction_outcome(lab.layout(), &other, TransactionDirection::Apply).unwrap();
    lab.slots().arm_image_for_trial_boot(&plan.image.sha256, Duration::ZERO).unwrap();
    assert_refused(trial_blocking_package_update(lab.layout()).unwrap(), "slot a is armed");
    assert_refused(trial_blocking_reboot(lab.layout()).unwrap(), "slot a is armed");
    lab.slots().cancel_trial(&plan.image.sha256).unwrap();
    assert!(trial_blocking_reboot(lab.layout()).unwrap().is_none());
    lab.slots().withdraw_offer().unwrap();
    assert_refused(plan.find_trial_boot_refusal().unwrap(), "no longer offered");
}

#[test]
fn command_names_round_trip() {
    for command in ImageTrialCommand::ALL {
        assert_eq!(ImageTrialCommand::parse(command.as_str()), Some(command));
    }
    assert_eq!(ImageTrialCommand::parse("stage"), None);
}
