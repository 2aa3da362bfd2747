//! The transitions for a rollback that an administrator has requested with `rebootctl rollback`.

use super::StateMachine;
use crate::{
    cycle::{
        failure::{Failure, FailureStage, Halt},
        gate,
        request::TrackedRequest,
        rollback::RollbackRequest,
        state::{CycleOutcome, FailureCause, Job, Phase},
    },
    window::MaintenanceWindowStatus,
};

impl StateMachine<'_> {
    pub(super) fn request_rollback(&mut self, request: RollbackRequest) {
        let if_off = "strategy is \"off\", so lockkeeper never changes this machine's packages: set another \
                 strategy";
        if let Some(why) = self.policy.mode.refusal(if_off) {
            self.ignore_event(why);
        } else if gate::failed_plan_to_roll_back(&self.state) == Some(&request.plan) {
            self.roll_back_failed_machine(request);
        } else if self.state.phase.job_holding_slot().is_some() {
            self.ignore_event(
                gate::rollback_refusal(&self.state).unwrap_or("another update has failed here"),
            );
        } else if self.state.install_request.is_some() {
            self.ignore_event("an installation is requested: `rebootctl cancel` cancels it");
        } else if !request.now && !self.window_opens_before_request_expires(&request) {
            self.ignore_event(&format!(
                "the saved versions expire at {:.0}, before the next maintenance window: add --now",
                request.until
            ));
        } else {
            self.state.rollback = Some(request);
            self.state.immediate_apply_since = None;
            self.track_new_request();
        }
    }

    /// Tries the rollback of a failed machine, for the first time or again. The machine has its slot
    /// and is drained, so only its reboot has to wait for a window.
    fn roll_back_failed_machine(&mut self, request: RollbackRequest) {
        let Phase::Failed { mut job, cause, reason, halted, .. } = self.state.phase.clone() else {
            return;
        };
        let reason = job.first_failure().map_or(reason, |first| first.reason.clone());
        let failure = job.failure_mut();
        failure.need_halt();
        if failure.stage.first().is_some() {
            (failure.stage, failure.halt) = (FailureStage::default(), Halt::Needed);
        }
        job.immediate |= request.now;
        if job.is_rollback() {
            self.state.rollback = Some(request);
        }
        self.state.tracked_request =
            Some(TrackedRequest { wants_rollback: true, ..TrackedRequest::default() });
        self.begin_undoing(job, cause, reason, halted);
    }

    fn window_opens_before_request_expires(&self, request: &RollbackRequest) -> bool {
        match self
            .policy
            .schedule
            .status_at(self.now.wall, self.policy.staggered_start_position(request.plan.as_str()))
        {
            MaintenanceWindowStatus::Open { .. } => true,
            MaintenanceWindowStatus::OpenButWaiting { next, .. }
            | MaintenanceWindowStatus::Closed { next }
            | MaintenanceWindowStatus::Frozen { next, .. } => {
                next.is_some_and(|next| next < request.until)
            }
        }
    }

    /// The staged plan was resolved against the packages that the rollback of `job` is about to remove.
    pub(super) fn discard_plans_before_rollback(&mut self, job: &Job) {
        if !job.is_contained() {
            (self.state.staged, self.state.refused) = (None, None);
        }
        self.state.preparation.requested = true;
    }

    /// Starts the rollback on the drained machine.
    pub(super) fn begin_rollback(&mut self, job: Job) {
        self.discard_plans_before_rollback(&job);
        if self.state.rollback.as_ref().is_some_and(|request| request.automatic) {
            let due = self.state.late_failure.as_ref().filter(|open| open.failure.may_roll_back);
            return match due.map(|open| open.failure.clone()) {
                Some(failure) => self.fail_confirmed_update(job, failure),
                None => self.enter_phase(Phase::Returning { job, ended: CycleOutcome::Aborted }),
            };
        }
        // Whoever accepts a loss of data is about to restore it for the old versions.
        let prefers_new_versions = self.state.late_failure.is_none()
            && job.change.as_ref().is_some_and(|change| change.converts.is_none());
        let failure = Some(Failure { halt: Halt::Spared, ..Failure::default() });
        let (reason, job) =
            (job.reason.as_str().into(), Job { prefers_new_versions, failure, ..job });
        self.enter_phase(Phase::Undoing {
            job,
            cause: FailureCause::Apply,
            reason,
            halted: true,
            attempts: 0,
        });
    }

    /// Stores the executor's refusal for `rebootctl explain`, unless the administrator has
    /// requested a different rollback meanwhile.
    pub(super) fn record_rollback_refusal(&mut self, job: &Job, why: String) {
        let request = self.state.rollback.as_mut();
        if let Some(request) = request.filter(|request| Some(&request.plan) == job.plan.as_ref()) {
            request.refused = Some(why);
        }
    }
}
