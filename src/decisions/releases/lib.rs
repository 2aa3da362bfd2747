//! Release channels: which release a fleet should run, and when each node may install it.
//!
//! A channel is a signed [`listing::ChannelListing`] of releases with their rollouts. A release is
//! a signed [`release::Release`], with an exact set of packages for each system. The crate
//! `lockkeeper-channel` verifies the signatures (TUF,
//! <https://theupdateframework.github.io/specification/latest/>). This crate treats the documents
//! as plain data, and only [`choose::choose_release`] decides which release a node gets.
//!
//! ```text
//! listing, releases, node, now ─► choose_release ─► the release to run, or why there is none
//! ```

pub mod allowed;
pub mod archive;
pub mod choose;
pub mod coverage;
pub mod document;
pub mod edit;
pub mod graph;
pub mod held;
pub mod index;
pub mod journal;
pub mod listing;
pub mod omaha;
pub mod pacing;
pub mod package_index;
pub mod pins;
pub(crate) mod recall;
pub mod release;
pub mod release_state;
pub mod report;
pub mod retention;
pub mod rollout;
pub mod routine_report;
pub mod sets;
pub mod signatures;
pub mod signed_index;
pub mod undo;

pub use document::{ChannelDocumentError, InvalidDocumentValue, InvalidSystemImage};
