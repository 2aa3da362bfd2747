//! Tests the executor's D-Bus service, and the clients for systemd and logind, on a real bus with
//! fake services.

#![allow(clippy::disallowed_methods)] // tests start the programs they test
#![allow(clippy::unwrap_used, clippy::expect_used)] // also outside of test functions

mod fakes;

use std::{collections::BTreeSet, future, os::fd::OwnedFd, path::Path, time::Duration};

use fakes::{Answer, Login, NetworkManager};
use lockkeeper_agent::network::is_metered;
use lockkeeper_api::{
    EXECUTOR_NAME, EXECUTOR_PATH, Json,
    executor::{ExecutorProxy, RebootReport},
};
use lockkeeper_core::workloads::health::Evidence;
use lockkeeper_executor::{
    Context,
    serve::{self, ServiceError},
};
use lockkeeper_host::boot;
use lockkeeper_systemd::{Systemd, jobs::Started, login::Rebooting};
use support::bus::Bus;
use tempfile::TempDir;
use tokio::{task::JoinHandle, time::timeout};
use zbus::{Connection, Variant, wire::StructureBuilder};

/// The timeout for each step of a test.
const DEADLINE: Duration = Duration::from_secs(20);
/// An idle timeout for the executor that is longer than any test.
const NEVER_IDLE: Duration = Duration::from_secs(3600);

struct Served {
    task: JoinHandle<Result<(), ServiceError>>,
    state: TempDir,
}

/// Executor state files that deny failed releases (`channel/releases.json`) and a failed container
/// image (`recreated.json`).
const RELEASES: &str = r#"{"schema":1,"current":null,"denied":["1.0.0","2.0.0"]}"#;
const RECREATED: &str = r#"{"schema":1,"cycle":null,"changes":[],"pulled":[],"denied":[
    {"engine":"docker","reference":"web:1","id":"sha256:0123456789abcdef","why":"it is unhealthy"}]}"#;

/// Starts the executor on `bus`, accepting calls from `users`. Returns once it owns its bus name.
async fn serve(bus: &Bus, users: Vec<u32>, idle: Duration) -> Served {
    let connection = bus.connect().await;
    let state = tempfile::tempdir().unwrap();
    let context =
        Context::new(state.path(), Systemd::new(connection.clone()), Vec::new(), state.path());
    let watcher = bus.connect().await;
    let task = tokio::spawn(async move {
        serve::serve(&connection, context, users, idle, future::pending()).await
    });
    timeout(DEADLINE, async {
        while !has_owner(&watcher).await {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("the executor should acquire its bus name");
    Served { task, state }
}

async fn has_owner(bus: &Connection) -> bool {
    let daemon = zbus::fdo::DBusProxy::new(bus).await.unwrap();
    daemon.name_has_owner(EXECUTOR_NAME.try_into().unwrap()).await.unwrap()
}

fn own_user() -> u32 {
    rustix::process::getuid().as_raw()
}

/// Returns the name and message of a D-Bus error reply. Panics on any other result.
fn reply<T>(result: zbus::Result<T>) -> (String, String) {
    match result {
        Err(zbus::Error::MethodError(name, text, _)) => {
            (name.to_string(), text.unwrap_or_default())
        }
        Err(other) => panic!("expected a method error, got {other:?}"),
        Ok(_) => panic!("expected an error, but the call succeeded"),
    }
}

/// Returns a dummy argument of the given D-Bus type.
fn argument(signature: &str) -> Variant<'static> {
    match signature {
        "s" => "".into(),
        "b" => false.into(),
        "t" => 0_u64.into(),
        "as" => Vec::<String>::new().into(),
        "h" => zbus::Fd::from(OwnedFd::from(tempfile::tempfile().unwrap())).into(),
        other => panic!("add an argument of type {other}"),
    }
}

#[tokio::test]
async fn every_method_refuses_another_user() {
    let bus = Bus::start();
    let _served = serve(&bus, vec![own_user() + 1], NEVER_IDLE).await;
    let client = bus.connect().await;
    let executor = zbus::Proxy::new(&client, EXECUTOR_NAME, EXECUTOR_PATH, EXECUTOR_NAME);
    let executor = executor.await.unwrap();
    let xml = executor.introspect().await.unwrap();
    let own = |interface: &&str| !interface.starts_with("org.freedesktop.DBus.");
    let interfaces = xml.split("<interface name=\"").skip(1).filter(own);
    let mut refused = 0;
    for method in interfaces.flat_map(|interface| interface.split("<method name=\"").skip(1)) {
        let name = method.split('"').next().unwrap();
        let inputs = method.lines().filter(|line| line.contains("direction=\"in\""));
        let types = inputs.map(|line| line.split("type=\"").nth(1)?.split('"').next());
        let arguments = types.map(|signature| argument(signature.unwrap()));
        let answer =
            match arguments.fold(StructureBuilder::new(), StructureBuilder::append_field).build() {
                Ok(arguments) => executor.call_method(name, &arguments).await,
                // A structure cannot be empty.
                Err(_) => executor.call_method(name, &()).await,
            };
        let (error, text) = reply(answer);
        assert_eq!(error, "org.lockkeeper1.Error.AccessDenied", "{name}: {text}");
        assert!(
            text.starts_with(name) && text.contains(&format!("user {} ", own_user())),
            "{text}"
        );
        refused += 1;
    }
    assert!(refused >= 37, "only {refused} methods were found in {xml}");
}

#[tokio::test]
async fn arguments_that_are_no_identifiers_are_refused_before_anything_is_done() {
    let bus = Bus::start();
    let login = Login::new(Answer::Yes);
    let asked = login.asked.clone();
    let _login = login.serve(bus.connect().await).await;
    let _served = serve(&bus, vec![own_user()], NEVER_IDLE).await;
    let client = bus.connect().await;
    let executor = ExecutorProxy::new(&client).await.unwrap();
    let invalid = |(name, text): (String, String), said: &str| {
        assert_eq!(name, "org.lockkeeper1.Error.InvalidArgument", "{text}");
        assert!(text.contains(said), "{text}");
    };
    invalid(reply(executor.stage("../../etc").await), "../../etc");
    invalid(reply(executor.describe("../../etc").await), "../../etc");
    invalid(reply(executor.changelogs("x", "").await), "\"x\"");
    invalid(reply(executor.apply(&"A".repeat(64)).await), "AAAA");
    invalid(reply(executor.restart_stale("x").await), "\"x\"");
    invalid(reply(executor.verify("x", false).await), "\"x\"");
    invalid(reply(executor.confirm("x").await), "\"x\"");
    invalid(reply(executor.reboot("now", false).await), "\"now\" is not a boot id");
    invalid(reply(executor.restore(1_000_000).await), "1000000 s");
    assert!(asked.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_plan_that_is_gone_is_told_from_one_that_cannot_be_read() {
    let bus = Bus::start();
    let _served = serve(&bus, vec![own_user()], NEVER_IDLE).await;
    let client = bus.connect().await;
    let executor = ExecutorProxy::new(&client).await.unwrap();
    let id = "0".repeat(64);
    for error in [reply(executor.describe(&id).await), reply(executor.changelogs(&id, "").await)] {
        assert_eq!(error.0, "org.lockkeeper1.Error.UnknownPlan", "{}", error.1);
    }
}

#[tokio::test]
async fn an_error_tells_its_whole_story() {
    let bus = Bus::start();
    let _served = serve(&bus, vec![own_user()], NEVER_IDLE).await;
    let client = bus.connect().await;
    let executor = ExecutorProxy::new(&client).await.unwrap();
    // There is no systemd on this bus.
    let (name, text) = reply(executor.record().await);
    assert_eq!(name, "org.lockkeeper1.Error.Failed");
    assert!(text.starts_with("ListUnitsByPatterns failed: "), "{text}");
    assert!(text.contains("org.freedesktop.systemd1"), "{text}");
}

#[tokio::test]
async fn it_leaves_and_frees_its_name_when_nobody_calls() {
    let bus = Bus::start();
    let served = serve(&bus, vec![own_user()], Duration::from_millis(50)).await;
    timeout(DEADLINE, served.task).await.expect("the executor should exit").unwrap().unwrap();
    assert!(!has_owner(&bus.connect().await).await);
}

#[tokio::test]
async fn it_stays_as_long_as_a_call_is_in_progress() {
    let bus = Bus::start();
    // The call takes longer than the executor's idle timeout.
    let login = Login { delay: Duration::from_millis(1500), ..Login::new(Answer::Yes) };
    let _login = login.serve(bus.connect().await).await;
    let _manager = fakes::Systemd::default().serve(bus.connect().await).await;
    let client = bus.connect().await;
    let executor = ExecutorProxy::new(&client).await.unwrap();
    let served = serve(&bus, vec![own_user()], Duration::from_millis(700)).await;
    let answer = executor.reboot(&boot::boot_id().unwrap(), false).await.unwrap();
    assert_eq!(answer.parse().unwrap(), RebootReport::Accepted);
    timeout(DEADLINE, served.task).await.expect("the executor should exit").unwrap().unwrap();
}

#[tokio::test]
async fn it_ends_when_the_bus_does() {
    let bus = Bus::start();
    let served = serve(&bus, vec![own_user()], NEVER_IDLE).await;
    drop(bus);
    let end = timeout(DEADLINE, served.task).await.expect("the executor should exit").unwrap();
    assert!(matches!(end, Err(ServiceError::Closed)), "{end:?}");
}

#[tokio::test]
async fn the_call_that_activates_the_program_is_answered() {
    let program = Path::new(env!("CARGO_BIN_EXE_lockkeeper-executor"));
    let bus = Bus::start_with(Some((EXECUTOR_NAME, program)));
    let client = bus.connect().await;
    let executor = ExecutorProxy::new(&client).await.unwrap();
    let call = timeout(DEADLINE, executor.reboot("now", false)).await.expect("the call should get a reply");
    let (name, _) = reply(call);
    let expected = if own_user() == 0 { "InvalidArgument" } else { "AccessDenied" };
    assert_eq!(name, format!("org.lockkeeper1.Error.{expected}"));
    // The activated executor supports introspection.
    let object = zbus::Proxy::new(&client, EXECUTOR_NAME, EXECUTOR_PATH, EXECUTOR_NAME);
    let text = object.await.unwrap().introspect().await.unwrap();
    for verb in [
        "Check",
        "Stage",
        "Apply",
        "RebootEvidence",
        "Record",
        "Workloads",
        "RestartStale",
        "PullImages",
        "Restore",
        "Verify",
        "Confirm",
        "Reboot",
    ] {
        assert!(text.contains(&format!("<method name=\"{verb}\">")), "{verb}: {text}");
    }
}

#[tokio::test]
async fn a_reboot_is_of_the_boot_it_was_asked_in_soft_reboots_counted() {
    let bus = Bus::start();
    let login = Login::new(Answer::Yes);
    let asked = login.asked.clone();
    let _login = login.serve(bus.connect().await).await;
    let mut manager = fakes::Systemd::default();
    manager.soft_reboots = Some(2);
    let _manager = manager.serve(bus.connect().await).await;
    let _served = serve(&bus, vec![own_user()], NEVER_IDLE).await;
    let executor = ExecutorProxy::new(&bus.connect().await).await.unwrap();
    let kernel = boot::boot_id().unwrap();
    for (boot, report) in [
        (kernel.clone(), RebootReport::AlreadyHappened),
        (format!("{kernel}+1"), RebootReport::AlreadyHappened),
        (format!("{kernel}+2"), RebootReport::Accepted),
    ] {
        let answer = executor.reboot(&boot, false).await.unwrap();
        assert_eq!(answer.parse().unwrap(), report, "{boot}");
    }
    // Soft reboots are disabled by default, so a full reboot is requested.
    assert_eq!(*asked.lock().unwrap(), ["RebootWithFlags 1"]);
}

#[tokio::test]
async fn a_systemd_that_counts_no_soft_reboots_has_the_kernels_boots_alone() {
    let bus = Bus::start();
    let systemd = Systemd::new(bus.connect().await);
    assert!(systemd.this_boot().await.is_err());
    let _manager = fakes::Systemd::default().serve(bus.connect().await).await;
    assert_eq!(systemd.soft_reboots().await.unwrap(), None);
    assert_eq!(systemd.this_boot().await.unwrap().0, boot::boot_id().unwrap());
}

#[tokio::test]
async fn a_short_way_respects_inhibitors_and_never_becomes_another_request() {
    let bus = Bus::start();
    let login = Login::new(Answer::InvalidFlags);
    let asked = login.asked.clone();
    let (systemd, _served) = logind(&bus, login).await;
    assert!(systemd.soft_reboot().await.is_err());
    assert!(systemd.reboot_by_kexec().await.is_err());
    assert_eq!(*asked.lock().unwrap(), ["RebootWithFlags 5", "RebootWithFlags 3"]);
    let bus = Bus::start();
    let inhibitors = vec![inhibitor("shutdown", "block")];
    let login = Login { inhibitors, ..Login::new(Answer::Yes) };
    let asked = login.asked.clone();
    let (systemd, _served) = logind(&bus, login).await;
    assert!(matches!(systemd.soft_reboot().await.unwrap(), Rebooting::Refused(_)));
    assert!(matches!(systemd.reboot_by_kexec().await.unwrap(), Rebooting::Refused(_)));
    assert!(asked.lock().unwrap().is_empty());
}

/// Starts a fake logind, and returns a client for it and the connection that serves it.
async fn logind(bus: &Bus, login: Login) -> (Systemd, Connection) {
    let served = login.serve(bus.connect().await).await;
    (Systemd::new(bus.connect().await), served)
}

fn inhibitor(what: &str, mode: &str) -> (String, String, String, String, u32, u32) {
    (what.to_owned(), "backup".to_owned(), "nightly".to_owned(), mode.to_owned(), 0, 1)
}

#[tokio::test]
async fn an_inhibitor_refuses_the_reboot_before_logind_is_asked() {
    let bus = Bus::start();
    let mut login = Login::new(Answer::Yes);
    login.inhibitors = vec![inhibitor("sleep", "block"), inhibitor("shutdown:idle", "block")];
    let asked = login.asked.clone();
    let (systemd, _served) = logind(&bus, login).await;
    let reasons = vec!["backup inhibits shutdown: nightly".to_owned()];
    assert_eq!(systemd.inhibitors().await, Evidence::Yes { reasons });
    let answer = systemd.reboot().await.unwrap();
    assert!(matches!(&answer, Rebooting::Refused(why) if why.contains("nightly")), "{answer:?}");
    assert!(asked.lock().unwrap().is_empty());
}

#[tokio::test]
async fn without_logind_nobody_inhibits_a_shutdown() {
    let bus = Bus::start();
    let systemd = Systemd::new(bus.connect().await);
    // Inhibitor files survive a restart of logind, and the test host may have some.
    let left = std::fs::read_dir("/run/systemd/inhibit").into_iter().flatten().count();
    let evidence = systemd.inhibitors().await;
    assert_eq!(evidence == Evidence::No, left == 0, "{evidence:?}");
}

#[tokio::test]
async fn logind_is_told_to_check_inhibitors_itself_and_its_no_is_a_refusal() {
    let bus = Bus::start();
    let login = Login::new(Answer::AccessDenied);
    let asked = login.asked.clone();
    let (systemd, _served) = logind(&bus, login).await;
    let answer = systemd.reboot().await.unwrap();
    assert!(matches!(answer, Rebooting::Refused(_)), "{answer:?}");
    assert_eq!(*asked.lock().unwrap(), ["RebootWithFlags 1"]);
}

#[tokio::test]
async fn a_logind_that_does_not_know_the_flag_gets_a_plain_request() {
    let bus = Bus::start();
    let login = Login::new(Answer::InvalidFlags);
    let asked = login.asked.clone();
    let (systemd, _served) = logind(&bus, login).await;
    assert!(matches!(systemd.reboot().await.unwrap(), Rebooting::Accepted));
    assert_eq!(*asked.lock().unwrap(), ["RebootWithFlags 1", "Reboot false"]);
}

#[tokio::test]
async fn a_shutdown_already_under_way_is_as_good_as_ours() {
    for (preparing, accepted) in [(true, true), (false, false)] {
        let bus = Bus::start();
        let login = Login { preparing, ..Login::new(Answer::InProgress) };
        let (systemd, _served) = logind(&bus, login).await;
        let answer = systemd.reboot().await.unwrap();
        assert_eq!(matches!(answer, Rebooting::Accepted), accepted, "{answer:?}");
    }
}

#[tokio::test]
async fn jobs_are_awaited_even_when_they_end_before_systemd_answers() {
    let bus = Bus::start();
    let manager = fakes::Systemd::default();
    let reset = manager.reset.clone();
    let _manager = manager.serve(bus.connect().await).await;
    let systemd = Systemd::new(bus.connect().await);
    let names = ["good.service", "bad.service", "none.service"].map(str::to_owned);
    let ends = timeout(DEADLINE, systemd.start(&names, DEADLINE)).await.expect("the jobs should finish").unwrap();
    assert_eq!(ends["good.service"], Started::Done);
    assert_eq!(ends["bad.service"], Started::Ended("failed".to_owned()));
    let Started::Refused(why) = &ends["none.service"] else { panic!("{ends:?}") };
    assert!(why.contains("not found"), "{why}");
    assert_eq!(*reset.lock().unwrap(), names);
    // On a second call over the same connection, `Subscribe` fails with `AlreadySubscribed`.
    let again = systemd.start(&names[..1], DEADLINE).await.unwrap();
    assert_eq!(again["good.service"], Started::Done);
}

#[tokio::test]
async fn a_job_that_does_not_end_in_time_is_late() {
    let bus = Bus::start();
    let _manager = fakes::Systemd::default().serve(bus.connect().await).await;
    let systemd = Systemd::new(bus.connect().await);
    let names = ["slow.service", "good.service"].map(str::to_owned);
    let ends = systemd.start(&names, Duration::from_secs(3)).await.unwrap();
    assert_eq!(ends["slow.service"], Started::Late);
    assert_eq!(ends["good.service"], Started::Done);
}

#[tokio::test]
async fn a_unit_that_systemd_does_not_know_is_no_failure_and_a_missing_systemd_is() {
    let bus = Bus::start();
    let systemd = Systemd::new(bus.connect().await);
    let names = ["gone.service".to_owned()];
    assert!(systemd.facts(&names).await.is_err());
    let _manager = fakes::Systemd::default().serve(bus.connect().await).await;
    assert!(systemd.facts(&names).await.unwrap().is_empty());
}

#[tokio::test]
async fn users_who_linger_are_found_and_root_is_none_of_them() {
    let bus = Bus::start();
    let users =
        vec![(1001, "bob", true), (0, "root", true), (1000, "alice", true), (1002, "eve", false)];
    let (systemd, _served) = logind(&bus, Login { users, ..Login::new(Answer::Yes) }).await;
    let found = systemd.lingering().await.unwrap();
    let found: Vec<(&str, String)> = found.iter().map(|u| (u.name.as_str(), u.manager())).collect();
    let expected = [("alice", "user@1000.service"), ("bob", "user@1001.service")];
    assert_eq!(found, expected.map(|(name, unit)| (name, unit.to_owned())));
}

#[tokio::test]
async fn machines_that_no_service_runs_are_named_and_without_machined_there_are_none() {
    let bus = Bus::start();
    let systemd = Systemd::new(bus.connect().await);
    assert!(systemd.machines_by_hand().await.unwrap().is_empty());
    let machines = fakes::Machines(vec![
        ("db", "systemd-nspawn", "systemd-nspawn@db.service"),
        ("scratch", "systemd-nspawn", "machine-scratch.scope"),
        ("vm", "libvirt-qemu", "machine-qemu.scope"),
    ]);
    let _machines = machines.serve(bus.connect().await).await;
    let found = systemd.machines_by_hand().await.unwrap();
    assert_eq!(
        found.iter().map(|found| found.name.as_str()).collect::<Vec<_>>(),
        ["scratch", "vm"]
    );
}

#[tokio::test]
async fn what_failed_is_denied_until_an_admin_lifts_it_and_nothing_else_is_lifted() {
    let bus = Bus::start();
    let served = serve(&bus, vec![own_user()], NEVER_IDLE).await;
    std::fs::create_dir(served.state.path().join("channel")).unwrap();
    std::fs::write(served.state.path().join("channel/releases.json"), RELEASES).unwrap();
    std::fs::write(served.state.path().join("recreated.json"), RECREATED).unwrap();
    let executor = ExecutorProxy::new(&bus.connect().await).await.unwrap();
    for (name, expected) in
        [("2.0.0", ["release 2.0.0"]), ("web:1", ["image web:1 (docker, 0123456789ab)"])]
    {
        let denials = executor.denied().await.unwrap().parse().unwrap();
        let lift = denials.named(&BTreeSet::new(), name).unwrap();
        assert_eq!(lift.words(), expected);
        executor.allow(Json::new(&lift).unwrap()).await.unwrap();
    }
    let denials = executor.denied().await.unwrap().parse().unwrap();
    assert_eq!(denials.releases.keys().map(ToString::to_string).collect::<Vec<_>>(), ["1.0.0"]);
    assert!(denials.images.is_empty());
}

#[tokio::test]
async fn a_connection_is_metered_when_network_manager_says_so_and_not_where_it_is_not_there() {
    let bus = Bus::start();
    assert!(!is_metered(&bus.connect().await).await.unwrap(), "NetworkManager is not running");
    for (says, expected) in [(0, false), (1, true), (2, false), (3, true), (4, false)] {
        let manager = NetworkManager(Some(says)).serve(bus.connect().await).await;
        assert_eq!(is_metered(&bus.connect().await).await.unwrap(), expected, "{says}");
        manager.close().await.unwrap();
    }
    let _ill = NetworkManager(None).serve(bus.connect().await).await;
    let why = is_metered(&bus.connect().await).await.unwrap_err().to_string();
    assert!(why.contains("simulated failure"), "{why}");
}

#[tokio::test]
async fn a_plan_that_would_be_refused_is_told_before_it_is_begun() {
    let bus = Bus::start();
    let _served = serve(&bus, vec![own_user()], NEVER_IDLE).await;
    let executor = ExecutorProxy::new(&bus.connect().await).await.unwrap();
    let said = executor.against(&"ab".repeat(32)).await.unwrap();
    let why = said.parse().unwrap();
    assert!(why.unwrap().contains("is not staged"));
}
