//! The transitions that try again what has failed here: a cleared update, and the
//! [suspects in the quarantine](crate::quarantine::retry).

use std::{collections::BTreeSet, time::Duration};

use super::StateMachine;
use crate::{
    change::Change,
    cycle::{
        deferral, gate,
        policy::RebootSchedule,
        state::{Job, NextAttempt},
    },
    packages::unfinished::UnfinishedPackages,
    quarantine::{
        Lift, QuarantineEntry,
        retry::{Progress, Retry, Versions},
    },
    window::MaintenanceOpening,
};

/// Without windows, the longest pause between two attempts that a fault of the machine has ended.
const MAX_FAULT_PAUSE: Duration = Duration::from_secs(24 * 3600);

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
    pub(super) fn wait_after_machine_fault(&mut self) {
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
        self.change_retries(|retry, entry| {
            retry.review(entry, is_turn);
            is_turn &= retry.progress != Progress::Due;
        });
    }

    /// Requests a check if `change` has altered which versions are on trial.
    fn change_retries(&mut self, mut change: impl FnMut(&mut Retry, &QuarantineEntry)) {
        self.state.quarantine.update_retries(|retry, entry| {
            let before = retry.on_trial().cloned();
            change(retry, entry);
            self.state.preparation.requested |= before.as_ref() != retry.on_trial();
        });
    }

    pub(super) fn awaits_configuration(&self) -> bool {
        self.state.quarantine.retries.iter().any(|retry| !retry.unconfigured.is_empty())
    }

    pub(super) fn note_stopped_services(&mut self, names: &BTreeSet<String>) {
        self.change_retries(|retry, _| retry.stopped = &retry.services & names);
    }

    pub(super) fn note_installed_entries(&mut self, installed: &BTreeSet<String>) {
        let old_code = gate::packages_with_old_code(&self.state)
            .filter(|_| self.state.phase.job_holding_slot().is_none());
        self.state.quarantine.update_retries(|retry, entry| {
            let mut packages = entry.versions.iter().flat_map(|version| &version.packages);
            let is_new =
                old_code.as_ref().is_some_and(|old| !packages.any(|name| old.contains_key(name)));
            retry.note_use(is_new && installed.contains(&entry.id), self.now.wall);
        });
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
        let missing: Vec<Retry> = memory.entries().filter(is_missing).map(Retry::idle).collect();
        memory.retries.extend(missing);
    }

    /// Lifts the quarantined versions with which `job` has just been confirmed.
    pub(super) fn note_success_for_retries(&mut self, job: &Job) {
        let installed: Versions =
            self.state.change_of(job).iter().flat_map(Change::spellings).collect();
        let is_reboot_pending = deferral::pending_reboot_reasons(&self.state).is_some();
        let mut proven = Vec::new();
        self.add_missing_retries();
        self.change_retries(|retry, entry| {
            retry.note_success(entry, &installed);
            if retry.progress == Progress::Installed && !(retry.needs_reboot && is_reboot_pending) {
                let batch = retry.on_trial().into_iter().flatten();
                proven.extend(batch.map(|own| format!("{}={}", own.name, own.version)));
            }
        });
        if !proven.is_empty() {
            let author = (&*self.policy.name, "it has worked in another attempt");
            self.lift_own_versions(Lift::new(&proven.join(" "), author, self.now.wall));
        }
        let next = &mut self.state.next_attempt;
        if job.plan.is_some() && (job.plan == next.cleared || job.system_plan().is_some()) {
            *next = NextAttempt { not_before: next.not_before, ..NextAttempt::default() };
        }
    }
}
