//! Answers which machines have a package, and which are [not fixed](super::fixes) for a CVE. The answers
//! are in the machines' [documents](super::documents), which the caller reads one by one.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::text;
use serde::Serialize;

use super::{
    documents::{DocumentId, find_in_inventory},
    fixes::{FixDocuments, FixStatus, KnownFixes},
    overview::{Fleet, FleetMachine},
    pending::find_cve_ids,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FleetSearch {
    /// The installed versions of the package with this name.
    Package(String),
    /// The machines that are not fixed for this CVE.
    Cve(String),
    /// Like `Package`, and also the machines whose name or kernel contains this word.
    Word(String),
}

#[derive(Debug, thiserror::Error)]
#[error("write a CVE id such as CVE-2026-12345")]
pub struct BadCveId;

/// A search that is reading its documents.
#[derive(Debug)]
pub enum RunningSearch<'a> {
    /// With the matches in each inventory part.
    Package {
        name: &'a str,
        read: BTreeMap<DocumentId, String>,
        is_any_word: bool,
    },
    Cve(FixDocuments),
}

/// The outcome of a search, by node id.
#[derive(Debug, Default, Serialize)]
pub struct SearchResult<'a> {
    pub found: BTreeMap<&'a str, String>,
    /// The host names of the machines that may match, although they are not in `found`.
    pub unknown: BTreeMap<&'a str, &'a str>,
    /// No machine has seen a changelog that names the CVE.
    #[serde(skip)]
    pub is_cve_unknown: bool,
    /// The host names of the `unknown` machines that lack fixes in ESM.
    #[serde(skip)]
    pub lacking_esm: Vec<&'a str>,
}

impl FleetSearch {
    pub fn for_cve(id: &str) -> Result<Self, BadCveId> {
        let id = id.trim().to_ascii_uppercase();
        find_cve_ids(&id).contains(&id).then_some(Self::Cve(id)).ok_or(BadCveId)
    }

    /// Returns the search for what a person has typed: a CVE, or any other word.
    #[must_use]
    pub fn for_typed(text: &str) -> Self {
        Self::for_cve(text).unwrap_or_else(|_| Self::Word(text.trim().to_lowercase()))
    }

    #[must_use]
    pub fn start(&self) -> RunningSearch<'_> {
        match self {
            Self::Package(name) | Self::Word(name) => RunningSearch::Package {
                name,
                read: BTreeMap::new(),
                is_any_word: matches!(self, Self::Word(_)),
            },
            Self::Cve(id) => RunningSearch::Cve(FixDocuments::for_cve(id)),
        }
    }

    /// Says which machines the search could not judge, and why.
    #[must_use]
    pub fn describe_unknown(&self, result: &SearchResult<'_>) -> Option<String> {
        let why = match self {
            Self::Package(_) | Self::Word(_) => "no list of installed packages was published",
            Self::Cve(_) if result.is_cve_unknown => {
                "no machine has seen a changelog that names this CVE"
            }
            Self::Cve(_) => {
                "checks are failing, the changelog of a security update has not been read, it is not known what \
                 still runs, or no machine of the same release and kernel has seen the fix"
            }
        };
        let names = text::abbreviated_list(result.unknown.values().copied(), 10);
        // The Pro client names no CVEs without the network.
        let esm = match self {
            Self::Cve(id) if !result.lacking_esm.is_empty() => format!(
                " Ubuntu Pro has fixes that {} cannot get: run `pro fix --dry-run {id}` there to see whether this is one.",
                text::abbreviated_list(result.lacking_esm.iter().copied(), 10)
            ),
            _ => String::new(),
        };
        (!names.is_empty()).then(|| format!("Unknown for {names}: {why}.{esm}"))
    }
}

impl RunningSearch<'_> {
    /// Returns the documents to read next. Call it [`FixDocuments::ROUNDS`] times.
    #[must_use]
    pub fn missing(
        &self,
        fleet: &Fleet,
        machines: &[(&String, &FleetMachine)],
    ) -> BTreeSet<DocumentId> {
        match self {
            Self::Package { name, read, .. } => {
                let parts = machines
                    .iter()
                    .filter_map(|(_, machine)| machine.report()?.documents.inventory_part_of(name));
                parts.filter(|id| !read.contains_key(id)).collect()
            }
            Self::Cve(documents) => documents.missing(fleet),
        }
    }

    pub fn add(&mut self, id: DocumentId, document: &str) {
        match self {
            Self::Package { name, read, .. } => {
                read.insert(id, text::abbreviated_list(find_in_inventory(document, name), 5));
            }
            Self::Cve(documents) => documents.add(id, document),
        }
    }

    /// Keeps those of the `machines` of `fleet` that match.
    pub fn retain_matches<'a>(
        &self,
        fleet: &Fleet,
        machines: &mut Vec<(&'a String, &'a FleetMachine)>,
    ) -> SearchResult<'a> {
        let known = match self {
            Self::Package { .. } => KnownFixes::new(),
            Self::Cve(documents) => documents.known_fixes(fleet, |_| true),
        };
        // `None` if unknown, and empty if the machine does not match.
        let find = |machine: &FleetMachine| match self {
            Self::Package { name, read, is_any_word } => {
                let kernel = machine.report().map_or("", |report| &report.versions.kernel);
                if *is_any_word && machine.record.name.to_lowercase().contains(name) {
                    return Some("its name".to_owned());
                }
                if *is_any_word && kernel.contains(name) {
                    return Some(format!("kernel {kernel}"));
                }
                read.get(&machine.report()?.documents.inventory_part_of(name)?).cloned()
            }
            Self::Cve(documents) => match documents.status(machine, &known) {
                FixStatus::Fixed => Some(String::new()),
                FixStatus::NotFixed(what) => Some(what),
                FixStatus::Unknown => None,
            },
        };
        let mut result =
            SearchResult { is_cve_unknown: known.is_empty(), ..SearchResult::default() };
        for (id, machine) in machines.iter().copied() {
            match find(machine) {
                Some(found) if found.is_empty() => {}
                Some(found) => drop(result.found.insert(id, found)),
                None => {
                    result.unknown.insert(id, &machine.record.name);
                    if machine.report().is_some_and(|report| !report.esm_fixes.is_empty()) {
                        result.lacking_esm.push(&machine.record.name);
                    }
                }
            }
        }
        machines.retain(|(id, _)| result.found.contains_key(id.as_str()));
        result
    }
}
