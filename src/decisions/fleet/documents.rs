//! The parts of a machine's status that are too large for its record: installed packages, pending
//! updates and the update log. Each is a text that is stored under its digest, so machines with
//! equal texts share one copy, and an unchanged text is not written again.

use std::{collections::BTreeMap, fmt, fmt::Write as _, str::FromStr};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// A machine's packages are split by name into this many documents. Machines that differ in a few
/// packages share the others, and a search for one package reads only one.
const INVENTORY_PARTS: usize = 8;
pub const MAX_DOCUMENT_BYTES: usize = 512 * 1024;
/// How many documents one request may name.
pub const DOCUMENTS_PER_REQUEST: usize = 64;

/// The first half of a document's SHA-256 digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DocumentId(u128);

#[derive(Debug, thiserror::Error)]
#[error("a document id has 32 hex digits")]
pub struct BadDocumentId;

pub type Documents = BTreeMap<DocumentId, String>;

impl DocumentId {
    #[must_use]
    pub fn of(text: &str) -> Self {
        Self(Sha256::digest(text).iter().take(16).fold(0, |id, byte| id << 8 | u128::from(*byte)))
    }
}

impl fmt::Display for DocumentId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:032x}", self.0)
    }
}

impl FromStr for DocumentId {
    type Err = BadDocumentId;

    fn from_str(text: &str) -> Result<Self, BadDocumentId> {
        let id = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32);
        id.map(Self).ok_or(BadDocumentId)
    }
}

impl TryFrom<String> for DocumentId {
    type Error = BadDocumentId;

    fn try_from(text: String) -> Result<Self, BadDocumentId> {
        text.parse()
    }
}

impl From<DocumentId> for String {
    fn from(id: DocumentId) -> Self {
        id.to_string()
    }
}

/// The documents that a machine's record refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DocumentRefs {
    /// The parts from [`split_inventory`]; empty if the installed packages are not known.
    pub inventory: Vec<DocumentId>,
    /// A JSON list of [`AvailableUpdate`](super::pending::AvailableUpdate).
    pub pending: Option<DocumentId>,
    /// A [`PublishedLog`](super::update_log::PublishedLog), as JSON.
    pub log: Option<DocumentId>,
    /// The security updates in that log, with all their CVEs, in the format of `pending`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fixes: Option<DocumentId>,
}

impl DocumentRefs {
    pub fn ids(&self) -> impl Iterator<Item = DocumentId> {
        self.inventory.iter().copied().chain(self.pending).chain(self.log).chain(self.fixes)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ids().next().is_none()
    }

    /// Returns the part of the inventory that lists `package` if it is installed.
    #[must_use]
    pub fn inventory_part_of(&self, package: &str) -> Option<DocumentId> {
        self.inventory.get(inventory_part_index(package)).copied()
    }
}

fn without_architecture(package: &str) -> &str {
    package.split_once(':').map_or(package, |(name, _)| name)
}

pub(super) fn inventory_part_index(package: &str) -> usize {
    usize::from(Sha256::digest(without_architecture(package))[0]) % INVENTORY_PARTS
}

/// Splits the installed versions, by `name:arch`, into documents with lines `name:arch version`.
#[must_use]
pub fn split_inventory(installed: &BTreeMap<String, String>) -> Vec<String> {
    let mut parts = vec![String::new(); INVENTORY_PARTS];
    for (package, version) in installed {
        let _ = writeln!(parts[inventory_part_index(package)], "{package} {version}");
    }
    parts
}

/// Returns the lines of an inventory part for `package`, which is a name with or without `:arch`.
pub fn find_in_inventory<'a>(part: &'a str, package: &'a str) -> impl Iterator<Item = &'a str> {
    part.lines().filter(move |line| {
        line.strip_prefix(package).is_some_and(|rest| rest.starts_with([':', ' ']))
    })
}

/// Returns the name, the architecture and the version of each package in an inventory part. The architecture may
/// be empty.
pub fn parse_inventory(part: &str) -> impl Iterator<Item = (&str, &str, &str)> {
    part.lines().filter_map(|line| line.split_once(' ')).map(|(package, version)| {
        let (name, arch) = package.split_once(':').unwrap_or((package, ""));
        (name, arch, version)
    })
}
