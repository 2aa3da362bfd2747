//! The transitions of update preparation: checking for updates and staging them. Preparation runs
//! independently of the cycle, and pauses while a cycle changes the machine.

use std::time::Duration;

use jiff::Timestamp;

use super::{Effect, EffectOutcome, PreparationTask, StateMachine};
use crate::{
    change::Change,
    cycle::{
        catch_up,
        event::RecheckHint,
        policy::Policy,
        request::RequestOutcome,
        state::{CycleOutcome, StagedPlan},
        verdict::{Verdict, VerdictCode},
    },
    health::Evidence,
    packages::{kept_back::KeptBackPackage, plan::Plan, unfinished::UnfinishedPackages},
    reboot::rate_limit::already_rebooted_for,
};

/// An update may have dropped the certificate of a mirror, for example.
const NO_CHECK_SINCE_UPDATE: &str =
    "; none has worked since the last update, which `rebootctl rollback` undoes";
/// The delay before retrying after the first failed check. It doubles with each further failure.
const FIRST_UPDATE_CHECK_RETRY_DELAY: Duration = Duration::from_secs(20);
/// The longest delay before retrying a failed check.
const MAX_UPDATE_CHECK_RETRY_DELAY: Duration = Duration::from_hours(4);
/// The delay before retrying a failed check is also capped at this many check intervals.
const MAX_RETRY_DELAY_IN_CHECK_INTERVALS: u32 = 6;

/// How long to wait before testing a metered connection again.
const METERED_RETRY_DELAY: Duration = Duration::from_secs(300);

impl StateMachine<'_> {
    /// Starts an update check if one is due and allowed.
    pub(super) fn start_update_check_if_due(&mut self) {
        let idle = self.state.preparation.task == PreparationTask::Idle;
        let due =
            self.state.preparation.requested || self.state.preparation.next_check <= self.now.mono;
        if idle && due && self.state.may_check_for_updates() {
            catch_up::begin_after_sleep(&mut self.state, self.policy, self.now);
            let id = self.issue_effect(Effect::Check);
            self.state.preparation.requested = false;
            self.state.preparation.checks += 1;
            self.state.preparation.next_check = self.now.mono;
            self.state.preparation.task = PreparationTask::Checking { id };
        }
    }

    /// Brings the next update check forward if the new policy's interval is shorter. If the staged
    /// plan was selected under different rules, requests a check immediately.
    pub(super) fn reschedule_update_check_for_policy(&mut self) {
        let refused = self.state.refused.is_some();
        if self
            .state
            .staged
            .as_ref()
            .map_or(refused, |s| s.choice != self.policy.selection_rules_id)
        {
            self.state.preparation.requested = true;
        }
        let policy = self.policy;
        let checked = self.state.preparation.last_ok.is_some();
        let base = if checked { policy.check_interval } else { policy.first_check_delay };
        let delay = Policy::jittered_duration(
            base,
            policy.check_spread,
            &policy.node,
            self.state.preparation.checks,
        );
        let latest = self.now.mono.plus(delay);
        self.state.preparation.next_check = self.state.preparation.next_check.min(latest);
    }

    /// Forgets the refusal of a plan that other rules had selected, once those in force have staged one.
    pub(super) fn forget_outdated_refusal(&mut self) {
        let rules = &self.policy.selection_rules_id;
        if self.state.staged.as_ref().is_some_and(|staged| staged.choice == *rules) {
            self.state.refused.take_if(|old| old.choice.as_ref().is_some_and(|id| id != rules));
        }
    }

    /// A cycle that holds its slot learns of it from the executor, before its drain.
    pub(super) fn forget_deleted_stage(&mut self) {
        if self.state.phase.job_holding_slot().is_none() && self.state.staged.take().is_some() {
            self.state.preparation.requested = true;
            if self.state.immediate_apply_since.is_some() {
                let why = "the staged update was deleted, because the disk has filled up";
                self.note_request_outcome(RequestOutcome::Refused, why);
            }
        }
    }

    pub(super) fn handle_check_or_staging_outcome(&mut self, outcome: EffectOutcome) {
        match (self.state.preparation.task.clone(), outcome) {
            (
                PreparationTask::Checking { .. },
                EffectOutcome::Checked { plan, kept_back, reboot, choice, again },
            ) => {
                let security_kept_back =
                    kept_back.iter().any(KeptBackPackage::is_blocked_security_update);
                let since =
                    self.state.preparation.security_kept_back_since.unwrap_or(self.now.wall);
                self.state.preparation.security_kept_back_since =
                    security_kept_back.then_some(since);
                let images = &self.state.changes.available.kept_back;
                self.state.preparation.kept_back = [&kept_back[..], images].concat();
                self.state.preparation.recheck_hint = again;
                self.handle_update_check_result(plan, reboot, choice);
            }
            (PreparationTask::Checking { .. }, EffectOutcome::NotInstalled) => {
                self.state.preparation.task = PreparationTask::Idle;
                self.end_install_request(
                    RequestOutcome::NotInstalled,
                    self.mistyped_names().unwrap_or_default(),
                );
            }
            (PreparationTask::Checking { .. }, EffectOutcome::Failed(error)) => {
                let is_first_since_update = self.state.last.as_ref().is_some_and(|last| {
                    (last.ended, last.plan.is_some()) == (CycleOutcome::Done, true)
                        && self.state.preparation.last_ok < Some(last.at)
                });
                let hint = if is_first_since_update { NO_CHECK_SINCE_UPDATE } else { "" };
                let text = format!("the check failed: {error}{hint}");
                self.fail_update_preparation(VerdictCode::CheckFailed, &text);
            }
            (PreparationTask::Staging { plan, choice, .. }, EffectOutcome::Staged) => {
                self.state.staged = Some(StagedPlan { plan, at: self.now.wall, choice });
                self.finish_update_preparation();
            }
            (
                PreparationTask::Checking { .. } | PreparationTask::Staging { .. },
                EffectOutcome::Metered(why),
            ) => {
                self.postpone_while_metered(&why);
            }
            (PreparationTask::Staging { plan, .. }, EffectOutcome::Failed(error)) => {
                let text = format!("staging {} failed: {error}", plan.id.short());
                self.fail_update_preparation(VerdictCode::StageFailed, &text);
            }
            (_, outcome) => {
                // The outcome does not belong to the running effect. Treat it as a failed check.
                self.ignore_event(&format!(
                    "unexpected result of a check or staging: {}",
                    outcome.name()
                ));
                self.fail_update_preparation(
                    VerdictCode::CheckFailed,
                    "the check returned an unexpected result",
                );
            }
        }
    }

    pub(super) fn handle_unfinished_package_scan(&mut self, scan: &UnfinishedPackages) {
        if let Some(installed) = &scan.installed {
            self.state.reboots.observe_installed_packages(installed);
        }
        self.state.repairs.observe_packages(scan);
        self.note_configured_packages(scan);
        let since = self.state.unfinished.as_ref().and_then(|before| before.since);
        let since = since.unwrap_or(self.now.wall);
        self.state.unfinished =
            scan.half_installed_verdict().map(|verdict| verdict.with_start_time(since));
    }

    fn handle_update_check_result(&mut self, plan: Option<Plan>, reboot: Evidence, choice: String) {
        self.state.preparation.last_ok = Some(self.now.wall);
        self.state.preparation.offered = plan.as_ref().map(|plan| plan.id.clone());
        match &reboot {
            Evidence::No => self.state.rebooted_for.clear(),
            // Forget reboot reasons that have cleared, so that they count again if they return.
            Evidence::Yes { reasons }
                if already_rebooted_for(reasons, &self.state.rebooted_for) =>
            {
                self.state.rebooted_for.clone_from(reasons);
            }
            Evidence::Yes { .. } | Evidence::Unknown { .. } => {}
        }
        self.set_reboot_evidence(reboot);
        let offer = plan.as_ref().map(Change::from);
        let is_quarantined =
            offer.as_ref().is_some_and(|offer| self.keep_back_if_quarantined(offer));
        self.note_offer_for_retries(offer.as_ref());
        self.forget_passed_failures();
        match plan {
            Some(plan) if is_quarantined || self.state.denied.contains_key(&plan.id) => {
                self.state.staged = None;
                self.finish_update_preparation();
            }
            Some(plan) => match &mut self.state.staged {
                Some(staged) if staged.plan.id == plan.id => {
                    (staged.plan, staged.choice) = (plan, choice);
                    self.finish_update_preparation();
                }
                _ => {
                    let id = self.issue_effect(Effect::Stage(plan.id.clone()));
                    self.state.preparation.task = PreparationTask::Staging { id, plan, choice };
                }
            },
            None => {
                self.state.staged = None;
                self.state.refused = None;
                self.finish_update_preparation();
            }
        }
    }

    fn finish_update_preparation(&mut self) {
        self.state.preparation.problem = None;
        self.state.preparation.task = PreparationTask::Idle;
        let RecheckHint { wait, at, fetch_failed: unseen, .. } =
            self.state.preparation.recheck_hint;
        let delay = if unseen {
            self.count_preparation_failure()
        } else {
            self.state.preparation.failures = 0;
            Policy::jittered_duration(
                wait.unwrap_or(self.policy.check_interval),
                self.policy.check_spread,
                &self.policy.node,
                self.state.preparation.checks,
            )
        };
        // If the channel's recheck time has already passed, check again in one second.
        let until = |at: Timestamp| {
            Duration::try_from(at.duration_since(self.now.wall)).unwrap_or(Duration::ZERO)
        };
        let delay = at.map_or(delay, |at| delay.min(until(at).max(Duration::from_secs(1))));
        self.state.preparation.next_check = self.now.mono.plus(delay);
        self.continue_install_request();
    }

    /// Postpones checking and staging while the connection is metered. This does not count as a
    /// failure.
    fn postpone_while_metered(&mut self, why: &str) {
        self.record_preparation_problem(Verdict::new(VerdictCode::Metered, why));
        let delay = METERED_RETRY_DELAY.min(self.policy.check_interval);
        self.state.preparation.next_check = self.now.mono.plus(delay);
    }

    fn fail_update_preparation(&mut self, code: VerdictCode, text: &str) {
        self.record_preparation_problem(Verdict::new(code, text));
        let delay = self.count_preparation_failure();
        self.state.preparation.next_check = self.now.mono.plus(delay);
    }

    /// Ends the running check or staging, and records why. If the previous problem had the same
    /// verdict code, its start time is kept.
    fn record_preparation_problem(&mut self, verdict: Verdict) {
        if self.state.immediate_apply_since.is_none() {
            self.end_install_request(RequestOutcome::Refused, &verdict.text);
        }
        let preparation = &mut self.state.preparation;
        let since = preparation
            .problem
            .as_ref()
            .filter(|problem| problem.code == verdict.code)
            .and_then(|problem| problem.since)
            .unwrap_or(self.now.wall);
        preparation.problem = Some(verdict.with_start_time(since));
        preparation.task = PreparationTask::Idle;
    }

    /// Counts a failed check or staging, and returns the back-off delay before the next check.
    fn count_preparation_failure(&mut self) -> Duration {
        let before = self.state.preparation.failures;
        self.state.preparation.failures = before.saturating_add(1);
        let interval = self.policy.check_interval.max(Duration::from_secs(1));
        let doubled = FIRST_UPDATE_CHECK_RETRY_DELAY.saturating_mul(2_u32.saturating_pow(before));
        doubled
            .min(MAX_UPDATE_CHECK_RETRY_DELAY)
            .min(interval.saturating_mul(MAX_RETRY_DELAY_IN_CHECK_INTERVALS))
    }
}
