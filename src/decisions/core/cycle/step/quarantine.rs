//! The transitions of the [quarantine](crate::quarantine): adding what has failed, writing that to
//! the lock store, and planning again without quarantined versions.

use std::collections::BTreeSet;

use super::{Effect, Phase, PhaseEffectStatus, StateMachine};
use crate::{
    change::Change,
    cycle::{
        consequence::Attempt,
        failure::Halt,
        failure_reason, gate,
        quarantine::{Blame, QuarantineReceipt, SuspectEvidence},
        request::InstallRequest,
        state::{FailureCause, Job},
    },
    packages::{kept_back::KeepBackReason, version::NamedVersion},
    quarantine::{
        Lift, QuarantineChange, QuarantineEntry,
        retry::{Retry, Versions},
    },
};

/// What is known about the cause of a failure before its rollback.
#[derive(Default)]
pub(super) struct Suspects {
    /// The versions that have failed themselves, or whose programs have.
    pub direct: Vec<NamedVersion>,
    /// How many of them, from the first, are not tried again unless the others fail without them.
    pub likely: usize,
    /// Those that belong to a kernel which has failed its trial. It is never started again.
    pub kernel: Versions,
    pub dependencies: Vec<NamedVersion>,
    /// The versions of earlier updates that have taken effect with the job's reboot.
    pub earlier: Vec<NamedVersion>,
    pub services: BTreeSet<String>,
}

impl StateMachine<'_> {
    /// Quarantines the suspects of the failure that the machine has just entered, or else all that its
    /// update has changed. A job does so only for its first failure.
    pub(super) fn quarantine_failure(&mut self, evidence: SuspectEvidence, suspects: Suspects) {
        let Phase::Failed { job, reason, .. } = &self.state.phase else { return };
        if job.blame().is_some() || job.first_failure().is_some() || job.is_rollback() {
            return;
        }
        let Suspects { direct, likely, kernel, dependencies, earlier, services } = suspects;
        let change = self.state.change_of(job);
        let is_divisible = change.as_ref().is_none_or(Change::is_divisible);
        let likely: Versions = direct.iter().take(likely).cloned().collect();
        let evidence = if direct.is_empty() { SuspectEvidence::Health } else { evidence };
        let mut versions: Versions = direct.into_iter().collect();
        // Without a rollback, nothing would ever clear them.
        if is_divisible && gate::can_roll_back(self.policy, job, FailureCause::Health) {
            versions.extend(dependencies);
        }
        if versions.is_empty() {
            versions.extend(change.iter().flat_map(Change::suspects));
        }
        versions.extend(earlier);
        if versions.is_empty() {
            return;
        }
        let author = (&*self.policy.name, failure_reason::shorten_failure_reason(reason));
        let plan = self.state.staged_plan_of(job);
        let entry = QuarantineEntry {
            node: Some(self.policy.node.clone()),
            plan: job.plan.clone(),
            ..QuarantineEntry::new(versions, plan, author, self.now.wall).with_image_ids(&change)
        };
        let mut retry = match (is_divisible && entry.versions.len() > 1, likely.is_empty()) {
            (true, _) => Retry::narrowing(&entry, &likely),
            // Something else may have failed for a while. If the group is halted, a person looks at that.
            (false, true) if self.policy.continues_after_rollback => Retry::as_a_whole(&entry),
            (false, _) => Retry::idle(&entry),
        };
        retry.give_up(&kernel);
        let needs_reboot = self.state.reboots.last.is_some();
        self.blame_failed_job(entry, evidence, retry.expecting(services, needs_reboot));
    }

    /// Makes `entry` the result of the failure that the machine has just entered. Versions that were being
    /// tried again stay in their own entry.
    pub(super) fn blame_failed_job(
        &mut self,
        mut entry: QuarantineEntry,
        evidence: SuspectEvidence,
        retry: Retry,
    ) {
        // An order for an urgent fix promises that its first failure stops all machines.
        let evidence = Some(evidence).filter(|_| self.current_order().is_none());
        self.wait_for_next_window();
        let Phase::Failed { job, .. } = &self.state.phase else { return };
        let is_divisible = self.state.change_of(job).is_none_or(|change| change.is_divisible());
        let Phase::Failed { job, .. } = &mut self.state.phase else { return };
        let (memory, suspects) = (&mut self.state.quarantine, entry.named_versions());
        let (mut retried, mut earlier_entry) = (Versions::new(), None);
        memory.update_retries(|retry, own| {
            let tried = retry.note_failure(own, &suspects);
            if !is_divisible {
                retry.give_up(&tried);
            }
            if !tried.is_empty() {
                earlier_entry = Some(own.clone());
            }
            retried.extend(tried);
        });
        entry.versions.retain(|version| !retried.contains(&version.named));
        if let Some(earlier) = earlier_entry.filter(|_| entry.versions.is_empty()) {
            entry = earlier;
        } else {
            memory.local.entries.push(entry.clone());
            memory.retries.retain(|old| old.entry != entry.id);
            memory.retries.push(retry);
        }
        let attempt = match (retried.is_empty(), job.plan == self.state.next_attempt.cleared.take())
        {
            (false, _) => Attempt::Retry,
            (true, true) if job.plan.is_some() => Attempt::AfterClearing,
            (true, _) => Attempt::First,
        };
        job.failure_mut().blame = Some(Blame {
            entry: entry.id.clone(),
            evidence,
            is_contained: false,
            attempt,
            retried,
        });
        memory.unwritten = Some(QuarantineChange::Add(entry));
        if let Some(denied) = job.plan.as_ref().and_then(|plan| self.state.denied.get_mut(plan)) {
            denied.quarantined = true;
        }
    }

    /// Takes back the denial and the quarantine entry of a failed `job`.
    pub(super) fn acquit_update(&mut self, job: &mut Job, by: &str, reason: &str) {
        if let Some(plan) = &job.plan {
            self.state.denied.remove(plan);
        }
        if let Some(blame) = &mut job.failure_mut().blame {
            blame.evidence = None;
            self.lift_own_versions(Lift::new(&blame.entry, (by, reason), self.now.wall));
        }
    }

    /// Lifts versions here at once, and in the lock store before the slot is released.
    pub(super) fn lift_own_versions(&mut self, lift: Lift) {
        self.lift_quarantine(&lift);
        self.state.quarantine.unwritten = Some(QuarantineChange::Lift(lift));
    }

    pub(super) fn lift_quarantine(&mut self, lift: &Lift) {
        let memory = &mut self.state.quarantine;
        memory.local.entries = memory.local.with_lift(lift).entries;
        memory.fleet.entries = memory.fleet.with_lift(lift).entries;
    }

    /// Returns the write that comes before the halt of the group, or the release of the slot.
    pub(super) fn due_quarantine_write(&self) -> Option<Effect> {
        let change = self.state.quarantine.unwritten.clone()?;
        let survey = match &self.state.phase {
            Phase::Failed { job, halted: false, .. } => {
                let evidence = job.blame().and_then(|blame| blame.evidence);
                evidence.is_some_and(|evidence| evidence.may_continue(self.policy))
            }
            Phase::Releasing { .. } => false,
            _ => return None,
        };
        Some(Effect::Quarantine { change: Box::new(change), survey })
    }

    /// Goes on after the write: with the phase's own effect, or without a halt if the quarantine
    /// contains the failure.
    pub(super) fn handle_quarantine_receipt(&mut self, receipt: &QuarantineReceipt) {
        self.state.task = PhaseEffectStatus::Due;
        let Some(change) = self.state.quarantine.unwritten.take() else { return };
        if let QuarantineReceipt::Stored { quarantine, .. } = receipt {
            self.state.quarantine.observe_store(quarantine.clone(), &self.policy.node);
        }
        let Phase::Failed { job, cause, reason, .. } = &mut self.state.phase else { return };
        let Some(blame) = &mut job.failure_mut().blame else { return };
        if blame.attempt == Attempt::First && receipt.has_cleared_lately(&change) {
            blame.attempt = Attempt::AfterClearing;
        }
        let is_contained = blame
            .evidence
            .is_some_and(|evidence| receipt.contains_failure(&change, evidence, self.policy));
        blame.is_contained |= is_contained;
        if job.plan.is_none() || !is_contained {
            return;
        }
        let (mut job, cause, reason) = (job.clone(), *cause, reason.clone());
        job.failure_mut().halt = Halt::Spared;
        if self.can_roll_back(&job, cause) {
            self.begin_undoing(job, cause, reason, true);
        } else if job.is_rolled_back() {
            // The store could be reached only after the rollback, which has been verified.
            self.return_to_service(job);
        }
    }

    /// Returns why a change that is on offer is quarantined. If it is not, a denial that the quarantine
    /// has stood for ends.
    pub(super) fn review_quarantine_of(&mut self, change: &Change) -> Option<KeepBackReason> {
        let why = self.state.quarantine.refusal(change);
        // A rollback relies on the denial.
        if why.is_none() && !matches!(self.state.phase, Phase::Undoing { .. }) {
            self.state.denied.retain(|id, denied| *id != change.id || !denied.quarantined);
        }
        why
    }

    /// Returns whether the plan that a check offers is quarantined, and then lists it as kept back.
    /// The executor leaves out single packages, but offers a release or an image only as a whole.
    pub(super) fn keep_back_if_quarantined(&mut self, change: &Change) -> bool {
        let why = self.review_quarantine_of(change);
        self.state.preparation.kept_back.extend(why.iter().flat_map(|why| change.kept_back(why)));
        why.is_some()
    }

    /// Ends the entries that only this machine has, once it could no longer install their versions.
    pub(super) fn forget_passed_failures(&mut self) {
        let passed = self.state.quarantine_status().passed;
        self.state.quarantine.local.entries.retain(|entry| !passed.contains(&entry.id));
    }

    /// Replaces a staged plan that has a quarantined version, unless a cycle is under way.
    pub(super) fn plan_again_if_quarantined(&mut self) {
        if self.state.phase.job_holding_slot().is_some()
            || !gate::is_staged_plan_quarantined(&self.state)
        {
            return;
        }
        // A request to install at once goes on with the next plan.
        if self.state.immediate_apply_since.is_some() {
            let for_all = InstallRequest { packages: Vec::new(), order: None };
            self.state.install_request.get_or_insert(for_all);
        }
        self.check_again();
    }
}
