//! The transitions of update preparation: checking for updates and staging them. Preparation runs
//! independently of the cycle, and pauses while a cycle changes the machine.

use std::time::Duration;

use jiff::Timestamp;

use super::{Effect, Machine, Outcome, SupplyTask};
use crate::{
    cycle::{
        event::Again,
        policy::Policy,
        state::Staged,
        verdict::{Verdict, Word},
    },
    packages::{choice::KeptBack, plan::Plan, unfinished::Unfinished},
    reboot::reboots::answered,
    workloads::health::Evidence,
};

/// The delay before retrying after the first failed check. It doubles with each further failure.
const FIRST_RETRY: Duration = Duration::from_secs(20);
/// The longest delay before retrying a failed check.
const LONGEST_RETRY: Duration = Duration::from_secs(4 * 3600);
/// The delay before retrying a failed check is also capped at this many check intervals.
const MOST_INTERVALS: u32 = 6;

/// How long to wait before testing a metered connection again.
const METERED_PAUSE: Duration = Duration::from_secs(300);

impl Machine<'_> {
    /// Starts an update check if one is due and allowed.
    pub(super) fn advance_supply(&mut self) {
        let idle = self.state.supply.task == SupplyTask::Idle;
        let due = self.state.supply.requested || self.state.supply.next_check <= self.now.mono;
        if idle && due && self.state.may_check() {
            let id = self.order(Effect::Check);
            self.state.supply.requested = false;
            self.state.supply.checks += 1;
            self.state.supply.next_check = self.now.mono;
            self.state.supply.task = SupplyTask::Checking { id };
        }
    }

    /// Brings the next update check forward if the new policy's interval is shorter. If the staged
    /// plan was selected under different rules, requests a check immediately.
    pub(super) fn hasten_check(&mut self) {
        let refused = self.state.refused.is_some();
        if self.state.staged.as_ref().map_or(refused, |s| s.choice != self.policy.choice) {
            self.state.supply.requested = true;
        }
        let policy = self.policy;
        let checked = self.state.supply.last_ok.is_some();
        let base = if checked { policy.check_interval } else { policy.check_first };
        let delay =
            Policy::varied(base, policy.check_spread, &policy.node, self.state.supply.checks);
        let latest = self.now.mono.plus(delay);
        self.state.supply.next_check = self.state.supply.next_check.min(latest);
    }

    pub(super) fn take_supply_outcome(&mut self, outcome: Outcome) {
        match (self.state.supply.task.clone(), outcome) {
            (
                SupplyTask::Checking { .. },
                Outcome::Checked { plan, kept_back, reboot, choice, again },
            ) => {
                let hole = kept_back.iter().any(KeptBack::leaves_a_hole);
                let since = self.state.supply.hole_since.unwrap_or(self.now.wall);
                self.state.supply.hole_since = hole.then_some(since);
                self.state.supply.kept_back = kept_back;
                self.state.supply.again = again;
                self.take_check(plan, reboot, choice);
            }
            (SupplyTask::Checking { .. }, Outcome::Failed(error)) => {
                self.supply_failed(Word::CheckFailed, &format!("the check failed: {error}"));
            }
            (SupplyTask::Staging { plan, choice, .. }, Outcome::Staged) => {
                self.state.staged = Some(Staged { plan, at: self.now.wall, choice });
                self.supply_succeeded();
            }
            (SupplyTask::Checking { .. } | SupplyTask::Staging { .. }, Outcome::Metered(why)) => {
                self.supply_waits(&why);
            }
            (SupplyTask::Staging { plan, .. }, Outcome::Failed(error)) => {
                let text = format!("staging {} failed: {error}", plan.id.short());
                self.supply_failed(Word::StageFailed, &text);
            }
            (_, outcome) => {
                // The outcome does not belong to the running effect. Treat it as a failed check.
                self.ignore(&format!("unexpected result of a check or staging: {}", outcome.word()));
                self.supply_failed(Word::CheckFailed, "the check returned an unexpected result");
            }
        }
    }

    pub(super) fn take_packages(&mut self, seen: &Unfinished) {
        if let Some(installed) = &seen.installed {
            self.state.reboots.see(installed);
        }
        self.state.repairs.see(seen);
        let since = self.state.unfinished.as_ref().and_then(|before| before.since);
        let since = since.unwrap_or(self.now.wall);
        self.state.unfinished = seen.verdict().map(|verdict| verdict.since(since));
    }

    fn take_check(&mut self, plan: Option<Plan>, reboot: Evidence, choice: String) {
        self.state.supply.last_ok = Some(self.now.wall);
        self.state.supply.offered = plan.as_ref().map(|plan| plan.id.clone());
        match &reboot {
            Evidence::No => self.state.rebooted_for.clear(),
            // Forget reboot reasons that have cleared, so that they count again if they return.
            Evidence::Yes { reasons } if answered(reasons, &self.state.rebooted_for) => {
                self.state.rebooted_for.clone_from(reasons);
            }
            Evidence::Yes { .. } | Evidence::Unknown { .. } => {}
        }
        self.state.reboot_needed = reboot;
        match plan {
            Some(plan) if self.state.denied.contains_key(&plan.id) => {
                self.state.staged = None;
                self.supply_succeeded();
            }
            Some(plan) => match &mut self.state.staged {
                Some(staged) if staged.plan.id == plan.id => {
                    staged.choice = choice;
                    self.supply_succeeded();
                }
                _ => {
                    let id = self.order(Effect::Stage(plan.id.clone()));
                    self.state.supply.task = SupplyTask::Staging { id, plan, choice };
                }
            },
            None => {
                self.state.staged = None;
                self.state.refused = None;
                self.supply_succeeded();
            }
        }
    }

    fn supply_succeeded(&mut self) {
        self.state.supply.problem = None;
        self.state.supply.task = SupplyTask::Idle;
        let Again { wait, at, unseen } = self.state.supply.again;
        let delay = if unseen {
            self.failed_once_more()
        } else {
            self.state.supply.failures = 0;
            Policy::varied(
                wait.unwrap_or(self.policy.check_interval),
                self.policy.check_spread,
                &self.policy.node,
                self.state.supply.checks,
            )
        };
        // If the channel's recheck time has already passed, check again in one second.
        let until = |at: Timestamp| {
            Duration::try_from(at.duration_since(self.now.wall)).unwrap_or(Duration::ZERO)
        };
        let delay = at.map_or(delay, |at| delay.min(until(at).max(Duration::from_secs(1))));
        self.state.supply.next_check = self.now.mono.plus(delay);
    }

    /// Postpones checking and staging while the connection is metered. This does not count as a
    /// failure.
    fn supply_waits(&mut self, why: &str) {
        self.problem(Verdict::new(Word::Metered, why));
        let delay = METERED_PAUSE.min(self.policy.check_interval);
        self.state.supply.next_check = self.now.mono.plus(delay);
    }

    fn supply_failed(&mut self, word: Word, text: &str) {
        self.problem(Verdict::new(word, text));
        let delay = self.failed_once_more();
        self.state.supply.next_check = self.now.mono.plus(delay);
    }

    /// Ends the running check or staging, and records why. If the previous problem had the same
    /// verdict code, its start time is kept.
    fn problem(&mut self, found: Verdict) {
        let supply = &mut self.state.supply;
        let since = supply
            .problem
            .as_ref()
            .filter(|problem| problem.code == found.code)
            .and_then(|problem| problem.since)
            .unwrap_or(self.now.wall);
        supply.problem = Some(found.since(since));
        supply.task = SupplyTask::Idle;
    }

    /// Counts a failed check or staging, and returns the back-off delay before the next check.
    fn failed_once_more(&mut self) -> Duration {
        let before = self.state.supply.failures;
        self.state.supply.failures = before.saturating_add(1);
        let most = self.policy.check_interval.max(Duration::from_secs(1));
        let doubled = FIRST_RETRY.saturating_mul(2_u32.saturating_pow(before));
        doubled.min(LONGEST_RETRY).min(most.saturating_mul(MOST_INTERVALS))
    }
}
