//! Tests that a rollback restores exactly the previous packages, from every state that a plan can
//! leave behind.

use std::{
    fs,
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    process::Command,
};

use lockkeeper_api::executor::{InstallReport, RollbackReport};
use lockkeeper_config::settings::NoRollbackPolicy;
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_executor::packages::stage::stage_plan_packages;
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{plans, rollback_plan::RestoreMethod};

use super::{
    apply,
    archive::{Archive, Package, run},
    check_and_stage, check_for_plan, failure_reason, file_names, roll_back,
    system::System,
    system_with_updates,
};

/// Returns the rollback method of each package in a plan, such as `alpha repacked` or `delta
/// remove`.
fn rollback_methods(layout: &SystemPathLayout, id: &PlanId) -> Vec<String> {
    let back = plans::load_rollback_plan(layout, id).unwrap().unwrap();
    let method_name = |method: &RestoreMethod| match method {
        RestoreMethod::Remove { .. } => "remove",
        RestoreMethod::Archive { .. } => "archive",
        RestoreMethod::Repacked { .. } => "repacked",
        RestoreMethod::Missing { .. } => "missing",
    };
    back.packages.iter().map(|p| format!("{} {}", p.name, method_name(&p.method))).collect()
}

/// Returns the status and version of each package, and the names of the automatically installed
/// packages.
fn package_state(system: &System) -> (Vec<(String, String)>, Vec<String>) {
    (system.versions().into_iter().collect(), system.apt_mark(&["showauto"]))
}

#[tokio::test]
async fn a_rollback_restores_the_exact_previous_packages_without_the_archive() {
    let (archive, system) = system_with_updates();
    system.apt_mark(&["auto", "alpha"]);
    let before = package_state(&system);
    let plan = check_and_stage(&system).await;
    assert_eq!(
        rollback_methods(&system.layout, &plan.id),
        ["alpha repacked", "beta repacked", "delta remove", "gamma repacked"]
    );
    for name in ["alpha", "beta", "gamma"] {
        archive.delete_package(name);
    }
    fs::remove_dir_all(system.layout.package_lists_dir()).unwrap();
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_ne!(package_state(&system), before);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(package_state(&system), before);
    assert_eq!(system.read("usr/share/beta/version"), "1:1.0");
    // Repeating a finished rollback returns the stored result.
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
}

#[tokio::test]
async fn a_rollback_succeeds_whichever_maintainer_script_fails() {
    for (script, body) in [
        ("preinst", "exit 1"),
        ("postinst", "exit 1"),
        // prerm and postrm fail when the package is next replaced, by any version.
        ("prerm", "exit 1"),
        ("postrm", "exit 1"),
    ] {
        let archive = Archive::with(&[Package::new("bad", "1.0"), Package::new("good", "1.0")]);
        let system = System::with(&archive, &["bad", "good"]);
        let before = package_state(&system);
        let bad = Package::new("bad", "1.1").script(script, body);
        // A failing prerm or postrm shows only in the rollback, so a failing postinst is added to
        // fail the update.
        let postinst = if script.ends_with("inst") { "true" } else { "exit 1" };
        let bad = if script == "postinst" { bad } else { bad.script("postinst", postinst) };
        archive.publish(&[bad, Package::new("good", "1.1").field("Depends", "bad (>= 1.1)")]);
        let plan = check_and_stage(&system).await;
        failure_reason(apply(&system, &plan.id).await);
        assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone, "{script}");
        assert_eq!(package_state(&system), before, "{script}");
    }
}

#[tokio::test]
async fn rolling_back_a_plan_that_was_never_applied_changes_nothing() {
    let (_archive, system) = system_with_updates();
    let before = package_state(&system);
    let plan = check_and_stage(&system).await;
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(package_state(&system), before);
}

#[tokio::test]
async fn a_hold_set_after_the_update_does_not_block_the_rollback() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    system.apt_mark(&["hold", "alpha"]);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(system.version("alpha"), "hi 1.0", "the hold stays");
}

#[tokio::test]
async fn a_damaged_saved_package_blocks_the_rollback_until_restaging_repairs_it() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    let deb = system.layout.rollback_dir(&plan.id).join("debs/alpha_all.deb");
    let mut bytes = fs::read(&deb).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&deb, bytes).unwrap();
    let before = package_state(&system);
    let report = roll_back(&system, &plan.id).await;
    let RollbackReport::Impossible { reason } = report else { panic!("{report:?}") };
    assert!(reason.contains("alpha_all.deb does not match the digest of version 1.0"), "{reason}");
    assert_eq!(package_state(&system), before);

    stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(package_state(&system), before);
}

/// Returns a system on which alpha cannot be repacked for a rollback, because dpkg has lost its
/// file list.
pub fn system_with_unsavable_package() -> (Archive, System) {
    let archive = Archive::with(&[Package::new("alpha", "1.0"), Package::new("beta", "1.0")]);
    let system = System::with(&archive, &["alpha", "beta"]);
    fs::remove_file(system.root().join("var/lib/dpkg/info/alpha.list")).unwrap();
    let alpha = Package::new("alpha", "1.1").field("Depends", "beta (>= 1.1)");
    archive.publish(&[alpha, Package::new("beta", "1.1")]);
    (archive, system)
}

#[tokio::test]
async fn a_rollback_is_refused_if_every_package_must_stay_with_an_unsaved_one() {
    let (_archive, system) = system_with_unsavable_package();
    let plan = check_for_plan(&system).await;
    stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    assert_eq!(rollback_methods(&system.layout, &plan.id), ["alpha missing", "beta repacked"]);
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    let before = package_state(&system);
    let report = roll_back(&system, &plan.id).await;
    let RollbackReport::Impossible { reason } = report else { panic!("{report:?}") };
    assert!(reason.contains("alpha 1.0: "), "{reason}");
    assert_eq!(package_state(&system), before);
}

#[tokio::test]
async fn a_plan_without_a_rollback_is_not_staged_if_the_policy_requires_one() {
    let (archive, system) = system_with_unsavable_package();
    let plan = check_for_plan(&system).await;
    let error =
        stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Refuse).await.unwrap_err();
    assert_eq!(error.kind(), "no-way-back");
    let text = error.to_string();
    assert!(text.starts_with("cannot roll back alpha 1.0: "), "{text}");
    assert!(!text.contains("beta"), "{text}");
    assert_eq!(file_names(&system.layout.plan_dir(&plan.id)), ["chosen.json", "plan.json"]);

    // A plan that was staged under `Allow` is unstaged once the policy is `Refuse`.
    stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    let error =
        stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Refuse).await.unwrap_err();
    assert_eq!(error.kind(), "no-way-back");
    assert!(!plans::is_staged(&system.layout, &plan.id));

    run(system.dpkg().arg("--install").arg(archive.path().join("alpha_1.0_all.deb")));
    let again = super::check_for_plan(&system).await;
    stage_plan_packages(&system.layout, &again.id, NoRollbackPolicy::Refuse).await.unwrap();
    assert_eq!(rollback_methods(&system.layout, &again.id), ["alpha repacked", "beta repacked"]);
}

#[tokio::test]
async fn a_rollback_restores_the_previous_architecture_of_a_package() {
    let archive = Archive::with(&[Package::new("alpha", "1.0"), Package::new("beta", "1.0")]);
    let system = System::with(&archive, &["alpha", "beta"]);
    let changed = |name: &str| Package::new(name, "1.1").arch("amd64");
    archive.publish(&[changed("alpha"), changed("beta")]);
    let before = package_state(&system);
    let plan = check_and_stage(&system).await;
    assert_eq!(rollback_methods(&system.layout, &plan.id), ["alpha repacked", "beta repacked"]);
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(package_state(&system), before);
    let arch = run(system.dpkg().args(["-s", "alpha", "beta"]));
    assert_eq!(arch.matches("Architecture: all").count(), 2, "{arch}");
}

#[tokio::test]
async fn staging_a_newer_plan_keeps_the_rollback_of_an_unconfirmed_plan() {
    let (archive, system) = system_with_updates();
    let before = package_state(&system);
    let plan = check_and_stage(&system).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    archive.publish(&[Package::new("alpha", "1.2")]);
    let newer = check_and_stage(&system).await;
    assert_ne!(newer.id, plan.id);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(package_state(&system), before);

    // Once the plan is confirmed, the next staging removes it.
    lockkeeper_executor::cycle::confirm::delete_confirmed_plan_files(&system.layout, &plan.id)
        .unwrap();
    check_and_stage(&system).await;
    assert!(!system.layout.plan_dir(&plan.id).exists());
}

#[tokio::test]
async fn only_root_can_read_saved_packages_including_those_saved_by_version_0_1() {
    let archive = Archive::with(&[Package::new("alpha", "1.0").conffile("etc/alpha", "shipped")]);
    let system = System::with(&archive, &["alpha"]);
    system.write("etc/alpha", "secret");
    archive.delete_package("alpha");
    archive.publish(&[Package::new("alpha", "1.1")]);
    let plan = check_and_stage(&system).await;
    let saved = system.layout.rollback_dir(&plan.id);
    let user_can_read = || {
        let deb = saved.join("debs/alpha_all.deb");
        Command::new("cat").arg(deb).uid(65534).gid(65534).output().unwrap().status.success()
    };
    assert!(!user_can_read());

    // lockkeeper 0.1 left the saved packages world-readable.
    fs::set_permissions(&saved, fs::Permissions::from_mode(0o755)).unwrap();
    assert!(user_can_read());
    plans::make_saved_packages_root_only(&system.layout).unwrap();
    assert!(!user_can_read());
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
}

#[tokio::test]
async fn a_rollback_runs_no_purge_script_whatever_apt_or_an_earlier_version_asks_for() {
    let archive = Archive::with(&[Package::new("alpha", "1.0")]);
    let system = System::with(&archive, &["alpha"]);
    system.write("database", "older than the update");
    system.write("etc/apt/apt.conf.d/50purge", "APT::Get::Purge \"true\";\n");
    let tools = Package::new("tools", "1.0").script("postrm", "[ $1 != purge ] || : > /database");
    archive.publish(&[Package::new("alpha", "1.1").field("Depends", "tools"), tools]);
    let plan = check_and_stage(&system).await;
    // lockkeeper 0.1 staged rollbacks that purge new packages.
    let mut saved = plans::load_rollback_plan(&system.layout, &plan.id).unwrap().unwrap();
    saved.packages[1].method = RestoreMethod::Remove { purge: true };
    plans::set_rollback_plan(&system.layout, &plan.id, &saved).unwrap();

    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(system.read("database"), "older than the update");
    assert_eq!([system.version("alpha"), system.version("tools")], ["ii 1.0", ""]);
}
