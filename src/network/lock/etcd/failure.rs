//! Classifies failed etcd calls: whether the request may have taken effect, and whether another
//! endpoint is worth trying.

use std::{
    error::Error as StdError,
    io::{self, ErrorKind},
    time::Duration,
};

use etcd_client::Error;
use lockkeeper_core::text::{self, DurationPrecision};
use tonic::{Code, Status};

use super::{access_error::EtcdConnectionSetupError, tls};
use crate::error::LockStoreError;

/// A failed etcd call, to one endpoint or to all of them.
#[derive(Debug)]
pub(super) struct EtcdFailure {
    pub(super) kind: EtcdFailureKind,
    /// The etcd endpoint and a short cause.
    pub(super) message: String,
    /// The peer accepted the connection and closed it without a response.
    pub(super) closed_by_peer: bool,
    /// The error came from etcd itself, so a member is running and responding.
    pub(super) from_etcd: bool,
}

/// The class of a failed etcd call, which determines whether and where to retry it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EtcdFailureKind {
    /// The request had no effect: the connection failed, or etcd rejected it before proposing it.
    NotSent,
    /// A write may have been committed, or may still commit later.
    OutcomeUnknown,
    /// The server is not etcd v3, or the endpoint URL is invalid.
    NotEtcd,
    /// No request was sent, because a local setting or credential file is wrong.
    Misconfigured,
    /// etcd refuses access or does not understand the request. Other members would do the same.
    Denied,
    /// The TLS handshake failed, because the server or client certificate was not accepted.
    TlsRejected,
    /// The connection is not authenticated or not authorized. Auth tokens expire, are lost with a
    /// member, and are of no use before authentication is enabled.
    Unauthorized,
    /// The lease in the request has expired or was revoked.
    LeaseGone,
}

impl EtcdFailureKind {
    /// Returns whether a new connection, with freshly read credentials, might succeed.
    pub(super) fn needs_reconnect(self) -> bool {
        matches!(self, Self::TlsRejected | Self::Unauthorized)
    }
}

impl EtcdFailure {
    pub(super) fn new(kind: EtcdFailureKind, url: &str, cause: &str) -> Self {
        Self { kind, message: format!("{url}: {cause}"), closed_by_peer: false, from_etcd: false }
    }

    /// Returns whether the error came from etcd itself and contains `text`.
    pub(super) fn is_etcd_error(&self, text: &str) -> bool {
        self.from_etcd && self.message.contains(text)
    }

    /// Returns whether the endpoint appears to be down. Any response shows that it is up, and a
    /// failed DNS lookup proves nothing either way.
    pub(super) fn is_endpoint_down(&self) -> bool {
        matches!(self.kind, EtcdFailureKind::NotSent | EtcdFailureKind::OutcomeUnknown)
            && !self.from_etcd
            && !self.message.contains("failed to lookup address")
    }

    /// Creates the failure for a call that got no response before its deadline.
    pub(super) fn timed_out(url: &str, deadline: Duration) -> Self {
        let deadline = text::format_duration(deadline, DurationPrecision::Exact);
        Self::new(EtcdFailureKind::OutcomeUnknown, url, &format!("no answer within {deadline}"))
    }

    /// Classifies an error from `etcd_client`.
    pub(super) fn from_client_error(url: &str, error: &Error) -> Self {
        let (kind, cause) = match error {
            Error::GRpcStatus(status) => classify_grpc_status(status),
            Error::InvalidArgs(message) => (EtcdFailureKind::NotEtcd, message.clone()),
            Error::InvalidUri(message) => {
                (EtcdFailureKind::NotEtcd, format!("not a URL ({message})"))
            }
            Error::LeaseKeepAliveError(message) => (EtcdFailureKind::LeaseGone, message.clone()),
            // etcd before 3.5 also reports an invalid auth token as a watch error.
            Error::WatchError(message) if is_auth_error(message) => {
                (EtcdFailureKind::Unauthorized, message.clone())
            }
            other => (EtcdFailureKind::OutcomeUnknown, root_cause(other)),
        };
        let is_from_etcd =
            |status: &Status| status.source().is_none() && kind != EtcdFailureKind::NotEtcd;
        let from_etcd = matches!(error, Error::GRpcStatus(status) if is_from_etcd(status));
        Self { closed_by_peer: is_closed_by_peer(error), from_etcd, ..Self::new(kind, url, &cause) }
    }

    /// Combines the failures of all endpoints that were tried into one.
    pub(super) fn combine(failures: &[Self]) -> Self {
        let unusable =
            |f: &Self| matches!(f.kind, EtcdFailureKind::NotEtcd | EtcdFailureKind::TlsRejected);
        let kind = if failures.iter().all(unusable) {
            EtcdFailureKind::NotEtcd
        } else if failures.iter().any(|f| f.kind == EtcdFailureKind::OutcomeUnknown) {
            EtcdFailureKind::OutcomeUnknown
        } else {
            EtcdFailureKind::NotSent
        };
        let mut messages: Vec<_> = failures.iter().map(|f| f.message.as_str()).collect();
        messages.dedup();
        Self {
            kind,
            message: messages.join("; "),
            closed_by_peer: false,
            from_etcd: failures.iter().any(|f| f.from_etcd),
        }
    }
}

impl From<EtcdConnectionSetupError> for EtcdFailure {
    fn from(error: EtcdConnectionSetupError) -> Self {
        Self {
            kind: EtcdFailureKind::Misconfigured,
            message: error.to_string(),
            closed_by_peer: false,
            from_etcd: false,
        }
    }
}

impl From<EtcdFailure> for LockStoreError {
    fn from(failure: EtcdFailure) -> Self {
        let message = failure.message;
        match failure.kind {
            EtcdFailureKind::NotSent
            | EtcdFailureKind::OutcomeUnknown
            | EtcdFailureKind::LeaseGone => Self::Unreachable { message },
            EtcdFailureKind::NotEtcd
            | EtcdFailureKind::Misconfigured
            | EtcdFailureKind::Denied
            | EtcdFailureKind::TlsRejected
            | EtcdFailureKind::Unauthorized => Self::Unusable { message },
        }
    }
}

fn classify_grpc_status(status: &Status) -> (EtcdFailureKind, String) {
    if let Some(error) = status.source() {
        return classify_transport_error(status, error);
    }
    let message = status.message();
    let message =
        message.strip_prefix("etcdserver: ").or(message.strip_prefix("auth: ")).unwrap_or(message);
    let kind = match status.code() {
        _ if is_rejected_before_proposal(message) => EtcdFailureKind::NotSent,
        Code::Unauthenticated | Code::PermissionDenied => EtcdFailureKind::Unauthorized,
        _ if is_auth_error(message) => EtcdFailureKind::Unauthorized,
        Code::NotFound if message.contains("lease not found") => EtcdFailureKind::LeaseGone,
        Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::AlreadyExists
        | Code::NotFound => EtcdFailureKind::Denied,
        Code::Unimplemented => {
            return (EtcdFailureKind::NotEtcd, server_is_not_etcd_message(message));
        }
        _ if message.contains("grpc-status") => {
            return (EtcdFailureKind::NotEtcd, server_is_not_etcd_message(message));
        }
        _ => EtcdFailureKind::OutcomeUnknown,
    };
    (kind, append_hint_to_etcd_error(message))
}

/// etcd's error text for an authenticated user who lacks a permission.
pub(super) const PERMISSION_DENIED_ERROR_TEXT: &str = "permission denied";
/// etcd's error text when a partitioned member gets a request that requires a leader. This check
/// comes before authentication.
pub(super) const NO_LEADER_ERROR_TEXT: &str = "no leader";
/// etcd's error text for most requests to a learner (a non-voting member).
pub(super) const LEARNER_UNSUPPORTED_ERROR_TEXT: &str = "not supported for learner";

/// Returns whether etcd's error means an invalid, outdated or missing auth token, or a user without
/// the required role.
fn is_auth_error(message: &str) -> bool {
    [
        "invalid auth token",
        "revision of auth store is old",
        "user name is empty",
        PERMISSION_DENIED_ERROR_TEXT,
    ]
    .iter()
    .any(|text| message.contains(text))
}

/// Returns whether etcd refused a login because authentication is not enabled.
pub(super) fn is_auth_disabled(error: &Error) -> bool {
    matches!(error, Error::GRpcStatus(status) if status.message().ends_with("authentication is not enabled"))
}

/// Returns whether the peer accepted the connection and then closed it.
fn is_closed_by_peer(error: &Error) -> bool {
    let Error::GRpcStatus(status) = error else { return false };
    let never_connected = |error: &(dyn StdError + 'static)| {
        let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
        matches!(
            kind,
            Some(
                ErrorKind::ConnectionRefused
                    | ErrorKind::HostUnreachable
                    | ErrorKind::NetworkUnreachable
                    | ErrorKind::TimedOut
            )
        )
    };
    status.source().is_some_and(|error| !error_chain(error).any(never_connected))
}

/// Returns whether the connection broke or was never established.
pub(super) fn is_connection_broken(error: &Error) -> bool {
    match error {
        Error::GRpcStatus(status) => status.source().is_some(),
        Error::TransportError(_) | Error::IoError(_) => true,
        _ => false,
    }
}

/// Appends a hint to those etcd error messages that are unclear by themselves.
fn append_hint_to_etcd_error(message: &str) -> String {
    let advice = match message {
        PERMISSION_DENIED_ERROR_TEXT => "this user lacks a role for lockkeeper's keys",
        "user name is empty" => {
            "etcd wants a user: give user and password, or a certificate with its name"
        }
        "authentication failed, invalid user ID or password" => {
            "etcd knows no such user with this password"
        }
        _ => return message.to_owned(),
    };
    format!("{message} ({advice})")
}

/// Returns whether etcd rejected the request before proposing it to Raft (see etcd's
/// `rpctypes/error.go`, 3.3 to 3.5).
fn is_rejected_before_proposal(message: &str) -> bool {
    [NO_LEADER_ERROR_TEXT, "not capable", "too many requests", "mvcc: database space exceeded"]
        .contains(&message)
        || message.contains(LEARNER_UNSUPPORTED_ERROR_TEXT)
}

fn classify_transport_error(
    status: &Status,
    error: &(dyn StdError + 'static),
) -> (EtcdFailureKind, String) {
    if let Some(why) = error_chain(error).find_map(tls::classify_tls_error) {
        return (EtcdFailureKind::TlsRejected, why.to_string());
    }
    let mut cause = root_cause(error);
    if cause.contains("HTTP/2 was not negotiated") {
        return (EtcdFailureKind::NotEtcd, server_is_not_etcd_message(&cause));
    }
    if error_chain(error).any(<dyn StdError>::is::<tonic::ConnectError>) {
        if error_chain(error).any(is_handshake_aborted) {
            cause += " (does it speak TLS?)";
        }
        return (EtcdFailureKind::NotSent, cause);
    }
    // Our HTTP/2 layer found that the peer does not speak HTTP/2. A peer that just disconnects, or
    // closes the HTTP/2 session cleanly, produces a different message.
    if status.code() == Code::Internal && cause.contains("connection error detected") {
        return (EtcdFailureKind::NotEtcd, server_is_not_etcd_message(&cause));
    }
    (EtcdFailureKind::OutcomeUnknown, cause)
}

/// Returns whether the peer closed the connection during the TLS handshake, as an etcd without TLS
/// or one that is shutting down does. If the peer had unread data, the close arrives as a reset.
fn is_handshake_aborted(error: &(dyn StdError + 'static)) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    matches!(kind, Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset))
}

fn server_is_not_etcd_message(cause: &str) -> String {
    format!("the server is not etcd ({cause})")
}

/// Returns the text of the innermost error, such as "connection refused", without the layers that
/// wrap it.
fn root_cause(error: &(dyn StdError + 'static)) -> String {
    let Some(root) = error_chain(error).last() else { return String::new() };
    let text = root.to_string();
    let text = text.split(" (os error ").next().unwrap_or_default();
    let mut chars = text.chars();
    match chars.next() {
        Some(first) => first.to_lowercase().chain(chars).collect(),
        None => text.to_owned(),
    }
}

fn error_chain<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure_kind_of_status(code: Code, message: &str) -> EtcdFailureKind {
        EtcdFailure::from_client_error("u", &Error::GRpcStatus(Status::new(code, message))).kind
    }

    #[test]
    fn etcd_errors_map_to_failure_kinds() {
        let table = [
            (Code::Unavailable, "etcdserver: no leader", EtcdFailureKind::NotSent),
            (
                Code::Unavailable,
                "etcdserver: rpc not supported for learner",
                EtcdFailureKind::NotSent,
            ),
            (
                Code::ResourceExhausted,
                "etcdserver: mvcc: database space exceeded",
                EtcdFailureKind::NotSent,
            ),
            (Code::Unavailable, "etcdserver: request timed out", EtcdFailureKind::OutcomeUnknown),
            (Code::Unavailable, "etcdserver: leader changed", EtcdFailureKind::OutcomeUnknown),
            (Code::NotFound, "etcdserver: requested lease not found", EtcdFailureKind::LeaseGone),
            (
                Code::PermissionDenied,
                "etcdserver: permission denied",
                EtcdFailureKind::Unauthorized,
            ),
            (Code::Unknown, "auth: permission denied", EtcdFailureKind::Unauthorized),
            (Code::Unknown, "auth: user name is empty", EtcdFailureKind::Unauthorized),
            (
                Code::InvalidArgument,
                "etcdserver: user name is empty",
                EtcdFailureKind::Unauthorized,
            ),
            (
                Code::Unauthenticated,
                "etcdserver: invalid auth token",
                EtcdFailureKind::Unauthorized,
            ),
            (
                Code::InvalidArgument,
                "etcdserver: revision of auth store is old",
                EtcdFailureKind::Unauthorized,
            ),
            (Code::Unimplemented, "unknown service etcdserverpb.KV", EtcdFailureKind::NotEtcd),
            (
                Code::Unknown,
                "grpc-status header missing, mapped from HTTP status code 301",
                EtcdFailureKind::NotEtcd,
            ),
        ];
        for (code, message, kind) in table {
            assert_eq!(failure_kind_of_status(code, message), kind, "{message}");
        }
    }

    #[test]
    fn combined_failure_is_retryable_if_any_endpoint_may_recover() {
        use EtcdFailureKind::{NotEtcd, NotSent, OutcomeUnknown};
        for (kinds, expected) in [
            ([NotEtcd, NotEtcd], NotEtcd),
            ([NotEtcd, NotSent], NotSent),
            ([NotSent, OutcomeUnknown], OutcomeUnknown),
        ] {
            let failures = kinds.map(|kind| EtcdFailure::new(kind, "u", "x"));
            assert_eq!(EtcdFailure::combine(&failures).kind, expected, "{kinds:?}");
        }
    }

    #[test]
    fn combined_failure_lists_all_causes_on_one_line() {
        let both = EtcdFailure::combine(&[
            EtcdFailure::new(EtcdFailureKind::NotSent, "http://a", "connection refused"),
            EtcdFailure::timed_out("http://b", Duration::from_secs(5)),
        ]);
        assert_eq!(both.message, "http://a: connection refused; http://b: no answer within 5s");
    }
}
