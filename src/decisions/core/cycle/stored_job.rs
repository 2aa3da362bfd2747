//! The form of a [`Job`] in the state file.

use std::ops::Not;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{
    command::RunCommandCallerId,
    failure::{Failure, FailureCause, FailureStage, FirstFailure, Halt, RollbackScope},
    job::{FailedCycle, FailureAcceptance, Job, JobPurpose},
    quarantine::Blame,
};
use crate::{
    change::{Change, ChangeKind},
    packages::plan::PlanId,
    reason::Reason,
    time::BootId,
};

/// No version sets more than one of `rehearsal`, `command` and `rollback`.
#[allow(clippy::struct_excessive_bools, reason = "the state file format is fixed")]
#[derive(Serialize, Deserialize)]
struct StoredJob {
    plan: Option<PlanId>,
    reason: String,
    always_reboot: bool,
    now: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    must_reboot: bool,
    #[serde(default)]
    at_boot: bool,
    #[serde(default)]
    image: bool,
    #[serde(default)]
    undone: Option<StoredRollback>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String>,
    #[serde(default, skip_serializing_if = "Not::not")]
    alone: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    has_halted: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    cleared: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    accepted: Option<FailureAcceptance>,
    #[serde(default, skip_serializing_if = "Not::not")]
    rehearsal: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    command: Option<RunCommandCallerId>,
    #[serde(default, skip_serializing_if = "Not::not")]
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
    lost: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    containers: Option<StoredContainedJob>,
}

#[derive(Serialize, Deserialize)]
struct StoredContainedJob {
    update: Box<Change>,
    follows: Option<Box<Job>>,
    prefers_new_images: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    undoes_all: bool,
}

#[derive(Serialize, Deserialize)]
struct StoredRollback {
    cause: FailureCause,
    reason: Reason,
    complete: bool,
    halted: bool,
}

impl<'de> Deserialize<'de> for Job {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        StoredJob::deserialize(deserializer).map(Self::from)
    }
}

impl Serialize for Job {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        StoredJob::from(self.clone()).serialize(serializer)
    }
}

impl From<StoredJob> for Job {
    fn from(stored: StoredJob) -> Self {
        let purpose = match stored.command {
            Some(caller) => JobPurpose::Command(caller),
            None if stored.rollback => JobPurpose::Rollback,
            None if stored.rehearsal => JobPurpose::Rehearsal,
            None => JobPurpose::Update,
        };
        let undoes_all = stored.containers.as_ref().is_some_and(|contained| contained.undoes_all);
        let scope = if undoes_all { RollbackScope::All } else { RollbackScope::Suspects };
        let halt = match (stored.undone.as_ref().map(|undone| undone.halted), stored.alone) {
            (Some(false), _) | (None, false) => Halt::Needed,
            (Some(true), false) => Halt::Written,
            (_, true) => Halt::Spared,
        };
        let stage = match stored.undone {
            None => FailureStage::Found { unchanged: stored.missing, scope },
            Some(StoredRollback { cause, reason, complete, .. }) => {
                let first = FirstFailure { cause, reason };
                match (complete, stored.cleared) {
                    (false, _) => FailureStage::NotRolledBack { first },
                    (true, true) => FailureStage::Cleared { first },
                    (true, false) => {
                        FailureStage::RolledBack { first, unchanged: stored.missing, scope }
                    }
                }
            }
        };
        let failure = Failure {
            stage,
            halt,
            has_sent_halt: stored.has_halted,
            blame: stored.blame,
            kernel_boot: stored.failed_kernel_boot,
        };
        let base = match stored.containers {
            Some(StoredContainedJob { update, follows, prefers_new_images, .. }) => Self {
                follows,
                prefers_new_versions: prefers_new_images,
                ..Self::for_change(&update)
            },
            None if stored.image => Self { kind: ChangeKind::SystemImage, ..Self::default() },
            None => Self::default(),
        };
        Self {
            purpose,
            plan: stored.plan.or(base.plan),
            reason: stored.reason,
            always_reboot: stored.always_reboot,
            must_reboot: stored.must_reboot,
            immediate: stored.now,
            at_boot: stored.at_boot,
            failure: Some(failure).filter(|failure| *failure != Failure::default()),
            accepted: stored.accepted,
            recovers_from: stored.cures,
            converts: stored.converts,
            lost: stored.lost,
            ..base
        }
    }
}

impl From<Job> for StoredJob {
    fn from(job: Job) -> Self {
        let Failure { stage, halt, has_sent_halt, blame, kernel_boot } =
            job.failure.clone().unwrap_or_default();
        let undone = stage.first().cloned().map(|FirstFailure { cause, reason }| StoredRollback {
            cause,
            reason,
            complete: job.is_rolled_back(),
            halted: halt != Halt::Needed,
        });
        let cleared = matches!(stage, FailureStage::Cleared { .. });
        let (missing, undoes_all) = match stage {
            FailureStage::Found { unchanged, scope }
            | FailureStage::RolledBack { unchanged, scope, .. } => {
                (unchanged, scope == RollbackScope::All)
            }
            FailureStage::NotRolledBack { .. } | FailureStage::Cleared { .. } => {
                (Vec::new(), false)
            }
        };
        Self {
            image: job.kind == ChangeKind::SystemImage,
            rehearsal: job.purpose == JobPurpose::Rehearsal,
            command: job.run_command_caller().cloned(),
            rollback: job.is_rollback(),
            containers: job.change.map(|update| StoredContainedJob {
                update,
                follows: job.follows,
                prefers_new_images: job.prefers_new_versions,
                undoes_all,
            }),
            alone: halt == Halt::Spared,
            plan: job.plan,
            reason: job.reason,
            always_reboot: job.always_reboot,
            must_reboot: job.must_reboot,
            now: job.immediate,
            at_boot: job.at_boot,
            undone,
            missing,
            has_halted: has_sent_halt,
            cleared,
            accepted: job.accepted,
            cures: job.recovers_from,
            failed_kernel_boot: kernel_boot,
            blame,
            converts: job.converts,
            lost: job.lost,
        }
    }
}
