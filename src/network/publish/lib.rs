//! Creates, signs and publishes release channels for `rebootctl channel`. A channel directory has
//! this layout:
//!
//! ```text
//! DIR/keys/root-1.pem …    the root keys; best kept offline
//! DIR/keys/release.pem     signs releases and listings
//! DIR/keys/online.pem      signs that the published files are current; may be kept on a server
//! DIR/keys/1.root.json     the trusted root, so that a backup of the keys can verify the rest
//! DIR/public/metadata      the published TUF metadata
//! DIR/public/targets       the published listings, releases, packages and images
//! ```
//!
//! New files are added first and the timestamp is replaced last, so a concurrent reader sees either
//! the old channel or the new one.

pub mod availability;
mod bucket;
pub mod cleanup;
mod content;
pub mod destination;
mod dir_lock;
mod error;
mod keys;
pub mod mirror;
mod publisher;
mod root;
mod signers;
mod signing;
pub mod upload;

pub use lockkeeper_releases::signatures::{SignatureLifetimes, SigningKeyRole};

pub use self::{dir_lock::ChannelDirLock, error::PublishError, publisher::ChannelPublisher};
