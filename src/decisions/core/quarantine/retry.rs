//! How the machine on which an entry's versions have failed finds the good ones among them. It alone
//! installs them again, in batches. By its [judgement](super::judgement), a batch is lifted for the fleet, split, or
//! tried again.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::{
    Lift,
    entries::QuarantineEntry,
    judgement::{Judgement, OldVersions, Outcome, judge},
    proof::{AttemptStart, Proof, RetryFacts},
    status::{RetryOutlook, RetryStep},
};
use crate::{
    disturbance::Disturbance,
    packages::{plan::PlanId, version::NamedVersion},
    text,
    time::BootId,
};

/// Two failures find the bad version in any entry. The third is for the rest, which may have another one.
pub const MAX_RETRY_FAILURES: u8 = 3;

/// Services that have run for this long with the versions that have failed have failed for another reason.
const PROOF_PERIOD: SignedDuration = SignedDuration::from_hours(24);

pub type Versions = BTreeSet<NamedVersion>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Retry {
    pub entry: String,
    #[serde(flatten)]
    pub proof: Proof,
    /// The packages whose old version cannot be configured either.
    pub unconfigured: BTreeSet<String>,
    /// The faults of the machine that the last failure has shown, and that are still there.
    faults: Vec<Disturbance>,
    pub(crate) progress: Progress,
    batches: Vec<Versions>,
    /// The first batch has all suspects, because none has been found guilty yet.
    is_whole: bool,
    /// The failed workloads fail with the old versions too, so the attempt does not wait for it.
    is_cleared: bool,
    /// The versions that are not tried again: they have failed by themselves, or were replaced.
    settled: Versions,
    /// The outcome of the latest failure. Earlier releases have stored none.
    outcome: Option<Outcome>,
    earlier: BTreeSet<Outcome>,
    failures: u8,
    /// How many attempts in a row were killed.
    kills: u8,
    /// Since when the proof has been complete.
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

/// The facts of a failure before its rollback.
#[derive(Default)]
pub(crate) struct FailedAttempt {
    pub suspects: Versions,
    /// Those that are not tried again unless the others fail without them.
    pub likely: Versions,
    /// Those of a kernel that has failed its trial. If it is guilty, it is never started again.
    pub kernel: Versions,
    /// The suspects can be installed only together.
    pub is_indivisible: bool,
    pub disturbances: Vec<Disturbance>,
    /// The restarts or the reboot that repeat this failure.
    pub proof: Proof,
}

impl Retry {
    /// Returns the retry for a new `entry`, whose failure has yet to be [noted](Self::note_failure).
    pub(crate) fn first(entry: &QuarantineEntry) -> Self {
        let batches = vec![entry.named_versions()];
        Self {
            batches,
            is_whole: true,
            progress: Progress::Due,
            ..Self::idle(entry, Proof::default())
        }
    }

    pub(crate) fn idle(entry: &QuarantineEntry, proof: Proof) -> Self {
        Self { entry: entry.id.clone(), proof, ..Self::default() }
    }

    /// Returns the versions that this machine may install although they are quarantined.
    #[must_use]
    pub fn batch(&self) -> Option<&Versions> {
        self.batches.first().filter(|_| self.progress != Progress::Waiting)
    }

    fn has_attempts_left(&self) -> bool {
        !self.batches.is_empty()
            && self.failures < MAX_RETRY_FAILURES
            && self.kills <= MAX_RETRY_FAILURES
    }

    /// Forgets the versions that `entry` no longer has, and begins or suspends the next attempt.
    pub(crate) fn review(&mut self, entry: &QuarantineEntry, is_turn: bool) {
        let left = entry.named_versions();
        self.retain(|version| left.contains(version));
        let is_ready = self.has_attempts_left() && self.obstacle().is_none();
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
        let Some(batch) = self.batch().filter(|_| self.progress != Progress::Installed) else {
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

    pub(crate) fn note_start(&mut self, start: AttemptStart) {
        self.proof.start = Some(start);
    }

    /// Takes note of the versions that a confirmed update has `installed`.
    pub(crate) fn note_success(&mut self, entry: &QuarantineEntry, installed: &Versions) {
        let is_tried = |batch: &Versions| !batch.is_disjoint(installed);
        if self.progress != Progress::Installed && self.batch().is_some_and(is_tried) {
            let batch = self.batches.remove(0);
            self.postpone(&batch - installed);
            self.batches.insert(0, &batch & installed);
            // A later disturbance is the first one for the next batch.
            (self.outcome, self.earlier, self.kills) = (Some(Outcome::Failed), [].into(), 0);
            self.progress = Progress::Installed;
        }
        let is_replaced = |old: &NamedVersion| {
            !installed.contains(old) && installed.iter().any(|new| new.name == old.name)
        };
        let replaced: Versions =
            (&entry.named_versions() - &self.settled).into_iter().filter(is_replaced).collect();
        if !replaced.is_empty() || self.settled.iter().any(is_replaced) {
            (self.failures, self.kills) = (0, 0);
            self.go_on_without(entry, &replaced);
        }
    }

    /// Takes note of a failure, and returns its suspects that were in the batch. `retries_sole_suspect`: one that is
    /// no likely cause gets a second attempt, because something else may have failed for a while.
    pub(crate) fn note_failure(
        &mut self,
        entry: &QuarantineEntry,
        failed: &FailedAttempt,
        retries_sole_suspect: bool,
    ) -> Versions {
        let batch = self.batch().cloned().unwrap_or_default();
        let tried = &batch & &failed.suspects;
        if tried.is_empty() {
            return tried;
        }
        let outcome = Outcome::of_failure(&failed.disturbances);
        // An earlier release has stored no outcome, and has retried only what had failed by itself.
        let previous = self.outcome.or((!self.is_whole).then_some(Outcome::Failed));
        self.earlier.extend(previous);
        self.outcome = Some(outcome);
        self.proof.add(&failed.proof);
        self.kills = if outcome == Outcome::Killed { self.kills.saturating_add(1) } else { 0 };
        self.faults.clone_from(&failed.disturbances);
        self.faults.retain(|fault| fault.is_lasting() && outcome != Outcome::Blocked);
        (self.progress, self.is_cleared) = (Progress::Waiting, false);
        (self.proof.stopped, self.working_since) = (self.proof.names(), None);
        // A rollback may never come, so the next attempts are planned now. `note_old_versions` revises them.
        if self.judge(OldVersions::NotTried) == Judgement::Untried {
            return tried;
        }
        if std::mem::take(&mut self.is_whole) {
            let others = &tried - &failed.likely;
            let size =
                if failed.likely.is_empty() { batch_size(others.len()) } else { others.len() };
            self.batches = if tried.len() > 1 && !failed.is_indivisible {
                split(entry, &others, size)
            } else {
                let is_retried =
                    retries_sole_suspect && failed.likely.is_empty() && self.earlier.is_empty();
                Vec::from_iter(is_retried.then_some(others))
            };
            self.postpone(&batch - &tried);
        } else {
            self.failures += 1;
            // Otherwise, an update that came with the batch may be the cause.
            if tried == failed.suspects {
                self.batches = split(entry, &tried, 1);
                let is_found = tried.len() == 1 || failed.is_indivisible;
                self.go_on_without(entry, &if is_found { tried.clone() } else { Versions::new() });
            }
        }
        self.give_up(&failed.kernel);
        tried
    }

    fn judge(&self, old: OldVersions) -> Judgement {
        judge(self.outcome.unwrap_or(Outcome::Failed), old, &self.earlier)
    }

    /// Takes note of how the `old` versions have done after the failure of the `retried` ones, and judges those.
    pub(crate) fn note_old_versions(
        &mut self,
        entry: &QuarantineEntry,
        retried: &Versions,
        old: OldVersions,
    ) -> Judgement {
        let judgement = self.judge(old);
        match (judgement, old) {
            (_, OldVersions::NotTried | OldVersions::Work) | (Judgement::Innocent, _) => {}
            (Judgement::Guilty, _) => self.give_up(retried),
            (Judgement::Untried, OldVersions::FailAlike) if self.failures == 0 => {
                (self.batches, self.settled, self.is_whole) =
                    (vec![entry.named_versions()], [].into(), true);
            }
            (Judgement::Untried, _) => {
                self.failures -= u8::from(old == OldVersions::FailAlike);
                self.settled = &self.settled - retried;
                self.go_on_without(entry, &Versions::new());
            }
        }
        self.is_cleared = (judgement, old) == (Judgement::Untried, OldVersions::FailAlike);
        judgement
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.outcome == Some(Outcome::Blocked) && self.has_attempts_left()
    }

    /// Returns whether two attempts or more have failed, and none has got as far as running the versions.
    pub(crate) fn has_never_run(&self) -> bool {
        self.is_blocked() && self.earlier == [Outcome::Blocked].into()
    }

    /// Takes note that a person has rolled `plan` back. If it was an attempt without a proof yet, it has failed.
    pub(crate) fn note_rollback(&mut self, entry: &QuarantineEntry, plan: &PlanId) {
        let is_undone = self.progress == Progress::Installed && self.proof.is_tried_by(plan);
        if let Some(suspects) = self.batch().filter(|_| is_undone).cloned() {
            self.note_failure(
                entry,
                &FailedAttempt { suspects, ..FailedAttempt::default() },
                false,
            );
        }
    }

    /// A person's word is enough for what has failed with the old versions too.
    pub(crate) fn note_accepted(&mut self, names: &BTreeSet<String>) {
        if self.is_cleared {
            self.proof.forget(names);
        }
    }

    /// Takes note of the `facts` at a check. `quiet_at` is the time, unless the machine has a failure or a cycle now.
    pub(crate) fn note_facts(
        &mut self,
        entry: &QuarantineEntry,
        facts: &RetryFacts,
        (boot, is_reboot_pending): (&BootId, bool),
        quiet_at: Option<Timestamp>,
    ) {
        self.faults.retain(|old| {
            facts.faults.iter().any(|now| (now.kind, &now.subject) == (old.kind, &old.subject))
        });
        if let Some(batch) = self.batch().filter(|_| self.progress == Progress::Installed) {
            // A person has replaced them.
            let packages = entry.versions.iter().filter(|version| !version.packages.is_empty());
            let gone = &(batch & &packages.map(|version| version.named.clone()).collect())
                - &facts.installed;
            if !gone.is_empty() {
                self.go_on_without(entry, &gone);
            }
        }
        let was_never_undone = !self.proof.services.is_empty()
            && self.settled.is_empty()
            && entry.named_versions().is_subset(&facts.installed);
        let is_complete = self.proof.note_facts(facts, boot, is_reboot_pending);
        let has_passed = is_complete && (self.progress == Progress::Installed || was_never_undone);
        let outcome = if has_passed { Outcome::Passed } else { Outcome::Unproven };
        let is_innocent =
            judge(outcome, OldVersions::NotTried, &self.earlier) == Judgement::Innocent;
        self.working_since =
            quiet_at.filter(|_| is_innocent).map(|now| self.working_since.unwrap_or(now));
    }

    pub(crate) fn note_late_failure(&mut self) {
        self.working_since = None;
    }

    /// Returns whether the proof has to hold for a day.
    fn is_watched(&self) -> bool {
        self.proof.is_late || self.progress != Progress::Installed
    }

    /// Returns the lift by the machine `by` of the versions that are proven innocent, if there are any.
    #[must_use]
    pub fn lift(&self, by: &str, now: Timestamp) -> Option<Lift> {
        let has_worked_for = now.duration_since(self.working_since?);
        let reason = match self.is_watched() {
            true if has_worked_for < PROOF_PERIOD => return None,
            true => "it has worked for a day",
            false if self.is_cleared && self.proof.names().is_empty() => {
                "an administrator has accepted what fails with the old version too"
            }
            false => "it has worked in another attempt",
        };
        let name = self.batch().filter(|_| self.progress == Progress::Installed).map(|batch| {
            let named = batch.iter().map(|named| format!("{}={}", named.name, named.version));
            named.collect::<Vec<_>>().join(" ")
        });
        Some(Lift::new(name.as_ref().unwrap_or(&self.entry), (by, reason), now))
    }

    /// Says what a person has to repair before the next attempt.
    fn obstacle(&self) -> Option<(String, RetryStep)> {
        if let Some(fault) = self.faults.first() {
            Some((format!("after a repair: {fault}"), RetryStep::Check))
        } else if !self.unconfigured.is_empty() {
            Some((
                format!("once {} can be configured", list(&self.unconfigured)),
                RetryStep::Repair,
            ))
        } else if !self.proof.stopped.is_empty() && !self.is_cleared {
            Some((format!("once {} runs", list(&self.proof.stopped)), RetryStep::Repair))
        } else {
            None
        }
    }

    /// Says what the proof of an installed batch lacks.
    fn missing_proof(&self) -> (String, RetryStep) {
        let Proof { stopped, unrestarted, lacks_reboot, .. } = &self.proof;
        if !stopped.is_empty() {
            (
                format!("once {} runs", list(stopped)),
                if self.is_cleared { RetryStep::Accept } else { RetryStep::RollBack },
            )
        } else if *lacks_reboot {
            ("after its next reboot".to_owned(), RetryStep::Wait)
        } else if !unrestarted.is_empty() {
            (
                format!("if a restart of {} works", list(unrestarted)),
                RetryStep::Restart { units: unrestarted.clone() },
            )
        } else {
            ("at its next check".to_owned(), RetryStep::Wait)
        }
    }

    /// Says what the machine does next about the entry, and what that waits for.
    pub(crate) fn outlook(&self) -> Option<RetryOutlook> {
        if self.working_since.is_some() && self.is_watched() {
            let what = if self.proof.services.is_empty() {
                "the update".to_owned()
            } else {
                list(&self.proof.services)
            };
            return Some(RetryOutlook::new(
                format!("lifts the quarantine once {what} has run for a day"),
                RetryStep::Wait,
            ));
        }
        let batch = list(&self.batches.first()?.iter().map(|named| named.name.clone()).collect());
        let (text, step) = match (self.progress, self.obstacle()) {
            (Progress::Installed, _) => {
                let (when, step) = self.missing_proof();
                (format!("has {batch} installed again, and lifts the quarantine {when}"), step)
            }
            _ if self.kills > MAX_RETRY_FAILURES => (
                format!("has given up on {batch}, because each attempt was killed"),
                RetryStep::Lift,
            ),
            _ if !self.has_attempts_left() => return None,
            (Progress::NotOffered, _) => return None,
            (_, Some((when, step))) => (format!("tries {batch} again {when}"), step),
            (_, None) => match self.outcome {
                Some(Outcome::Blocked) => (format!("tries {batch} again later"), RetryStep::Check),
                Some(Outcome::Unsound | Outcome::Faulted | Outcome::Killed) => (
                    format!("tries {batch} again later, or after `rebootctl check`"),
                    RetryStep::Window,
                ),
                _ => (format!("tries {batch} again in its next window"), RetryStep::Window),
            },
        };
        Some(RetryOutlook::new(text, step))
    }

    fn give_up(&mut self, versions: &Versions) {
        self.settled.extend(versions.iter().cloned());
        self.retain(|version| !versions.contains(version));
    }

    /// Gives up on `versions`, and queues all others of `entry` that are not known to be bad.
    fn go_on_without(&mut self, entry: &QuarantineEntry, versions: &Versions) {
        self.give_up(versions);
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
            (self.progress, self.is_whole) = (Progress::Waiting, false);
            self.working_since = None;
        }
        self.batches.iter_mut().for_each(|batch| batch.retain(&keep));
        self.batches.retain(|batch| !batch.is_empty());
    }
}

/// Splits `versions` into batches of `size`, security fixes first.
fn split(entry: &QuarantineEntry, versions: &Versions, size: usize) -> Vec<Versions> {
    let mut chosen: Vec<_> =
        entry.versions.iter().filter(|version| versions.contains(&version.named)).collect();
    chosen.sort_by_key(|version| !version.security);
    chosen
        .chunks(size.max(1))
        .map(|batch| batch.iter().map(|version| version.named.clone()).collect())
        .collect()
}

/// Returns the square root of `count`, so that two failures find one bad version, but never all of them.
fn batch_size(count: usize) -> usize {
    (count.saturating_sub(1).isqrt() + 1).min(count.saturating_sub(1))
}

fn list(names: &BTreeSet<String>) -> String {
    text::abbreviated_list(names.iter().map(String::as_str), 3)
}
