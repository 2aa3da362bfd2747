//! Tests that a rollback restores exactly the previous packages, from every state that a plan can
//! leave behind.

use std::{
    fs,
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    process::Command,
};

use lockkeeper_api::executor::{ApplyReport, UndoReport};
use lockkeeper_config::settings::WithoutWayBack;
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_executor::packages::stage::stage;
use lockkeeper_host::layout::Layout;
use lockkeeper_packages::{apt::plans, way_back::How};

use super::{
    apply,
    archive::{Archive, Package, run},
    failed, files, plan, staged,
    system::System,
    undo, updated,
};

/// Returns the rollback method of each package in a plan, such as `alpha repacked` or `delta
/// remove`.
fn ways(layout: &Layout, id: &PlanId) -> Vec<String> {
    let back = plans::way_back(layout, id).unwrap().unwrap();
    let word = |how: &How| match how {
        How::Remove { .. } => "remove",
        How::Archive { .. } => "archive",
        How::Repacked { .. } => "repacked",
        How::Missing { .. } => "missing",
    };
    back.packages.iter().map(|p| format!("{} {}", p.name, word(&p.how))).collect()
}

/// Returns the status and version of each package, and the names of the automatically installed
/// packages.
fn known(system: &System) -> (Vec<(String, String)>, Vec<String>) {
    (system.versions().into_iter().collect(), system.mark(&["showauto"]))
}

#[tokio::test]
async fn an_applied_plan_is_undone_to_the_exact_set_from_before_without_archive() {
    let (archive, system) = updated();
    system.mark(&["auto", "alpha"]);
    let before = known(&system);
    let plan = staged(&system).await;
    assert_eq!(
        ways(&system.layout, &plan.id),
        ["alpha repacked", "beta repacked", "delta remove", "gamma repacked"]
    );
    for name in ["alpha", "beta", "gamma"] {
        archive.withdraw(name);
    }
    fs::remove_dir_all(system.layout.lists()).unwrap();
    assert_eq!(apply(&system, &plan.id).await, ApplyReport::Applied);
    assert_ne!(known(&system), before);
    assert_eq!(undo(&system, &plan.id).await, UndoReport::Undone);
    assert_eq!(known(&system), before);
    assert_eq!(system.read("usr/share/beta/version"), "1:1.0");
    // Repeating a finished rollback returns the stored result.
    assert_eq!(undo(&system, &plan.id).await, UndoReport::Undone);
}

#[tokio::test]
async fn every_maintainer_script_that_fails_is_survived() {
    for (script, body) in [
        ("preinst", "exit 1"),
        ("postinst", "exit 1"),
        // prerm and postrm fail when the package is next replaced, by any version.
        ("prerm", "exit 1"),
        ("postrm", "exit 1"),
    ] {
        let archive = Archive::with(&[Package::new("bad", "1.0"), Package::new("good", "1.0")]);
        let system = System::with(&archive, &["bad", "good"]);
        let before = known(&system);
        let bad = Package::new("bad", "1.1").script(script, body);
        // A failing prerm or postrm shows only in the rollback, so a failing postinst is added to
        // fail the update.
        let also = if script.ends_with("inst") { "true" } else { "exit 1" };
        let bad = if script == "postinst" { bad } else { bad.script("postinst", also) };
        archive.publish(&[bad, Package::new("good", "1.1").field("Depends", "bad (>= 1.1)")]);
        let plan = staged(&system).await;
        failed(apply(&system, &plan.id).await);
        assert_eq!(undo(&system, &plan.id).await, UndoReport::Undone, "{script}");
        assert_eq!(known(&system), before, "{script}");
    }
}

#[tokio::test]
async fn a_plan_that_was_never_applied_is_undone_by_doing_nothing() {
    let (_archive, system) = updated();
    let before = known(&system);
    let plan = staged(&system).await;
    assert_eq!(undo(&system, &plan.id).await, UndoReport::Undone);
    assert_eq!(known(&system), before);
}

#[tokio::test]
async fn a_hold_that_came_later_does_not_keep_the_node_on_what_does_not_work() {
    let (_archive, system) = updated();
    let plan = staged(&system).await;
    assert_eq!(apply(&system, &plan.id).await, ApplyReport::Applied);
    system.mark(&["hold", "alpha"]);
    assert_eq!(undo(&system, &plan.id).await, UndoReport::Undone);
    assert_eq!(system.version("alpha"), "hi 1.0", "the hold stays");
}

#[tokio::test]
async fn a_damaged_way_back_is_refused_with_nothing_changed_and_secured_anew_by_staging() {
    let (_archive, system) = updated();
    let plan = staged(&system).await;
    let deb = system.layout.back(&plan.id).join("debs/alpha_all.deb");
    let mut bytes = fs::read(&deb).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&deb, bytes).unwrap();
    let before = known(&system);
    let report = undo(&system, &plan.id).await;
    let UndoReport::Impossible { reason } = report else { panic!("{report:?}") };
    assert!(reason.contains("alpha_all.deb does not have the digest of 1.0"), "{reason}");
    assert_eq!(known(&system), before);

    stage(&system.layout, &plan.id, WithoutWayBack::Allow).await.unwrap();
    assert_eq!(apply(&system, &plan.id).await, ApplyReport::Applied);
    assert_eq!(undo(&system, &plan.id).await, UndoReport::Undone);
    assert_eq!(known(&system), before);
}

/// Returns a system on which alpha cannot be repacked for a rollback, because dpkg has lost its
/// file list.
pub fn without_way_back() -> (Archive, System) {
    let archive = Archive::with(&[Package::new("alpha", "1.0"), Package::new("beta", "1.0")]);
    let system = System::with(&archive, &["alpha", "beta"]);
    fs::remove_file(system.root().join("var/lib/dpkg/info/alpha.list")).unwrap();
    let alpha = Package::new("alpha", "1.1").field("Depends", "beta (>= 1.1)");
    archive.publish(&[alpha, Package::new("beta", "1.1")]);
    (archive, system)
}

#[tokio::test]
async fn a_rollback_is_refused_if_every_package_must_stay_with_an_unsaved_one() {
    let (_archive, system) = without_way_back();
    let plan = plan(&system).await;
    stage(&system.layout, &plan.id, WithoutWayBack::Allow).await.unwrap();
    assert_eq!(ways(&system.layout, &plan.id), ["alpha missing", "beta repacked"]);
    assert_eq!(apply(&system, &plan.id).await, ApplyReport::Applied);
    let before = known(&system);
    let report = undo(&system, &plan.id).await;
    let UndoReport::Impossible { reason } = report else { panic!("{report:?}") };
    assert!(reason.contains("alpha 1.0: "), "{reason}");
    assert_eq!(known(&system), before);
}

#[tokio::test]
async fn a_plan_without_a_way_back_is_not_staged_where_such_plans_are_not_wanted() {
    let (archive, system) = without_way_back();
    let plan = plan(&system).await;
    let error = stage(&system.layout, &plan.id, WithoutWayBack::Refuse).await.unwrap_err();
    assert_eq!(error.kind(), "no-way-back");
    let text = error.to_string();
    assert!(text.starts_with("cannot roll back alpha 1.0: "), "{text}");
    assert!(!text.contains("beta"), "{text}");
    assert_eq!(files(&system.layout.plan(&plan.id)), ["chosen.json", "plan.json"]);

    // A plan that was staged under `Allow` is unstaged once the policy is `Refuse`.
    stage(&system.layout, &plan.id, WithoutWayBack::Allow).await.unwrap();
    let error = stage(&system.layout, &plan.id, WithoutWayBack::Refuse).await.unwrap_err();
    assert_eq!(error.kind(), "no-way-back");
    assert!(!plans::is_staged(&system.layout, &plan.id));

    run(system.dpkg().arg("--install").arg(archive.path().join("alpha_1.0_all.deb")));
    let again = super::plan(&system).await;
    stage(&system.layout, &again.id, WithoutWayBack::Refuse).await.unwrap();
    assert_eq!(ways(&system.layout, &again.id), ["alpha repacked", "beta repacked"]);
}

#[tokio::test]
async fn a_package_that_changes_its_architecture_goes_back_to_the_one_it_had() {
    let archive = Archive::with(&[Package::new("alpha", "1.0"), Package::new("beta", "1.0")]);
    let system = System::with(&archive, &["alpha", "beta"]);
    let changed = |name: &str| Package::new(name, "1.1").arch("amd64");
    archive.publish(&[changed("alpha"), changed("beta")]);
    let before = known(&system);
    let plan = staged(&system).await;
    assert_eq!(ways(&system.layout, &plan.id), ["alpha repacked", "beta repacked"]);
    assert_eq!(apply(&system, &plan.id).await, ApplyReport::Applied);
    assert_eq!(undo(&system, &plan.id).await, UndoReport::Undone);
    assert_eq!(known(&system), before);
    let arch = run(system.dpkg().args(["-s", "alpha", "beta"]));
    assert_eq!(arch.matches("Architecture: all").count(), 2, "{arch}");
}

#[tokio::test]
async fn a_newer_stage_does_not_take_the_way_back_of_what_is_not_confirmed() {
    let (archive, system) = updated();
    let before = known(&system);
    let plan = staged(&system).await;
    assert_eq!(apply(&system, &plan.id).await, ApplyReport::Applied);
    archive.publish(&[Package::new("alpha", "1.2")]);
    let newer = staged(&system).await;
    assert_ne!(newer.id, plan.id);
    assert_eq!(undo(&system, &plan.id).await, UndoReport::Undone);
    assert_eq!(known(&system), before);

    // Once the plan is confirmed, the next staging removes it.
    lockkeeper_executor::cycle::confirm::confirm(&system.layout, &plan.id).unwrap();
    staged(&system).await;
    assert!(!system.layout.plan(&plan.id).exists());
}

#[tokio::test]
async fn only_root_can_read_saved_packages_also_those_of_an_earlier_version() {
    let archive = Archive::with(&[Package::new("alpha", "1.0").conffile("etc/alpha", "shipped")]);
    let system = System::with(&archive, &["alpha"]);
    system.write("etc/alpha", "secret");
    archive.withdraw("alpha");
    archive.publish(&[Package::new("alpha", "1.1")]);
    let plan = staged(&system).await;
    let saved = system.layout.back(&plan.id);
    let user_can_read = || {
        let deb = saved.join("debs/alpha_all.deb");
        Command::new("cat").arg(deb).uid(65534).gid(65534).output().unwrap().status.success()
    };
    assert!(!user_can_read());

    // lockkeeper 0.1 left the saved packages world-readable.
    fs::set_permissions(&saved, fs::Permissions::from_mode(0o755)).unwrap();
    assert!(user_can_read());
    plans::protect_saved_packages(&system.layout).unwrap();
    assert!(!user_can_read());
    assert_eq!(apply(&system, &plan.id).await, ApplyReport::Applied);
    assert_eq!(undo(&system, &plan.id).await, UndoReport::Undone);
}

#[tokio::test]
async fn a_rollback_runs_no_purge_script_whatever_apt_or_an_earlier_version_asks_for() {
    let archive = Archive::with(&[Package::new("alpha", "1.0")]);
    let system = System::with(&archive, &["alpha"]);
    system.write("database", "older than the update");
    system.write("etc/apt/apt.conf.d/50purge", "APT::Get::Purge \"true\";\n");
    let tools = Package::new("tools", "1.0").script("postrm", "[ $1 != purge ] || : > /database");
    archive.publish(&[Package::new("alpha", "1.1").field("Depends", "tools"), tools]);
    let plan = staged(&system).await;
    // lockkeeper 0.1 staged rollbacks that purge new packages.
    let mut saved = plans::way_back(&system.layout, &plan.id).unwrap().unwrap();
    saved.packages[1].how = How::Remove { purge: true };
    plans::set_way_back(&system.layout, &plan.id, &saved).unwrap();

    assert_eq!(apply(&system, &plan.id).await, ApplyReport::Applied);
    assert_eq!(undo(&system, &plan.id).await, UndoReport::Undone);
    assert_eq!(system.read("database"), "older than the update");
    assert_eq!([system.version("alpha"), system.version("tools")], ["ii 1.0", ""]);
}
