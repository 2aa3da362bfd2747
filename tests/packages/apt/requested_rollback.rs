//! Tests `rebootctl rollback` of the last confirmed update: how long its saved packages are kept,
//! and when it is refused.

use std::{fs, process::Command, time::Duration};

use lockkeeper_api::{
    executor::{InstallReport, RollbackReport},
    rollback::RollbackPreview,
};
use lockkeeper_apt::repository;
use lockkeeper_config::settings::NoRollbackPolicy;
use lockkeeper_core::packages::{kept_back::KeepBackCode, plan::Plan};
use lockkeeper_executor::{
    cycle::confirm::confirm_plan_and_keep_rollback,
    packages::{rollback, stage::stage_plan_packages},
};
use lockkeeper_host::clock;
use lockkeeper_packages::{faulty, plans};
use sha2::{Digest, Sha256};

use super::{
    apply,
    archive::{Archive, Package, readable_temp_dir, run},
    check, check_and_stage, file_names, roll_back,
    system::System,
    system_with_updates, version_changes,
};

pub const ROLLBACK_RETENTION: Duration = Duration::from_secs(3600);

/// Stages, installs and confirms the available updates.
pub async fn install_and_confirm(system: &System) -> Plan {
    let plan = check_and_stage(system).await;
    assert_eq!(apply(system, &plan.id).await, InstallReport::Applied);
    confirm_plan_and_keep_rollback(&system.layout, &plan.id, ROLLBACK_RETENTION).unwrap();
    plan
}

async fn preview_rollback(system: &System) -> RollbackPreview {
    rollback::preview_kept_rollback(&system.layout, ROLLBACK_RETENTION, clock::wall_clock_now())
        .await
        .unwrap()
}

async fn assert_refused(system: &System, expected: &str) {
    let why = preview_rollback(system).await.refused.unwrap_or_default();
    assert!(why.contains(expected), "expected {expected:?}, got {why:?}");
}

#[tokio::test]
async fn a_confirmed_update_is_rolled_back_and_its_versions_are_denied_until_allowed() {
    let (archive, system) = system_with_updates();
    let (layout, before) = (&system.layout, system.versions());
    let plan = install_and_confirm(&system).await;
    assert!(
        !plans::is_plan_in_use(layout, &plan.id)
            && !layout.plan_dir(&plan.id).join("debs").exists()
    );
    archive.publish(&[Package::new("gamma", "1.2")]);
    check_and_stage(&system).await;

    let (status, shown) = (system.read("var/lib/dpkg/status"), preview_rollback(&system).await);
    assert_eq!(system.read("var/lib/dpkg/status"), status);
    assert_eq!((&shown.refused, shown.plan.as_ref()), (&None, Some(&plan.id)));
    let versions: Vec<_> =
        shown.packages.iter().map(|p| (&*p.name, p.from.as_deref(), p.to.as_deref())).collect();
    assert_eq!(versions[0], ("alpha", Some("1.1"), Some("1.0")));
    assert_eq!(versions[2], ("delta", Some("0.1"), None));
    confirm_plan_and_keep_rollback(layout, &plan.id, ROLLBACK_RETENTION).unwrap();
    assert_eq!(preview_rollback(&system).await, shown, "a repeated confirmation changes nothing");

    let denied = faulty::load_faulty_versions(layout)
        .unwrap()
        .with_rollback(&(&plan).into(), clock::wall_clock_now());
    faulty::store_faulty_versions(layout, &denied).unwrap();
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(system.versions(), before);
    assert!(plans::is_plan_in_use(layout, &plan.id), "the health check still reads the plan");
    confirm_plan_and_keep_rollback(layout, &plan.id, ROLLBACK_RETENTION).unwrap();
    assert!(!layout.rollback_dir(&plan.id).exists());
    assert_refused(&system, "no update is kept").await;

    let report = check(layout).await.unwrap();
    assert_eq!(version_changes(&report.plan.unwrap()), ["gamma 1.0 1.2"]);
    let kept: Vec<_> = report.kept_back.iter().map(|kept| (&*kept.name, &kept.why.code)).collect();
    assert_eq!(
        kept,
        [
            ("alpha", &KeepBackCode::RolledBack),
            ("beta", &KeepBackCode::RolledBack),
            ("delta", &KeepBackCode::Needs)
        ]
    );
    faulty::store_faulty_versions(
        layout,
        &denied.without_packages(&["alpha".to_owned(), "beta".to_owned()]),
    )
    .unwrap();
    assert_eq!(install_and_confirm(&system).await.packages.len(), 4);
}

#[tokio::test]
async fn a_rollback_is_refused_if_the_machine_or_the_saved_packages_have_changed() {
    let (archive, system) = system_with_updates();
    let layout = &system.layout;
    let plan = install_and_confirm(&system).await;
    archive.publish(&[
        Package::new("own", "1.0").field("Depends", "alpha (>= 1.1)"),
        Package::new("gamma", "1.2"),
    ]);
    system.apt(&["update"]);
    system.apt(&["install", "own"]);
    assert_refused(&system, "own").await;
    system.apt(&["remove", "own"]);
    assert_eq!(preview_rollback(&system).await.refused, None);

    fs::write(repository::deb_path(&layout.rollback_dir(&plan.id), &plan.packages[0]), "damaged")
        .unwrap();
    assert_refused(&system, "the saved packages are unusable").await;
    system.apt(&["install", "gamma"]);
    assert_refused(&system, "gamma is at 1.2, not 1.1").await;
}

#[tokio::test]
async fn only_the_last_update_is_kept_and_only_until_it_expires() {
    let archive = Archive::with(&[Package::new("lockkeeper", "0.1.0")]);
    let system = System::with(&archive, &["lockkeeper"]);
    let layout = &system.layout;
    archive.publish(&[Package::new("lockkeeper", "0.2.0")]);
    let first = install_and_confirm(&system).await;
    assert_refused(&system, "earlier version 0.1.0 could not finish").await;

    archive.publish(&[Package::new("lockkeeper", "0.2.1")]);
    let second = install_and_confirm(&system).await;
    assert!(!layout.rollback_dir(&first.id).exists());
    rollback::delete_expired_rollback(layout, ROLLBACK_RETENTION, clock::wall_clock_now()).unwrap();
    let shown = preview_rollback(&system).await;
    assert_eq!((shown.plan.as_ref(), shown.refused), (Some(&second.id), None));

    let until = shown.until.unwrap();
    let late = rollback::preview_kept_rollback(layout, ROLLBACK_RETENTION, until).await.unwrap();
    assert!(late.refused.unwrap().contains("older than packages.keep_rollback"));
    rollback::delete_expired_rollback(layout, ROLLBACK_RETENTION, until).unwrap();
    assert!(
        !layout.rollback_dir(&second.id).exists() && !plans::is_plan_in_use(layout, &second.id)
    );
}

#[tokio::test]
async fn the_files_that_a_rollback_replaced_outlive_their_plan() {
    let (archive, system) = system_with_updates();
    let layout = &system.layout;
    let plan = check_and_stage(&system).await;
    let replaced = layout.plan_dir(&plan.id).join(plans::REPLACED_ETC_FILES_DIR);
    fs::create_dir_all(&replaced).unwrap();
    fs::write(replaced.join("alpha.conf"), "edited").unwrap();
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    confirm_plan_and_keep_rollback(layout, &plan.id, Duration::ZERO).unwrap();
    assert!(!layout.rollback_dir(&plan.id).exists(), "a retention of 0 keeps no rollback");

    archive.publish(&[Package::new("gamma", "1.2")]);
    let next = check_and_stage(&system).await;
    stage_plan_packages(layout, &next.id, NoRollbackPolicy::Allow).await.unwrap();
    assert_eq!(file_names(&layout.plan_dir(&plan.id)), [plans::REPLACED_ETC_FILES_DIR]);
    assert_eq!(file_names(&replaced), ["alpha.conf"]);
    assert!(!plans::is_plan_in_use(layout, &plan.id) && !plans::is_plan_stored(layout, &plan.id));
}

/// Unmounts its directory when dropped.
struct MountGuard(tempfile::TempDir);

impl Drop for MountGuard {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.0.path()).status();
    }
}

#[tokio::test]
async fn the_kept_rollback_is_deleted_when_the_next_update_needs_its_space() {
    let (archive, mut system) = system_with_updates();
    let disk = MountGuard(readable_temp_dir());
    run(Command::new("mount")
        .args(["-t", "tmpfs", "-o", "size=4m,mode=755", "tmpfs"])
        .arg(disk.0.path()));
    system.layout = system.layout_with_state_dir(disk.0.path());
    let layout = &system.layout;
    let first = install_and_confirm(&system).await;
    fs::write(layout.rollback_dir(&first.id).join("ballast"), vec![1; 3 << 20]).unwrap();

    // Use digests as incompressible file content.
    let noise: Vec<u8> = (0..40_000_u32).flat_map(|n| Sha256::digest(n.to_le_bytes())).collect();
    archive.publish(&[Package::new("gamma", "1.2").file("usr/share/gamma/noise", &noise)]);
    let second = check_and_stage(&system).await;
    assert_eq!(version_changes(&second), ["gamma 1.1 1.2"]);
    assert_eq!(
        plans::load_rollback_plan(layout, &second.id).unwrap().unwrap().unsaved_packages(),
        [""; 0]
    );
    assert_refused(&system, "no update is kept").await;
}
