//! A client for snapd's REST API, on its local socket.

use std::{io, path::Path, time::Duration};

use jiff::Timestamp;
use lockkeeper_workloads::snaps::{Snap, SnapChange};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::raw_http;

const SOCKET: &str = "/run/snapd.socket";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// snapd restarts in the middle of its own refresh.
const MAX_FAILED_POLLS: u32 = 240;

#[derive(Debug, thiserror::Error)]
#[error("snapd cannot {action}")]
pub struct SnapdError {
    action: String,
    source: io::Error,
}

#[must_use]
pub fn is_installed() -> bool {
    Path::new(SOCKET).exists()
}

/// Returns the part of the response at the JSON `pointer`.
async fn request<T: DeserializeOwned>(
    action: &str,
    (method, path): (&str, &str),
    body: Option<Value>,
    pointer: &str,
) -> Result<T, SnapdError> {
    let response = raw_http::send(Path::new(SOCKET), method, path, body.as_ref()).await;
    let parsed =
        response.and_then(|all| Ok(T::deserialize(all.pointer(pointer).unwrap_or(&Value::Null))?));
    parsed.map_err(|source| SnapdError { action: action.to_owned(), source })
}

pub async fn installed_snaps() -> Result<Vec<Snap>, SnapdError> {
    request("list the snaps", ("GET", "/v2/snaps"), None, "/result").await
}

/// Asks the store for the newer revisions of the installed snaps.
pub async fn available_refreshes() -> Result<Vec<Snap>, SnapdError> {
    let found: Option<_> =
        request("look for refreshes", ("GET", "/v2/find?select=refresh"), None, "/result").await?;
    Ok(found.unwrap_or_default())
}

pub async fn running_changes() -> Result<Vec<SnapChange>, SnapdError> {
    request("list its changes", ("GET", "/v2/changes?select=in-progress"), None, "/result").await
}

/// Returns until when all automatic refreshes are held.
pub async fn refresh_hold() -> Result<Option<Timestamp>, SnapdError> {
    request("report its hold", ("GET", "/v2/system-info"), None, "/result/refresh/hold").await
}

/// Holds all automatic refreshes `until` that time, or ends the hold. Requested refreshes go on.
pub async fn set_refresh_hold(until: Option<Timestamp>) -> Result<SnapChange, SnapdError> {
    run_change(
        "hold its refreshes",
        ("PUT", "/v2/snaps/system/conf"),
        json!({"refresh.hold": until}),
    )
    .await
}

pub async fn refresh(snap: &Snap) -> Result<SnapChange, SnapdError> {
    let (action, path) = (format!("refresh {}", snap.name), format!("/v2/snaps/{}", snap.name));
    run_change(&action, ("POST", &path), json!({"action": "refresh"})).await
}

/// Returns to a `revision` that snapd has kept, together with that revision's data.
pub async fn revert(snap: &Snap, revision: &str) -> Result<SnapChange, SnapdError> {
    let (action, path) = (format!("revert {}", snap.name), format!("/v2/snaps/{}", snap.name));
    run_change(&action, ("POST", &path), json!({"action": "revert", "revision": revision})).await
}

async fn run_change(
    action: &str,
    target: (&str, &str),
    body: Value,
) -> Result<SnapChange, SnapdError> {
    wait_for_change(&request::<String>(action, target, Some(body), "/change").await?).await
}

/// Waits without a time limit, because a change must never be abandoned half-way.
pub async fn wait_for_change(id: &str) -> Result<SnapChange, SnapdError> {
    let (path, mut failures) = (format!("/v2/changes/{id}"), 0);
    loop {
        match request::<SnapChange>("report on a change", ("GET", &path), None, "/result").await {
            Ok(change) if change.ready => return Ok(change),
            Ok(_) => failures = 0,
            Err(error) if failures >= MAX_FAILED_POLLS => return Err(error),
            Err(_) => failures += 1,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
