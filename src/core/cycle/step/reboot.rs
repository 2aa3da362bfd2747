//! The transitions of the `Deciding` and `Rebooting` phases: whether a reboot is needed and
//! allowed, and what happens when the reboot request is accepted, refused or lost.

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
        // The last reboot was made for all of these reasons, and a later check found that it did
        // not clear them.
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
            // The only reboot request was refused, so no reboot can follow from it. The reboot
            // reasons or the administrator's request stay in the state, and trigger another cycle.
            Outcome::ApplyRefused(why) if requests <= 1 && job.at_boot => {
                self.stage_anew(job, why);
            }
            Outcome::RebootRefused(why) if requests <= 1 => {
                self.not_rebooted(job, Verdict::new(Word::Inhibited, why));
            }
            Outcome::HookFailed(why) if requests <= 1 => {
                self.not_rebooted(job, Verdict::new(Word::HookFailed, why));
            }
            // An earlier request may still cause a reboot. Retry slowly: attempts are limited, and
            // an inhibitor may be held for a long time.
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

    /// Ends the cycle without its reboot. Workloads are still restored and verified first, unless
    /// the plan was to be installed during the boot and so nothing has changed.
    fn not_rebooted(&mut self, job: Job, why: Verdict) {
        if job.at_boot {
            return self.give_back(job, why);
        }
        self.hold_off_after_vain(why);
        self.go(Phase::Restoring { job });
    }

    /// Fails, postpones or skips the reboot if the request limit is reached or the maintenance
    /// window has closed. Returns true if so; the caller must then not issue the reboot.
    pub(super) fn reboot_must_wait(&mut self) -> bool {
        let Phase::Rebooting { job, requests, .. } = self.state.phase.clone() else { return false };
        if requests >= MAX_REBOOT_REQUESTS {
            let reason = format!("the machine did not reboot after {requests} requests");
            self.fail(job, Cause::Reboot, reason);
            self.order_duty(0, None);
            return true;
        }
        // An earlier request may still be carried out, so keep the lock slot, and repeat the
        // request in the next window.
        match gate::may_reboot(self.policy, self.now, &job) {
            Err(why) if requests > 0 => {
                self.later(BLOCKED_PAUSE, why.text);
                true
            }
            // The window closed while the reboot was waiting for workloads to finish starting.
            Err(why) => {
                self.not_rebooted(job, why);
                self.order_duty(0, None);
                true
            }
            Ok(()) => false,
        }
    }
}
