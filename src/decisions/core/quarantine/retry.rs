//! How the machine on which an entry's versions have failed finds the good ones among them. It alone
//! installs them again, in batches. A batch that works is lifted for the fleet, and one that fails is split.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::entries::QuarantineEntry;
use crate::{packages::version::NamedVersion, text};

/// Two failures find the bad version in any entry. The third is for the rest, which may have another one.
pub const MAX_RETRY_FAILURES: u8 = 3;

/// Services that have run for this long with the versions that have failed have failed for another reason.
const PROOF_PERIOD: SignedDuration = SignedDuration::from_hours(24);

pub type Versions = BTreeSet<NamedVersion>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Retry {
    pub entry: String,
    /// The services that have failed. A success proves nothing unless they run.
    pub services: BTreeSet<String>,
    /// Those that did not run at the last check.
    pub stopped: BTreeSet<String>,
    /// The packages whose old version cannot be configured either.
    pub unconfigured: BTreeSet<String>,
    /// The failure came after a reboot, so a success needs one too.
    pub needs_reboot: bool,
    pub(crate) progress: Progress,
    batches: Vec<Versions>,
    /// The versions that are not tried again: they have failed by themselves, or were replaced.
    settled: Versions,
    failures: u8,
    /// Since when the services have run with all versions of the entry, outside an attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    working_since: Option<Timestamp>,
}

/// How far the first batch has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Progress {
    #[default]
    Waiting,
    Due,
    /// It is due, but no plan has had any of it.
    NotOffered,
    Installed,
}

impl Retry {
    /// Plans the attempts for a new `entry`. Its `likely` versions are tried only if the others fail without them.
    pub(crate) fn narrowing(entry: &QuarantineEntry, likely: &Versions) -> Self {
        let others = &entry.named_versions() - likely;
        let size = if likely.is_empty() { ceil_sqrt(others.len()) } else { others.len() };
        Self { batches: split(entry, &others, size), ..Self::idle(entry) }
    }

    /// Plans one attempt for an entry whose versions can be installed only together.
    pub(crate) fn as_a_whole(entry: &QuarantineEntry) -> Self {
        Self { batches: vec![entry.named_versions()], ..Self::idle(entry) }
    }

    pub(crate) fn idle(entry: &QuarantineEntry) -> Self {
        Self { entry: entry.id.clone(), ..Self::default() }
    }

    pub(crate) fn expecting(self, services: BTreeSet<String>, needs_reboot: bool) -> Self {
        Self { stopped: services.clone(), services, needs_reboot, ..self }
    }

    /// Returns the versions that this machine may install although they are quarantined.
    pub(crate) fn on_trial(&self) -> Option<&Versions> {
        self.batches.first().filter(|_| self.progress != Progress::Waiting)
    }

    pub(crate) fn has_attempts_left(&self) -> bool {
        !self.batches.is_empty() && self.failures < MAX_RETRY_FAILURES
    }

    /// Forgets the versions that `entry` no longer has, and begins or suspends the next attempt.
    pub(crate) fn review(&mut self, entry: &QuarantineEntry, is_turn: bool) {
        let left = entry.named_versions();
        self.retain(|version| left.contains(version));
        let is_ready =
            self.has_attempts_left() && self.stopped.is_empty() && self.unconfigured.is_empty();
        self.progress = match (self.progress, is_turn && is_ready) {
            (Progress::Installed, _) => Progress::Installed,
            (_, false) => Progress::Waiting,
            (Progress::Waiting, true) => Progress::Due,
            (same, true) => same,
        };
    }

    /// Takes note of the versions that a check has `offered`. A batch without any of them, as one that needs
    /// another suspect, joins the last batch.
    pub(crate) fn note_offer(&mut self, offered: &Versions) {
        let Some(batch) = self.on_trial().filter(|_| self.progress != Progress::Installed) else {
            return;
        };
        let is_offered = !batch.is_disjoint(offered);
        self.progress =
            if is_offered || self.batches.len() > 1 { Progress::Due } else { Progress::NotOffered };
        if !is_offered {
            let batch = self.batches.remove(0);
            self.postpone(batch);
        }
    }

    /// Takes note of the versions that a confirmed update has `installed`.
    pub(crate) fn note_success(&mut self, entry: &QuarantineEntry, installed: &Versions) {
        let is_tried = |batch: &Versions| !batch.is_disjoint(installed);
        if self.progress != Progress::Installed && self.on_trial().is_some_and(is_tried) {
            let batch = self.batches.remove(0);
            self.postpone(&batch - installed);
            self.batches.insert(0, &batch & installed);
            self.progress = Progress::Installed;
        }
        let is_replaced = |old: &NamedVersion| {
            !installed.contains(old) && installed.iter().any(|new| new.name == old.name)
        };
        let replaced: Versions =
            (&entry.named_versions() - &self.settled).into_iter().filter(is_replaced).collect();
        if !replaced.is_empty() || self.settled.iter().any(is_replaced) {
            self.give_up(&replaced);
            self.failures = 0;
            self.queue_the_rest(entry);
        }
    }

    /// Takes note of a failure with these `suspects`, and returns those that were on trial.
    pub(crate) fn note_failure(
        &mut self,
        entry: &QuarantineEntry,
        suspects: &Versions,
    ) -> Versions {
        let tried = self.on_trial().map(|batch| batch & suspects).unwrap_or_default();
        if tried.is_empty() {
            return tried;
        }
        self.progress = Progress::Waiting;
        self.failures += 1;
        // Otherwise, an update that came with the batch may be the cause.
        if tried == *suspects {
            self.batches.clear();
            match tried.len() {
                1 => self.give_up(&tried),
                _ => self.batches = split(entry, &tried, 1),
            }
            self.queue_the_rest(entry);
        }
        tried
    }

    /// Takes note of whether the entry's versions `are_in_use` at a check.
    pub(crate) fn note_use(&mut self, are_in_use: bool, now: Timestamp) {
        let works = are_in_use
            && !self.services.is_empty()
            && self.stopped.is_empty()
            && self.settled.is_empty();
        self.working_since = works.then(|| self.working_since.unwrap_or(now));
    }

    #[must_use]
    pub fn is_proven(&self, now: Timestamp) -> bool {
        self.working_since.is_some_and(|since| now.duration_since(since) >= PROOF_PERIOD)
    }

    /// Tries the `inconclusive` versions again, and all that are not known to be bad.
    pub(crate) fn reopen(&mut self, entry: &QuarantineEntry, inconclusive: &Versions) {
        self.settled = &self.settled - inconclusive;
        self.queue_the_rest(entry);
    }

    pub(crate) fn give_up(&mut self, versions: &Versions) {
        self.settled.extend(versions.iter().cloned());
        self.retain(|version| !versions.contains(version));
    }

    /// Returns whether the next attempt waits for somebody to repair the machine.
    pub(crate) fn needs_repair(&self) -> bool {
        self.has_attempts_left() && !(self.stopped.is_empty() && self.unconfigured.is_empty())
    }

    /// Says what the machine will try again, and what that waits for. The sentence lacks its subject.
    pub(crate) fn describe(&self) -> Option<String> {
        let list =
            |names: &BTreeSet<String>| text::abbreviated_list(names.iter().map(String::as_str), 3);
        if self.working_since.is_some() {
            return Some(format!(
                "lifts the quarantine once {} has run for a day",
                list(&self.services)
            ));
        }
        let batch = self.batches.first().filter(|_| self.has_attempts_left())?;
        let when = match self.progress {
            Progress::NotOffered => return None,
            Progress::Installed => "with its next reboot".to_owned(),
            _ if !self.unconfigured.is_empty() => {
                format!("once {} can be configured", list(&self.unconfigured))
            }
            _ if !self.stopped.is_empty() => format!("once {} runs", list(&self.stopped)),
            Progress::Waiting | Progress::Due => "in its next window".to_owned(),
        };
        Some(format!(
            "tries {} again {when}",
            list(&batch.iter().map(|own| own.name.clone()).collect())
        ))
    }

    fn queue_the_rest(&mut self, entry: &QuarantineEntry) {
        let mut rest = &entry.named_versions() - &self.settled;
        rest.retain(|version| self.batches.iter().all(|batch| !batch.contains(version)));
        self.batches.extend((!rest.is_empty()).then_some(rest));
    }

    fn postpone(&mut self, versions: Versions) {
        match self.batches.last_mut() {
            Some(last) => last.extend(versions),
            None => self.batches.extend((!versions.is_empty()).then_some(versions)),
        }
    }

    fn retain(&mut self, keep: impl Fn(&NamedVersion) -> bool) {
        if self.batches.first().is_some_and(|batch| !batch.iter().any(&keep)) {
            self.progress = Progress::Waiting;
        }
        self.batches.iter_mut().for_each(|batch| batch.retain(&keep));
        self.batches.retain(|batch| !batch.is_empty());
    }
}

/// Splits `versions` into batches of `size`, security fixes first.
fn split(entry: &QuarantineEntry, versions: &Versions, size: usize) -> Vec<Versions> {
    let mut own: Vec<_> =
        entry.versions.iter().filter(|own| versions.contains(&own.named)).collect();
    own.sort_by_key(|own| !own.security);
    own.chunks(size.max(1))
        .map(|batch| batch.iter().map(|own| own.named.clone()).collect())
        .collect()
}

fn ceil_sqrt(count: usize) -> usize {
    count.saturating_sub(1).isqrt() + 1
}
