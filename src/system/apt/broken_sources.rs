//! Tracks package sources that fail to refresh: attributes apt's errors to sources, and stores
//! since when each source has been broken.

use std::{collections::BTreeMap, path::PathBuf};

use jiff::Timestamp;
use lockkeeper_core::cycle::verdict::{Verdict, VerdictCode};
use lockkeeper_host::{clock, layout::SystemPathLayout, state_file};
use serde::{Deserialize, Serialize};

use super::{
    AptError,
    index_targets::{IndexTarget, without_url_credentials},
    source_entries::SourceEntry,
    sources::join_first_errors,
};

const BROKEN_SOURCES_SCHEMA_VERSION: u32 = 1;

/// The package sources that failed during one refresh of the lists.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct BrokenSources {
    schema: u32,
    /// Keyed by the URL of the Release file's directory, or by the path of an invalid sources file.
    sources: BTreeMap<String, SourceFailure>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct SourceFailure {
    since: Timestamp,
    entry: SourceEntry,
    why: String,
}

impl Default for BrokenSources {
    fn default() -> Self {
        Self { schema: BROKEN_SOURCES_SCHEMA_VERSION, sources: BTreeMap::new() }
    }
}

impl BrokenSources {
    pub fn add(&mut self, source: &str, entry: SourceEntry, why: String) {
        self.sources.insert(
            source.to_owned(),
            SourceFailure { since: clock::wall_clock_now(), entry, why },
        );
    }

    pub fn contains(&self, target: &IndexTarget) -> bool {
        self.sources.contains_key(&target.base_uri)
    }

    /// Replaces the stored list of broken sources. A source that was already broken keeps the time
    /// of its first failure.
    pub fn store(&mut self, layout: &SystemPathLayout) -> Result<(), AptError> {
        // The installation disc never has updates, so its failure is not worth reporting.
        self.sources.retain(|source, _| !source.starts_with("cdrom:"));
        if self.sources.is_empty() {
            return Ok(state_file::remove_state_file(&broken_sources_path(layout))?);
        }
        for (source, before) in load_broken_sources(layout).sources {
            if let Some(failure) = self.sources.get_mut(&without_url_credentials(&source)) {
                failure.since = failure.since.min(before.since);
            }
        }
        Ok(state_file::write_state_file(&broken_sources_path(layout), self)?)
    }

    /// Returns one sentence with the broken sources' errors and files, or `None` if no source is
    /// broken.
    pub fn error_summary(&self) -> Option<String> {
        let describe =
            |failure: &SourceFailure| format!("{} (in {})", failure.why, failure.entry.0);
        join_first_errors(self.sources.values().map(describe).collect())
    }
}

fn broken_sources_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("silent-sources.json")
}

fn load_broken_sources(layout: &SystemPathLayout) -> BrokenSources {
    state_file::read_state_file(&broken_sources_path(layout), BROKEN_SOURCES_SCHEMA_VERSION)
        .ok()
        .flatten()
        .unwrap_or_default()
}

pub(super) fn broken_source_urls(layout: &SystemPathLayout) -> impl Iterator<Item = String> {
    load_broken_sources(layout).sources.into_keys()
}

/// Returns a verdict for each broken source that the last refresh skipped.
pub(super) fn broken_source_verdicts(layout: &SystemPathLayout) -> Vec<Verdict> {
    let note = |SourceFailure { since, entry: (file, _), why }| {
        let remedy = if why.contains("' changed its '") {
            "`apt-get update --allow-releaseinfo-change` accepts that"
        } else {
            "fix or remove it"
        };
        let text = format!(
            "a package source in {file} is broken, and updates continue without it: {why}; {remedy}"
        );
        Verdict::new(VerdictCode::SourceSilent, text).with_start_time(since)
    };
    load_broken_sources(layout).sources.into_values().map(note).collect()
}

/// Returns the sources that a failed `apt-get update` reports errors for, each with its lines of
/// stderr.
pub(super) fn find_failed_sources<'a>(
    sources: &'a [IndexTarget],
    stderr: &str,
    stdout: &str,
) -> Vec<(&'a IndexTarget, String)> {
    // One source's URL may be a prefix of another's, so take the longest match.
    let source_of = |line: &str| {
        let named = sources.iter().filter(|target| target.is_named_in(line));
        named.max_by_key(|target| target.base_uri.len())
    };
    let mut found: BTreeMap<&str, (&IndexTarget, String)> = BTreeMap::new();
    for line in without_url_credentials(stderr).lines() {
        if let Some(target) = source_of(line) {
            let (_, lines) = found.entry(&target.base_uri).or_insert((target, String::new()));
            lines.extend([line, "\n"]);
        }
    }
    found.retain(|_, (_, lines)| lines.lines().any(|line| line.starts_with("E: ")));
    if found.is_empty() {
        // The errors may name another URL, such as a mirror's. apt's progress output names the
        // source itself.
        let progress = without_url_credentials(stdout);
        for (line, reason) in progress.lines().zip(progress.lines().skip(1)) {
            if let Some(target) = source_of(line).filter(|_| line.starts_with("Err:")) {
                let error = format!("E: {}: {}", target.name, reason.trim());
                found.insert(&target.base_uri, (target, error));
            }
        }
    }
    found.into_values().collect()
}
