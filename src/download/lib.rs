//! Downloads a release channel for the agent: signed metadata, packages and images, and the advice of Omaha
//! and Cincinnati servers. `lockkeeper-channel` verifies what arrives.

pub mod bring;
mod error;
pub mod graph;
pub mod omaha;
pub mod pieces;
pub mod remote;
pub mod spool;

pub use error::{DownloadError, PacerError};
