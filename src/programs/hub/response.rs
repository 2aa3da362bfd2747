//! The responses of the hub's FleetLock API, and their encoding as HTTP.

use std::{io, time::Duration};

use http_body_util::Full;
use hyper::{
    Response, StatusCode,
    body::Bytes,
    header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE},
};
use lockkeeper_core::{
    lock::semaphore::{GroupSemaphore, LockGroupView},
    text::truncate_with_ellipsis,
};
use lockkeeper_lock::{
    FencingToken, LockStoreError,
    fleetlock::wire::{
        ERROR_KIND_NO_RIGHT, ERROR_KIND_OVERLOADED, FENCING_TOKEN_HEADER, FleetLockProblem,
        HUB_MARKER_HEADER, KIND_DUPLICATE_ID, MAX_LOCK_RESPONSE_BYTES, QueryOrChangeGroupResponse,
        WAIT_HEADER,
    },
};
use serde::Serialize;
use tracing::warn;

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
    /// The value of [`WAIT_HEADER`].
    last_change: Option<u64>,
}

impl From<LockStoreError> for HubResponse {
    fn from(error: LockStoreError) -> Self {
        warn!("lock store request failed: {error}");
        Self::from_store_error(&error)
    }
}

impl ErrorResponse {
    /// Leaves out as much of `view` as clients could not read.
    fn new(
        status: StatusCode,
        kind: &str,
        value: String,
        view: Option<LockGroupView>,
    ) -> Box<Self> {
        let mut problem = FleetLockProblem { kind: kind.to_owned(), value, view };
        if json_len(&problem) > MAX_LOCK_RESPONSE_BYTES {
            problem.value = truncate_with_ellipsis(&problem.value, 1000);
            problem
                .view
                .iter_mut()
                .for_each(|view| (view.slots.more_halts, view.queue) = Default::default());
            problem.view.take_if(|view| json_len(view) > MAX_LOCK_RESPONSE_BYTES / 2);
        }
        Box::new(Self { status, problem, retry_after: None, allow: None, last_change: None })
    }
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
        Self::Problem(ErrorResponse::new(status, kind, value.into(), None))
    }

    pub(super) fn invalid_body(why: impl Into<String>) -> Self {
        Self::error_with_status(StatusCode::BAD_REQUEST, "invalid_body", why)
    }

    /// Creates the response for a request that the hub has no capacity for.
    pub(super) fn overloaded(pause: Duration) -> Self {
        let value = format!("the hub has too much to do: ask again in {} s", pause.as_secs());
        let mut error =
            ErrorResponse::new(StatusCode::TOO_MANY_REQUESTS, ERROR_KIND_OVERLOADED, value, None);
        error.retry_after = Some(pause);
        Self::Problem(error)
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
        Self::Problem(ErrorResponse::new(status, kind, value, view))
    }

    /// Creates the response for a client that must wait for a slot. The status is 423 Locked,
    /// because neither the request nor the server is at fault.
    pub(super) fn must_wait_for_slot(
        kind: &str,
        value: String,
        view: LockGroupView,
        (retry_after, last_change): (Option<Duration>, Option<u64>),
    ) -> Self {
        let mut error = ErrorResponse::new(StatusCode::LOCKED, kind, value, Some(view));
        (error.retry_after, error.last_change) = (retry_after, last_change);
        Self::Problem(error)
    }

    /// Creates the 409 Conflict response for a node id whose slot another installation holds.
    /// `view` shows that holder.
    pub(super) fn duplicate_node(value: String, view: LockGroupView) -> Self {
        Self::Problem(ErrorResponse::new(
            StatusCode::CONFLICT,
            KIND_DUPLICATE_ID,
            value,
            Some(view),
        ))
    }

    /// Creates the 405 response for a request with a method other than `allow`.
    pub(super) fn method_not_allowed(allow: &'static str) -> Self {
        let (status, kind) = (StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed");
        let mut error = ErrorResponse::new(status, kind, format!("use {allow}"), None);
        error.allow = Some(allow);
        Self::Problem(error)
    }

    /// Converts an error of the lock store into an error response.
    pub(super) fn from_store_error(error: &LockStoreError) -> Self {
        let (status, kind) = match error {
            LockStoreError::Refused(_) => (StatusCode::CONFLICT, KIND_DUPLICATE_ID),
            LockStoreError::Unreachable { .. } => {
                (StatusCode::SERVICE_UNAVAILABLE, "store_unreachable")
            }
            LockStoreError::Unusable { .. } | LockStoreError::Denied { .. } => {
                (StatusCode::SERVICE_UNAVAILABLE, "store_unusable")
            }
        };
        Self::error_with_status(status, kind, error.to_string())
    }

    pub(super) fn is_store_failure(&self) -> bool {
        matches!(self, Self::Problem(error) if error.status == StatusCode::SERVICE_UNAVAILABLE)
    }

    /// Returns the text of a refusal or a failure.
    pub(super) fn problem_text(&self) -> Option<&str> {
        let Self::Problem(error) = self else { return None };
        Some(&error.problem.value)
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
                if let Some(number) = error.last_change {
                    headers.insert(WAIT_HEADER, HeaderValue::from(number));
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

/// Returns the length of `value` as JSON, without building that.
pub(super) fn json_len(value: &impl Serialize) -> usize {
    struct Counter(usize);
    impl io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut counter = Counter(0);
    serde_json::to_writer(&mut counter, value).map_or(usize::MAX, |()| counter.0)
}
