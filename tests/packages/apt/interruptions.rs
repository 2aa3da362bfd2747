//! Tests apt transactions that meet a power cut, a killed process, or another running package
//! manager.

use std::{
    fs,
    os::unix::process::CommandExt as _,
    process::{Child, Command, Stdio},
};

use lockkeeper_api::executor::InstallReport;
use lockkeeper_apt::repository;
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_executor::packages::transaction::run_and_record_package_transaction;
use lockkeeper_packages::plans::{self, TransactionDirection, TransactionOutcome};

use super::{
    WAIT_TIMEOUT, apply,
    archive::{Archive, Package, readable_temp_dir, run},
    check_and_stage, failure_reason, file_names, refusal_reason,
    system::System,
    system_with_updates, wait_until,
};

/// Returns the package `many`, which has so many files that a test can interrupt its unpacking.
pub fn package_with_many_files(version: &str) -> Package {
    let package = Package::new("many", version);
    (0..3000).fold(package, |p, i| p.file(&format!("usr/share/many/{i}"), version.as_bytes()))
}

pub fn is_dpkg_journal_dirty(system: &System) -> bool {
    file_names(&system.root().join("var/lib/dpkg/updates"))
        .iter()
        .any(|name| name.starts_with(|c: char| c.is_ascii_digit()))
}

#[tokio::test]
async fn an_unpack_interrupted_by_a_power_cut_is_finished_offline_at_the_second_attempt() {
    let archive = Archive::with(&[package_with_many_files("1.0"), Package::new("alpha", "1.0")]);
    let system = System::with(&archive, &["many", "alpha"]);
    archive.publish(&[package_with_many_files("1.1"), Package::new("alpha", "1.1")]);
    let plan = check_and_stage(&system).await;
    drop(archive);

    // Simulate the first attempt: dpkg is killed and leaves its journal dirty.
    plans::store_transaction_attempts(&system.layout, &plan.id, TransactionDirection::Apply, 1)
        .unwrap();
    let dir = system.layout.plan_dir(&plan.id);
    let debs = plan.packages.iter().map(|package| repository::deb_path(&dir, package));
    let mut dpkg = spawn_quietly(system.dpkg().arg("--unpack").args(debs));
    let half_way = system.root().join("usr/share/many/100.dpkg-new");
    wait_until("dpkg unpacks", || half_way.exists()).await;
    dpkg.kill().unwrap();
    dpkg.wait().unwrap();
    assert!(is_dpkg_journal_dirty(&system));
    let states = system.versions();
    assert!(states["many"].starts_with("iHR"), "{states:?}");

    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(
        (system.version("many"), system.version("alpha")),
        ("ii 1.1".into(), "ii 1.1".into())
    );
    assert_eq!(system.read("usr/share/many/2999"), "1.1");
    assert!(!is_dpkg_journal_dirty(&system));
}

#[tokio::test]
async fn a_dpkg_killed_during_the_transaction_is_repaired_in_the_same_attempt() {
    let archive = Archive::with(&[package_with_many_files("1.0")]);
    let system = System::with(&archive, &["many"]);
    archive.publish(&[package_with_many_files("1.1")]);
    let plan = check_and_stage(&system).await;
    let report = apply_and_kill_dpkg(&system, &plan.id).await;
    assert_eq!(report, InstallReport::Applied);
    assert_eq!(system.version("many"), "ii 1.1");
}

/// Applies a plan that contains the package `many`, and kills dpkg while it unpacks that package.
pub async fn apply_and_kill_dpkg(system: &System, plan: &PlanId) -> InstallReport {
    let half_way = system.root().join("usr/share/many/100.dpkg-new");
    let kill = async {
        wait_until("dpkg unpacks", || half_way.exists()).await;
        kill_dpkg(system);
    };
    tokio::join!(apply(system, plan), kill).0
}

/// Kills the dpkg process that works on this test system, and no other.
pub fn kill_dpkg(system: &System) {
    let root = format!("--root={}", system.root().display());
    let mut killed = 0;
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        let command = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let words: Vec<_> = command.split(|byte| *byte == 0).collect();
        if words[0].ends_with(b"dpkg") && words.contains(&root.as_bytes()) {
            let pid = rustix::process::Pid::from_raw(pid).unwrap();
            rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
            killed += 1;
        }
    }
    assert_eq!(killed, 1);
}

pub fn spawn_quietly(command: &mut Command) -> Child {
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

/// Starts a real dpkg that holds its lock and blocks in a postinst until the test writes to the
/// FIFO `/go`.
async fn spawn_blocked_dpkg(system: &System) -> Child {
    let fifo = system.root().join("go");
    run(Command::new("mkfifo").arg(&fifo));
    let wait = ": > /at-work; read go < /go";
    let dir = readable_temp_dir();
    let deb = Package::new("slow", "1.0").script("postinst", wait).build(dir.path());
    let child = spawn_quietly(system.dpkg().arg("-i").arg(deb));
    let marker = system.root().join("at-work");
    wait_until("dpkg runs the postinst", || marker.exists()).await;
    child
}

#[tokio::test]
async fn a_plan_is_refused_while_another_package_manager_runs_and_the_refusal_names_it() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    let mut dpkg = spawn_blocked_dpkg(&system).await;
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.contains(&format!("dpkg (pid {})", dpkg.id())), "{reason}");
    assert!(reason.contains("var/lib/dpkg/lock"), "{reason}");
    assert_eq!(system.version("alpha"), "ii 1.0");

    fs::write(system.root().join("go"), "go\n").unwrap();
    assert!(dpkg.wait().unwrap().success());
    plans::clear_transaction_outcome(&system.layout, &plan.id, TransactionDirection::Apply)
        .unwrap();
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
}

#[tokio::test]
async fn a_plan_waits_for_another_package_manager_that_exits_in_time() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    let mut dpkg = spawn_blocked_dpkg(&system).await;
    let go = system.root().join("go");
    plans::store_transaction_attempts(&system.layout, &plan.id, TransactionDirection::Apply, 1)
        .unwrap();
    let transaction = run_and_record_package_transaction(
        &system.layout,
        &plan.id,
        TransactionDirection::Apply,
        WAIT_TIMEOUT,
    );
    let daily = system.root().join("var/lib/apt/daily_lock");
    let end = async {
        wait_until("the transaction waits", || daily.exists()).await;
        tokio::task::spawn_blocking(move || fs::write(go, "go\n").unwrap()).await.unwrap();
    };
    let (report, ()) = tokio::join!(transaction, end);
    assert_eq!(report.unwrap(), TransactionOutcome::Complete);
    assert!(dpkg.wait().unwrap().success());
}

#[tokio::test]
async fn the_daily_jobs_of_apt_are_waited_for() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    let lock = fs::File::create(system.root().join("var/lib/apt/daily_lock")).unwrap();
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).unwrap();
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.contains(&format!("(pid {})", std::process::id())), "{reason}");
    assert!(reason.contains("daily_lock"), "{reason}");
}

#[tokio::test]
async fn an_unprivileged_user_who_holds_the_daily_lock_is_not_waited_for() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    let lock = fs::File::create(system.root().join("var/lib/apt/daily_lock")).unwrap();
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).unwrap();
    // The child inherits the only descriptor of the lock, and ends when its input is closed.
    let mut user =
        Command::new("cat").uid(65534).stdin(Stdio::piped()).stderr(lock).spawn().unwrap();
    let outcome = run_and_record_package_transaction(
        &system.layout,
        &plan.id,
        TransactionDirection::Apply,
        WAIT_TIMEOUT,
    )
    .await;
    user.wait().unwrap();
    assert_eq!(outcome.unwrap(), TransactionOutcome::Complete);
}

#[tokio::test]
async fn a_second_attempt_that_cannot_proceed_is_a_failure_not_a_refusal() {
    let (_archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    plans::store_transaction_attempts(&system.layout, &plan.id, TransactionDirection::Apply, 1)
        .unwrap();
    fs::remove_dir_all(system.layout.plan_dir(&plan.id).join("debs")).unwrap();
    let reason = failure_reason(apply(&system, &plan.id).await);
    assert!(reason.contains("cannot be read"), "{reason}");
}

#[tokio::test]
async fn a_package_left_half_installed_at_the_new_version_is_unpacked_again() {
    let (archive, system) = system_with_updates();
    let plan = check_and_stage(&system).await;
    drop(archive);
    plans::store_transaction_attempts(&system.layout, &plan.id, TransactionDirection::Apply, 1)
        .unwrap();
    // In the state written below, apt sees 1.1 and has nothing to upgrade, but dpkg refuses to
    // configure the package.
    let path = "var/lib/dpkg/status";
    let status = system.read(path);
    let stanza = |stanza: &str| {
        if !stanza.trim_start().starts_with("Package: alpha\n") {
            return stanza.to_owned();
        }
        stanza
            .replace("install ok installed", "install reinstreq half-installed")
            .replace("1.0", "1.1")
    };
    let status: Vec<String> = status.split("\n\n").map(stanza).collect();
    system.write(path, &status.join("\n\n"));
    assert_eq!(system.version("alpha"), "iHR1.1");

    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(system.version("alpha"), "ii 1.1");
    assert_eq!(system.read("usr/share/alpha/version"), "1.1");
}

/// The OOM killer picks the largest process, so apt-get can die while its dpkg keeps running.
#[tokio::test]
async fn a_dpkg_that_outlives_its_apt_get_is_waited_for() {
    let archive = Archive::with(&[Package::new("alpha", "1.0"), Package::new("beta", "1.0")]);
    let system = System::with(&archive, &["alpha", "beta"]);
    // dpkg exits when it next reports to the killed apt-get. The postinst then runs again, and must
    // not block a second time.
    let wait = "[ ! -e /at-work ] || exit 0; : > /at-work; read go < /go";
    archive.publish(&[
        Package::new("alpha", "1.1").script("postinst", wait),
        Package::new("beta", "1.1"),
    ]);
    let plan = check_and_stage(&system).await;
    let fifo = system.root().join("go");
    run(Command::new("mkfifo").arg(&fifo));
    let kill = async {
        wait_until("dpkg runs the postinst", || system.root().join("at-work").exists()).await;
        let lists = system.layout.plan_dir(&plan.id).join("lists");
        kill_apt_get(&lists.display().to_string());
        // Long enough that a transaction that did not wait for dpkg would already have retried.
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        tokio::task::spawn_blocking(move || fs::write(fifo, "go\n")).await.unwrap().unwrap();
    };
    let (report, ()) = tokio::join!(apply(&system, &plan.id), kill);
    assert_eq!(report, InstallReport::Applied);
    assert_eq!(
        (system.version("alpha"), system.version("beta")),
        ("ii 1.1".into(), "ii 1.1".into())
    );
}

/// Kills the apt-get whose command line contains `argument`, but not its child processes.
fn kill_apt_get(argument: &str) {
    let mut killed = 0;
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        let command = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let command = String::from_utf8_lossy(&command);
        if command.starts_with("apt-get\0") && command.contains(argument) {
            let pid = rustix::process::Pid::from_raw(pid).unwrap();
            rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
            killed += 1;
        }
    }
    assert_eq!(killed, 1);
}
