//! The transitions that try again what has failed here: the
//! [suspects in the quarantine](crate::quarantine::retry).

use std::{collections::BTreeSet, time::Duration};

use super::StateMachine;
use crate::{
    change::Change,
    cycle::{
        deferral,
        policy::RebootSchedule,
        state::{Job, NextAttempt, Phase, PreparationTask, State},
    },
    health::Evidence,
    packages::unfinished::UnfinishedPackages,
    quarantine::{
        QuarantineEntry,
        proof::{AttemptStart, Proof, RetryFacts},
        retry::{Progress, Retry, Versions},
    },
    window::MaintenanceOpening,
};

/// Without windows, the longest pause between two attempts that have proven nothing.
const MAX_FAULT_PAUSE: Duration = Duration::from_hours(24);

impl StateMachine<'_> {
    fn open_window(&self) -> Option<MaintenanceOpening> {
        let own =
            if let RebootSchedule::Own(own) = &self.policy.reboots { Some(own) } else { None };
        let mut schedules = [&self.policy.schedule].into_iter().chain(own);
        schedules
            .find(|schedule| schedule.allows_maintenance_at(self.now.wall))?
            .openings(self.now.wall)
            .next()
    }

    pub(super) fn wait_for_next_window(&mut self) {
        self.state.next_attempt.not_before = self.open_window().and_then(|window| window.closes);
    }

    /// Like [`Self::wait_for_next_window`]. Such attempts have no limit, so they pause without windows too.
    pub(super) fn pause_attempts(&mut self) {
        self.wait_for_next_window();
        let next = &mut self.state.next_attempt;
        let pause = self.policy.check_interval.saturating_mul(2_u32.saturating_pow(next.faults));
        next.not_before =
            next.not_before.or(self.now.wall.checked_add(pause.min(MAX_FAULT_PAUSE)).ok());
        next.faults = next.faults.saturating_add(1);
    }

    /// Begins and suspends attempts between cycles. Only one entry is tried at a time.
    pub(super) fn review_retries(&mut self) {
        if self.state.phase.job_holding_slot().is_some() {
            return;
        }
        if self
            .state
            .next_attempt
            .not_before
            .is_some_and(|at| at <= self.now.wall || self.open_window().is_none())
        {
            self.state.next_attempt.not_before = None;
        }
        let mut is_turn = self.state.next_attempt.not_before.is_none();
        if is_turn && self.awaits_configuration() {
            self.state.repairs.forget_attempts();
        }
        let State { staged, preparation, .. } = &self.state;
        let is_idle =
            staged.is_none() && preparation.task == PreparationTask::Idle && !preparation.requested;
        self.change_retries(|retry, entry| {
            // Such attempts have no limit, so they let the other updates go first.
            let must_yield = retry.is_blocked() && retry.batch().is_none() && !is_idle;
            retry.review(entry, is_turn && !must_yield);
            is_turn &= retry.progress != Progress::Due;
        });
    }

    /// Requests a check if `change` has altered which versions may be installed.
    fn change_retries(&mut self, mut change: impl FnMut(&mut Retry, &QuarantineEntry)) {
        self.state.quarantine.update_retries(|retry, entry| {
            let before = retry.batch().cloned();
            change(retry, entry);
            self.state.preparation.requested |= before.as_ref() != retry.batch();
        });
    }

    pub(super) fn awaits_configuration(&self) -> bool {
        self.state.quarantine.retries.iter().any(|retry| !retry.unconfigured.is_empty())
    }

    pub(super) fn note_retry_facts(&mut self, facts: &RetryFacts) {
        let state = &self.state;
        let is_quiet = state.phase.job_holding_slot().is_none() && state.late_failure.is_none();
        let (boot, quiet_at) = (state.boot_id.clone(), is_quiet.then_some(self.now.wall));
        let is_reboot_pending = deferral::pending_reboot_reasons(state).is_some();
        self.change_retries(|retry, entry| {
            retry.note_facts(entry, facts, (&boot, is_reboot_pending), quiet_at);
        });
    }

    pub(super) fn note_accepted_losses(&mut self, names: &BTreeSet<String>) {
        self.change_retries(|retry, _| retry.note_accepted(names));
        self.state.preparation.requested |= !self.state.quarantine.retries.is_empty();
    }

    pub(super) fn note_start_for_retries(&mut self, job: &Job) {
        let Some(plan) = job.plan.clone().filter(|_| !job.is_rollback()) else { return };
        let start = AttemptStart { plan, at: self.now.wall, boot: self.state.boot_id.clone() };
        let tried: Vec<String> =
            self.state.retries_of_job().map(|retry| retry.entry.clone()).collect();
        let retries = self.state.quarantine.retries.iter_mut();
        retries
            .filter(|retry| tried.contains(&retry.entry))
            .for_each(|retry| retry.note_start(start.clone()));
    }

    /// Asks for a reboot if the versions of an attempt are installed, and nothing else can repeat their failure.
    pub(super) fn reboot_for_retries(&self) -> Evidence {
        let is_deciding = matches!(self.state.phase, Phase::Deciding { .. });
        let installed = self
            .state
            .quarantine
            .retries
            .iter()
            .filter(|retry| retry.progress == Progress::Installed);
        let mut retries = installed.chain(self.state.retries_of_job().filter(|_| is_deciding));
        if !retries.any(|retry| retry.proof.asks_for_reboot(&self.state.boot_id)) {
            return Evidence::No;
        }
        Evidence::Yes {
            reasons: vec!["an update that has failed after a reboot is tried again".to_owned()],
        }
    }

    pub(super) fn note_configured_packages(&mut self, scan: &UnfinishedPackages) {
        if self.awaits_configuration() && scan.lock_holder.is_none() {
            self.change_retries(|retry, _| {
                retry.unconfigured.retain(|name| scan.is_half_installed(name));
            });
            if !self.awaits_configuration() {
                self.state.next_attempt.not_before = None;
            }
        }
    }

    pub(super) fn note_offer_for_retries(&mut self, offer: Option<&Change>) {
        let preparation = &self.state.preparation;
        let is_partial = preparation.requested
            || preparation.recheck_hint.fetch_failed
            || preparation.recheck_hint.source_broken
            || !self.state.named_packages().is_empty();
        if !is_partial {
            let offered = offer.into_iter().flat_map(Change::spellings).collect();
            self.change_retries(|retry, _| retry.note_offer(&offered));
        }
    }

    /// Makes sure that each of this machine's own entries has a retry.
    pub(super) fn add_missing_retries(&mut self) {
        let memory = &mut self.state.quarantine;
        let is_missing = |entry: &&QuarantineEntry| {
            entry.node.as_ref() == Some(&self.policy.node)
                && memory.retries.iter().all(|retry| retry.entry != entry.id)
        };
        let missing: Vec<Retry> = memory
            .entries()
            .filter(is_missing)
            .map(|entry| Retry::idle(entry, Proof::default()))
            .collect();
        memory.retries.extend(missing);
    }

    /// Takes note of the versions with which `job` has just been confirmed. The next check may lift them.
    pub(super) fn note_success_for_retries(&mut self, job: &Job) {
        let installed: Versions =
            self.state.change_of(job).iter().flat_map(Change::spellings).collect();
        self.add_missing_retries();
        let is_retry = self.state.retries_of_job().next().is_some();
        self.change_retries(|retry, entry| retry.note_success(entry, &installed));
        let mut retries = self.state.quarantine.retries.iter();
        self.state.preparation.requested |= retries.any(|retry| retry.outlook().is_some());
        let next = &mut self.state.next_attempt;
        if is_retry || job.system_plan().is_some() {
            *next = NextAttempt { not_before: next.not_before, ..NextAttempt::default() };
        }
    }
}
