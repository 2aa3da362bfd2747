//! A minimal read-only client for etcd's v2 API, in which locksmith keeps its lock.

use std::collections::BTreeMap;

use lockkeeper_http::{self as http, HttpClientOptions};
use lockkeeper_lock::{LockStoreError, etcd::EtcdConnectionSettings};
use reqwest::{Client, StatusCode};
use serde::Deserialize;

/// The error code of etcd's v2 API for a key that does not exist.
const ETCD_V2_KEY_NOT_FOUND: u32 = 100;
/// Limit on the size of a response; far more than the semaphores of any fleet need.
const MAX_ETCD_V2_RESPONSE_BYTES: usize = 16 << 20;

#[derive(Deserialize)]
struct EtcdV2Response {
    node: EtcdV2Node,
}

#[derive(Deserialize)]
struct EtcdV2Node {
    key: String,
    value: Option<String>,
    #[serde(default)]
    nodes: Vec<EtcdV2Node>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EtcdV2Error {
    error_code: u32,
    message: String,
}

/// Reads all keys and values under `prefix` from the first endpoint that can be reached.
pub(super) async fn read_etcd_v2_prefix(
    access: &EtcdConnectionSettings,
    prefix: &str,
) -> Result<BTreeMap<String, String>, LockStoreError> {
    let mut last_error = LockStoreError::Unusable { message: "no endpoints were given".to_owned() };
    for url in &access.endpoints {
        match read_v2_prefix_from_endpoint(access, url, prefix).await {
            Err(error @ LockStoreError::Unreachable { .. }) => last_error = error,
            outcome => return outcome,
        }
    }
    Err(last_error)
}

async fn read_v2_prefix_from_endpoint(
    access: &EtcdConnectionSettings,
    url: &str,
    prefix: &str,
) -> Result<BTreeMap<String, String>, LockStoreError> {
    let unusable =
        |message: String| LockStoreError::Unusable { message: format!("{url}: {message}") };
    let base = url.trim_end_matches('/');
    // Request a quorum read, because this member's own copy may be out of date.
    let query = "recursive=true&quorum=true";
    let path = format!("{base}/v2/keys/{}?{query}", prefix.trim_matches('/'));
    let mut request = build_http_client(access, url).map_err(unusable)?.get(path);
    if let Some((user, password)) = access.credentials().map_err(|why| unusable(why.to_string()))? {
        request = request.basic_auth(user, Some(password));
    }
    let unreachable = |error: reqwest::Error| LockStoreError::Unreachable {
        message: format!("{url}: {}", http::describe_request_error(&error)),
    };
    let response = request.send().await.map_err(unreachable)?;
    let status = response.status();
    let body = http::read_size_limited_body(response, MAX_ETCD_V2_RESPONSE_BYTES)
        .await
        .map_err(|error| unusable(error.to_string()))?;
    parse_etcd_v2_response(status, &body).map_err(unusable)
}

fn build_http_client(access: &EtcdConnectionSettings, url: &str) -> Result<Client, String> {
    access.validate_for_url(url).map_err(|why| why.to_string())?;
    http::build_single_server_client(&HttpClientOptions {
        ca_file: access.ca_file.as_deref(),
        identity: access.cert_file.as_deref().zip(access.key_file.as_deref()),
        timeout: access.timeout,
    })
    .map_err(|error| error.to_string())
}

fn parse_etcd_v2_response(
    status: StatusCode,
    body: &[u8],
) -> Result<BTreeMap<String, String>, String> {
    if status.is_success() {
        let response: EtcdV2Response = serde_json::from_slice(body)
            .map_err(|error| format!("the response is not from etcd ({error})"))?;
        let mut values = BTreeMap::new();
        collect_etcd_v2_leaves(response.node, &mut values);
        return Ok(values);
    }
    match serde_json::from_slice(body) {
        Ok(EtcdV2Error { error_code: ETCD_V2_KEY_NOT_FOUND, .. }) => Ok(BTreeMap::new()),
        Ok(EtcdV2Error { error_code, message }) => {
            Err(format!("etcd returned an error: {message} ({error_code})"))
        }
        Err(_) if status == StatusCode::NOT_FOUND => {
            Err("does not serve etcd's v2 API, in which locksmith keeps its lock: start that \
             etcd with --enable-v2 (3.6 and later cannot)"
                .to_owned())
        }
        Err(_) => Err(format!("unexpected HTTP status {status}")),
    }
}

/// Adds the keys and values of all leaves under `node` to `values`.
fn collect_etcd_v2_leaves(node: EtcdV2Node, values: &mut BTreeMap<String, String>) {
    if let Some(value) = node.value {
        values.insert(node.key, value);
    }
    for child in node.nodes {
        collect_etcd_v2_leaves(child, values);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read as _, Write as _},
        net::TcpListener,
        time::Duration,
    };

    use super::*;

    #[tokio::test]
    async fn an_oversized_response_is_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let _ = stream.read(&mut [0; 4096]);
            let _ = stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n");
            let _ = stream.write_all(&vec![b' '; 2 * MAX_ETCD_V2_RESPONSE_BYTES]);
        });
        let error = read_etcd_v2_prefix(
            &EtcdConnectionSettings::insecure(&[url], Duration::from_secs(60)),
            "a",
        )
        .await
        .unwrap_err();
        assert!(error.to_string().contains("too large"), "{error}");
    }
}
