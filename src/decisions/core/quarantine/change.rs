//! Adding entries to the quarantine, within its limits, and lifting them. Both are idempotent, so a
//! write with an unknown outcome can be repeated.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::entries::{
    LiftedEntry, MAX_DETAILS, MAX_QUARANTINE_BYTES, MIN_DIGEST_PREFIX, Quarantine, QuarantineEntry,
    QuarantinedVersion, list_versions,
};
use crate::{
    cycle::failure_reason::MAX_FAILURE_REASON_BYTES, image_name::strip_digest_prefix,
    packages::version::NamedVersion, text,
};

pub(super) const MAX_ENTRIES: usize = 50;
pub(super) const MAX_VERSIONS_IN_ENTRY: usize = 1000;
const MAX_NAME_BYTES: usize = 255;
/// Every failure's reason must fit.
const MAX_REASON_BYTES: usize = MAX_FAILURE_REASON_BYTES;
/// The room that the entries leave for the list of lifted ones.
const LIFTED_LIST_BYTES: usize = 100_000;
/// The fewest digits with which an entry or a plan can be named.
const MIN_ID_PREFIX: usize = 6;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum QuarantineChange {
    Add(QuarantineEntry),
    Lift(Lift),
}

/// Lifts the versions that [`Quarantine::selected_by`] returns for `name`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lift {
    pub name: String,
    pub by: String,
    /// May be empty.
    pub reason: String,
    pub at: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuarantineRefusal {
    #[error(
        "the quarantine is full ({MAX_ENTRIES} entries or {} kB): `rebootctl quarantine lift` makes room",
        (MAX_QUARANTINE_BYTES - LIFTED_LIST_BYTES) / 1000
    )]
    Full,
    #[error("an entry of the quarantine has 1 to {MAX_VERSIONS_IN_ENTRY} versions")]
    VersionCount,
    #[error(
        "a reason has at most {MAX_REASON_BYTES} bytes, and its author's name {MAX_NAME_BYTES}"
    )]
    LongText,
    #[error("{0:?} is not a valid name or version")]
    InvalidName(String),
}

impl Lift {
    #[must_use]
    pub fn new(name: &str, (by, reason): (&str, &str), at: Timestamp) -> Self {
        Self { name: name.to_owned(), by: by.to_owned(), reason: reason.to_owned(), at }
    }
}

impl Quarantine {
    /// Returns the quarantine with `change` applied.
    pub fn with_change(&self, change: &QuarantineChange) -> Result<Self, QuarantineRefusal> {
        match change {
            QuarantineChange::Add(entry) => self.with_entry(entry),
            QuarantineChange::Lift(lift) => {
                check_texts(&lift.by, &lift.reason).map(|()| self.with_lift(lift))
            }
        }
    }

    fn with_entry(&self, entry: &QuarantineEntry) -> Result<Self, QuarantineRefusal> {
        entry.validate()?;
        let mut next = self.clone();
        if self.was_lifted(&entry.id) {
            return Ok(next);
        }
        let mut new = entry.clone();
        if entry.node.is_none() {
            // A machine may lift its own entries, so an administrator's takes their versions over.
            for old in next.entries.iter_mut().filter(|old| old.node.is_some()) {
                let is_taken = |old: &mut QuarantinedVersion| {
                    entry.versions.iter().any(|new| new.covers(&old.named))
                };
                for taken in old.versions.extract_if(.., is_taken) {
                    new.versions
                        .iter_mut()
                        .filter(|new| new.named == taken.named)
                        .for_each(|new| new.clone_from(&taken));
                }
            }
            next.entries.retain(|old| !old.versions.is_empty());
        }
        if next.contains(entry) {
            return Ok(next);
        }
        new.versions.retain(|version| next.entry_covering(&version.named).is_none());
        next.entries.push(new);
        let bytes = serde_json::to_vec(&next.entries).map_or(usize::MAX, |json| json.len());
        if next.entries.len() > MAX_ENTRIES || bytes > MAX_QUARANTINE_BYTES - LIFTED_LIST_BYTES {
            return Err(QuarantineRefusal::Full);
        }
        Ok(next)
    }

    /// Returns whether `entry` is in the quarantine, by itself or as versions of other entries.
    #[must_use]
    pub fn contains(&self, entry: &QuarantineEntry) -> bool {
        self.entries.iter().any(|old| old.id == entry.id)
            || entry.versions.iter().all(|version| self.entry_covering(&version.named).is_some())
    }

    fn entry_covering(&self, wanted: &NamedVersion) -> Option<&QuarantineEntry> {
        self.entries
            .iter()
            .find(|entry| entry.versions.iter().any(|version| version.covers(wanted)))
    }

    pub(crate) fn with_lift(&self, Lift { name, by, reason, at }: &Lift) -> Self {
        let mut next = self.clone();
        for QuarantineEntry { id, versions, by: author, since, .. } in self.selected_by(name) {
            for entry in next.entries.iter_mut().filter(|entry| entry.id == id) {
                entry.versions.retain(|version| !versions.contains(version));
            }
            let (versions, by, reason) = (list_versions(&versions), by.clone(), reason.clone());
            next.lifted.push(LiftedEntry {
                id,
                versions,
                by,
                reason,
                at: *at,
                added: Some((author, since)),
            });
        }
        next.entries.retain(|entry| !entry.versions.is_empty());
        let is_too_long = |lifted: &[LiftedEntry]| {
            lifted.len() > MAX_ENTRIES
                || serde_json::to_vec(lifted).is_ok_and(|json| json.len() > LIFTED_LIST_BYTES)
        };
        while is_too_long(&next.lifted) {
            next.lifted.remove(0);
        }
        next
    }

    /// Returns the entries that `name` selects, each with only the selected versions. It is the id
    /// of an entry or of its plan, or else a list of names, versions, `NAME=VERSION` and digests of images.
    #[must_use]
    pub fn selected_by(&self, name: &str) -> Vec<QuarantineEntry> {
        let is_named = |entry: &&QuarantineEntry| {
            let mut ids = entry.plan.iter().map(ToString::to_string).chain([entry.id.clone()]);
            name.len() >= MIN_ID_PREFIX && ids.any(|id| id.starts_with(name))
        };
        // Version 0.3 has stored one version in several entries.
        let named = self.entries.iter().filter(is_named).flat_map(|entry| &entry.versions);
        let named: Vec<&NamedVersion> = named.map(|version| &version.named).collect();
        let select = |entry: &QuarantineEntry| {
            let mut entry = entry.clone();
            entry.versions.retain(|version| {
                named.contains(&&version.named)
                    || name.split(' ').any(|word| version.is_selected_by(word))
            });
            (!entry.versions.is_empty()).then_some(entry)
        };
        self.entries.iter().filter_map(select).collect()
    }

    #[must_use]
    pub fn was_lifted(&self, id: &str) -> bool {
        self.lifted.iter().any(|lifted| lifted.id == id)
    }
}

impl QuarantinedVersion {
    fn is_selected_by(&self, name: &str) -> bool {
        let exact = name.split_once('=');
        let digits = strip_digest_prefix(exact.map_or(name, |(_, version)| version));
        let mut digests =
            self.id_of.iter().chain(self.named.is_digest().then_some(&self.named.version));
        (digits.len() >= MIN_DIGEST_PREFIX && digests.any(|digest| digest.starts_with(digits)))
            || self.has_name(name)
            || self.named.version == name
            || exact.is_some_and(|(name, version)| self.covers(&NamedVersion::new(name, version)))
    }
}

impl QuarantineEntry {
    fn validate(&self) -> Result<(), QuarantineRefusal> {
        check_texts(&self.by, &self.reason)?;
        if !(1..=MAX_VERSIONS_IN_ENTRY).contains(&self.versions.len()) {
            return Err(QuarantineRefusal::VersionCount);
        }
        for QuarantinedVersion { named, packages, cves, id_of, .. } in &self.versions {
            if packages.len().max(cves.len()) > MAX_DETAILS {
                return Err(QuarantineRefusal::Full);
            }
            let mut words =
                [&named.name, &named.version].into_iter().chain(packages).chain(cves).chain(id_of);
            words.try_for_each(|word| check_word(word))?;
        }
        self.node.iter().chain([&self.id]).try_for_each(|word| check_word(word))
    }
}

/// Names appear in commands that administrators paste, where none may look like an option.
fn check_word(word: &str) -> Result<(), QuarantineRefusal> {
    let is_valid = word.len() <= MAX_NAME_BYTES
        && word.starts_with(|first: char| first.is_ascii_alphanumeric())
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-._:~^/".contains(&byte));
    let invalid = || QuarantineRefusal::InvalidName(text::truncate_with_ellipsis(word, 80));
    is_valid.then_some(()).ok_or_else(invalid)
}

fn check_texts(by: &str, reason: &str) -> Result<(), QuarantineRefusal> {
    let is_short = by.len() <= MAX_NAME_BYTES && reason.len() <= MAX_REASON_BYTES;
    is_short.then_some(()).ok_or(QuarantineRefusal::LongText)
}
