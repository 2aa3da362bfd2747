//! Tests the executor's D-Bus service, and the clients for systemd and logind, on a real bus with
//! fake services.

#![allow(clippy::disallowed_methods)] // tests start the programs they test
#![allow(clippy::unwrap_used, clippy::expect_used)] // also outside of test functions

mod fakes;
mod many_units;

use std::{collections::BTreeSet, future, os::fd::OwnedFd, path::Path, time::Duration};

use fakes::{FakeLogind, FakeNetworkManager, RebootResponse};
use lockkeeper_agent::network::is_connection_metered;
use lockkeeper_api::{
    EXECUTOR_BUS_NAME, EXECUTOR_OBJECT_PATH, Json,
    executor::{ExecutorProxy, RebootReport},
};
use lockkeeper_core::health::Evidence;
use lockkeeper_executor::{
    ExecutorContext,
    serve::{self, DbusServiceError},
};
use lockkeeper_host::boot;
use lockkeeper_systemd::{Systemd, jobs::UnitJobOutcome, login::LogindRebootResponse};
use support::bus::Bus;
use tempfile::TempDir;
use tokio::{task::JoinHandle, time::timeout};
use zbus::{Connection, Variant, wire::StructureBuilder};

/// The timeout for each step of a test.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
/// An idle timeout for the executor that is longer than any test.
const NEVER_IDLE: Duration = Duration::from_secs(3600);

struct RunningExecutor {
    task: JoinHandle<Result<(), DbusServiceError>>,
    state: TempDir,
}

/// Executor state files that deny failed releases (`channel/releases.json`) and a failed container
/// image (`recreated.json`).
const RELEASES_JSON: &str = r#"{"schema":1,"current":null,"denied":["1.0.0","2.0.0"]}"#;
const RECREATED_JSON: &str = r#"{"schema":1,"cycle":null,"changes":[],"pulled":[],"denied":[
    {"engine":"docker","reference":"web:1","id":"sha256:0123456789abcdef","why":"it is unhealthy"}]}"#;

/// Starts the executor on `bus`, accepting calls from `users`. Returns once it owns its bus name.
async fn start_executor(bus: &Bus, users: Vec<u32>, idle: Duration) -> RunningExecutor {
    let connection = bus.connect().await;
    let state = tempfile::tempdir().unwrap();
    let context = ExecutorContext::new(
        state.path(),
        Systemd::new(connection.clone()),
        Vec::new(),
        state.path(),
    );
    let watcher = bus.connect().await;
    let task = tokio::spawn(async move {
        serve::serve_dbus_until_idle(&connection, context, users, idle, future::pending()).await
    });
    timeout(STEP_TIMEOUT, async {
        while !executor_name_has_owner(&watcher).await {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("the executor should acquire its bus name");
    RunningExecutor { task, state }
}

async fn executor_name_has_owner(bus: &Connection) -> bool {
    let daemon = zbus::fdo::DBusProxy::new(bus).await.unwrap();
    daemon.name_has_owner(EXECUTOR_BUS_NAME.try_into().unwrap()).await.unwrap()
}

fn current_uid() -> u32 {
    rustix::process::getuid().as_raw()
}

/// Returns the name and message of a D-Bus error reply. Panics on any other result.
fn error_reply<T>(result: zbus::Result<T>) -> (String, String) {
    match result {
        Err(zbus::Error::MethodError(name, text, _)) => {
            (name.to_string(), text.unwrap_or_default())
        }
        Err(other) => panic!("expected a method error, got {other:?}"),
        Ok(_) => panic!("expected an error, but the call succeeded"),
    }
}

/// Returns a dummy argument of the given D-Bus type.
fn dummy_argument(signature: &str) -> Variant<'static> {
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
    let _served = start_executor(&bus, vec![current_uid() + 1], NEVER_IDLE).await;
    let client = bus.connect().await;
    let executor =
        zbus::Proxy::new(&client, EXECUTOR_BUS_NAME, EXECUTOR_OBJECT_PATH, EXECUTOR_BUS_NAME);
    let executor = executor.await.unwrap();
    let xml = executor.introspect().await.unwrap();
    let is_lockkeeper_interface =
        |interface: &&str| !interface.starts_with("org.freedesktop.DBus.");
    let interfaces = xml.split("<interface name=\"").skip(1).filter(is_lockkeeper_interface);
    let mut refused = 0;
    for method in interfaces.flat_map(|interface| interface.split("<method name=\"").skip(1)) {
        let name = method.split('"').next().unwrap();
        let inputs = method.lines().filter(|line| line.contains("direction=\"in\""));
        let types = inputs.map(|line| line.split("type=\"").nth(1)?.split('"').next());
        let arguments = types.map(|signature| dummy_argument(signature.unwrap()));
        let response =
            match arguments.fold(StructureBuilder::new(), StructureBuilder::append_field).build() {
                Ok(arguments) => executor.call_method(name, &arguments).await,
                // A structure cannot be empty.
                Err(_) => executor.call_method(name, &()).await,
            };
        let (error, text) = error_reply(response);
        assert_eq!(error, "org.lockkeeper1.Error.AccessDenied", "{name}: {text}");
        assert!(
            text.starts_with(&format!("permission denied for {name}:"))
                && text.contains(&format!("user {} ", current_uid())),
            "{text}"
        );
        refused += 1;
    }
    assert!(refused >= 37, "only {refused} methods were found in {xml}");
}

#[tokio::test]
async fn invalid_arguments_are_rejected_before_any_action() {
    let bus = Bus::start();
    let login = FakeLogind::new(RebootResponse::Accepted);
    let requests = login.requests.clone();
    let _login = login.serve(bus.connect().await).await;
    let _served = start_executor(&bus, vec![current_uid()], NEVER_IDLE).await;
    let client = bus.connect().await;
    let executor = ExecutorProxy::new(&client).await.unwrap();
    let assert_invalid = |(name, text): (String, String), expected: &str| {
        assert_eq!(name, "org.lockkeeper1.Error.InvalidArgument", "{text}");
        assert!(text.contains(expected), "{text}");
    };
    assert_invalid(error_reply(executor.stage_plan("../../etc").await), "../../etc");
    assert_invalid(error_reply(executor.describe_staged_plan("../../etc").await), "../../etc");
    assert_invalid(error_reply(executor.staged_changelogs("x", "").await), "\"x\"");
    assert_invalid(error_reply(executor.install_plan(&"A".repeat(64)).await), "AAAA");
    assert_invalid(error_reply(executor.restart_stale_services("x").await), "\"x\"");
    assert_invalid(error_reply(executor.verify_health_and_versions("x", false).await), "\"x\"");
    assert_invalid(error_reply(executor.confirm_update("x").await), "\"x\"");
    assert_invalid(
        error_reply(executor.request_reboot("now", false).await),
        "\"now\" is not a boot id",
    );
    assert_invalid(error_reply(executor.restore_workloads(1_000_000).await), "1000000 s");
    assert!(requests.lock().unwrap().is_empty());
}

#[tokio::test]
async fn missing_plan_gives_the_unknown_plan_error() {
    let bus = Bus::start();
    let _served = start_executor(&bus, vec![current_uid()], NEVER_IDLE).await;
    let client = bus.connect().await;
    let executor = ExecutorProxy::new(&client).await.unwrap();
    let id = "0".repeat(64);
    for error in [
        error_reply(executor.describe_staged_plan(&id).await),
        error_reply(executor.staged_changelogs(&id, "").await),
    ] {
        assert_eq!(error.0, "org.lockkeeper1.Error.UnknownPlan", "{}", error.1);
    }
}

#[tokio::test]
async fn error_message_includes_its_causes() {
    let bus = Bus::start();
    let _served = start_executor(&bus, vec![current_uid()], NEVER_IDLE).await;
    let client = bus.connect().await;
    let executor = ExecutorProxy::new(&client).await.unwrap();
    // There is no systemd on this bus.
    let (name, text) = error_reply(executor.record_workloads().await);
    assert_eq!(name, "org.lockkeeper1.Error.Failed");
    assert!(text.starts_with("ListUnitsByPatterns failed: "), "{text}");
    assert!(text.contains("org.freedesktop.systemd1"), "{text}");
}

#[tokio::test]
async fn idle_executor_exits_and_releases_its_bus_name() {
    let bus = Bus::start();
    let served = start_executor(&bus, vec![current_uid()], Duration::from_millis(50)).await;
    timeout(STEP_TIMEOUT, served.task).await.expect("the executor should exit").unwrap().unwrap();
    assert!(!executor_name_has_owner(&bus.connect().await).await);
}

#[tokio::test]
async fn executor_keeps_running_during_a_call() {
    let bus = Bus::start();
    // The call takes longer than the executor's idle timeout.
    let login = FakeLogind {
        delay: Duration::from_millis(1500),
        ..FakeLogind::new(RebootResponse::Accepted)
    };
    let _login = login.serve(bus.connect().await).await;
    let _manager = fakes::FakeSystemd::default().serve(bus.connect().await).await;
    let client = bus.connect().await;
    let executor = ExecutorProxy::new(&client).await.unwrap();
    let served = start_executor(&bus, vec![current_uid()], Duration::from_millis(700)).await;
    let response = executor.request_reboot(&boot::boot_id().unwrap(), false).await.unwrap();
    assert_eq!(response.parse().unwrap(), RebootReport::Accepted);
    timeout(STEP_TIMEOUT, served.task).await.expect("the executor should exit").unwrap().unwrap();
}

#[tokio::test]
async fn executor_exits_when_the_bus_closes() {
    let bus = Bus::start();
    let served = start_executor(&bus, vec![current_uid()], NEVER_IDLE).await;
    drop(bus);
    let end = timeout(STEP_TIMEOUT, served.task).await.expect("the executor should exit").unwrap();
    assert!(matches!(end, Err(DbusServiceError::Closed)), "{end:?}");
}

#[tokio::test]
async fn the_call_that_activates_the_program_is_answered() {
    let program = Path::new(env!("CARGO_BIN_EXE_lockkeeper-executor"));
    let bus = Bus::start_with(Some((EXECUTOR_BUS_NAME, program)));
    let client = bus.connect().await;
    let executor = ExecutorProxy::new(&client).await.unwrap();
    let call = timeout(STEP_TIMEOUT, executor.request_reboot("now", false))
        .await
        .expect("the call should get a reply");
    let (name, _) = error_reply(call);
    let expected = if current_uid() == 0 { "InvalidArgument" } else { "AccessDenied" };
    assert_eq!(name, format!("org.lockkeeper1.Error.{expected}"));
    // The activated executor supports introspection.
    let object =
        zbus::Proxy::new(&client, EXECUTOR_BUS_NAME, EXECUTOR_OBJECT_PATH, EXECUTOR_BUS_NAME);
    let text = object.await.unwrap().introspect().await.unwrap();
    for method in [
        "Check",
        "Stage",
        "Apply",
        "RebootEvidence",
        "Record",
        "Workloads",
        "RestartStale",
        "PullImages",
        "UpdateContainers",
        "UndoContainers",
        "Restore",
        "Verify",
        "Confirm",
        "Reboot",
    ] {
        assert!(text.contains(&format!("<method name=\"{method}\">")), "{method}: {text}");
    }
}

#[tokio::test]
async fn reboot_request_must_match_the_current_boot_id_and_soft_reboot_count() {
    let bus = Bus::start();
    let login = FakeLogind::new(RebootResponse::Accepted);
    let requests = login.requests.clone();
    let _login = login.serve(bus.connect().await).await;
    let mut manager = fakes::FakeSystemd::default();
    manager.soft_reboots = Some(2);
    let _manager = manager.serve(bus.connect().await).await;
    let _served = start_executor(&bus, vec![current_uid()], NEVER_IDLE).await;
    let executor = ExecutorProxy::new(&bus.connect().await).await.unwrap();
    let kernel = boot::boot_id().unwrap();
    for (boot, report) in [
        (kernel.clone(), RebootReport::AlreadyHappened),
        (format!("{kernel}+1"), RebootReport::AlreadyHappened),
        (format!("{kernel}+2"), RebootReport::Accepted),
    ] {
        let response = executor.request_reboot(&boot, false).await.unwrap();
        assert_eq!(response.parse().unwrap(), report, "{boot}");
    }
    // Soft reboots are disabled by default, so a full reboot is requested.
    assert_eq!(*requests.lock().unwrap(), ["RebootWithFlags 1"]);
}

#[tokio::test]
async fn boot_id_is_the_kernels_if_systemd_does_not_count_soft_reboots() {
    let bus = Bus::start();
    let systemd = Systemd::new(bus.connect().await);
    assert!(systemd.current_boot_id().await.is_err());
    let _manager = fakes::FakeSystemd::default().serve(bus.connect().await).await;
    assert_eq!(systemd.soft_reboot_count().await.unwrap(), None);
    assert_eq!(systemd.current_boot_id().await.unwrap().0, boot::boot_id().unwrap());
}

#[tokio::test]
async fn soft_reboot_and_kexec_respect_inhibitors_and_never_fall_back() {
    let bus = Bus::start();
    let login = FakeLogind::new(RebootResponse::InvalidFlags);
    let requests = login.requests.clone();
    let (systemd, _served) = start_logind(&bus, login).await;
    assert!(systemd.soft_reboot().await.is_err());
    assert!(systemd.reboot_by_kexec().await.is_err());
    assert_eq!(*requests.lock().unwrap(), ["RebootWithFlags 5", "RebootWithFlags 3"]);
    let bus = Bus::start();
    let inhibitors = vec![inhibitor("shutdown", "block")];
    let login = FakeLogind { inhibitors, ..FakeLogind::new(RebootResponse::Accepted) };
    let requests = login.requests.clone();
    let (systemd, _served) = start_logind(&bus, login).await;
    assert!(matches!(systemd.soft_reboot().await.unwrap(), LogindRebootResponse::Refused(_)));
    assert!(matches!(systemd.reboot_by_kexec().await.unwrap(), LogindRebootResponse::Refused(_)));
    assert!(requests.lock().unwrap().is_empty());
}

/// Starts a fake logind, and returns a client for it and the connection that serves it.
async fn start_logind(bus: &Bus, login: FakeLogind) -> (Systemd, Connection) {
    let served = login.serve(bus.connect().await).await;
    (Systemd::new(bus.connect().await), served)
}

fn inhibitor(what: &str, mode: &str) -> (String, String, String, String, u32, u32) {
    (what.to_owned(), "backup".to_owned(), "nightly".to_owned(), mode.to_owned(), 0, 1)
}

#[tokio::test]
async fn blocking_inhibitor_refuses_the_reboot_without_a_logind_request() {
    let bus = Bus::start();
    let mut login = FakeLogind::new(RebootResponse::Accepted);
    login.inhibitors = vec![inhibitor("sleep", "block"), inhibitor("shutdown:idle", "block")];
    let requests = login.requests.clone();
    let (systemd, _served) = start_logind(&bus, login).await;
    let reasons = vec!["backup inhibits shutdown: nightly".to_owned()];
    assert_eq!(systemd.check_inhibitors().await, Evidence::Yes { reasons });
    let response = systemd.reboot().await.unwrap();
    assert!(
        matches!(&response, LogindRebootResponse::Refused(why) if why.contains("nightly")),
        "{response:?}"
    );
    assert!(requests.lock().unwrap().is_empty());
}

#[tokio::test]
async fn without_logind_or_inhibitor_files_shutdown_is_not_inhibited() {
    let bus = Bus::start();
    let systemd = Systemd::new(bus.connect().await);
    // Inhibitor files survive a restart of logind, and the test host may have some.
    let inhibitor_files = std::fs::read_dir("/run/systemd/inhibit").into_iter().flatten().count();
    let evidence = systemd.check_inhibitors().await;
    assert_eq!(evidence == Evidence::No, inhibitor_files == 0, "{evidence:?}");
}

#[tokio::test]
async fn reboot_has_logind_check_inhibitors_and_access_denied_is_a_refusal() {
    let bus = Bus::start();
    let login = FakeLogind::new(RebootResponse::AccessDenied);
    let requests = login.requests.clone();
    let (systemd, _served) = start_logind(&bus, login).await;
    let response = systemd.reboot().await.unwrap();
    assert!(matches!(response, LogindRebootResponse::Refused(_)), "{response:?}");
    assert_eq!(*requests.lock().unwrap(), ["RebootWithFlags 1"]);
}

#[tokio::test]
async fn reboot_falls_back_to_a_plain_request_if_logind_rejects_the_flag() {
    let bus = Bus::start();
    let login = FakeLogind::new(RebootResponse::InvalidFlags);
    let requests = login.requests.clone();
    let (systemd, _served) = start_logind(&bus, login).await;
    assert!(matches!(systemd.reboot().await.unwrap(), LogindRebootResponse::Accepted));
    assert_eq!(*requests.lock().unwrap(), ["RebootWithFlags 1", "Reboot false"]);
}

#[tokio::test]
async fn shutdown_already_in_progress_counts_as_accepted() {
    for (preparing, accepted) in [(true, true), (false, false)] {
        let bus = Bus::start();
        let login = FakeLogind { preparing, ..FakeLogind::new(RebootResponse::InProgress) };
        let (systemd, _served) = start_logind(&bus, login).await;
        let response = systemd.reboot().await.unwrap();
        assert_eq!(matches!(response, LogindRebootResponse::Accepted), accepted, "{response:?}");
    }
}

#[tokio::test]
async fn jobs_are_awaited_even_when_they_end_before_systemd_answers() {
    let bus = Bus::start();
    let manager = fakes::FakeSystemd::default();
    let reset = manager.reset.clone();
    let _manager = manager.serve(bus.connect().await).await;
    let systemd = Systemd::new(bus.connect().await);
    let names = ["good.service", "bad.service", "none.service"].map(str::to_owned);
    let results = timeout(STEP_TIMEOUT, systemd.start_units(&names, STEP_TIMEOUT))
        .await
        .expect("the jobs should finish")
        .unwrap();
    assert_eq!(results["good.service"], UnitJobOutcome::Done);
    assert_eq!(results["bad.service"], UnitJobOutcome::Failed("failed".to_owned()));
    let UnitJobOutcome::Refused(why) = &results["none.service"] else { panic!("{results:?}") };
    assert!(why.contains("not found"), "{why}");
    assert_eq!(*reset.lock().unwrap(), names);
    // On a second call over the same connection, `Subscribe` fails with `AlreadySubscribed`.
    let again = systemd.start_units(&names[..1], STEP_TIMEOUT).await.unwrap();
    assert_eq!(again["good.service"], UnitJobOutcome::Done);
}

#[tokio::test]
async fn unfinished_job_is_reported_as_timed_out() {
    let bus = Bus::start();
    let _manager = fakes::FakeSystemd::default().serve(bus.connect().await).await;
    let systemd = Systemd::new(bus.connect().await);
    let names = ["slow.service", "good.service"].map(str::to_owned);
    let results = systemd.start_units(&names, Duration::from_secs(3)).await.unwrap();
    assert_eq!(results["slow.service"], UnitJobOutcome::TimedOut);
    assert_eq!(results["good.service"], UnitJobOutcome::Done);
}

#[tokio::test]
async fn unknown_unit_is_skipped_but_missing_systemd_is_an_error() {
    let bus = Bus::start();
    let systemd = Systemd::new(bus.connect().await);
    let names = ["gone.service".to_owned()];
    assert!(systemd.restart_facts_by_unit(&names).await.is_err());
    let _manager = fakes::FakeSystemd::default().serve(bus.connect().await).await;
    assert!(systemd.restart_facts_by_unit(&names).await.unwrap().is_empty());
}

#[tokio::test]
async fn lingering_users_are_listed_except_root() {
    let bus = Bus::start();
    let users =
        vec![(1001, "bob", true), (0, "root", true), (1000, "alice", true), (1002, "eve", false)];
    let (systemd, _served) =
        start_logind(&bus, FakeLogind { users, ..FakeLogind::new(RebootResponse::Accepted) }).await;
    let found = systemd.lingering_users().await.unwrap();
    let found: Vec<(&str, String)> =
        found.iter().map(|u| (u.name.as_str(), u.service_manager_unit_name())).collect();
    let expected = [("alice", "user@1000.service"), ("bob", "user@1001.service")];
    assert_eq!(found, expected.map(|(name, unit)| (name, unit.to_owned())));
}

#[tokio::test]
async fn machines_without_a_service_are_listed_and_machined_is_optional() {
    let bus = Bus::start();
    let systemd = Systemd::new(bus.connect().await);
    assert!(systemd.manually_started_guests().await.unwrap().is_empty());
    let machines = fakes::FakeMachined(vec![
        ("db", "systemd-nspawn", "systemd-nspawn@db.service"),
        ("scratch", "systemd-nspawn", "machine-scratch.scope"),
        ("vm", "libvirt-qemu", "machine-qemu.scope"),
    ]);
    let _machines = machines.serve(bus.connect().await).await;
    let found = systemd.manually_started_guests().await.unwrap();
    assert_eq!(found.iter().map(|found| found.name.as_str()).collect::<Vec<_>>(), ["scratch"]);
}

#[tokio::test]
async fn allow_lifts_only_the_named_denial() {
    let bus = Bus::start();
    let served = start_executor(&bus, vec![current_uid()], NEVER_IDLE).await;
    std::fs::create_dir(served.state.path().join("channel")).unwrap();
    std::fs::write(served.state.path().join("channel/releases.json"), RELEASES_JSON).unwrap();
    std::fs::write(served.state.path().join("recreated.json"), RECREATED_JSON).unwrap();
    let executor = ExecutorProxy::new(&bus.connect().await).await.unwrap();
    for (name, expected) in
        [("2.0.0", ["release 2.0.0"]), ("web:1", ["image web:1 (docker, 0123456789ab)"])]
    {
        let denials = executor.list_denied_updates().await.unwrap().parse().unwrap();
        let lift = denials.find_denials_to_lift(&BTreeSet::new(), name).unwrap();
        assert_eq!(lift.descriptions(), expected);
        executor.allow_denied_updates(Json::new(&lift).unwrap()).await.unwrap();
    }
    let denials = executor.list_denied_updates().await.unwrap().parse().unwrap();
    assert_eq!(denials.releases.keys().map(ToString::to_string).collect::<Vec<_>>(), ["1.0.0"]);
    assert!(denials.images.is_empty());
}

#[tokio::test]
async fn connection_is_metered_only_if_network_manager_reports_it() {
    let bus = Bus::start();
    assert!(
        !is_connection_metered(&bus.connect().await).await.unwrap(),
        "NetworkManager is not running"
    );
    for (metered_state, expected) in [(0, false), (1, true), (2, false), (3, true), (4, false)] {
        let manager = FakeNetworkManager(Some(metered_state)).serve(bus.connect().await).await;
        assert_eq!(
            is_connection_metered(&bus.connect().await).await.unwrap(),
            expected,
            "{metered_state}"
        );
        manager.close().await.unwrap();
    }
    let _failing = FakeNetworkManager(None).serve(bus.connect().await).await;
    let why = is_connection_metered(&bus.connect().await).await.unwrap_err().to_string();
    assert!(why.contains("simulated failure"), "{why}");
}

#[tokio::test]
async fn unstaged_plan_is_reported_as_blocked_before_it_starts() {
    let bus = Bus::start();
    let _served = start_executor(&bus, vec![current_uid()], NEVER_IDLE).await;
    let executor = ExecutorProxy::new(&bus.connect().await).await.unwrap();
    let response = executor.describe_refusal(&"ab".repeat(32)).await.unwrap();
    let why = response.parse().unwrap();
    assert!(why.unwrap().contains("is not staged"));
}
