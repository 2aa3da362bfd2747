//! The operations that each kind of change implements.

use std::collections::BTreeMap;

use async_trait::async_trait;
use lockkeeper_api::{
    error::Error,
    executor::{InstallReport, RollbackReply},
    rollback::RollbackPreview,
};
use lockkeeper_core::{
    change::{Change, ChangeKind, offer::Admission},
    health::HealthReport,
    packages::version::NamedVersion,
};
use lockkeeper_packages::ExpectedPlanState;
use lockkeeper_workloads::container_images::pull::ImagePullReport;

use super::store::ConfirmedChange;
use crate::{
    baseline::BaselineViolation, context::ExecutorContext, error::WorkloadError,
    object::SharedExecutorState as Executor, rules::UpdateSettings,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UndoCause {
    Failure,
    /// An administrator's request, after the change was confirmed.
    Request,
}

pub(crate) struct Failure {
    pub text: String,
    pub cause: LikelyCause,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LikelyCause {
    /// The failure came soon after the update, and no person has touched the workload since.
    Update,
    /// A person has edited the workload's configuration since the update.
    Configuration,
    Unknown,
}

/// By the name of the workload.
pub(crate) type Failures = BTreeMap<String, Failure>;

/// One health poll, to which each change of the job adds what it knows.
pub(crate) struct HealthPoll {
    pub report: HealthReport,
    pub violations: Vec<BaselineViolation>,
    pub expected: ExpectedPlanState,
}

impl HealthPoll {
    /// After a failure, the old versions pass too, and no more suspects are needed.
    pub fn has_failed_before(&self) -> bool {
        self.expected == ExpectedPlanState::InstalledOrRolledBack
    }
}

/// Each method can be repeated, and finishes what an interrupted call has begun.
#[async_trait]
pub(crate) trait Updater: Sync {
    fn kind(&self) -> ChangeKind;

    /// Looks for new versions in the background, and applies [the rules](super::rules) to them. Notes go into `report`.
    /// Packages and system images are found by `Check`, because a channel's release chooses between them.
    async fn find(
        &self,
        _: &ExecutorContext,
        _: &UpdateSettings,
        _report: &mut ImagePullReport,
    ) -> Result<Vec<Admission>, WorkloadError> {
        Ok(Vec::new())
    }

    /// Returns the versions in use, for a canary to publish. The agent lists packages itself.
    async fn running(&self, _: &ExecutorContext) -> Result<Vec<NamedVersion>, WorkloadError> {
        Ok(Vec::new())
    }

    /// Downloads and verifies what has only been found so far, and prepares its rollback.
    async fn stage(&self, _: &Executor, _: &Change) -> Result<(), Error> {
        Ok(())
    }

    /// Returns the change that the current job has begun, unless that is a stored plan.
    fn begun(&self, _: &ExecutorContext) -> Result<Option<Change>, WorkloadError> {
        Ok(None)
    }

    async fn apply(&self, executor: &Executor, change: &Change) -> Result<InstallReport, Error>;

    /// Adds the change's own failures to `poll`, and names the suspects for all.
    async fn judge(
        &self,
        executor: &Executor,
        change: &Change,
        poll: &mut HealthPoll,
    ) -> Result<(), Error>;

    /// Returns the workloads of a confirmed change that have failed since, apart from systemd's services.
    async fn find_crashes(
        &self,
        _: &ExecutorContext,
        _: &ConfirmedChange,
    ) -> Result<Failures, WorkloadError> {
        Ok(Failures::new())
    }

    /// Lists what [`Self::undo`] would change, and says why it cannot, if that is known beforehand.
    async fn preview_undo(&self, _: &Executor, change: &Change) -> Result<RollbackPreview, Error> {
        Ok(RollbackPreview::of(change))
    }

    async fn undo(
        &self,
        executor: &Executor,
        change: &Change,
        cause: UndoCause,
    ) -> Result<RollbackReply, Error>;

    /// Lets the next [`Self::undo`] go on with what the last one has failed at, or left out.
    fn reopen(&self, _: &ExecutorContext, _: &Change) -> Result<(), Error> {
        Ok(())
    }

    /// Makes the change, or its rollback, permanent, and cleans up. Returns false if a change that
    /// was [begun](Self::begun) is not installed.
    async fn confirm(&self, executor: &Executor, change: &Change) -> Result<bool, Error>;
}
