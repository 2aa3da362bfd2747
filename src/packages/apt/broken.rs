//! Tracks package sources that fail to refresh: attributes apt's errors to sources, and stores
//! since when each source has been broken.

use std::{collections::BTreeMap, path::PathBuf};

use jiff::Timestamp;
use lockkeeper_core::cycle::verdict::{Verdict, Word};
use lockkeeper_host::{clock, layout::Layout, state_file};
use serde::{Deserialize, Serialize};

use super::{
    AptError,
    entries::Entry,
    targets::{Target, without_credentials},
};

const SCHEMA: u32 = 1;

/// An error message names at most this many sources.
const NAMED: usize = 3;

/// The package sources that failed during one refresh of the lists.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Broken {
    schema: u32,
    /// Keyed by the URL of the Release file's directory, or by the path of an invalid sources file.
    sources: BTreeMap<String, Failure>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Failure {
    since: Timestamp,
    entry: Entry,
    why: String,
}

impl Default for Broken {
    fn default() -> Self {
        Self { schema: SCHEMA, sources: BTreeMap::new() }
    }
}

impl Broken {
    pub fn add(&mut self, source: &str, entry: Entry, why: String) {
        self.sources.insert(source.to_owned(), Failure { since: clock::wall(), entry, why });
    }

    pub fn contains(&self, target: &Target) -> bool {
        self.sources.contains_key(&target.base)
    }

    /// Replaces the stored list of broken sources. A source that was already broken keeps the time
    /// of its first failure.
    pub fn store(&mut self, layout: &Layout) -> Result<(), AptError> {
        // The installation disc never has updates, so its failure is not worth reporting.
        self.sources.retain(|source, _| !source.starts_with("cdrom:"));
        if self.sources.is_empty() {
            return Ok(state_file::remove(&path(layout))?);
        }
        for (source, before) in load(layout).sources {
            if let Some(failure) = self.sources.get_mut(&without_credentials(&source)) {
                failure.since = failure.since.min(before.since);
            }
        }
        Ok(state_file::write(&path(layout), self)?)
    }

    /// Returns one sentence with the broken sources' errors and files, or `None` if no source is
    /// broken.
    pub fn summary(&self) -> Option<String> {
        let named = self.sources.values().take(NAMED);
        let mut parts: Vec<_> =
            named.map(|failure| format!("{} (in {})", failure.why, failure.entry.0)).collect();
        if self.sources.len() > NAMED {
            parts.push(format!("and {} more", self.sources.len() - NAMED));
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }
}

fn path(layout: &Layout) -> PathBuf {
    layout.state().join("silent-sources.json")
}

fn load(layout: &Layout) -> Broken {
    state_file::read(&path(layout), SCHEMA).ok().flatten().unwrap_or_default()
}

/// Returns a verdict for each broken source that the last refresh skipped.
pub(super) fn notes(layout: &Layout) -> Vec<Verdict> {
    let note = |Failure { since, entry: (file, _), why }| {
        let text = format!(
            "a package source in {file} is broken, and updates continue without it: {why}; fix or remove it"
        );
        Verdict::new(Word::SourceSilent, text).since(since)
    };
    load(layout).sources.into_values().map(note).collect()
}

/// Returns the sources that a failed `apt-get update` reports errors for, each with its lines of
/// stderr.
pub(super) fn failures<'a>(
    sources: &'a [Target],
    stderr: &str,
    stdout: &str,
) -> Vec<(&'a Target, String)> {
    // One source's URL may be a prefix of another's, so take the longest match.
    let source_of = |line: &str| {
        let named = sources.iter().filter(|target| target.is_named_in(line));
        named.max_by_key(|target| target.base.len())
    };
    let mut found: BTreeMap<&str, (&Target, String)> = BTreeMap::new();
    for line in without_credentials(stderr).lines() {
        if let Some(target) = source_of(line) {
            let (_, lines) = found.entry(&target.base).or_insert((target, String::new()));
            lines.extend([line, "\n"]);
        }
    }
    found.retain(|_, (_, lines)| lines.lines().any(|line| line.starts_with("E: ")));
    if found.is_empty() {
        // The errors may name another URL, such as a mirror's. apt's progress output names the
        // source itself.
        let progress = without_credentials(stdout);
        for (line, reason) in progress.lines().zip(progress.lines().skip(1)) {
            if let Some(target) = source_of(line).filter(|_| line.starts_with("Err:")) {
                let error = format!("E: {}: {}", target.name, reason.trim());
                found.insert(&target.base, (target, error));
            }
        }
    }
    found.into_values().collect()
}
