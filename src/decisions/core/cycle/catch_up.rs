//! Lets a machine that was off or asleep when a window opened install its updates afterwards.

use std::time::Duration;

use jiff::SignedDuration;

use super::{policy::Policy, state::State};
use crate::time::Now;

const CATCH_UP_PERIOD: SignedDuration = SignedDuration::from_hours(2);
/// The agent's clock runs on during a suspend. A check that begins this late was delayed by one.
const DELAY_OF_SLEEP: Duration = Duration::from_mins(10);

pub(super) fn begin_if_window_was_missed(state: &mut State, policy: &Policy, now: Now) {
    let last_seen = state.preparation.last_ok.unwrap_or_default().max(state.entered.wall);
    let mut openings = policy.schedule.openings(last_seen).filter_map(|window| window.opens);
    if policy.catches_up
        && openings.find(|opens| *opens > last_seen).is_some_and(|opens| opens <= now.wall)
    {
        state.catches_up_until = now.wall.checked_add(CATCH_UP_PERIOD).ok();
    }
}

/// Call this when a check begins.
pub(super) fn begin_after_sleep(state: &mut State, policy: &Policy, now: Now) {
    if now.mono.since(state.preparation.next_check) > DELAY_OF_SLEEP {
        begin_if_window_was_missed(state, policy, now);
    }
}
