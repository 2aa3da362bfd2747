//! Tests that staging is all or nothing, that old plans are cleaned up, and that a running
//! transaction never loses its staged files.

use std::{fs, os::unix::fs::MetadataExt, path::Path, time::Duration};

use lockkeeper_api::executor::InstallReport;
use lockkeeper_apt::{Apt, AptError, repository};
use lockkeeper_config::settings::NoRollbackPolicy;
use lockkeeper_core::packages::{memory::HeaviestStep, plan::PlanId};
use lockkeeper_executor::{
    cycle::confirm::delete_confirmed_plan_files,
    packages::{stage::stage_plan_packages, transaction::run_and_record_package_transaction},
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    PackageManager as _,
    plans::{self, TransactionDirection, TransactionOutcome},
};

use super::{
    apply,
    archive::{Archive, Package},
    check_and_stage, check_for_plan, file_names, refusal_reason,
    system::System,
    system_with_updates,
};

#[tokio::test]
async fn an_archive_that_lost_a_file_fails_staging_and_leaves_nothing() {
    let (archive, system) = system_with_updates();
    let plan = check_for_plan(&system).await;
    archive.delete_package("beta");
    let error =
        stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap_err();
    assert_eq!(error.kind(), "apt");
    assert!(error.to_string().contains("beta_1-1.1_amd64.deb"), "{error}");
    assert_eq!(file_names(&system.layout.plan_dir(&plan.id)), ["chosen.json", "plan.json"]);
    assert_eq!(
        refusal_reason(apply(&system, &plan.id).await),
        format!("plan {} is not staged", plan.id.short())
    );
}

#[tokio::test]
async fn a_file_that_cannot_be_downloaded_holds_up_only_its_own_update() {
    let (archive, system) = system_with_updates();
    let whole = check_for_plan(&system).await;
    let (file, aside) = (archive.path().join("alpha_1.1_all.deb"), system.root().join("aside"));
    fs::rename(&file, &aside).unwrap();
    stage_plan_packages(&system.layout, &whole.id, NoRollbackPolicy::Allow).await.unwrap_err();
    let rest = check_and_stage(&system).await;
    let names = Vec::from_iter(rest.packages.iter().map(|package| &package.name));
    assert_eq!(names, ["beta", "delta", "gamma"]);
    fs::rename(&aside, &file).unwrap();
    assert_eq!(check_and_stage(&system).await.id, whole.id);
}

#[tokio::test]
async fn an_archive_that_swapped_a_file_fails_staging_and_leaves_nothing() {
    let (archive, system) = system_with_updates();
    let plan = check_for_plan(&system).await;
    // Change the file's content but not its size.
    let deb = archive.path().join("alpha_1.1_all.deb");
    let bytes = fs::read(&deb).unwrap();
    fs::write(&deb, bytes.iter().map(|byte| byte ^ 1).collect::<Vec<_>>()).unwrap();
    let error =
        stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap_err();
    assert!(error.to_string().contains("Hash Sum mismatch"), "{error}");
    assert_eq!(file_names(&system.layout.plan_dir(&plan.id)), ["chosen.json", "plan.json"]);
}

#[tokio::test]
async fn a_plan_that_is_unknown_or_edited_is_not_staged() {
    let (_archive, system) = system_with_updates();
    let unknown = PlanId::parse(&"0".repeat(64)).unwrap();
    let error =
        stage_plan_packages(&system.layout, &unknown, NoRollbackPolicy::Allow).await.unwrap_err();
    assert!(matches!(error, AptError::NoPlan(_)), "{error:?}");

    let plan = check_for_plan(&system).await;
    let path = system.layout.plan_dir(&plan.id).join("plan.json");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.replace("\"1.1\"", "\"9.9\"")).unwrap();
    let error =
        stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap_err();
    assert!(matches!(error, AptError::Damaged { .. }), "{error:?}");
}

fn stored_plan_ids(layout: &SystemPathLayout) -> Vec<String> {
    let mut ids: Vec<String> =
        plans::list_package_plans(layout).unwrap().into_iter().map(String::from).collect();
    ids.sort();
    ids
}

#[tokio::test]
async fn staging_removes_older_plans_but_not_one_that_is_being_applied() {
    let (archive, system) = system_with_updates();
    let layout = &system.layout;
    let first = check_and_stage(&system).await;
    archive.publish(&[Package::new("alpha", "1.2")]);
    let second = check_and_stage(&system).await;
    assert_eq!(stored_plan_ids(layout), [second.id.as_str()]);

    plans::store_transaction_attempts(layout, &second.id, TransactionDirection::Apply, 1).unwrap();
    archive.publish(&[Package::new("alpha", "1.3")]);
    let third = check_and_stage(&system).await;
    let mut both = [second.id.to_string(), third.id.to_string()];
    both.sort();
    assert_eq!(stored_plan_ids(layout), both);
    assert_ne!(first.id, second.id);

    // Once its transaction has finished and is confirmed, the next staging removes the second plan.
    assert_eq!(
        run_and_record_package_transaction(
            layout,
            &second.id,
            TransactionDirection::Apply,
            Duration::ZERO
        )
        .await
        .unwrap(),
        TransactionOutcome::Complete
    );
    delete_confirmed_plan_files(layout, &second.id).unwrap();
    let fourth = check_and_stage(&system).await;
    assert_eq!(stored_plan_ids(layout), [fourth.id.as_str()]);
}

#[tokio::test]
async fn staging_is_idempotent_and_leaves_a_plan_in_progress_alone() {
    let (_archive, system) = system_with_updates();
    let layout = &system.layout;
    let plan = check_and_stage(&system).await;
    let deb = repository::deb_path(&layout.plan_dir(&plan.id), &plan.packages[0]);
    let inode = |path: &Path| fs::metadata(path).unwrap().ino();
    let before = inode(&deb);
    stage_plan_packages(layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    assert_eq!(inode(&deb), before, "an intact staged package was downloaded again");

    plans::store_transaction_attempts(layout, &plan.id, TransactionDirection::Apply, 1).unwrap();
    stage_plan_packages(layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    assert_eq!(
        plans::load_transaction_attempts(layout, &plan.id, TransactionDirection::Apply).unwrap(),
        1,
        "staging reset the attempt count"
    );
    fs::remove_file(&deb).unwrap();
    let error = stage_plan_packages(layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap_err();
    assert!(matches!(error, AptError::Busy(_)), "{error:?}");
    assert!(matches!(delete_confirmed_plan_files(layout, &plan.id), Err(AptError::Busy(_))));
}

#[tokio::test]
async fn confirming_a_plan_leaves_only_its_log_and_metadata() {
    let (_archive, system) = system_with_updates();
    let layout = &system.layout;
    let plan = check_and_stage(&system).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    for _ in 0..2 {
        delete_confirmed_plan_files(layout, &plan.id).unwrap();
        let record = ["apply.log", "attempts.json", "chosen.json", "plan.json", "result.json"];
        assert_eq!(file_names(&layout.plan_dir(&plan.id)), record);
    }
    assert_eq!(
        run_and_record_package_transaction(
            layout,
            &plan.id,
            TransactionDirection::Apply,
            Duration::ZERO
        )
        .await
        .unwrap(),
        TransactionOutcome::Complete
    );
    delete_confirmed_plan_files(layout, &PlanId::parse(&"1".repeat(64)).unwrap()).unwrap();
}

#[tokio::test]
async fn the_memory_for_an_installation_follows_from_what_its_scripts_build_on_this_machine() {
    use HeaviestStep::{Initramfs, KernelModules, Locales, Unpacking};
    for (name, call, file, expected) in [
        ("udev", "update-initramfs", "boot/initrd.img-1", Initramfs),
        ("locales", "locale-gen", "usr/lib/locale/locale-archive", Locales),
        ("zfs-dkms", "dkms", "usr/sbin/dkms", KernelModules),
    ] {
        let package =
            |version| Package::new(name, version).script("postinst", &format!("# {call}"));
        let archive = Archive::with(&[package("1")]);
        let system = System::with(&archive, &[name]);
        archive.publish(&[package("2")]);
        let (plan, apt) = (check_and_stage(&system).await, Apt::new(&system.layout));
        assert_eq!(apt.installation_needs(&plan).await.unwrap().heaviest_step, Unpacking, "{name}");
        system.write(file, "x");
        assert_eq!(apt.installation_needs(&plan).await.unwrap().heaviest_step, expected, "{name}");
    }
}
