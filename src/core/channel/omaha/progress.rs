//! Derives the update progress to report to an Omaha server from changes of the agent's state.

use semver::Version;

use super::event::{OmahaErrorCode, OmahaEventResult, OmahaEventType};
use crate::cycle::state::{CycleOutcome, FailureCause, Job, Phase, PreparationTask, State};

/// A step in an update's progress that is reported to an Omaha server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateProgress {
    DownloadStarted,
    DownloadFailed,
    /// The update is downloaded and verified.
    Downloaded,
    /// The update is installed. The node reboots next, or goes straight to its health checks.
    Installed,
    /// The node passed its health checks after the update.
    Healthy,
    /// The node postponed the update without changing anything.
    Deferred,
    /// The update failed on this node.
    Failed(FailureCause),
    /// The node was rolled back to its previous release.
    RolledBack,
    /// The update was started but will not be continued.
    Abandoned,
}

impl UpdateProgress {
    /// Returns the Omaha event type, result and error code for this progress.
    #[must_use]
    pub const fn event_codes(self) -> (OmahaEventType, OmahaEventResult, Option<OmahaErrorCode>) {
        match self {
            Self::DownloadStarted => {
                (OmahaEventType::DownloadStarted, OmahaEventResult::Success, None)
            }
            Self::Downloaded => (OmahaEventType::DownloadFinished, OmahaEventResult::Success, None),
            // Do not send event 3/1: Nebraska treats it as the end of the update, except for
            // Flatcar's own application.
            Self::Installed => (OmahaEventType::Installed, OmahaEventResult::Success, None),
            Self::Healthy => (OmahaEventType::Update, OmahaEventResult::SuccessRebooted, None),
            Self::Deferred => (OmahaEventType::Update, OmahaEventResult::Deferred, None),
            Self::DownloadFailed => {
                (OmahaEventType::Update, OmahaEventResult::Error, Some(OmahaErrorCode::Download))
            }
            Self::Failed(FailureCause::Apply) => {
                (OmahaEventType::Update, OmahaEventResult::Error, Some(OmahaErrorCode::Install))
            }
            Self::RolledBack => {
                (OmahaEventType::Update, OmahaEventResult::Error, Some(OmahaErrorCode::RolledBack))
            }
            Self::Failed(FailureCause::Reboot | FailureCause::Health) | Self::Abandoned => {
                (OmahaEventType::Update, OmahaEventResult::Error, Some(OmahaErrorCode::Other))
            }
        }
    }
}

/// Returns the update progress between two agent states, in the order in which to report it.
#[must_use]
pub fn progress_between(old: &State, new: &State) -> Vec<UpdateProgress> {
    [download_progress(old, new), cycle_progress(&old.phase, &new.phase)]
        .into_iter()
        .flatten()
        .collect()
}

fn download_progress(old: &State, new: &State) -> Option<UpdateProgress> {
    match (&old.preparation.task, &new.preparation.task) {
        (PreparationTask::Staging { plan, .. }, PreparationTask::Staging { plan: same, .. })
            if plan.id == same.id =>
        {
            None
        }
        (_, PreparationTask::Staging { .. }) => Some(UpdateProgress::DownloadStarted),
        (PreparationTask::Staging { plan, .. }, _) => {
            let is_staged = new.staged.as_ref().is_some_and(|staged| staged.plan.id == plan.id);
            if is_staged {
                Some(UpdateProgress::Downloaded)
            } else {
                // A download that an agent restart interrupted is not a failure: it simply starts
                // again.
                (new.preparation.failures > old.preparation.failures)
                    .then_some(UpdateProgress::DownloadFailed)
            }
        }
        _ => None,
    }
}

fn cycle_progress(old: &Phase, new: &Phase) -> Option<UpdateProgress> {
    let installs_plan =
        |phase: &Phase| phase.job().is_some_and(|job| job.plan.is_some() && !job.is_rollback());
    if old.name() == new.name() || !installs_plan(old) {
        return None;
    }
    let is_before_rollback = |job: &Job| job.rollback_result.is_none();
    match (old, new) {
        (_, Phase::Failed { job, cause, .. }) if is_before_rollback(job) => {
            Some(UpdateProgress::Failed(*cause))
        }
        (Phase::Undoing { .. }, Phase::Deciding { .. }) => Some(UpdateProgress::RolledBack),
        (Phase::Deciding { .. }, Phase::Rebooting { job, .. } | Phase::Restoring { job })
            if is_before_rollback(job) =>
        {
            Some(UpdateProgress::Installed)
        }
        // The node rebooted to install the update, but nothing was changed.
        (Phase::Applying { .. }, Phase::Restoring { .. }) => Some(UpdateProgress::Deferred),
        (Phase::Returning { .. }, Phase::Releasing { .. }) => None,
        (_, Phase::Returning { ended, .. } | Phase::Releasing { ended, .. }) => match ended {
            CycleOutcome::Done => Some(UpdateProgress::Healthy),
            CycleOutcome::Aborted => Some(UpdateProgress::Deferred),
            CycleOutcome::RolledBack => None,
        },
        _ => None,
    }
}

/// An event that reports an update's progress to an Omaha server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OmahaEvent {
    pub kind: OmahaEventType,
    pub outcome: OmahaEventResult,
    /// The error code, set if `outcome` is [`OmahaEventResult::Error`].
    pub code: Option<OmahaErrorCode>,
    /// The release that ran before the update, or `None` if there was none.
    pub previous: Option<Version>,
    /// The release that the update installs, if known.
    pub next: Option<Version>,
}

impl OmahaEvent {
    /// Creates an event that tells the server that no update is in progress on this node.
    #[must_use]
    pub fn abandoned(current: Option<&Version>) -> Self {
        let (kind, outcome, code) = UpdateProgress::Abandoned.event_codes();
        Self { kind, outcome, code, previous: current.cloned(), next: None }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::{
        cycle::{
            effect::EffectId,
            state::{RollbackResult, StagedPlan},
        },
        packages::plan::{Plan, testing},
        time::{BootId, MonotonicTime, Now},
    };

    fn state() -> State {
        let now = Now { wall: Timestamp::UNIX_EPOCH, mono: MonotonicTime(0) };
        State::new("n".to_owned(), BootId("b".to_owned()), now)
    }

    fn plan() -> Plan {
        let change = testing::change("tool", "amd64", None, "1");
        Plan::new(vec![change]).unwrap()
    }

    fn staging() -> State {
        let task =
            PreparationTask::Staging { id: EffectId(1), plan: plan(), choice: String::new() };
        let mut state = state();
        state.preparation.task = task;
        state
    }

    fn job() -> Job {
        Job {
            plan: Some(plan().id),
            reason: String::new(),
            always_reboot: false,
            immediate: false,
            at_boot: false,
            ..Job::default()
        }
    }

    fn rolled_back_job() -> Job {
        let reason = String::new();
        let undone =
            RollbackResult { cause: FailureCause::Health, reason, complete: true, halted: true };
        Job { rollback_result: Some(undone), ..job() }
    }

    fn rebooting(job: Job) -> Phase {
        Phase::Rebooting { job, boot: BootId("b".to_owned()), reasons: Vec::new(), requests: 0 }
    }

    fn failed(job: Job, cause: FailureCause) -> Phase {
        Phase::Failed { job, cause, reason: String::new(), halted: false, healthy_since: None }
    }

    #[test]
    fn download_reports_its_start_and_one_result() {
        assert_eq!(progress_between(&state(), &staging()), [UpdateProgress::DownloadStarted]);
        assert_eq!(progress_between(&staging(), &staging()), []);
        let mut staged = state();
        staged.staged =
            Some(StagedPlan { plan: plan(), at: Timestamp::UNIX_EPOCH, choice: String::new() });
        assert_eq!(progress_between(&staging(), &staged), [UpdateProgress::Downloaded]);
        let mut failed = state();
        failed.preparation.failures = 1;
        assert_eq!(progress_between(&staging(), &failed), [UpdateProgress::DownloadFailed]);
        assert_eq!(
            progress_between(&staging(), &state()),
            [],
            "an agent restart is not a failed download"
        );
    }

    #[test]
    fn each_cycle_transition_is_reported_once() {
        let applying = Phase::Applying { job: job(), attempts: 1 };
        let verifying = Phase::Verifying { job: job(), healthy_since: None, failing: Vec::new() };
        let undoing = |job| Phase::Undoing {
            job,
            cause: FailureCause::Health,
            reason: String::new(),
            halted: true,
            attempts: 1,
        };
        let deciding = |job| Phase::Deciding { job };
        let returning = |job, ended| Phase::Returning { job, ended };
        let gave_back = CycleOutcome::Aborted;
        for (old, new, expected) in [
            (applying.clone(), deciding(job()), None),
            (deciding(job()), rebooting(job()), Some(UpdateProgress::Installed)),
            (deciding(job()), Phase::Restoring { job: job() }, Some(UpdateProgress::Installed)),
            (rebooting(job()), Phase::Restoring { job: job() }, None),
            (
                Phase::Confirming { job: job() },
                returning(job(), CycleOutcome::Done),
                Some(UpdateProgress::Healthy),
            ),
            (
                returning(job(), CycleOutcome::Done),
                Phase::Releasing { job: job(), ended: CycleOutcome::Done },
                None,
            ),
            (
                applying.clone(),
                failed(job(), FailureCause::Apply),
                Some(UpdateProgress::Failed(FailureCause::Apply)),
            ),
            (
                verifying,
                failed(job(), FailureCause::Health),
                Some(UpdateProgress::Failed(FailureCause::Health)),
            ),
            (failed(job(), FailureCause::Health), failed(job(), FailureCause::Health), None),
            (failed(job(), FailureCause::Health), undoing(job()), None),
            (undoing(job()), deciding(rolled_back_job()), Some(UpdateProgress::RolledBack)),
            (undoing(job()), failed(rolled_back_job(), FailureCause::Health), None),
            (deciding(rolled_back_job()), Phase::Restoring { job: rolled_back_job() }, None),
            (
                Phase::Confirming { job: rolled_back_job() },
                failed(rolled_back_job(), FailureCause::Health),
                None,
            ),
            (
                Phase::Confirming { job: rolled_back_job() },
                returning(rolled_back_job(), CycleOutcome::RolledBack),
                None,
            ),
            (
                Phase::Preflight { job: job() },
                Phase::Releasing { job: job(), ended: gave_back },
                Some(UpdateProgress::Deferred),
            ),
            (
                Phase::Draining { job: job() },
                returning(job(), gave_back),
                Some(UpdateProgress::Deferred),
            ),
            (returning(job(), gave_back), Phase::Releasing { job: job(), ended: gave_back }, None),
            (
                applying,
                Phase::Restoring { job: Job { plan: None, ..job() } },
                Some(UpdateProgress::Deferred),
            ),
        ] {
            assert_eq!(cycle_progress(&old, &new), expected, "{} → {}", old.name(), new.name());
        }
        // A reboot without a plan is not reported as an update.
        let reboot = || Job { plan: None, ..job() };
        assert_eq!(cycle_progress(&Phase::Deciding { job: reboot() }, &rebooting(reboot())), None);
    }
}
