//! Tests that dnf transactions install and roll back exactly the staged packages, whatever happens
//! in the meantime.

use std::{
    collections::BTreeSet,
    fs,
    process::{Child, Command, Stdio},
    time::Duration,
};

use lockkeeper_core::{
    disturbance::{Disturbance, DisturbanceKind},
    packages::plan::Plan,
};
use lockkeeper_executor::packages::apply::verify_plan_packages;
use lockkeeper_host::clock;
use lockkeeper_packages::{
    ExpectedPlanState,
    plans::{self, TransactionDirection, TransactionOutcome},
    progress, quarantine,
};

use super::{
    apply, check, check_and_stage, name_set,
    repository::{Package, Repository},
    roll_back, run,
    system::System,
};

fn refusal_reason(outcome: TransactionOutcome) -> String {
    match outcome {
        TransactionOutcome::Refused { reason } => reason,
        other => panic!("not refused: {other:?}"),
    }
}

fn failure_reason(outcome: TransactionOutcome) -> String {
    match outcome {
        TransactionOutcome::Failed { reason } => reason,
        other => panic!("not failed: {other:?}"),
    }
}

/// Returns a system with beta, its dependency alpha, and a kernel. The repository offers a new
/// kernel, and a new alpha that adds a dependency.
fn system_with_updates() -> (Repository, System) {
    let repository = Repository::with(&[
        Package::new("alpha", "1"),
        Package::new("beta", "1").tag("Requires: alpha"),
        Package::new("kernel", "1"),
    ]);
    let system = System::with(&repository, &["beta", "kernel"]);
    repository.add(&[
        Package::new("alpha", "2").tag("Requires: fresh"),
        Package::new("fresh", "1"),
        Package::new("kernel", "2"),
    ]);
    (repository, system)
}

#[tokio::test]
async fn a_staged_plan_installs_and_rolls_back_without_the_repository() {
    let (repository, system) = system_with_updates();
    let (before, reasons) = (system.packages(), system.install_reasons());
    assert!(reasons.contains("alpha dependency"), "{reasons:?}");
    let plan = check_and_stage(&system).await;
    drop(repository);
    fs::remove_dir_all(system.layout.dnf_cache_dir()).unwrap();

    assert_eq!(apply(&system, &plan.id).await, TransactionOutcome::Complete);
    assert_eq!(
        system.packages(),
        name_set(["alpha-2-1", "beta-1-1", "fresh-1-1", "kernel-1-1", "kernel-2-1"])
    );
    let after = system.install_reasons();
    for reason in ["alpha dependency", "beta user", "fresh dependency"] {
        assert!(after.contains(reason), "{after:?}");
    }
    assert!(
        verify_plan_packages(&system.layout, &plan.id, ExpectedPlanState::Installed)
            .await
            .unwrap()
            .is_empty()
    );

    assert_eq!(roll_back(&system, &plan.id).await, TransactionOutcome::Complete);
    assert_eq!(system.packages(), before);
    for reason in ["alpha dependency", "beta user"] {
        assert!(system.install_reasons().contains(reason), "{:?}", system.install_reasons());
    }
    assert!(
        verify_plan_packages(&system.layout, &plan.id, ExpectedPlanState::InstalledOrRolledBack)
            .await
            .unwrap()
            .is_empty()
    );
    assert!(
        !verify_plan_packages(&system.layout, &plan.id, ExpectedPlanState::Installed)
            .await
            .unwrap()
            .is_empty()
    );
}

#[tokio::test]
async fn a_tampered_rpm_of_the_same_size_is_refused_for_install_and_rollback() {
    let (_repository, system) = system_with_updates();
    let before = system.packages();
    let plan = check_and_stage(&system).await;
    for (dir, direction) in [
        (system.layout.plan_dir(&plan.id), TransactionDirection::Apply),
        (system.layout.rollback_dir(&plan.id), TransactionDirection::Rollback),
    ] {
        let file = dir.join("rpms/alpha.noarch.rpm");
        let good = fs::read(&file).unwrap();
        let mut bad = good.clone();
        *bad.last_mut().unwrap() ^= 1;
        fs::write(&file, bad).unwrap();
        let outcome = match direction {
            TransactionDirection::Apply => apply(&system, &plan.id).await,
            TransactionDirection::Rollback => roll_back(&system, &plan.id).await,
        };
        let reason = refusal_reason(outcome);
        assert!(
            reason.contains("is damaged: there is no file with the digest of alpha-"),
            "{reason}"
        );
        fs::write(&file, good).unwrap();
    }
    assert_eq!(system.packages(), before);
}

#[tokio::test]
async fn a_plan_found_again_from_other_versions_is_refused_with_its_outdated_rollback() {
    let (repository, system) = system_with_updates();
    let first = check_and_stage(&system).await;
    repository.add(&[Package::new("alpha", "1.5")]);
    system.dnf(&["upgrade", "alpha-1.5"]);
    let before = system.packages();
    let again = check(&system.layout).await.unwrap().plan.unwrap();
    assert_eq!(again.id, first.id);
    let reason = refusal_reason(apply(&system, &again.id).await);
    assert!(reason.contains("its rollback would restore other versions"), "{reason}");
    assert_eq!(system.packages(), before);
}

#[tokio::test]
async fn a_system_that_changed_since_staging_is_refused() {
    let (repository, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    repository.add(&[Package::new("alpha", "3")]);
    system.dnf(&["upgrade", "alpha"]);
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.ends_with("alpha is at 3-1, and was 1-1"), "{reason}");

    let (repository, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    repository.add(&[Package::new("late", "1").tag("Conflicts: alpha >= 2")]);
    system.dnf(&["install", "late"]);
    let before = system.packages();
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.contains("changed since staging") && reason.contains("alpha-2-1"), "{reason}");
    assert_eq!(system.packages(), before);
}

#[tokio::test]
async fn a_later_package_that_depends_on_the_update_blocks_the_rollback() {
    let (repository, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    assert_eq!(apply(&system, &plan.id).await, TransactionOutcome::Complete);
    repository.add(&[Package::new("late", "1").tag("Requires: alpha >= 2")]);
    system.dnf(&["install", "late"]);
    let before = system.packages();
    let reason = refusal_reason(roll_back(&system, &plan.id).await);
    assert!(reason.contains("late"), "{reason}");
    assert_eq!(system.packages(), before);
}

#[tokio::test]
async fn a_failing_post_scriptlet_fails_the_plan_despite_dnfs_success_and_is_rolled_back() {
    let repository = Repository::with(&[Package::new("alpha", "1"), Package::new("beta", "1")]);
    let system = System::with(&repository, &["alpha", "beta"]);
    let before = system.packages();
    let bad = Package::new("alpha", "2").script("%post", "error(\"no\")");
    repository.add(&[bad, Package::new("beta", "2")]);
    let plan = check_and_stage(&system).await;
    let reason = failure_reason(apply(&system, &plan.id).await);
    assert!(reason.contains("Error in POSTIN scriptlet in rpm package alpha"), "{reason}");
    assert_eq!(system.packages(), name_set(["alpha-2-1", "beta-2-1"]));
    assert_eq!(roll_back(&system, &plan.id).await, TransactionOutcome::Complete);
    assert_eq!(system.packages(), before);
}

#[tokio::test]
async fn a_killed_scriptlet_is_told_from_one_that_fails() {
    for (script, expected) in [("kill -KILL $$", Some(DisturbanceKind::Killed)), ("exit 1", None)] {
        let repository = Repository::with(&[Package::new("web-app", "1")]);
        let system = System::with(&repository, &["web-app"]);
        let libraries = run(Command::new("ldd").arg("/bin/sh"));
        let libraries = libraries.split_whitespace().filter(|word| word.starts_with('/'));
        run(Command::new("cp")
            .args(["--parents", "--dereference"])
            .args(libraries)
            .arg(system.root()));
        fs::copy("/bin/sh", system.root().join("sh")).unwrap();
        repository.add(&[Package::new("web-app", "2").shell_script("%post", script)]);
        let plan = check_and_stage(&system).await;
        let reason = failure_reason(apply(&system, &plan.id).await);
        let (_, found) = quarantine::explain_failed_installation(&system.layout, &plan.id).unwrap();
        assert_eq!(found, expected.map(|kind| Disturbance::new(kind, "web-app")), "{reason}");
    }
}

#[tokio::test]
async fn a_failing_pre_scriptlet_skips_its_package_and_the_rest_is_installed() {
    let repository = Repository::with(&[Package::new("alpha", "1"), Package::new("beta", "1")]);
    let system = System::with(&repository, &["alpha", "beta"]);
    let before = system.packages();
    let bad = Package::new("alpha", "2").script("%pre", "error(\"no\")");
    repository.add(&[bad, Package::new("beta", "2")]);
    let plan = check_and_stage(&system).await;
    let reason = failure_reason(apply(&system, &plan.id).await);
    assert!(reason.starts_with("alpha-2-1.noarch is not installed"), "{reason}");
    assert_eq!(system.packages(), name_set(["alpha-1-1", "beta-2-1"]));
    assert_eq!(roll_back(&system, &plan.id).await, TransactionOutcome::Complete);
    assert_eq!(system.packages(), before);
}

/// A Lua scriptlet that blocks while `/hold` exists, and then appends to `/done`.
const BLOCKING_SCRIPTLET: &str = "while posix.access(\"/hold\") do posix.sleep(1) end\n\
                    io.open(\"/done\", \"a\"):write(\"x\"):close()";

fn system_with_blocking_update() -> (Repository, System) {
    let repository = Repository::with(&[Package::new("alpha", "1"), Package::new("beta", "1")]);
    let system = System::with(&repository, &["alpha", "beta"]);
    let alpha =
        Package::new("alpha", "2").tag("Requires: fresh").script("%post", BLOCKING_SCRIPTLET);
    repository.add(&[alpha, Package::new("fresh", "1"), Package::new("beta", "2")]);
    system.write("hold", "");
    (repository, system)
}

/// Waits until rpm lists both versions of alpha, which means that the transaction has reached the
/// blocking scriptlet.
async fn wait_for_blocked_scriptlet(system: &System) {
    let deadline = clock::time_since_boot() + Duration::from_secs(60);
    let both = name_set(["alpha-1-1", "alpha-2-1"]);
    while !system.packages().is_superset(&both) {
        assert!(clock::time_since_boot() < deadline, "{:?}", system.packages());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Starts dnf directly on a plan's staged rpms, so that the test can kill the transaction.
fn spawn_transaction(system: &System, plan: &Plan) -> Child {
    let rpms = system.layout.plan_dir(&plan.id).join("rpms");
    let files = fs::read_dir(rpms).unwrap().map(|entry| entry.unwrap().path());
    let mut dnf = system.command("dnf");
    dnf.args(["-q", "-y", "--disablerepo=*", "upgrade"]).args(files);
    dnf.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

#[tokio::test]
async fn a_transaction_interrupted_by_a_power_cut_is_finished_offline_at_the_second_attempt() {
    let (repository, system) = system_with_blocking_update();
    let plan = check_and_stage(&system).await;
    drop(repository);

    // Simulate a power cut during the first attempt.
    plans::store_transaction_attempts(&system.layout, &plan.id, TransactionDirection::Apply, 1)
        .unwrap();
    let mut dnf = spawn_transaction(&system, &plan);
    wait_for_blocked_scriptlet(&system).await;
    dnf.kill().unwrap();
    dnf.wait().unwrap();
    let problems =
        verify_plan_packages(&system.layout, &plan.id, ExpectedPlanState::Installed).await.unwrap();
    assert!(problems.contains(&"alpha is installed twice: 1-1, 2-1".to_owned()), "{problems:?}");

    fs::remove_file(system.root().join("hold")).unwrap();
    assert_eq!(apply(&system, &plan.id).await, TransactionOutcome::Complete);
    assert_eq!(system.packages(), name_set(["alpha-2-1", "beta-2-1", "fresh-1-1"]));
    assert!(system.root().join("done").exists(), "the interrupted scriptlet must run again");
    assert!(!system.root().join("usr/share/alpha/1").exists());
    run(system.rpm("rpm").args(["-V", "alpha", "beta", "fresh"]));
    run(&mut verify_database(&system));
}

fn verify_database(system: &System) -> Command {
    let mut verify = system.rpm("rpmdb");
    verify.arg("--verifydb");
    verify
}

#[tokio::test]
async fn a_dnf_killed_during_the_transaction_is_repaired_in_the_same_attempt() {
    let (_repository, system) = system_with_blocking_update();
    let plan = check_and_stage(&system).await;
    let kill = async {
        wait_for_blocked_scriptlet(&system).await;
        fs::remove_file(system.root().join("hold")).unwrap();
        kill_dnf(&system);
    };
    let (outcome, ()) = tokio::join!(apply(&system, &plan.id), kill);
    assert_eq!(outcome, TransactionOutcome::Complete);
    assert_eq!(system.packages(), name_set(["alpha-2-1", "beta-2-1", "fresh-1-1"]));
}

#[tokio::test]
async fn an_interrupted_transaction_is_rolled_back_to_the_previous_packages() {
    let (_repository, system) = system_with_blocking_update();
    let before = system.packages();
    let plan = check_and_stage(&system).await;
    plans::store_transaction_attempts(&system.layout, &plan.id, TransactionDirection::Apply, 2)
        .unwrap();
    let kill = async {
        wait_for_blocked_scriptlet(&system).await;
        fs::remove_file(system.root().join("hold")).unwrap();
        kill_dnf(&system);
    };
    let mut dnf = spawn_transaction(&system, &plan);
    kill.await;
    dnf.wait().unwrap();
    assert_eq!(roll_back(&system, &plan.id).await, TransactionOutcome::Complete);
    assert_eq!(system.packages(), before);
    run(&mut verify_database(&system));
}

#[tokio::test]
async fn a_plan_interrupted_at_any_point_can_be_fully_finished_or_rolled_back() {
    const PACKAGES: usize = 8;
    let names: Vec<String> = (0..PACKAGES).map(|i| format!("many{i}")).collect();
    let many = |version| names.iter().map(move |name| Package::new(name, version).data_files(60));
    let repository = Repository::with(&many("1").collect::<Vec<_>>());
    let old: Vec<String> = names.iter().map(|name| format!("{name}-1-1")).collect();
    let old: Vec<&str> = old.iter().map(String::as_str).collect();
    let newer = many("2").map(|package| package.tag("Requires: fresh"));
    repository.add(&newer.chain([Package::new("fresh", "1")]).collect::<Vec<_>>());
    let (mut half_way, deadline) = (0, clock::time_since_boot() + Duration::from_secs(300));
    for cut in 0..PACKAGES {
        let system = System::with(&repository, &old);
        let before = system.packages();
        let plan = check_and_stage(&system).await;
        plans::store_transaction_attempts(&system.layout, &plan.id, TransactionDirection::Apply, 1)
            .unwrap();
        // Kill dnf four times while it installs new versions, and four times while it erases old
        // ones.
        let while_installing = cut % 4 < 2;
        let file = format!("usr/share/many{cut}/{}", if while_installing { "2" } else { "1" });
        let file = system.root().join(file);
        let mut dnf = spawn_transaction(&system, &plan);
        while file.exists() != while_installing {
            assert!(clock::time_since_boot() < deadline, "{}", file.display());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        dnf.kill().unwrap();
        dnf.wait().unwrap();
        let now = system.packages();
        half_way += usize::from(names_with_prefix(&now, "many").count() > PACKAGES);
        if cut % 2 == 0 {
            assert_eq!(
                apply(&system, &plan.id).await,
                TransactionOutcome::Complete,
                "{cut}: {now:?}"
            );
            let after = system.packages();
            assert_eq!(
                (after.len(), names_with_prefix(&after, "many").count()),
                (PACKAGES + 1, PACKAGES)
            );
            assert!(
                names_with_prefix(&after, "many").all(|name| name.ends_with("-2-1")),
                "{after:?}"
            );
        } else {
            assert_eq!(
                roll_back(&system, &plan.id).await,
                TransactionOutcome::Complete,
                "{cut}: {now:?}"
            );
            assert_eq!(system.packages(), before, "{cut}: {now:?}");
        }
        run(system.rpm("rpm").arg("-Va"));
        let left = run(Command::new("find").arg(system.root()).args(["-name", "*;*"]));
        assert_eq!(left, "", "{cut}: {now:?}");
        run(&mut verify_database(&system));
    }
    assert!(half_way >= PACKAGES / 2, "only {half_way} kills hit the middle of the transaction");
}

fn names_with_prefix<'a>(
    packages: &'a BTreeSet<String>,
    prefix: &'a str,
) -> impl Iterator<Item = &'a String> {
    packages.iter().filter(move |name| name.starts_with(prefix))
}

#[tokio::test]
async fn a_plan_is_refused_while_another_dnf_runs_and_the_refusal_names_it() {
    let (repository, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    repository.add(&[Package::new("slow", "1").script("%post", BLOCKING_SCRIPTLET)]);
    system.write("hold", "");
    let mut dnf = system.command("dnf");
    let dnf = dnf.args(["-q", "-y", "--refresh", "install", "slow"]);
    let mut dnf = dnf.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let deadline = clock::time_since_boot() + Duration::from_secs(60);
    while !system.packages().contains("slow-1-1") {
        assert!(
            clock::time_since_boot() < deadline,
            "timed out waiting for dnf to install the package slow"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.starts_with("dnf (pid ") && reason.contains("/.rpm.lock"), "{reason}");
    fs::remove_file(system.root().join("hold")).unwrap();
    assert!(dnf.wait().unwrap().success());
    plans::clear_transaction_outcome(&system.layout, &plan.id, TransactionDirection::Apply)
        .unwrap();
    assert_eq!(apply(&system, &plan.id).await, TransactionOutcome::Complete);
}

#[tokio::test]
async fn progress_is_reported_while_the_transaction_runs() {
    let (_repository, system) = system_with_blocking_update();
    let plan = check_and_stage(&system).await;
    let read_progress = async {
        wait_for_blocked_scriptlet(&system).await;
        let reported = progress::plan_progress(&system.layout, &plan.id);
        fs::remove_file(system.root().join("hold")).unwrap();
        reported.unwrap()
    };
    let (outcome, reported) = tokio::join!(apply(&system, &plan.id), read_progress);
    assert_eq!(outcome, TransactionOutcome::Complete);
    assert_eq!(reported.doing, "installing");
    assert!(reported.percent < 100 && reported.step.contains("alpha-2-1"), "{reported:?}");
}

/// Kills the dnf process that works on this test system, and no other.
fn kill_dnf(system: &System) {
    let root = system.installroot();
    let mut killed = 0;
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        let command = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        if command.split(|byte| *byte == 0).any(|word| word == root.as_bytes()) {
            let pid = rustix::process::Pid::from_raw(pid).unwrap();
            rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
            killed += 1;
        }
    }
    assert_eq!(killed, 1);
}
