//! Classifies failed etcd calls: whether the request may have taken effect, and whether another
//! endpoint is worth trying.

use std::{
    error::Error as StdError,
    fmt::Write as _,
    io::{self, ErrorKind},
    time::Duration,
};

use etcd_client::Error;
use lockkeeper_core::text::{self, Precision};
use tonic::{Code, Status};

use super::{access_error::AccessError, tls};
use crate::error::StoreError;

/// A failed etcd call, to one endpoint or to all of them.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) kind: Kind,
    /// The etcd endpoint and a short cause.
    pub(super) what: String,
    /// The peer accepted the connection and closed it without a response.
    pub(super) closed: bool,
    /// The error came from etcd itself, so a member is running and responding.
    pub(super) answered: bool,
}

/// The class of a failed etcd call, which determines whether and where to retry it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The request had no effect: the connection failed, or etcd rejected it before proposing it.
    NotSent,
    /// A write may have been committed, or may still commit later.
    Unknown,
    /// The server is not etcd v3, or the endpoint URL is invalid.
    NotEtcd,
    /// No request was sent, because a local setting or credential file is wrong.
    Ours,
    /// etcd refuses access or does not understand the request. Other members would do the same.
    Denied,
    /// The TLS handshake failed, because the server or client certificate was not accepted.
    Untrusted,
    /// The connection is not authenticated or not authorized. Auth tokens expire, are lost with a
    /// member, and are of no use before authentication is enabled.
    Stranger,
    /// The lease in the request has expired or was revoked.
    LeaseGone,
}

impl Kind {
    /// Returns whether a new connection, with freshly read credentials, might succeed.
    pub(super) fn is_of_connection(self) -> bool {
        matches!(self, Self::Untrusted | Self::Stranger)
    }
}

impl Failure {
    pub(super) fn new(kind: Kind, url: &str, cause: &str) -> Self {
        Self { kind, what: format!("{url}: {cause}"), closed: false, answered: false }
    }

    /// Returns whether the error came from etcd itself and contains `text`.
    pub(super) fn says(&self, words: &str) -> bool {
        self.answered && self.what.contains(words)
    }

    /// Returns whether the endpoint appears to be down. Any response shows that it is up, and a
    /// failed DNS lookup proves nothing either way.
    pub(super) fn is_silence(&self) -> bool {
        matches!(self.kind, Kind::NotSent | Kind::Unknown)
            && !self.answered
            && !self.what.contains("failed to lookup address")
    }

    /// Creates the failure for a call that got no response before its deadline.
    pub(super) fn late(url: &str, deadline: Duration) -> Self {
        let deadline = text::duration(deadline, Precision::Exact);
        Self::new(Kind::Unknown, url, &format!("no answer within {deadline}"))
    }

    /// Classifies an error from `etcd_client`.
    pub(super) fn of(url: &str, error: &Error) -> Self {
        let (kind, cause) = match error {
            Error::GRpcStatus(status) => of_status(status),
            Error::InvalidArgs(what) => (Kind::NotEtcd, what.clone()),
            Error::InvalidUri(what) => (Kind::NotEtcd, format!("not a URL ({what})")),
            Error::LeaseKeepAliveError(what) => (Kind::LeaseGone, what.clone()),
            // etcd before 3.5 also reports an invalid auth token as a watch error.
            Error::WatchError(what) if is_stranger(what) => (Kind::Stranger, what.clone()),
            other => (Kind::Unknown, root_cause(other)),
        };
        let own_words = |status: &Status| status.source().is_none() && kind != Kind::NotEtcd;
        let answered = matches!(error, Error::GRpcStatus(status) if own_words(status));
        Self { closed: is_hang_up(error), answered, ..Self::new(kind, url, &cause) }
    }

    /// Combines the failures of all endpoints that were tried into one.
    pub(super) fn all(failures: &[Self]) -> Self {
        let unusable = |f: &Self| matches!(f.kind, Kind::NotEtcd | Kind::Untrusted);
        let kind = if failures.iter().all(unusable) {
            Kind::NotEtcd
        } else if failures.iter().any(|f| f.kind == Kind::Unknown) {
            Kind::Unknown
        } else {
            Kind::NotSent
        };
        let mut what = String::new();
        for failure in failures {
            let gap = if what.is_empty() { "" } else { "; " };
            let _ = write!(what, "{gap}{}", failure.what);
        }
        Self { kind, what, closed: false, answered: failures.iter().any(|f| f.answered) }
    }
}

impl From<AccessError> for Failure {
    fn from(error: AccessError) -> Self {
        Self { kind: Kind::Ours, what: error.to_string(), closed: false, answered: false }
    }
}

impl From<Failure> for StoreError {
    fn from(failure: Failure) -> Self {
        let what = failure.what;
        match failure.kind {
            Kind::NotSent | Kind::Unknown | Kind::LeaseGone => Self::Unreachable { what },
            Kind::NotEtcd | Kind::Ours | Kind::Denied | Kind::Untrusted | Kind::Stranger => {
                Self::Unusable { what }
            }
        }
    }
}

fn of_status(status: &Status) -> (Kind, String) {
    if let Some(error) = status.source() {
        return of_transport(status, error);
    }
    let said = status.message();
    let said = said.strip_prefix("etcdserver: ").or(said.strip_prefix("auth: ")).unwrap_or(said);
    let kind = match status.code() {
        _ if turned_away(said) => Kind::NotSent,
        Code::Unauthenticated | Code::PermissionDenied => Kind::Stranger,
        _ if is_stranger(said) => Kind::Stranger,
        Code::NotFound if said.contains("lease not found") => Kind::LeaseGone,
        Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::AlreadyExists
        | Code::NotFound => Kind::Denied,
        Code::Unimplemented => return (Kind::NotEtcd, not_etcd(said)),
        _ if said.contains("grpc-status") => return (Kind::NotEtcd, not_etcd(said)),
        _ => Kind::Unknown,
    };
    (kind, with_advice(said))
}

/// etcd's error text for an authenticated user who lacks a permission.
pub(super) const DENIED: &str = "permission denied";
/// etcd's error text when a partitioned member gets a request that requires a leader. This check
/// comes before authentication.
pub(super) const NO_LEADER: &str = "no leader";
/// etcd's error text for most requests to a learner (a non-voting member).
pub(super) const LEARNER: &str = "not supported for learner";

/// Returns whether etcd's error means an invalid, outdated or missing auth token, or a user without
/// the required role.
fn is_stranger(said: &str) -> bool {
    ["invalid auth token", "revision of auth store is old", "user name is empty", DENIED]
        .iter()
        .any(|words| said.contains(words))
}

/// Returns whether etcd refused a login because authentication is not enabled.
pub(super) fn is_without_users(error: &Error) -> bool {
    matches!(error, Error::GRpcStatus(status) if status.message().ends_with("authentication is not enabled"))
}

/// Returns whether the peer accepted the connection and then closed it.
fn is_hang_up(error: &Error) -> bool {
    let Error::GRpcStatus(status) = error else { return false };
    let never_there = |error: &(dyn StdError + 'static)| {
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
    status.source().is_some_and(|error| !chain(error).any(never_there))
}

/// Returns whether the connection broke or was never established.
pub(super) fn is_broken(error: &Error) -> bool {
    match error {
        Error::GRpcStatus(status) => status.source().is_some(),
        Error::TransportError(_) | Error::IoError(_) => true,
        _ => false,
    }
}

/// Appends a hint to those etcd error messages that are unclear by themselves.
fn with_advice(said: &str) -> String {
    let advice = match said {
        DENIED => "this user lacks a role for lockkeeper's keys",
        "user name is empty" => {
            "etcd wants a user: give user and password, or a certificate with its name"
        }
        "authentication failed, invalid user ID or password" => {
            "etcd knows no such user with this password"
        }
        _ => return said.to_owned(),
    };
    format!("{said} ({advice})")
}

/// Returns whether etcd rejected the request before proposing it to Raft (see etcd's
/// `rpctypes/error.go`, 3.3 to 3.5).
fn turned_away(said: &str) -> bool {
    [NO_LEADER, "not capable", "too many requests", "mvcc: database space exceeded"].contains(&said)
        || said.contains(LEARNER)
}

fn of_transport(status: &Status, error: &(dyn StdError + 'static)) -> (Kind, String) {
    if let Some(why) = chain(error).find_map(tls::refusal) {
        return (Kind::Untrusted, why.to_string());
    }
    let mut cause = root_cause(error);
    if cause.contains("HTTP/2 was not negotiated") {
        return (Kind::NotEtcd, not_etcd(&cause));
    }
    if chain(error).any(<dyn StdError>::is::<tonic::ConnectError>) {
        if chain(error).any(is_cut_handshake) {
            cause += " (does it speak TLS?)";
        }
        return (Kind::NotSent, cause);
    }
    // Our HTTP/2 layer found that the peer does not speak HTTP/2. A peer that just disconnects, or
    // closes the HTTP/2 session cleanly, produces a different message.
    if status.code() == Code::Internal && cause.contains("connection error detected") {
        return (Kind::NotEtcd, not_etcd(&cause));
    }
    (Kind::Unknown, cause)
}

/// Returns whether the peer closed the connection during the TLS handshake, as an etcd without TLS
/// or one that is shutting down does. If the peer had unread data, the close arrives as a reset.
fn is_cut_handshake(error: &(dyn StdError + 'static)) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    matches!(kind, Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset))
}

fn not_etcd(cause: &str) -> String {
    format!("the server is not etcd ({cause})")
}

/// Returns the text of the innermost error, such as "connection refused", without the layers that
/// wrap it.
fn root_cause(error: &(dyn StdError + 'static)) -> String {
    let Some(root) = chain(error).last() else { return String::new() };
    let text = root.to_string();
    let text = text.split(" (os error ").next().unwrap_or_default();
    let mut chars = text.chars();
    match chars.next() {
        Some(first) => first.to_lowercase().chain(chars).collect(),
        None => text.to_owned(),
    }
}

fn chain<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    let mut next = Some(error);
    std::iter::from_fn(move || {
        let this = next?;
        next = this.source();
        Some(this)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind_of(code: Code, message: &str) -> Kind {
        Failure::of("u", &Error::GRpcStatus(Status::new(code, message))).kind
    }

    #[test]
    fn answers_of_etcd_are_sorted_by_what_they_let_us_conclude() {
        let table = [
            (Code::Unavailable, "etcdserver: no leader", Kind::NotSent),
            (Code::Unavailable, "etcdserver: rpc not supported for learner", Kind::NotSent),
            (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded", Kind::NotSent),
            (Code::Unavailable, "etcdserver: request timed out", Kind::Unknown),
            (Code::Unavailable, "etcdserver: leader changed", Kind::Unknown),
            (Code::NotFound, "etcdserver: requested lease not found", Kind::LeaseGone),
            (Code::PermissionDenied, "etcdserver: permission denied", Kind::Stranger),
            (Code::Unknown, "auth: permission denied", Kind::Stranger),
            (Code::Unknown, "auth: user name is empty", Kind::Stranger),
            (Code::InvalidArgument, "etcdserver: user name is empty", Kind::Stranger),
            (Code::Unauthenticated, "etcdserver: invalid auth token", Kind::Stranger),
            (Code::InvalidArgument, "etcdserver: revision of auth store is old", Kind::Stranger),
            (Code::Unimplemented, "unknown service etcdserverpb.KV", Kind::NotEtcd),
            (
                Code::Unknown,
                "grpc-status header missing, mapped from HTTP status code 301",
                Kind::NotEtcd,
            ),
        ];
        for (code, message, kind) in table {
            assert_eq!(kind_of(code, message), kind, "{message}");
        }
    }

    #[test]
    fn one_endpoint_that_may_come_back_outweighs_others_that_are_not_etcd() {
        let of = |kinds: &[Kind]| {
            let failures: Vec<_> = kinds.iter().map(|k| Failure::new(*k, "u", "x")).collect();
            Failure::all(&failures).kind
        };
        assert_eq!(of(&[Kind::NotEtcd, Kind::NotEtcd]), Kind::NotEtcd);
        assert_eq!(of(&[Kind::NotEtcd, Kind::NotSent]), Kind::NotSent);
        assert_eq!(of(&[Kind::NotSent, Kind::Unknown]), Kind::Unknown);
    }

    #[test]
    fn several_causes_are_told_in_one_line() {
        let both = Failure::all(&[
            Failure::new(Kind::NotSent, "http://a", "connection refused"),
            Failure::late("http://b", Duration::from_secs(5)),
        ]);
        assert_eq!(both.what, "http://a: connection refused; http://b: no answer within 5s");
    }
}
