//! Tests halting a group over FleetLock. The hub halts the group for all clients; with a
//! third-party server, the failed machine keeps its slot instead.

use std::time::Duration;

use jiff::Timestamp;
use lockkeeper_core::lock::{
    change::{AdminOp, Change},
    semaphore::{Halt, SlotsView},
};
use lockkeeper_lock::{SlotStore, StoreError, fleetlock::FleetLockStore};
use support::{
    etcd::Cluster,
    hub::{RULES, client, reach, serve},
    wait::eventually,
};
use tempfile::TempDir;

use super::{
    servers::{Replay, ok},
    storm::etcd_store,
    wire::{HEADER, lock, once, request},
};

const PAGE: &str = "HTTP/1.1 404 Not Found\r\nContent-Length: 19\r\n\r\n404 page not found\n";

fn groups() -> Vec<String> {
    vec!["g".to_owned()]
}

fn halt(by: &str, for_secs: Option<u64>) -> Change {
    let halt = Halt {
        reason: "web.service does not start".to_owned(),
        by: by.to_owned(),
        since: Timestamp::UNIX_EPOCH,
        release: None,
        // Simulate a wrong client clock: the hub must use its own.
        expires: for_secs.map(|_| Timestamp::MAX),
    };
    let reason = halt.reason.clone();
    Change { op: AdminOp::Halt { halt, for_secs }, by: by.to_owned(), reason }
}

fn change(op: AdminOp) -> Change {
    Change { op, by: "an admin on web-b".to_owned(), reason: "fixed".to_owned() }
}

async fn seen(agent: &SlotStore) -> SlotsView {
    agent.view(&groups()).await.unwrap().remove("g").unwrap()
}

fn database() -> (TempDir, SlotStore) {
    let dir = tempfile::tempdir().unwrap();
    let database =
        lockkeeper_hub::database::open(&dir.path().join("s.redb"), RULES.ticket_ttl).unwrap();
    (dir, SlotStore::Local(database))
}

#[tokio::test]
async fn any_machine_halts_the_group_all_see_it_and_any_resumes_it() {
    let (_dir, store) = database();
    let url = serve(store, RULES).await;
    let (failed, other) = (client(&url), client(&url));
    assert_eq!(lock(&url, "a", "g").await.status, 200);
    assert!(seen(&other).await.slots.holder("a").is_some(), "slot holders are visible to other clients");
    failed.halt_after_failure("g", &halt("web-a", None)).await.unwrap();
    assert_eq!(super::wire::unlock(&url, "a", "g").await.status, 200);
    let (kind, said) = lock(&url, "b", "g").await.problem();
    assert_eq!(kind, "failed_lock_halted");
    assert_eq!(said, "the group is halted by web-a: web.service does not start");
    assert_eq!(seen(&other).await.slots.halt.unwrap().by, "web-a");
    assert_eq!(lock(&url, "b", "another-group").await.status, 200);
    let after = other.admin("g", &change(AdminOp::Resume)).await.unwrap();
    assert_eq!(after.slots.halt, None);
    assert_eq!(lock(&url, "b", "g").await.status, 200);
    let history = other.history("g").await.unwrap();
    let words: Vec<_> = history.iter().map(|entry| entry.what.word()).collect();
    assert_eq!(words, ["locked", "halted", "unlocked", "resumed", "locked"]);
}

#[tokio::test]
async fn what_a_server_does_not_show_is_not_told_as_empty() {
    let server = Replay::of([PAGE.to_owned(), PAGE.to_owned()]).await;
    let agent = client(&server.url);
    for error in [agent.history("g").await.unwrap_err(), agent.nodes().await.unwrap_err()] {
        assert!(error.to_string().contains("FleetLock cannot tell"), "{error}");
    }
}

#[tokio::test]
async fn a_halt_for_a_while_ends_by_the_hubs_clock() {
    let (_dir, store) = database();
    let url = serve(store, RULES).await;
    client(&url).admin("g", &halt("an admin", Some(1))).await.unwrap();
    assert_eq!(lock(&url, "a", "g").await.kind(), "failed_lock_halted");
    eventually("the halt expires", || async {
        (lock(&url, "a", "g").await.status == 200).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_halt_by_way_of_the_hub_is_one_for_agents_with_etcd_too() {
    let cluster = Cluster::start(1).await;
    let native = etcd_store(&cluster.endpoints());
    let url = serve(etcd_store(&cluster.endpoints()), RULES).await;
    let agent = client(&url);
    agent.admin("g", &halt("an admin", None)).await.unwrap();
    assert!(seen(&native).await.slots.halt.is_some());
    native.admin("g", &change(AdminOp::Resume)).await.unwrap();
    assert_eq!(seen(&agent).await.slots.halt, None);
}

#[tokio::test]
async fn a_client_frees_what_the_hub_gave_and_changes_nothing_else() {
    let (_dir, store) = database();
    let url = serve(store.clone(), RULES).await;
    let agent = client(&url);
    assert_eq!(lock(&url, "a", "g").await.status, 200);
    agent.admin("g", &change(AdminOp::Unlock("a".to_owned()))).await.unwrap();
    assert!(seen(&agent).await.slots.holders.is_empty());
    let error = agent.admin("g", &change(AdminOp::SetMax(9))).await.unwrap_err();
    assert!(matches!(error, StoreError::Unusable { .. }), "{error}");
    let asked = serde_json::json!({
        "client_params": { "id": "a", "group": "g" },
        "change": change(AdminOp::SetMax(9)),
    });
    let answer = once(&url, &request("POST", "/v1/group", HEADER, &asked.to_string())).await;
    assert_eq!((answer.status, answer.kind()), (403, "not_for_clients".to_owned()));
    assert_eq!(seen(&store).await.slots.max, 1);
}

#[tokio::test]
async fn a_hub_that_is_gone_is_told_and_not_the_last_good_look() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    drop(listener);
    let error = client(&url).view(&groups()).await.unwrap_err();
    assert_eq!(error.to_string(), format!("{url}: connection refused"));
}

#[tokio::test]
async fn where_nobody_can_be_halted_a_failed_machine_keeps_its_slot_until_it_is_resumed() {
    let server =
        Replay::of([PAGE.to_owned(), PAGE.to_owned(), PAGE.to_owned(), PAGE.to_owned(), ok("")])
            .await;
    let dir = tempfile::tempdir().unwrap();
    let agent =
        || SlotStore::FleetLock(FleetLockStore::new(&reach(&server.url)).noting(dir.path()));
    agent().halt_after_failure("g", &halt("web-a", None)).await.unwrap();
    // Use a new store for each call, because the agent restarts with each reboot.
    let release = async || agent().release(&groups(), "a", "n", Duration::ZERO).await;
    let error = release().await.unwrap_err();
    assert!(matches!(error, StoreError::Unreachable { .. }), "the error must be retryable: {error}");
    let error = error.to_string();
    assert!(error.contains("web.service does not start"), "{error}");
    assert!(error.contains("`rebootctl resume` on this machine"), "{error}");
    assert_eq!(seen(&agent()).await.slots.halt.unwrap().by, "web-a");
    agent().admin("g", &change(AdminOp::Resume)).await.unwrap();
    release().await.unwrap();
    let asked = server.asked();
    let given_back = |text: &&String| text.starts_with("POST /base/v1/steady-state ");
    assert_eq!(asked.iter().filter(given_back).count(), 1);
    assert!(asked.last().is_some_and(|last| given_back(&last)), "the slot is released only after the resume");
}

#[tokio::test]
async fn a_slot_that_was_kept_for_want_of_a_halt_becomes_one_when_the_hub_has_learned_it() {
    let old = Replay::of([PAGE.to_owned()]).await;
    let dir = tempfile::tempdir().unwrap();
    let agent =
        |url: &str| SlotStore::FleetLock(FleetLockStore::new(&reach(url)).noting(dir.path()));
    agent(&old.url).halt_after_failure("g", &halt("web-a", None)).await.unwrap();
    let (_dir, store) = database();
    let url = serve(store, RULES).await;
    assert_eq!(lock(&url, "a", "g").await.status, 200);
    agent(&url).release(&groups(), "a", "n", Duration::ZERO).await.unwrap();
    assert_eq!(lock(&url, "b", "g").await.kind(), "failed_lock_halted");
    client(&url).admin("g", &change(AdminOp::Resume)).await.unwrap();
    assert_eq!(lock(&url, "b", "g").await.status, 200, "the group is not halted again");
}

#[tokio::test]
async fn an_admin_who_cannot_halt_anybody_is_told_so_and_what_does_it() {
    // airlock's 404 response, and a web server that returns 200 for every request.
    for answer in [PAGE.to_owned(), ok("<html>welcome</html>")] {
        let server = Replay::of([answer.clone(), answer]).await;
        let dir = tempfile::tempdir().unwrap();
        let agent = FleetLockStore::new(&reach(&server.url)).noting(dir.path());
        let agent = SlotStore::FleetLock(agent);
        let error = agent.admin("g", &halt("an admin", None)).await.unwrap_err();
        assert!(matches!(error, StoreError::Unusable { .. }), "{error}");
        let by_hand = format!(
            r#"curl -H 'fleet-lock-protocol: true' -d '{{"client_params":{{"id":"by-hand","group":"g"}}}}' {}/v1/pre-reboot"#,
            server.url
        );
        assert!(error.to_string().contains(&by_hand), "{error}");
        assert!(agent.admin("g", &change(AdminOp::Resume)).await.is_err(), "nothing to resume");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "no retained slot is recorded");
    }
}
