//! Derives the update progress to report to an Omaha server from changes of the agent's state.

use lockkeeper_core::cycle::state::{
    CycleOutcome, FailureCause, Job, Phase, PreparationTask, State,
};
use semver::Version;

use super::event::{OmahaErrorCode, OmahaEventResult, OmahaEventType};

/// A step in an update's progress that is reported to an Omaha server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OmahaUpdateProgress {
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

impl OmahaUpdateProgress {
    /// Returns the Omaha event type, result and error code for this progress.
    #[must_use]
    pub const fn event_codes(self) -> (OmahaEventType, OmahaEventResult, Option<OmahaErrorCode>) {
        use OmahaEventResult::{Deferred, Error, Success, SuccessRebooted};
        use OmahaEventType::{DownloadFinished, DownloadStarted, Installed, Update};
        match self {
            Self::DownloadStarted => (DownloadStarted, Success, None),
            Self::Downloaded => (DownloadFinished, Success, None),
            // Do not send event 3/1: Nebraska treats it as the end of the update, except for
            // Flatcar's own application.
            Self::Installed => (Installed, Success, None),
            Self::Healthy => (Update, SuccessRebooted, None),
            Self::Deferred => (Update, Deferred, None),
            Self::DownloadFailed => (Update, Error, Some(OmahaErrorCode::Download)),
            Self::Failed(FailureCause::Apply) => (Update, Error, Some(OmahaErrorCode::Install)),
            Self::RolledBack => (Update, Error, Some(OmahaErrorCode::RolledBack)),
            Self::Failed(FailureCause::Reboot | FailureCause::Health) | Self::Abandoned => {
                (Update, Error, Some(OmahaErrorCode::Other))
            }
        }
    }
}

/// Returns the update progress between two agent states, in the order in which to report it.
#[must_use]
pub fn omaha_progress_between_states(old: &State, new: &State) -> Vec<OmahaUpdateProgress> {
    [download_progress(old, new), omaha_progress_between_phases(&old.phase, &new.phase)]
        .into_iter()
        .flatten()
        .collect()
}

fn download_progress(old: &State, new: &State) -> Option<OmahaUpdateProgress> {
    match (&old.preparation.task, &new.preparation.task) {
        (PreparationTask::Staging { plan, .. }, PreparationTask::Staging { plan: same, .. })
            if plan.id == same.id =>
        {
            None
        }
        (_, PreparationTask::Staging { .. }) => Some(OmahaUpdateProgress::DownloadStarted),
        (PreparationTask::Staging { plan, .. }, _) => {
            let is_staged = new.staged.as_ref().is_some_and(|staged| staged.plan.id == plan.id);
            if is_staged {
                Some(OmahaUpdateProgress::Downloaded)
            } else {
                // A download that an agent restart interrupted is not a failure: it simply starts
                // again.
                (new.preparation.failures > old.preparation.failures)
                    .then_some(OmahaUpdateProgress::DownloadFailed)
            }
        }
        _ => None,
    }
}

fn omaha_progress_between_phases(old: &Phase, new: &Phase) -> Option<OmahaUpdateProgress> {
    let installs_plan = |phase: &Phase| {
        phase.job().is_some_and(|job| job.system_plan().is_some() && !job.is_rollback())
    };
    if old.name() == new.name() || !installs_plan(old) {
        return None;
    }
    let is_before_rollback = |job: &Job| job.first_failure().is_none();
    match (old, new) {
        (_, Phase::Failed { job, cause, .. }) if is_before_rollback(job) => {
            Some(OmahaUpdateProgress::Failed(*cause))
        }
        (Phase::Undoing { .. }, Phase::Deciding { .. }) => Some(OmahaUpdateProgress::RolledBack),
        (Phase::Deciding { .. }, Phase::Rebooting { job, .. } | Phase::Restoring { job })
            if is_before_rollback(job) =>
        {
            Some(OmahaUpdateProgress::Installed)
        }
        // The node rebooted to install the update, but nothing was changed.
        (Phase::Applying { .. }, Phase::Restoring { .. }) => Some(OmahaUpdateProgress::Deferred),
        // The cycle goes on with container images.
        (Phase::Confirming { .. }, Phase::Recording { .. }) => Some(OmahaUpdateProgress::Healthy),
        (Phase::Returning { .. }, Phase::Releasing { .. }) => None,
        (_, Phase::Returning { ended, .. } | Phase::Releasing { ended, .. }) => match ended {
            CycleOutcome::Done => Some(OmahaUpdateProgress::Healthy),
            CycleOutcome::Aborted => Some(OmahaUpdateProgress::Deferred),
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
    pub fn update_abandoned(current: Option<&Version>) -> Self {
        let (kind, outcome, code) = OmahaUpdateProgress::Abandoned.event_codes();
        Self { kind, outcome, code, previous: current.cloned(), next: None }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use lockkeeper_core::{
        cycle::{effect::EffectId, state::StagedPlan},
        packages::plan::{Plan, testing},
        reason::Reason,
        time::{BootId, MonotonicTime, Now},
    };

    use super::*;

    fn sample_agent_state() -> State {
        let now = Now { wall: Timestamp::UNIX_EPOCH, mono: MonotonicTime(0) };
        State::new("n".to_owned(), BootId("b".to_owned()), now)
    }

    fn sample_plan() -> Plan {
        let change = testing::sample_package_change("tool", "amd64", None, "1");
        Plan::new(vec![change]).unwrap()
    }

    fn sample_staging_state() -> State {
        let task = PreparationTask::Staging {
            id: EffectId(1),
            plan: sample_plan(),
            choice: String::new(),
        };
        let mut state = sample_agent_state();
        state.preparation.task = task;
        state
    }

    fn sample_update_job() -> Job {
        Job { plan: Some(sample_plan().id), ..Job::default() }
    }

    fn rolled_back_job() -> Job {
        let mut job = sample_update_job();
        job.note_rollback(FailureCause::Health, &Reason::default(), true, true);
        job
    }

    fn sample_rebooting_phase(job: Job) -> Phase {
        Phase::Rebooting { job, boot: BootId("b".to_owned()), reasons: Vec::new(), requests: 0 }
    }

    fn sample_failed_phase(job: Job, cause: FailureCause) -> Phase {
        Phase::Failed { job, cause, reason: Reason::default(), halted: false, healthy_since: None }
    }

    #[test]
    fn download_reports_its_start_and_one_result() {
        let (idle, staging) = (sample_agent_state(), sample_staging_state());
        let mut staged = sample_agent_state();
        staged.staged = Some(StagedPlan {
            plan: sample_plan(),
            at: Timestamp::UNIX_EPOCH,
            choice: String::new(),
        });
        let mut failed = sample_agent_state();
        failed.preparation.failures = 1;
        for (old, new, expected) in [
            (&idle, &staging, Some(OmahaUpdateProgress::DownloadStarted)),
            (&staging, &staging, None),
            (&staging, &staged, Some(OmahaUpdateProgress::Downloaded)),
            (&staging, &failed, Some(OmahaUpdateProgress::DownloadFailed)),
            // An agent restart is not a failed download.
            (&staging, &idle, None),
        ] {
            assert_eq!(omaha_progress_between_states(old, new), expected.as_slice());
        }
    }

    #[test]
    fn each_cycle_transition_is_reported_once() {
        let applying = Phase::Applying { job: sample_update_job(), attempts: 1 };
        let deciding = Phase::Deciding { job: sample_update_job() };
        let restoring = Phase::Restoring { job: sample_update_job() };
        let verifying =
            Phase::Verifying { job: sample_update_job(), healthy_since: None, failing: Vec::new() };
        let confirming = Phase::Confirming { job: sample_update_job() };
        let undoing = Phase::Undoing {
            job: sample_update_job(),
            cause: FailureCause::Health,
            reason: Reason::default(),
            halted: true,
            attempts: 1,
        };
        let returning = |ended| Phase::Returning { job: sample_update_job(), ended };
        let releasing = |ended| Phase::Releasing { job: sample_update_job(), ended };
        let not_applied = sample_failed_phase(sample_update_job(), FailureCause::Apply);
        let unhealthy = sample_failed_phase(sample_update_job(), FailureCause::Health);
        let still_unhealthy = sample_failed_phase(rolled_back_job(), FailureCause::Health);
        let deciding_after_rollback = Phase::Deciding { job: rolled_back_job() };
        let confirming_rollback = Phase::Confirming { job: rolled_back_job() };
        let without_plan = || Job { plan: None, ..sample_update_job() };
        let (installed, deferred) =
            (Some(OmahaUpdateProgress::Installed), Some(OmahaUpdateProgress::Deferred));
        let failure = |cause| Some(OmahaUpdateProgress::Failed(cause));
        let gave_back = CycleOutcome::Aborted;
        for (old, new, expected) in [
            (&applying, &deciding, None),
            (&deciding, &sample_rebooting_phase(sample_update_job()), installed),
            (&deciding, &restoring, installed),
            (&sample_rebooting_phase(sample_update_job()), &restoring, None),
            (&confirming, &returning(CycleOutcome::Done), Some(OmahaUpdateProgress::Healthy)),
            (&returning(CycleOutcome::Done), &releasing(CycleOutcome::Done), None),
            (&applying, &not_applied, failure(FailureCause::Apply)),
            (&verifying, &unhealthy, failure(FailureCause::Health)),
            (&unhealthy, &unhealthy, None),
            (&unhealthy, &undoing, None),
            (&undoing, &deciding_after_rollback, Some(OmahaUpdateProgress::RolledBack)),
            (&undoing, &still_unhealthy, None),
            (&deciding_after_rollback, &Phase::Restoring { job: rolled_back_job() }, None),
            (&confirming_rollback, &still_unhealthy, None),
            (
                &confirming_rollback,
                &Phase::Returning { job: rolled_back_job(), ended: CycleOutcome::RolledBack },
                None,
            ),
            (&Phase::Preflight { job: sample_update_job() }, &releasing(gave_back), deferred),
            (&Phase::Draining { job: sample_update_job() }, &returning(gave_back), deferred),
            (&returning(gave_back), &releasing(gave_back), None),
            (&applying, &Phase::Restoring { job: without_plan() }, deferred),
            // A reboot without a plan is not reported as an update.
            (
                &Phase::Deciding { job: without_plan() },
                &sample_rebooting_phase(without_plan()),
                None,
            ),
        ] {
            let progress = omaha_progress_between_phases(old, new);
            assert_eq!(progress, expected, "{} → {}", old.name(), new.name());
        }
    }
}
