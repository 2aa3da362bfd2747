//! Executes the agents' in-flight effects, injects faults into them, and delivers their outcomes.

use std::rc::Rc;

use lockkeeper_core::{
    cycle::{
        blocker::{BlockerProbeResult, CycleBlockerKind},
        effect::{Effect, EffectId},
        event::{EffectOutcome, Event, RecheckHint},
        gate,
        pending_changes::FoundChanges,
    },
    health::Evidence,
    lock::semaphore::{GroupHalt, SemaphoreRefusal},
};
use support::builders::SELECTION_RULES_ID;

use super::{
    EffectFault, InFlightEffect, ModelResult, Node, World, WorldConfig, node_name, violation,
};
use crate::{
    machine::{release_by_version, version_of_plan},
    normalize,
};

impl World {
    pub(super) fn find_in_flight(&self, n: usize, id: EffectId) -> Option<&InFlightEffect> {
        self.nodes[n].agent.in_flight.iter().find(|flight| flight.id == id)
    }

    pub(super) fn set_outcome(&mut self, n: usize, id: EffectId, outcome: EffectOutcome) {
        let flight = &mut self.node_mut(n).agent.in_flight;
        if let Some(flight) = flight.iter_mut().find(|flight| flight.id == id) {
            flight.outcome = Some(outcome);
        }
    }

    /// Executes an in-flight effect. Returns false if it cannot make progress now.
    pub(super) fn execute_effect(
        &mut self,
        setup: &WorldConfig,
        n: usize,
        id: EffectId,
    ) -> ModelResult<bool> {
        let Some(InFlightEffect { effect, outcome: None, .. }) =
            self.find_in_flight(n, id).cloned()
        else {
            return Ok(false);
        };
        let needs_store = matches!(
            effect,
            Effect::AcquireSlot { .. }
                | Effect::Preflight
                | Effect::LeaveQueue
                | Effect::Release
                | Effect::Halt(_)
                | Effect::Quarantine { .. }
        );
        if (needs_store && !self.store_up) || self.waits_for_download(setup, n, &effect)? {
            return Ok(false);
        }
        // The agent also tries to read it before it queues and after the drain, but those reads may fail.
        if matches!(effect, Effect::Preflight | Effect::Check) && self.store_up {
            self.read_quarantine(setup, n)?;
        }
        if effect == Effect::Check {
            self.report_container_images(setup, n)?;
        }
        let outcome = match &effect {
            Effect::Check => Some(self.check_for_updates(setup, n)),
            Effect::Probe | Effect::Preflight => Some(self.probe(setup, n)),
            Effect::AcquireSlot { .. } => return Ok(self.acquire_slot(setup, n, id)),
            Effect::LeaveQueue => {
                self.queue.retain(|waiter| *waiter != n);
                let held = (setup.implementation.report_held)(self.holds_slot(n));
                self.machine_mut(n).force_unlocked &= held;
                Some(EffectOutcome::LeftQueue { held })
            }
            Effect::Release => {
                // One halt stands for those of all nodes.
                let has_halted = |node: &&Rc<Node>| {
                    node.agent
                        .state
                        .phase
                        .job()
                        .is_some_and(lockkeeper_core::cycle::state::Job::has_sent_halt)
                };
                let is_only_own = self.nodes.iter().filter(has_halted).count() == 1;
                if is_only_own
                    && gate::ends_own_halt(&self.nodes[n].agent.state, self.policy(setup, n))
                {
                    self.slots = self.slots.retain_halts(GroupHalt::is_by_administrator);
                }
                if self.holds_slot(n) {
                    self.slots = self.slots.without_holder(&node_name(n));
                }
                self.machine_mut(n).force_unlocked = false;
                self.machine_mut(n).draining = false;
                self.machine_mut(n).quarantined.clear();
                Some(EffectOutcome::Released)
            }
            Effect::Halt(halt) => {
                let halt = if setup.finite { normalize::canonical_halt() } else { halt.clone() };
                self.slots = self.slots.with_halt(halt);
                Some(EffectOutcome::Halted)
            }
            Effect::Quarantine { change, survey } => {
                Some(self.change_quarantine(setup, change, *survey))
            }
            Effect::Reboot(_) if self.refuse_quarantined_kernel(setup, n) => {
                Some(EffectOutcome::RebootRefused(
                    "the kernel is quarantined".into(),
                    Some(CycleBlockerKind::Kernel),
                ))
            }
            // Only one apply or rollback unit runs at a time, so wait until the running one ends.
            Effect::Apply(_) | Effect::FinishApplyAtBoot(_) | Effect::RollBack(_)
                if self.nodes[n].machine.is_busy() =>
            {
                return Ok(false);
            }
            local => self.machine_mut(n).execute_local_effect(&setup.releases, local),
        };
        if let Some(outcome) = outcome {
            self.set_outcome(n, id, outcome);
        }
        Ok(true)
    }

    /// Models the executor's lock: `effect` waits for a running download (returns true), cancels
    /// the download, or does not need the lock.
    fn waits_for_download(
        &mut self,
        setup: &WorldConfig,
        n: usize,
        effect: &Effect,
    ) -> ModelResult<bool> {
        if self.nodes[n].machine.download.is_none() {
            return Ok(false);
        }
        match effect {
            Effect::Check | Effect::Stage(_) => return Ok(true),
            Effect::Preflight => self.machine_mut(n).download = None,
            Effect::Apply(_)
            | Effect::ApplyAtBoot { .. }
            | Effect::FinishApplyAtBoot(_)
            | Effect::RollBack(_)
            | Effect::Repair
            | Effect::Confirm(_) => {
                if !setup.implementation.cancels_downloads {
                    let text = format!("is drained, and {} waits for a download", effect.name());
                    return violation(format!("{} {text}", node_name(n)));
                }
                self.machine_mut(n).download = None;
            }
            _ => {}
        }
        Ok(false)
    }

    fn probe(&self, setup: &WorldConfig, n: usize) -> EffectOutcome {
        let node = &self.nodes[n];
        let plan = node.agent.state.phase.job().and_then(|job| job.plan.as_ref());
        let mut blockers = Vec::new();
        if node.machine.has_deleted_stage(&setup.releases, plan) {
            let reasons = vec!["not staged".to_owned()];
            blockers
                .push(BlockerProbeResult::new(CycleBlockerKind::Plan, Evidence::Yes { reasons }));
        }
        EffectOutcome::Probed { inhibitors: Evidence::No, quorum: Evidence::No, blockers }
    }

    fn report_container_images(&mut self, setup: &WorldConfig, n: usize) -> ModelResult<()> {
        if let Some(change) =
            release_by_version(&setup.releases, self.newest_version).and_then(|r| r.images.clone())
        {
            let ready = (self.newest_version > self.nodes[n].machine.installed)
                .then_some(change)
                .into_iter()
                .collect();
            self.send_event(
                setup,
                n,
                self.now(n),
                Event::ChangesFound(FoundChanges { ready, ..FoundChanges::default() }),
            )?;
        }
        Ok(())
    }

    pub(super) fn check_for_updates(&self, setup: &WorldConfig, n: usize) -> EffectOutcome {
        let machine = &self.nodes[n].machine;
        let newer = self.newest_version > machine.installed;
        let plan = release_by_version(&setup.releases, self.newest_version).filter(|_| newer);
        let choice = SELECTION_RULES_ID.to_owned();
        EffectOutcome::Checked {
            plan: plan.filter(|r| r.images.is_none()).map(|r| r.plan.clone()),
            kept_back: Vec::new(),
            reboot: machine.reboot_evidence(),
            choice,
            again: RecheckHint::default(),
        }
    }

    pub(super) fn acquire_slot(&mut self, setup: &WorldConfig, n: usize, id: EffectId) -> bool {
        if !self.holds_slot(n) && !self.queue.contains(&n) {
            self.queue.push(n);
            return true;
        }
        if !self.holds_slot(n) && self.queue.first() != Some(&n) {
            return false;
        }
        match (setup.implementation.admit)(&self.slots, &self.claim(n)) {
            Ok(slots) => {
                self.slots = slots;
                self.machine_mut(n).quarantined = self.releases_forbidden_on(setup, n);
                self.queue.retain(|waiter| *waiter != n);
                self.set_outcome(n, id, EffectOutcome::SlotGranted);
            }
            Err(refusal @ SemaphoreRefusal::DuplicateNode { .. }) => {
                self.set_outcome(n, id, EffectOutcome::Failed(refusal.to_string()));
            }
            // A node waits for a slot that an admin took manually, as for any other occupied slot.
            Err(
                SemaphoreRefusal::Full { .. }
                | SemaphoreRefusal::Halted(_)
                | SemaphoreRefusal::AlreadyHeld { .. }
                | SemaphoreRefusal::InvalidMax,
            ) => return false,
        }
        true
    }

    /// Makes an in-flight effect fail with `fault`. Returns false if the fault does not apply to
    /// this effect.
    pub(super) fn inject_fault(
        &mut self,
        setup: &WorldConfig,
        n: usize,
        id: EffectId,
        fault: EffectFault,
    ) -> bool {
        let Some(InFlightEffect { effect, outcome: answer, .. }) =
            self.find_in_flight(n, id).cloned()
        else {
            return false;
        };
        let text = || "lost".to_owned();
        let yes = || Evidence::Yes { reasons: vec!["backup".to_owned()] };
        let unknown = || Evidence::Unknown { why: "no answer".to_owned() };
        let machine = &self.nodes[n].machine;
        let apply_started = machine.applying_version.is_some() || machine.apply_failed;
        let installed = |plan| machine.installed >= version_of_plan(&setup.releases, plan);
        let outcome = match (fault, &effect, answer) {
            (EffectFault::ResponseLost, _, Some(answer))
                if !matches!(answer, EffectOutcome::Failed(_)) =>
            {
                EffectOutcome::Failed(text())
            }
            (EffectFault::NotExecuted, _, None) => {
                self.machine_mut(n).drained |= effect == Effect::Drain;
                // The call may have timed out.
                self.machine_mut(n).abandon_download(&setup.releases, &effect);
                EffectOutcome::Failed(text())
            }
            (
                EffectFault::HookFailed,
                Effect::Probe | Effect::Preflight | Effect::Reboot(_),
                None,
            ) => EffectOutcome::HookFailed(text().into()),
            (EffectFault::HookFailed, Effect::Drain, None) => {
                // The hooks before the failing one have already run.
                (self.machine_mut(n).draining, self.machine_mut(n).drained) = (true, true);
                EffectOutcome::HookFailed(text().into())
            }
            // A hook failure does not cancel an installation that an earlier request scheduled.
            (EffectFault::HookFailed, Effect::ApplyAtBoot { .. }, None) => {
                EffectOutcome::HookFailed(text().into())
            }
            (EffectFault::Refused, Effect::Apply(plan), None)
                if !apply_started && !installed(plan) =>
            {
                EffectOutcome::ApplyRefused(text())
            }
            (EffectFault::Refused, Effect::RollBack(_), None)
                if !machine.is_busy() && !machine.rolled_back && !machine.rollback_failed =>
            {
                EffectOutcome::RollbackImpossible(text())
            }
            (EffectFault::Refused, Effect::Reboot(_), None) => {
                EffectOutcome::RebootRefused(text().into(), None)
            }
            (EffectFault::Refused, Effect::ApplyAtBoot { .. }, None) => {
                // A refusal cancels an installation that an earlier request scheduled.
                self.machine_mut(n).install_at_boot = None;
                EffectOutcome::RebootRefused(text().into(), None)
            }
            (EffectFault::PlanRejected, Effect::ApplyAtBoot { .. }, None) => {
                EffectOutcome::ApplyRefused(text())
            }
            (EffectFault::Blocked, Effect::Probe | Effect::Preflight, None) => {
                EffectOutcome::Probed {
                    inhibitors: Evidence::No,
                    quorum: yes(),
                    blockers: Vec::new(),
                }
            }
            (EffectFault::Unknown, Effect::Probe | Effect::Preflight, None) => {
                EffectOutcome::Probed {
                    inhibitors: unknown(),
                    quorum: Evidence::No,
                    blockers: Vec::new(),
                }
            }
            (EffectFault::Unknown, Effect::ReadRebootEvidence, None) => {
                EffectOutcome::RebootEvidenceRead(unknown())
            }
            _ => return false,
        };
        self.set_outcome(n, id, outcome);
        true
    }

    pub(super) fn deliver_outcome(
        &mut self,
        setup: &WorldConfig,
        n: usize,
        id: EffectId,
        delay_millis: u64,
    ) -> ModelResult<bool> {
        let Some(InFlightEffect { outcome: Some(outcome), .. }) =
            self.find_in_flight(n, id).cloned()
        else {
            return Ok(false);
        };
        self.node_mut(n).agent.in_flight.retain(|flight| flight.id != id);
        let mut now = self.now(n);
        now.mono.0 += delay_millis;
        self.send_event(setup, n, now, Event::Done { id, outcome })?;
        Ok(true)
    }
}
