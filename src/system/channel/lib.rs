//! Reads and verifies release channels, which are TUF repositories of static files
//! (<https://theupdateframework.github.io/specification/latest/>), using the crate `tough`.
//!
//! The transport ([`directory::DirectoryTransport`], or HTTP in `lockkeeper-download`) is not
//! trusted: a file is accepted only if it matches the signed metadata exactly.
//! [`client::ChannelClient`] stores the last verified metadata durably, so that older metadata is
//! rejected.

pub mod check;
pub mod client;
pub mod directory;
mod error;
pub mod metadata;
pub mod names;
pub mod recorder;
mod store;

pub use error::{ChannelError, ChannelErrorKind, TransportFetchError};
