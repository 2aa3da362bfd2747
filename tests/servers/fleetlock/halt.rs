//! Tests halting a group over FleetLock. The hub halts the group for all clients; with a
//! third-party server, the failed machine keeps its slot instead.

use std::time::Duration;

use jiff::Timestamp;
use lockkeeper_core::lock::{
    change::{SemaphoreAdminOp, SemaphoreChange},
    semaphore::{GroupHalt, LockGroupView},
};
use lockkeeper_lock::{LockStore, LockStoreError, fleetlock::FleetLockStore};
use support::{
    etcd::Cluster,
    hub::{NO_DELAY_POLICY, client, client_settings, serve},
    wait::eventually,
};
use tempfile::TempDir;

use super::{
    concurrency::etcd_store,
    other_servers::{ReplayServer, ok_response},
    wire::{PROTOCOL_HEADER, lock, request, send_once},
};

pub(super) const NOT_FOUND_RESPONSE: &str =
    "HTTP/1.1 404 Not Found\r\nContent-Length: 19\r\n\r\n404 page not found\n";

fn groups() -> Vec<String> {
    vec!["g".to_owned()]
}

pub(super) fn halt(by: &str, for_secs: Option<u64>) -> SemaphoreChange {
    let halt = GroupHalt {
        reason: "web.service does not start".into(),
        by: by.into(),
        since: Timestamp::UNIX_EPOCH,
        release: None,
        // Simulate a wrong client clock: the hub must use its own.
        expires: for_secs.map(|_| Timestamp::MAX),
        node: None,
    };
    let reason = halt.reason.clone();
    SemaphoreChange { op: SemaphoreAdminOp::Halt { halt, for_secs }, by: by.into(), reason }
}

pub(super) fn change(op: SemaphoreAdminOp) -> SemaphoreChange {
    SemaphoreChange { op, by: "an admin on web-b".into(), reason: "fixed".into() }
}

async fn view_group(agent: &LockStore) -> LockGroupView {
    agent.view_groups(&groups()).await.unwrap().remove("g").unwrap()
}

pub(super) fn database() -> (TempDir, LockStore) {
    let dir = tempfile::tempdir().unwrap();
    let database = lockkeeper_hub::database::open_embedded_lock_store(
        &dir.path().join("s.redb"),
        NO_DELAY_POLICY.ticket_ttl,
    )
    .unwrap();
    (dir, LockStore::Local(database))
}

#[tokio::test]
async fn any_machine_can_halt_inspect_and_resume_the_group() {
    let (_dir, store) = database();
    let url = serve(store, NO_DELAY_POLICY).await;
    let (failed, other) = (client(&url), client(&url));
    assert_eq!(lock(&url, "a", "g").await.status, 200);
    assert!(
        view_group(&other).await.slots.holder("a").is_some(),
        "slot holders are visible to other clients"
    );
    failed.halt_after_failure("g", &halt("web-a", None)).await.unwrap();
    assert_eq!(super::wire::unlock(&url, "a", "g").await.status, 200);
    let (kind, message) = lock(&url, "b", "g").await.problem();
    assert_eq!(kind, "failed_lock_halted");
    assert_eq!(message, "the group is halted by web-a: web.service does not start");
    assert_eq!(view_group(&other).await.slots.halt.unwrap().by, "web-a".into());
    assert_eq!(lock(&url, "b", "another-group").await.status, 200);
    let after = other.apply_semaphore_change("g", &change(SemaphoreAdminOp::Resume)).await.unwrap();
    assert_eq!(after.slots.halt, None);
    assert_eq!(lock(&url, "b", "g").await.status, 200);
    let history = other.group_history("g").await.unwrap();
    let actions: Vec<_> = history.iter().map(|entry| entry.action.name()).collect();
    assert_eq!(actions, ["locked", "halted", "unlocked", "resumed", "locked"]);
}

#[tokio::test]
async fn unsupported_queries_are_errors_instead_of_empty_results() {
    let server =
        ReplayServer::start([NOT_FOUND_RESPONSE.to_owned(), NOT_FOUND_RESPONSE.to_owned()]).await;
    let agent = client(&server.url);
    for (error, expected) in [
        (agent.group_history("g").await.unwrap_err(), "FleetLock cannot tell"),
        (agent.node_records().await.unwrap_err(), "FleetLock cannot list"),
    ] {
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_timed_halt_expires_by_the_hubs_clock() {
    let (_dir, store) = database();
    let url = serve(store, NO_DELAY_POLICY).await;
    client(&url).apply_semaphore_change("g", &halt("an admin", Some(1))).await.unwrap();
    assert_eq!(lock(&url, "a", "g").await.kind(), "failed_lock_halted");
    eventually("the halt expires", || async {
        (lock(&url, "a", "g").await.status == 200).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_halt_through_the_hub_also_applies_to_direct_etcd_agents() {
    let cluster = Cluster::start(1).await;
    let native = etcd_store(&cluster.endpoints());
    let url = serve(etcd_store(&cluster.endpoints()), NO_DELAY_POLICY).await;
    let agent = client(&url);
    agent.apply_semaphore_change("g", &halt("an admin", None)).await.unwrap();
    assert!(view_group(&native).await.slots.halt.is_some());
    native.apply_semaphore_change("g", &change(SemaphoreAdminOp::Resume)).await.unwrap();
    assert_eq!(view_group(&agent).await.slots.halt, None);
}

#[tokio::test]
async fn a_client_may_unlock_hub_slots_but_not_change_max() {
    let (_dir, store) = database();
    let url = serve(store.clone(), NO_DELAY_POLICY).await;
    let agent = client(&url);
    assert_eq!(lock(&url, "a", "g").await.status, 200);
    agent
        .apply_semaphore_change("g", &change(SemaphoreAdminOp::Unlock("a".to_owned())))
        .await
        .unwrap();
    assert!(view_group(&agent).await.slots.holders.is_empty());
    let error =
        agent.apply_semaphore_change("g", &change(SemaphoreAdminOp::SetMax(9))).await.unwrap_err();
    assert!(matches!(error, LockStoreError::Denied { .. }), "{error}");
    let request_body = serde_json::json!({
        "client_params": { "id": "a", "group": "g" },
        "change": change(SemaphoreAdminOp::SetMax(9)),
    });
    let response =
        send_once(&url, &request("POST", "/v1/group", PROTOCOL_HEADER, &request_body.to_string()))
            .await;
    assert_eq!((response.status, response.kind()), (403, "not_for_clients".to_owned()));
    assert_eq!(view_group(&store).await.slots.max, 1);
}

#[tokio::test]
async fn an_unreachable_hub_is_an_error_instead_of_a_cached_view() {
    let (_held, url) = crate::ports::closed_port_url();
    let error = client(&url).view_groups(&groups()).await.unwrap_err();
    assert_eq!(error.to_string(), format!("{url}: connection refused"));
}

#[tokio::test]
async fn without_halt_support_a_failed_machine_keeps_its_slot_until_resumed() {
    let server = ReplayServer::start([
        NOT_FOUND_RESPONSE.to_owned(),
        NOT_FOUND_RESPONSE.to_owned(),
        NOT_FOUND_RESPONSE.to_owned(),
        NOT_FOUND_RESPONSE.to_owned(),
        ok_response(""),
    ])
    .await;
    let dir = tempfile::tempdir().unwrap();
    let agent = || {
        LockStore::FleetLock(
            FleetLockStore::new(&client_settings(&server.url)).with_state_dir(dir.path()),
        )
    };
    agent().halt_after_failure("g", &halt("web-a", None)).await.unwrap();
    // Use a new store for each call, because the agent restarts with each reboot.
    let release = async || agent().release_slots(&groups(), "a", "n", Duration::ZERO).await;
    let error = release().await.unwrap_err();
    assert!(
        matches!(error, LockStoreError::Unreachable { .. }),
        "the error must be retryable: {error}"
    );
    let error = error.to_string();
    assert!(error.contains("web.service does not start"), "{error}");
    assert!(error.contains("until you run `rebootctl resume` on it"), "{error}");
    assert_eq!(view_group(&agent()).await.slots.halt.unwrap().by, "web-a".into());
    agent().apply_semaphore_change("g", &change(SemaphoreAdminOp::Resume)).await.unwrap();
    release().await.unwrap();
    let requests = server.requests();
    let is_release = |text: &&String| text.starts_with("POST /base/v1/steady-state ");
    assert_eq!(requests.iter().filter(is_release).count(), 1);
    assert!(
        requests.last().is_some_and(|last| is_release(&last)),
        "the slot is released only after the resume"
    );
}

#[tokio::test]
async fn a_retained_slot_becomes_a_halt_once_the_server_supports_halts() {
    let old = ReplayServer::start([NOT_FOUND_RESPONSE.to_owned()]).await;
    let dir = tempfile::tempdir().unwrap();
    let agent = |url: &str| {
        LockStore::FleetLock(FleetLockStore::new(&client_settings(url)).with_state_dir(dir.path()))
    };
    agent(&old.url).halt_after_failure("g", &halt("web-a", None)).await.unwrap();
    let (_dir, store) = database();
    let url = serve(store, NO_DELAY_POLICY).await;
    assert_eq!(lock(&url, "a", "g").await.status, 200);
    agent(&url).release_slots(&groups(), "a", "n", Duration::ZERO).await.unwrap();
    assert_eq!(lock(&url, "b", "g").await.kind(), "failed_lock_halted");
    client(&url).apply_semaphore_change("g", &change(SemaphoreAdminOp::Resume)).await.unwrap();
    assert_eq!(lock(&url, "b", "g").await.status, 200, "the group is not halted again");
}

#[tokio::test]
async fn a_manual_halt_on_a_third_party_server_fails_with_a_workaround() {
    // airlock's 404 response, and a web server that returns 200 for every request.
    for response in [NOT_FOUND_RESPONSE.to_owned(), ok_response("<html>welcome</html>")] {
        let server = ReplayServer::start([response.clone(), response]).await;
        let dir = tempfile::tempdir().unwrap();
        let agent = FleetLockStore::new(&client_settings(&server.url)).with_state_dir(dir.path());
        let agent = LockStore::FleetLock(agent);
        let error = agent.apply_semaphore_change("g", &halt("an admin", None)).await.unwrap_err();
        assert!(matches!(error, LockStoreError::Unusable { .. }), "{error}");
        let workaround = format!(
            r#"curl -H 'fleet-lock-protocol: true' -d '{{"client_params":{{"id":"by-hand","group":"g"}}}}' {}/v1/pre-reboot"#,
            server.url
        );
        assert!(error.to_string().contains(&workaround), "{error}");
        assert!(
            agent.apply_semaphore_change("g", &change(SemaphoreAdminOp::Resume)).await.is_err(),
            "nothing to resume"
        );
        assert_eq!(
            std::fs::read_dir(dir.path()).unwrap().count(),
            0,
            "no retained slot is recorded"
        );
    }
}
