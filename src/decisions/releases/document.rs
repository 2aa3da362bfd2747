//! The checks and the error types shared by all channel documents.

use std::collections::BTreeMap;

use semver::Version;
use serde_json::Value;

use super::{archive::InvalidAptArchive, rollout::InvalidRolloutShare};

/// Fields of a document that this version of lockkeeper does not know.
pub(super) type UnknownFields = BTreeMap<String, Value>;

/// Why a channel document is rejected.
#[derive(Debug, thiserror::Error)]
pub enum ChannelDocumentError {
    /// The document is not JSON of the expected structure.
    #[error("cannot be parsed: {0}")]
    Malformed(#[from] serde_json::Error),
    /// The document has an unsupported schema version.
    #[error(
        "schema version {found} is not supported; this version of lockkeeper supports {supported}"
    )]
    Schema { found: u32, supported: u32 },
    /// The document has an unknown field, which could be a condition that must not be ignored.
    #[error("{location} has the field \"{field}\", which this version of lockkeeper does not know")]
    UnknownField {
        /// The part of the document that contains the unknown field: `release 2026.9.0`.
        location: String,
        field: String,
    },
    #[error(transparent)]
    Value(#[from] InvalidDocumentValue),
}

/// An invalid value in a listing, a release, an update graph or a chunk index.
#[derive(Debug, thiserror::Error)]
pub enum InvalidDocumentValue {
    #[error("the listing is for channel {found:?}, not {expected:?}")]
    WrongChannel { found: String, expected: String },
    #[error("the rollout of {release}: {source}")]
    Rollout { release: Version, source: InvalidRolloutShare },
    #[error("release {0} is listed twice")]
    DuplicateRelease(Version),
    #[error("the document describes release {found}, not {expected}")]
    WrongRelease { found: Version, expected: Version },
    #[error("the release has two sets for {system}")]
    DuplicateSet { system: String },
    #[error("the release has more than {limit} container images")]
    TooManyImages { limit: usize },
    #[error("the image {0} is listed twice")]
    DuplicateImage(String),
    #[error("the set for {system} has more than {limit} packages")]
    TooManyPackages { system: String, limit: usize },
    #[error("the set for {system} has more than {limit} archives")]
    TooManyArchives { system: String, limit: usize },
    #[error("the signed indexes for {system} are too many, or one has an invalid name")]
    SignedIndexes { system: String },
    #[error("{package} is listed twice for {system}")]
    DuplicatePackage { package: String, system: String },
    #[error("{text:?} is not a valid package {field}")]
    PackageField { field: &'static str, text: String },
    #[error(transparent)]
    Archive(#[from] InvalidAptArchive),
    #[error(transparent)]
    Image(#[from] InvalidSystemImage),
    #[error("the graph has more than {limit} releases or edges")]
    GraphTooLarge { limit: usize },
    #[error("the graph has an edge from {from} to {to}, but only {releases} releases")]
    EdgeOutsideGraph { from: usize, to: usize, releases: usize },
    #[error("the graph lists a release twice")]
    DuplicateNode,
    #[error("the index {0}")]
    Index(#[from] InvalidChunkIndex),
}

/// Why a release cannot contain a system image.
#[derive(Debug, thiserror::Error)]
pub enum InvalidSystemImage {
    #[error("{0:?} is not a valid SHA-256 digest of an image")]
    Digest(String),
    /// The image's version is too long or contains special characters.
    #[error("{0:?} is not a valid image version")]
    Version(String),
    #[error("the image has {size} bytes; it must not be empty or larger than {limit} bytes")]
    Size {
        /// The image's size in bytes.
        size: u64,
        /// The maximum image size in bytes.
        limit: u64,
    },
}

/// Why a chunk index cannot be parsed or built. The messages have no subject: the caller prefixes
/// one, such as `the index`.
#[derive(Debug, thiserror::Error)]
pub enum InvalidChunkIndex {
    #[error("is too short")]
    Truncated,
    #[error("has an unknown format")]
    Format,
    #[error("has too many chunks, or none")]
    ChunkCount,
    #[error("does not have the length that its header implies")]
    Length,
    #[error("has a chunk that is too long or empty")]
    ChunkLength,
    #[error("lists its chunks in a different order than the image")]
    Order,
    #[error("has more than {limit} chunk positions")]
    TooManyPlacements { limit: usize },
    #[error("has a chunk that is not in the image")]
    UnusedChunk,
    #[error("lists a chunk twice")]
    DuplicateChunk,
}

/// Rejects a document whose schema version is not the supported one.
pub(super) fn ensure_supported_schema(
    found: u32,
    supported: u32,
) -> Result<(), ChannelDocumentError> {
    if found == supported { Ok(()) } else { Err(ChannelDocumentError::Schema { found, supported }) }
}

/// Rejects unknown fields, because they could be conditions. Fields that start with `x-` are
/// comments and are ignored.
pub(super) fn reject_unknown_fields(
    location: &str,
    unknown_fields: &UnknownFields,
) -> Result<(), ChannelDocumentError> {
    match unknown_fields.keys().find(|name| !name.starts_with("x-")) {
        None => Ok(()),
        Some(field) => Err(ChannelDocumentError::UnknownField {
            location: location.to_owned(),
            field: field.clone(),
        }),
    }
}

/// Returns whether `name` is short and has no characters that are special to file systems, web
/// servers or URLs.
#[must_use]
pub fn is_path_and_url_safe_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.len() <= 240
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._+-~".contains(c))
}
