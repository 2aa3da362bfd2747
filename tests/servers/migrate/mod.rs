//! Runs `rebootctl migrate` as a process to import the locks of locksmith and airlock from a real
//! etcd.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod neighbours;
mod plans;
mod unattended;

use std::time::Duration;

use lockkeeper_core::{
    lock::{
        change::{SemaphoreAdminOp, SemaphoreChange},
        history::LockHistoryAction,
        semaphore::{LockGroupView, LockSlotHolder},
    },
    reason::Reason,
};
use lockkeeper_host::node;
use lockkeeper_lock::{
    LockStore,
    etcd::{EtcdConnectionSettings, EtcdStore},
    fleetlock::wire,
};
use lockkeeper_migrate::{ForeignLockProgram, plan_lock_import};
use lockkeeper_rebootctl::migrate;
use support::etcd::{AccessOptions, Cluster};
use tempfile::TempDir;
use tokio::process::Command;

use crate::tls_etcd::{CertificateAuthority, VALID_YEAR};

const PREFIX: &str = "/lockkeeper/v1";
const LOCKSMITH_PREFIX: &str = "coreos.com/updateengine/rebootlock";
const MACHINES: [&str; 2] =
    ["00112233445566778899aabbccddeeff", "1111111111114111a111111111111111"];

/// An etcd that holds both the lock to be migrated and lockkeeper's lock, and a configuration root
/// that points to it.
struct Fleet {
    etcd: Cluster,
    root: TempDir,
}

impl Fleet {
    async fn new(arguments: &[&str]) -> Self {
        let etcd = Cluster::start_with(1, arguments).await;
        let root = tempfile::tempdir().unwrap();
        let etc = root.path().join("etc/lockkeeper");
        std::fs::create_dir_all(&etc).unwrap();
        let text = format!("[etcd]\nendpoints = [{:?}]\n", etcd.endpoints()[0]);
        std::fs::write(etc.join("lockkeeper.toml"), text).unwrap();
        Self { etcd, root }
    }

    async fn with_v2_api() -> Self {
        Self::new(&["--enable-v2"]).await
    }

    #[expect(clippy::disallowed_methods, reason = "runs the real binary")]
    async fn migrate(&self, arguments: &[&str]) -> (i32, String) {
        let mut program = Command::new(env!("CARGO_BIN_EXE_rebootctl"));
        program.arg("migrate").args(arguments).args(["--endpoint", &self.etcd.endpoints()[0]]);
        let output = program.arg("--config-root").arg(self.root.path()).output().await.unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        (output.status.code().unwrap(), text + &String::from_utf8(output.stderr).unwrap())
    }

    /// Creates a semaphore as locksmith does: through the v2 API, and only if the key does not
    /// exist.
    async fn put_locksmith(&self, path: &str, value: &str) {
        put_locksmith(&self.etcd.endpoints()[0], path, value).await;
    }

    async fn put_airlock(&self, group: &str, value: &str) {
        let key = format!("com.coreos.airlock/groups/{group}/v1/semaphore");
        self.etcd.client().await.put(key, value, None).await.unwrap();
    }

    /// Returns all v2 keys and the v3 revision, so that a test can detect any write.
    async fn snapshot(&self) -> (String, i64) {
        let url = format!("{}/v2/keys/?recursive=true&sorted=true", self.etcd.endpoints()[0]);
        let body = send_form("GET", &url, "").await.split("\r\n\r\n").nth(1).unwrap().to_owned();
        (body, self.revision().await)
    }

    async fn revision(&self) -> i64 {
        let status = self.etcd.client().await.get("any", None).await.unwrap();
        status.header().unwrap().revision()
    }

    fn store(&self) -> LockStore {
        let access =
            EtcdConnectionSettings::insecure(&self.etcd.endpoints(), Duration::from_secs(5));
        LockStore::Etcd(EtcdStore::new(&access, PREFIX))
    }

    async fn view(&self, group: &str) -> LockGroupView {
        self.store().view_groups(&[group.to_owned()]).await.unwrap().remove(group).unwrap()
    }

    async fn set_max(&self, group: &str, max: u32) {
        let change = SemaphoreChange {
            op: SemaphoreAdminOp::SetMax(max),
            by: "alice".into(),
            reason: Reason::default(),
        };
        self.store().apply_semaphore_change(group, &change).await.unwrap();
    }
}

async fn put_locksmith(endpoint: &str, path: &str, value: &str) {
    let url = format!("{endpoint}/v2/keys/{LOCKSMITH_PREFIX}/{path}");
    let form = format!("prevExist=false&value={}", percent_encode(value));
    let response = send_form("PUT", &url, &form).await;
    assert!(response.contains("\"action\":\"create\""), "{response}");
}

fn percent_encode(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect::<Vec<_>>().concat()
}

/// Sends a form-encoded HTTP request, and returns the raw response with its headers.
async fn send_form(method: &str, url: &str, form: &str) -> String {
    request(method, url, "Content-Type: application/x-www-form-urlencoded", form).await
}

async fn request(method: &str, url: &str, head: &str, body: &str) -> String {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let (host, path) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
    let mut stream = tokio::net::TcpStream::connect(host).await.unwrap();
    let length = body.len();
    let text = format!(
        "{method} /{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{head}\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(text.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

fn holder(node: &str) -> LockSlotHolder {
    LockSlotHolder {
        name: node.to_owned(),
        nonce: String::new(),
        reason: String::new(),
        ..support::claims::holder(node)
    }
}

fn locksmith_semaphore(max: usize, holders: &[&str]) -> String {
    let semaphore = max - holders.len();
    format!(r#"{{"semaphore":{semaphore},"max":{max},"holders":{holders:?}}}"#)
}

#[tokio::test]
async fn a_locksmith_lock_is_previewed_then_migrated_and_a_rerun_changes_nothing() {
    let fleet = Fleet::with_v2_api().await;
    fleet.put_locksmith("semaphore", &locksmith_semaphore(2, &MACHINES)).await;
    fleet.put_locksmith("groups/db/semaphore", r#"{"semaphore":1,"max":1,"holders":null}"#).await;
    let before = fleet.snapshot().await;
    let ids = MACHINES.map(|machine| node::id_from_machine_id(machine).unwrap());

    let (code, dry) = fleet.migrate(&["locksmith", "--dry-run"]).await;
    let plan = format!(
        "db:\n  nothing to do\ndefault (new):\n  max 1 -> 2\n  lock {} (machine {})\n  lock {} \
         (machine {})\n",
        ids[0], MACHINES[0], ids[1], MACHINES[1]
    );
    assert_eq!((code, dry), (0, plan.clone()));
    assert_eq!(fleet.snapshot().await, before, "a dry run changes nothing");

    assert_eq!(fleet.migrate(&["locksmith"]).await, (0, plan));
    let after = fleet.snapshot().await;
    assert_eq!(after.0, before.0, "locksmith's keys are never written");
    let slots = fleet.view("default").await.slots;
    assert_eq!((slots.max, slots.holders.len()), (2, 2));
    for (id, machine) in ids.iter().zip(MACHINES) {
        let holder = slots.holder(id).unwrap();
        assert!(holder.is_manual());
        assert_eq!(holder.name, machine);
        assert_eq!(holder.reason, "held in locksmith when it was migrated");
    }
    let history = fleet.store().group_history("default").await.unwrap();
    let actions: Vec<_> = history.iter().map(|entry| entry.action).collect();
    assert_eq!(
        actions,
        [
            LockHistoryAction::LockedByHand,
            LockHistoryAction::MaxSet,
            LockHistoryAction::LockedByHand
        ]
    );

    let (code, again) = fleet.migrate(&["locksmith"]).await;
    assert_eq!(code, 0);
    assert!(again.contains("default:\n  nothing to do\n  has a slot already: "), "{again}");
    assert_eq!(fleet.snapshot().await, after, "the second run changes nothing");
}

#[tokio::test]
async fn a_migrated_airlock_holder_can_release_its_slot_through_the_hub() {
    let fleet = Fleet::new(&[]).await;
    fleet.put_airlock("default", r#"{"total_slots":3,"holders":["ab","cd"]}"#).await;
    let (code, text) = fleet.migrate(&["airlock"]).await;
    let plan = "default (new):\n  max 1 -> 3\n  lock ab\n  lock cd\n";
    assert_eq!((code, text.as_str()), (0, plan));
    let settle = Duration::ZERO;
    assert!(
        fleet
            .store()
            .end_polled_claim("default", "ab", wire::FLEET_LOCK_NONCE, settle)
            .await
            .unwrap()
    );
    let slots = fleet.view("default").await.slots;
    assert_eq!(slots.holders.iter().map(|h| h.node.as_str()).collect::<Vec<_>>(), ["cd"]);
}

#[tokio::test]
async fn invalid_groups_are_skipped_and_the_others_migrated() {
    let fleet = Fleet::with_v2_api().await;
    fleet.put_locksmith("semaphore", "garbage").await;
    fleet.put_locksmith("groups/web/semaphore", &locksmith_semaphore(1, &MACHINES[..1])).await;
    fleet.put_locksmith("groups/my+group/semaphore", &locksmith_semaphore(1, &[])).await;
    let (code, text) = fleet.migrate(&["locksmith", "--json"]).await;
    assert_eq!(code, 1, "{text}");
    let document: serde_json::Value = serde_json::from_str(&text).unwrap();
    let groups = &document["groups"];
    let why = groups["default"]["refused"].as_str().unwrap();
    assert!(why.contains("not a valid locksmith semaphore"), "{why}");
    let why = groups["my+group"]["refused"].as_str().unwrap();
    assert!(why.contains("is not a valid group name in lockkeeper"), "{why}");
    assert_eq!(groups["web"]["go"]["take"][0]["id"], MACHINES[0]);
    assert_eq!(fleet.store().group_names().await.unwrap(), ["web"]);
}

#[tokio::test]
async fn an_explicitly_set_max_is_not_overridden() {
    let fleet = Fleet::with_v2_api().await;
    fleet.set_max("default", 2).await;
    fleet.set_max("default", 1).await;
    fleet.put_locksmith("semaphore", &locksmith_semaphore(3, &MACHINES[..1])).await;
    let before = fleet.snapshot().await;
    let (code, text) = fleet.migrate(&["locksmith"]).await;
    assert_eq!(code, 1);
    assert!(text.contains("max is 3 in locksmith, but was set to 1 in lockkeeper"), "{text}");
    assert_eq!(fleet.snapshot().await, before);
    fleet.set_max("default", 3).await;
    assert_eq!(fleet.migrate(&["locksmith"]).await.0, 0);
    assert_eq!(fleet.view("default").await.slots.holders.len(), 1);
}

#[tokio::test]
async fn a_concurrent_lock_stops_the_migration_halfway_and_is_reported() {
    let fleet = Fleet::new(&[]).await;
    fleet.set_max("default", 2).await;
    fleet.put_airlock("default", r#"{"total_slots":2,"holders":["ab","cd"]}"#).await;
    let access = EtcdConnectionSettings::insecure(&fleet.etcd.endpoints(), Duration::from_secs(5));
    let found = ForeignLockProgram::Airlock.parse_semaphores(
        &migrate::read_foreign_lock_etcd_keys(ForeignLockProgram::Airlock, &access).await.unwrap(),
        |_| None,
    );
    let store = fleet.store();
    let mut plan = plan_lock_import(
        ForeignLockProgram::Airlock,
        &found,
        &migrate::read_destination_groups_before_import(&store, &found).await.unwrap(),
    );
    let competitor = holder("xy");
    let change = SemaphoreChange {
        op: SemaphoreAdminOp::Lock(competitor),
        by: "bob".into(),
        reason: Reason::default(),
    };
    store.apply_semaphore_change("default", &change).await.unwrap();

    migrate::apply_lock_migration(&store, &mut plan, &"alice".into()).await.unwrap();
    assert!(plan.is_incomplete());
    let summary = plan.to_string();
    assert!(summary.starts_with("default: stopped halfway: "), "{summary}");
    assert!(summary.ends_with("; run this again\n"), "{summary}");
    let holders = fleet.view("default").await.slots.holders;
    assert_eq!(holders.iter().map(|h| h.node.as_str()).collect::<Vec<_>>(), ["ab", "xy"]);
    let (code, again) = fleet.migrate(&["airlock"]).await;
    assert_eq!(code, 1);
    assert!(again.contains("3 machines would hold a slot, including"), "{again}");
}

#[tokio::test]
async fn a_single_group_can_be_migrated() {
    let fleet = Fleet::with_v2_api().await;
    fleet.put_locksmith("semaphore", &locksmith_semaphore(2, &[])).await;
    fleet.put_locksmith("groups/web/semaphore", &locksmith_semaphore(2, &[])).await;
    let output = fleet.migrate(&["locksmith", "--group", "web"]).await;
    assert_eq!(output, (0, "web (new):\n  max 1 -> 2\n".to_owned()));
    assert_eq!(fleet.store().group_names().await.unwrap(), ["web"]);
}

#[tokio::test]
async fn without_a_source_lock_there_is_nothing_to_migrate() {
    let fleet = Fleet::with_v2_api().await;
    for source in ["locksmith", "airlock"] {
        let text = format!("nothing to migrate: no {source} semaphore was found\n");
        assert_eq!(fleet.migrate(&[source]).await, (0, text));
    }
}

#[tokio::test]
async fn a_disabled_v2_api_is_distinguished_from_a_missing_lock() {
    let fleet = Fleet::new(&["--enable-v2=false"]).await;
    let before = fleet.revision().await;
    let (code, text) = fleet.migrate(&["locksmith"]).await;
    assert_eq!(code, 5, "{text}");
    assert!(text.contains("--enable-v2"), "{text}");
    assert_eq!(fleet.revision().await, before);
}

#[tokio::test]
async fn an_unreachable_etcd_is_not_mistaken_for_an_empty_lock() {
    let mut fleet = Fleet::with_v2_api().await;
    fleet.etcd.kill(0);
    for source in ["locksmith", "airlock"] {
        let (code, text) = fleet.migrate(&[source]).await;
        assert_eq!(code, 5, "{text}");
        assert!(text.contains("connection refused"), "{text}");
    }
}

#[tokio::test]
async fn migration_fails_if_the_machines_lock_is_not_in_etcd() {
    let fleet = Fleet::with_v2_api().await;
    let file = fleet.root.path().join("etc/lockkeeper/lockkeeper.toml");
    std::fs::write(file, "strategy = \"reboot\"\n").unwrap();
    let (code, text) = fleet.migrate(&["locksmith"]).await;
    assert_eq!(code, 1);
    assert!(text.contains("this machine's lock is not in etcd"), "{text}");
}

#[tokio::test]
async fn the_v2_api_is_read_with_client_certificates() {
    let ca = CertificateAuthority::new();
    let path = |path: std::path::PathBuf| path.to_str().unwrap().to_owned();
    let member_options = |address: &str| {
        let server = ca.issue(address, &[address], VALID_YEAR);
        let files = [
            ("cert-file", server.cert),
            ("key-file", server.key),
            ("trusted-ca-file", ca.cert_file()),
        ];
        let args = files.map(|(name, file)| format!("--{name}={}", path(file)));
        let args = args.into_iter().chain(["--client-cert-auth", "--enable-v2"].map(str::to_owned));
        AccessOptions { args: args.collect(), tls: true, behind_proxy: false }
    };
    let etcd = Cluster::start_restricted(1, member_options).await;
    put_locksmith(&etcd.admin_urls()[0], "semaphore", &locksmith_semaphore(1, &[])).await;
    let anonymous = EtcdConnectionSettings {
        ca_file: Some(ca.cert_file()),
        ..EtcdConnectionSettings::insecure(&etcd.endpoints(), Duration::from_secs(5))
    };
    let certificates = ca.issue("alice", &[], VALID_YEAR);
    let authenticated = crate::tls_etcd::with_certificates(anonymous.clone(), &certificates);
    let values =
        migrate::read_foreign_lock_etcd_keys(ForeignLockProgram::Locksmith, &authenticated)
            .await
            .unwrap();
    assert_eq!(values.into_values().collect::<Vec<_>>(), [locksmith_semaphore(1, &[])]);
    migrate::read_foreign_lock_etcd_keys(ForeignLockProgram::Locksmith, &anonymous)
        .await
        .unwrap_err();
    let without_ca = EtcdConnectionSettings { ca_file: None, ..anonymous };
    let error = migrate::read_foreign_lock_etcd_keys(ForeignLockProgram::Locksmith, &without_ca)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("give --cacert"), "{error}");
}

#[tokio::test]
async fn the_v2_api_is_read_with_v2_user_authentication() {
    let fleet = Fleet::with_v2_api().await;
    fleet.put_locksmith("semaphore", &locksmith_semaphore(1, &[])).await;
    let endpoint = &fleet.etcd.endpoints()[0];
    let root = r#"{"user":"root","password":"right"}"#;
    let role = r#"{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#;
    for (path, body, status) in
        [("users/root", root, "201"), ("enable", "", "200"), ("roles/guest", role, "200")]
    {
        let head = "Content-Type: application/json\r\nAuthorization: Basic cm9vdDpyaWdodA==";
        let url = format!("{endpoint}/v2/auth/{path}");
        let response = request("PUT", &url, head, body).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {response}");
    }
    let file = fleet.root.path().join("password");
    let arguments = ["locksmith", "--user", "root", "--password-file", file.to_str().unwrap()];
    for (password, code, expected) in [("right\n", 0, "nothing to do"), ("wrong\n", 5, "user")] {
        std::fs::write(&file, password).unwrap();
        let (found, text) = fleet.migrate(&arguments).await;
        assert_eq!(found, code, "{text}");
        assert!(text.contains(expected), "{text}");
    }
    let (code, text) = fleet.migrate(&["locksmith"]).await;
    assert_eq!(code, 5, "{text}");
}
