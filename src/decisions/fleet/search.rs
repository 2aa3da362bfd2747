//! Answers which machines have a package, and which still wait for the fix of a CVE. The answers
//! are in the machines' [documents](super::documents), which the caller reads one by one.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::text;
use serde::Serialize;

use super::{
    documents::{DocumentId, find_in_inventory},
    overview::FleetMachine,
    pending::{AvailableUpdate, find_cve_ids},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FleetSearch {
    /// The installed versions of the package with this name.
    Package(String),
    /// The pending updates whose changelogs name this CVE.
    Cve(String),
}

#[derive(Debug, thiserror::Error)]
#[error("write a CVE id such as CVE-2026-12345")]
pub struct BadCveId;

/// The result of a search in one document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchAnswer {
    /// The packages and versions that match.
    Found(String),
    NotFound,
    Unknown,
}

/// The outcome of a search, by node id.
#[derive(Debug, Default, Serialize)]
pub struct SearchResult<'a> {
    pub found: BTreeMap<&'a str, String>,
    /// The host names of the machines that may match, although they are not in `found`.
    pub unknown: BTreeMap<&'a str, &'a str>,
}

impl FleetSearch {
    pub fn for_cve(id: &str) -> Result<Self, BadCveId> {
        let id = id.trim().to_ascii_uppercase();
        find_cve_ids(&id).contains(&id).then_some(Self::Cve(id)).ok_or(BadCveId)
    }

    fn document_of(&self, machine: &FleetMachine) -> Option<DocumentId> {
        let documents = &machine.report()?.documents;
        match self {
            Self::Package(name) => documents.inventory_part_of(name),
            Self::Cve(_) => documents.pending,
        }
    }

    /// Returns the documents that have to be read to search `machines`.
    #[must_use]
    pub fn documents_of(&self, machines: &[(&String, &FleetMachine)]) -> BTreeSet<DocumentId> {
        machines.iter().filter_map(|(_, machine)| self.document_of(machine)).collect()
    }

    #[must_use]
    pub fn search_document(&self, document: &str) -> SearchAnswer {
        let (found, is_complete): (Vec<String>, bool) = match self {
            Self::Package(name) => {
                (find_in_inventory(document, name).map(str::to_owned).collect(), true)
            }
            Self::Cve(id) => {
                let Ok(updates) = serde_json::from_str::<Vec<AvailableUpdate>>(document) else {
                    return SearchAnswer::Unknown;
                };
                let fixes = updates.iter().filter(|update| update.cves.contains(id));
                (
                    fixes.map(|update| format!("{} {}", update.name, update.to)).collect(),
                    updates.iter().all(|update| update.changelog_read || !update.security),
                )
            }
        };
        match (found.is_empty(), is_complete) {
            (false, _) => {
                SearchAnswer::Found(text::abbreviated_list(found.iter().map(String::as_str), 5))
            }
            (true, true) => SearchAnswer::NotFound,
            (true, false) => SearchAnswer::Unknown,
        }
    }

    /// Keeps the `machines` that match, given the `answers` of their documents.
    pub fn retain_matches<'a>(
        &self,
        machines: &mut Vec<(&'a String, &'a FleetMachine)>,
        answers: &BTreeMap<DocumentId, SearchAnswer>,
    ) -> SearchResult<'a> {
        let mut result = SearchResult::default();
        for (id, machine) in machines.iter().copied() {
            // A machine that cannot check does not learn of a fix.
            let may_miss_fix = matches!(self, Self::Cve(_)) && !machine.are_checks_working();
            match self.document_of(machine).and_then(|document| answers.get(&document)) {
                Some(SearchAnswer::Found(found)) => drop(result.found.insert(id, found.clone())),
                Some(SearchAnswer::NotFound) if !may_miss_fix => {}
                _ => drop(result.unknown.insert(id, &machine.record.name)),
            }
        }
        machines.retain(|(id, _)| result.found.contains_key(id.as_str()));
        result
    }

    /// Says which machines the search could not judge, and why.
    #[must_use]
    pub fn describe_unknown(&self, result: &SearchResult<'_>) -> Option<String> {
        let why = match self {
            Self::Package(_) => "no list of installed packages was published",
            Self::Cve(_) => {
                "checks are failing, or a security update is not staged, so its changelog has not been read"
            }
        };
        let names = text::abbreviated_list(result.unknown.values().copied(), 10);
        (!names.is_empty()).then(|| format!("Unknown for {names}: {why}."))
    }
}
