//! Errors for channel downloads and for requests to pacing servers.

use std::{io, path::PathBuf};

use lockkeeper_channel::{ChannelError, TransportFetchError};
use lockkeeper_host::{boot::BootIdError, node::NodeError, state_file::StateFileError};
use lockkeeper_http::HttpError;
use lockkeeper_releases::{ChannelDocumentError, omaha::response::OmahaResponseError};
use reqwest::StatusCode;
use url::Url;

/// Why a channel cannot be downloaded from its mirrors.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    #[error("no mirror URL is configured")]
    NoMirror,
    /// The HTTP client cannot be set up.
    #[error(transparent)]
    Client(#[from] HttpError),
    /// No mirror has a valid channel. Holds the error of the first attempt.
    #[error(transparent)]
    Channel(#[from] ChannelError),
    #[error("cannot fetch the channel's root")]
    NoRoot(#[source] TransportFetchError),
    /// It does not tell the server's fingerprint, which would invite trusting that.
    #[error(
        "the root of the channel at {0} does not match the fingerprint: the fingerprint is wrong, or \
         another channel is served there"
    )]
    OtherRoot(Box<Url>),
    /// The downloaded files cannot be stored in the given directory.
    #[error("{0}: {1}")]
    Spool(PathBuf, #[source] io::Error),
}

/// Why an exchange with an Omaha or Cincinnati server failed.
#[derive(Debug, thiserror::Error)]
pub enum PacingServerError {
    /// The HTTP client cannot be set up.
    #[error(transparent)]
    Client(#[from] HttpError),
    /// The pacing server at the given URL sent no usable response.
    #[error("{0}: {1}")]
    Server(Box<Url>, #[source] PacingRequestError),
    /// No random id can be generated for the request.
    #[error(transparent)]
    Nonce(#[from] NodeError),
    /// The boot id cannot be read.
    #[error(transparent)]
    BootId(#[from] BootIdError),
    /// The directory for the stored Omaha offer cannot be created.
    #[error("{0}: {1}")]
    Directory(PathBuf, #[source] io::Error),
    /// The Omaha server's offer cannot be stored.
    #[error(transparent)]
    State(#[from] StateFileError),
}

impl PacingServerError {
    pub(crate) fn request_failed(url: &Url, problem: impl Into<PacingRequestError>) -> Self {
        Self::Server(Box::new(url.clone()), problem.into())
    }
}

/// Why a single request to a pacing server failed.
#[derive(Debug, thiserror::Error)]
pub enum PacingRequestError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("{0}")]
    Status(StatusCode),
    #[error(transparent)]
    Graph(#[from] ChannelDocumentError),
    #[error(transparent)]
    Omaha(#[from] OmahaResponseError),
    #[error("the server did not acknowledge the event")]
    EventIgnored,
}
