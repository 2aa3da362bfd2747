//! The transitions for a failed node: naming the suspects, judging them after the rollback, recovering
//! with a newer update, and `rebootctl accept`.

use super::{StateMachine, phase_from_failed_cycle};
use crate::{
    change::Change,
    cycle::{
        event::InstallFailure,
        failure::{FailureStage, FirstFailure, Halt, RollbackScope},
        failure_reason, gate,
        quarantine::{Blame, SuspectEvidence},
        request::RequestOutcome,
        state::{DeniedPlan, FailedCycle, FailureAcceptance, FailureCause, Job, Phase},
        verdict::{Verdict, VerdictCode},
    },
    disturbance::Disturbance,
    health::{HealthReport, is_system_unit},
    quarantine::{
        judgement::{Judgement, OldVersions},
        proof::Proof,
        retry::FailedAttempt,
    },
    reason::Reason,
    reboot::kernel_trial::KernelTrialStatus,
};

/// The most bytes of a failure reason that may be spent on the evidence that links the failure to
/// the update.
const MAX_UPDATE_EVIDENCE_BYTES: usize = 180;
const NO_EVIDENCE: &str = "; the old version fails too, so this is no evidence against the update";

impl StateMachine<'_> {
    /// Denies the job's plan and enters the `Failed` phase, in which the node keeps its lock slot
    /// and halts the group.
    pub(super) fn fail_cycle(
        &mut self,
        mut job: Job,
        cause: FailureCause,
        reason: impl Into<Reason>,
    ) {
        let mut reason = reason.into();
        // An overdue reboot may still happen and install the plan, so keep `at_boot` in that case.
        job.at_boot &= cause == FailureCause::Reboot;
        job.recovers_from = None;
        if let Some(first) = job.first_failure() {
            let is_experiment =
                job.is_rolled_back() && cause == FailureCause::Health && !job.is_rollback();
            let link = if is_experiment {
                "the old version fails too"
            } else {
                "failed after the rollback"
            };
            reason = failure_reason::join_failure_reasons(&first.reason, link, &reason);
            job.failure_mut().need_halt();
        }
        let halted = job.failure_mut().halt == Halt::Written;
        self.deny_plan(&job, &reason);
        self.disarm_install_request();

        self.enter_phase(Phase::Failed { job, cause, reason, halted, healthy_since: None });
    }

    pub(super) fn deny_plan(&mut self, job: &Job, reason: &Reason) {
        // For a requested rollback, the executor denies the package versions instead.
        if let Some(plan) = job.plan.as_ref().filter(|_| !job.is_rollback()) {
            self.state.refused.take_if(|_| !job.is_contained());
            let denied = DeniedPlan {
                reason: failure_reason::shorten_failure_reason(reason),
                at: self.now.wall,
                quarantined: self.state.denied.get(plan).is_some_and(|denied| denied.quarantined),
            };
            self.state.denied.insert(plan.clone(), denied);
        }
    }

    pub(super) fn fail_installation(&mut self, job: Job, failure: InstallFailure) {
        let InstallFailure { reason, mut suspects, disturbances } = failure;
        let is_by_dpkg = !(suspects.is_empty() || job.at_boot || job.is_contained());
        let evidence = if is_by_dpkg { SuspectEvidence::Script } else { SuspectEvidence::Health };
        if job.is_booted_on_trial() {
            suspects = self.state.change_of(&job).iter().flat_map(Change::suspects).collect();
        }
        self.fail_cycle(
            job,
            FailureCause::Apply,
            failure_reason::with_disturbances(&reason, &disturbances),
        );
        let failed = FailedAttempt {
            suspects: suspects.iter().cloned().collect(),
            likely: suspects.into_iter().collect(),
            disturbances,
            ..FailedAttempt::default()
        };
        self.quarantine_failure(evidence, failed, Default::default());
    }

    pub(super) fn fail_interrupted_installation(&mut self, job: Job, reason: String) {
        self.fail_installation(
            job,
            InstallFailure { disturbances: vec![Disturbance::interruption()], ..reason.into() },
        );
    }

    /// Quarantines what may have made the machine unhealthy.
    pub(super) fn quarantine_unhealthy_update(&mut self, report: HealthReport) {
        let proof = match self.state.phase.job() {
            Some(job) if job.is_contained() => Proof::of_contained_failure(&report),
            _ => Proof::of_failure(&report, self.state.reboots.last.is_some()),
        };
        // The kernel's sources follow those of the workloads.
        let before_kernel = match report.kernel {
            Some(KernelTrialStatus::FellBack { .. }) => 0,
            Some(KernelTrialStatus::Running { .. }) => report.suspect_packages.len(),
            None => report.suspects.len(),
        };
        let failed = FailedAttempt {
            likely: report.suspects.iter().take(1).cloned().collect(),
            kernel: report.suspects.iter().skip(before_kernel).cloned().collect(),
            suspects: report.suspects.into_iter().collect(),
            disturbances: report.details.disturbances,
            proof,
            ..FailedAttempt::default()
        };
        let earlier = report.earlier.map_or_default(|earlier| earlier.versions);
        self.quarantine_failure(
            SuspectEvidence::Health,
            failed,
            [report.details.dependencies, earlier],
        );
    }

    /// Goes on after the machine has not become healthy in time.
    pub(super) fn fail_unhealthy(&mut self, mut job: Job, mut report: HealthReport) {
        let stage = job.stage().cloned();
        if let Some(FailureStage::RolledBack { first, unchanged, scope: RollbackScope::Suspects }) =
            stage.clone()
            && report.can_undo_more
            && job.is_contained()
        {
            let failure = job.failure_mut();
            failure.stage = FailureStage::Found { unchanged, scope: RollbackScope::All };
            let halted = failure.halt != Halt::Needed;
            return self.begin_undoing(job, first.cause, first.reason, halted);
        }
        job.prefers_new_versions &=
            job.first_failure().is_none() || !report.updated_containers_healthy;
        // What fails may belong to an earlier change. That is asked at first, and again after the job's own rollback.
        let is_settled = job.is_rolled_back()
            && job.halt() != Some(Halt::Needed)
            && !job.is_rollback()
            && !job.prefers_new_versions;
        if let Some(failure) =
            report.owner.take_if(|_| job.is_contained() && (stage.is_none() || is_settled))
        {
            return self.fail_owner(job, *failure);
        }
        job.adopt_earlier_updates(&report);
        if let FailureStage::Found { .. } = job.failure_mut().stage {
            let unchanged = unchanged_workloads(&job, &report);
            job.failure_mut().stage =
                FailureStage::Found { unchanged, scope: RollbackScope::Suspects };
        }
        if matches!(report.kernel, Some(KernelTrialStatus::Running { .. })) {
            self.note_failed_kernel(&mut job);
        } else {
            self.conclude_health_check(&mut job, &report);
            if job.is_cleared() {
                return self.enter_phase(Phase::Confirming { job });
            }
        }
        self.fail_cycle(job, FailureCause::Health, health_failure_reason(&report, ""));
        self.quarantine_unhealthy_update(report);
    }

    /// Acts on the last report of a health check: the machine is healthy, or has stayed unhealthy.
    pub(super) fn conclude_health_check(&mut self, job: &mut Job, report: &HealthReport) {
        self.note_losses(job, report);
        self.judge_old_versions(job, report);
    }

    /// Notes for the log and the request what is missing or unconfigured.
    fn note_losses(&mut self, job: &mut Job, report: &HealthReport) {
        job.lost = report.details.lost.first().cloned();
        // The automatic rollback of a failed update is no success anyway.
        let would_succeed =
            job.first_failure().is_none() || job.is_rollback() || self.wants_rollback();
        if let Some(name) = job.lost.as_ref().filter(|_| would_succeed) {
            let why = format!("{name} is gone: bring it back, or run `rebootctl accept`");
            self.note_request_outcome(RequestOutcome::Failed, why);
        }
        if let Some(package) = report.details.unconfigured.first() {
            let why = format!(
                "rolled back, but not finished: {package} is back, but cannot be configured: see `rebootctl status`"
            );
            self.note_request_outcome(RequestOutcome::Refused, why);
            let open = self.state.tracked_request.iter_mut().filter(|request| !request.has_ended);
            open.for_each(|request| request.unconfigured = Some(package.clone()));
        }
    }

    /// Has the suspects of `job` judged by how the machine does with the old versions.
    fn judge_old_versions(&mut self, job: &mut Job, report: &HealthReport) {
        let Some(Blame { entry: id, retried, .. }) = job.blame().cloned() else { return };
        let unconfigured = &report.details.unconfigured;
        let old = match job.stage() {
            Some(FailureStage::RolledBack { .. })
                if report.is_healthy() && unconfigured.is_empty() =>
            {
                OldVersions::Work
            }
            Some(FailureStage::RolledBack { unchanged, .. })
                if !unchanged.is_empty()
                    && report.has_only_named_failures()
                    && report.failing_workloads().eq(unchanged) =>
            {
                OldVersions::FailAlike
            }
            Some(FailureStage::RolledBack { .. }) => OldVersions::FailToo,
            // The old containers could not be started either.
            Some(FailureStage::NotRolledBack { .. }) if job.is_contained() => OldVersions::FailToo,
            None | Some(FailureStage::Found { .. } | FailureStage::NotRolledBack { .. }) => {
                OldVersions::NotTried
            }
            Some(FailureStage::Cleared { .. }) => return,
        };
        let mut is_cleared = old == OldVersions::FailAlike;
        self.state.quarantine.update_retries(|retry, entry| {
            if retry.entry == id || !entry.named_versions().is_disjoint(&retried) {
                // A package whose trigger has failed does not keep others from being installed.
                let packages = entry.versions.iter().flat_map(|version| &version.packages);
                retry.unconfigured =
                    packages.filter(|name| unconfigured.contains(*name)).cloned().collect();
                is_cleared &= retry.note_old_versions(entry, &retried, old) == Judgement::Untried;
            }
        });
        if is_cleared {
            self.clear_update(job, report);
        } else if report.is_healthy() {
            self.hand_over_if_never_run(&id);
        }
    }

    /// Lets the cycle end without the workloads that fail with the old versions too. The suspects stay quarantined.
    fn clear_update(&mut self, job: &mut Job, report: &HealthReport) {
        let (failure, reason) = (job.failure_mut(), health_failure_reason(report, NO_EVIDENCE));
        let first = FirstFailure { cause: FailureCause::Health, reason: reason.clone() };
        failure.stage = FailureStage::Cleared { first };
        // A halt that has been published still blames the update, so it is published again.
        if failure.halt == Halt::Written {
            failure.halt = Halt::Needed;
        }
        let notes = self.state.rollback_notes.take().map(|notes| notes.text.after("; "));
        let notes = Verdict::new(VerdictCode::RollbackNotes, reason.and(notes.unwrap_or_default()));
        self.state.rollback_notes = Some(notes.with_start_time(self.now.wall));
    }

    /// Starts to roll back the plan of a failed job. `halted`: the group is halted, or need not be.
    pub(super) fn begin_undoing(
        &mut self,
        job: Job,
        cause: FailureCause,
        reason: Reason,
        halted: bool,
    ) {
        // An administrator may have allowed the plan since it failed.
        self.ensure_denied(&job, &reason);
        self.enter_phase(Phase::Undoing { job, cause, reason, halted, attempts: 0 });
    }

    pub(crate) fn ensure_denied(&mut self, job: &Job, reason: &Reason) {
        if job.plan.as_ref().is_some_and(|plan| !self.state.denied.contains_key(plan)) {
            self.deny_plan(job, reason);
        }
    }

    /// Handles `rebootctl accept`: an administrator accepts the node despite its failures, and the
    /// cycle goes on to confirm.
    pub(super) fn accept_failures(&mut self, accepted: FailureAcceptance) {
        let mut job = match self.state.phase.clone() {
            Phase::Failed { cause: FailureCause::Reboot, .. } => {
                return self.ignore_event(
                    "a requested reboot has not happened yet, but still might: \
                     reboot this machine manually (`systemctl reboot`)",
                );
            }
            Phase::Verifying { job, .. } | Phase::Failed { job, .. } => job,
            phase if phase.job_holding_slot().is_some() => {
                return self.ignore_event(
                    "a cycle is in progress, and no failure has been found yet: \
                     see `rebootctl explain`",
                );
            }
            _ => {
                return self.ignore_event(
                    "nothing to accept: no update or reboot has failed on this machine",
                );
            }
        };
        if accepted.allow {
            self.acquit_update(&mut job, &accepted.by, "the machine was accepted with --allow");
        }
        // An accepted failure must not halt the group, so mark the halt as done.
        job.note_halt_written();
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

/// Returns the failing workloads of `report`, if nothing else fails and they are all unchanged: the update has not
/// replaced their programs, or their configuration was edited after their start.
fn unchanged_workloads(job: &Job, report: &HealthReport) -> Vec<String> {
    let is_changed = |name: &String| match &job.change {
        // A container may depend on the data of another one.
        Some(change) => {
            !is_system_unit(name)
                || change.item_restarting(name).is_some()
                || !report.suspects.is_empty()
        }
        None => {
            job.is_booted_on_trial()
                || (report.details.changed.contains(name) && !report.details.edited.contains(name))
        }
    };
    let are_unchanged =
        report.has_only_named_failures() && !report.details.workloads.iter().any(is_changed);
    report.failing_workloads().filter(|_| are_unchanged).cloned().collect()
}

/// Builds the reason for a failed health verification: the kernel on trial, the first failures,
/// their links to the update, the command that shows the first unit's log, and the `conclusion`.
fn health_failure_reason(report: &HealthReport, conclusion: &str) -> Reason {
    // A count of these would read like a second count of the failures.
    let (ties, _) =
        failure_reason::fit_sentences(&report.suspect_packages, MAX_UPDATE_EVIDENCE_BYTES);
    let mut end = Reason::from(if ties.is_empty() { ties } else { format!("; {ties}") });
    if let Some(unit) = report.missing_units().next() {
        end = end.with_log(format!("journalctl -u {unit}"));
    }
    let start = match &report.kernel {
        Some(KernelTrialStatus::Running { release }) => {
            format!("kernel {release} failed its trial: ")
        }
        Some(KernelTrialStatus::FellBack { .. }) | None => String::new(),
    };
    let start = Reason::from(start)
        .and(failure_reason::with_disturbances(&Reason::default(), &report.details.disturbances));
    let room = failure_reason::MAX_FAILURE_REASON_BYTES
        .saturating_sub(start.len() + end.len() + conclusion.len());
    failure_reason::join_reasons_within_limit(&report.failing, room)
        .after(start)
        .and(end)
        .and(conclusion)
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
