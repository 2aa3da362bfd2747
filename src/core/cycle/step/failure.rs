//! What becomes of a node that has failed: was it the update, does a newer one cure it, and does somebody
//! take the node as it is?

use super::{Machine, failed};
use crate::{
    cycle::{
        gate, reason,
        state::{Accepted, Cause, Failure, Halting, Job, Phase},
    },
    workloads::health::HealthReport,
};

/// The part of a reason that may be spent on what ties the failure to the update.
const TIES_BYTES: usize = 180;
const NOT_THE_CAUSE: &str = ". It is the same after a reboot with the previous packages, so the update is not \
                             the cause: this does not survive a reboot";

impl Machine<'_> {
    /// The node was not healthy in time. If the update was not the cause, it may be tried again.
    pub(super) fn unhealthy(&mut self, mut job: Job, report: HealthReport) {
        if !self.is_update_innocent(&job, &report.missing) {
            let reason = health_reason(&report, "");
            // A failure without a name cannot be compared after the rollback.
            let all_named = report.failing.len() <= report.missing.len();
            if job.undone.is_none() {
                job.missing =
                    if all_named && report.ties.is_empty() { report.missing } else { Vec::new() };
            }
            return self.fail(job, Cause::Health, reason);
        }
        if let Some(plan) = &job.plan {
            self.state.denied.remove(plan);
        }
        let reason = health_reason(&report, NOT_THE_CAUSE);
        // The group is halted for another reason so far.
        let halted = false;
        self.go(Phase::Failed { job, cause: Cause::Health, reason, halted, healthy_since: None });
    }

    /// Whether everything that was missing with the update is also missing in a fresh boot after an exact
    /// rollback. Without that boot, it may be a leftover of the update.
    fn is_update_innocent(&self, job: &Job, missing: &[String]) -> bool {
        // A rollback clears the list of reboots.
        let rebooted = self.state.reboots.last.is_some();
        job.undone.as_ref().is_some_and(|undone| undone.complete && undone.cause == Cause::Health)
            && self.state.rollback_notes.is_none()
            && rebooted
            && !job.missing.is_empty()
            && job.missing.iter().all(|name| missing.contains(name))
    }

    /// Packages have failed by themselves. The next set leaves them out, so nobody is halted for them; but the
    /// whole set is undone first, as it was to be installed as one.
    pub(super) fn undo_alone(&mut self, job: Job, reason: String) {
        self.deny(&job, &reason);
        let job = Job { at_boot: false, cures: None, halting: Halting::IfRollbackFails, ..job };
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

/// The first failures, their ties to the update, where the first unit's log is, and the `conclusion`.
fn health_reason(report: &HealthReport, conclusion: &str) -> String {
    let ties = (!report.ties.is_empty()).then(|| reason::list(&report.ties, TIES_BYTES));
    let log = report.missing_units().next().map(|unit| format!("log: journalctl -u {unit}"));
    let end =
        ties.iter().chain(&log).flat_map(|clause| ["; ", clause]).collect::<String>() + conclusion;
    reason::list(&report.failing, reason::MAX_BYTES.saturating_sub(end.len())) + &end
}

/// The same where a reboot has come in between.
pub(crate) fn interrupted(phase: Phase) -> Phase {
    match phase {
        Phase::Preflight { job: Job { cures: Some(failure), .. } }
        | Phase::Draining { job: Job { cures: Some(failure), .. } }
        | Phase::Recording { job: Job { cures: Some(failure), .. } } => failed(*failure),
        phase => phase,
    }
}
