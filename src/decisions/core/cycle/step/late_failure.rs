//! The transitions for a [late failure](crate::cycle::service::LateFailure). Its rollback takes a slot and
//! drains like a requested one, and then goes on like that after a failed health check.

use jiff::Timestamp;

use super::StateMachine;
use crate::{
    cycle::{
        policy::Mode,
        quarantine::SuspectEvidence,
        request::RequestOutcome,
        rollback::RollbackRequest,
        service::{LateFailure, OpenLateFailure},
        state::{CycleOutcome, FailureCause, Job, JobPurpose},
    },
    quarantine::{
        QuarantineEntry,
        proof::Proof,
        retry::{FailedAttempt, Retry},
    },
};

impl StateMachine<'_> {
    pub(super) fn note_late_failure(&mut self, found: Option<LateFailure>) {
        let known = self.state.late_failure.take();
        self.state.late_failure = found.map(|failure| OpenLateFailure {
            was_rollback_requested: known.as_ref().is_some_and(|known| {
                known.was_rollback_requested && known.failure.entry.id == failure.entry.id
            }),
            quarantined: known.map_or_default(|known| known.quarantined),
            failure: self.signed(failure),
        });
    }

    fn signed(&self, mut failure: LateFailure) -> LateFailure {
        (failure.entry.by, failure.entry.node) =
            (self.policy.name.clone(), Some(self.policy.node.clone()));
        failure.entry.since = failure.since;
        failure
    }

    /// Requests the rollback of a late failure, or withdraws it until the machine is drained.
    pub(super) fn review_late_failure(&mut self) {
        let state = &mut self.state;
        if let Some(open) = &mut state.late_failure {
            let entries = open.failure.with_others().map(|failure| &failure.entry);
            let had = entries.filter(|entry| {
                open.quarantined.contains(&entry.id) || state.quarantine.fleet.contains(entry)
            });
            open.quarantined = had.map(|entry| entry.id.clone()).collect();
        }
        if state.phase.job_holding_slot().is_some() {
            return;
        }
        if let Some(OpenLateFailure { failure, .. }) = &state.late_failure {
            let retries = &mut state.quarantine.retries;
            match retries.iter_mut().find(|retry| retry.entry == failure.entry.id) {
                Some(retry) => retry.note_late_failure(),
                None if state
                    .quarantine
                    .fleet
                    .entries
                    .iter()
                    .any(|entry| entry.id == failure.entry.id) =>
                {
                    retries.push(Retry::idle(
                        &failure.entry,
                        Proof::of_late_failure(failure.services.clone()),
                    ));
                }
                None => {}
            }
        }
        let is_enabled = |failure: &LateFailure| {
            self.policy.rolls_back(failure.kind()) && self.policy.mode == Mode::Active
        };
        let due = state
            .late_failure
            .as_mut()
            .filter(|open| is_enabled(&open.failure) && open.failure.may_roll_back);
        let Some(open) = due else {
            state.rollback.take_if(|request| request.automatic);
            return;
        };
        let entry = &open.failure.entry;
        if let Some(plan) =
            entry.plan.clone().filter(|_| !open.was_rollback_requested && state.rollback.is_none())
        {
            state.rollback = Some(RollbackRequest {
                plan,
                change: open.failure.change.clone(),
                reason: rollback_reason(entry),
                at: self.now.wall,
                until: Timestamp::MAX,
                now: true,
                refused: None,
                automatic: true,
                order: None,
            });
            open.was_rollback_requested = true;
            // `rebootctl wait` must no longer call the machine healthy.
            for done in state.tracked_request.iter_mut().filter(|request| request.order.is_none()) {
                done.has_ended &= done.outcome != Some(RequestOutcome::Done);
            }
        }
    }

    /// Ends `job` as it stands, and fails the confirmed one whose workloads are the reason for its bad health.
    pub(super) fn fail_owner(&mut self, job: Job, failure: LateFailure) {
        let ended = if job.first_failure().is_some() {
            CycleOutcome::RolledBack
        } else {
            self.state.changes.forget(&job);
            CycleOutcome::Done
        };
        self.clear_completed_job(&job);
        self.note_cycle_for_request(&job, ended);
        let failure = self.signed(failure);
        let LateFailure { entry, change, converts, .. } = &failure;
        let own = change.as_deref().map_or_default(Job::for_change);
        let follows =
            job.follows.clone().or_else(|| (ended == CycleOutcome::Done).then(|| Box::new(job)));
        let owner = Job {
            plan: entry.plan.clone(),
            reason: rollback_reason(entry),
            converts: converts.clone(),
            follows,
            ..own
        };
        self.discard_plans_before_rollback(&owner);
        self.fail_confirmed_update(owner, failure);
    }

    /// Fails the plan of the drained machine's automatic rollback, as if its health check had failed.
    pub(super) fn fail_confirmed_update(&mut self, job: Job, failure: LateFailure) {
        let LateFailure { entry, services, disturbances, .. } = failure;
        self.state.rollback = None;
        let job =
            Job { purpose: JobPurpose::Update, always_reboot: false, immediate: false, ..job };
        self.fail_cycle(job, FailureCause::Health, entry.reason.clone());
        let failed = FailedAttempt {
            suspects: entry.named_versions(),
            likely: entry.named_versions(),
            disturbances,
            proof: Proof::of_late_failure(services),
            ..FailedAttempt::default()
        };
        self.blame_failed_job(entry, SuspectEvidence::Health, failed);
    }
}

fn rollback_reason(entry: &QuarantineEntry) -> String {
    format!("rollback of {}, which has failed after its update", entry.summary())
}
