//! How a machine gets out of the failure that it has now. Its record carries this, so that the machine, the
//! page and the messages advise the same step.

use serde::{Deserialize, Serialize};

use super::{
    gate,
    policy::{Mode, Policy},
    state::{FailureCause, Job, Phase, State},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WayOut {
    /// The machine is rolling back, or checking its health.
    Itself,
    RollBack,
    Reboot,
    /// A newer version of what has failed is staged.
    Update,
    #[default]
    #[serde(other)]
    Repair,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovery {
    pub way_out: WayOut,
    /// The machine ends its halt once it is back in service.
    pub ends_own_halt: bool,
    /// The entry of the quarantine that has the versions which have failed.
    pub entry: Option<String>,
}

impl Recovery {
    /// Returns `None` if the machine has no failure now.
    #[must_use]
    pub fn from_state(state: &State, policy: &Policy) -> Option<Self> {
        let late = state.late_failure.as_ref().map(|open| &open.failure);
        let late_entry = || {
            let own = &late?.entry.versions.first()?.named;
            state.quarantine.all().keep_back_reason(own)?.quarantine
        };
        let Some(job) = state.phase.job_holding_slot() else {
            let can_roll_back =
                late?.converts.is_none() && !late?.is_edited && policy.mode == Mode::Active;
            let way_out = match &state.rollback {
                Some(request) if request.is_pending() && request.now => WayOut::Itself,
                Some(request) if !request.is_pending() => WayOut::Repair,
                _ if can_roll_back => WayOut::RollBack,
                _ => WayOut::Repair,
            };
            return Some(Self { way_out, ends_own_halt: true, entry: late_entry() });
        };
        let way_out = match &state.phase {
            Phase::Failed { cause: FailureCause::Reboot, .. } => WayOut::Reboot,
            Phase::Failed { halted: false, .. } if gate::will_roll_back(state, policy) => {
                WayOut::Itself
            }
            Phase::Failed { healthy_since: Some(_), .. } => WayOut::Itself,
            Phase::Failed { .. }
                if job.plan.is_some()
                    && job.converts.is_none()
                    && job.first_failure().is_none() =>
            {
                WayOut::RollBack
            }
            Phase::Failed { .. } if is_newer_version_staged(state, policy, job) => WayOut::Update,
            Phase::Failed { .. } => WayOut::Repair,
            Phase::Undoing { .. } if !job.is_rollback() => WayOut::Itself,
            _ if job.has_sent_halt()
                || job.blame().is_some()
                || job.recovers_from.is_some()
                || late.is_some() =>
            {
                WayOut::Itself
            }
            _ => return None,
        };
        let entry = job.blame().map(|blame| blame.entry.clone()).or_else(late_entry);
        Some(Self { way_out, ends_own_halt: gate::is_halt_temporary(job, policy), entry })
    }
}

fn is_newer_version_staged(state: &State, policy: &Policy, failed: &Job) -> bool {
    let entry = failed.blame().and_then(|blame| state.quarantine.entry(&blame.entry));
    let mut suspects =
        entry.iter().flat_map(|entry| &entry.versions).flat_map(|version| &version.packages);
    let is_staged = |name: &String| {
        state.staged.iter().flat_map(|staged| &staged.plan.packages).any(|new| new.name == *name)
    };
    gate::recovery_job(state, policy, failed).is_some() && suspects.any(is_staged)
}
