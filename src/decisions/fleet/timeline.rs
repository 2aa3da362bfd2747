//! Timing data that an agent keeps only for its published record: since when work has been pending,
//! and how long its cycles took.

use std::collections::BTreeMap;

use jiff::Timestamp;
use lockkeeper_core::{
    change::Restarts,
    cycle::{
        explain::AgentExplanation,
        gate,
        job::{CycleOutcome, Job},
        policy::Policy,
        state::{Phase, SERVICE_STATUS_IN_SERVICE, State},
        verdict::Verdict,
    },
    packages::plan::PlanId,
    text,
};
use serde::{Deserialize, Serialize};

use super::record::FinishedCycle;

/// The newest schema version of [`CycleTimingHistory`] that this build supports.
pub const CYCLE_TIMING_HISTORY_SCHEMA: u32 = 1;
/// Number of recent cycles from which the median cycle duration is computed.
const MAX_RECORDED_CYCLES: usize = 5;

/// An agent's timing history. No decision depends on it, so losing it is harmless.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CycleTimingHistory {
    schema: u32,
    pub(super) known_since: Option<Timestamp>,
    pub(super) wanted_since: Option<Timestamp>,
    pub(super) last_cycle: Option<FinishedCycle>,
    /// When the current cycle acquired its lock slot, and the cycle's subject.
    running: Option<(Timestamp, String)>,
    /// How long the recent cycles held their lock slot, in seconds.
    took: Vec<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) failed_since: Option<Timestamp>,
    /// The last confirmed update, if it could be rolled back without a loss of data, and its time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) reversible: Option<(PlanId, Timestamp)>,
    /// When each verdict that may block updates was first seen, by code.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    concerns: BTreeMap<String, Timestamp>,
}

impl CycleTimingHistory {
    /// Returns the timeline after the agent has reached `state`.
    #[must_use]
    pub fn updated_for_agent_state(
        &self,
        state: &State,
        policy: &Policy,
        explanation: &AgentExplanation,
        now: Timestamp,
    ) -> Self {
        let mut next = Self { schema: CYCLE_TIMING_HISTORY_SCHEMA, ..self.clone() };
        next.known_since.get_or_insert(now);
        if state.phase.load_balancer_status() == SERVICE_STATUS_IN_SERVICE {
            next.failed_since = None;
        } else if matches!(state.phase, Phase::Failed { .. })
            && !gate::will_roll_back(state, policy)
        {
            next.failed_since.get_or_insert(now);
        }
        if let Phase::Confirming { job } = &state.phase
            && job.plan.is_some()
        {
            let is_final = job.is_rollback()
                || job.first_failure().is_some()
                || job.converts.is_some()
                || job.kind.restarts() == Restarts::Machine;
            next.reversible =
                job.plan.clone().filter(|_| !is_final).map(|plan| (plan, state.entered.wall));
        }
        let verdicts = explanation.also.iter().chain([&explanation.verdict]);
        next.concerns = verdicts
            .filter(|verdict| verdict.may_block_updates())
            .map(|verdict| (verdict.code.clone(), self.start_of(verdict).unwrap_or(now)))
            .collect();
        // Ignore cycles that run an administrator's command: they say nothing about how long
        // updates take.
        if let Some(job) =
            state.phase.job_holding_slot().filter(|job| job.run_command_caller().is_none())
        {
            let describe = || describe_job_packages_or_reason(state, job);
            let (_, subject) = next.running.get_or_insert_with(|| (now, describe()));
            if job.follows.is_some() && job.first_failure().is_some() {
                // The jobs before it have not been rolled back.
                *subject = describe();
            }
        } else if let Some((began, what)) = next.running.take()
            && let Some(last) =
                state.last.as_ref().filter(|last| last.ended != CycleOutcome::Aborted)
        {
            let rolled_back = last.ended == CycleOutcome::RolledBack;
            next.last_cycle = Some(FinishedCycle { at: now, subject: what, rolled_back });
            if !rolled_back && last.accepted.is_none() {
                next.took.extend(u32::try_from(now.as_second() - began.as_second()));
                next.took.drain(..next.took.len().saturating_sub(MAX_RECORDED_CYCLES));
            }
        }
        let has_pending_work = next.running.is_some()
            || gate::pending_job(state, policy).is_some()
            || state.refused.is_some();
        // No plan is staged while a newer one is being downloaded, but the work is still pending.
        let is_downloading =
            state.preparation.offered.as_ref().is_some_and(|id| !state.denied.contains_key(id));
        let still_pending =
            has_pending_work || (is_downloading && next.last_cycle == self.last_cycle);
        next.wanted_since =
            self.wanted_since.filter(|_| still_pending).or(has_pending_work.then_some(now));
        next
    }

    /// Returns since when a verdict with this code has applied. A blocker that is found again at
    /// each attempt has a later start of its own.
    pub(super) fn start_of(&self, verdict: &Verdict) -> Option<Timestamp> {
        self.concerns.get(&verdict.code).copied().into_iter().chain(verdict.since).min()
    }

    /// Returns the median time for which this machine holds its lock slot, in seconds.
    #[must_use]
    pub fn median_cycle_secs(&self) -> Option<u32> {
        median(self.took.clone())
    }
}

/// Returns the median; for an even number of values, the larger of the two middle ones.
pub(super) fn median<T: Ord + Copy>(mut values: Vec<T>) -> Option<T> {
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

/// Describes `job` by the names of its packages, or by its reason if it has none.
pub(super) fn describe_job_packages_or_reason(state: &State, job: &Job) -> String {
    let plan = state.staged.as_ref().map(|staged| &staged.plan);
    match plan.filter(|plan| Some(&plan.id) == job.plan.as_ref() && !plan.packages.is_empty()) {
        Some(plan) => {
            text::abbreviated_list(plan.packages.iter().map(|package| package.name.as_str()), 8)
        }
        None => text::sanitize_and_truncate_line(&job.reason, 200),
    }
}
