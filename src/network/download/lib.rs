//! Downloads a release channel for the agent (signed metadata, releases, packages and system images), and
//! queries Omaha and Cincinnati pacing servers. `lockkeeper-channel` verifies the downloaded files.

pub mod chunks;
mod error;
pub mod fetch;
pub mod graph;
pub mod omaha;
pub mod packages;
pub mod remote;
pub mod spool;

pub use error::{DownloadError, PacingServerError};
