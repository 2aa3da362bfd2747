//! A fallback for Podman responses that bollard refuses to parse, because they contain states that
//! Docker's API does not have. It repeats the request and translates those states.

use std::{io, path::Path, time::Duration};

use bollard::models::{ContainerInspectResponse, ContainerSummary};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    time::timeout,
};

const PODMAN_RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_PODMAN_RESPONSE_BYTES: u64 = 16 << 20;

/// Inspects a container and translates Podman's states to Docker's. Also returns whether the
/// container is still exiting. Returns `None` if the request or the parsing fails.
pub(super) async fn inspect_podman_container(
    socket: &Path,
    name: &str,
) -> Option<(ContainerInspectResponse, bool)> {
    let is_url_safe = |letter: char| letter.is_ascii_alphanumeric() || "_.-".contains(letter);
    if !name.chars().all(is_url_safe) {
        return None;
    }
    let body =
        timeout(PODMAN_RESPONSE_TIMEOUT, http_get(socket, &format!("/containers/{name}/json")))
            .await
            .ok()?
            .ok()?;
    translate_podman_inspect_response(serde_json::from_slice(&body).ok()?)
}

/// Lists the containers that match `filters`, and translates Podman's states to Docker's. Returns
/// `None` if the request or the parsing fails.
pub(super) async fn list_containers_translating_podman_states(
    socket: &Path,
    filters: &Value,
) -> Option<Vec<ContainerSummary>> {
    let query = url::form_urlencoded::Serializer::new(String::new())
        .extend_pairs([("all", "true"), ("filters", &filters.to_string())])
        .finish();
    let body =
        timeout(PODMAN_RESPONSE_TIMEOUT, http_get(socket, &format!("/containers/json?{query}")))
            .await
            .ok()?
            .ok()?;
    let mut rows: Vec<Value> = serde_json::from_slice(&body).ok()?;
    for row in &mut rows {
        translate_podman_states(row, "State");
    }
    serde_json::from_value(rows.into()).ok()
}

/// Sends a GET request and returns the response body. Uses HTTP/1.0 to avoid chunked encoding.
async fn http_get(socket: &Path, path: &str) -> io::Result<Vec<u8>> {
    let mut stream = UnixStream::connect(socket).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: engine\r\n\r\n").as_bytes()).await?;
    let (mut response, mut reader) = (Vec::new(), stream.take(MAX_PODMAN_RESPONSE_BYTES));
    loop {
        let ended = reader.read_buf(&mut response).await? == 0;
        let Some(head) = response.windows(4).position(|end| end == b"\r\n\r\n") else {
            if ended {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            continue;
        };
        let text = String::from_utf8_lossy(&response[..head]).to_lowercase();
        let length = text.lines().find_map(|line| line.strip_prefix("content-length:"));
        let length = length.and_then(|length| length.trim().parse::<usize>().ok());
        if ended || length.is_some_and(|length| response.len() >= head + 4 + length) {
            return Ok(response.split_off(head + 4));
        }
    }
}

fn translate_podman_inspect_response(
    mut response: Value,
) -> Option<(ContainerInspectResponse, bool)> {
    let state = response.get_mut("State")?;
    let is_exiting = state["Status"] == "stopped";
    translate_podman_states(state, "Status");
    Some((serde_json::from_value(response).ok()?, is_exiting))
}

/// Replaces Podman-specific values with Docker's, in the container state at `object[key]` and in
/// the health status next to it.
fn translate_podman_states(object: &mut Value, key: &str) {
    if let Some(state) = object.get_mut(key) {
        match state.as_str() {
            Some("stopped") => *state = "exited".into(),
            Some("configured" | "initialized") => *state = "created".into(),
            _ => {}
        }
    }
    // A health status of "reset", "stopped" or any future value means that no check has produced a
    // result for this run.
    let known = ["", "none", "starting", "healthy", "unhealthy"];
    if let Some(health) = object.pointer_mut("/Health/Status")
        && health.as_str().is_some_and(|word| !known.contains(&word))
    {
        *health = "starting".into();
    }
}
