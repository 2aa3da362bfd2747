//! The transitions of the `Deciding` and `Rebooting` phases: whether a reboot is needed and
//! allowed, and what happens when the reboot request is accepted, refused or lost.

use super::{
    BLOCKER_REPROBE_DELAY, EffectOutcome, Phase, StateMachine, Verdict, VerdictCode,
    cycle::MAX_EFFECT_ATTEMPTS,
};
use crate::{
    cycle::{
        deferral, gate,
        invariants::MAX_REBOOT_REQUESTS,
        state::{FailureCause, Job},
    },
    health::{Evidence, combine_evidence},
    reboot::rate_limit::already_rebooted_for,
};

impl StateMachine<'_> {
    pub(super) fn set_reboot_evidence(&mut self, evidence: Evidence) {
        self.state.reboot_needed = combine_evidence([evidence, self.reboot_for_retries()]);
        self.update_reboot_deferral();
    }

    /// Notes whether reboots are deferred now, and since when one has been pending.
    pub(super) fn update_reboot_deferral(&mut self) {
        self.state.reboot_deferral = deferral::find_deferral(&self.state, self.policy, self.now);
        if deferral::pending_reboot_reasons(&self.state).is_some()
            || deferral::deferred_plan(&self.state, self.policy).is_some()
        {
            self.state.reboot_since.get_or_insert(self.now.wall);
        } else if !matches!(self.state.reboot_needed, Evidence::Unknown { .. }) {
            self.state.reboot_since = None;
        }
    }

    pub(super) fn handle_reboot_evidence(&mut self, job: Job, outcome: EffectOutcome) {
        if job.must_leave_kernel(&self.state.boot_id) {
            return self.reboot_from_failed_kernel(job);
        }
        let evidence = match outcome {
            EffectOutcome::RebootEvidenceRead(evidence) => evidence,
            EffectOutcome::Failed(error) if self.effect_failure_count() < MAX_EFFECT_ATTEMPTS => {
                return self.retry_effect(error);
            }
            EffectOutcome::Failed(why) => Evidence::Unknown { why },
            other => return self.handle_unexpected_outcome(&other),
        };
        if job.plan.is_none() {
            if self.awaits_configuration() {
                self.pause_attempts();
            }
            self.state.repairs.record_attempt();
        }
        // The last reboot was made for all of these reasons, and a later check found that it did
        // not clear them.
        let reboot_did_not_help = self.state.reboot_needed == evidence
            && matches!(&evidence, Evidence::Yes { reasons } if already_rebooted_for(reasons, &self.state.rebooted_for));
        self.set_reboot_evidence(evidence);
        if deferral::is_reboot_deferred(&self.state, self.policy, self.now, &job) {
            return self.enter_phase(Phase::Restoring { job });
        }
        let reasons = match (self.state.reboot_needed.clone(), job.always_reboot) {
            (Evidence::Yes { reasons }, true) => reasons,
            (Evidence::Yes { reasons }, false) if !reboot_did_not_help => reasons,
            (Evidence::No | Evidence::Unknown { .. }, true) => vec!["asked by an admin".to_owned()],
            (Evidence::Yes { .. } | Evidence::No | Evidence::Unknown { .. }, false) => {
                return self.enter_phase(Phase::Restoring { job });
            }
        };
        let rate_limit = gate::check_reboot_rate_limit(&self.state, self.now, &job);
        match rate_limit.and_then(|()| gate::may_reboot(self.policy, self.now, &job)) {
            Ok(()) => {
                let boot = self.state.boot_id.clone();
                self.enter_phase(Phase::Rebooting { job, boot, reasons, requests: 0 });
            }
            Err(why) => {
                self.delay_next_cycle(BLOCKER_REPROBE_DELAY, why);
                self.enter_phase(Phase::Restoring { job });
            }
        }
    }

    pub(super) fn handle_reboot_outcome(
        &mut self,
        job: Job,
        requests: u32,
        outcome: EffectOutcome,
    ) {
        match outcome {
            EffectOutcome::RebootAccepted => {
                self.reschedule_effect(self.policy.reboot_timeout, String::new());
            }
            EffectOutcome::StillStarting(awaited) => self.postpone_for_starting_workloads(awaited),
            EffectOutcome::Verified(report) if self.is_waiting_for_workload_startup() => {
                self.continue_startup_wait(report.awaited);
            }
            // The only reboot request was refused, so no reboot can follow from it. The reboot
            // reasons or the administrator's request stay in the state, and trigger another cycle.
            EffectOutcome::ApplyRefused(why) if requests <= 1 && job.at_boot => {
                self.abort_and_restage(job, why);
            }
            EffectOutcome::RebootRefused(why, kind) if requests <= 1 => {
                let verdict = match kind {
                    Some(kind) => kind.blocking_verdict(why.into()),
                    None => Verdict::new(VerdictCode::Inhibited, why),
                };
                self.continue_without_reboot(job, verdict);
            }
            EffectOutcome::HookFailed(why) if requests <= 1 => {
                self.continue_without_reboot(job, Verdict::new(VerdictCode::HookFailed, why));
            }
            // An earlier request may still cause a reboot. Retry slowly: attempts are limited, and
            // an inhibitor may be held for a long time.
            EffectOutcome::RebootRefused(error, _) | EffectOutcome::HookFailed(error) => {
                self.reschedule_effect(self.policy.reboot_timeout, error.into());
            }
            EffectOutcome::ApplyRefused(error) if job.at_boot => {
                self.reschedule_effect(self.policy.reboot_timeout, error);
            }
            EffectOutcome::Failed(error) => self.reschedule_effect(BLOCKER_REPROBE_DELAY, error),
            other => self.handle_unexpected_outcome(&other),
        }
    }

    /// Ends the cycle without its reboot. Workloads are still restored and verified first, unless
    /// the plan was to be installed during the boot and so nothing has changed.
    fn continue_without_reboot(&mut self, mut job: Job, why: Verdict) {
        if job.at_boot {
            return self.abort_cycle(job, why);
        }
        self.back_off_after_abort(why);
        // If a failed kernel still runs, the next verification fails and requests the reboot again.
        job.failure.iter_mut().for_each(|failure| failure.kernel_boot = None);
        self.enter_phase(Phase::Restoring { job });
    }

    /// Fails, postpones or skips the reboot if the request limit is reached or the maintenance
    /// window has closed. Returns true if so; the caller must then not issue the reboot.
    pub(super) fn intercept_disallowed_reboot(&mut self) -> bool {
        let Phase::Rebooting { job, requests, .. } = self.state.phase.clone() else { return false };
        if requests >= MAX_REBOOT_REQUESTS {
            let reason = format!("the machine did not reboot after {requests} requests");
            self.fail_cycle(job, FailureCause::Reboot, reason);
            self.issue_phase_effect(0, None);
            return true;
        }
        if requests == 0 && deferral::is_reboot_deferred(&self.state, self.policy, self.now, &job) {
            // The reboot window closed while workloads were starting.
            self.enter_phase(Phase::Restoring { job });
            self.issue_phase_effect(0, None);
            return true;
        }
        // An earlier request may still be carried out, so keep the lock slot, and repeat the
        // request in the next window.
        match gate::may_reboot(self.policy, self.now, &job) {
            Err(why) if requests > 0 => {
                self.reschedule_effect(BLOCKER_REPROBE_DELAY, why.text.into());
                true
            }
            // The window closed while the reboot was waiting for workloads to finish starting.
            Err(why) => {
                self.continue_without_reboot(job, why);
                self.issue_phase_effect(0, None);
                true
            }
            Ok(()) => false,
        }
    }
}
