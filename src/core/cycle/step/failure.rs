//! The transitions for a failed node: deciding whether the update caused the failure, recovering
//! with a newer update, and `rebootctl accept`.

use super::{StateMachine, phase_from_failed_cycle};
use crate::{
    cycle::{
        failure_reason, gate,
        state::{FailedCycle, FailureAcceptance, FailureCause, HaltPolicy, Job, Phase},
    },
    reboot::kernel_trial::KernelTrialStatus,
    workloads::health::HealthReport,
};

/// The most bytes of a failure reason that may be spent on the evidence that links the failure to
/// the update.
const MAX_UPDATE_EVIDENCE_BYTES: usize = 180;
const UPDATE_NOT_THE_CAUSE: &str = ". It also fails after a reboot with the previous packages, so the update is not the cause: it does not survive a reboot";

impl StateMachine<'_> {
    /// Fails the cycle because the node did not become healthy in time. If the update was not the
    /// cause, its plan is allowed again.
    pub(super) fn fail_unhealthy(&mut self, mut job: Job, report: HealthReport) {
        let is_kernel_on_trial = matches!(report.kernel, Some(KernelTrialStatus::Running { .. }));
        if is_kernel_on_trial {
            self.note_failed_kernel(&mut job);
        }
        if is_kernel_on_trial || !self.is_failure_unrelated_to_update(&job, &report.missing) {
            let reason = health_failure_reason(&report, "");
            // A failure that names no workload cannot be compared with the failures after the
            // rollback.
            let all_named = report.failing.len() <= report.missing.len();
            if job.rollback_result.is_none() {
                job.missing = if all_named && report.suspect_packages.is_empty() {
                    report.missing
                } else {
                    Vec::new()
                };
            }
            return self.fail_cycle(job, FailureCause::Health, reason);
        }
        if let Some(plan) = &job.plan {
            self.state.denied.remove(plan);
        }
        let reason = health_failure_reason(&report, UPDATE_NOT_THE_CAUSE);
        // Publish the halt again: the existing one still blames the update.
        let halted = false;
        self.enter_phase(Phase::Failed {
            job,
            cause: FailureCause::Health,
            reason,
            halted,
            healthy_since: None,
        });
    }

    /// Returns whether every workload that was down after the update is also down in a fresh boot
    /// after an exact rollback. Without that boot, the failure could be a leftover of the update.
    fn is_failure_unrelated_to_update(&self, job: &Job, missing: &[String]) -> bool {
        // A rollback resets the reboot history, so any recorded reboot came after the rollback.
        let rebooted = self.state.reboots.last.is_some();
        job.rollback_result
            .as_ref()
            .is_some_and(|undone| undone.complete && undone.cause == FailureCause::Health)
            && self.state.rollback_notes.is_none()
            && rebooted
            && !job.missing.is_empty()
            && job.missing.iter().all(|name| missing.contains(name))
    }

    /// Rolls back after a failure that is confined to specific packages. The group is not halted,
    /// because the next plan leaves those packages out. The entire plan is rolled back, because it
    /// was meant to be installed as a unit.
    pub(super) fn roll_back_without_halt(&mut self, job: Job, reason: String) {
        self.deny_plan(&job, &reason);
        let job = Job {
            at_boot: false,
            recovers_from: None,
            halting: HaltPolicy::IfRollbackFails,
            ..job
        };
        self.enter_phase(Phase::Undoing {
            job,
            cause: FailureCause::Apply,
            reason,
            halted: true,
            attempts: 0,
        });
    }

    /// Handles `rebootctl accept`: an administrator accepts the node despite its failures, and the
    /// cycle goes on to confirm.
    pub(super) fn accept_failures(&mut self, accepted: FailureAcceptance) {
        let mut job = match self.state.phase.clone() {
            Phase::Failed { cause: FailureCause::Reboot, .. } => {
                return self.ignore_event(
                    "a requested reboot has not happened yet, but still might: reboot this machine manually (`systemctl reboot`)",
                );
            }
            Phase::Verifying { job, .. } | Phase::Failed { job, .. } => job,
            phase if phase.job_holding_slot().is_some() => {
                return self.ignore_event(
                    "a cycle is in progress, and no failure has been found yet: see `rebootctl explain`",
                );
            }
            _ => {
                return self.ignore_event(
                    "nothing to accept: no update or reboot has failed on this machine",
                );
            }
        };
        if accepted.allow
            && let Some(plan) = &job.plan
        {
            self.state.denied.remove(plan);
        }
        // An accepted failure must not halt the group, so mark the halt as done.
        if let Some(undone) = &mut job.rollback_result {
            undone.halted = true;
        }
        job.accepted = Some(accepted);
        self.enter_phase(Phase::Confirming { job });
    }

    /// Starts installing a newer update on a failed node once an administrator has resumed the
    /// group. The node skips the queue, because it still holds its lock slot and is out of service.
    pub(super) fn start_recovery_update(&mut self) {
        let Phase::Failed { job, cause, reason, .. } = &self.state.phase else { return };
        if !self.state.may_check_for_updates() || !gate::is_no_group_halted(&self.state) {
            return;
        }
        let next = gate::recovery_job(&self.state, self.policy, job);
        let may_begin =
            |next: &Job| gate::may_begin_cycle(&self.state, self.policy, self.now, next).is_ok();
        if let Some(next) = next.filter(may_begin) {
            let failed = Job { recovers_from: None, ..job.clone() };
            let failure = FailedCycle { job: failed, cause: *cause, reason: reason.clone() };
            let job = Job { recovers_from: Some(Box::new(failure)), ..next };
            self.enter_phase(Phase::Preflight { job });
        }
    }
}

/// Builds the reason for a failed health verification: the kernel on trial, the first failures,
/// their links to the update, the command that shows the first unit's log, and the `conclusion`.
fn health_failure_reason(report: &HealthReport, conclusion: &str) -> String {
    let ties = (!report.suspect_packages.is_empty()).then(|| {
        failure_reason::join_sentences_within_limit(
            &report.suspect_packages,
            MAX_UPDATE_EVIDENCE_BYTES,
        )
    });
    let log = report.missing_units().next().map(|unit| format!("log: journalctl -u {unit}"));
    let end =
        ties.iter().chain(&log).flat_map(|clause| ["; ", clause]).collect::<String>() + conclusion;
    let start = match &report.kernel {
        Some(KernelTrialStatus::Running { release }) => {
            format!("kernel {release} failed its trial: ")
        }
        Some(KernelTrialStatus::FellBack { .. }) | None => String::new(),
    };
    let failures = failure_reason::join_sentences_within_limit(
        &report.failing,
        failure_reason::MAX_FAILURE_REASON_BYTES.saturating_sub(start.len() + end.len()),
    );
    format!("{start}{failures}{end}")
}

/// Sends a recovery cycle that a reboot interrupted before it changed anything back to the `Failed`
/// phase. Returns any other phase unchanged.
pub(crate) fn restore_failure_if_recovery_interrupted(phase: Phase) -> Phase {
    match phase {
        Phase::Preflight { job: Job { recovers_from: Some(failure), .. } }
        | Phase::Draining { job: Job { recovers_from: Some(failure), .. } }
        | Phase::Recording { job: Job { recovers_from: Some(failure), .. } } => {
            phase_from_failed_cycle(*failure)
        }
        phase => phase,
    }
}
