//! The responses of the hub's FleetLock API, and their encoding as HTTP.

use std::time::Duration;

use http_body_util::Full;
use hyper::{
    Response, StatusCode,
    body::Bytes,
    header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE},
};
use lockkeeper_core::lock::semaphore::{GroupSemaphore, LockGroupView};
use lockkeeper_lock::{
    FencingToken, LockStoreError,
    fleetlock::wire::{
        ERROR_KIND_NO_RIGHT, FENCING_TOKEN_HEADER, FleetLockProblem, HUB_MARKER_HEADER,
        KIND_DUPLICATE_ID, QueryOrChangeGroupResponse,
    },
};

/// A response of the hub's FleetLock API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum HubResponse {
    /// The client holds a lock slot; the value is its fencing token.
    Granted(FencingToken),
    /// The request succeeded, or there was nothing to do.
    Ok,
    /// The current state of a lock group.
    Group(Box<QueryOrChangeGroupResponse>),
    /// Any other JSON document, already serialized.
    Json(Bytes),
    /// The request was rejected or failed.
    Problem(Box<ErrorResponse>),
}

/// The HTTP status, FleetLock error body and headers of a rejected or failed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ErrorResponse {
    status: StatusCode,
    problem: FleetLockProblem,
    retry_after: Option<Duration>,
    allow: Option<&'static str>,
}

impl HubResponse {
    /// Creates a successful response with a JSON body.
    pub(super) fn ok_with_json(document: &impl serde::Serialize) -> Self {
        Self::Json(serde_json::to_vec(document).unwrap_or_default().into())
    }

    /// Creates an error response. `kind` and `value` are the code and the message in FleetLock's
    /// error body.
    pub(super) fn error_with_status(
        status: StatusCode,
        kind: &str,
        value: impl Into<String>,
    ) -> Self {
        let problem = FleetLockProblem { kind: kind.to_owned(), value: value.into(), view: None };
        Self::Problem(Box::new(ErrorResponse { status, problem, retry_after: None, allow: None }))
    }

    /// Creates the response for a request that the client has no right to make.
    pub(super) fn forbidden(why: impl Into<String>) -> Self {
        Self::error_with_status(StatusCode::FORBIDDEN, ERROR_KIND_NO_RIGHT, why)
    }

    /// Creates the response for a change to a group that was not made, with the group's `slots`.
    pub(super) fn refused_change(
        status: StatusCode,
        kind: &str,
        value: String,
        slots: GroupSemaphore,
    ) -> Self {
        let view = Some(LockGroupView { slots, ..LockGroupView::default() });
        let problem = FleetLockProblem { kind: kind.to_owned(), value, view };
        Self::Problem(Box::new(ErrorResponse { status, problem, retry_after: None, allow: None }))
    }

    /// Creates the response for a client that must wait for a slot. The status is 423 Locked,
    /// because neither the request nor the server is at fault.
    pub(super) fn must_wait_for_slot(
        kind: &str,
        value: String,
        view: LockGroupView,
        poll_interval: Option<Duration>,
    ) -> Self {
        let problem = FleetLockProblem { kind: kind.to_owned(), value, view: Some(view) };
        let status = StatusCode::LOCKED;
        Self::Problem(Box::new(ErrorResponse {
            status,
            problem,
            retry_after: poll_interval,
            allow: None,
        }))
    }

    /// Creates the 409 Conflict response for a node id whose slot another installation holds.
    /// `view` shows that holder.
    pub(super) fn duplicate_node(value: String, view: LockGroupView) -> Self {
        let problem =
            FleetLockProblem { kind: KIND_DUPLICATE_ID.to_owned(), value, view: Some(view) };
        let status = StatusCode::CONFLICT;
        Self::Problem(Box::new(ErrorResponse { status, problem, retry_after: None, allow: None }))
    }

    /// Creates the 405 response for a request with a method other than `allow`.
    pub(super) fn method_not_allowed(allow: &'static str) -> Self {
        let (status, kind) = (StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed".to_owned());
        let problem = FleetLockProblem { kind, value: format!("use {allow}"), view: None };
        Self::Problem(Box::new(ErrorResponse {
            status,
            problem,
            retry_after: None,
            allow: Some(allow),
        }))
    }

    /// Converts an error of the lock store into an error response.
    pub(super) fn from_store_error(error: &LockStoreError) -> Self {
        let (status, kind) = match error {
            LockStoreError::Refused(_) => (StatusCode::CONFLICT, KIND_DUPLICATE_ID),
            LockStoreError::Unreachable { .. } => {
                (StatusCode::SERVICE_UNAVAILABLE, "store_unreachable")
            }
            LockStoreError::Unusable { .. } => (StatusCode::SERVICE_UNAVAILABLE, "store_unusable"),
        };
        Self::error_with_status(status, kind, error.to_string())
    }

    /// Returns a short name for the kind of response, for the log.
    pub(super) fn kind_for_log(&self) -> &str {
        match self {
            Self::Granted(_) => "granted",
            Self::Ok | Self::Json(_) => "ok",
            Self::Group(_) => "group",
            Self::Problem(error) => &error.problem.kind,
        }
    }

    /// Encodes the response as HTTP.
    pub(super) fn into_response(self) -> Response<Full<Bytes>> {
        let (status, body) = match &self {
            Self::Granted(_) | Self::Ok => (StatusCode::OK, Bytes::new()),
            Self::Json(text) => (StatusCode::OK, text.clone()),
            Self::Group(group) => {
                (StatusCode::OK, Bytes::from(serde_json::to_vec(group).unwrap_or_default()))
            }
            Self::Problem(error) => {
                let text = serde_json::to_vec(&error.problem).unwrap_or_default();
                (error.status, Bytes::from(text))
            }
        };
        let mut response = Response::new(Full::new(body));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(HUB_MARKER_HEADER, HeaderValue::from_static("1"));
        match self {
            Self::Granted(token) => {
                headers.insert(FENCING_TOKEN_HEADER, HeaderValue::from(token));
            }
            Self::Ok => {}
            Self::Group(_) | Self::Json(_) => {
                headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
            }
            Self::Problem(error) => {
                headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
                if let Some(pause) = error.retry_after {
                    headers.insert(RETRY_AFTER, HeaderValue::from(pause.as_secs().max(1)));
                }
                if let Some(methods) = error.allow {
                    headers.insert(ALLOW, HeaderValue::from_static(methods));
                }
                if error.status == StatusCode::UNAUTHORIZED {
                    headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
                }
            }
        }
        response
    }
}
