//! Errors for a channel that cannot be fetched or verified. Each has a kind and a detail message.

use std::{error::Error, io, path::Path};

use lockkeeper_core::error::format_error_chain;
use lockkeeper_releases::signatures::SigningKeyRole;
use tough::{error::Error as Tuf, schema::RoleType};

use super::names::{PLACEHOLDER_BASE_URL, metadata_number};

/// The category of a failure to fetch or verify a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum ChannelErrorKind {
    /// No server responds, or no server has the file.
    #[error("cannot be fetched")]
    Unreachable,
    /// The transfer stalled or is below the minimum speed.
    #[error("the download is too slow")]
    TooSlow,
    /// A server sent a redirect that is not allowed.
    #[error("the server sent a redirect that is not allowed")]
    BadRedirect,
    /// The file exceeds its signed length or a size limit.
    #[error("the file is too large")]
    TooLarge,
    /// The file is shorter than its signed length.
    #[error("the file is too short")]
    TooShort,
    /// The TUF metadata cannot be parsed.
    #[error("cannot be parsed")]
    MalformedMetadata,
    /// Too few of the channel's keys have signed the metadata.
    #[error("not signed by enough of the channel's keys")]
    Signature,
    /// The metadata is older than the version that was verified earlier (a TUF rollback attack).
    #[error("older than the version that was verified earlier")]
    Rollback,
    /// The metadata differs from earlier metadata with the same version number.
    #[error("differs from earlier metadata with the same version number")]
    Equivocation,
    /// The metadata's signatures have expired.
    #[error("the signatures have expired")]
    Expired,
    /// The system clock went backwards since the last verification.
    #[error("this machine's clock went backwards")]
    ClockWentBack,
    /// The metadata files have versions that do not belong together.
    #[error("the metadata files do not belong together")]
    InconsistentMetadata,
    /// The file does not match its signed digest.
    #[error("does not match the signed digest")]
    DigestMismatch,
    /// A file name is invalid or could point outside the channel.
    #[error("unsafe file name")]
    UnsafeName,
    /// The signed metadata does not list the requested file.
    #[error("not found in the channel")]
    Missing,
    /// A correctly signed listing, release or index has invalid or unsupported contents.
    #[error("invalid or unsupported contents")]
    InvalidDocument,
    /// The locally stored channel data cannot be read or written.
    #[error("cannot read or write local channel data")]
    LocalStorage,
}

impl ChannelErrorKind {
    /// Returns the usual cause of this kind of error, where the error itself does not suggest it.
    const fn likely_cause(self) -> Option<&'static str> {
        match self {
            Self::MalformedMetadata => {
                Some("the server may send a web page for a missing file; it must answer 404")
            }
            Self::Rollback => Some(
                "a mirror or cache may be behind; if the channel was restored from a backup, its publisher must run \
                 `rebootctl channel refresh --renumber`",
            ),
            Self::Equivocation => Some(
                "two copies of the publisher's directory may have published; `rebootctl channel refresh --renumber` \
                 in the right one ends that",
            ),
            Self::DigestMismatch | Self::TooShort | Self::InconsistentMetadata => {
                Some("the copy on the server or in a cache may be damaged")
            }
            _ => None,
        }
    }
}

/// A failure to fetch or verify a channel or one of its files. The failed step changed nothing.
#[derive(Debug, thiserror::Error)]
#[error("{subject}: {kind} ({detail}){}", .advice.as_ref().map_or_default(|text| format!("; {text}")))]
pub struct ChannelError {
    /// The file or the part of the channel that failed: `metadata/timestamp.json`, `release 2026.9.0`.
    pub subject: String,
    pub kind: ChannelErrorKind,
    /// Details of the failure, for administrators.
    pub detail: String,
    /// Whether the server or directory does not have the file.
    pub is_not_found: bool,
    /// The likely cause, or what helps.
    advice: Option<String>,
}

impl ChannelError {
    /// Creates a channel error. `subject` names the file or step that failed.
    pub fn new(subject: &str, kind: ChannelErrorKind, detail: impl Into<String>) -> Self {
        let advice = kind.likely_cause().map(str::to_owned);
        Self {
            subject: subject.to_owned(),
            kind,
            detail: detail.into(),
            is_not_found: false,
            advice,
        }
    }

    /// Creates an error for a local file or directory that cannot be read or written.
    #[must_use]
    pub fn local_storage(subject: &str, path: &Path, error: &io::Error) -> Self {
        Self::new(subject, ChannelErrorKind::LocalStorage, format!("{}: {error}", path.display()))
    }

    /// Names the server or directory from which the file came, unless the details do.
    #[must_use]
    pub fn read_from(mut self, base: &str) -> Self {
        let base = base.trim_end_matches('/');
        if ["metadata/", "targets/"].iter().any(|part| self.subject.starts_with(part))
            && !self.detail.contains(&format!("/{}", self.subject))
        {
            self.subject = format!("{base}/{}", self.subject);
        }
        self
    }

    /// Converts and classifies an error from the TUF library `tough`.
    pub(super) fn from_tuf(subject: &str, error: &Tuf) -> Self {
        let fetch = find_fetch_error(error);
        let detail = fetch.map_or_else(|| format_error_chain(error), |fetch| fetch.detail.clone());
        let mut converted =
            Self::new(subject, classify_tuf_error(error), detail.replace(PLACEHOLDER_BASE_URL, ""));
        if let Tuf::ExpiredMetadata { role, .. } = error {
            let role = match role {
                RoleType::Root => SigningKeyRole::Root,
                RoleType::Snapshot | RoleType::Timestamp => SigningKeyRole::Online,
                RoleType::Targets | RoleType::DelegatedTargets => SigningKeyRole::Release,
            };
            converted.advice =
                Some(format!("unless this machine's clock is wrong, {}", role.remedy()));
        } else if fetch.is_some_and(|fetch| fetch.is_not_found) {
            let advice = "the address may be wrong, or the channel not completely published there";
            (converted.is_not_found, converted.advice) = (true, Some(advice.to_owned()));
        }
        converted
    }

    /// Converts an error about the metadata. `requested` has the paths that were requested, in order.
    pub(super) fn from_tuf_metadata(requested: &[String], error: &Tuf) -> Self {
        // The last root that is requested is the first one that the server does not have.
        let next_root = requested.iter().rfind(|path| metadata_number(path, "root").is_some());
        let subject = match error {
            Tuf::ExpiredMetadata { role: RoleType::Root, .. } => "the root",
            _ => requested.last().map_or("the trusted root", String::as_str),
        };
        let mut converted = Self::from_tuf(subject, error);
        if converted.kind == ChannelErrorKind::Signature {
            let stale = next_root.filter(|root| *root != subject).map(|root| {
                format!(
                    "if a key was replaced, a cache may still answer 404 for {root}; otherwise "
                )
            });
            let other = "this may be another channel than that of the trusted root";
            converted.advice = Some(stale.unwrap_or_default() + other);
        }
        converted
    }
}

/// A transport's failure to fetch a channel file.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{detail}")]
pub struct TransportFetchError {
    pub kind: ChannelErrorKind,
    /// Details of the failure, for administrators.
    pub detail: String,
    /// Whether the server reported that the file does not exist. Other failures do not prove that.
    pub is_not_found: bool,
}

impl TransportFetchError {
    /// Creates an error for any failure other than a missing file.
    pub fn new(kind: ChannelErrorKind, detail: impl Into<String>) -> Self {
        Self { kind, detail: detail.into(), is_not_found: false }
    }

    /// Creates an error for a file that the server does not have.
    pub fn not_found(detail: impl Into<String>) -> Self {
        Self { is_not_found: true, ..Self::new(ChannelErrorKind::Unreachable, detail) }
    }
}

fn classify_tuf_error(error: &Tuf) -> ChannelErrorKind {
    match error {
        Tuf::ExpiredMetadata { .. } => ChannelErrorKind::Expired,
        Tuf::OlderMetadata { .. }
        | Tuf::OlderSnapshotInTimestamp { .. }
        | Tuf::SnapshotRoleMissing { .. }
        | Tuf::SnapshotRoleRollback { .. } => ChannelErrorKind::Rollback,
        Tuf::VerifyMetadata { .. }
        | Tuf::VerifyRoleMetadata { .. }
        | Tuf::VerifyTrustedMetadata { .. } => ChannelErrorKind::Signature,
        Tuf::VersionMismatch { .. } => ChannelErrorKind::InconsistentMetadata,
        Tuf::MaxSizeExceeded { .. } | Tuf::MaxUpdatesExceeded { .. } => ChannelErrorKind::TooLarge,
        Tuf::HashMismatch { .. } => ChannelErrorKind::DigestMismatch,
        Tuf::SystemTimeSteppedBackward { .. } => ChannelErrorKind::ClockWentBack,
        Tuf::ParseMetadata { .. }
        | Tuf::ParseTrustedMetadata { .. }
        | Tuf::TimestampMetaLength { .. }
        | Tuf::MissingSnapshotMeta { .. }
        | Tuf::SnapshotTargetsMetaMissing { .. }
        | Tuf::MetaMissing { .. } => ChannelErrorKind::MalformedMetadata,
        Tuf::InvalidTargetName { .. }
        | Tuf::UnsafeTargetNameDotDot { .. }
        | Tuf::UnsafeTargetNameEmpty { .. }
        | Tuf::UnsafeTargetNameSlash { .. }
        | Tuf::SaveTargetUnsafePath { .. } => ChannelErrorKind::UnsafeName,
        Tuf::DatastoreInit { .. }
        | Tuf::DatastoreCreate { .. }
        | Tuf::DatastoreOpen { .. }
        | Tuf::DatastoreRemove { .. } => ChannelErrorKind::LocalStorage,
        error => classify_error_by_cause(error),
    }
}

/// Classifies an error by its chain of causes.
fn classify_error_by_cause(error: &(dyn Error + 'static)) -> ChannelErrorKind {
    if let Some(fetch) = find_fetch_error(error) {
        return fetch.kind;
    }
    error_causes(error)
        .find_map(|cause| match cause.downcast_ref::<Tuf>() {
            Some(Tuf::MaxSizeExceeded { .. }) => Some(ChannelErrorKind::TooLarge),
            Some(Tuf::HashMismatch { .. }) => Some(ChannelErrorKind::DigestMismatch),
            _ => None,
        })
        .unwrap_or(ChannelErrorKind::Unreachable)
}

/// Returns the [`TransportFetchError`] among an error's causes, if one of lockkeeper's transports failed.
fn find_fetch_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a TransportFetchError> {
    error_causes(error).find_map(|cause| cause.downcast_ref::<TransportFetchError>())
}

fn error_causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> + use<'a> {
    std::iter::successors(error.source(), |&cause| cause.source())
}
