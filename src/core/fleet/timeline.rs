//! What an agent remembers only for its record: since when it waits, and how long its cycles took.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::record::Cycle;
use crate::{
    cycle::{
        gate,
        job::{Ended, Job},
        policy::Policy,
        state::State,
    },
    text,
};

/// Newest schema of [`Timeline`] known here.
pub const SCHEMA: u32 = 1;
/// How many cycles the typical duration rests on.
const CYCLES: usize = 5;

/// No decision depends on it, so losing it is harmless.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    schema: u32,
    pub(super) known_since: Option<Timestamp>,
    pub(super) wanted_since: Option<Timestamp>,
    pub(super) last_cycle: Option<Cycle>,
    /// When the running cycle got its slot, and what it is about.
    running: Option<(Timestamp, String)>,
    took: Vec<u32>,
}

impl Timeline {
    /// The timeline after the agent has reached `state`.
    #[must_use]
    pub fn after(&self, state: &State, policy: &Policy, now: Timestamp) -> Self {
        let mut next = Self { schema: SCHEMA, ..self.clone() };
        next.known_since.get_or_insert(now);
        // An admin's command says nothing about how long updates take.
        if let Some(job) = state.phase.held().filter(|job| job.caller().is_none()) {
            next.running.get_or_insert_with(|| (now, subject(state, job)));
        } else if let Some((began, what)) = next.running.take()
            && let Some(last) = state.last.as_ref().filter(|last| last.ended != Ended::GaveBack)
        {
            let rolled_back = last.ended == Ended::RolledBack;
            next.last_cycle = Some(Cycle { at: now, what, rolled_back });
            if !rolled_back && last.accepted.is_none() {
                next.took.extend(u32::try_from(now.as_second() - began.as_second()));
                next.took.drain(..next.took.len().saturating_sub(CYCLES));
            }
        }
        let waits = next.running.is_some()
            || gate::wanted(state, policy).is_some()
            || state.refused.is_some();
        // A plan is not staged while a newer one is being fetched, and that is no break.
        let fetches =
            state.supply.offered.as_ref().is_some_and(|id| !state.denied.contains_key(id));
        let goes_on = waits || (fetches && next.last_cycle == self.last_cycle);
        next.wanted_since = self.wanted_since.filter(|_| goes_on).or(waits.then_some(now));
        next
    }

    /// The typical time for which this machine holds its slot, in seconds.
    #[must_use]
    pub fn took(&self) -> Option<u32> {
        median(self.took.clone())
    }
}

/// The middle value; the larger one of two.
pub(super) fn median(mut values: Vec<u32>) -> Option<u32> {
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

/// What `job` is about: the names of its packages, or else its reason.
pub(super) fn subject(state: &State, job: &Job) -> String {
    let plan = state.staged.as_ref().map(|staged| &staged.plan);
    match plan.filter(|plan| Some(&plan.id) == job.plan.as_ref() && !plan.packages.is_empty()) {
        Some(plan) => text::some(plan.packages.iter().map(|package| package.name.as_str()), 8),
        None => text::line(&job.reason, 200),
    }
}
