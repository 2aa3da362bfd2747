//! What all documents of a channel have in common: JSON that is read strictly.

use std::collections::BTreeMap;

use semver::Version;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{archive::InvalidArchive, rollout::InvalidShare};

/// Fields that a document has and this version of lockkeeper does not know.
pub(super) type Others = BTreeMap<String, Value>;

/// Why a document is not obeyed.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    /// It is no JSON of the expected shape.
    #[error("it cannot be read: {0}")]
    Shape(#[from] serde_json::Error),
    /// It is of another format.
    #[error("it has format {found}, and this version of lockkeeper knows format {known}")]
    Schema {
        /// What it says.
        found: u32,
        /// What is known here.
        known: u32,
    },
    /// It has a field that may mean anything.
    #[error("{place} has \"{field}\", which this version of lockkeeper does not know")]
    Unknown {
        /// The part of the document.
        place: String,
        /// The name.
        field: String,
    },
    /// A value that does not make sense.
    #[error(transparent)]
    Value(#[from] InvalidValue),
}

/// A value in a listing, a release, a graph or an index that does not make sense.
#[derive(Debug, thiserror::Error)]
pub enum InvalidValue {
    #[error("it is the listing of {found:?}, not of {expected:?}")]
    OtherChannel { found: String, expected: String },
    #[error("the rollout of {release}: {source}")]
    Rollout { release: Version, source: InvalidShare },
    #[error("release {0} is there twice")]
    DuplicateRelease(Version),
    #[error("it says that it is {found}, not {expected}")]
    OtherRelease { found: Version, expected: Version },
    #[error("it has two sets for {system}")]
    DuplicateSet { system: String },
    #[error("it has more images than {limit}")]
    TooManyImages { limit: usize },
    #[error("the image {0} is there twice")]
    DuplicateImage(String),
    #[error("the set for {system} has more than {limit} packages")]
    TooManyPackages { system: String, limit: usize },
    #[error("{system} has more archives than {limit}")]
    TooManyArchives { system: String, limit: usize },
    #[error("{package} is there twice for {system}")]
    DuplicatePackage { package: String, system: String },
    #[error("{text:?} is no {field} of a package")]
    PackageField { field: &'static str, text: String },
    #[error(transparent)]
    Archive(#[from] InvalidArchive),
    #[error(transparent)]
    Image(#[from] InvalidImage),
    #[error("it has more than {limit} releases or ways")]
    GraphTooLarge { limit: usize },
    #[error("it leads from {from} to {to}, and has {releases} releases")]
    EdgeOutsideGraph { from: usize, to: usize, releases: usize },
    #[error("it has a release twice")]
    DuplicateNode,
    #[error("the index {0}")]
    Index(#[from] InvalidIndex),
}

/// Why a release cannot contain a system image.
#[derive(Debug, thiserror::Error)]
pub enum InvalidImage {
    /// The digest is malformed.
    #[error("{0:?} is no SHA-256 of an image")]
    Digest(String),
    /// The version is too long or has special characters.
    #[error("{0:?} is no version of an image")]
    Version(String),
    /// The image is empty or too large.
    #[error("an image of {size} bytes is empty, or larger than {limit}")]
    Size {
        /// Its size in bytes.
        size: u64,
        /// The largest size allowed.
        limit: u64,
    },
}

/// Why an index cannot be read or built. The caller puts the subject before the message: `the index`.
#[derive(Debug, thiserror::Error)]
pub enum InvalidIndex {
    #[error("is too short")]
    Truncated,
    #[error("is of another format")]
    Format,
    #[error("has too many pieces, or none")]
    PieceCount,
    #[error("has another length than it says")]
    Length,
    #[error("has a piece that is too long, or empty")]
    PieceLength,
    #[error("has its pieces in another order than the image")]
    Order,
    #[error("has more than {limit} places")]
    TooManyPlaces { limit: usize },
    #[error("has a piece that is not in the image")]
    UnusedPiece,
    #[error("has a piece twice")]
    DuplicatePiece,
}

/// Reads a document without looking at what it says.
pub(super) fn read<T: DeserializeOwned>(text: &[u8]) -> Result<T, DocumentError> {
    Ok(serde_json::from_slice(text)?)
}

/// Refuses another format.
pub(super) fn schema(found: u32, known: u32) -> Result<(), DocumentError> {
    if found == known { Ok(()) } else { Err(DocumentError::Schema { found, known }) }
}

/// Refuses what is not known: it may be a condition. Names that begin with `x-` never are.
pub(super) fn known(place: &str, others: &Others) -> Result<(), DocumentError> {
    match others.keys().find(|name| !name.starts_with("x-")) {
        None => Ok(()),
        Some(field) => {
            Err(DocumentError::Unknown { place: place.to_owned(), field: field.clone() })
        }
    }
}
