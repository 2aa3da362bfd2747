//! Tests the errors reported when etcd is unreachable, when an endpoint is not etcd, and when a
//! stored value cannot be parsed.

use std::time::Duration;

use lockkeeper_core::lock::change::SemaphoreAdminOp;
use lockkeeper_lock::{LockStoreError, NodeRecord};
use support::{
    etcd::Cluster,
    wait::{eventually, within},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::bench::{Bench, LockClient, PREFIX, claim, etcd_store, halt, spawn_acquire};

/// Starts a TCP server that replies to any input with `text`, and returns its URL.
async fn start_mock_server(text: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 1024]).await;
            let _ = stream.write_all(text.as_bytes()).await;
        }
    });
    url
}

fn store_at(url: &str) -> LockClient {
    etcd_store(&[url.to_owned()])
}

async fn acquire_error(store: LockClient) -> LockStoreError {
    spawn_acquire(store, claim("a")).wait_for_error().await
}

#[tokio::test]
async fn a_server_that_is_not_etcd_is_unusable() {
    for text in [
        "HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
        "<!DOCTYPE html><html><body>Error</body></html>",
        "SSH-2.0-OpenSSH_9.2p1 Debian-2\r\n",
    ] {
        let url = start_mock_server(text).await;
        for error in [store_at(&url).view().await.unwrap_err(), acquire_error(store_at(&url)).await]
        {
            assert!(matches!(error, LockStoreError::Unusable { .. }), "{error:?}");
            let message = error.to_string();
            assert!(message.starts_with(&format!("{url}: the server is not etcd")), "{message}");
        }
    }
}

#[tokio::test]
async fn invalid_endpoints_are_unusable() {
    for url in ["ftp://192.0.2.1", "http://not a host", "https://192.0.2.1:2379"] {
        let error = etcd_store(&[url.to_owned()]).view().await.unwrap_err();
        assert!(matches!(error, LockStoreError::Unusable { .. }), "{error:?}");
        assert!(error.to_string().starts_with(url), "{error}");
    }
    let none = etcd_store(&[]).view().await.unwrap_err();
    assert_eq!(none.to_string(), "etcd: no endpoints are configured");
}

#[tokio::test]
async fn a_refused_connection_is_unreachable_with_a_short_message() {
    let (_held, url) = crate::ports::closed_port_url();
    let error = store_at(&url).view().await.unwrap_err();
    assert!(matches!(error, LockStoreError::Unreachable { .. }));
    assert_eq!(error.to_string(), format!("{url}: connection refused"));
    let mut waiter = spawn_acquire(store_at(&url), claim("a"));
    for _ in 0..2 {
        let message = waiter.wait_for_update("acquire reports the error", |update| {
            Some(update.as_ref().unwrap_err().to_string())
        });
        assert_eq!(message.await, format!("{url}: connection refused"));
    }
    assert!(waiter.is_waiting());
}

#[tokio::test]
async fn an_unresponsive_server_is_unreachable() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let error = within("the request times out", store_at(&url).view()).await.unwrap_err();
    assert_eq!(error.to_string(), format!("{url}: no answer within 2s"));
    let both = etcd_store(&[url, start_mock_server("no").await]).view().await.unwrap_err();
    assert!(matches!(both, LockStoreError::Unreachable { .. }), "one endpoint may still recover");
}

#[tokio::test]
async fn dead_and_non_etcd_endpoints_are_skipped() {
    let cluster = Cluster::start(1).await;
    let (_held, closed) = crate::ports::closed_port_url();
    let mut endpoints = vec![closed, start_mock_server("HTTP/1.1 400 Bad Request\r\n\r\n").await];
    endpoints.extend(cluster.endpoints());
    let store = etcd_store(&endpoints);
    let token = within("a slot", store.acquire(&claim("a"), |_| {})).await.unwrap();
    assert!(token > 0);
    store.apply_admin_op(&SemaphoreAdminOp::SetMax(3)).await.unwrap();
    store.release("a", "nonce-a", Duration::ZERO).await.unwrap();
    assert_eq!(store.view().await.unwrap().slots.holders, []);
}

#[tokio::test]
async fn an_unreadable_value_is_never_overwritten() {
    let bench = Bench::etcd().await;
    let Bench::Etcd(cluster) = &bench else { panic!() };
    let (mut client, store) = (cluster.client().await, bench.store());
    let key = format!("{PREFIX}/groups/default/slots");
    for text in [r#"{"schema":2,"max":1,"holders":[]}"#, r#"{"schema":1}"#, "", "locksmith"] {
        client.put(key.clone(), text, None).await.unwrap();
        let release = store.release("a", "nonce-a", Duration::ZERO).await.unwrap_err();
        let errors = [
            store.view().await.unwrap_err(),
            store.held_token("a", "nonce-a").await.unwrap_err(),
            store.apply_admin_op(&SemaphoreAdminOp::SetMax(2)).await.unwrap_err(),
            store.apply_admin_op(&halt()).await.unwrap_err(),
            release,
            acquire_error(store.clone()).await,
        ];
        for error in errors {
            assert!(matches!(error, LockStoreError::Unusable { .. }), "{error:?}");
            assert!(error.to_string().starts_with(&format!("{key}: ")), "{error}");
        }
        let kept = client.get(key.clone(), None).await.unwrap();
        assert_eq!(kept.kvs()[0].value_str().unwrap(), text);
    }
}

#[tokio::test]
async fn a_value_that_becomes_unreadable_ends_the_wait() {
    let bench = Bench::etcd().await;
    let Bench::Etcd(cluster) = &bench else { panic!() };
    bench.store().acquire(&claim("x"), |_| {}).await.unwrap();
    let waiter = super::bench::enqueue(&bench, "a").await;
    let key = format!("{PREFIX}/groups/default/slots");
    cluster.client().await.put(key, r#"{"schema":2}"#, None).await.unwrap();
    let error = waiter.wait_for_error().await;
    assert!(error.to_string().contains("written by a newer lockkeeper (schema 2"), "{error}");
}

#[tokio::test]
async fn publishing_a_record_starts_a_heartbeat_lease() {
    let bench = Bench::etcd().await;
    let Bench::Etcd(cluster) = &bench else { panic!() };
    let (mut client, store) = (cluster.client().await, bench.store());
    let record = NodeRecord {
        name: "web-1".into(),
        phase: "draining".into(),
        text: "nginx 1.25".into(),
        service: "draining".into(),
        instance: None,
        report: None,
        address: None,
    };
    store.publish("a", &record).await.unwrap();
    let lease = eventually("a is alive", || {
        let mut client = client.clone();
        async move {
            let found = client.get(format!("{PREFIX}/alive/a"), None).await.unwrap();
            found.kvs().first().map(etcd_client::KeyValue::lease)
        }
    })
    .await;
    assert_eq!(client.lease_time_to_live(lease, None).await.unwrap().granted_ttl(), 60);
    let service = client.get(format!("{PREFIX}/service/a"), None).await.unwrap();
    assert_eq!(service.kvs()[0].value_str().unwrap(), "draining");
}
