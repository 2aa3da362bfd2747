//! Tests which FleetLock requests the hub accepts, and the errors with which it rejects the others.

use std::time::Duration;

use lockkeeper_config::hub::HubSettings;
use lockkeeper_core::{
    lock::{
        change::{SemaphoreAdminOp, SemaphoreChange},
        semaphore::{GroupHalt, LockSlotHolder},
    },
    reason::Reason,
};
use lockkeeper_hub::{QueueTimingPolicy, ServerLimits};
use lockkeeper_lock::LockStore;
use support::{
    claims,
    hub::{NO_DELAY_POLICY, serve, serve_with_config},
    wait::{eventually, within},
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::wire::{
    self, HttpResponse, PROTOCOL_HEADER, body, connect, lock, request, send_once, send_request,
    unlock,
};

/// Starts a hub on an embedded database. Returns the database's directory, the store and the hub's
/// URL.
async fn start_hub() -> (TempDir, LockStore, String) {
    let dir = tempfile::tempdir().unwrap();
    let database = lockkeeper_hub::database::open_embedded_lock_store(
        &dir.path().join("s.redb"),
        NO_DELAY_POLICY.ticket_ttl,
    )
    .unwrap();
    let store = LockStore::Local(database);
    let url = serve(store.clone(), NO_DELAY_POLICY).await;
    (dir, store, url)
}

async fn apply_admin_op(store: &LockStore, op: SemaphoreAdminOp) {
    let change = SemaphoreChange { op, by: "an admin".into(), reason: Reason::default() };
    store.apply_semaphore_change("g", &change).await.unwrap();
}

async fn holders(store: &LockStore) -> Vec<String> {
    let view = store.view_groups(&["g".to_owned()]).await.unwrap().remove("g").unwrap();
    view.slots.holders.into_iter().map(|holder| holder.node).collect()
}

#[tokio::test]
async fn lock_and_unlock_are_idempotent_and_waiters_queue_in_order() {
    let (_dir, store, url) = start_hub().await;
    for _ in 0..2 {
        let granted = lock(&url, "a", "g").await;
        assert_eq!((granted.status, granted.body.as_str()), (200, ""));
        assert!(granted.header("fleet-lock-token").unwrap().parse::<i64>().unwrap() > 0);
    }
    let full = lock(&url, "b", "g").await;
    assert_eq!(full.status, 423);
    let (kind, value) = full.problem();
    assert_eq!(kind, "failed_lock_semaphore_full");
    assert_eq!(value, "the only slot is taken, by a; you are next");
    let second = lock(&url, "c", "g").await.problem().1;
    assert_eq!(second, "the only slot is taken, by a; 1 machine is before you");
    for _ in 0..2 {
        assert_eq!(unlock(&url, "a", "g").await.status, 200);
    }
    assert_eq!(lock(&url, "c", "g").await.kind(), "failed_lock_queued");
    assert_eq!(lock(&url, "b", "g").await.status, 200);
    assert_eq!(holders(&store).await, ["b"]);
    assert_eq!(lock(&url, "b", "another-group").await.status, 200);
}

#[tokio::test]
async fn unlocking_another_clients_slot_succeeds_and_changes_nothing() {
    let (_dir, store, url) = start_hub().await;
    lock(&url, "a", "g").await;
    assert_eq!(unlock(&url, "b", "g").await.status, 200);
    assert_eq!(holders(&store).await, ["a"]);
}

#[tokio::test]
async fn a_halted_group_reports_who_halted_it_and_why() {
    let (_dir, store, url) = start_hub().await;
    let halt = GroupHalt {
        reason: "web.service does not start".into(),
        by: "web-1".into(),
        since: jiff::Timestamp::UNIX_EPOCH,
        release: None,
        expires: None,
        node: None,
    };
    apply_admin_op(&store, SemaphoreAdminOp::Halt { halt, for_secs: None }).await;
    let halted = lock(&url, "a", "g").await;
    assert_eq!(halted.status, 423);
    let message = "the group is halted by web-1: web.service does not start";
    assert_eq!(halted.problem(), ("failed_lock_halted".to_owned(), message.to_owned()));
    apply_admin_op(&store, SemaphoreAdminOp::Resume).await;
    assert_eq!(lock(&url, "a", "g").await.status, 200);
}

#[tokio::test]
async fn a_client_can_neither_use_nor_release_a_manual_lock_on_its_id() {
    let (_dir, store, url) = start_hub().await;
    let by_hand = LockSlotHolder {
        name: "a".to_owned(),
        nonce: String::new(),
        reason: "new disk".to_owned(),
        ..claims::holder("a")
    };
    apply_admin_op(&store, SemaphoreAdminOp::SetMax(2)).await;
    apply_admin_op(&store, SemaphoreAdminOp::Lock(by_hand)).await;
    let (kind, value) = lock(&url, "a", "g").await.problem();
    assert_eq!(kind, "failed_lock_queued");
    assert_eq!(value, "an administrator has taken a slot for this id: new disk");
    assert_eq!(unlock(&url, "a", "g").await.status, 200);
    assert_eq!(holders(&store).await, ["a"], "the client cannot release a manual lock");
    apply_admin_op(&store, SemaphoreAdminOp::Unlock("a".to_owned())).await;
    assert_eq!(lock(&url, "a", "g").await.status, 200);
}

#[tokio::test]
async fn a_client_that_polls_once_a_day_does_not_block_a_free_slot() {
    let (day, second) = (Duration::from_hours(24), Duration::from_secs(1));
    let rules = QueueTimingPolicy { ticket_ttl: day, retry_after: second, ..NO_DELAY_POLICY };
    let dir = tempfile::tempdir().unwrap();
    let database = lockkeeper_hub::database::open_embedded_lock_store(
        &dir.path().join("s.redb"),
        rules.ticket_ttl,
    )
    .unwrap();
    let url = serve(LockStore::Local(database), rules).await;
    assert_eq!(lock(&url, "m0", "g").await.status, 200);
    for nightly in ["m1", "m2"] {
        assert_eq!(lock(&url, nightly, "g").await.status, 423);
    }
    assert_eq!(unlock(&url, "m0", "g").await.status, 200);
    eventually("the next polling client gets the slot", || async {
        (lock(&url, "m3", "g").await.status == 200).then_some(())
    })
    .await;
}

#[tokio::test]
async fn any_content_type_and_unknown_fields_are_accepted() {
    let (_dir, _store, url) = start_hub().await;
    for kind in [
        "",
        "Content-Type: application/json\r\n",
        "Content-Type: application/x-www-form-urlencoded\r\n",
        "Content-Type: text/plain; charset=utf-8\r\nUser-Agent: curl/7.88.1\r\nAccept: */*\r\n",
    ] {
        let text = r#"{"client_params":{"id":"a","group":"g","platform":"qemu"},"version":2}"#;
        let head = format!("{kind}{PROTOCOL_HEADER}");
        assert_eq!(
            send_once(&url, &request("POST", "/v1/pre-reboot", &head, text)).await.status,
            200
        );
    }
    // Some HTTP libraries send streamed bodies with chunked encoding.
    let text = format!(
        "POST /v1/steady-state HTTP/1.1\r\nHost: lock\r\nFleet-Lock-Protocol: true\r\n\
         Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{}\r\n0\r\n\r\n",
        body("a", "g").len(),
        body("a", "g")
    );
    assert_eq!(send_once(&url, &text).await.status, 200);
}

/// Zincati 0.0.32 sends pretty-printed JSON, with neither a content type nor a user agent.
#[tokio::test]
async fn a_zincati_request_is_accepted() {
    let (_dir, store, url) = start_hub().await;
    let id = "f7d5c3b1a9e84c6d8b2a4f6e0c1d3b5a";
    let text = format!(
        "{{\n  \"client_params\": {{\n    \"id\": \"{id}\",\n    \"group\": \"g\"\n  }}\n}}"
    );
    let head = "fleet-lock-protocol: true\r\naccept: */*\r\n";
    for (path, held) in [("/v1/pre-reboot", 1), ("/v1/steady-state", 0)] {
        assert_eq!(send_once(&url, &request("POST", path, head, &text)).await.status, 200);
        assert_eq!(holders(&store).await.len(), held);
    }
}

#[tokio::test]
async fn invalid_requests_are_rejected_and_take_no_slot() {
    let (_dir, store, url) = start_hub().await;
    let good = body("a", "g");
    let post = |head: &str, body: &str| request("POST", "/v1/pre-reboot", head, body);
    let request_to = |method: &str, path: &str| request(method, path, PROTOCOL_HEADER, &good);
    let long = "i".repeat(257);
    let table = [
        (request_to("GET", "/v1/pre-reboot"), 405, "method_not_allowed"),
        (request_to("PUT", "/v1/pre-reboot"), 405, "method_not_allowed"),
        (request_to("DELETE", "/v1/steady-state"), 405, "method_not_allowed"),
        (request_to("POST", "/healthz"), 405, "method_not_allowed"),
        (request_to("POST", "/"), 404, "not_found"),
        (request_to("POST", "/v1/pre-reboot/"), 404, "not_found"),
        (request_to("POST", "//v1/pre-reboot"), 404, "not_found"),
        (request_to("POST", "/v2/pre-reboot"), 404, "not_found"),
        (post("", &good), 400, "missing_header"),
        (post("fleet-lock-protocol: True\r\n", &good), 400, "missing_header"),
        (post("fleet-lock-protocol: 1\r\n", &good), 400, "missing_header"),
        (post(PROTOCOL_HEADER, ""), 400, "invalid_body"),
        (post(PROTOCOL_HEADER, "null"), 400, "invalid_body"),
        (post(PROTOCOL_HEADER, "{}"), 400, "invalid_body"),
        (post(PROTOCOL_HEADER, "id=a&group=g"), 400, "invalid_body"),
        (post(PROTOCOL_HEADER, r#"{"client_params":{"id":"a"}}"#), 400, "invalid_body"),
        (post(PROTOCOL_HEADER, r#"{"client_params":{"id":1,"group":"g"}}"#), 400, "invalid_body"),
        (post(PROTOCOL_HEADER, &format!("{good}x")), 400, "invalid_body"),
        (post(PROTOCOL_HEADER, &format!("{good}{good}")), 400, "invalid_body"),
        (post(PROTOCOL_HEADER, &body("", "g")), 400, "invalid_client_params"),
        (post(PROTOCOL_HEADER, &body("a", "")), 400, "invalid_client_params"),
        (post(PROTOCOL_HEADER, &body("a", "g/../h")), 400, "invalid_client_params"),
        (post(PROTOCOL_HEADER, &body("a", "g h")), 400, "invalid_client_params"),
        (post(PROTOCOL_HEADER, &body(&long, "g")), 400, "invalid_client_params"),
    ];
    for (text, status, kind) in table {
        let response = send_once(&url, &text).await;
        assert_eq!((response.status, response.kind().as_str()), (status, kind), "{text}");
    }
    assert_eq!(
        send_once(&url, &request_to("GET", "/v1/pre-reboot")).await.header("allow"),
        Some("POST")
    );
    assert!(store.group_names().await.unwrap().is_empty(), "no client holds a slot or is queued");
}

#[tokio::test]
async fn an_id_may_be_any_text() {
    let (_dir, store, url) = start_hub().await;
    for id in ["a/b", "../../x", "%2e", "a b\t\n\"", "\u{fc}\u{1f512}", "\u{1b}[31m", "\0"] {
        assert_eq!(lock(&url, id, "g").await.status, 200, "{id:?}");
        assert_eq!(holders(&store).await, [id]);
        let message = lock(&url, "other", "g").await.problem().1;
        assert!(!message.contains(char::is_control), "{message:?}");
        unlock(&url, "other", "g").await;
        assert_eq!(unlock(&url, id, "g").await.status, 200);
        assert!(holders(&store).await.is_empty());
    }
}

#[tokio::test]
async fn an_oversized_body_is_rejected_without_being_read() {
    let (_dir, store, url) = start_hub().await;
    let with_length = "POST /v1/pre-reboot HTTP/1.1\r\nHost: lock\r\nfleet-lock-protocol: true\r\n\
                Content-Length: 1073741824\r\n\r\n";
    let response = send_once(&url, with_length).await;
    assert_eq!((response.status, response.kind().as_str()), (413, "body_too_large"));
    let mut stream = connect(&url).await;
    let chunked = "POST /v1/pre-reboot HTTP/1.1\r\nHost: lock\r\nfleet-lock-protocol: true\r\n\
                  Transfer-Encoding: chunked\r\n\r\n5000\r\n";
    stream.write_all(chunked.as_bytes()).await.unwrap();
    stream.write_all(&vec![b' '; 0x5000]).await.unwrap();
    let response = wire::read_response(&mut stream).await;
    assert_eq!((response.status, response.kind().as_str()), (413, "body_too_large"));
    assert!(store.group_names().await.unwrap().is_empty());
    let padded = format!("{}{}", body("a", "g"), " ".repeat(15_000));
    assert_eq!(
        send_once(&url, &request("POST", "/v1/pre-reboot", PROTOCOL_HEADER, &padded)).await.status,
        200
    );
}

#[tokio::test]
async fn slow_clients_are_disconnected_and_do_not_block_others() {
    let (_dir, store, _url) = start_hub().await;
    let limits = ServerLimits {
        max_connections: 2,
        read_timeout: Duration::from_millis(200),
        ..ServerLimits::default()
    };
    let url =
        serve_with_config(store.clone(), NO_DELAY_POLICY, &HubSettings::default(), limits).await;
    let mut slow_body = connect(&url).await;
    let text = request("POST", "/v1/pre-reboot", PROTOCOL_HEADER, &body("a", "g"));
    let response = send_request(&mut slow_body, &text[..text.len() - 1]).await;
    assert_eq!((response.status, response.kind().as_str()), (408, "slow_body"));
    // Fill the connection limit with two connections that never complete a request.
    let mut idle = [connect(&url).await, connect(&url).await];
    idle[0].write_all(b"POST /v1/pre-re").await.unwrap();
    assert_eq!(lock(&url, "b", "g").await.status, 200);
    for stream in &mut idle {
        within("the hub closes idle connections", stream.read_to_end(&mut Vec::new()))
            .await
            .unwrap();
    }
    assert_eq!(holders(&store).await, ["b"]);
}

#[tokio::test]
async fn connections_are_kept_alive_and_reused() {
    let (_dir, _store, url) = start_hub().await;
    let mut stream = connect(&url).await;
    let requests: [(&str, u16); 4] = [
        ("/v1/pre-reboot", 200),
        ("/nowhere", 404),
        ("/v1/pre-reboot", 200),
        ("/v1/steady-state", 200),
    ];
    for (path, status) in requests {
        let text = request("POST", path, PROTOCOL_HEADER, &body("a", "g"));
        assert_eq!(send_request(&mut stream, &text).await.status, status);
    }
}

#[tokio::test]
async fn a_request_from_a_client_that_disconnects_is_ordered_before_its_next_one() {
    let (_dir, store, url) = start_hub().await;
    let mut stream = connect(&url).await;
    let text = request("POST", "/v1/pre-reboot", PROTOCOL_HEADER, &body("a", "g"));
    stream.write_all(text.as_bytes()).await.unwrap();
    drop(stream);
    // Whether or not the abandoned lock request succeeded, the hub handles this client's unlock
    // after it.
    assert_eq!(unlock(&url, "a", "g").await.status, 200);
    assert!(holders(&store).await.is_empty());
}

#[tokio::test]
async fn the_health_endpoint_reflects_the_store() {
    let (_dir, _store, url) = start_hub().await;
    let text = |method| format!("{method} /healthz HTTP/1.1\r\nHost: lock\r\n\r\n");
    assert_eq!(send_once(&url, &text("GET")).await.status, 200);
    assert_eq!(send_once(&url, &text("HEAD")).await.status, 200);
    let gone = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", gone.local_addr().unwrap());
    drop(gone);
    let store = super::concurrency::etcd_store(&[endpoint]);
    let url = serve(store, NO_DELAY_POLICY).await;
    let unhealthy: HttpResponse = send_once(&url, &text("GET")).await;
    assert_eq!((unhealthy.status, unhealthy.kind().as_str()), (503, "store_unreachable"));
    for response in [lock(&url, "a", "g").await, unlock(&url, "a", "g").await] {
        assert_eq!((response.status, response.kind().as_str()), (503, "store_unreachable"));
        assert!(response.problem().1.contains("connection refused"), "{response:?}");
    }
}

#[tokio::test]
async fn a_waiting_client_receives_retry_after() {
    let (_dir, store, _url) = start_hub().await;
    let rules = lockkeeper_hub::QueueTimingPolicy {
        retry_after: Duration::from_secs(7),
        ..NO_DELAY_POLICY
    };
    let url = serve(store, rules).await;
    lock(&url, "a", "g").await;
    assert_eq!(lock(&url, "b", "g").await.header("retry-after"), Some("7"));
}

#[tokio::test]
async fn unlocking_the_slot_of_a_direct_etcd_agent_is_a_conflict() {
    let (_dir, store, url) = start_hub().await;
    store.acquire_slots(&["g".to_owned()], &claims::holder("a"), |_| ()).await.unwrap();
    let refused = unlock(&url, "a", "g").await;
    assert_eq!(refused.status, 409);
    assert!(refused.problem().1.contains("rebootctl unlock"));
    assert_eq!(holders(&store).await, ["a"]);
}
