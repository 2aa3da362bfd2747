//! Runs `rebootctl doctor` and the lock commands as processes against a real etcd.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod lock_commands;

use std::{cell::RefCell, path::Path, time::Duration};

use jiff::Timestamp;
use lockkeeper_core::{
    lock::{
        change::{SemaphoreAdminOp, SemaphoreChange},
        semaphore::{GroupHalt, LockSlotHolder},
    },
    reason::Reason,
};
use lockkeeper_lock::{
    LockStore, NodeRecord,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use serde_json::Value;
use support::{bus::Bus, claims, etcd::Cluster, hub, wait::eventually};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::restricted_etcd::{EtcdRelease, RestrictedEtcd};

const PREFIX: &str = "/lockkeeper/v1";

/// The exit code and JSON output of one `rebootctl doctor` run.
struct DoctorReport {
    exit_code: i32,
    document: Value,
}

impl DoctorReport {
    fn codes(&self) -> Vec<&str> {
        self.findings().iter().map(|finding| finding["code"].as_str().unwrap()).collect()
    }

    fn findings(&self) -> &Vec<Value> {
        self.document["findings"].as_array().unwrap()
    }

    fn finding(&self, code: &str) -> (&str, Vec<&str>) {
        let has_code = |finding: &&Value| finding["code"] == code;
        let found = self.findings().iter().find(has_code);
        let found = found.unwrap_or_else(|| panic!("no {code}: {:?}", self.findings()));
        let commands = found["commands"].as_array().unwrap().iter();
        (found["text"].as_str().unwrap(), commands.map(|c| c.as_str().unwrap()).collect())
    }
}

async fn rebootctl(arguments: &[&str]) -> (i32, String) {
    run(rebootctl_command().args(arguments)).await
}

#[expect(clippy::disallowed_methods, reason = "runs the real binary")]
fn rebootctl_command() -> Command {
    Command::new(env!("CARGO_BIN_EXE_rebootctl"))
}

async fn run(program: &mut Command) -> (i32, String) {
    let output = program.output().await.unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    (output.status.code().unwrap(), text + &String::from_utf8(output.stderr).unwrap())
}

async fn doctor(endpoints: &[String]) -> DoctorReport {
    let mut arguments = vec!["doctor", "--json"];
    arguments.extend(endpoints.iter().flat_map(|url| ["--endpoint", url]));
    parse_report(rebootctl(&arguments).await)
}

fn parse_report((code, text): (i32, String)) -> DoctorReport {
    let document: Value = serde_json::from_str(&text).unwrap_or_else(|e| panic!("{e}: {text}"));
    assert_eq!(document["trouble"], code == 6, "{text}");
    DoctorReport { exit_code: code, document }
}

/// Runs `doctor` repeatedly until `is_expected` accepts its codes. Prints the findings whenever their
/// codes change, which explains a timeout.
async fn wait_for_report(
    endpoints: &[String],
    what: &str,
    is_expected: impl Fn(&[&str]) -> bool,
) -> DoctorReport {
    let last = RefCell::new(None);
    eventually(&format!("doctor finds {what}"), || async {
        let report = doctor(endpoints).await;
        let codes = Some(report.codes().join(" "));
        if last.replace(codes.clone()) != codes {
            eprintln!("waiting for {what}, doctor finds: {}", report.document["findings"]);
        }
        Some(report).filter(|report| is_expected(&report.codes()))
    })
    .await
}

async fn wait_for_finding(endpoints: &[String], code: &str) -> DoctorReport {
    wait_for_report(endpoints, code, |found| found.contains(&code)).await
}

async fn wait_for_exact_findings(endpoints: &[String], codes: &[&str]) -> DoctorReport {
    wait_for_report(endpoints, &format!("{codes:?} and no more"), |found| found == codes).await
}

fn store(cluster: &Cluster) -> LockStore {
    LockStore::Etcd(EtcdStore::new(
        &EtcdConnectionSettings::insecure(&cluster.endpoints(), Duration::from_secs(5)),
        PREFIX,
    ))
}

fn holder(node: &str, name: &str, nonce: &str) -> LockSlotHolder {
    LockSlotHolder { name: name.to_owned(), nonce: nonce.to_owned(), ..claims::holder(node) }
}

fn record(name: &str, phase: &str) -> NodeRecord {
    NodeRecord {
        name: name.to_owned(),
        phase: phase.to_owned(),
        text: Reason::default(),
        service: "in-service".to_owned(),
        instance: None,
        report: None,
        address: None,
    }
}

/// Publishes a node's record and waits for its heartbeat. The heartbeat continues until the
/// returned store is dropped.
async fn publish_live_node(cluster: &Cluster, node: &str, record: &NodeRecord) -> LockStore {
    let agent = store(cluster);
    agent.publish_node_record(node, record).await.unwrap();
    eventually(&format!("{node} has a heartbeat"), || async {
        agent.alive_nodes().await.unwrap().contains(node).then_some(())
    })
    .await;
    agent
}

/// Publishes a node's record and removes its heartbeat, as if its agent had died.
async fn publish_dead_node(cluster: &Cluster, node: &str, record: &NodeRecord) {
    drop(publish_live_node(cluster, node, record).await);
    let key = format!("{PREFIX}/alive/{node}");
    cluster.client().await.delete(key, None).await.unwrap();
}

async fn acquire_slot(cluster: &Cluster, claim: &LockSlotHolder) {
    let groups = ["default".to_owned()];
    store(cluster).acquire_slots(&groups, claim, |_| {}).await.unwrap();
}

#[tokio::test]
async fn three_healthy_members_are_reported_healthy_in_text_and_json() {
    let cluster = Cluster::start(3).await;
    let endpoints = cluster.endpoints();
    let report = wait_for_finding(&endpoints, "etcd-well").await;
    assert_eq!((report.exit_code, report.codes()), (0, vec!["etcd-well", "lock-well"]));
    let (text, _) = report.finding("etcd-well");
    let leader = cluster.leader().await;
    assert!(text.ends_with(&format!("3 voting members, all healthy, 2 needed; m{leader} leads")));
    let (code, text) = rebootctl(&["doctor", "--endpoint", &endpoints[0]]).await;
    assert_eq!(code, 0, "{text}");
    assert!(text.starts_with("ok       etcd-well: etcd 3."), "{text}");
}

#[tokio::test]
async fn a_dead_member_is_reported_with_commands_to_remove_and_replace_it() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(2);
    cluster.wait_until_ready().await;
    // The surviving members may still be electing a leader.
    let report =
        wait_for_exact_findings(&cluster.endpoints(), &["member-silent", "lock-well"]).await;
    assert_eq!(report.exit_code, 6);
    let (text, commands) = report.finding("member-silent");
    assert!(text.starts_with("etcd member m2 (id "), "{text}");
    let id = text.split("(id ").nth(1).unwrap().split(')').next().unwrap();
    let etcdctl = format!("etcdctl --endpoints={}", cluster.endpoints()[..2].join(","));
    assert!(commands[1].starts_with(&format!("{etcdctl} member remove {id} ")), "{commands:?}");
    let peer = format!("http://{}:2380", cluster.address(2));
    let add = format!("{etcdctl} member add m2 --learner --peer-urls={peer} ");
    assert!(commands[2].starts_with(&add), "{commands:?}");
    // Check that the suggested `member remove` fixes the problem.
    let mut client = cluster.client().await;
    client.member_remove(u64::from_str_radix(id, 16).unwrap()).await.unwrap();
    let report = wait_for_finding(&cluster.endpoints()[..2], "two-members").await;
    assert_eq!(report.exit_code, 0, "{:?}", report.findings());
}

#[tokio::test]
async fn a_lost_quorum_is_reported_and_the_suggested_recovery_works() {
    let mut cluster = Cluster::start(3).await;
    acquire_slot(&cluster, &holder("a", "web-1", "n")).await;
    let agent = publish_live_node(&cluster, "a", &record("web-1", "applying")).await;
    // A member restarted with `--force-new-cluster` drops entries that it does not know to be
    // committed. It learns of a commit only with the next entry, so write a few more.
    let mut survivor = etcd_client::Client::connect([&cluster.endpoints()[0]], None).await.unwrap();
    for _ in 0..3 {
        survivor.put("any", "", None).await.unwrap();
    }
    cluster.kill(1);
    cluster.kill(2);
    let report = wait_for_finding(&cluster.endpoints(), "quorum-lost").await;
    assert_eq!(report.exit_code, 6);
    assert_eq!(report.codes(), ["quorum-lost", "member-silent", "member-silent"]);
    let (text, commands) = report.finding("quorum-lost");
    assert!(text.starts_with("1 of etcd's 3 voting members respond, 2 are needed"), "{text}");
    let survivor = &cluster.endpoints()[0];
    let expected = [
        "systemctl start etcd  # on m1 (",
        "systemctl start etcd  # on m2 (",
        "cp -a /var/lib/etcd /var/lib/etcd.copy  # on m0 (",
        "echo ETCD_FORCE_NEW_CLUSTER=true >> /etc/default/etcd  # only on m0 (",
        "systemctl start etcd  # on m0 (",
        &format!("rebootctl status --endpoint {survivor}  # "),
    ];
    let is_suggested = |want: &&str| commands.iter().any(|command| command.starts_with(want));
    assert!(expected.iter().all(is_suggested), "{commands:?}");
    cluster.restart_alone(0).await;
    let report = wait_for_finding(&cluster.endpoints()[..1], "one-member").await;
    assert_eq!(report.exit_code, 0, "{:?}", report.findings());
    let views = agent.view_groups(&["default".to_owned()]).await.unwrap();
    assert!(views["default"].slots.is_held_by("a", "n"), "the slot is still held");
}

/// Runs `doctor` as the unprivileged etcd user that nodes use.
async fn doctor_as_agent(etcd: &RestrictedEtcd) -> DoctorReport {
    let (endpoints, password) = (etcd.cluster.endpoints(), etcd.password_file());
    let mut arguments = vec!["doctor", "--json", "--user", "agent", "--password-file"];
    arguments.push(password.to_str().unwrap());
    arguments.extend(endpoints.iter().flat_map(|url| ["--endpoint", url]));
    parse_report(rebootctl(&arguments).await)
}

#[tokio::test]
async fn a_restricted_etcd_is_reported_healthy_with_a_note_on_missing_details() {
    for (release, limitation) in [
        (EtcdRelease::AllRestricted, Some("members-unlisted")),
        (EtcdRelease::MemberListAllowed, Some("members-half-seen")),
        (EtcdRelease::StatusAllowed, None),
    ] {
        let etcd = RestrictedEtcd::start(3, release).await;
        let report = eventually("doctor reports etcd as healthy", || async {
            Some(doctor_as_agent(&etcd).await)
                .filter(|report| report.codes().contains(&"etcd-well"))
        })
        .await;
        let expected: Vec<&str> =
            limitation.into_iter().chain(["etcd-well", "lock-well"]).collect();
        assert_eq!((report.exit_code, report.codes()), (0, expected), "{release:?}");
        if let Some(code) = limitation {
            assert!(
                report.finding(code).1[0].contains(" --user=root --password-file root.password"),
                "{:?}",
                report.findings()
            );
        }
    }
}

#[tokio::test]
async fn a_lost_quorum_is_reported_although_login_needs_a_quorum() {
    let mut etcd = RestrictedEtcd::start(3, EtcdRelease::MemberListAllowed).await;
    etcd.kill(1);
    etcd.kill(2);
    let report = eventually("doctor reports the lost quorum", || async {
        Some(doctor_as_agent(&etcd).await).filter(|report| report.codes().contains(&"quorum-lost"))
    })
    .await;
    let (text, commands) = report.finding("quorum-lost");
    assert!(text.starts_with("1 of the 3 members at your endpoints"), "{text}");
    assert!(commands[0].starts_with("systemctl start etcd  # on 127."), "{commands:?}");
    assert!(commands.iter().any(|command| command.starts_with("cp -a /var/lib/etcd")));
}

#[tokio::test]
async fn an_unreachable_etcd_is_reported() {
    let mut cluster = Cluster::start(1).await;
    cluster.kill(0);
    let report = doctor(&cluster.endpoints()).await;
    assert_eq!((report.exit_code, report.codes()), (6, vec!["etcd-unreachable"]));
    assert!(report.finding("etcd-unreachable").0.contains("connection refused"));
}

#[tokio::test]
async fn a_full_database_is_reported_and_the_suggested_commands_fix_it() {
    let cluster = Cluster::start_with(1, &["--quota-backend-bytes", "200000"]).await;
    let mut client = cluster.client().await;
    while client.put("big", vec![b'x'; 60_000], None).await.is_ok() {}
    let report = wait_for_finding(&cluster.endpoints(), "alarm-no-space").await;
    assert_eq!(report.exit_code, 6);
    let (text, commands) = report.finding("alarm-no-space");
    assert!(text.starts_with("etcd member m0 has raised the alarm NOSPACE"), "{text}");
    let shell =
        lockkeeper_host::command::HostCommand::new("/bin/sh").args(["-ec", &commands.join("\n")]);
    let done = shell.run_unchecked().await.unwrap();
    assert!(done.status.success(), "{commands:?}: {done:?}");
    client.put("small", "", None).await.unwrap();
    assert_eq!(doctor(&cluster.endpoints()).await.exit_code, 0);
}

#[tokio::test]
async fn a_learner_is_reported_with_commands_to_promote_it_or_remove_it_if_dead() {
    let mut cluster = Cluster::start(1).await;
    cluster.add_learner(true).await;
    let endpoint = &cluster.endpoints()[..1];
    let report = wait_for_finding(endpoint, "learner").await;
    assert_eq!(report.exit_code, 6, "the only voter's machine waits: {:?}", report.findings());
    assert!(report.finding("learner").1[0].contains(" member promote "));
    cluster.kill(1);
    assert!(
        wait_for_finding(endpoint, "learner-ill").await.finding("learner-ill").1[1]
            .contains("member remove")
    );
}

#[tokio::test]
async fn a_dead_slot_holder_is_reported_with_an_unlock_command() {
    let cluster = Cluster::start(1).await;
    let endpoint = &cluster.endpoints()[0];
    acquire_slot(&cluster, &holder("a", "web-1", "n")).await;
    publish_dead_node(&cluster, "a", &record("web-1", "applying")).await;
    let report = doctor(&cluster.endpoints()).await;
    assert_eq!(report.exit_code, 6);
    let (text, commands) = report.finding("holder-ghost");
    assert!(text.contains("web-1 (a) holds a slot of group default"), "{text}");
    let unlock = commands[1].split("  # ").next().unwrap();
    assert_eq!(unlock, format!("rebootctl unlock a --endpoint {endpoint} --group default"));
    let words: Vec<&str> = unlock.split(' ').skip(1).collect();
    assert_eq!(rebootctl(&words).await.0, 0);
    let report = doctor(&cluster.endpoints()).await;
    assert_eq!(report.exit_code, 0);
    assert_eq!(report.codes(), ["node-silent", "one-member", "etcd-well"]);
}

#[tokio::test]
async fn a_rebooting_holder_is_not_reported_as_dead() {
    let cluster = Cluster::start(1).await;
    acquire_slot(&cluster, &holder("a", "web-1", "n")).await;
    publish_dead_node(&cluster, "a", &record("web-1", "rebooting")).await;
    let report = doctor(&cluster.endpoints()).await;
    assert_eq!((report.exit_code, report.codes()[0]), (0, "holder-down"));
    let _back = publish_live_node(&cluster, "a", &record("web-1", "verifying")).await;
    assert_eq!(
        doctor(&cluster.endpoints()).await.codes(),
        ["one-member", "etcd-well", "lock-well"]
    );
}

#[tokio::test]
async fn a_hub_client_is_reported_as_dead_only_when_overdue() {
    let cluster = Cluster::start(1).await;
    let client = hub::client(&hub::serve(store(&cluster), hub::NO_DELAY_POLICY).await);
    client
        .acquire_slots(&["default".to_owned()], &holder("a", "web-1", "n"), |_| {})
        .await
        .unwrap();
    let report = doctor(&cluster.endpoints()).await;
    assert_eq!(
        (report.exit_code, report.codes()),
        (0, vec!["one-member", "etcd-well", "lock-well"])
    );
    client.publish_node_record("a", &record("web-1", "failed")).await.unwrap();
    doctor(&cluster.endpoints()).await.finding("holder-failed");
    // This FleetLock client has no agent, and acquired its slot in 1970.
    let late = holder("b", "web-2", lockkeeper_lock::fleetlock::wire::FLEET_LOCK_NONCE);
    store(&cluster).acquire_slots(&["db".to_owned()], &late, |_| {}).await.unwrap();
    assert!(doctor(&cluster.endpoints()).await.finding("holder-ghost").0.starts_with("web-2 (b)"));
}

#[tokio::test]
async fn a_machine_with_a_new_id_is_recognised_by_its_name() {
    let cluster = Cluster::start(1).await;
    acquire_slot(&cluster, &holder("old", "web-1", "n")).await;
    publish_dead_node(&cluster, "old", &record("web-1", "rebooting")).await;
    let _new = publish_live_node(&cluster, "new", &record("web-1", "steady")).await;
    let report = doctor(&cluster.endpoints()).await;
    assert_eq!(report.exit_code, 6);
    let (text, commands) = report.finding("holder-replaced");
    assert!(text.contains("web-1 (old)") && text.contains("now has the id new"), "{text}");
    assert!(commands[0].starts_with("rebootctl unlock old "), "{commands:?}");
    let change = SemaphoreChange {
        op: SemaphoreAdminOp::Unlock("old".to_owned()),
        by: "an admin".into(),
        reason: Reason::default(),
    };
    store(&cluster).apply_semaphore_change("default", &change).await.unwrap();
    let report = doctor(&cluster.endpoints()).await;
    let (_, commands) = report.finding("node-replaced");
    let keys: Vec<&str> = commands
        .iter()
        .map(|c| c.split(" del ").nth(1).unwrap().split(' ').next().unwrap())
        .collect();
    assert_eq!(keys, ["/lockkeeper/v1/nodes/old", "/lockkeeper/v1/service/old"]);
    for key in keys {
        assert_eq!(cluster.client().await.delete(key, None).await.unwrap().deleted(), 1);
    }
    assert_eq!(
        doctor(&cluster.endpoints()).await.codes(),
        ["one-member", "etcd-well", "lock-well"]
    );
}

#[tokio::test]
async fn halts_manual_locks_and_unreadable_locks_are_reported_for_every_group() {
    let cluster = Cluster::start(1).await;
    let store = store(&cluster);
    let change = |op| SemaphoreChange { op, by: "an admin".into(), reason: "because".into() };
    let halt = GroupHalt {
        reason: "web.service failed".into(),
        by: "web-1".into(),
        since: Timestamp::UNIX_EPOCH,
        release: Some("p".to_owned()),
        expires: None,
        node: None,
    };
    store
        .apply_semaphore_change("web", &change(SemaphoreAdminOp::Halt { halt, for_secs: None }))
        .await
        .unwrap();
    store
        .apply_semaphore_change("db", &change(SemaphoreAdminOp::Lock(holder("b", "db-1", ""))))
        .await
        .unwrap();
    let newer = r#"{"schema":2,"max":1,"holders":[]}"#;
    let key = format!("{PREFIX}/groups/odd/slots");
    cluster.client().await.put(key, newer, None).await.unwrap();
    let report = doctor(&cluster.endpoints()).await;
    assert_eq!(report.exit_code, 6);
    assert!(
        report.finding("halted").0.contains("group web is halted by web-1: web.service failed")
    );
    assert!(report.finding("held-by-hand").0.contains("db-1 (b) holds a slot of group db"));
    let (text, _) = report.finding("lock-unreadable");
    assert!(text.contains("group odd") && text.contains("newer lockkeeper"), "{text}");
}

/// A simulated machine: a configuration root, and a private D-Bus that starts timedated on demand.
struct Machine {
    root: TempDir,
    bus: Bus,
}

impl Machine {
    fn new(configuration: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        let etc = root.path().join("etc/lockkeeper");
        std::fs::create_dir_all(&etc).unwrap();
        std::fs::write(etc.join("lockkeeper.toml"), configuration).unwrap();
        let timedated = ("org.freedesktop.timedate1", Path::new("/lib/systemd/systemd-timedated"));
        Self { root, bus: Bus::start_with(Some(timedated)) }
    }

    async fn doctor(&self) -> DoctorReport {
        let mut call = rebootctl_command();
        call.env("DBUS_SYSTEM_BUS_ADDRESS", self.bus.address());
        call.args(["doctor", "--json", "--config-root"]).arg(self.root.path());
        parse_report(run(&mut call).await)
    }

    #[expect(clippy::disallowed_methods, reason = "runs the real agent for a simulated machine")]
    fn spawn_agent(&self) -> Child {
        let mut agent = Command::new(env!("CARGO_BIN_EXE_lockkeeperd"));
        agent.env("DBUS_SYSTEM_BUS_ADDRESS", self.bus.address()).env_remove("NOTIFY_SOCKET");
        agent.arg("--config-root").arg(self.root.path());
        let state = self.root.path().join("state");
        std::fs::create_dir(&state).unwrap();
        agent.arg("--state-dir").arg(state).kill_on_drop(true).spawn().unwrap()
    }
}

#[tokio::test]
async fn doctor_checks_the_lock_in_the_machines_configuration() {
    let cluster = Cluster::start(1).await;
    let etcd =
        format!("strategy = \"etcd-lock\"\n[etcd]\nendpoints = [{:?}]\n", cluster.endpoints()[0]);
    let machine = Machine::new(&etcd);
    let without_agent = machine.doctor().await;
    assert_eq!(without_agent.exit_code, 6);
    let (_, commands) = without_agent.finding("agent-silent");
    assert_eq!(commands[2], "systemctl enable --now lockkeeperd");
    let _agent = machine.spawn_agent();
    let report = eventually("the agent responds", || async {
        Some(machine.doctor().await).filter(|report| !report.codes().contains(&"agent-silent"))
    })
    .await;
    // Whether the clock is synchronized depends on the test host, but `doctor` must always be able
    // to find out.
    assert_eq!(report.exit_code, 0, "{:?}", report.findings());
    assert!(!report.codes().contains(&"clock-unknown"), "{:?}", report.findings());
    for code in ["one-member", "etcd-well", "lock-well"] {
        report.finding(code);
    }
}

#[tokio::test]
async fn an_invalid_configuration_is_reported_first() {
    let machine = Machine::new("strategy = \"etcd\"\n");
    let report = machine.doctor().await;
    assert_eq!(report.exit_code, 6);
    let (text, commands) = report.finding("configuration-bad");
    assert!(text.contains("strategy"), "{text}");
    assert_eq!(commands, ["rebootctl config check"]);
    let off = Machine::new("strategy = \"off\"\n").doctor().await;
    off.finding("strategy-off");
    assert!(!off.codes().iter().any(|code| code.contains("etcd")), "{:?}", off.codes());
}

#[tokio::test]
async fn a_machine_that_has_left_needs_no_agent() {
    let machine = Machine::new("strategy = \"etcd-lock\"\n");
    let drop_ins = machine.root.path().join("etc/lockkeeper/conf.d");
    std::fs::create_dir(&drop_ins).unwrap();
    std::fs::write(drop_ins.join("zz-left.toml"), "strategy = \"off\"\n").unwrap();
    let report = machine.doctor().await;
    let (_, commands) = report.finding("strategy-off");
    assert_eq!(commands, ["rebootctl join STRING  # or --endpoint URL"]);
    assert!(!report.codes().contains(&"agent-silent"), "{:?}", report.findings());
}

#[tokio::test]
async fn a_health_check_that_cannot_run_is_reported_before_any_update() {
    let machine =
        Machine::new("[[probe]]\nname = \"queue\"\ncommand = [\"/usr/local/bin/check-queue\"]\n");
    let checks_dir = machine.root.path().join("etc/lockkeeper/health.d");
    std::fs::create_dir(&checks_dir).unwrap();
    std::fs::write(checks_dir.join("10-disk.sh"), "#!/bin/sh\n").unwrap();
    let report = machine.doctor().await;
    let (text, _) = report.finding("check-cannot-run");
    assert!(text.contains("check 10-disk.sh cannot be run") && text.contains("not executable"));
    assert!(text.contains("probe queue cannot be run"), "{text}");
}

#[tokio::test]
async fn unlocking_an_installing_machine_prints_a_warning() {
    let cluster = Cluster::start(1).await;
    for (phase, warns) in [("applying", true), ("failed", false)] {
        let _agent = publish_live_node(&cluster, "a", &record("web-1", phase)).await;
        acquire_slot(&cluster, &holder("a", "web-1", "n")).await;
        let unlock = lockkeeper_host::command::HostCommand::new(env!("CARGO_BIN_EXE_rebootctl"));
        let done = unlock
            .args(["unlock", "web-1", "--endpoint", &cluster.endpoints()[0]])
            .run_unchecked()
            .await
            .unwrap();
        assert!(done.status.success(), "{done:?}");
        assert_eq!(done.stderr.contains("web-1 was last seen installing"), warns, "{done:?}");
    }
}
