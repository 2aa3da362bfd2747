//! Ends the requests that must no longer begin: an order that has expired or was withdrawn, and any
//! request that ignores the schedule once a new freeze has begun.

use jiff::Timestamp;

use super::{BLOCKER_REPROBE_DELAY, StateMachine};
use crate::{
    cycle::{
        explain::explain_agent_state,
        gate,
        request::RequestOutcome,
        state::Phase,
        verdict::{Verdict, VerdictCode},
    },
    lock::order::FleetOrder,
    reason::Reason,
    window::MaintenanceFreeze,
};

pub(super) fn describe_new_freeze(freeze: &MaintenanceFreeze) -> String {
    format!("a freeze has begun since the request ({}); repeat it to override that", freeze.reason)
}

impl StateMachine<'_> {
    /// Notes the freezes that a new request overrides, because it is made during them.
    pub(super) fn override_current_freezes(&mut self) {
        let current = self.policy.schedule.freezes_at(self.now.wall);
        self.state.overridden_freezes = current.map(MaintenanceFreeze::dates).collect();
    }

    /// Notes when each of the machine's own freezes has appeared. Those of the fleet carry that time.
    pub(super) fn note_own_freezes(&mut self) {
        let mut known = std::mem::take(&mut self.state.own_freezes);
        for freeze in self.policy.schedule.freezes.iter().filter(|freeze| freeze.set_at.is_none()) {
            let index = known.iter().position(|(dates, _)| *dates == freeze.dates());
            let entry = index.map_or((freeze.dates(), self.now.wall), |index| known.remove(index));
            self.state.own_freezes.push(entry);
        }
    }

    fn freeze_set_at(&self, freeze: &MaintenanceFreeze) -> Option<Timestamp> {
        let own = self.state.own_freezes.iter().filter(|(dates, _)| *dates == freeze.dates());
        freeze.set_at.or_else(|| own.map(|(_, seen)| *seen).max())
    }

    /// Returns a freeze that is in effect, and has begun or was set after `since`.
    pub(super) fn find_freeze_newer_than(&self, since: Timestamp) -> Option<&MaintenanceFreeze> {
        self.policy
            .schedule
            .freezes_at(self.now.wall)
            .find(|freeze| freeze.start() > since || self.freeze_set_at(freeze) > Some(since))
    }

    /// Returns a freeze that is in effect, and was not at the latest request. Two may have the same dates.
    fn find_freeze_not_overridden(&self) -> Option<&MaintenanceFreeze> {
        let mut overridden = self.state.overridden_freezes.clone();
        let mut freezes: Vec<_> = self.policy.schedule.freezes_at(self.now.wall).collect();
        freezes.sort_by_key(|freeze| self.freeze_set_at(freeze));
        freezes.into_iter().find(|freeze| {
            let index = overridden.iter().position(|dates| *dates == freeze.dates());
            index.map(|index| overridden.remove(index)).is_none()
        })
    }

    /// Returns whether a request has ended. The caller must make sure that the drain has not begun.
    pub(super) fn end_lapsed_requests(&mut self) -> bool {
        let state = &self.state;
        let reboot = state.request.as_ref().filter(|request| request.now);
        let reboot = reboot.and_then(|request| self.find_lapse(request.order.as_ref()));
        // The rollback after a late failure repairs an outage, so no freeze stops it.
        let rollback = gate::pending_rollback(state).filter(|it| it.now && !it.automatic);
        let rollback = rollback.and_then(|request| self.find_lapse(request.order.as_deref()));
        // `immediate_apply_since` outlasts the cycle that has fulfilled it.
        let installs = state.install_request.is_some()
            || (state.immediate_apply_since.is_some()
                && gate::pending_job(state, self.policy).is_some());
        let install = installs.then(|| self.find_lapse(state.order_to_install())).flatten();
        let command = state.command.as_ref().and_then(|_| self.find_lapse(None));

        self.state.request.take_if(|_| reboot.is_some());
        if rollback.is_some() {
            self.state.rollback = None;
            // The request may have taken the place of the automatic one.
            self.state.late_failure.iter_mut().for_each(|open| open.was_rollback_requested = false);
        }
        if install.is_some() {
            self.drop_install_request();
            self.state.immediate_apply_since = None;
        }
        if let Some(why) = command.clone() {
            self.state.command = None;
            // The waiting `rebootctl run` reads this verdict.
            self.delay_next_cycle(BLOCKER_REPROBE_DELAY, Verdict::new(VerdictCode::CalledOff, why));
        }
        let Some(why) = reboot.or(rollback).or(install) else { return command.is_some() };
        self.note_request_outcome(RequestOutcome::Cancelled, &why);
        self.explain_lapse(why);
        true
    }

    /// Has `rebootctl explain` say why the latest request has ended.
    pub(super) fn explain_lapse(&mut self, why: Reason) {
        let verdict = Verdict::new(VerdictCode::CalledOff, why).with_start_time(self.now.wall);
        if let Some(tracked) = &mut self.state.tracked_request {
            tracked.lapse = Some(Box::new(verdict));
        }
    }

    /// Returns why a waiting request, which may come from `order`, must no longer begin.
    fn find_lapse(&self, order: Option<&FleetOrder>) -> Option<Reason> {
        if let Some(new) = self.find_freeze_not_overridden() {
            return Some(describe_new_freeze(new).into());
        }
        let order = order?;
        let views = self.state.store.view.as_ref().filter(|views| !views.is_empty());
        let is_withdrawn = views.is_some_and(|views| {
            !views.values().filter_map(|view| view.slots.order.as_ref()).any(|it| it.id == order.id)
        });
        if is_withdrawn {
            return Some("the order was withdrawn or replaced".into());
        }
        (order.expires <= self.now.wall).then(|| {
            let wait = match (&self.state.phase, &self.state.hold_off) {
                (Phase::Probing { .. }, Some(last_attempt)) => last_attempt.why.clone(),
                _ => explain_agent_state(&self.state, self.policy, self.now).verdict,
            };
            wait.text.after("the order has lapsed: ")
        })
    }
}
