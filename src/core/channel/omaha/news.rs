//! Which changes of the agent's state a server hears of.

use semver::Version;

use super::event::{Code, Kind, Outcome};
use crate::cycle::state::{Cause, Ended, Job, Phase, State, SupplyTask};

/// What has come of an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    /// It is being downloaded.
    Begun,
    /// It could not be downloaded.
    NotDownloaded,
    /// It is downloaded and verified.
    Downloaded,
    /// It is installed, and the node is about to reboot, or to show that it is healthy without that.
    Installed,
    /// The node is healthy with it.
    Healthy,
    /// The node does not take it now.
    Deferred,
    /// It failed here.
    Failed(Cause),
    /// The node has what it had before.
    RolledBack,
    /// It was begun, and is not gone on with.
    GivenUp,
}

impl News {
    /// How the protocol says it.
    #[must_use]
    pub const fn numbers(self) -> (Kind, Outcome, Option<Code>) {
        match self {
            Self::Begun => (Kind::DownloadStarted, Outcome::Success, None),
            Self::Downloaded => (Kind::DownloadFinished, Outcome::Success, None),
            // Not 3/1: Nebraska takes that for the end, but for Flatcar's own application.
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

/// What is new in `new`, in order.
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
                // One that an end of the agent has cut off is simply begun again.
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
        // Nothing was changed by a boot that was made for it.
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

/// One event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// What it is about.
    pub kind: Kind,
    /// How it went.
    pub outcome: Outcome,
    /// What went wrong, with [`Outcome::Error`].
    pub code: Option<Code>,
    /// The release that ran before; `None`: none did.
    pub previous: Option<Version>,
    /// The release that the update is to, where that is known.
    pub next: Option<Version>,
}

impl Event {
    /// That the node is in the middle of no update.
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
        assert_eq!(news(&staging(), &state()), [], "the agent was started again");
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
        // A reboot alone is no update.
        let reboot = || Job { plan: None, ..job() };
        assert_eq!(cycle(&Phase::Deciding { job: reboot() }, &rebooting(reboot())), None);
    }
}
