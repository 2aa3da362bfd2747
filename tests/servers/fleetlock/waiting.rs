//! Tests a hub at which many clients wait: the hand-over, the store's share of the work, and connections
//! that serve nobody.

use std::time::Duration;

use lockkeeper_hub::{QueueTimingPolicy, ServerLimits};
use lockkeeper_lock::LockStore;
use serde_json::json;
use support::{
    claims,
    etcd::Cluster,
    hub::{NO_DELAY_POLICY, client, serve, serve_with_config},
    wait::{eventually, within},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{
    concurrency::etcd_store,
    halt::database,
    rights::{ADMIN, params, post, settings},
    wire::{connect, lock, unlock},
};

/// With this, a client that waits for its next poll fails the test.
const RARE_POLLS: QueueTimingPolicy = QueueTimingPolicy {
    ticket_ttl: Duration::from_secs(3600),
    settle: Duration::ZERO,
    retry_after: Duration::from_secs(100),
};

/// The hub at `releases_at` serves the holder, and the one at `url` the next client.
async fn next_client_is_told_of_a_release(url: &str, releases_at: &str) {
    assert_eq!(lock(releases_at, "first", "g").await.status, 200);
    let refusal = lock(url, "next", "g").await;
    let seen: u64 = refusal.header("fleet-lock-wait").unwrap().parse().unwrap();
    assert_eq!(unlock(releases_at, "first", "g").await.status, 200);
    let wait = json!({ "group": "g", "seen": seen, "millis": 100_000 });
    assert_eq!(within("the wait ends", post(url, "", "/v1/wait", &wait)).await.body, "true");
    assert_eq!(lock(url, "next", "g").await.status, 200);

    let (agent, groups, claim) = (client(url), ["g".to_owned()], claims::holder("agent"));
    let release = async {
        eventually("the agent waits", || async {
            agent.view_groups(&groups).await.unwrap()["g"].queue.first().cloned()
        })
        .await;
        unlock(releases_at, "next", "g").await;
    };
    let (granted, ()) = within("the agent's turn", async {
        tokio::join!(agent.acquire_slots(&groups, &claim, |_| {}), release)
    })
    .await;
    granted.unwrap();
}

#[tokio::test]
async fn the_next_client_need_not_wait_for_its_poll() {
    let (_dir, store) = database();
    let url = serve(store, RARE_POLLS).await;
    next_client_is_told_of_a_release(&url, &url).await;
    let etcd = Cluster::start(1).await;
    let hub = async || serve(etcd_store(&etcd.endpoints()), RARE_POLLS).await;
    next_client_is_told_of_a_release(&hub().await, &hub().await).await;
}

#[tokio::test]
async fn only_the_front_of_a_long_line_is_in_the_store_and_all_keep_their_order() {
    let (dir, store) = database();
    let hub = settings(dir.path(), [None, Some(ADMIN), None]);
    let url = serve_with_config(store.clone(), RARE_POLLS, &hub, ServerLimits::default()).await;
    let mut last = lock(&url, "holder", "g").await;
    for id in 0..250 {
        last = lock(&url, &id.to_string(), "g").await;
    }
    assert!(last.problem().1.ends_with("249 machines are before you"), "{last:?}");
    assert_eq!((last.header("retry-after"), last.header("fleet-lock-wait")), (Some("240"), None));
    let stored =
        async |store: &LockStore| store.read_fleet().await.unwrap().groups["g"].queue.len();
    assert_eq!(stored(&store).await, 101);
    let fleet: serde_json::Value =
        serde_json::from_str(&post(&url, ADMIN, "/v1/fleet", &json!(null)).await.body).unwrap();
    let listed = fleet["groups"]["g"]["queue"]
        .as_array()
        .unwrap()
        .iter()
        .map(|ticket| ticket["node"].as_str().unwrap());
    assert!(listed.map(|id| id.parse::<i32>().unwrap()).eq(0..250));

    // The polls of so many clients share a reading of the group, but not beyond a change.
    let holders = async || {
        client(&url).view_groups(&["g".to_owned()]).await.unwrap()["g"].slots.holders.len()
    };
    assert_eq!(holders().await, 1);
    unlock(&url, "holder", "g").await;
    assert_eq!(holders().await, 0);

    // If the whole front gives up, the first who comes from further back does not leave the slot unused.
    for id in 0..101 {
        unlock(&url, &id.to_string(), "g").await;
    }
    assert_eq!(lock(&url, "249", "g").await.status, 200);
}

#[tokio::test]
async fn peers_without_a_token_make_room_for_a_release_but_end_no_wait() {
    let (dir, store) = database();
    let hub = settings(dir.path(), [Some("the-join-token-1"), Some(ADMIN), None]);
    let limits = ServerLimits {
        max_connections: 4,
        read_timeout: Duration::from_secs(3600),
        ..ServerLimits::default()
    };
    let url = serve_with_config(store, NO_DELAY_POLICY, &hub, limits).await;
    assert_eq!(post(&url, ADMIN, "/v1/pre-reboot", &params("holder", "g")).await.status, 200);
    let refusal = post(&url, ADMIN, "/v1/pre-reboot", &params("next", "g")).await;
    let wait = json!({ "group": "g", "seen": refusal.header("fleet-lock-wait").unwrap().parse::<u64>().unwrap(), "millis": 25_000 });
    let waiter = || {
        let (url, wait) = (url.clone(), wait.clone());
        tokio::spawn(async move {
            // The probe below may have the place for a moment.
            eventually("a wait is answered", || async {
                Some(post(&url, ADMIN, "/v1/wait", &wait).await)
                    .filter(|response| response.status != 429)
            })
            .await
        })
    };
    let waiters = [waiter(), waiter()];
    let short = json!({ "group": "g", "seen": 0, "millis": 0 });
    let beyond = eventually("half of the connections wait", || async {
        Some(post(&url, ADMIN, "/v1/wait", &short).await).filter(|response| response.status == 429)
    })
    .await;
    assert!(beyond.kind() == "overloaded" && beyond.header("retry-after").is_some(), "{beyond:?}");

    let mut strangers = Vec::new();
    for _ in 0..6 {
        let mut slow = connect(&url).await;
        slow.write_all(b"POST /v1/pre-re").await.unwrap();
        strangers.push(slow);
    }
    assert_eq!(post(&url, ADMIN, "/v1/steady-state", &params("holder", "g")).await.status, 200);
    let _ = within("the oldest is closed", strangers[0].read_to_end(&mut Vec::new())).await;
    for waiter in waiters {
        assert_eq!(waiter.await.unwrap().body, "true");
    }
}
