//! Tests `packages.removals = "allow"`: which packages an update may remove, and how a rollback
//! restores them.

use lockkeeper_api::executor::{InstallReport, RollbackReport, UpdateCheckReport};
use lockkeeper_apt::repository;
use lockkeeper_config::settings::{NoRollbackPolicy, PackageSettings, RemovalPolicy, UnusedPolicy};
use lockkeeper_core::packages::plan::Plan;
use lockkeeper_executor::packages::stage::stage_plan_packages;
use lockkeeper_packages::plans;

use super::{
    apply,
    archive::{Archive, Package},
    check_with, failure_reason, refusal_reason, roll_back,
    system::System,
    version_changes,
};

fn allow_removals(packages: &mut PackageSettings) {
    packages.removals = RemovalPolicy::Allow;
}

async fn check_with_removals(
    system: &System,
    change: impl FnOnce(&mut PackageSettings),
) -> UpdateCheckReport {
    let both = |packages: &mut PackageSettings| {
        allow_removals(packages);
        change(packages);
    };
    check_with(&system.layout, both).await.unwrap()
}

fn planned_removals(report: &UpdateCheckReport) -> Vec<String> {
    let plan = report.plan.iter();
    plan.flat_map(|plan| &plan.removes).map(ToString::to_string).collect()
}

fn kept_back_lines(report: &UpdateCheckReport) -> Vec<String> {
    let kept = report.kept_back.iter();
    kept.map(|p| format!("{} {}: {}: {}", p.name, p.version, p.why.code, p.why.text)).collect()
}

async fn stage_with_removals(system: &System) -> Plan {
    let plan = check_with_removals(system, |_| {}).await.plan.expect("a plan");
    stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    plan
}

/// Returns a system in a library transition: `web` 1 needs `libold`, and `web` 2 needs `libnew`,
/// which replaces `libold`.
fn library_transition() -> (Archive, System) {
    let libold = Package::new("libold", "1").file("usr/lib/the-lib", b"old");
    let libold = libold.conffile("etc/libold.conf", "shipped\n");
    let archive = Archive::with(&[Package::new("web", "1").field("Depends", "libold"), libold]);
    let system = System::with(&archive, &["web"]);
    let libnew = Package::new("libnew", "2").file("usr/lib/the-lib", b"new");
    archive.publish(&[
        Package::new("web", "2").field("Depends", "libnew"),
        libnew.field("Conflicts", "libold").field("Replaces", "libold"),
    ]);
    (archive, system)
}

/// Returns the package versions, the auto marks, the library file that changes owner, and
/// `libold`'s conffile.
fn package_state(system: &System) -> (Vec<(String, String)>, Vec<String>, String, String) {
    let file = system.read("usr/lib/the-lib");
    let conffile = system.read("etc/libold.conf");
    (system.versions().into_iter().collect(), system.apt_mark(&["showauto"]), file, conffile)
}

#[tokio::test]
async fn a_package_removed_by_an_update_is_restored_with_its_auto_mark() {
    let (archive, system) = library_transition();
    let refused = check_with(&system.layout, |_| {}).await.unwrap();
    assert_eq!(refused.plan, None);
    assert_eq!(kept_back_lines(&refused), ["web 2: removes: it would remove libold"]);

    system.write("etc/libold.conf", "edited\n");
    let before = package_state(&system);
    let plan = stage_with_removals(&system).await;
    assert_eq!(version_changes(&plan), ["libnew  2", "web 1 2"]);
    assert_eq!(plan.removes[0].to_string(), "libold 1");
    // The installation and the rollback must need only the staged files.
    archive.delete_package("libnew");
    archive.delete_package("libold");
    std::fs::remove_dir_all(system.layout.package_lists_dir()).unwrap();
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    let (versions, auto, file, conffile) = package_state(&system);
    let versions: Vec<_> = versions.iter().map(|(name, v)| format!("{name} {v}")).collect();
    assert_eq!(versions, ["libnew ii 2", "libold rc 1", "web ii 2"]);
    assert_eq!((auto, file, conffile), (vec!["libnew".into()], "new".into(), "edited\n".into()));

    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(package_state(&system), before);
}

#[tokio::test]
async fn rolling_back_a_failed_update_restores_the_packages_it_removed() {
    let (archive, system) = library_transition();
    archive.publish(&[Package::new("web", "3")
        .field("Depends", "libnew")
        .script("postinst", "exit 1")
        .script("prerm", "exit 1")]);
    let before = package_state(&system);
    let plan = stage_with_removals(&system).await;
    failure_reason(apply(&system, &plan.id).await);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(package_state(&system), before);
}

#[tokio::test]
async fn an_unremovable_package_keeps_back_only_the_updates_that_conflict_with_it() {
    let names = ["old", "tool", "solo"];
    let archive = Archive::with(&names.map(|name| Package::new(name, "1")));
    let essential = Package::new("core", "1").field("Essential", "yes");
    archive.publish(&[essential, Package::new("shell", "1")]);
    let system = System::with(&archive, &["old", "tool", "solo", "core", "shell"]);
    archive.publish(&[
        Package::new("tool", "2").field("Conflicts", "old"),
        Package::new("shell", "2").field("Conflicts", "core"),
        Package::new("solo", "2"),
    ]);
    // apt's own resolver never removes an essential package.
    let core = "shell 2: unmet: Conflicts: core but 1 is to be installed";
    let report = check_with_removals(&system, |_| {}).await;
    assert_eq!(version_changes(report.plan.as_ref().unwrap()), ["solo 1 2", "tool 1 2"]);
    assert_eq!(
        (planned_removals(&report), kept_back_lines(&report)),
        (vec!["old 1".to_owned()], vec![core.into()])
    );

    let denied =
        check_with_removals(&system, |packages| packages.deny = vec!["old".to_owned()]).await;
    assert_eq!(version_changes(denied.plan.as_ref().unwrap()), ["solo 1 2"]);
    let old = "it would remove old; old cannot be removed: packages.deny names it";
    assert_eq!(kept_back_lines(&denied), [core, &format!("tool 2: removes: {old}")]);

    system.apt_mark(&["hold", "old"]);
    let held = check_with_removals(&system, |_| {}).await;
    assert_eq!(
        (planned_removals(&held), version_changes(held.plan.as_ref().unwrap())),
        (vec![], vec!["solo 1 2".into()])
    );
    assert!(
        kept_back_lines(&held).iter().any(|line| line.starts_with("tool 2: ")),
        "{:?}",
        kept_back_lines(&held)
    );
}

#[tokio::test]
async fn removals_are_part_of_the_plan_id() {
    let (_archive, system) = library_transition();
    let plan = stage_with_removals(&system).await;
    let same = Plan::new(plan.packages.clone()).unwrap();
    assert_ne!(same.id, plan.id);
    assert_eq!(same.with_removals(plan.removes.clone()), plan);
    // Tampering with a removal in `plan.json` is detected when the plan is loaded.
    let file = system.layout.plan_dir(&plan.id).join("plan.json");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("\"libold\"", "\"libodd\"")).unwrap();
    assert!(plans::load_stored_plan(&system.layout, &plan.id).is_err());
}

#[tokio::test]
async fn a_removal_that_is_new_since_staging_is_refused() {
    let archive = Archive::with(&[Package::new("tool", "1"), Package::new("other", "1")]);
    archive.publish(&[Package::new("late", "1").field("Depends", "tool (<< 2)")]);
    let system = System::with(&archive, &["tool", "other"]);
    archive.publish(&[Package::new("tool", "2").field("Conflicts", "other")]);
    let plan = stage_with_removals(&system).await;
    assert_eq!(plan.removes.len(), 1);
    assert!(repository::deb_path(&system.layout.plan_dir(&plan.id), &plan.packages[0]).exists());
    system.apt(&["install", "late"]);
    let before = system.versions();
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.contains("the system has changed since staging"), "{reason}");
    assert_eq!(system.versions(), before);
}

#[tokio::test]
async fn unused_packages_are_removed_with_the_update_and_come_back_with_its_rollback() {
    let old = ["libold", "orphan"].map(|name| Package::new(name, "1"));
    let users = [("web", "libold"), ("gone", "orphan")]
        .map(|(name, needs)| Package::new(name, "1").field("Depends", needs));
    let archive = Archive::with(&[old, users].concat());
    let system = System::with(&archive, &["web", "gone"]);
    system.apt(&["remove", "gone"]);
    archive.publish(&[Package::new("web", "2")]);
    let before = (system.versions(), system.apt_mark(&["showauto"]));
    let mut plan = None;
    for (policy, removed) in [
        (UnusedPolicy::None, &[][..]),
        (UnusedPolicy::New, &["libold 1"]),
        (UnusedPolicy::All, &["libold 1", "orphan 1"]),
    ] {
        let report = check_with(&system.layout, |own| own.remove_unused = policy).await.unwrap();
        assert_eq!(planned_removals(&report), removed);
        plan = report.plan;
    }
    let id = plan.unwrap().id;
    stage_plan_packages(&system.layout, &id, NoRollbackPolicy::Refuse).await.unwrap();
    assert_eq!(apply(&system, &id).await, InstallReport::Applied);
    assert_eq!(system.versions().into_keys().collect::<Vec<_>>(), ["web"]);
    assert_eq!(roll_back(&system, &id).await, RollbackReport::Undone);
    assert_eq!((system.versions(), system.apt_mark(&["showauto"])), before);
}
