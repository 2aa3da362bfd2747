//! Issues the effect that belongs to each phase, and makes the transitions that need no effect
//! outcome, such as starting a cycle or leaving the queue.

use std::time::Duration;

use jiff::Timestamp;

use super::{Effect, Phase, PhaseEffectStatus, StateMachine};
use crate::{
    cycle::{
        gate,
        invariants::{MAX_APPLY_ATTEMPTS, MAX_ROLLBACK_ATTEMPTS},
    },
    lock::{author::Author, semaphore::GroupHalt, stall::holds_up_others},
};

impl StateMachine<'_> {
    /// Re-evaluates the pending work against the gate: starts a cycle, leaves the queue, or starts
    /// the recovery of a failed node with the previous kernel or a newer update.
    pub(super) fn reevaluate_pending_work(&mut self) {
        match &self.state.phase {
            Phase::Steady => self.start_cycle_if_allowed(),
            Phase::Queued { .. } => {
                // Use the current pending work, not the queued job: an administrator may have made
                // or cancelled an immediate request since.
                let keep = gate::pending_job(&self.state, self.policy).is_some_and(|job| {
                    gate::may_stay_queued(&self.state, self.policy, self.now, &job).is_ok()
                });
                let (views, node) = (&mut self.state.store.view, &self.policy.node);
                if !keep || views.as_ref().is_some_and(|views| holds_up_others(views, node)) {
                    // The snapshot's order of the queues must not count against the next tickets,
                    // but the machine is still stalled when it queues again.
                    for view in views.iter_mut().flat_map(|views| views.values_mut()) {
                        view.queue.retain(|ticket| keep && ticket.node == *node);
                    }
                    self.enter_phase(Phase::Leaving);
                }
            }
            Phase::Probing { .. }
            | Phase::Leaving
            | Phase::Preflight { .. }
            | Phase::Draining { .. }
            | Phase::Recording { .. }
            | Phase::Applying { .. }
            | Phase::Running { .. }
            | Phase::Deciding { .. }
            | Phase::Rebooting { .. }
            | Phase::Restoring { .. }
            | Phase::Verifying { .. }
            | Phase::Confirming { .. }
            | Phase::Returning { .. }
            | Phase::Releasing { .. }
            | Phase::Undoing { .. } => {}
            Phase::Failed { .. } => {
                self.return_to_new_versions();
                self.leave_failed_kernel();
                self.start_recovery_update();
            }
        }
    }

    fn start_cycle_if_allowed(&mut self) {
        let now = self.now.mono;
        if let Some(job) = gate::pending_job(&self.state, self.policy) {
            if gate::may_begin_cycle(&self.state, self.policy, self.now, &job).is_ok() {
                self.enter_phase(Phase::Probing { job });
            }
        } else {
            // No work is pending, so the immediate-apply request and an expired hold-off are
            // obsolete.
            self.state.immediate_apply_since = None;
            self.state.hold_off.take_if(|hold_off| hold_off.until <= now);
        }
    }

    /// Issues the current phase's effect. `tries` counts its earlier failures, and `since` is the
    /// time of the first one.
    pub(super) fn issue_phase_effect(&mut self, tries: u32, since: Option<Timestamp>) {
        if self.intercept_disallowed_reboot() {
            return;
        }
        if let Some(effect) = self.due_quarantine_write().or_else(|| self.next_phase_effect()) {
            let id = self.issue_effect(effect);
            let error =
                self.state.task.last_failure().filter(|_| tries > 0).unwrap_or_default().to_owned();
            self.state.task = PhaseEffectStatus::Running { id, tries, since, error };
        }
    }

    fn next_phase_effect(&mut self) -> Option<Effect> {
        let now = self.now;
        if self.is_waiting_for_workload_startup() {
            return Some(Effect::Verify(
                self.state.phase.job_holding_slot().and_then(|job| job.plan.clone()),
            ));
        }
        let repairs = self
            .state
            .phase
            .job()
            .is_some_and(|job| gate::needs_package_repair_step(&self.state, job));
        match &mut self.state.phase {
            Phase::Steady | Phase::Running { .. } => None,
            Phase::Probing { .. } => Some(Effect::Probe),
            Phase::Preflight { .. } => Some(Effect::Preflight),
            Phase::Queued { job } => {
                Some(Effect::AcquireSlot { reason: job.reason.clone(), release: job.plan.clone() })
            }
            Phase::Leaving => Some(Effect::LeaveQueue),
            Phase::Draining { .. } => Some(Effect::Drain),
            Phase::Recording { .. } => Some(Effect::Record),
            Phase::Applying { job, attempts: orders } => {
                *orders = (*orders + 1).min(MAX_APPLY_ATTEMPTS);
                let effect = if job.at_boot { Effect::FinishApplyAtBoot } else { Effect::Apply };
                job.plan.clone().map(effect)
            }
            Phase::Undoing { job, attempts: orders, .. } => {
                *orders = (*orders + 1).min(MAX_ROLLBACK_ATTEMPTS);
                job.plan.clone().map(Effect::RollBack)
            }
            Phase::Deciding { .. } if repairs => Some(Effect::Repair),
            Phase::Deciding { .. } => Some(Effect::ReadRebootEvidence),
            Phase::Rebooting { job, boot, requests, .. } => {
                *requests += 1;
                let boot = boot.clone();
                Some(match job.plan.clone().filter(|_| job.at_boot) {
                    Some(plan) => Effect::ApplyAtBoot { boot, plan },
                    None => Effect::Reboot(boot),
                })
            }
            Phase::Restoring { .. } => Some(Effect::Restore),
            Phase::Verifying { job, .. } => Some(Effect::Verify(job.plan.clone())),
            Phase::Confirming { job } => Some(Effect::Confirm(job.plan.clone())),
            Phase::Returning { .. } => Some(Effect::Undrain),
            Phase::Releasing { .. } => Some(Effect::Release),
            Phase::Failed { job, reason, halted: false, .. } => {
                job.failure_mut().has_sent_halt = true;
                Some(Effect::Halt(GroupHalt {
                    reason: reason.clone(),
                    by: Author::Client(self.policy.name.clone()),
                    since: now.wall,
                    release: job.plan.as_ref().map(ToString::to_string),
                    expires: None,
                    node: None,
                }))
            }
            Phase::Failed { job, halted: true, .. } => Some(Effect::Verify(job.plan.clone())),
        }
    }

    /// Returns the interval between health polls: `verify_settle`, clamped to between 1 and 5
    /// seconds.
    pub(super) fn health_poll_interval(&self) -> Duration {
        self.policy.verify_settle.clamp(Duration::from_secs(1), Duration::from_secs(5))
    }
}
