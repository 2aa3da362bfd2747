//! Why a channel cannot be published.

use std::{io, path::PathBuf};

use lockkeeper_core::channel::DocumentError;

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
    /// What was asked for.
    #[error("{0}")]
    Refused(String),
}

pub(super) type Result<T> = std::result::Result<T, PublishError>;
