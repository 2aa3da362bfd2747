//! Errors for creating, editing and signing a channel.

use std::{
    io,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use lockkeeper_channel::metadata::MetadataReadError;
use lockkeeper_releases::{ChannelDocumentError, InvalidSystemImage};
use semver::Version;

use crate::keys::SigningKeyError;

/// Why a channel could not be edited or signed. The published channel is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// A file cannot be read or written.
    #[error("{path}: {source}")]
    File { path: PathBuf, source: io::Error },
    /// A signing key cannot be created or read.
    #[error(transparent)]
    Key(#[from] SigningKeyError),
    #[error("{subject} could not be signed: {detail}")]
    Sign {
        /// The metadata that could not be signed, such as `root` or `targets`.
        subject: &'static str,
        detail: String,
    },
    #[error(transparent)]
    Metadata(#[from] MetadataReadError),
    /// A listing or release is invalid.
    #[error("{subject}: {source}")]
    Document {
        /// Names the invalid document: `channel stable`, `release 2026.9.0`.
        subject: String,
        source: ChannelDocumentError,
    },
    /// The directory to initialize already contains a channel.
    #[error("{0} already contains a channel; `rebootctl channel create NAME` adds another")]
    AlreadyInitialized(PathBuf),
    /// The channel directory has no root metadata.
    #[error("{0} contains no channel: run `rebootctl channel init` to create one")]
    NotInitialized(PathBuf),
    /// New keys would be refused by all nodes.
    #[error(
        "{0} has keys, but no channel: run `rebootctl channel pull URL` to get it back from its server"
    )]
    OnlyKeys(PathBuf),
    #[error("there is already a channel {0}")]
    ChannelExists(String),
    #[error("{old} is now called {new}")]
    Renamed { old: String, new: String },
    #[error("the downloaded file of {0} does not match its digest")]
    WrongPackage(String),
    /// The signature threshold is zero, or greater than the number of root keys.
    #[error(
        "a threshold of {threshold} is invalid with {roots} root keys: it must be between 1 and the number of keys"
    )]
    InvalidThreshold {
        /// How many root keys must sign.
        threshold: u64,
        /// How many root keys exist.
        roots: usize,
    },
    /// The new root metadata has too few signatures.
    #[error(
        "{need} root keys must sign, but only {have} could be found: pass the others with --key FILE"
    )]
    TooFewRootKeys {
        /// How many root keys have signed.
        have: usize,
        /// How many root keys must sign.
        need: u64,
    },
    #[error("there is no channel {name:?}; available channels: {}", .known.join(", "))]
    UnknownChannel {
        name: String,
        /// The names of the channels that exist.
        known: Vec<String>,
    },
    #[error(
        "release {0} already exists with different contents: releases cannot be changed, so use a new version, or `promote` to offer it in another channel"
    )]
    ReleaseExists(Version),
    /// The system image at the given path has an invalid version or size.
    #[error("{0}: {1}")]
    Image(PathBuf, #[source] InvalidSystemImage),
    #[error("{0} changed while it was being read")]
    ImageChanged(PathBuf),
    /// A target file's name contains special characters.
    #[error("{0:?} is not a valid file name")]
    InvalidFileName(String),
    #[error(
        "the root expired at {0}, so machines reject the channel: run `rebootctl channel renew-root`"
    )]
    RootExpired(Timestamp),
    /// The signature on the releases has expired, and the release key is not available to renew it.
    #[error(
        "the signature on the releases expired at {until}, so machines reject them: the release key {key} is \
            needed to sign them again"
    )]
    Expired {
        until: Timestamp,
        /// The path where the release key is expected.
        key: PathBuf,
    },
}

impl PublishError {
    pub(crate) fn file(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::File { path, source }
    }
}

pub(super) type PublishResult<T> = std::result::Result<T, PublishError>;
