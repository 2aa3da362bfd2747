//! Release channels: which release a fleet should run, and when each node may install it.
//!
//! A channel is a signed [`listing::ChannelListing`] of releases with their rollouts. A release is
//! a signed [`release::Release`], with an exact set of packages for each system. The crate
//! `lockkeeper-channel` verifies the signatures (TUF,
//! <https://theupdateframework.github.io/specification/latest/>). This module treats the documents
//! as plain data, and only [`choose::choose_release`] decides which release a node gets.
//!
//! ```text
//! listing, releases, node, now ─► choose_release ─► the release to run, or why there is none
//! ```

pub mod allowed;
pub mod archive;
pub mod choose;
mod document;
pub mod edit;
pub mod graph;
pub mod index;
pub mod listing;
pub mod omaha;
pub mod pacing;
pub mod pins;
pub(crate) mod recall;
pub mod release;
pub mod release_state;
pub mod rollout;

pub use document::{ChannelDocumentError, InvalidSystemImage};
