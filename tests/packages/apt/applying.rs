//! Tests that an apt transaction installs exactly the staged packages, whatever has changed since
//! staging.

use std::{fs, time::Duration};

use lockkeeper_api::executor::{InstallReport, RollbackReport};
use lockkeeper_apt::{repository, transaction};
use lockkeeper_config::settings::NoRollbackPolicy;
use lockkeeper_core::cycle::progress::UpdateTaskProgress;
use lockkeeper_executor::packages::{
    apply::{find_plan_blocker_in_settings, verify_plan_packages},
    stage::stage_plan_packages,
    transaction::run_and_record_package_transaction,
};
use lockkeeper_host::clock;
use lockkeeper_packages::{
    ExpectedPlanState,
    plans::{self, TransactionDirection, TransactionOutcome},
    progress,
};

use super::{
    apply,
    archive::{Archive, Package, readable_temp_dir, run},
    check_and_stage, check_for_plan, failure_reason, file_names, refusal_reason, roll_back,
    system::System,
    system_with_updates, wait_until,
};

#[tokio::test]
async fn a_staged_plan_installs_without_the_archive_or_package_lists() {
    let (archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    assert_eq!(
        verify_plan_packages(&system.layout, &plan.id, ExpectedPlanState::Installed)
            .await
            .unwrap()
            .len(),
        4
    );
    archive.publish(&[Package::new("alpha", "1.2")]);
    system.apt(&["update"]);
    drop(archive);
    for lists in [system.root().join("var/lib/apt/lists"), system.layout.package_lists_dir()] {
        fs::remove_dir_all(lists).unwrap();
    }
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    let versions = system.versions();
    let versions: Vec<_> = versions.iter().map(|(name, v)| format!("{name} {v}")).collect();
    assert_eq!(versions, ["alpha ii 1.1", "beta ii 1:1.1", "delta ii 0.1", "gamma ii 1.1"]);
    assert!(
        verify_plan_packages(&system.layout, &plan.id, ExpectedPlanState::Installed)
            .await
            .unwrap()
            .is_empty()
    );
    // Repeating a finished transaction returns the stored result and does nothing.
    let again = run_and_record_package_transaction(
        &system.layout,
        &plan.id,
        TransactionDirection::Apply,
        Duration::ZERO,
    )
    .await
    .unwrap();
    assert_eq!(again, TransactionOutcome::Complete);
}

#[tokio::test]
async fn auto_marks_are_kept_and_new_dependencies_are_marked_auto() {
    let archive = Archive::with(&[
        Package::new("top", "1.0").field("Depends", "below"),
        Package::new("below", "1.0"),
    ]);
    let system = System::with(&archive, &["top"]);
    assert_eq!(system.apt_mark(&["showauto"]), ["below"]);
    archive.publish(&[
        Package::new("top", "1.1").field("Depends", "below, fresh"),
        Package::new("below", "1.1"),
        Package::new("fresh", "1.0"),
    ]);
    let plan = check_and_stage(&system).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(system.apt_mark(&["showauto"]), ["below", "fresh"]);
    assert_eq!(system.apt_mark(&["showmanual"]), ["top"]);
}

#[tokio::test]
async fn a_tampered_deb_is_refused_with_nothing_changed_and_restaging_repairs_it() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    let before = (system.versions(), system.read("var/lib/dpkg/status"));
    let deb = repository::deb_path(&system.layout.plan_dir(&plan.id), &plan.packages[0]);
    let mut bytes = fs::read(&deb).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&deb, bytes).unwrap();
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.contains("alpha_all.deb does not match the digest of version 1.1"), "{reason}");
    assert_eq!((system.versions(), system.read("var/lib/dpkg/status")), before);

    stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
}

#[tokio::test]
async fn apt_refuses_a_deb_that_is_tampered_with_after_verification() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    let before = (system.versions(), system.read("var/lib/dpkg/status"));
    let lock_timeout = Duration::from_secs(1);
    let ready = transaction::prepare_installation(&system.layout, &plan.id, lock_timeout)
        .await
        .unwrap()
        .unwrap();
    // Corrupt the .deb after `prepare` has verified it, without changing its size.
    let deb = repository::deb_path(&system.layout.plan_dir(&plan.id), &plan.packages[0]);
    let mut bytes = fs::read(&deb).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&deb, bytes).unwrap();
    let outcome = transaction::install_prepared_plan(&system.layout, ready).await.unwrap();
    let TransactionOutcome::Refused { reason } = outcome else { panic!("{outcome:?}") };
    assert!(reason.contains("Hash Sum mismatch"), "{reason}");
    assert_eq!((system.versions(), system.read("var/lib/dpkg/status")), before);
}

#[tokio::test]
async fn dpkg_gets_the_archives_own_file_and_recompressed_copies_are_deleted() {
    let archive = Archive::with(&[Package::new("app", "1")]);
    let system = System::with(&archive, &["app"]);
    archive.publish(&[Package::new("app", "2").compressed_with_xz()]);
    let plan = check_and_stage(&system).await;
    let debs = system.layout.plan_dir(&plan.id).join("debs");
    assert_eq!(file_names(&debs), ["app_all.deb"]);

    // As lockkeeper 0.4 has left it.
    fs::create_dir(debs.join("zstd")).unwrap();
    fs::write(debs.join("zstd/app_all.deb"), "another file").unwrap();
    assert_eq!(check_and_stage(&system).await.id, plan.id);
    assert_eq!(file_names(&debs), ["app_all.deb"]);

    let hook = format!("xargs sha256sum | grep -q {}", plan.packages[0].sha256);
    system.write("etc/apt/apt.conf.d/approved", &format!("DPkg::Pre-Install-Pkgs:: \"{hook}\";\n"));
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
}

#[tokio::test]
async fn a_tampered_index_in_the_staging_directory_has_no_effect() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    let dir = system.layout.plan_dir(&plan.id);
    fs::write(dir.join("Packages"), "Package: evil\n").unwrap();
    fs::write(dir.join("prefs"), "Package: *\nPin: release o=*\nPin-Priority: -1\n").unwrap();
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
}

#[tokio::test]
async fn a_failing_postinst_fails_the_plan_but_the_other_packages_are_installed() {
    let archive = Archive::with(&[
        Package::new("bad", "1.0"),
        Package::new("good", "1.0"),
        Package::new("needs-bad", "1.0"),
    ]);
    let system = System::with(&archive, &["bad", "good", "needs-bad"]);
    archive.publish(&[
        Package::new("bad", "1.1").script("postinst", "echo broken >&2; exit 3"),
        Package::new("good", "1.1"),
        Package::new("needs-bad", "1.1").field("Depends", "bad (>= 1.1)"),
    ]);
    let plan = check_and_stage(&system).await;
    let reason = failure_reason(apply(&system, &plan.id).await);
    let expected = "bad 1.1 is half-configured; needs-bad 1.1 is unpacked";
    assert!(reason.starts_with(expected), "{reason}");
    // Match only fragments of dpkg's message, whose wording changed in dpkg 1.23.
    assert!(reason.contains("processing package bad (--configure): "), "{reason}");
    assert!(reason.contains("exit status 3"), "{reason}");
    assert_eq!(system.version("good"), "ii 1.1");
    let problems =
        verify_plan_packages(&system.layout, &plan.id, ExpectedPlanState::Installed).await.unwrap();
    assert_eq!(problems, ["bad 1.1 is half-configured", "needs-bad 1.1 is unpacked"]);
}

#[tokio::test]
async fn a_killed_script_runs_once_and_is_reported() {
    let archive = Archive::with(&[Package::new("bad", "1.0")]);
    let system = System::with(&archive, &["bad"]);
    archive.publish(&[Package::new("bad", "1.1").script("postinst", "echo it has run; kill $$")]);
    let plan = check_and_stage(&system).await;
    let reason = failure_reason(apply(&system, &plan.id).await);
    assert!(reason.contains("killed by signal (Terminated): “it has run”"), "{reason}");
    let (_, log) = reason.rsplit_once("; log: ").unwrap();
    let log = run(std::process::Command::new("sh").args(["-c", &format!("cat {log}")]));
    assert_eq!(log.matches("it has run").count(), 1, "{log}");
}

#[tokio::test]
async fn a_failing_preinst_fails_the_plan_and_leaves_nothing_half_done() {
    let archive = Archive::with(&[Package::new("bad", "1.0"), Package::new("good", "1.0")]);
    let system = System::with(&archive, &["bad", "good"]);
    let bad = Package::new("bad", "1.1").script("preinst", "exit 1");
    archive.publish(&[bad, Package::new("good", "1.1")]);
    let plan = check_and_stage(&system).await;
    let reason = failure_reason(apply(&system, &plan.id).await);
    assert!(reason.starts_with("bad is at 1.0, not 1.1 (processing archive bad_"), "{reason}");
    assert_eq!((system.version("bad"), system.version("good")), ("ii 1.0".into(), "ii 1.1".into()));
}

fn system_with_half_configured_package() -> (Archive, System) {
    let sick = || Package::new("sick", "1.0").script("postinst", "[ ! -e /sick ]");
    let archive = Archive::with(&[sick(), Package::new("alpha", "1.0")]);
    let system = System::with(&archive, &["sick", "alpha"]);
    system.write("sick", "");
    let dir = readable_temp_dir();
    let deb = sick().build(dir.path());
    assert!(!system.dpkg().arg("-i").arg(deb).output().unwrap().status.success());
    assert_eq!(system.version("sick"), "iF 1.0");
    (archive, system)
}

#[tokio::test]
async fn a_plan_that_cannot_get_past_an_already_broken_package_is_refused() {
    let (archive, system) = system_with_half_configured_package();
    archive.publish(&[Package::new("alpha", "1.1").field("Pre-Depends", "sick (>= 1.0)")]);
    let plan = check_and_stage(&system).await;
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.starts_with("the update needs sick, which dpkg cannot configure"), "{reason}");
    assert_eq!(system.version("alpha"), "ii 1.0");
}

#[tokio::test]
async fn an_already_broken_package_does_not_fail_a_fully_installed_plan() {
    let (archive, system) = system_with_half_configured_package();
    archive.publish(&[Package::new("alpha", "1.1")]);
    let plan = check_and_stage(&system).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(
        (system.version("alpha"), system.version("sick")),
        ("ii 1.1".into(), "iF 1.0".into())
    );
}

#[tokio::test]
async fn edited_conffiles_are_kept_without_a_prompt() {
    let with_file = |version: &str| Package::new("conf", version).conffile("etc/conf", version);
    let archive = Archive::with(&[with_file("1.0")]);
    let system = System::with(&archive, &["conf"]);
    system.write("etc/conf", "edited");
    archive.publish(&[with_file("1.1")]);
    let plan = check_and_stage(&system).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(system.read("etc/conf"), "edited");
    assert_eq!(system.read("etc/conf.dpkg-dist"), "1.1");
}

#[tokio::test]
async fn a_system_that_changed_since_staging_is_refused() {
    let (archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    archive.publish(&[Package::new("alpha", "1.2")]);
    system.apt(&["update"]);
    system.apt(&["install", "alpha"]);
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.contains("the system has changed since staging"), "{reason}");
    assert_eq!(system.version("alpha"), "ii 1.2");
    assert_eq!(system.version("beta"), "ii 1:1.0");
}

#[tokio::test]
async fn a_plan_still_applies_after_an_admin_installed_part_of_it() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    system.apt(&["update"]);
    system.apt(&["install", "alpha"]);
    assert_eq!(system.version("alpha"), "ii 1.1");
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
}

/// How often the transaction is repeated. The result must depend neither on apt's ordering nor on
/// which package fails.
const TRANSACTION_RUNS: usize = 20;
/// Number of packages in the repeated transaction.
const PACKAGE_COUNT: usize = 14;

/// Returns the index of the test package that `package` depends on, if any.
fn dependency_of(package: usize) -> Option<usize> {
    match package {
        9 => Some(5),
        11 => Some(9),
        3 | 7 => Some(package + 1),
        _ => None,
    }
}

/// Returns the test packages at `version`. The postinst of version 1.1 fails if `/bad` contains the
/// package's name.
fn package_set(version: &str) -> Vec<Package> {
    let package = |i| {
        let name = format!("p{i:02}");
        let fails = format!(r#"read bad < /bad; [ "$bad" != {name} ]"#);
        let package = Package::new(&name, version);
        let package = if version == "1.1" { package.script("postinst", &fails) } else { package };
        match dependency_of(i) {
            Some(other) => package.field("Depends", &format!("p{other:02} (>= {version})")),
            None => package,
        }
    };
    (0..PACKAGE_COUNT).map(package).collect()
}

#[tokio::test]
async fn only_a_failing_package_and_its_dependants_stay_unconfigured_in_every_run() {
    let archive = Archive::with(&package_set("1.0"));
    let names: Vec<String> = (0..PACKAGE_COUNT).map(|i| format!("p{i:02}")).collect();
    let system = System::with(&archive, &names.iter().map(String::as_str).collect::<Vec<_>>());
    archive.publish(&package_set("1.1"));
    let before = system.versions();
    let plan = check_and_stage(&system).await;
    for run in 0..TRANSACTION_RUNS {
        let bad = run % PACKAGE_COUNT;
        system.write("bad", &format!("p{bad:02}\n"));
        let reason = failure_reason(apply(&system, &plan.id).await);
        assert!(reason.contains(&format!("p{bad:02} 1.1 is half-configured")), "{reason}");
        let versions = system.versions();
        for (i, name) in names.iter().enumerate() {
            let depends_on_bad = std::iter::successors(dependency_of(i), |i| dependency_of(*i))
                .any(|needed| needed == bad);
            let expected = match depends_on_bad {
                _ if i == bad => "iF 1.1",
                true => "iU 1.1",
                false => "ii 1.1",
            };
            assert_eq!(versions[name], expected, "run {run}: {name}");
        }
        assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone, "run {run}");
        assert_eq!(system.versions(), before, "run {run}");
        for direction in [TransactionDirection::Apply, TransactionDirection::Rollback] {
            plans::clear_transaction_outcome(&system.layout, &plan.id, direction).unwrap();
        }
    }
}

#[tokio::test]
async fn a_plan_is_refused_if_its_rollback_no_longer_matches_the_installed_versions() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    let dir = readable_temp_dir();
    let between = Package::new("alpha", "1.05").build(dir.path());
    run(system.dpkg().arg("-i").arg(between));
    let before = system.versions();
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.contains("alpha is at 1.05, and was 1.0"), "{reason}");
    assert_eq!(system.versions(), before);
}

#[tokio::test]
async fn a_plan_found_again_from_other_versions_is_refused_until_they_are_saved() {
    let (_archive, system) = system_with_updates();
    let first = check_and_stage(&system).await;
    let dir = readable_temp_dir();
    let between = Package::new("alpha", "1.0.5").build(dir.path());
    run(system.dpkg().arg("-i").arg(between));
    let before = system.versions();
    let again = check_for_plan(&system).await;
    assert_eq!((&again.id, again.packages[0].from.as_deref()), (&first.id, Some("1.0.5")));
    let reason = refusal_reason(apply(&system, &again.id).await);
    assert!(reason.contains("its rollback would restore other versions"), "{reason}");
    assert_eq!(system.versions(), before);

    let RollbackReport::Impossible { reason } = roll_back(&system, &again.id).await else {
        panic!("the rollback should be impossible");
    };
    assert_eq!(reason, "the saved packages are not the versions that the plan replaced");
    assert_eq!(system.versions(), before);

    check_and_stage(&system).await;
    assert_eq!(apply(&system, &again.id).await, InstallReport::Applied);
    assert_eq!(roll_back(&system, &again.id).await, RollbackReport::Undone);
    assert_eq!(system.versions(), before);
}

#[tokio::test]
async fn a_plan_in_progress_keeps_its_original_from_versions() {
    let (_archive, system) = system_with_updates();
    let first = check_and_stage(&system).await;
    let mut other = first.clone();
    other.packages[0].from = Some("1.05".to_owned());
    plans::store_transaction_attempts(&system.layout, &first.id, TransactionDirection::Apply, 1)
        .unwrap();
    plans::store_plan(&system.layout, &other, "of the test", None, None).unwrap();
    assert_eq!(plans::load_stored_plan(&system.layout, &first.id).unwrap(), first);
}

#[tokio::test]
async fn progress_is_reported_while_an_installation_runs() {
    let names = ["one", "two", "three"];
    let archive = Archive::with(&names.map(|name| Package::new(name, "1")));
    let system = System::with(&archive, &names);
    let blocking_script = "echo > /waiting\nwhile [ ! -e /go ]; do :; done";
    archive.publish(&names.map(|name| Package::new(name, "2").script("postinst", blocking_script)));
    let plan = check_and_stage(&system).await;
    let read_progress = || progress::plan_progress(&system.layout, &plan.id);
    assert_eq!(read_progress(), None, "no progress before the installation starts");
    let watch = async {
        wait_until("a script runs", || system.root().join("waiting").exists()).await;
        // apt may not have reported yet which package the script belongs to.
        let names_a_package =
            |current: &UpdateTaskProgress| names.iter().any(|name| current.step.contains(name));
        wait_until("the progress names a package", || {
            read_progress().as_ref().is_some_and(names_a_package)
        })
        .await;
        let current = read_progress();
        system.write("go", "");
        current
    };
    let (report, halfway) = tokio::join!(apply(&system, &plan.id), watch);
    assert_eq!(report, InstallReport::Applied);
    let halfway = halfway.expect("progress");
    assert_eq!(halfway.doing, "installing");
    assert!((40..100).contains(&halfway.percent), "{halfway:?}");
    assert_eq!(read_progress(), None, "no progress after the installation has finished");
}

#[tokio::test]
async fn a_plan_selected_under_other_rules_may_finish_but_not_start() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    let layout = &system.layout;
    let find_blocker = |choice| {
        find_plan_blocker_in_settings(layout, &plan.id, choice, None, clock::wall_clock_now())
            .unwrap()
            .map(|why| why.to_string())
    };
    let blocker_under = |choice| find_blocker(Some(choice));
    assert_eq!(blocker_under("of the test"), None);
    assert!(find_blocker(None).unwrap().contains("the configuration cannot be read"));
    let why = blocker_under("others").unwrap();
    assert!(why.contains("was not selected under the current configuration"), "{why}");
    fs::remove_file(layout.plan_dir(&plan.id).join("chosen.json")).unwrap();
    assert!(blocker_under("of the test").is_some(), "the plan's selection rules are unknown");
    plans::store_transaction_attempts(layout, &plan.id, TransactionDirection::Apply, 1).unwrap();
    assert_eq!(blocker_under("others"), None, "a plan in progress may finish");
    assert_eq!(find_blocker(None), None, "a plan in progress may finish");
    let refused = TransactionOutcome::Refused { reason: "apt is busy".to_owned() };
    plans::store_transaction_outcome(layout, &plan.id, TransactionDirection::Apply, &refused)
        .unwrap();
    assert!(blocker_under("others").is_some(), "a refused plan would start from scratch");
    plans::store_transaction_outcome(
        layout,
        &plan.id,
        TransactionDirection::Apply,
        &TransactionOutcome::Complete,
    )
    .unwrap();
    assert_eq!(blocker_under("others"), None, "a finished plan is not blocked");
}

#[tokio::test]
async fn the_refusal_names_a_package_that_was_held_or_removed_after_staging() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    system.apt_mark(&["hold", "gamma"]);
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.ends_with("gamma is on hold"), "{reason}");

    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    run(system.dpkg().args(["--remove", "gamma"]));
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.contains("gamma was removed; apt would proceed without"), "{reason}");
}
