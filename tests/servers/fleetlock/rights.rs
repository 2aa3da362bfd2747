//! Tests what each kind of client may do at the hub, and the administrator's commands.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use jiff::Timestamp;
use lockkeeper_config::hub::{HubSettings, HubStatusPageSettings};
use lockkeeper_core::{
    cycle::request::RequestStatus,
    lock::{
        change::SemaphoreAdminOp,
        order::FleetOrder,
        semaphore::{LockGroupView, LockSlotHolder, SemaphoreRefusal},
    },
    packages::version::NamedVersion,
    quarantine::{Lift, QuarantineChange, QuarantineEntry},
};
use lockkeeper_fleet::{documents::DocumentId, record::NodeUpdateStatus};
use lockkeeper_hub::{ListenerSecrets, ServerLimits, client_paths};
use lockkeeper_lock::{
    LockStore, LockStoreError, NodeRecord,
    fleetlock::{FleetLockServer, FleetLockStore, join::machine_token},
};
use lockkeeper_selection::canary::CanaryVerifiedVersions;
use serde_json::{Value, json};
use support::{
    claims,
    hub::{NO_DELAY_POLICY, client, client_settings, serve_with_config},
    wait::{eventually, within},
};

use super::{
    halt::{NOT_FOUND_RESPONSE, change, database, halt},
    other_servers::ReplayServer,
    program::{start_hub, write_config},
    view::write_setting_file,
    wire::{HttpResponse, PROTOCOL_HEADER, request, send_once},
};

pub(super) const JOIN: &str = "the-join-token-1";
pub(super) const ADMIN: &str = "the-admin-token-1";
const VIEWER: &str = "the-viewers-token-1";
const SHARED: &str = "the-shared-token-1";

pub(super) fn settings(dir: &Path, [join, admin, shared]: [Option<&str>; 3]) -> HubSettings {
    let file = |name: &str, token: Option<&str>| {
        fs::write(dir.join(name), token?).unwrap();
        Some(dir.join(name))
    };
    HubSettings {
        join_token_file: file("join", join),
        admin_token_file: file("admin", admin),
        token_file: file("shared", shared),
        view: Some(HubStatusPageSettings {
            token_file: file("viewers", Some(VIEWER)),
            ..Default::default()
        }),
        ..HubSettings::default()
    }
}

pub(super) fn client_with_token(url: &str, dir: &Path, token: &str) -> FleetLockStore {
    fs::write(dir.join(token), token).unwrap();
    FleetLockStore::new(&FleetLockServer {
        token_file: Some(dir.join(token)),
        ..client_settings(url)
    })
}

pub(super) async fn post(url: &str, token: &str, path: &str, body: &Value) -> HttpResponse {
    let head = format!("{PROTOCOL_HEADER}Authorization: Bearer {token}\r\n");
    send_once(url, &request("POST", path, &head, &body.to_string())).await
}

fn manual(node: &str) -> SemaphoreAdminOp {
    SemaphoreAdminOp::Lock(LockSlotHolder { nonce: String::new(), ..claims::holder(node) })
}

fn order() -> SemaphoreAdminOp {
    let packages = vec!["openssl".to_owned()];
    SemaphoreAdminOp::Order(FleetOrder {
        id: Timestamp::UNIX_EPOCH,
        packages,
        expires: Timestamp::MAX,
        machine: None,
    })
}

pub(super) fn params(id: &str, group: &str) -> Value {
    json!({ "client_params": { "id": id, "group": group } })
}

/// Returns requests of the machine `own` in `group`, each with its path and with whether it is
/// allowed for an anonymous client, a shared token, a machine and an administrator: always (`y`), or
/// only without `auth.strict` (`l`). `peer` holds a slot that the hub has granted, and `by-hand` a
/// manual one.
fn operations(group: &str) -> Vec<(&'static str, &'static str, Value)> {
    let with = |key: &str, value: Value| {
        let mut body = params("-", group);
        body[key] = value;
        body
    };
    let op = |op: SemaphoreAdminOp| with("change", json!(change(op)));
    let unlock = |node: &str| op(SemaphoreAdminOp::Unlock(node.to_owned()));
    let mut report = NodeUpdateStatus::default();
    report.documents.inventory = vec![DocumentId::of("text")];
    let record = NodeRecord { report: Some(Box::new(report)), ..NodeRecord::default() };
    let document = |node: &str| json!({ "put": { "node": node, "text": "text" } });
    let canary = |node: &str| {
        let verified = CanaryVerifiedVersions::new(node);
        json!({ "publish": { "group": group, "node": node, "verified": verified } })
    };
    let failure = |node: &str| {
        let (versions, at) = ([NamedVersion::new(group, node)], Timestamp::UNIX_EPOCH);
        let entry = QuarantineEntry::new(versions, None, (node, "it failed"), at);
        json!({ "change": { "add": QuarantineEntry { node: Some(node.to_owned()), ..entry } } })
    };
    let lift = |version: &str| {
        let lift = Lift::new(&format!("{group}={version}"), ("own", ""), Timestamp::UNIX_EPOCH);
        json!({ "change": { "lift": lift } })
    };
    let restore = SemaphoreAdminOp::Restore(claims::holder("own"));
    let deny = json!({ "group": group, "key": "packages.deny", "toml": "[]", "by": "own", "at": Timestamp::UNIX_EPOCH });
    let overdue = SemaphoreAdminOp::MarkOverdue { node: "peer".into(), nonce: "fleet-lock".into() };
    vec![
        ("yyyy", "/v1/pre-reboot", params("own", group)),
        ("yyyy", "/v1/steady-state", params("own", group)),
        ("yyyy", "/v1/steady-state", params("holds-nothing", group)),
        ("yy-y", "/v1/pre-reboot", params("other", group)),
        ("yy-y", "/v1/steady-state", params("peer", group)),
        ("yy-y", "/v1/group", unlock("other")),
        ("---y", "/v1/group", unlock("by-hand")),
        ("--yy", "/v1/group", op(manual("own"))),
        ("---y", "/v1/group", op(manual("other"))),
        ("yyyy", "/v1/group", unlock("own")),
        ("---y", "/v1/group", op(SemaphoreAdminOp::SetMax(7))),
        ("---y", "/v1/group", op(order())),
        ("llly", "/v1/group", op(SemaphoreAdminOp::WithdrawOrder { id: Timestamp::UNIX_EPOCH })),
        ("----", "/v1/group", op(overdue)),
        ("yyyy", "/v1/group", with("change", json!(halt("own", None)))),
        ("llyy", "/v1/group", op(SemaphoreAdminOp::Resume)),
        ("----", "/v1/group", op(restore)),
        ("yyyy", "/v1/group", with("history", json!(true))),
        ("yyyy", "/v1/node", json!({ "id": "own", "record": record })),
        ("yy-y", "/v1/node", json!({ "id": "other", "record": record })),
        ("yyyy", "/v1/documents", document("own")),
        ("yy-y", "/v1/documents", document("other")),
        ("-yyy", "/v1/documents", json!({ "read": [] })),
        ("-yyy", "/v1/fleet", json!(null)),
        ("yyyy", "/v1/canary", canary("own")),
        ("yy-y", "/v1/canary", canary("other")),
        ("yyyy", "/v1/canary", json!({ "read": { "group": group } })),
        ("yyyy", "/v1/quarantine", json!("read")),
        ("yyyy", "/v1/quarantine", failure("own")),
        ("yy-y", "/v1/quarantine", failure("other")),
        ("llyy", "/v1/quarantine", lift("own")),
        ("llly", "/v1/quarantine", lift("peer")),
        ("yyyy", "/v1/turn", json!({ "confirm": { "node": "own", "versions": [] } })),
        ("yy-y", "/v1/turn", json!({ "confirm": { "node": "other", "versions": [] } })),
        ("yyyy", "/v1/wait", json!({ "group": group, "seen": 0, "millis": 0 })),
        ("yyyy", "/v1/messages", json!(null)),
        ("yyyy", "/v1/settings", json!(null)),
        ("---y", "/v1/settings", deny),
        ("yyyy", "/v1/access", json!({ "token_for": "other" })),
        ("yyyy", "/v1/reminder", json!({})),
        ("yy-y", "/v1/node", json!({ "id": "other", "record": null })),
    ]
}

#[tokio::test]
async fn each_role_has_exactly_its_rights_and_a_refusal_changes_nothing() {
    let paths: BTreeSet<_> = operations("g").into_iter().map(|(_, path, _)| path).collect();
    assert_eq!(paths, client_paths().into(), "every route is in the table");
    for strict in [false, true] {
        let (dir, store) = database();
        let serve = async |tokens: [Option<&str>; 3]| {
            let hub = HubSettings { strict, ..settings(dir.path(), tokens) };
            serve_with_config(store.clone(), NO_DELAY_POLICY, &hub, ServerLimits::default()).await
        };
        let closed = serve([Some(JOIN), Some(ADMIN), Some(SHARED)]).await;
        let open = serve([None, Some(ADMIN), None]).await;
        let clients = [
            (0, &open, "none".to_owned()),
            (1, &closed, SHARED.to_owned()),
            (2, &closed, machine_token(JOIN, "own")),
            (3, &closed, machine_token(ADMIN, "own")),
            (3, &open, ADMIN.to_owned()),
        ];
        for (number, (role, url, token)) in clients.into_iter().enumerate() {
            let group = format!("g{number}");
            prepare_group(&store, url, &group).await;
            let state = async || {
                let settings = store.shared_settings(None).await.unwrap();
                (store.read_fleet().await.unwrap(), store.list_canaries().await.unwrap(), settings)
            };
            for (allowed, path, body) in operations(&group) {
                let before = state().await;
                let response = post(url, &token, path, &body).await;
                let right = allowed.as_bytes()[role];
                let expected = if right == b'y' || (right == b'l' && !strict) { 200 } else { 403 };
                assert_eq!(
                    response.status, expected,
                    "{strict} {token}: {path} {body}: {}",
                    response.body
                );
                assert!(expected == 200 || state().await == before, "{token}: {path} {body}");
                assert_eq!(
                    response.body.contains(&machine_token(JOIN, "other")),
                    path == "/v1/access" && number == 3
                );
            }
        }
        let forged = machine_token(JOIN, "own").replace("own", "other");
        for token in ["none", VIEWER, JOIN, forged.as_str(), machine_token(SHARED, "own").as_str()]
        {
            for (_, path, body) in operations("g") {
                assert_eq!(post(&closed, token, path, &body).await.status, 401, "{token}: {path}");
            }
        }
    }
}

/// Sets up what [`operations`] expects, and an order and a quarantined version of `peer`.
async fn prepare_group(store: &LockStore, url: &str, group: &str) {
    for op in [SemaphoreAdminOp::SetMax(9), manual("by-hand"), order()] {
        store.apply_semaphore_change(group, &change(op)).await.unwrap();
    }
    let entry = QuarantineEntry::new(
        [NamedVersion::new(group, "peer")],
        None,
        ("peer", ""),
        Timestamp::UNIX_EPOCH,
    );
    let entry = QuarantineEntry { node: Some("peer".to_owned()), ..entry };
    store.change_quarantine(&QuarantineChange::Add(entry)).await.unwrap();
    assert_eq!(post(url, ADMIN, "/v1/pre-reboot", &params("peer", group)).await.status, 200);
}

#[tokio::test]
async fn a_strict_hub_decides_who_has_done_something() {
    let (dir, store) = database();
    let alice = "the-token-of-alice";
    let admins = format!("{alice} alice\n{ADMIN}\n");
    let hub =
        HubSettings { strict: true, ..settings(dir.path(), [Some(JOIN), Some(&admins), None]) };
    let url =
        serve_with_config(store.clone(), NO_DELAY_POLICY, &hub, ServerLimits::default()).await;
    let client = |token: &str| LockStore::FleetLock(client_with_token(&url, dir.path(), token));
    let (own, other, alice) =
        (client(&machine_token(JOIN, "own")), client(&machine_token(JOIN, "other")), client(alice));
    let mut record = NodeRecord { name: "web-1".to_owned(), ..NodeRecord::default() };
    own.publish_node_record("own", &record).await.unwrap();

    alice.apply_semaphore_change("g", &halt("an admin on laptop", None)).await.unwrap();
    let view = own.apply_semaphore_change("g", &halt("an admin named alice", None)).await.unwrap();
    let authors = |view: LockGroupView| {
        view.slots.halts().map(|halt| halt.by.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(authors(view), ["an admin named alice", "an admin on web-1"]);
    let resume = change(SemaphoreAdminOp::Resume);
    let refused = other.apply_semaphore_change("g", &resume).await.unwrap_err();
    assert!(refused.to_string().contains("403"), "{refused}");
    assert!(matches!(refused, LockStoreError::Denied { .. }), "{refused}");
    let refused = other.forget_machine("own").await.unwrap_err();
    assert!(matches!(refused, LockStoreError::Denied { .. }), "{refused}");
    assert_eq!(
        authors(own.apply_semaphore_change("g", &resume).await.unwrap()),
        ["an admin named alice"]
    );
    assert!(own.apply_semaphore_change("g", &resume).await.is_err());
    let history = store.group_history("g").await.unwrap();
    assert_eq!(
        history.iter().map(|entry| &entry.by).collect::<Vec<_>>(),
        ["alice (on laptop)", "web-1 [own]", "web-1 [own]"]
    );

    // The machine may not withdraw an order, so the hub does that when it fails there.
    alice.apply_semaphore_change("h", &change(order())).await.unwrap();
    let status = RequestStatus { order: Some(Timestamp::UNIX_EPOCH), ..RequestStatus::default() };
    record.report =
        Some(Box::new(NodeUpdateStatus { order: Some(status), ..NodeUpdateStatus::default() }));
    for (phase, stands) in [("applying", true), ("failed", false)] {
        record.phase = phase.to_owned();
        own.publish_node_record("own", &record).await.unwrap();
        assert_eq!(
            store.read_fleet().await.unwrap().groups["h"].slots.order.is_some(),
            stands,
            "{phase}"
        );
    }
    assert!(own.read_fleet().await.unwrap().hub_warnings.is_empty());
    assert!(alice.read_fleet().await.unwrap().hub_warnings[0].command.contains("join --repair"));
}

#[tokio::test]
async fn a_refused_lift_names_the_command_after_which_it_succeeds() {
    let (dir, store) = database();
    let hub = HubSettings { strict: true, ..settings(dir.path(), [Some(JOIN), Some(ADMIN), None]) };
    let url = serve_with_config(store, NO_DELAY_POLICY, &hub, ServerLimits::default()).await;
    let client = |token: &str| LockStore::FleetLock(client_with_token(&url, dir.path(), token));
    let (own, admin) = (client(&machine_token(JOIN, "own")), client(ADMIN));
    // The client cuts long messages, and a name must not push the advice out.
    let name = "linux-modules-nvidia-550-server-open-6.8.0-100-generic";
    let (versions, at) = ([NamedVersion::new(name, "2")], Timestamp::UNIX_EPOCH);
    let entry = QuarantineEntry::new(versions, None, ("root", "it breaks the shop"), at);
    own.change_quarantine(&QuarantineChange::Add(entry)).await.unwrap();

    let lift = QuarantineChange::Lift(Lift::new(name, ("root", "rebootctl allow"), at));
    let refused = own.change_quarantine(&lift).await.unwrap_err().to_string();
    assert!(refused.contains("Use `rebootctl quarantine lift NAME`"), "{refused}");
    assert!(refused.ends_with("`lockkeeper-hub init --admin` prints on the hub"), "{refused}");
    admin.change_quarantine(&lift).await.unwrap();
    assert!(own.change_quarantine(&lift).await.unwrap().unwrap().entries.is_empty());
}

#[tokio::test]
async fn a_joined_agent_uses_the_lock_and_refusals_say_what_to_do() {
    let (dir, store) = database();
    let hub = settings(dir.path(), [Some(JOIN), Some(ADMIN), None]);
    let url = serve_with_config(store, NO_DELAY_POLICY, &hub, ServerLimits::default()).await;
    let agent = client_with_token(&url, dir.path(), &machine_token(JOIN, "own"));
    let agent = LockStore::FleetLock(agent.with_third_party_id("zincati-id".to_owned()));
    let admin = LockStore::FleetLock(client_with_token(&url, dir.path(), ADMIN));
    let groups = ["g".to_owned()];
    let acquire = async |node: &str| {
        within("a slot", agent.acquire_slots(&groups, &claims::holder(node), |_| {})).await
    };

    acquire("own").await.unwrap();
    let full = admin.apply_semaphore_change("g", &change(manual("b"))).await.unwrap_err();
    assert!(matches!(full, LockStoreError::Refused(SemaphoreRefusal::Full { max: 1 })), "{full}");
    agent.release_slots(&groups, "own", "nonce-own", Duration::ZERO).await.unwrap();
    admin.apply_semaphore_change("g", &change(manual("b"))).await.unwrap();

    let clone = acquire("clone").await.unwrap_err().to_string();
    assert!(clone.ends_with("run `rebootctl join` with the join string on it again"), "{clone}");
    let unlock = change(SemaphoreAdminOp::Unlock("b".to_owned()));
    let refused = agent.apply_semaphore_change("g", &unlock).await.unwrap_err().to_string();
    assert!(refused.ends_with("`lockkeeper-hub init --admin` prints on the hub"), "{refused}");
    assert!(admin.apply_semaphore_change("g", &unlock).await.unwrap().slots.holders.is_empty());
}

#[tokio::test]
async fn a_reload_revokes_the_machines_of_a_deleted_line() {
    let dir = tempfile::tempdir().unwrap();
    let write = |text: &str| write_setting_file(dir.path(), "auth.join_token_file", text);
    let hub = start_hub(&write_config(dir.path(), &write(&format!("{JOIN}\nthe-join-token-2\n"))));
    let query = async |join: &str| {
        post(&hub.1, &machine_token(join, "own"), "/v1/group", &params("-", "g")).await
    };
    for (revoked, remaining) in [(JOIN, "the-join-token-2"), ("the-join-token-2", "")] {
        assert_eq!(query(revoked).await.status, 200);
        write(remaining);
        hub.reload();
        let refusal = eventually("the token is refused", || async {
            Some(query(revoked).await).filter(|response| response.status == 401)
        })
        .await;
        assert!(refusal.problem().1.contains("revoked: run `rebootctl join`"), "{refusal:?}");
    }
    assert_eq!(post(&hub.1, "none", "/v1/group", &params("-", "g")).await.status, 401);
}

#[test]
fn a_token_may_have_only_one_role() {
    let dir = tempfile::tempdir().unwrap();
    let same = Some(JOIN);
    for tokens in [[same, same, None], [same, None, same], [None, same, same]] {
        let error = ListenerSecrets::load_for_fleetlock(&settings(dir.path(), tokens)).unwrap_err();
        assert!(error.to_string().contains("shares a token"), "{error}");
    }
}

#[tokio::test]
async fn set_max_survives_a_restart_unless_the_configuration_lists_or_drops_the_group() {
    let dir = tempfile::tempdir().unwrap();
    let auth = write_setting_file(dir.path(), "auth.admin_token_file", ADMIN);
    let start = |groups: &str| {
        let hub = start_hub(&write_config(dir.path(), &format!("{auth}[groups]\n{groups}")));
        (LockStore::FleetLock(client_with_token(&hub.1, dir.path(), ADMIN)), hub)
    };
    let (admin, hub) = start("listed = 2\ndropped = 2");
    for group in ["unlisted", "listed", "dropped"] {
        admin.apply_semaphore_change(group, &change(SemaphoreAdminOp::SetMax(5))).await.unwrap();
    }
    drop(hub);
    for _ in 0..2 {
        let (admin, _hub) = start("listed = 2");
        let groups = admin.read_fleet().await.unwrap().groups;
        assert_eq!(
            ["unlisted", "listed", "dropped"].map(|group| groups[group].slots.max),
            [5, 2, 1]
        );
    }
}

#[tokio::test]
async fn an_older_hub_and_another_server_give_clear_errors() {
    let older_hub = |status: &str, kind: &str| {
        let body = json!({ "kind": kind, "value": "no" }).to_string();
        format!(
            "HTTP/1.1 {status}\r\nlockkeeper-hub: 1\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    for (response, op, expected) in [
        (older_hub("400 Bad Request", "invalid_body"), order(), "upgrade the hub"),
        (older_hub("403 Forbidden", "not_for_clients"), manual("a"), "upgrade the hub"),
        (NOT_FOUND_RESPONSE.to_owned(), SemaphoreAdminOp::SetMax(2), "do it at the server"),
    ] {
        let server = ReplayServer::start([response]).await;
        let error = client(&server.url).apply_semaphore_change("g", &change(op)).await.unwrap_err();
        assert!(error.to_string().ends_with(expected), "{error}");
    }
}
