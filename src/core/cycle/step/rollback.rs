//! The transitions for a rollback that an administrator has requested with `rebootctl rollback`.

use super::Machine;
use crate::{
    cycle::{
        rollback::RollbackRequest,
        state::{Cause, Halting, Job, Phase},
    },
    window::Opening,
};

impl Machine<'_> {
    pub(super) fn request_rollback(&mut self, request: RollbackRequest) {
        if !self.policy.act {
            self.ignore(
                "strategy is \"off\", so lockkeeper never changes this machine's packages: set another \
                 strategy",
            );
        } else if self.state.phase.held().is_some() {
            self.ignore("a cycle is in progress: see `rebootctl explain`");
        } else if !request.now && !self.window_opens_in_time(&request) {
            self.ignore(&format!(
                "the saved packages expire at {:.0}, before the next maintenance window: add --now",
                request.until
            ));
        } else {
            self.state.rollback = Some(request);
            self.state.at_once = None;
            self.state.hold_off = None;
            self.state.in_vain = 0;
        }
    }

    fn window_opens_in_time(&self, request: &RollbackRequest) -> bool {
        match self.policy.schedule.at(self.now.wall, self.policy.place(request.plan.as_str())) {
            Opening::Open { .. } => true,
            Opening::OpenButWaiting { next, .. }
            | Opening::Closed { next }
            | Opening::Frozen { next, .. } => next.is_some_and(|next| next < request.until),
        }
    }

    /// Starts the rollback on the drained machine.
    pub(super) fn begin_rollback(&mut self, job: Job) {
        // The staged plan was resolved against the versions that the rollback is about to remove.
        self.state.staged = None;
        self.state.refused = None;
        self.state.supply.requested = true;
        let (reason, job) = (job.reason.clone(), Job { halting: Halting::IfRollbackFails, ..job });
        self.go(Phase::Undoing { job, cause: Cause::Apply, reason, halted: true, orders: 0 });
    }

    /// Stores the executor's refusal for `rebootctl explain`, unless the administrator has
    /// requested a different rollback meanwhile.
    pub(super) fn refuse_rollback(&mut self, job: &Job, why: String) {
        let request = self.state.rollback.as_mut();
        if let Some(request) = request.filter(|request| Some(&request.plan) == job.plan.as_ref()) {
            request.refused = Some(why);
        }
    }
}
