//! The transitions of the [quarantine](crate::quarantine): adding what has failed, writing that to
//! the lock store, and planning again without quarantined versions.

use super::{Effect, Phase, PhaseEffectStatus, StateMachine};
use crate::{
    change::Change,
    cycle::{
        failure::Halt,
        failure_reason, gate,
        quarantine::{Blame, QuarantineReceipt, SuspectEvidence},
        request::InstallRequest,
        state::{FailureCause, Job},
    },
    packages::{kept_back::KeepBackReason, version::NamedVersion},
    quarantine::{
        Lift, QuarantineChange, QuarantineEntry,
        retry::{FailedAttempt, Retry, Versions},
    },
};

impl StateMachine<'_> {
    /// Quarantines the suspects of the failure that the machine has just entered. Those of `failed` are joined by
    /// their `dependencies`; without any, all that the update has changed is suspect. `earlier` are the versions of
    /// earlier updates that have taken effect with the job's reboot. A job does this only for its first failure.
    pub(super) fn quarantine_failure(
        &mut self,
        evidence: SuspectEvidence,
        mut failed: FailedAttempt,
        [dependencies, earlier]: [Vec<NamedVersion>; 2],
    ) {
        let Phase::Failed { job, reason, .. } = &self.state.phase else { return };
        if job.blame().is_some() || job.first_failure().is_some() || job.is_rollback() {
            return;
        }
        let change = self.state.change_of(job);
        // Without a rollback, nothing would ever lift them.
        if change.as_ref().is_none_or(Change::is_divisible)
            && gate::can_roll_back(self.policy, job, FailureCause::Health)
        {
            failed.suspects.extend(dependencies);
        }
        if failed.suspects.is_empty() {
            failed.suspects.extend(change.iter().flat_map(Change::suspects));
        }
        failed.suspects.extend(earlier);
        if failed.suspects.is_empty() {
            return;
        }
        let author = (&*self.policy.name, failure_reason::shorten_failure_reason(reason));
        let plan = self.state.staged_plan_of(job);
        let entry = QuarantineEntry {
            node: Some(self.policy.node.clone()),
            plan: job.plan.clone(),
            ..QuarantineEntry::new(failed.suspects, plan, author, self.now.wall)
                .with_image_ids(&change)
        };
        let failed = FailedAttempt { suspects: entry.named_versions(), ..failed };
        self.blame_failed_job(entry, evidence, failed);
    }

    /// Makes `entry` the result of the failure that the machine has just entered, and plans the next attempts.
    /// Versions that were being tried again stay in their own entry.
    pub(super) fn blame_failed_job(
        &mut self,
        mut entry: QuarantineEntry,
        evidence: SuspectEvidence,
        mut failed: FailedAttempt,
    ) {
        // An order for an urgent fix promises that its first failure stops all machines.
        let fleet_order = self.state.current_order().filter(|order| order.machine.is_none());
        let evidence = fleet_order.is_none().then_some(evidence);
        if failed.disturbances.is_empty() {
            self.wait_for_next_window();
        } else {
            self.pause_attempts();
        }
        let change = self.state.phase.job().and_then(|job| self.state.change_of(job));
        failed.is_indivisible = change.is_some_and(|change| !change.is_divisible());
        let Phase::Failed { job, .. } = &mut self.state.phase else { return };
        // If the group is halted, a person looks at the failure instead.
        let (memory, retries_sole_suspect) =
            (&mut self.state.quarantine, self.policy.continues_after_rollback);
        let (mut retried, mut earlier_entry) = (Versions::new(), None);
        memory.update_retries(|retry, earlier| {
            let tried = retry.note_failure(earlier, &failed, retries_sole_suspect);
            if !tried.is_empty() {
                earlier_entry = Some(earlier.clone());
            }
            retried.extend(tried);
        });
        entry.versions.retain(|version| !retried.contains(&version.named));
        if let Some(earlier) = earlier_entry.filter(|_| entry.versions.is_empty()) {
            entry = earlier;
        } else {
            // Beside a version that has failed before, none of the new ones is a likely cause.
            failed.likely.retain(|_| retried.is_empty());
            let mut retry = Retry::first(&entry);
            retry.note_failure(&entry, &failed, retries_sole_suspect || !retried.is_empty());
            memory.local.entries.push(entry.clone());
            memory.retries.retain(|old| old.entry != entry.id);
            memory.retries.push(retry);
        }
        job.failure_mut().blame =
            Some(Blame { entry: entry.id.clone(), evidence, is_contained: false, retried });
        memory.unwritten = Some(QuarantineChange::Add(entry));
        if let Some(denied) = job.plan.as_ref().and_then(|plan| self.state.denied.get_mut(plan)) {
            denied.quarantined = true;
        }
    }

    /// Lets the other machines try the versions of the entry `id`, if their code has never run here, although this
    /// machine has tried twice. It keeps a copy of the entry, and goes on trying.
    pub(super) fn hand_over_if_never_run(&mut self, id: &str) {
        let memory = &mut self.state.quarantine;
        let entry =
            memory.fleet.entries.iter().find(|entry| entry.id == id && memory.unwritten.is_none());
        let retry =
            memory.retries.iter_mut().find(|retry| retry.entry == id && retry.has_never_run());
        let (Some(copy), Some(retry)) = (entry.map(QuarantineEntry::with_new_id), retry) else {
            return;
        };
        retry.entry.clone_from(&copy.id);
        let author = (&*self.policy.name, "an obstacle of this machine has kept it from running");
        self.lift_own_versions(Lift::new(id, author, self.now.wall));
        self.state.quarantine.local.entries.push(copy);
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
