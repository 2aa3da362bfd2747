//! Why a channel cannot be published.

use std::{io, path::PathBuf};

use jiff::Timestamp;
use lockkeeper_core::channel::{DocumentError, InvalidImage};
use semver::Version;

use crate::keys::KeyError;

/// What could not be done; the published channel is as it was.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// A file.
    #[error("{path}: {source}")]
    File {
        /// Which one.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// A key.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// Signing.
    #[error("{what} could not be signed: {said}")]
    Sign {
        /// Which document.
        what: &'static str,
        /// Why.
        said: String,
    },
    /// What is published already cannot be read.
    #[error("{path} is damaged: {said}")]
    Damaged {
        /// Which file.
        path: PathBuf,
        /// Why.
        said: String,
    },
    /// What is to be published makes no sense.
    #[error("{what}: {source}")]
    Document {
        /// Which one.
        what: String,
        /// Why.
        source: DocumentError,
    },
    /// The directory to initialize is in use.
    #[error("{0} has a channel already")]
    Exists(PathBuf),
    /// The directory has no root metadata.
    #[error("{0} has no channel: rebootctl channel init")]
    NotInitialized(PathBuf),
    /// The threshold is zero, or greater than the number of root keys.
    #[error("{threshold} of {roots} root keys: that cannot be fulfilled")]
    Threshold {
        /// How many keys must sign.
        threshold: u64,
        /// How many keys there are.
        roots: usize,
    },
    /// A new root lacks signatures.
    #[error("{have} root keys are here, {need} must sign: name the others' files")]
    TooFewRootKeys {
        /// How many keys have signed.
        have: usize,
        /// The threshold.
        need: u64,
    },
    /// No listing has this name.
    #[error("there is no channel {name:?}; there are: {}", .known.join(", "))]
    UnknownChannel {
        /// The name that was given.
        name: String,
        /// The names that exist.
        known: Vec<String>,
    },
    /// This version is published with other contents.
    #[error("there is another release {0}: releases do not change")]
    ReleaseExists(Version),
    /// A release cannot contain this image.
    #[error("{0}: {1}")]
    Image(PathBuf, #[source] InvalidImage),
    /// This image was modified while it was read.
    #[error("{0} has changed meanwhile")]
    ImageChanged(PathBuf),
    /// A target's name has special characters.
    #[error("{0:?} is no name for a file")]
    FileName(String),
    /// The timestamp or the snapshot does not list this file.
    #[error("the metadata does not name {0}")]
    NotInMetadata(String),
    /// The signatures of the releases have expired, and their key is not available.
    #[error(
        "releases were signed until {until}, and nobody believes them any more: {key} has to be there \
         for another signature"
    )]
    Expired {
        /// When they expired.
        until: Timestamp,
        /// The file of the release key.
        key: PathBuf,
    },
}

pub(super) type Result<T> = std::result::Result<T, PublishError>;
