//! Derives the update progress to report to an Omaha server from changes of the agent's state.

use semver::Version;

use super::event::{Code, Kind, Outcome};
use crate::cycle::state::{Cause, Ended, Job, Phase, State, SupplyTask};

/// A step in an update's progress that is reported to an Omaha server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    Begun,
    NotDownloaded,
    /// The update is downloaded and verified.
    Downloaded,
    /// The update is installed. The node reboots next, or goes straight to its health checks.
    Installed,
    /// The node passed its health checks after the update.
    Healthy,
    /// The node postponed the update without changing anything.
    Deferred,
    /// The update failed on this node.
    Failed(Cause),
    /// The node was rolled back to its previous release.
    RolledBack,
    /// The update was started but will not be continued.
    GivenUp,
}

impl News {
    /// Returns the Omaha event type, result and error code for this progress.
    #[must_use]
    pub const fn numbers(self) -> (Kind, Outcome, Option<Code>) {
        match self {
            Self::Begun => (Kind::DownloadStarted, Outcome::Success, None),
            Self::Downloaded => (Kind::DownloadFinished, Outcome::Success, None),
            // Do not send event 3/1: Nebraska treats it as the end of the update, except for
            // Flatcar's own application.
            Self::Installed => (Kind::Installed, Outcome::Success, None),
            Self::Healthy => (Kind::Update, Outcome::SuccessRebooted, None),
            Self::Deferred => (Kind::Update, Outcome::Deferred, None),
            Self::NotDownloaded => (Kind::Update, Outcome::Error, Some(Code::Download)),
            Self::Failed(Cause::Apply) => (Kind::Update, Outcome::Error, Some(Code::Install)),
            Self::RolledBack => (Kind::Update, Outcome::Error, Some(Code::RolledBack)),
            Self::Failed(Cause::Reboot | Cause::Health) | Self::GivenUp => {
                (Kind::Update, Outcome::Error, Some(Code::Other))
            }
        }
    }
}

/// Returns the update progress between two agent states, in the order in which to report it.
#[must_use]
pub fn news(old: &State, new: &State) -> Vec<News> {
    [supply(old, new), cycle(&old.phase, &new.phase)].into_iter().flatten().collect()
}

fn supply(old: &State, new: &State) -> Option<News> {
    match (&old.supply.task, &new.supply.task) {
        (SupplyTask::Staging { plan, .. }, SupplyTask::Staging { plan: same, .. })
            if plan.id == same.id =>
        {
            None
        }
        (_, SupplyTask::Staging { .. }) => Some(News::Begun),
        (SupplyTask::Staging { plan, .. }, _) => {
            let is_staged = new.staged.as_ref().is_some_and(|staged| staged.plan.id == plan.id);
            if is_staged {
                Some(News::Downloaded)
            } else {
                // A download that an agent restart interrupted is not a failure: it simply starts
                // again.
                (new.supply.failures > old.supply.failures).then_some(News::NotDownloaded)
            }
        }
        _ => None,
    }
}

fn cycle(old: &Phase, new: &Phase) -> Option<News> {
    let of_plan =
        |phase: &Phase| phase.job().is_some_and(|job| job.plan.is_some() && !job.is_rollback());
    if old.word() == new.word() || !of_plan(old) {
        return None;
    }
    let first = |job: &Job| job.undone.is_none();
    match (old, new) {
        (_, Phase::Failed { job, cause, .. }) if first(job) => Some(News::Failed(*cause)),
        (Phase::Undoing { .. }, Phase::Deciding { .. }) => Some(News::RolledBack),
        (Phase::Deciding { .. }, Phase::Rebooting { job, .. } | Phase::Restoring { job })
            if first(job) =>
        {
            Some(News::Installed)
        }
        // The node rebooted to install the update, but nothing was changed.
        (Phase::Applying { .. }, Phase::Restoring { .. }) => Some(News::Deferred),
        (Phase::Returning { .. }, Phase::Releasing { .. }) => None,
        (_, Phase::Returning { ended, .. } | Phase::Releasing { ended, .. }) => match ended {
            Ended::Done => Some(News::Healthy),
            Ended::GaveBack => Some(News::Deferred),
            Ended::RolledBack => None,
        },
        _ => None,
    }
}

/// An event that reports an update's progress to an Omaha server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub kind: Kind,
    pub outcome: Outcome,
    /// The error code, set if `outcome` is [`OmahaEventResult::Error`].
    pub code: Option<Code>,
    /// The release that ran before the update, or `None` if there was none.
    pub previous: Option<Version>,
    /// The release that the update installs, if known.
    pub next: Option<Version>,
}

impl Event {
    /// Creates an event that tells the server that no update is in progress on this node.
    #[must_use]
    pub fn given_up(current: Option<&Version>) -> Self {
        let (kind, outcome, code) = News::GivenUp.numbers();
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
            state::{Staged, Undone},
        },
        packages::plan::{Plan, testing},
        time::{BootId, Mono, Now},
    };

    fn state() -> State {
        let now = Now { wall: Timestamp::UNIX_EPOCH, mono: Mono(0) };
        State::new("n".to_owned(), BootId("b".to_owned()), now)
    }

    fn plan() -> Plan {
        let change = testing::change("tool", "amd64", None, "1");
        Plan::new(vec![change]).unwrap()
    }

    fn staging() -> State {
        let task = SupplyTask::Staging { id: EffectId(1), plan: plan(), choice: String::new() };
        let mut state = state();
        state.supply.task = task;
        state
    }

    fn job() -> Job {
        Job {
            plan: Some(plan().id),
            reason: String::new(),
            always_reboot: false,
            now: false,
            at_boot: false,
            ..Job::default()
        }
    }

    fn undone() -> Job {
        let reason = String::new();
        let undone = Undone { cause: Cause::Health, reason, complete: true, halted: true };
        Job { undone: Some(undone), ..job() }
    }

    fn rebooting(job: Job) -> Phase {
        Phase::Rebooting { job, boot: BootId("b".to_owned()), reasons: Vec::new(), requests: 0 }
    }

    fn failed(job: Job, cause: Cause) -> Phase {
        Phase::Failed { job, cause, reason: String::new(), halted: false, healthy_since: None }
    }

    #[test]
    fn a_download_has_a_beginning_and_one_end() {
        assert_eq!(news(&state(), &staging()), [News::Begun]);
        assert_eq!(news(&staging(), &staging()), []);
        let mut staged = state();
        staged.staged =
            Some(Staged { plan: plan(), at: Timestamp::UNIX_EPOCH, choice: String::new() });
        assert_eq!(news(&staging(), &staged), [News::Downloaded]);
        let mut failed = state();
        failed.supply.failures = 1;
        assert_eq!(news(&staging(), &failed), [News::NotDownloaded]);
        assert_eq!(news(&staging(), &state()), [], "an agent restart is not a failed download");
    }

    #[test]
    fn each_turn_of_a_cycle_is_told_once() {
        let applying = Phase::Applying { job: job(), orders: 1 };
        let verifying = Phase::Verifying { job: job(), healthy_since: None, failing: Vec::new() };
        let undoing = |job| Phase::Undoing {
            job,
            cause: Cause::Health,
            reason: String::new(),
            halted: true,
            orders: 1,
        };
        let deciding = |job| Phase::Deciding { job };
        let ends = |job, ended| Phase::Returning { job, ended };
        let gave_back = Ended::GaveBack;
        for (old, new, expected) in [
            (applying.clone(), deciding(job()), None),
            (deciding(job()), rebooting(job()), Some(News::Installed)),
            (deciding(job()), Phase::Restoring { job: job() }, Some(News::Installed)),
            (rebooting(job()), Phase::Restoring { job: job() }, None),
            (Phase::Confirming { job: job() }, ends(job(), Ended::Done), Some(News::Healthy)),
            (ends(job(), Ended::Done), Phase::Releasing { job: job(), ended: Ended::Done }, None),
            (applying.clone(), failed(job(), Cause::Apply), Some(News::Failed(Cause::Apply))),
            (verifying, failed(job(), Cause::Health), Some(News::Failed(Cause::Health))),
            (failed(job(), Cause::Health), failed(job(), Cause::Health), None),
            (failed(job(), Cause::Health), undoing(job()), None),
            (undoing(job()), deciding(undone()), Some(News::RolledBack)),
            (undoing(job()), failed(undone(), Cause::Health), None),
            (deciding(undone()), Phase::Restoring { job: undone() }, None),
            (Phase::Confirming { job: undone() }, failed(undone(), Cause::Health), None),
            (Phase::Confirming { job: undone() }, ends(undone(), Ended::RolledBack), None),
            (
                Phase::Preflight { job: job() },
                Phase::Releasing { job: job(), ended: gave_back },
                Some(News::Deferred),
            ),
            (Phase::Draining { job: job() }, ends(job(), gave_back), Some(News::Deferred)),
            (ends(job(), gave_back), Phase::Releasing { job: job(), ended: gave_back }, None),
            (applying, Phase::Restoring { job: Job { plan: None, ..job() } }, Some(News::Deferred)),
        ] {
            assert_eq!(cycle(&old, &new), expected, "{} → {}", old.word(), new.word());
        }
        // A reboot without a plan is not reported as an update.
        let reboot = || Job { plan: None, ..job() };
        assert_eq!(cycle(&Phase::Deciding { job: reboot() }, &rebooting(reboot())), None);
    }
}
