//! Tests the FleetLock client against third-party servers, using responses recorded from airlock
//! and responses written to match poseidon's.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use lockkeeper_core::lock::semaphore::{LockGroupView, LockSlotHolder};
use lockkeeper_lock::{
    LockStore, LockStoreError,
    fleetlock::{FleetLockServer, FleetLockStore},
    local::LocalStore,
};
use support::{
    claims,
    hub::{NO_DELAY_POLICY, client, client_settings, serve},
    wait::within,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

/// airlock sends all errors as text/plain with a trailing newline, most of them with status 500.
const AIRLOCK_FULL: &str =
    r#"{"kind":"failed_lock","value":"all 1 semaphore slots currently locked"}"#;
const AIRLOCK_RACE: &str =
    r#"{"kind":"failed_lock","value":"conflict on semaphore detected, aborting"}"#;
const AIRLOCK_NO_ETCD: &str = r#"{"kind":"failed_sem_init","value":"context deadline exceeded"}"#;
const AIRLOCK_GROUP: &str = r#"{"kind":"unknown_group","value":"unknown group web"}"#;
/// poseidon has a single slot, and rejects an unlock from any client but the holder.
const POSEIDON_HELD: &str = r#"{"kind":"lock_held","value":"reboot lease held by 4f2a"}"#;

fn airlock_response(status: &str, body: &str) -> String {
    let length = body.len() + 1;
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\n\
         X-Content-Type-Options: nosniff\r\nContent-Length: {length}\r\n\r\n{body}\n"
    )
}

fn poseidon_response(status: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    )
}

pub fn ok_response(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

/// A mock server that sends one canned response per request, and records the requests.
pub struct ReplayServer {
    pub url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

/// Returns whether an HTTP request has been received completely, including its JSON body.
fn is_complete_request(request: &[u8]) -> bool {
    let text = str::from_utf8(request).unwrap_or_default();
    let body = text.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    serde_json::from_str::<serde_json::Value>(body).is_ok()
}

impl ReplayServer {
    pub async fn start<const N: usize>(responses: [String; N]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/base", listener.local_addr().unwrap());
        let requests: Arc<Mutex<Vec<String>>> = Arc::default();
        let (received, mut responses) = (requests.clone(), VecDeque::from(responses));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut text = Vec::new();
                while !responses.is_empty() && stream.read_buf(&mut text).await.unwrap_or(0) > 0 {
                    if is_complete_request(&text) {
                        received
                            .lock()
                            .unwrap()
                            .push(String::from_utf8(text.split_off(0)).unwrap());
                        let response = responses.pop_front().unwrap();
                        stream.write_all(response.as_bytes()).await.unwrap();
                    }
                }
            }
        });
        Self { url, requests }
    }

    pub fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

fn groups() -> Vec<String> {
    vec!["web".to_owned()]
}

fn claim() -> LockSlotHolder {
    LockSlotHolder {
        name: "web-2".to_owned(),
        nonce: "n".to_owned(),
        ..claims::holder("69d27b356a94476da859461d3a3bc6fd")
    }
}

/// Acquires a slot. Returns the result and the updates reported while waiting, each a holder's name
/// or an error message.
async fn acquire(store: &LockStore) -> (Result<i64, LockStoreError>, Vec<String>) {
    let updates = Mutex::new(Vec::new());
    let on_update =
        |update: Result<lockkeeper_core::lock::semaphore::GroupViews, LockStoreError>| {
            let name = |view: LockGroupView| view.slots.holders.first().map(|h| h.name.clone());
            let text = match update {
                Ok(mut views) => name(views.remove("web").unwrap()).unwrap_or_default(),
                Err(error) => error.to_string(),
            };
            updates.lock().unwrap().push(text);
        };
    let token =
        within("acquire returns", store.acquire_slots(&groups(), &claim(), on_update)).await;
    (token, updates.into_inner().unwrap())
}

async fn release(store: &LockStore) -> Result<(), LockStoreError> {
    store.release_slots(&groups(), &claim().node, "n", Duration::ZERO).await
}

#[tokio::test]
async fn airlock_is_retried_when_full_after_a_race_and_without_etcd() {
    let server = ReplayServer::start([
        airlock_response("500 Internal Server Error", AIRLOCK_FULL),
        airlock_response("500 Internal Server Error", AIRLOCK_RACE),
        airlock_response("500 Internal Server Error", AIRLOCK_NO_ETCD),
        ok_response(""),
    ])
    .await;
    let (token, updates) = acquire(&client(&server.url)).await;
    assert_eq!(token.unwrap(), 0, "airlock has no fencing tokens");
    let url = &server.url;
    assert_eq!(
        updates,
        [
            "another machine (failed_lock: all 1 semaphore slots currently locked)".to_owned(),
            "another machine (failed_lock: conflict on semaphore detected, aborting)".to_owned(),
            format!("{url}: 500 failed_sem_init: context deadline exceeded"),
        ]
    );
    let requests = server.requests();
    assert_eq!(requests.len(), 4);
    for text in requests {
        assert!(text.starts_with("POST /base/v1/pre-reboot HTTP/1.1\r\n"), "{text}");
        assert!(text.contains("fleet-lock-protocol: true\r\n"), "{text}");
        assert!(text.contains("content-type: application/json\r\n"), "{text}");
        let body = r#"{"client_params":{"id":"69d27b356a94476da859461d3a3bc6fd","group":"web"}}"#;
        assert!(text.ends_with(body), "{text}");
    }
}

#[tokio::test]
async fn an_unknown_group_in_airlock_ends_the_wait_with_an_error() {
    let server = ReplayServer::start([airlock_response("400 Bad Request", AIRLOCK_GROUP)]).await;
    let (token, _) = acquire(&client(&server.url)).await;
    let error = token.unwrap_err();
    assert!(matches!(error, LockStoreError::Unusable { .. }));
    let url = &server.url;
    assert_eq!(error.to_string(), format!("{url}: 400 unknown_group: unknown group web"));
}

#[tokio::test]
async fn a_release_that_loses_a_race_in_airlock_is_retryable() {
    let race = airlock_response("500 Internal Server Error", AIRLOCK_RACE);
    let server = ReplayServer::start([race, ok_response("")]).await;
    let store = client(&server.url);
    let error = release(&store).await.unwrap_err();
    assert!(
        matches!(error, LockStoreError::Unreachable { .. }),
        "the error must be retryable: {error}"
    );
    release(&store).await.unwrap();
    assert!(server.requests()[1].starts_with("POST /base/v1/steady-state "));
}

#[tokio::test]
async fn poseidons_lock_held_delays_acquire_and_counts_as_success_on_release() {
    let held = || poseidon_response("423 Locked", POSEIDON_HELD);
    let server = ReplayServer::start([held(), ok_response("ok\n"), held(), held()]).await;
    let store = client(&server.url);
    let (token, updates) = acquire(&store).await;
    token.unwrap();
    assert_eq!(updates, ["another machine (lock_held: reboot lease held by 4f2a)"]);
    release(&store).await.unwrap();
    assert_eq!(store.leave_queues(&groups(), &claim().node, "n").await.unwrap(), None);
    assert_eq!(server.requests().len(), 4);
}

#[tokio::test]
async fn third_party_servers_are_sent_the_zincati_id() {
    let none = || "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n".to_owned();
    let another = || poseidon_response("423 Locked", POSEIDON_HELD);
    let server = ReplayServer::start([none(), ok_response(""), ok_response(""), another()]).await;
    let store = FleetLockStore::new(&client_settings(&server.url))
        .with_third_party_id("zincatis".to_owned());
    let store = LockStore::FleetLock(store);
    acquire(&store).await.0.unwrap();
    release(&store).await.unwrap();
    let requests = server.requests();
    let path_and_id = |text: &String| {
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        let body: serde_json::Value = serde_json::from_str(body).unwrap();
        let id = body["client_params"]["id"].as_str().unwrap().to_owned();
        (head.split(' ').nth(1).unwrap().to_owned(), id)
    };
    let requests: Vec<_> = requests.iter().map(path_and_id).collect();
    let own = claim().node;
    let expected = [
        ("/base/v1/group", "-"),
        ("/base/v1/pre-reboot", "zincatis"),
        ("/base/v1/steady-state", "zincatis"),
        // Also release any slot that was acquired before the machine switched to the Zincati id.
        ("/base/v1/steady-state", own.as_str()),
    ];
    assert_eq!(requests, expected.map(|(path, id)| (path.to_owned(), id.to_owned())));
}

#[tokio::test]
async fn the_hub_is_sent_the_agents_id_and_release_frees_both_ids() {
    let dir = tempfile::tempdir().unwrap();
    let database = lockkeeper_hub::database::open_embedded_lock_store(
        &dir.path().join("s.redb"),
        NO_DELAY_POLICY.ticket_ttl,
    )
    .unwrap();
    let url = serve(LockStore::Local(database), NO_DELAY_POLICY).await;
    let store =
        FleetLockStore::new(&client_settings(&url)).with_third_party_id("zincatis".to_owned());
    let store = LockStore::FleetLock(store);
    acquire(&store).await.0.unwrap();
    let holders = async || {
        let view = store.view_groups(&groups()).await.unwrap().remove("web").unwrap();
        view.slots.holders.into_iter().map(|holder| holder.node).collect::<Vec<_>>()
    };
    assert_eq!(holders().await, [claim().node]);
    release(&store).await.unwrap();
    assert_eq!(super::wire::lock(&url, "zincatis", "web").await.status, 200);
    release(&store).await.unwrap();
    assert!(holders().await.is_empty());
}

#[tokio::test]
async fn a_non_fleetlock_server_is_reported_with_its_response() {
    let page = "HTTP/1.1 404 Not Found\r\nContent-Length: 19\r\n\r\n404 page not found\n";
    let moved = "HTTP/1.1 301 Moved Permanently\r\nLocation: https://lock.example.com/\r\n\
                 Content-Length: 0\r\n\r\n";
    let token = "HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n";
    for (response, expected) in [
        (page, "404 generic_http_404: 404 page not found"),
        (
            moved,
            "301 generic_http_301: redirected to https://lock.example.com/; use that address in fleet_lock.url",
        ),
        (token, "401 generic_http_401: Unauthorized"),
    ] {
        let server = ReplayServer::start([response.to_owned()]).await;
        let error = acquire(&client(&server.url)).await.0.unwrap_err();
        assert!(matches!(error, LockStoreError::Unusable { .. }));
        assert_eq!(error.to_string(), format!("{}: {expected}", server.url));
    }
}

#[tokio::test]
async fn a_bad_gateway_and_a_refused_connection_are_retryable() {
    let bad = "HTTP/1.1 502 Bad Gateway\r\nContent-Length: 4\r\n\r\nx\x01y\n";
    let server = ReplayServer::start([bad.to_owned(), ok_response("")]).await;
    let (token, updates) = acquire(&client(&server.url)).await;
    token.unwrap();
    assert_eq!(updates, [format!("{}: 502 generic_http_502: x y", server.url)]);
    let gone = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", gone.local_addr().unwrap());
    drop(gone);
    let error = release(&client(&url)).await.unwrap_err();
    assert!(matches!(error, LockStoreError::Unreachable { .. }));
    assert_eq!(error.to_string(), format!("{url}: connection refused"));
}

#[tokio::test]
async fn an_unresponsive_server_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let server = FleetLockServer { timeout: Duration::from_millis(200), ..client_settings(&url) };
    let error = release(&LockStore::FleetLock(FleetLockStore::new(&server))).await.unwrap_err();
    assert_eq!(error.to_string(), format!("{url}: the request timed out"));
}

#[tokio::test]
async fn the_client_honours_retry_after() {
    let busy = format!(
        "HTTP/1.1 423 Locked\r\nRetry-After: 1\r\nContent-Length: {}\r\n\r\n{POSEIDON_HELD}",
        POSEIDON_HELD.len()
    );
    let server = ReplayServer::start([busy, ok_response("")]).await;
    let began = tokio::time::Instant::now();
    acquire(&client(&server.url)).await.0.unwrap();
    assert!(began.elapsed() >= Duration::from_secs(1));
}

#[tokio::test]
async fn a_web_page_grants_no_slot() {
    let portal =
        ReplayServer::start([ok_response("<!DOCTYPE html>\n<title>Welcome</title>")]).await;
    let error = acquire(&client(&portal.url)).await.0.unwrap_err().to_string();
    assert!(error.contains("answers with a web page"), "{error}");
}

#[tokio::test]
async fn a_wrong_url_scheme_is_reported_with_a_hint() {
    let dir = tempfile::tempdir().unwrap();
    let plain =
        serve(LockStore::Local(LocalStore::new(dir.path().join("slots.json"))), NO_DELAY_POLICY)
            .await;
    let tls_alert = ReplayServer::start(["\x15\x03\x03\x00\x02\x02\x32".to_owned()]).await;
    for (url, advice) in
        [(plain.replace("http:", "https:"), "with http://?"), (tls_alert.url, "with https://?")]
    {
        let error = release(&client(&url)).await.unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }
}
