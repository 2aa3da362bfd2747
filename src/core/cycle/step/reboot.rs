//! Is a reboot needed, may it be made now, and did the request for it arrive?

use super::{BLOCKED_PAUSE, Machine, Outcome, Phase, Verdict, Word, cycle::MAX_TRIES};
use crate::{
    cycle::{
        gate,
        invariants::MAX_REBOOT_REQUESTS,
        state::{Cause, Job},
    },
    reboot::reboots::answered,
    workloads::health::Evidence,
};

impl Machine<'_> {
    pub(super) fn decided(&mut self, job: Job, outcome: Outcome) {
        let evidence = match outcome {
            Outcome::EvidenceRead(evidence) => evidence,
            Outcome::Failed(error) if self.failures() < MAX_TRIES => return self.retry(error),
            Outcome::Failed(why) => Evidence::Unknown { why },
            other => return self.confused(&other),
        };
        if job.plan.is_none() {
            self.state.repairs.made();
        }
        // A reboot was made for all these reasons, and a check has seen since that it did not help.
        let useless = self.state.reboot_needed == evidence
            && matches!(&evidence, Evidence::Yes { reasons } if answered(reasons, &self.state.rebooted_for));
        self.state.reboot_needed = evidence.clone();
        let reasons = match (evidence, job.always_reboot) {
            (Evidence::Yes { reasons }, true) => reasons,
            (Evidence::Yes { reasons }, false) if !useless => reasons,
            (Evidence::No | Evidence::Unknown { .. }, true) => vec!["asked by an admin".to_owned()],
            (Evidence::Yes { .. } | Evidence::No | Evidence::Unknown { .. }, false) => {
                return self.go(Phase::Restoring { job });
            }
        };
        let often = gate::not_too_often(&self.state, self.now, &job);
        match often.and_then(|()| gate::may_reboot(self.policy, self.now, &job)) {
            Ok(()) => {
                let boot = self.state.boot_id.clone();
                self.go(Phase::Rebooting { job, boot, reasons, requests: 0 });
            }
            Err(why) => {
                self.hold_off(BLOCKED_PAUSE, why);
                self.go(Phase::Restoring { job });
            }
        }
    }

    pub(super) fn reboot_answered(&mut self, job: Job, requests: u32, outcome: Outcome) {
        match outcome {
            Outcome::RebootAccepted => self.later(self.policy.reboot_timeout, String::new()),
            Outcome::Awaited(awaited) => self.wait_for(awaited),
            Outcome::Verified(report) if self.looks_on() => self.look_on(report.awaited),
            // The only request there was is known to have been refused: no reboot can come of it. What
            // asked for it (evidence, an admin) is still in the state, and asks again.
            Outcome::ApplyRefused(why) if requests <= 1 && job.at_boot => {
                self.stage_anew(job, why);
            }
            Outcome::RebootRefused(why) if requests <= 1 => {
                self.not_rebooted(job, Verdict::new(Word::Inhibited, why));
            }
            Outcome::HookFailed(why) if requests <= 1 => {
                self.not_rebooted(job, Verdict::new(Word::HookFailed, why));
            }
            // An earlier request may still come. Requests are few, and an inhibitor may last: no hurry.
            Outcome::RebootRefused(error) | Outcome::HookFailed(error) => {
                self.later(self.policy.reboot_timeout, error);
            }
            Outcome::ApplyRefused(error) if job.at_boot => {
                self.later(self.policy.reboot_timeout, error);
            }
            Outcome::Failed(error) => self.later(BLOCKED_PAUSE, error),
            other => self.confused(&other),
        }
    }

    /// No reboot is under way: the slot is given back, by way of what an update without one needs.
    fn not_rebooted(&mut self, job: Job, why: Verdict) {
        if job.at_boot {
            return self.give_back(job, why);
        }
        self.hold_off_after_vain(why);
        self.go(Phase::Restoring { job });
    }

    /// Leaves the wait for a reboot where it must not be requested (again). True when it is dealt with.
    pub(super) fn reboot_must_wait(&mut self) -> bool {
        let Phase::Rebooting { job, requests, .. } = self.state.phase.clone() else { return false };
        if requests >= MAX_REBOOT_REQUESTS {
            let reason = format!("the reboot did not come after {requests} requests");
            self.fail(job, Cause::Reboot, reason);
            self.order_duty(0, None);
            return true;
        }
        // The earlier request may still be carried out, so the slot stays; a new one waits.
        match gate::may_reboot(self.policy, self.now, &job) {
            Err(why) if requests > 0 => {
                self.later(BLOCKED_PAUSE, why.text);
                true
            }
            // It has waited for what was still starting, and now it is too late.
            Err(why) => {
                self.not_rebooted(job, why);
                self.order_duty(0, None);
                true
            }
            Ok(()) => false,
        }
    }
}
