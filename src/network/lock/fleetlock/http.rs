//! Makes the requests to a FleetLock server and interprets the responses. `docs/fleet-lock.md`
//! describes how the servers differ.

use std::{sync::Arc, time::Duration};

use lockkeeper_core::{
    error::format_error_chain,
    lock::{change::SemaphoreChange, semaphore::LockGroupView},
    text::{ControlCharReplacement, sanitized_prefix},
};
use reqwest::{
    StatusCode,
    header::{LOCATION, RETRY_AFTER},
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    reminder::ClientIdentity,
    transport::{FleetLockServer, Transport, header_text},
    wire::{
        BUSY_ERROR_KINDS, ClientParams, DENIED_ERROR_KINDS, ERROR_KIND_NO_RIGHT,
        ERROR_KIND_OVERLOADED, FENCING_TOKEN_HEADER, FleetLockProblem, HUB_GROUP_URL_PATH,
        HUB_MARKER_HEADER, HUB_WAIT_URL_PATH, KIND_DUPLICATE_ID, LockOrUnlockRequest,
        MAX_HUB_RESPONSE_BYTES, MAX_LOCK_RESPONSE_BYTES, PRE_REBOOT_LOCK_URL_PATH,
        QueryOrChangeGroupRequest, QueryOrChangeGroupResponse, STEADY_STATE_UNLOCK_URL_PATH,
        WAIT_HEADER, WaitRequest,
    },
};
use crate::{error::LockStoreError, stored::FencingToken};

/// Text from the server is truncated to this length in messages.
const MAX_SERVER_TEXT_LEN: usize = 300;

/// The two operations of the FleetLock protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockOperation {
    Lock,
    Unlock,
}

/// Why a FleetLock request was not granted.
#[derive(Debug)]
pub(super) enum LockRequestError {
    /// No slot is available now; the client should retry later.
    Busy {
        /// The error body that the server sent.
        problem: Box<FleetLockProblem>,
        /// The delay from the server's `Retry-After` header.
        retry_after: Option<Duration>,
        /// Set if the client's turn is near, and it should wait at the hub for a later change than this.
        last_change: Option<u64>,
    },
    /// The server has too much to do, and wants the request again after this time.
    Overloaded(Duration),
    /// Another machine uses our id. Holds the server's error body, which includes the group's state
    /// if the server is lockkeeper-hub.
    DuplicateId(Box<FleetLockProblem>),
    /// The request's outcome is unknown, or retrying would not help.
    Failed(LockStoreError),
}

impl From<LockStoreError> for LockRequestError {
    fn from(error: LockStoreError) -> Self {
        Self::Failed(error)
    }
}

/// The HTTP client for one FleetLock server. Clones share its connections.
#[derive(Clone, Debug)]
pub(super) struct FleetLockClient {
    pub(super) transport: Transport,
    /// Held while a lock or unlock request is in flight, to keep them in order. A lock request that
    /// arrived after an unlock would take a slot that is never released.
    in_flight: Arc<tokio::sync::Mutex<()>>,
}

impl FleetLockClient {
    pub(super) fn new(server: &FleetLockServer) -> Self {
        Self { transport: Transport::new(server), in_flight: Arc::default() }
    }

    pub(super) fn url(&self) -> String {
        self.transport.url()
    }

    /// Sends one lock or unlock request. Once started, the request runs to completion even if this
    /// future is dropped, and the next request waits for it.
    pub(super) async fn lock_or_unlock(
        &self,
        operation: LockOperation,
        group: &str,
        caller: ClientIdentity,
    ) -> Result<FencingToken, LockRequestError> {
        let in_flight = Arc::clone(&self.in_flight).lock_owned().await;
        let (http, group) = (self.clone(), group.to_owned());
        let task = tokio::spawn(async move {
            let response = http.send_lock_request(operation, group, &caller).await;
            drop(in_flight);
            response
        });
        task.await
            .unwrap_or_else(|error| Err(self.unreachable_error(&format_error_chain(&error)).into()))
    }

    async fn send_lock_request(
        &self,
        operation: LockOperation,
        group: String,
        caller: &ClientIdentity,
    ) -> Result<FencingToken, LockRequestError> {
        let path = match operation {
            LockOperation::Lock => PRE_REBOOT_LOCK_URL_PATH,
            LockOperation::Unlock => STEADY_STATE_UNLOCK_URL_PATH,
        };
        let client_params = ClientParams { id: caller.id.clone(), group };
        let response = self.post_json(path, &LockOrUnlockRequest { client_params }, caller).await?;
        let token = self.parse_lock_response(response).await?;
        if let Some(memory) = &self.transport.memory {
            memory.edit(|known| match operation {
                LockOperation::Lock => known.holder = Some(caller.clone()),
                LockOperation::Unlock => {
                    drop(known.holder.take_if(|holder| holder.id == caller.id));
                }
            });
        }
        Ok(token)
    }

    /// Applies `change`, if any, and returns the group's state from lockkeeper-hub. Returns `None`
    /// for other servers, which do not support group queries.
    pub(super) async fn query_or_change_group(
        &self,
        group: &str,
        change: Option<SemaphoreChange>,
    ) -> Result<Option<LockGroupView>, LockStoreError> {
        Ok(self.send_group_request(group, change, false).await?.map(|parsed| parsed.view))
    }

    pub(super) async fn send_group_request(
        &self,
        group: &str,
        change: Option<SemaphoreChange>,
        history: bool,
    ) -> Result<Option<QueryOrChangeGroupResponse>, LockStoreError> {
        // The request concerns no particular machine, but other servers require an id.
        let client_params = ClientParams { id: "-".to_owned(), group: group.to_owned() };
        let request = QueryOrChangeGroupRequest {
            client_params,
            change,
            history,
            with_orders: history,
            with_settings: true,
            with_holders: false,
        };
        let response =
            self.post_json(HUB_GROUP_URL_PATH, &request, &ClientIdentity::default()).await?;
        let refusals = [StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN, StatusCode::CONFLICT];
        if let Some(change) = &request.change
            && response.headers().contains_key(HUB_MARKER_HEADER)
            && refusals.contains(&response.status())
        {
            return Err(self.refused_change_error(change, response).await);
        }
        let parsed = self.parse_hub_response(HUB_GROUP_URL_PATH, response).await;
        let parsed: Option<QueryOrChangeGroupResponse> =
            parsed.map_err(|error| self.hub_request_error(error))?;
        if let (Some(memory), Some(parsed)) = (&self.transport.memory, &parsed) {
            memory.note_group(group, parsed);
        }
        Ok(parsed)
    }

    /// Builds the error for a change that the hub has refused.
    async fn refused_change_error(
        &self,
        change: &SemaphoreChange,
        response: reqwest::Response,
    ) -> LockStoreError {
        let status = response.status();
        let problem = read_problem(response).await;
        // Repeat the hub's decision, so that the caller gets the same error as from etcd.
        if status == StatusCode::CONFLICT
            && let Some(Err(refusal)) = problem.view.as_ref().map(|view| change.apply(&view.slots))
        {
            return refusal.into();
        }
        if problem.kind == "invalid_body"
            || (problem.kind == ERROR_KIND_NO_RIGHT && problem.view.is_none())
        {
            let why =
                "the hub is too old for this change, and nothing was changed: upgrade the hub";
            return self.unusable_error(why);
        }
        self.denied_error(&format!("{} {}", status.as_u16(), format_problem(&problem)))
    }

    /// Sends a request that only lockkeeper-hub supports. Returns `None` if the server is another
    /// product or a hub that is too old.
    pub(super) async fn request_from_hub<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
    ) -> Result<Option<T>, LockStoreError> {
        let response = self.post_json(path, request, &ClientIdentity::default()).await?;
        self.parse_hub_response(path, response).await.map_err(|error| self.hub_request_error(error))
    }

    pub(super) fn hub_request_error(&self, error: LockRequestError) -> LockStoreError {
        match error {
            LockRequestError::Failed(error) => error,
            LockRequestError::Overloaded(pause) => self
                .unreachable_error(&format!("the hub is busy: try again in {} s", pause.as_secs())),
            // An unexpected refusal, such as that of an unlock, is worth a retry.
            LockRequestError::Busy { problem, .. } | LockRequestError::DuplicateId(problem) => {
                self.unreachable_error(&format_problem(&problem))
            }
        }
    }

    async fn parse_hub_response<T: DeserializeOwned>(
        &self,
        path: &str,
        mut response: reqwest::Response,
    ) -> Result<Option<T>, LockRequestError> {
        let (status, is_hub) =
            (response.status(), response.headers().contains_key(HUB_MARKER_HEADER));
        if status == StatusCode::NOT_FOUND && path != HUB_GROUP_URL_PATH {
            return Ok(None);
        }
        let transient = [
            StatusCode::REQUEST_TIMEOUT,
            StatusCode::TOO_MANY_REQUESTS,
            StatusCode::BAD_GATEWAY,
            StatusCode::SERVICE_UNAVAILABLE,
            StatusCode::GATEWAY_TIMEOUT,
        ];
        if !status.is_success() && (is_hub || transient.contains(&status)) {
            return self.parse_lock_response(response).await.map(|_| None);
        }
        if !is_hub {
            return Ok(None);
        }
        let body = read_limited_response_body(&mut response, MAX_HUB_RESPONSE_BYTES).await;
        let parsed = serde_json::from_slice(&body).map_err(|error| {
            self.unreachable_error(&format!("the answer cannot be read: {error}"))
        })?;
        Ok(Some(parsed))
    }

    async fn post_json(
        &self,
        path: &str,
        request: &impl Serialize,
        caller: &ClientIdentity,
    ) -> Result<reqwest::Response, LockStoreError> {
        let body = serde_json::to_vec(request)
            .map_err(|error| self.unusable_error(&format_error_chain(&error)))?;
        Box::pin(self.transport.post(path, body, caller)).await
    }

    /// Returns when the hub has seen a change of `group` after the one numbered `seen`, or after
    /// `limit`. It changes nothing, so the future may be dropped.
    pub(super) async fn wait_for_change(&self, group: &str, seen: u64, limit: Duration) -> bool {
        let millis = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        let request = WaitRequest { group: group.to_owned(), seen, millis };
        matches!(self.request_from_hub::<bool>(HUB_WAIT_URL_PATH, &request).await, Ok(Some(_)))
    }

    async fn parse_lock_response(
        &self,
        mut response: reqwest::Response,
    ) -> Result<FencingToken, LockRequestError> {
        let status = response.status();
        if status.is_success() {
            let token = header_text(response.headers(), FENCING_TOKEN_HEADER)
                .and_then(|text| text.parse().ok());
            if token.is_none()
                && is_web_page(
                    &read_limited_response_body(&mut response, MAX_LOCK_RESPONSE_BYTES).await,
                )
            {
                return Err(self.unusable_error("it answers with a web page, so it is no FleetLock server: correct fleet_lock.url").into());
            }
            return Ok(token.unwrap_or_default());
        }
        let number = |name: &str| header_text(response.headers(), name)?.parse().ok();
        let hints = (number(RETRY_AFTER.as_str()).map(Duration::from_secs), number(WAIT_HEADER));
        Err(self.classify_refusal(status, read_problem(response).await, hints))
    }

    /// Classifies an error response from any FleetLock server as busy, duplicate id, unreachable,
    /// denied or unusable.
    fn classify_refusal(
        &self,
        status: StatusCode,
        problem: FleetLockProblem,
        (retry_after, last_change): (Option<Duration>, Option<u64>),
    ) -> LockRequestError {
        let text = format!("{} {}", status.as_u16(), format_problem(&problem));
        if problem.kind == KIND_DUPLICATE_ID {
            LockRequestError::DuplicateId(Box::new(problem))
        } else if BUSY_ERROR_KINDS.contains(&problem.kind.as_str())
            || [StatusCode::LOCKED, StatusCode::CONFLICT].contains(&status)
        {
            LockRequestError::Busy { problem: Box::new(problem), retry_after, last_change }
        } else if let Some(pause) = retry_after.filter(|_| problem.kind == ERROR_KIND_OVERLOADED) {
            LockRequestError::Overloaded(pause)
        } else if status.is_server_error()
            || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status)
        {
            self.unreachable_error(&text).into()
        } else if DENIED_ERROR_KINDS.contains(&problem.kind.as_str()) {
            self.denied_error(&text).into()
        } else {
            self.unusable_error(&text).into()
        }
    }

    fn unreachable_error(&self, cause: &str) -> LockStoreError {
        LockStoreError::Unreachable { message: format!("{}: {cause}", self.url()) }
    }

    fn denied_error(&self, cause: &str) -> LockStoreError {
        LockStoreError::Denied { message: format!("{}: {cause}", self.url()) }
    }

    pub(super) fn unusable_error(&self, cause: &str) -> LockStoreError {
        LockStoreError::Unusable { message: format!("{}: {cause}", self.url()) }
    }
}

/// Formats the server's error body as one line.
pub(super) fn format_problem(problem: &FleetLockProblem) -> String {
    format!("{}: {}", sanitize_server_text(&problem.kind), sanitize_server_text(&problem.value))
}

/// Reads the error body of a response, or builds one if the server has sent none.
async fn read_problem(mut response: reqwest::Response) -> FleetLockProblem {
    let location = header_text(response.headers(), LOCATION.as_str()).map(str::to_owned);
    let body = read_limited_response_body(&mut response, MAX_LOCK_RESPONSE_BYTES).await;
    serde_json::from_slice(&body).unwrap_or_else(|_| {
        problem_from_http_response(response.status(), location.as_deref(), &body)
    })
}

/// Reads a response body, and stops once it exceeds `limit` bytes.
async fn read_limited_response_body(response: &mut reqwest::Response, limit: usize) -> Vec<u8> {
    let mut body = Vec::new();
    while let Ok(Some(bytes)) = response.chunk().await {
        body.extend_from_slice(&bytes);
        if body.len() > limit {
            break;
        }
    }
    body
}

/// Detects the HTML page that a captive portal or catch-all site returns with status 200. The
/// content type is no help, because small lock servers send `text/html` by default.
fn is_web_page(body: &[u8]) -> bool {
    let text = String::from_utf8_lossy(body).to_lowercase();
    text.contains("<!doctype html") || text.contains("<html")
}

/// Builds an error body for an HTTP response that does not follow the FleetLock protocol.
fn problem_from_http_response(
    status: StatusCode,
    location: Option<&str>,
    body: &[u8],
) -> FleetLockProblem {
    let text = String::from_utf8_lossy(body);
    let value = match location {
        Some(location) => format!("redirected to {location}; use that address in fleet_lock.url"),
        None if text.trim().is_empty() => status.canonical_reason().unwrap_or("no text").to_owned(),
        None => text.trim().to_owned(),
    };
    FleetLockProblem { kind: format!("generic_http_{}", status.as_u16()), value, view: None }
}

/// Reduces untrusted text from the server to one line of limited length.
fn sanitize_server_text(text: &str) -> String {
    sanitized_prefix(text, ControlCharReplacement::Space, MAX_SERVER_TEXT_LEN)
}
