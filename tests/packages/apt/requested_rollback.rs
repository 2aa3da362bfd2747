//! Tests `rebootctl rollback` of the last confirmed update: how long its saved packages are kept,
//! and when it is refused.

use std::{fs, process::Command, time::Duration};

use lockkeeper_api::{
    executor::{ApplyReport, UndoReport},
    rollback::RollbackPreview,
};
use lockkeeper_config::settings::WithoutWayBack;
use lockkeeper_core::packages::{choice::Code, plan::Plan};
use lockkeeper_executor::{
    cycle::confirm::confirm_and_keep,
    packages::{rollback, stage::stage},
};
use lockkeeper_host::clock;
use lockkeeper_packages::{
    apt::{plans, repository},
    faulty,
};
use sha2::{Digest, Sha256};

use super::{
    apply,
    archive::{Archive, Package, open_dir, run},
    changes, check, files, staged,
    system::System,
    undo, updated,
};

pub const KEEP: Duration = Duration::from_secs(3600);

/// Stages, installs and confirms the available updates.
async fn update(system: &System) -> Plan {
    let plan = staged(system).await;
    assert_eq!(apply(system, &plan.id).await, ApplyReport::Applied);
    confirm_and_keep(&system.layout, &plan.id, KEEP).unwrap();
    plan
}

async fn preview(system: &System) -> RollbackPreview {
    rollback::preview(&system.layout, KEEP, clock::wall()).await.unwrap()
}

async fn assert_refused(system: &System, words: &str) {
    let why = preview(system).await.refused.unwrap_or_default();
    assert!(why.contains(words), "expected {words:?}, got {why:?}");
}

#[tokio::test]
async fn a_confirmed_update_is_rolled_back_and_its_versions_stay_out_until_they_are_allowed() {
    let (archive, system) = updated();
    let (layout, before) = (&system.layout, system.versions());
    let plan = update(&system).await;
    assert!(!plans::is_needed(layout, &plan.id) && !layout.plan(&plan.id).join("debs").exists());
    archive.publish(&[Package::new("gamma", "1.2")]);
    staged(&system).await;

    let (status, shown) = (system.read("var/lib/dpkg/status"), preview(&system).await);
    assert_eq!(system.read("var/lib/dpkg/status"), status);
    assert_eq!((&shown.refused, shown.plan.as_ref()), (&None, Some(&plan.id)));
    let versions: Vec<_> =
        shown.packages.iter().map(|p| (&*p.name, p.from.as_deref(), p.to.as_deref())).collect();
    assert_eq!(versions[0], ("alpha", Some("1.1"), Some("1.0")));
    assert_eq!(versions[2], ("delta", Some("0.1"), None));
    confirm_and_keep(layout, &plan.id, KEEP).unwrap();
    assert_eq!(preview(&system).await, shown, "a repeated confirmation changes nothing");

    let denied = faulty::recall(layout).unwrap().with_rollback(&plan, clock::wall());
    faulty::remember(layout, &denied).unwrap();
    assert_eq!(undo(&system, &plan.id).await, UndoReport::Undone);
    assert_eq!(system.versions(), before);
    assert!(plans::is_needed(layout, &plan.id), "the health check still reads the plan");
    confirm_and_keep(layout, &plan.id, KEEP).unwrap();
    assert!(!layout.back(&plan.id).exists());
    assert_refused(&system, "no update is kept").await;

    let report = check(layout).await.unwrap();
    assert_eq!(changes(&report.plan.unwrap()), ["gamma 1.0 1.2"]);
    let kept: Vec<_> = report.kept_back.iter().map(|kept| (&*kept.name, &kept.why.code)).collect();
    assert_eq!(
        kept,
        [("alpha", &Code::RolledBack), ("beta", &Code::RolledBack), ("delta", &Code::Needs)]
    );
    faulty::remember(layout, &denied.without(&["alpha".to_owned(), "beta".to_owned()])).unwrap();
    assert_eq!(update(&system).await.packages.len(), 4);
}

#[tokio::test]
async fn a_rollback_is_refused_if_the_machine_or_the_saved_packages_have_changed() {
    let (archive, system) = updated();
    let layout = &system.layout;
    let plan = update(&system).await;
    archive.publish(&[
        Package::new("own", "1.0").field("Depends", "alpha (>= 1.1)"),
        Package::new("gamma", "1.2"),
    ]);
    system.apt(&["update"]);
    system.apt(&["install", "own"]);
    assert_refused(&system, "own").await;
    system.apt(&["remove", "own"]);
    assert_eq!(preview(&system).await.refused, None);

    fs::write(repository::deb_path(&layout.back(&plan.id), &plan.packages[0]), "damaged").unwrap();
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
    let first = update(&system).await;
    assert_refused(&system, "earlier version 0.1.0 could not finish").await;

    archive.publish(&[Package::new("lockkeeper", "0.2.1")]);
    let second = update(&system).await;
    assert!(!layout.back(&first.id).exists());
    rollback::expire(layout, KEEP, clock::wall()).unwrap();
    let shown = preview(&system).await;
    assert_eq!((shown.plan.as_ref(), shown.refused), (Some(&second.id), None));

    let until = shown.until.unwrap();
    let late = rollback::preview(layout, KEEP, until).await.unwrap();
    assert!(late.refused.unwrap().contains("older than packages.keep_rollback"));
    rollback::expire(layout, KEEP, until).unwrap();
    assert!(!layout.back(&second.id).exists() && !plans::is_needed(layout, &second.id));
}

#[tokio::test]
async fn the_files_that_a_rollback_replaced_outlive_their_plan() {
    let (archive, system) = updated();
    let layout = &system.layout;
    let plan = staged(&system).await;
    let replaced = layout.plan(&plan.id).join(plans::REPLACED);
    fs::create_dir_all(&replaced).unwrap();
    fs::write(replaced.join("alpha.conf"), "edited").unwrap();
    assert_eq!(apply(&system, &plan.id).await, ApplyReport::Applied);
    confirm_and_keep(layout, &plan.id, Duration::ZERO).unwrap();
    assert!(!layout.back(&plan.id).exists(), "a retention of 0 keeps no rollback");

    archive.publish(&[Package::new("gamma", "1.2")]);
    let next = staged(&system).await;
    stage(layout, &next.id, WithoutWayBack::Allow).await.unwrap();
    assert_eq!(files(&layout.plan(&plan.id)), [plans::REPLACED]);
    assert_eq!(files(&replaced), ["alpha.conf"]);
    assert!(!plans::is_needed(layout, &plan.id) && !plans::exists(layout, &plan.id));
}

/// Unmounts its directory when dropped.
struct Mount(tempfile::TempDir);

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.0.path()).status();
    }
}

#[tokio::test]
async fn the_kept_rollback_is_deleted_when_the_next_update_needs_its_space() {
    let (archive, mut system) = updated();
    let disk = Mount(open_dir());
    run(Command::new("mount")
        .args(["-t", "tmpfs", "-o", "size=4m,mode=755", "tmpfs"])
        .arg(disk.0.path()));
    system.layout = system.state_at(disk.0.path());
    let layout = &system.layout;
    let first = update(&system).await;
    fs::write(layout.back(&first.id).join("ballast"), vec![1; 3 << 20]).unwrap();

    // Use digests as incompressible file content.
    let noise: Vec<u8> = (0..40_000_u32).flat_map(|n| Sha256::digest(n.to_le_bytes())).collect();
    archive.publish(&[Package::new("gamma", "1.2").file("usr/share/gamma/noise", &noise)]);
    let second = staged(&system).await;
    assert_eq!(changes(&second), ["gamma 1.1 1.2"]);
    assert_eq!(plans::way_back(layout, &second.id).unwrap().unwrap().missing(), [""; 0]);
    assert_refused(&system, "no update is kept").await;
}
