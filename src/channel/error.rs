//! Errors for a channel that cannot be fetched or verified. Each has a kind and a detail message.

use std::{error::Error, fmt};

use lockkeeper_core::error::chain;
use tough::error::Error as Tuf;

/// The category of a failure to fetch or verify a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// No server responds, or no server has the file.
    Unreachable,
    /// The transfer stalled or is below the minimum speed.
    Slow,
    /// A server sent a redirect that is not allowed.
    Redirected,
    /// The file exceeds its signed length or a size limit.
    TooLarge,
    /// The file is shorter than its signed length.
    TooShort,
    /// The TUF metadata cannot be parsed.
    Shape,
    /// Too few of the channel's keys have signed the metadata.
    Signature,
    /// The metadata is older than the version that was verified earlier (a TUF rollback attack).
    Rollback,
    /// The metadata differs from earlier metadata with the same version number.
    Equivocation,
    /// The metadata's signatures have expired.
    Expired,
    /// The system clock went backwards since the last verification.
    Clock,
    /// The metadata files have versions that do not belong together.
    Mixed,
    /// The file does not match its signed digest.
    Digest,
    /// A file name is invalid or could point outside the channel.
    Name,
    /// The signed metadata does not list the requested file.
    Missing,
    /// A correctly signed listing, release or index has invalid or unsupported contents.
    Document,
    /// The locally stored channel data cannot be read or written.
    Store,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreachable => "cannot be fetched",
            Self::Slow => "the download is too slow",
            Self::Redirected => "the server sent a redirect that is not allowed",
            Self::TooLarge => "the file is too large",
            Self::TooShort => "the file is too short",
            Self::Shape => "cannot be parsed",
            Self::Signature => "not signed by enough of the channel's keys",
            Self::Rollback => "older than the version that was verified earlier",
            Self::Equivocation => "differs from earlier metadata with the same version number",
            Self::Expired => "the signatures have expired",
            Self::Clock => "this machine's clock went backwards",
            Self::Mixed => "the metadata files do not belong together",
            Self::Digest => "does not match the signed digest",
            Self::Name => "unsafe file name",
            Self::Missing => "not found in the channel",
            Self::Document => "invalid or unsupported contents",
            Self::Store => "cannot read or write local channel data",
        })
    }
}

/// A failure to fetch or verify a channel or one of its files. The failed step changed nothing.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {reason} ({said})")]
pub struct ChannelError {
    /// The part of the channel that failed: `timestamp`, `release 2026.9.0`.
    pub what: String,
    pub reason: Reason,
    /// Details of the failure, for administrators.
    pub said: String,
}

impl ChannelError {
    /// Creates a channel error. `subject` names the file or step that failed.
    pub fn new(what: &str, reason: Reason, said: impl Into<String>) -> Self {
        Self { what: what.to_owned(), reason, said: said.into() }
    }

    /// Converts and classifies an error from the TUF library `tough`.
    pub(super) fn of(what: &str, error: &Tuf) -> Self {
        let said = fetching(error).map_or_else(|| chain(error), |fetch| fetch.said.clone());
        Self::new(what, reason(error), said)
    }
}

/// A transport's failure to fetch a channel file.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{said}")]
pub struct FetchError {
    pub reason: Reason,
    /// Details of the failure, for administrators.
    pub said: String,
    /// Whether the server reported that the file does not exist. Other failures do not prove that.
    pub absent: bool,
}

impl FetchError {
    /// Creates an error for any failure other than a missing file.
    pub fn new(reason: Reason, said: impl Into<String>) -> Self {
        Self { reason, said: said.into(), absent: false }
    }

    /// Creates an error for a file that the server does not have.
    pub fn absent(said: impl Into<String>) -> Self {
        Self { absent: true, ..Self::new(Reason::Unreachable, said) }
    }
}

fn reason(error: &Tuf) -> Reason {
    match error {
        Tuf::ExpiredMetadata { .. } => Reason::Expired,
        Tuf::OlderMetadata { .. }
        | Tuf::OlderSnapshotInTimestamp { .. }
        | Tuf::SnapshotRoleMissing { .. }
        | Tuf::SnapshotRoleRollback { .. } => Reason::Rollback,
        Tuf::VerifyMetadata { .. }
        | Tuf::VerifyRoleMetadata { .. }
        | Tuf::VerifyTrustedMetadata { .. } => Reason::Signature,
        Tuf::VersionMismatch { .. } => Reason::Mixed,
        Tuf::MaxSizeExceeded { .. } | Tuf::MaxUpdatesExceeded { .. } => Reason::TooLarge,
        Tuf::HashMismatch { .. } => Reason::Digest,
        Tuf::SystemTimeSteppedBackward { .. } => Reason::Clock,
        Tuf::ParseMetadata { .. }
        | Tuf::ParseTrustedMetadata { .. }
        | Tuf::TimestampMetaLength { .. }
        | Tuf::MissingSnapshotMeta { .. }
        | Tuf::SnapshotTargetsMetaMissing { .. }
        | Tuf::MetaMissing { .. } => Reason::Shape,
        Tuf::InvalidTargetName { .. }
        | Tuf::UnsafeTargetNameDotDot { .. }
        | Tuf::UnsafeTargetNameEmpty { .. }
        | Tuf::UnsafeTargetNameSlash { .. }
        | Tuf::SaveTargetUnsafePath { .. } => Reason::Name,
        Tuf::DatastoreInit { .. }
        | Tuf::DatastoreCreate { .. }
        | Tuf::DatastoreOpen { .. }
        | Tuf::DatastoreRemove { .. } => Reason::Store,
        error => inner(error),
    }
}

/// Classifies an error by its chain of causes.
fn inner(error: &(dyn Error + 'static)) -> Reason {
    if let Some(fetch) = fetching(error) {
        return fetch.reason;
    }
    causes(error)
        .find_map(|cause| match cause.downcast_ref::<Tuf>() {
            Some(Tuf::MaxSizeExceeded { .. }) => Some(Reason::TooLarge),
            Some(Tuf::HashMismatch { .. }) => Some(Reason::Digest),
            _ => None,
        })
        .unwrap_or(Reason::Unreachable)
}

/// Returns the [`FetchError`] among an error's causes, if one of lockkeeper's transports failed.
fn fetching<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a FetchError> {
    causes(error).find_map(|cause| cause.downcast_ref::<FetchError>())
}

fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> + use<'a> {
    let mut next = error.source();
    std::iter::from_fn(move || {
        let cause = next?;
        next = cause.source();
        Some(cause)
    })
}
