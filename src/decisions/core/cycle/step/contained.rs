//! The transitions of the changes that [restart only their own workloads](crate::cycle::pending_changes):
//! they follow each other in one slot. Otherwise they are verified, denied and rolled back like any other.

use super::StateMachine;
use crate::cycle::{
    failure::FirstFailure,
    failure_reason, gate,
    pending_changes::FoundChanges,
    request::RequestOutcome,
    state::{CycleOutcome, Job, JobPurpose, Phase},
};

impl StateMachine<'_> {
    /// Takes over what a search has `found`. Returns whether the quarantine keeps more of it back.
    pub(super) fn replace_found_changes(&mut self, mut found: FoundChanges) -> bool {
        let count = found.ready.len();
        let since = self.state.changes.unchecked_since.unwrap_or(self.now.wall);
        self.state.changes.unchecked_since = found.pull_error.is_some().then_some(since);
        found.ready.retain(|change| {
            let why = self.review_quarantine_of(change);
            found.kept_back.extend(why.iter().flat_map(|why| change.kept_back(why)));
            why.is_none()
        });
        let (kept_back, known) =
            (&mut self.state.preparation.kept_back, &mut self.state.changes.available);
        kept_back.retain(|kept| !known.kept_back.contains(kept));
        kept_back.extend(found.kept_back.iter().cloned());
        *known = found;
        known.ready.len() < count
    }

    /// Keeps back the changes that were quarantined since the last search.
    pub(super) fn review_found_changes(&mut self) {
        let known = &self.state.changes.available;
        let is_quarantined = |change| self.state.quarantine.refusal(change).is_some();
        if known.ready.iter().any(is_quarantined) && self.replace_found_changes(known.clone()) {
            // The last search's verdict still says that they will be installed.
            self.state.preparation.requested = true;
        }
        self.state.changes.expire_postponements(self.now.wall);
    }

    /// Ends the delay of postponed changes, unless the cycle that has postponed them still runs.
    pub(super) fn retry_postponed_changes(&mut self) {
        if self.state.phase.job_holding_slot().is_none() {
            self.state.changes.allow_retries();
        }
    }

    /// Goes on with the next change after a confirmed `job`, or else ends the cycle.
    pub(super) fn continue_after_confirmation(&mut self, job: Job) {
        let has_failed = job.failure.is_some()
            || job.accepted.is_some()
            || job.plan.as_ref().is_some_and(|plan| self.state.denied.contains_key(plan));
        if job.first_failure().is_none() {
            self.state.changes.forget(&job);
        }
        if !has_failed && job.purpose == JobPurpose::Update {
            self.note_success_for_retries(&job);
        }
        match self.following_job(&job).filter(|_| !has_failed) {
            Some(next) => {
                self.clear_completed_job(&job);
                self.note_cycle_for_request(&job, CycleOutcome::Done);
                let follows = job.follows.clone().or_else(|| Some(Box::new(job)));
                self.enter_phase(Phase::Recording { job: Job { follows, ..next } });
            }
            None => self.return_to_service(job),
        }
    }

    fn following_job(&self, before: &Job) -> Option<Job> {
        let mut groups = self.state.store.view.iter().flat_map(|views| views.values());
        let may_go_on = before.purpose == JobPurpose::Update
            && self.state.named_packages().is_empty()
            && !self.state.late_failure.as_ref().is_some_and(|open| open.failure.may_roll_back)
            && groups.all(|view| view.slots.halt.is_none())
            && gate::may_reboot(self.policy, self.now, before).is_ok();
        let next = self.state.contained_changes().next().filter(|_| may_go_on)?;
        Some(Job { immediate: before.immediate, ..Job::for_change(next) })
    }

    /// Goes on after an installation, which may have been [`Self::return_to_new_versions`].
    pub(super) fn continue_after_contained_change(&mut self, job: Job) {
        self.state.aborted_cycles = 0;
        self.enter_phase(match job.first_failure().cloned() {
            None => Phase::Restoring { job },
            Some(FirstFailure { cause, reason }) => {
                Phase::Failed { job, cause, reason, halted: false, healthy_since: None }
            }
        });
    }

    /// Leaves out a change that was refused before it had changed anything.
    pub(super) fn skip_refused_change(&mut self, job: Job, attempts: u32, why: &str) {
        if let Some(change) = &job.change {
            self.state.changes.postpone(change, why, self.now.wall);
            self.note_request_outcome(RequestOutcome::Refused, format!("{}: {why}", change.name));
        }
        // The machine may have rebooted since the first attempt, so its workloads have to be checked.
        if attempts > 1 {
            let rest = Job { reason: job.reason, immediate: job.immediate, ..Job::default() };
            return self
                .enter_phase(Phase::Restoring { job: job.follows.map_or(rest, |first| *first) });
        }
        self.enter_phase(match self.following_job(&job) {
            Some(next) => Phase::Recording { job: Job { follows: job.follows, ..next } },
            None => Phase::Returning { job, ended: CycleOutcome::Aborted },
        });
    }

    /// Installs the new versions again if they were healthy, and the old ones are not after the
    /// rollback: the new ones have probably converted the data. The machine stays failed.
    pub(super) fn return_to_new_versions(&mut self) {
        let Phase::Failed { job, cause, reason, .. } = &self.state.phase else { return };
        if job.first_failure().is_none() || !job.prefers_new_versions {
            return;
        }
        let reason = failure_reason::join_failure_reasons(
            reason,
            &format!("returned to the new {}", job.kind.noun()),
            &"they were healthy".into(),
        );
        let mut job = Job { prefers_new_versions: false, ..job.clone() };
        job.note_rollback(*cause, &reason, false, false);
        self.enter_phase(Phase::Applying { job, attempts: 0 });
    }
}
