//! The transitions that restore workloads and verify the node's health after an update or a reboot,
//! and that keep watching a node whose update failed.

use std::time::Duration;

use super::{Machine, Outcome, Phase, cycle::MAX_TRIES};
use crate::{
    cycle::state::{Cause, Job, Task},
    time::Mono,
    workloads::health::{Awaited, HealthReport},
};

/// The interval between health polls on a failed node. It must be shorter than the executor's idle
/// timeout, because the executor tracks restart loops in memory from one poll to the next.
const FAILED_POLL: Duration = Duration::from_secs(15);

impl Machine<'_> {
    pub(super) fn restored(&mut self, job: Job, outcome: Outcome) {
        match outcome {
            Outcome::Failed(error) if self.failures() < MAX_TRIES => self.retry(error),
            // Continue even if restoring failed: verification reports any workload that is still
            // down.
            Outcome::Restored(_) | Outcome::Failed(_) => {
                self.go(Phase::Verifying { job, healthy_since: None, failing: Vec::new() });
            }
            other => self.confused(&other),
        }
    }

    pub(super) fn verified(&mut self, job: Job, healthy_since: Option<Mono>, outcome: Outcome) {
        let report = match report(outcome) {
            Ok(report) => report,
            Err(other) => return self.confused(&other),
        };
        if job.accepted.is_some() {
            return self.go(Phase::Confirming { job });
        }
        let (healthy, failing) = (report.healthy(), report.failing.clone());
        self.state.patience.look(report.awaited.clone(), self.now.mono);
        let used = self.state.patience.used(self.state.entered.mono, self.now.mono);
        if healthy {
            let since = healthy_since.unwrap_or(self.now.mono);
            if self.now.mono.since(since) >= self.policy.verify_settle {
                return self.go(Phase::Confirming { job });
            }
            self.state.phase = Phase::Verifying { job, healthy_since: Some(since), failing };
        } else if self.state.patience.awaited.is_empty() && used >= self.policy.verify_timeout {
            return self.unhealthy(job, report);
        } else {
            self.state.phase = Phase::Verifying { job, healthy_since: None, failing };
        }
        self.later(self.poll(), String::new());
    }

    pub(super) fn confirmed(&mut self, job: Job, outcome: Outcome) {
        match outcome {
            Outcome::Failed(error) if self.failures() < MAX_TRIES => self.retry(error),
            // The next boot would silently abandon an unconfirmed image, so fail the cycle.
            Outcome::Failed(error) if job.is_trial() => {
                self.fail(job, Cause::Health, format!("cannot confirm the new image: {error}"));
            }
            // The node is healthy, so a failure to clean up the staged files must not keep the
            // fleet waiting.
            Outcome::Confirmed | Outcome::Failed(_) => self.leave(job),
            other => self.confused(&other),
        }
    }

    pub(super) fn failed_answered(&mut self, job: Job, cause: Cause, outcome: Outcome) {
        let Phase::Failed { halted, healthy_since, reason, .. } = self.state.phase.clone() else {
            return;
        };
        if !halted {
            match outcome {
                Outcome::Halted if self.can_undo(&job, cause) => {
                    self.go(Phase::Undoing { job, cause, reason, halted: true, orders: 0 });
                }
                Outcome::Halted => self.halted(job, cause, reason),
                // Roll back without waiting for the halt: the update may have broken an etcd member
                // on this machine.
                Outcome::Failed(_) if self.can_undo(&job, cause) => {
                    self.go(Phase::Undoing { job, cause, reason, halted: false, orders: 0 });
                }
                Outcome::Failed(error) => self.retry(error),
                other => self.confused(&other),
            }
            return;
        }
        let report = match report(outcome) {
            Ok(report) => report,
            Err(other) => return self.confused(&other),
        };
        let since = report.healthy().then(|| healthy_since.unwrap_or(self.now.mono));
        let settled = since.is_some_and(|s| self.now.mono.since(s) >= self.policy.verify_settle);
        // Keep the lock slot while a requested reboot may still happen, even if the node is
        // healthy.
        if settled && cause != Cause::Reboot {
            return self.go(Phase::Confirming { job });
        }
        self.state.patience.look(report.awaited, self.now.mono);
        self.state.phase = Phase::Failed { job, cause, reason, halted, healthy_since: since };
        self.later(FAILED_POLL, String::new());
    }

    /// Postpones a rollback or reboot that would interrupt workloads that are still starting. The
    /// postponed attempt does not count toward the limit.
    pub(super) fn wait_for(&mut self, awaited: Vec<Awaited>) {
        if let Phase::Undoing { orders: ordered, .. } | Phase::Rebooting { requests: ordered, .. } =
            &mut self.state.phase
        {
            *ordered = ordered.saturating_sub(1);
        }
        self.look_on(awaited);
    }

    /// Returns whether a rollback or a reboot is waiting for workloads to finish starting.
    pub(super) fn looks_on(&self) -> bool {
        matches!(self.state.phase, Phase::Undoing { .. } | Phase::Rebooting { .. })
            && !self.state.patience.awaited.is_empty()
    }

    /// Keeps polling while workloads are still starting. Once none is, the postponed rollback or
    /// reboot becomes due.
    pub(super) fn look_on(&mut self, awaited: Vec<Awaited>) {
        self.state.patience.look(awaited, self.now.mono);
        if self.state.patience.awaited.is_empty() {
            self.state.task = Task::Due;
        } else {
            self.later(self.poll(), String::new());
        }
    }

    /// Records that the group's halt is published. From then on, the failed node only polls its
    /// health.
    fn halted(&mut self, mut job: Job, cause: Cause, reason: String) {
        if let Some(undone) = &mut job.undone {
            undone.halted = true;
        }
        // Discard the lock store snapshot, which may predate the halt.
        self.state.store.view = None;
        self.state.phase = Phase::Failed { job, cause, reason, halted: true, healthy_since: None };
        self.later(FAILED_POLL, String::new());
    }
}

/// Extracts the health report from the outcome of `Verify`. A failure to read the node's health
/// counts as unhealthy.
fn report(outcome: Outcome) -> Result<HealthReport, Box<Outcome>> {
    match outcome {
        Outcome::Verified(report) => Ok(report),
        Outcome::Failed(error) => Ok(HealthReport {
            failing: vec![format!("cannot check the machine's health: {error}")],
            ..HealthReport::default()
        }),
        other => Err(Box::new(other)),
    }
}
