//! The job that one update cycle carries out, and the types that describe how the cycle ended.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    command::RunCommandCallerId,
    quarantine::{Blame, SuspectEvidence},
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "StoredJob", into = "StoredJob")]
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
    /// The rollback of the suspects alone was not enough.
    pub undoes_all: bool,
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
    /// The result of rolling back the plan, once a rollback has been attempted.
    pub rollback_result: Option<RollbackResult>,
    /// The workloads that were down when the plan failed, for comparison after the rollback. Empty unless
    /// they are [unchanged](super::consequence::Subject::Unchanged).
    pub missing: Vec<String>,
    pub halting: HaltPolicy,
    /// The job has set a halt, or has tried to.
    pub has_halted: bool,
    /// The rollback has shown that the update was not the cause of the failure.
    pub is_cleared: bool,
    /// Set when an administrator has accepted the machine despite failures.
    pub accepted: Option<FailureAcceptance>,
    /// The failed cycle that this job tries to recover from. The machine has been out of service
    /// since that failure.
    pub recovers_from: Option<Box<FailedCycle>>,
    /// The boot in which the machine was unhealthy with a kernel on trial.
    pub failed_kernel_boot: Option<BootId>,
    /// Set if the job has failed, and that has quarantined versions.
    pub blame: Option<Blame>,
    /// Says which data the plan converts, if any. Only an administrator can then roll it back.
    pub converts: Option<String>,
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

/// Whether a failure of the job halts the lock group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum HaltPolicy {
    /// Any failure halts the group immediately.
    #[default]
    Always,
    /// Halt the group only if the rollback fails. Used when the quarantine contains the failure,
    /// and when an administrator has requested the rollback.
    IfRollbackFails,
}

/// The form of a [`Job`] in the state file. No version sets more than one of `rehearsal`, `command`
/// and `rollback`.
#[allow(clippy::struct_excessive_bools, reason = "the state file format is fixed")]
#[derive(Serialize, Deserialize)]
struct StoredJob {
    plan: Option<PlanId>,
    reason: String,
    always_reboot: bool,
    now: bool,
    #[serde(default, skip_serializing_if = "is_false")]
    must_reboot: bool,
    #[serde(default)]
    at_boot: bool,
    #[serde(default)]
    image: bool,
    #[serde(default)]
    undone: Option<RollbackResult>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String>,
    #[serde(default, skip_serializing_if = "is_false")]
    alone: bool,
    #[serde(default, skip_serializing_if = "is_false")]
    has_halted: bool,
    #[serde(default, skip_serializing_if = "is_false")]
    cleared: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    accepted: Option<FailureAcceptance>,
    #[serde(default, skip_serializing_if = "is_false")]
    rehearsal: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    command: Option<RunCommandCallerId>,
    #[serde(default, skip_serializing_if = "is_false")]
    rollback: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cures: Option<Box<FailedCycle>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failed_kernel_boot: Option<BootId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    blame: Option<Blame>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    converts: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    containers: Option<StoredContainedJob>,
}

#[derive(Serialize, Deserialize)]
struct StoredContainedJob {
    update: Box<Change>,
    follows: Option<Box<Job>>,
    prefers_new_images: bool,
    #[serde(default, skip_serializing_if = "is_false")]
    undoes_all: bool,
}

impl From<StoredJob> for Job {
    fn from(stored: StoredJob) -> Self {
        let purpose = match stored.command {
            Some(caller) => JobPurpose::Command(caller),
            None if stored.rollback => JobPurpose::Rollback,
            None if stored.rehearsal => JobPurpose::Rehearsal,
            None => JobPurpose::Update,
        };
        let own = match stored.containers {
            Some(StoredContainedJob { update, follows, prefers_new_images, undoes_all }) => Self {
                follows,
                prefers_new_versions: prefers_new_images,
                undoes_all,
                ..Self::for_change(&update)
            },
            None if stored.image => Self { kind: ChangeKind::SystemImage, ..Self::default() },
            None => Self::default(),
        };
        Self {
            purpose,
            plan: stored.plan.or(own.plan),
            reason: stored.reason,
            always_reboot: stored.always_reboot,
            must_reboot: stored.must_reboot,
            immediate: stored.now,
            at_boot: stored.at_boot,
            rollback_result: stored.undone,
            missing: stored.missing,
            halting: if stored.alone { HaltPolicy::IfRollbackFails } else { HaltPolicy::Always },
            has_halted: stored.has_halted,
            is_cleared: stored.cleared,
            accepted: stored.accepted,
            recovers_from: stored.cures,
            failed_kernel_boot: stored.failed_kernel_boot,
            blame: stored.blame,
            converts: stored.converts,
            ..own
        }
    }
}

impl From<Job> for StoredJob {
    fn from(job: Job) -> Self {
        Self {
            image: job.kind == ChangeKind::SystemImage,
            rehearsal: job.purpose == JobPurpose::Rehearsal,
            command: job.run_command_caller().cloned(),
            rollback: job.is_rollback(),
            containers: job.change.map(|update| StoredContainedJob {
                update,
                follows: job.follows,
                prefers_new_images: job.prefers_new_versions,
                undoes_all: job.undoes_all,
            }),
            alone: job.halting == HaltPolicy::IfRollbackFails,
            plan: job.plan,
            reason: job.reason,
            always_reboot: job.always_reboot,
            must_reboot: job.must_reboot,
            now: job.immediate,
            at_boot: job.at_boot,
            undone: job.rollback_result,
            missing: job.missing,
            has_halted: job.has_halted,
            cleared: job.is_cleared,
            accepted: job.accepted,
            cures: job.recovers_from,
            failed_kernel_boot: job.failed_kernel_boot,
            blame: job.blame,
            converts: job.converts,
        }
    }
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes the field by reference")]
pub(crate) fn is_false(value: &bool) -> bool {
    !value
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

/// The result of an attempt to roll back a plan.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RollbackResult {
    /// The failure that led to the rollback.
    pub cause: FailureCause,
    /// A human-readable reason for the rollback.
    pub reason: Reason,
    /// Whether the node has exactly its previous packages again. False if the rollback was
    /// impossible or did not finish.
    pub complete: bool,
    /// Whether the group's halt has been written to the lock store, or is not needed.
    pub halted: bool,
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

/// The step at which a cycle failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureCause {
    /// The packages could not be installed.
    Apply,
    /// The requested reboot did not happen. It still might, so the node keeps its lock slot until
    /// it reboots or an administrator intervenes.
    Reboot,
    /// The node did not become healthy.
    Health,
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
            && self.rollback_result.is_none()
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

    /// Returns what has named the suspects of the job's failure, if that can spare the group a halt.
    pub(crate) fn evidence(&self) -> Option<SuspectEvidence> {
        self.blame.as_ref()?.evidence
    }

    /// Returns whether a kernel that has failed its trial still runs in `boot`.
    #[must_use]
    pub fn must_leave_kernel(&self, boot: &BootId) -> bool {
        self.failed_kernel_boot.as_ref() == Some(boot)
    }

    /// Returns whether this job has a system image that is, or will be, on trial and has not been
    /// rolled back. A reboot abandons such an image unless it was confirmed.
    #[must_use]
    pub(crate) fn is_image_trial(&self) -> bool {
        self.is_booted_on_trial() && self.plan.is_some() && self.rollback_result.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_jobs_round_trip_unchanged() {
        let command = JobPurpose::Command(RunCommandCallerId("admin".to_owned()));
        for (purpose, flags) in [
            (JobPurpose::Update, r#""image":false,"undone":null"#),
            (JobPurpose::Update, r#""image":false,"undone":null,"missing":["web"],"alone":true"#),
            (JobPurpose::Update, r#""image":true,"undone":null"#),
            (JobPurpose::Rehearsal, r#""image":false,"undone":null,"rehearsal":true"#),
            (command, r#""image":false,"undone":null,"command":"admin""#),
            (JobPurpose::Rollback, r#""image":false,"undone":null,"alone":true,"rollback":true"#),
        ] {
            for bits in 0..8 {
                let [reboot, now, boot] = [1, 2, 4].map(|bit| bits & bit != 0);
                let stored = format!(
                    r#"{{"plan":null,"reason":"r","always_reboot":{reboot},"now":{now},"at_boot":{boot},{flags}}}"#
                );
                let job: Job = serde_json::from_str(&stored).unwrap();
                assert_eq!(job.purpose, purpose);
                assert_eq!(job.is_booted_on_trial(), flags.contains(r#""image":true"#));
                assert_eq!([job.always_reboot, job.immediate, job.at_boot], [reboot, now, boot]);
                assert_eq!(job.halting == HaltPolicy::IfRollbackFails, flags.contains("alone"));
                assert_eq!(serde_json::to_string(&job).unwrap(), stored);
            }
        }
    }
}
