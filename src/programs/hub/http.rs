//! Routes and validates the HTTP requests of the FleetLock API. It is strict where the protocol is
//! specific, and lenient elsewhere: it accepts any content type, and unknown fields in the body.

use std::{sync::Arc, time::Duration};

use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Body as _, Bytes, Incoming},
    header::AUTHORIZATION,
};
use lockkeeper_core::{
    quarantine::MAX_QUARANTINE_BYTES,
    text::{DurationPrecision, format_duration},
};
use lockkeeper_fleet::documents::MAX_DOCUMENT_BYTES;
use lockkeeper_lock::fleetlock::wire::{
    CLIENT_HOST_NAME_HEADER, CLIENT_NONCE_HEADER, HUB_CANARY_URL_PATH, HUB_DOCUMENTS_URL_PATH,
    HUB_FLEET_URL_PATH, HUB_GROUP_URL_PATH, HUB_NODE_RECORD_URL_PATH, HUB_QUARANTINE_URL_PATH,
    MAX_CLIENT_ID_BYTES, NOTIFICATION_PROBLEMS_URL_PATH, PRE_REBOOT_LOCK_URL_PATH, PROTOCOL_HEADER,
    PROTOCOL_HEADER_VALUE, QueryOrChangeGroupRequest, STEADY_STATE_UNLOCK_URL_PATH,
};
use tokio::time::timeout;
use tracing::debug;

use super::{
    canaries::MAX_CANARY_REQUEST_BYTES,
    handler::{FleetLockClientIdentity, FleetLockRequestHandler},
    response::HubResponse,
    rights::ClientRole,
    secrets::ListenerSecrets,
};

/// Maximum size of a request body. A FleetLock request has about a hundred bytes.
const MAX_REQUEST_BODY_BYTES: usize = 16 * 1024;
/// Leaves room for the escapes of a document in a JSON string.
const MAX_DOCUMENTS_REQUEST_BYTES: usize = 2 * MAX_DOCUMENT_BYTES;

/// The lock operation that a request's path selects.
#[derive(Clone, Copy, Debug)]
enum LockRoute {
    Lock,
    Unlock,
    Group,
}

/// Handles one HTTP request. `read_timeout` limits the time for receiving its body.
pub(super) async fn serve_fleetlock_request(
    handler: Arc<FleetLockRequestHandler>,
    secrets: Arc<ListenerSecrets>,
    read_timeout: Duration,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let response = route_fleetlock_request(handler, &secrets, read_timeout, request).await;
    debug!(%method, path, kind = response.kind_for_log(), "handled a request");
    response.into_response()
}

async fn route_fleetlock_request(
    handler: Arc<FleetLockRequestHandler>,
    secrets: &ListenerSecrets,
    read_timeout: Duration,
    request: Request<Incoming>,
) -> HubResponse {
    let route = match request.uri().path() {
        PRE_REBOOT_LOCK_URL_PATH => LockRoute::Lock,
        STEADY_STATE_UNLOCK_URL_PATH => LockRoute::Unlock,
        HUB_GROUP_URL_PATH => LockRoute::Group,
        HUB_NODE_RECORD_URL_PATH
        | HUB_FLEET_URL_PATH
        | HUB_DOCUMENTS_URL_PATH
        | HUB_CANARY_URL_PATH
        | HUB_QUARANTINE_URL_PATH
        | NOTIFICATION_PROBLEMS_URL_PATH => {
            return handle_non_lock_request(&handler, secrets, read_timeout, request)
                .await
                .unwrap_or_else(|refusal| refusal);
        }
        "/healthz" if [Method::GET, Method::HEAD].contains(request.method()) => {
            return handler.handle_healthz().await;
        }
        "/healthz" => return HubResponse::method_not_allowed("GET"),
        _ => {
            let value = format!(
                "no such path; the FleetLock paths are {PRE_REBOOT_LOCK_URL_PATH} and {STEADY_STATE_UNLOCK_URL_PATH}"
            );
            return HubResponse::error_with_status(StatusCode::NOT_FOUND, "not_found", value);
        }
    };
    let (client, group_request) = match parse_lock_request(secrets, read_timeout, request).await {
        Ok(parsed) => parsed,
        Err(refusal) => return refusal,
    };
    // Run in a separate task, so that a client that disconnects cannot interrupt a change to the
    // store.
    let served = tokio::spawn(async move {
        match route {
            LockRoute::Lock => handler.acquire_slot_or_queue(client).await,
            LockRoute::Unlock => handler.release_client_slot(client).await,
            LockRoute::Group => handler.query_or_change_group(group_request, &client.role).await,
        }
    });
    served.await.unwrap_or_else(|error| {
        let (status, kind) = (StatusCode::INTERNAL_SERVER_ERROR, "internal_error");
        HubResponse::error_with_status(status, kind, error.to_string())
    })
}

/// Handles the requests for records, documents, canaries, the quarantine, the fleet and notification
/// problems, which do not involve a lock slot.
async fn handle_non_lock_request(
    handler: &FleetLockRequestHandler,
    secrets: &ListenerSecrets,
    read_timeout: Duration,
    request: Request<Incoming>,
) -> Result<HubResponse, HubResponse> {
    let role = validate_method_and_headers(secrets, &request)?;
    let (head, rest) = request.into_parts();
    let limit = match head.uri.path() {
        HUB_DOCUMENTS_URL_PATH => MAX_DOCUMENTS_REQUEST_BYTES,
        HUB_CANARY_URL_PATH => MAX_CANARY_REQUEST_BYTES,
        HUB_QUARANTINE_URL_PATH => MAX_QUARANTINE_BYTES,
        _ => MAX_REQUEST_BODY_BYTES,
    };
    let body = read_request_body(read_timeout, rest, limit).await?;
    Ok(match head.uri.path() {
        HUB_NODE_RECORD_URL_PATH => handler.store_or_delete_node_record(&body, &role).await,
        HUB_FLEET_URL_PATH => handler.respond_with_fleet(&role).await,
        HUB_DOCUMENTS_URL_PATH => Box::pin(handler.handle_documents_request(&body, &role)).await,
        HUB_CANARY_URL_PATH => Box::pin(handler.handle_canary_request(&body, &role)).await,
        HUB_QUARANTINE_URL_PATH => Box::pin(handler.handle_quarantine_request(&body, &role)).await,
        _ => handler.handle_notification_problems().await,
    })
}

fn bad_request(kind: &str, value: String) -> HubResponse {
    HubResponse::error_with_status(StatusCode::BAD_REQUEST, kind, value)
}

/// Checks the request's method, bearer token and FleetLock header, and returns the client's role.
fn validate_method_and_headers(
    secrets: &ListenerSecrets,
    request: &Request<Incoming>,
) -> Result<ClientRole, HubResponse> {
    if request.method() != Method::POST {
        return Err(HubResponse::method_not_allowed("POST"));
    }
    let authorization =
        request.headers().get(AUTHORIZATION).map(hyper::header::HeaderValue::as_bytes);
    let role = secrets.authenticate_client(authorization).map_err(|why| {
        HubResponse::error_with_status(StatusCode::UNAUTHORIZED, "unauthorized", why)
    })?;
    let header = request.headers().get(PROTOCOL_HEADER);
    if header.is_none_or(|value| value.as_bytes() != PROTOCOL_HEADER_VALUE.as_bytes()) {
        let value = format!(
            "this is not a FleetLock request: header {PROTOCOL_HEADER}: {PROTOCOL_HEADER_VALUE} is missing"
        );
        return Err(bad_request("missing_header", value));
    }
    Ok(role)
}

/// Validates and parses a lock request, and returns the client's identity and the request body.
async fn parse_lock_request(
    secrets: &ListenerSecrets,
    read_timeout: Duration,
    request: Request<Incoming>,
) -> Result<(FleetLockClientIdentity, QueryOrChangeGroupRequest), HubResponse> {
    let role = validate_method_and_headers(secrets, &request)?;
    let optional_header = |name: &str| {
        let value = request.headers().get(name).and_then(|value| value.to_str().ok());
        value.unwrap_or_default().chars().take(MAX_CLIENT_ID_BYTES).collect::<String>()
    };
    let (nonce, name) =
        (optional_header(CLIENT_NONCE_HEADER), optional_header(CLIENT_HOST_NAME_HEADER));
    let body = read_request_body(read_timeout, request.into_body(), MAX_REQUEST_BODY_BYTES).await?;
    let request: QueryOrChangeGroupRequest = serde_json::from_slice(&body).map_err(|error| {
        bad_request(
            "invalid_body",
            format!("the body is not {{\"client_params\":{{\"id\",\"group\"}}}}: {error}"),
        )
    })?;
    match request.client_params.validation_error() {
        Some(mistake) => Err(bad_request("invalid_client_params", mistake.to_string())),
        None => Ok((
            FleetLockClientIdentity { params: request.client_params.clone(), role, nonce, name },
            request,
        )),
    }
}

async fn read_request_body(
    read_timeout: Duration,
    body: Incoming,
    limit: usize,
) -> Result<Bytes, HubResponse> {
    let too_large = || {
        let value = format!("the body has more than {limit} bytes");
        HubResponse::error_with_status(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", value)
    };
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large());
    }
    match timeout(read_timeout, Limited::new(body, limit).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(error)) => {
            let value = format!("the body cannot be read: {error}");
            Err(HubResponse::error_with_status(StatusCode::BAD_REQUEST, "invalid_body", value))
        }
        Err(_) => {
            let limit = format_duration(read_timeout, DurationPrecision::Exact);
            let value = format!("the body did not arrive within {limit}");
            Err(HubResponse::error_with_status(StatusCode::REQUEST_TIMEOUT, "slow_body", value))
        }
    }
}
