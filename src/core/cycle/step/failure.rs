//! What becomes of a node that has failed: was it the update, does a newer one cure it, and does somebody
//! take the node as it is?

use super::{Machine, failed};
use crate::core::cycle::{
    gate,
    state::{Accepted, Cause, Failure, Job, Phase},
};

impl Machine<'_> {
    /// The node was not healthy in time. If the same was missing with the packages of the update and is
    /// with those from before it, the update was not the cause, and may be tried again.
    pub(super) fn unhealthy(&mut self, mut job: Job, failing: &[String], missing: Vec<String>) {
        let reason = failing.join("; ");
        if !is_innocent(&job, &missing) {
            if job.undone.is_none() {
                job.missing = missing;
            }
            return self.fail(job, Cause::Health, reason);
        }
        if let Some(plan) = &job.plan {
            self.state.denied.remove(plan);
        }
        let reason = format!(
            "{reason}. It is the same with the packages from before, so the update is not the cause: \
             this does not survive a reboot"
        );
        // The group is halted for another reason so far.
        let halted = false;
        self.go(Phase::Failed { job, cause: Cause::Health, reason, halted, healthy_since: None });
    }

    /// Packages have failed by themselves. The next set leaves them out, so nobody is halted for them; but the
    /// whole set is undone first, as it was to be installed as one.
    pub(super) fn undo_alone(&mut self, job: Job, reason: String) {
        self.deny(&job, &reason);
        let job = Job { at_boot: false, cures: None, alone: true, ..job };
        self.go(Phase::Undoing { job, cause: Cause::Apply, reason, halted: true, orders: 0 });
    }

    /// Somebody takes the node as it is.
    pub(super) fn accept(&mut self, accepted: Accepted) {
        let mut job = match self.state.phase.clone() {
            Phase::Failed { cause: Cause::Reboot, .. } => {
                return self.ignore(
                    "a reboot was ordered and has not come; it may still come: reboot this machine by hand \
                     (`systemctl reboot`)",
                );
            }
            Phase::Verifying { job, .. } | Phase::Failed { job, .. } => job,
            phase if phase.held().is_some() => {
                return self.ignore(
                    "a cycle is under way, and nothing is known to be missing yet: see `rebootctl explain`",
                );
            }
            _ => return self.ignore("nothing is missing here: no update or reboot has failed"),
        };
        if accepted.allow
            && let Some(plan) = &job.plan
        {
            self.state.denied.remove(plan);
        }
        // Nobody is to be stopped for it any more.
        if let Some(undone) = &mut job.undone {
            undone.halted = true;
        }
        job.accepted = Some(accepted);
        self.go(Phase::Confirming { job });
    }

    /// Tries a newer version on a node that has failed, as soon as somebody lets the group go on. The node
    /// has its slot and is out of service already.
    pub(super) fn cure(&mut self) {
        let Phase::Failed { job, cause, reason, .. } = &self.state.phase else { return };
        if !self.state.may_check() || !gate::is_resumed(&self.state) {
            return;
        }
        let next = gate::cure(&self.state, self.policy, job);
        let may = |next: &Job| gate::may_begin(&self.state, self.policy, self.now, next).is_ok();
        if let Some(next) = next.filter(may) {
            let failed = Job { cures: None, ..job.clone() };
            let failure = Failure { job: failed, cause: *cause, reason: reason.clone() };
            let job = Job { cures: Some(Box::new(failure)), ..next };
            self.go(Phase::Preflight { job });
        }
    }
}

/// Everything that was missing with the update is missing without it.
fn is_innocent(job: &Job, missing: &[String]) -> bool {
    let undone = job.undone.as_ref();
    undone.is_some_and(|undone| undone.complete && undone.cause == Cause::Health)
        && !job.missing.is_empty()
        && job.missing.iter().all(|name| missing.contains(name))
}

/// The same where a reboot has come in between.
pub(in crate::core) fn interrupted(phase: Phase) -> Phase {
    match phase {
        Phase::Preflight { job: Job { cures: Some(failure), .. } }
        | Phase::Draining { job: Job { cures: Some(failure), .. } }
        | Phase::Recording { job: Job { cures: Some(failure), .. } } => failed(*failure),
        phase => phase,
    }
}
