//! Downloads a release channel for the agent (signed metadata, releases and system images), and
//! queries Omaha and Cincinnati pacing servers. `lockkeeper-channel` verifies the downloaded files.

pub mod bring;
mod error;
pub mod graph;
pub mod omaha;
pub mod pieces;
pub mod remote;
pub mod spool;

pub use error::{DownloadError, PacerError};
