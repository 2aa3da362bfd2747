//! The transitions that restore workloads and verify the node's health after an update or a reboot,
//! and that keep watching a node whose update failed.

use std::time::Duration;

use super::{EffectOutcome, Phase, StateMachine, cycle::MAX_EFFECT_ATTEMPTS};
use crate::{
    cycle::state::{FailureCause, Job, PhaseEffectStatus},
    health::{HealthReport, StartingWorkload},
    obstacle::Obstacle,
    reason::Reason,
    reboot::kernel_trial::KernelTrialStatus,
    time::MonotonicTime,
};

/// The interval between health polls on a failed node. It must be shorter than the executor's idle
/// timeout, because the executor tracks restart loops in memory from one poll to the next.
const FAILED_NODE_HEALTH_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// How soon a failed node checks for updates. Until then, its failed plan counts as staged.
const FAILED_NODE_CHECK_DELAY: Duration = Duration::from_secs(30);

impl StateMachine<'_> {
    pub(super) fn handle_restore_workloads_outcome(&mut self, job: Job, outcome: EffectOutcome) {
        match outcome {
            EffectOutcome::Failed(error) if self.effect_failure_count() < MAX_EFFECT_ATTEMPTS => {
                self.retry_effect(error);
            }
            // Continue even if restoring failed: verification reports any workload that is still
            // down.
            EffectOutcome::Restored(_) | EffectOutcome::Failed(_) => {
                self.enter_phase(Phase::Verifying {
                    job,
                    healthy_since: None,
                    failing: Vec::new(),
                });
            }
            other => self.handle_unexpected_outcome(&other),
        }
    }

    pub(super) fn handle_verify_health_outcome(
        &mut self,
        mut job: Job,
        healthy_since: Option<MonotonicTime>,
        outcome: EffectOutcome,
    ) {
        let report = match into_health_report(outcome) {
            Ok(report) => report,
            Err(other) => return self.handle_unexpected_outcome(&other),
        };
        if job.accepted.is_some() {
            return self.enter_phase(Phase::Confirming { job });
        }
        if let (Some(KernelTrialStatus::FellBack { reason }), None) =
            (&report.kernel, job.first_failure())
        {
            return self.fail_after_kernel_fallback(job, reason.clone(), report);
        }
        job.prefers_new_versions |= job.is_contained()
            && job.first_failure().is_none()
            && report.updated_containers_healthy;
        let (healthy, failing) = (report.is_healthy(), report.failing.clone());
        self.state.startup_wait.record_poll(report.awaited.clone(), self.now.mono);
        let elapsed =
            self.state.startup_wait.elapsed_excluding_waits(self.state.entered.mono, self.now.mono);
        if healthy {
            let since = healthy_since.unwrap_or(self.now.mono);
            if self.now.mono.since(since) >= self.policy.verify_settle {
                self.conclude_health_check(&mut job, &report);
                return self.enter_phase(Phase::Confirming { job });
            }
            self.state.phase = Phase::Verifying { job, healthy_since: Some(since), failing };
        } else if self.state.startup_wait.awaited.is_empty()
            && (report.conclusive || elapsed >= self.policy.verify_timeout)
        {
            return self.fail_unhealthy(job, report);
        } else {
            self.state.phase = Phase::Verifying { job, healthy_since: None, failing };
        }
        self.reschedule_effect(self.health_poll_interval(), String::new());
    }

    pub(super) fn handle_confirm_update_outcome(&mut self, job: Job, outcome: EffectOutcome) {
        match outcome {
            EffectOutcome::Failed(error) if self.effect_failure_count() < MAX_EFFECT_ATTEMPTS => {
                self.retry_effect(error);
            }
            // The next boot would silently abandon an unconfirmed image, so fail the cycle.
            EffectOutcome::Failed(error) if job.is_image_trial() => {
                self.fail_cycle(
                    job,
                    FailureCause::Health,
                    format!("cannot confirm the new image: {error}"),
                );
            }
            // The node is healthy, so a failure to clean up the staged files must not keep the
            // fleet waiting.
            EffectOutcome::Confirmed | EffectOutcome::Failed(_) => {
                self.continue_after_confirmation(job);
            }
            other => self.handle_unexpected_outcome(&other),
        }
    }

    pub(super) fn handle_outcome_while_failed(
        &mut self,
        mut job: Job,
        cause: FailureCause,
        outcome: EffectOutcome,
    ) {
        let Phase::Failed { halted, healthy_since, reason, .. } = self.state.phase.clone() else {
            return;
        };
        if !halted {
            match outcome {
                EffectOutcome::Halted if self.can_roll_back(&job, cause) => {
                    self.begin_undoing(job, cause, reason, true);
                }
                EffectOutcome::Halted => self.record_halt_published(job, cause, reason),
                // Roll back without waiting for the quarantine or the halt: the update may have broken
                // an etcd member on this machine.
                EffectOutcome::Failed(_) if self.can_roll_back(&job, cause) => {
                    self.begin_undoing(job, cause, reason, false);
                }
                EffectOutcome::Failed(error) => self.retry_effect(error),
                other => self.handle_unexpected_outcome(&other),
            }
            return;
        }
        let report = match into_health_report(outcome) {
            Ok(report) => report,
            Err(other) => return self.handle_unexpected_outcome(&other),
        };
        let since = report.is_healthy().then(|| healthy_since.unwrap_or(self.now.mono));
        let settled = since.is_some_and(|s| self.now.mono.since(s) >= self.policy.verify_settle);
        // Keep the lock slot while a requested reboot may still happen, even if the node is
        // healthy.
        if settled && cause != FailureCause::Reboot {
            self.conclude_health_check(&mut job, &report);
            return self.enter_phase(Phase::Confirming { job });
        }
        let obstacle = Obstacle::after_check(self.state.obstacle.as_deref(), &report, &reason);
        self.state.obstacle = Some(Box::new(obstacle));
        self.state.startup_wait.record_poll(report.awaited, self.now.mono);
        self.state.phase = Phase::Failed { job, cause, reason, halted, healthy_since: since };
        self.reschedule_effect(FAILED_NODE_HEALTH_POLL_INTERVAL, String::new());
    }

    /// Postpones a rollback or reboot that would interrupt workloads that are still starting. The
    /// postponed attempt does not count toward the limit.
    pub(super) fn postpone_for_starting_workloads(&mut self, awaited: Vec<StartingWorkload>) {
        if let Phase::Undoing { attempts: count, .. } | Phase::Rebooting { requests: count, .. } =
            &mut self.state.phase
        {
            *count = count.saturating_sub(1);
        }
        self.continue_startup_wait(awaited);
    }

    /// Returns whether a rollback or a reboot is waiting for workloads to finish starting.
    pub(super) fn is_waiting_for_workload_startup(&self) -> bool {
        matches!(self.state.phase, Phase::Undoing { .. } | Phase::Rebooting { .. })
            && !self.state.startup_wait.awaited.is_empty()
    }

    /// Keeps polling while workloads are still starting. Once none is, the postponed rollback or
    /// reboot becomes due.
    pub(super) fn continue_startup_wait(&mut self, awaited: Vec<StartingWorkload>) {
        self.state.startup_wait.record_poll(awaited, self.now.mono);
        if self.state.startup_wait.awaited.is_empty() {
            self.state.task = PhaseEffectStatus::Due;
        } else {
            self.reschedule_effect(self.health_poll_interval(), String::new());
        }
    }

    /// Records that the group's halt is published. From then on, the failed node only polls its
    /// health.
    fn record_halt_published(&mut self, mut job: Job, cause: FailureCause, reason: Reason) {
        job.note_halt_written();
        if job.is_cleared() && cause != FailureCause::Reboot {
            return self.return_to_service(job);
        }
        if self.state.staged_plan_of(&job).is_some() {
            let next_check = &mut self.state.preparation.next_check;
            *next_check = self.now.mono.plus(FAILED_NODE_CHECK_DELAY).min(*next_check);
        }
        // Discard the lock store snapshot, which may predate the halt.
        self.state.store.view = None;
        self.state.phase = Phase::Failed { job, cause, reason, halted: true, healthy_since: None };
        self.reschedule_effect(FAILED_NODE_HEALTH_POLL_INTERVAL, String::new());
    }
}

/// Extracts the health report from the outcome of `Verify`. A failure to read the node's health
/// counts as unhealthy.
fn into_health_report(outcome: EffectOutcome) -> Result<HealthReport, Box<EffectOutcome>> {
    match outcome {
        EffectOutcome::Verified(report) => Ok(report),
        EffectOutcome::Failed(error) => Ok(HealthReport::unchecked(&error)),
        other => Err(Box::new(other)),
    }
}
