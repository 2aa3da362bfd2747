//! A fallback for Podman responses that bollard refuses to parse, because they contain states that
//! Docker's API does not have. It repeats the request and translates those states.

use std::path::Path;

use bollard::models::{ContainerInspectResponse, ContainerSummary};
use serde_json::Value;

use super::raw_http::request_json;

/// Inspects a container and translates Podman's states to Docker's. Returns `None` if the request
/// or the parsing fails.
pub(super) async fn inspect_podman_container(
    socket: &Path,
    name: &str,
) -> Option<ContainerInspectResponse> {
    let is_url_safe = |letter: char| letter.is_ascii_alphanumeric() || "_.-".contains(letter);
    if !name.chars().all(is_url_safe) {
        return None;
    }
    let mut response =
        request_json(socket, &format!("/containers/{name}/json"), None).await.ok()?;
    translate_podman_states(response.get_mut("State")?, "Status");
    serde_json::from_value(response).ok()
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
    let rows = request_json(socket, &format!("/containers/json?{query}"), None).await.ok()?;
    let mut rows: Vec<Value> = serde_json::from_value(rows).ok()?;
    for row in &mut rows {
        translate_podman_states(row, "State");
    }
    serde_json::from_value(rows.into()).ok()
}

/// Replaces Podman-specific values with Docker's, in the container state at `object[key]` and in
/// the health status next to it.
fn translate_podman_states(object: &mut Value, key: &str) {
    if let Some(state) = object.get_mut(key)
        && matches!(state.as_str(), Some("configured" | "initialized"))
    {
        *state = "created".into();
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
