//! The job that one update cycle carries out, and the types that describe how the cycle ended.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    command::RunCommandCallerId,
    failure::{Failure, FailureCause, FailureStage, FirstFailure, Halt},
    quarantine::Blame,
};
use crate::{
    change::{Change, ChangeKind, Restarts},
    health::HealthReport,
    packages::plan::PlanId,
    reason::Reason,
    time::BootId,
};

/// The work of one cycle: an update, a reboot, a rollback or an administrator's command.
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Job {
    pub purpose: JobPurpose,
    /// The id of the change to apply or to roll back, if any.
    pub plan: Option<PlanId>,
    pub kind: ChangeKind,
    /// That change, unless it is a plan.
    pub change: Option<Box<Change>>,
    /// The first job of the cycle, if that was another one. It has been confirmed.
    pub follows: Option<Box<Job>>,
    /// The change's own workloads were healthy with the new versions, and have not been with the old ones since.
    pub prefers_new_versions: bool,
    /// A human-readable reason for the cycle.
    pub reason: String,
    /// Reboot even if nothing requires it, because an administrator requested a reboot.
    pub always_reboot: bool,
    /// A deferral does not apply to the job's reboots: its plan needs one, or one was requested.
    pub must_reboot: bool,
    /// Do not wait for a maintenance window, because an administrator asked for immediate action,
    /// or the machine has to leave a failed kernel.
    pub immediate: bool,
    /// The plan is installed offline during a dedicated boot, whose result is not known yet.
    pub at_boot: bool,
    pub failure: Option<Failure>,
    /// Set when an administrator has accepted the machine despite failures.
    pub accepted: Option<FailureAcceptance>,
    /// The failed cycle that this job tries to recover from. The machine has been out of service
    /// since that failure.
    pub recovers_from: Option<Box<FailedCycle>>,
    /// Says which data the plan converts, if any. Only an administrator can then roll it back.
    pub converts: Option<String>,
    /// Names something that was still missing when the health check had ended.
    pub lost: Option<String>,
}

/// The kind of work that a cycle does while the machine is out of service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum JobPurpose {
    /// Installs the change if there is one, and reboots if that is needed or requested.
    #[default]
    Update,
    /// Rolls back a plan that is installed and confirmed, at an administrator's request.
    Rollback,
    /// Reboots without installing anything, to test whether all workloads come back.
    Rehearsal,
    /// Waits while this `rebootctl run` caller runs its command, and installs nothing.
    Command(RunCommandCallerId),
}

/// A failed cycle, kept so that the node can return to the `Failed` phase if a recovery attempt is
/// aborted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FailedCycle {
    pub job: Job,
    pub cause: FailureCause,
    /// A human-readable description of the failure.
    pub reason: Reason,
}

/// An administrator's decision to accept a machine although workloads or health checks are failing
/// (`rebootctl accept`).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FailureAcceptance {
    /// The administrator who accepted the machine.
    pub by: String,
    /// The administrator's explanation. May be empty.
    pub why: String,
    pub at: Timestamp,
    /// The failures that were accepted, one sentence each.
    #[serde(rename = "what")]
    pub failures: Vec<String>,
    /// Whether the failed update may be tried again on this machine.
    pub allow: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CycleOutcome {
    /// The job was carried out, including any reboot, and the node is healthy.
    Done,
    /// The plan was rolled back, and the node is healthy on its previous packages.
    RolledBack,
    /// The lock slot was released before anything was changed.
    #[serde(rename = "gave-back")]
    Aborted,
}

impl Job {
    #[must_use]
    pub fn for_change(change: &Change) -> Self {
        Self {
            plan: Some(change.id.clone()),
            kind: change.kind,
            change: Some(Box::new(change.clone())),
            reason: change.job_reason(),
            converts: change.converts.clone(),
            ..Self::default()
        }
    }

    /// Returns whether the job restarts only the workloads of its own change, and so never reboots.
    #[must_use]
    pub fn is_contained(&self) -> bool {
        self.kind.is_contained()
    }

    /// Returns the id of the packages or the system image that the job installs or rolls back.
    #[must_use]
    pub fn system_plan(&self) -> Option<&PlanId> {
        self.plan.as_ref().filter(|_| !self.is_contained())
    }

    /// Makes a failed job that has only rebooted roll back the updates that `report` blames.
    pub(crate) fn adopt_earlier_updates(&mut self, report: &HealthReport) {
        if self.purpose == JobPurpose::Update
            && self.plan.is_none()
            && self.first_failure().is_none()
        {
            self.plan = report.earlier.as_ref().map(|earlier| earlier.newest.clone());
        }
    }

    #[must_use]
    pub fn is_rollback(&self) -> bool {
        self.purpose == JobPurpose::Rollback
    }

    pub(crate) fn is_booted_on_trial(&self) -> bool {
        self.kind.restarts() == Restarts::Machine
    }

    /// Returns the `rebootctl run` caller, if this job runs a command.
    #[must_use]
    pub fn run_command_caller(&self) -> Option<&RunCommandCallerId> {
        if let JobPurpose::Command(caller) = &self.purpose { Some(caller) } else { None }
    }

    pub(crate) fn failure_mut(&mut self) -> &mut Failure {
        self.failure.get_or_insert_default()
    }

    /// Notes the end of the rollback for a failure. `halted`: the group is halted, or need not be.
    pub fn note_rollback(
        &mut self,
        cause: FailureCause,
        reason: &Reason,
        is_complete: bool,
        halted: bool,
    ) {
        let (failure, first) = (self.failure_mut(), FirstFailure { cause, reason: reason.clone() });
        failure.halt = match (failure.halt, halted, is_complete) {
            (Halt::Spared, true, true) => Halt::Spared,
            (Halt::Spared, ..) | (_, false, _) => Halt::Needed,
            (Halt::Needed | Halt::Written, true, _) => Halt::Written,
        };
        failure.stage = match std::mem::take(&mut failure.stage) {
            FailureStage::Found { unchanged, scope } if is_complete => {
                FailureStage::RolledBack { first, unchanged, scope }
            }
            _ => FailureStage::NotRolledBack { first },
        };
    }

    pub fn note_halt_written(&mut self) {
        if self.first_failure().is_some() && self.halt() == Some(Halt::Needed) {
            self.failure_mut().halt = Halt::Written;
        }
    }

    #[must_use]
    pub fn stage(&self) -> Option<&FailureStage> {
        Some(&self.failure.as_ref()?.stage)
    }

    /// Returns the failure that has led to a rollback, once that has ended, in success or not.
    #[must_use]
    pub fn first_failure(&self) -> Option<&FirstFailure> {
        self.stage()?.first()
    }

    /// Returns whether the machine has its old versions again.
    #[must_use]
    pub fn is_rolled_back(&self) -> bool {
        matches!(self.stage(), Some(FailureStage::RolledBack { .. } | FailureStage::Cleared { .. }))
    }

    pub(crate) fn is_cleared(&self) -> bool {
        matches!(self.stage(), Some(FailureStage::Cleared { .. }))
    }

    pub(crate) fn halt(&self) -> Option<Halt> {
        Some(self.failure.as_ref()?.halt)
    }

    #[must_use]
    pub fn has_sent_halt(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.has_sent_halt)
    }

    pub(crate) fn blame(&self) -> Option<&Blame> {
        self.failure.as_ref()?.blame.as_ref()
    }

    pub(crate) fn failed_kernel_boot(&self) -> Option<&BootId> {
        self.failure.as_ref()?.kernel_boot.as_ref()
    }

    /// Returns whether a kernel that has failed its trial still runs in `boot`.
    #[must_use]
    pub fn must_leave_kernel(&self, boot: &BootId) -> bool {
        self.failed_kernel_boot() == Some(boot)
    }

    /// Returns whether this job has a system image that is, or will be, on trial and has not been
    /// rolled back. A reboot abandons such an image unless it was confirmed.
    #[must_use]
    pub(crate) fn is_image_trial(&self) -> bool {
        self.is_booted_on_trial() && self.plan.is_some() && self.first_failure().is_none()
    }
}
