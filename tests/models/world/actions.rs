//! Applies an `Action` to the simulated world: crashes, reboots, the passing of time, and admin
//! commands. `effects.rs` handles the actions on in-flight effects.

use std::rc::Rc;

use lockkeeper_core::{
    cycle::{
        event::{AdminRequest, Event},
        state::{FailureCause, Phase},
    },
    lock::semaphore::LockSlotHolder,
};
use support::builders::{self, NIGHT, NOON};

use super::{Action, ModelResult, World, WorldConfig, node_name, violation};
use crate::normalize;

impl World {
    /// Performs `action` and checks the fleet-wide invariants. Returns `Ok(false)` if the action is
    /// not possible in this world.
    pub fn try_action(&mut self, setup: &WorldConfig, action: Action) -> ModelResult<bool> {
        let happened = self.dispatch_action(setup, action)?;
        if happened {
            self.max_below_holders &= self.slots.holders.len() > self.slots.max as usize;
            self.check_fleet_invariants(setup)?;
        }
        Ok(happened)
    }

    pub(super) fn dispatch_action(
        &mut self,
        setup: &WorldConfig,
        action: Action,
    ) -> ModelResult<bool> {
        match action {
            Action::Start(n) => return self.start_agent(setup, n),
            Action::Execute(n, id) => return self.execute_effect(setup, n, id),
            Action::InjectFault(n, id, how) => return Ok(self.inject_fault(setup, n, id, how)),
            Action::Deliver(n, id) => return self.deliver_outcome(setup, n, id, 0),
            Action::DeliverLate(n, id) => {
                return self.deliver_outcome(setup, n, id, normalize::BEYOND_ALL_TIMEOUTS);
            }
            Action::Deadline(n) => return self.tick(setup, n, normalize::DEADLINE),
            Action::Advance(millis) => return self.advance_time(setup, millis),
            Action::ShiftWallClock(by) => self.wall += by,
            Action::Crash(n) => return Ok(self.crash(setup, n)),
            Action::PowerCut(n) => {
                let held = self.nodes[n].agent.state.phase.job_holding_slot().is_some();
                let down = held && self.nodes[n].agent.state.phase.load_balancer_status() == "down";
                self.machine_mut(n).down |= down;
                self.boot_node(setup, n);
            }
            Action::Reboot(n) => return self.reboot(setup, n),
            Action::SoftReboot(n, effective) => return self.soft_reboot(setup, n, effective),
            Action::RebootLost(n) => {
                return Ok(std::mem::take(&mut self.machine_mut(n).reboot_pending));
            }
            Action::DownloadEnds(n) => {
                return Ok(
                    self.nodes[n].machine.download.is_some() && self.machine_mut(n).end_download()
                );
            }
            Action::UnitEnds(n, success) => {
                let running = self.nodes[n].machine.is_busy();
                if self.machine_mut(n).finish_unit(&setup.releases, success) {
                    self.boot_node(setup, n);
                }
                return Ok(running);
            }
            Action::BecomeUnhealthy(n) => {
                let machine = self.machine_mut(n);
                return Ok(machine.down && !std::mem::replace(&mut machine.unhealthy, true));
            }
            Action::Recover(n) => return Ok(std::mem::take(&mut self.machine_mut(n).unhealthy)),
            Action::ExpireTicket(n) => {
                let dead = !self.nodes[n].agent.alive;
                let before = self.queue.len();
                self.queue.retain(|waiter| !dead || *waiter != n);
                return Ok(self.queue.len() < before);
            }
            Action::SetWindowOpen(open) => {
                let wall = if open { NIGHT } else { NOON };
                return Ok(std::mem::replace(&mut self.wall, wall) != wall);
            }
            Action::SetPolicy(policy) => return self.replace_policy(setup, policy),
            Action::AdminRequest(n, ask) => return self.send_admin_request(setup, n, ask),
            Action::Unlock(n) => return Ok(self.unlock(n)),
            Action::Lock(n) => return Ok(self.lock(setup, n)),
            Action::Halt => {
                let halted = self.slots.halt.is_some();
                self.slots.halt.get_or_insert_with(normalize::canonical_halt);
                return Ok(!halted);
            }
            Action::Resume => {
                self.admin_intervened |= self.slots.halt.is_some();
                self.bad_release_may_spread |= self.slots.halt.is_some() && !setup.resume_is_safe;
                self.slots.more_halts.clear();
                return Ok(self.slots.halt.take().is_some());
            }
            Action::SetMax(max) => {
                let changed = self.slots.max != max;
                self.slots = self.slots.with_max(max).unwrap();
                self.highest_max = self.highest_max.max(max);
                self.max_below_holders = self.slots.holders.len() > max as usize;
                return Ok(changed);
            }
            Action::Fix(n) => self.fix(setup, n),
            Action::SetStoreUp(up) => return Ok(std::mem::replace(&mut self.store_up, up) != up),
            Action::Publish => {
                let more = (self.newest_version as usize) < setup.releases.len();
                self.newest_version += u32::from(more);
                return Ok(more);
            }
        }
        Ok(true)
    }

    pub(super) fn start_agent(&mut self, setup: &WorldConfig, n: usize) -> ModelResult<bool> {
        if self.nodes[n].agent.alive || self.nodes[n].machine.in_update_boot {
            return Ok(false);
        }
        let (now, policy) = (self.now(n), self.policy(setup, n));
        let boot = self.nodes[n].machine.boot_id();
        let before = self.nodes[n].agent.state.clone();
        let step = (setup.implementation.resume)((*before).clone(), &boot, policy, now);
        self.node_mut(n).agent.alive = true;
        self.commit_step(setup, n, now, &before, step, before.boot_id != boot)?;
        Ok(true)
    }

    pub(super) fn boot_node(&mut self, setup: &WorldConfig, n: usize) {
        self.crash(setup, n);
        self.machine_mut(n).start_next_boot(&setup.releases);
        if !setup.finite {
            self.wall += 10;
        }
        if setup.finite {
            normalize::normalize_boot_numbers(self.node_mut(n));
        }
    }

    /// Kills the agent, so that only its state file remains. Returns false if it was not running.
    pub(super) fn crash(&mut self, setup: &WorldConfig, n: usize) -> bool {
        if !self.nodes[n].agent.alive {
            return false;
        }
        self.node_mut(n).abandon_downloads(setup);
        let agent = &mut self.node_mut(n).agent;
        agent.alive = false;
        agent.in_flight.clear();
        if setup.finite {
            normalize::normalize_after_crash(Rc::make_mut(&mut agent.state));
        } else {
            let file = serde_json::to_string_pretty(&*agent.state).unwrap();
            agent.state = Rc::new(serde_json::from_str(&file).unwrap());
        }
        true
    }

    pub(super) fn reboot(&mut self, setup: &WorldConfig, n: usize) -> ModelResult<bool> {
        if !self.can_reboot_now(n)? {
            return Ok(false);
        }
        let node = &self.nodes[n];
        let is_requested =
            node.agent.state.phase.job_holding_slot().is_some_and(|job| job.always_reboot);
        let machine = self.machine_mut(n);
        machine.down = true;
        machine.reboot_requested &= !is_requested;
        self.boot_node(setup, n);
        Ok(true)
    }

    /// Returns whether an accepted reboot can happen now. Fails if the agent does not expect the
    /// reboot, or if there is no reason for it.
    fn can_reboot_now(&self, n: usize) -> ModelResult<bool> {
        let node = &self.nodes[n];
        // A shutdown waits for the apply and rollback units.
        if !node.machine.reboot_pending || node.machine.is_busy() {
            return Ok(false);
        }
        let boot = node.machine.boot_id();
        let awaited = match &node.agent.state.phase {
            Phase::Rebooting { boot: leaving, .. } => *leaving == boot,
            Phase::Failed { cause: FailureCause::Reboot, .. } => true,
            _ => false,
        };
        if !awaited {
            let phase = node.agent.state.phase.name();
            return violation(format!("{} reboots in {phase}", node_name(n)));
        }
        let updates = node.agent.state.phase.job_holding_slot().is_some_and(|job| job.at_boot);
        // An update that has failed after a reboot is tried again with one.
        let is_retry = node.agent.state.quarantine.retries.iter().any(|one| one.proof.needs_reboot);
        let has_reason =
            node.machine.needs_reboot || node.machine.kernels.trial.is_some() || is_retry;
        if !has_reason && !node.machine.reboot_requested && !updates {
            return violation(format!("{} reboots for no reason", node_name(n)));
        }
        Ok(true)
    }

    /// Performs a pending reboot as a soft reboot, if possible. A soft reboot satisfies neither an
    /// admin's reboot request nor an installation scheduled for the next boot.
    pub(super) fn soft_reboot(
        &mut self,
        setup: &WorldConfig,
        n: usize,
        effective: bool,
    ) -> ModelResult<bool> {
        let node = &self.nodes[n];
        let job = node.agent.state.phase.job_holding_slot();
        let full = job.is_none_or(|job| job.at_boot || job.always_reboot);
        if full || node.machine.on_trial || !node.machine.needs_reboot || !self.can_reboot_now(n)? {
            return Ok(false);
        }
        self.crash(setup, n);
        let machine = self.machine_mut(n);
        machine.down = true;
        machine.soft_reboot(effective);
        Ok(true)
    }

    pub(super) fn tick(
        &mut self,
        setup: &WorldConfig,
        n: usize,
        delay_millis: u64,
    ) -> ModelResult<bool> {
        if !self.nodes[n].agent.alive {
            return Ok(false);
        }
        let mut now = self.now(n);
        now.mono.0 += delay_millis;
        self.send_event(setup, n, now, Event::Tick)?;
        Ok(true)
    }

    pub(super) fn advance_time(&mut self, setup: &WorldConfig, millis: u64) -> ModelResult<bool> {
        self.wall += i64::try_from(millis / 1000).unwrap();
        for n in 0..self.nodes.len() {
            let wakeup =
                lockkeeper_core::cycle::step::next_wakeup(&self.nodes[n].agent.state, self.now(n));
            self.machine_mut(n).mono += millis;
            if wakeup <= self.now(n).mono {
                self.tick(setup, n, 0)?;
            }
        }
        Ok(true)
    }

    /// Lets the minimum interval between two automatic reboots pass, which no tick does: the clocks
    /// of a normalized world stand still. Returns whether that has changed anything.
    pub fn pass_reboot_interval(&mut self) -> bool {
        let before = self.fingerprint();
        for n in 0..self.nodes.len() {
            if let Some(last) = &mut Rc::make_mut(&mut self.node_mut(n).agent.state).reboots.last {
                last.boot = builders::boot(0);
                last.at.wall = builders::wall(0);
            }
        }
        self.fingerprint() != before
    }

    pub(super) fn replace_policy(
        &mut self,
        setup: &WorldConfig,
        policy: usize,
    ) -> ModelResult<bool> {
        if std::mem::replace(&mut self.policy, policy) == policy {
            return Ok(false);
        }
        for n in 0..self.nodes.len() {
            if self.nodes[n].agent.alive {
                self.send_event(setup, n, self.now(n), Event::PolicyChanged)?;
            }
        }
        Ok(true)
    }

    pub(super) fn send_admin_request(
        &mut self,
        setup: &WorldConfig,
        n: usize,
        ask: AdminRequest,
    ) -> ModelResult<bool> {
        if !self.nodes[n].agent.alive {
            return Ok(false);
        }
        let accepted = self.send_event(setup, n, self.now(n), Event::Admin(ask))?;
        let has_request = self.nodes[n].agent.state.request.is_some();
        let machine = self.machine_mut(n);
        match ask {
            AdminRequest::Check | AdminRequest::Apply => {}
            AdminRequest::Reboot { .. } | AdminRequest::Rehearse { .. } if accepted => {
                (machine.reboot_requested, machine.awaits_requested_boot) = (true, true);
            }
            AdminRequest::Reboot { .. } | AdminRequest::Rehearse { .. } => {}
            AdminRequest::Cancel => {
                (machine.reboot_requested, machine.awaits_requested_boot) = (
                    machine.reboot_requested && has_request,
                    machine.awaits_requested_boot && has_request,
                );
            }
        }
        Ok(true)
    }

    pub(super) fn unlock(&mut self, n: usize) -> bool {
        let (locked, held) = (self.slots.holder(&node_name(n)).is_some(), self.holds_slot(n));
        self.machine_mut(n).force_unlocked |= held;
        self.admin_intervened |= held;
        self.bad_release_may_spread |= held;
        self.slots = self.slots.without_holder(&node_name(n));
        locked
    }

    pub(super) fn lock(&mut self, setup: &WorldConfig, n: usize) -> bool {
        let mut claim = self.claim(n);
        claim.nonce.clear();
        match (setup.implementation.admit)(&self.slots, &claim) {
            Ok(slots) => std::mem::replace(&mut self.slots, slots) != self.slots,
            Err(_) => false,
        }
    }

    pub(super) fn fix(&mut self, setup: &WorldConfig, n: usize) {
        let phase = self.nodes[n].agent.state.phase.clone();
        let Phase::Failed { job, cause, .. } = &phase else { return };
        self.machine_mut(n).fix(&setup.releases, job.plan.as_ref());
        self.machine_mut(n).reboot_pending |= *cause == FailureCause::Reboot;
    }

    pub(super) fn claim(&self, n: usize) -> LockSlotHolder {
        LockSlotHolder {
            node: node_name(n),
            name: node_name(n),
            nonce: self.nodes[n].agent.state.nonce.clone(),
            since: builders::wall(NIGHT),
            reason: String::new(),
            release: None,
            boot_id: String::new(),
            expected_secs: 0,
            overdue: false,
        }
    }
}
