//! The fleet-wide invariants of the simulation, and the conditions for its final state.

use std::collections::BTreeSet;

use lockkeeper_core::{
    cycle::{gate, invariants, state::Phase},
    reboot::kernel_trial::KernelTrialStatus,
};

use super::{Action, ModelResult, Violation, World, WorldConfig, node_name, violation};

impl World {
    /// Checks the invariants that involve the machines and the lock store, not just one agent's
    /// state.
    pub(super) fn check_fleet_invariants(&self, setup: &WorldConfig) -> ModelResult<()> {
        let nodes = || (0..self.nodes.len()).map(|n| (n, &self.nodes[n].machine));
        let down: BTreeSet<String> = nodes()
            .filter(|(_, machine)| (machine.down || machine.draining) && !machine.force_unlocked)
            .map(|(n, _)| node_name(n))
            .collect();
        let broken = |broken: invariants::InvariantViolation| Violation(broken.to_string());
        invariants::every_down_node_holds_slot(&self.slots, &down).map_err(broken)?;
        if !self.max_below_holders {
            invariants::down_nodes_stay_within_limit(&self.slots, &down).map_err(broken)?;
        }
        for (n, node) in self.nodes.iter().enumerate() {
            let halted = matches!(node.agent.state.phase, Phase::Failed { halted: true, .. });
            let held = node.agent.state.phase.job_holding_slot().is_some();
            if node.machine.drained && !held {
                return violation(format!("{} is still drained", node_name(n)));
            }
            if let Phase::Draining { job } | Phase::Recording { job } = &node.agent.state.phase
                && node.machine.has_deleted_stage(&setup.releases, job.plan.as_ref())
            {
                return violation(format!(
                    "{} is drained for a plan that a download deleted",
                    node_name(n)
                ));
            }
            let kernels = &node.machine.kernels;
            // If the reboot from a failed kernel is refused and the node recovers, it goes back into
            // service, and that reboot stays due.
            let is_on_trial = node.machine.on_trial
                || (matches!(kernels.status(), Some(KernelTrialStatus::Running { .. }))
                    && kernels.reboot_reason().is_none());
            if is_on_trial && !held && !node.machine.force_unlocked {
                return violation(format!("{} runs what was never confirmed", node_name(n)));
            }
            if node.machine.began_quarantined {
                return violation(format!("{} installs a quarantined version", node_name(n)));
            }
            if kernels.bad_starts > 1 {
                return violation(format!("{} starts a bad kernel again", node_name(n)));
            }
            if halted && self.slots.halt.is_none() && !self.admin_intervened {
                return violation(format!("{} failed and the group goes on", node_name(n)));
            }
        }
        self.check_bad_release_is_contained(setup)
    }

    /// Checks that a bad release reaches at most as many nodes as may be down at once, unless an
    /// admin has intervened. Without a halt, each bad release may reach that many.
    fn check_bad_release_is_contained(&self, setup: &WorldConfig) -> ModelResult<()> {
        let tried = self.nodes.iter().filter(|node| node.machine.tried_bad).count();
        let bad = setup.releases.iter().filter(|release| release.bad).count();
        let rounds = if self.policy(setup, 0).continues_after_rollback { bad.max(1) } else { 1 };
        if tried > rounds * self.highest_max as usize && !self.bad_release_may_spread {
            return violation(format!("{tried} nodes have tried a bad release"));
        }
        Ok(())
    }
}

/// Convergence checks.
impl World {
    pub(super) fn failed_nodes(&self) -> Vec<usize> {
        let failed = |n: &usize| matches!(self.nodes[*n].agent.state.phase, Phase::Failed { .. });
        (0..self.nodes.len()).filter(failed).collect()
    }

    /// Checks a fleet that makes no more progress: each node must be steady, failed with the group
    /// halted, or queued behind a failed node or a halt.
    pub fn check_no_node_is_stuck(&self) -> ModelResult<()> {
        let queue_is_blocked = self.slots.halt.is_some() || !self.failed_nodes().is_empty();
        for (n, node) in self.nodes.iter().enumerate() {
            let may_be_idle = match &node.agent.state.phase {
                Phase::Steady | Phase::Failed { halted: true, .. } => true,
                Phase::Queued { .. } => queue_is_blocked,
                _ => false,
            };
            if !may_be_idle || !node.agent.alive {
                return violation(format!("{} is stuck: {}", node_name(n), self.describe_phases()));
            }
        }
        Ok(())
    }

    /// Simulates an admin who attends to a stalled fleet: fixes the failed nodes or, if there are
    /// none, resumes the group.
    pub fn admin_fixes_or_resumes(&mut self, setup: &WorldConfig) -> ModelResult<()> {
        let failed = self.failed_nodes();
        for n in &failed {
            self.try_action(setup, Action::Fix(*n))?;
        }
        if failed.is_empty() {
            self.try_action(setup, Action::Resume)?;
        }
        Ok(())
    }

    /// Checks the final state: no node has pending work or is out of service, every slot is free,
    /// the queue is empty, and the group is not halted.
    pub fn check_converged(&self, setup: &WorldConfig) -> ModelResult<()> {
        for (n, node) in self.nodes.iter().enumerate() {
            let (state, machine) = (&node.agent.state, &node.machine);
            let pending_job = gate::pending_job(state, self.policy(setup, n));
            let done = matches!(state.phase, Phase::Steady) && pending_job.is_none();
            let in_service = !machine.down && !machine.draining && !machine.reboot_pending;
            if !done || !in_service || machine.awaits_requested_boot {
                return violation(format!("{} is stuck: {}", node_name(n), self.describe_phases()));
            }
        }
        if !self.slots.holders.is_empty() || !self.queue.is_empty() || self.slots.halt.is_some() {
            return violation(format!("{:?} queue {:?} is left", self.slots, self.queue));
        }
        Ok(())
    }

    /// Returns the name of the phase that node `n` is in.
    pub fn phase_name(&self, n: usize) -> &'static str {
        self.nodes[n].agent.state.phase.name()
    }

    /// Lists the phases of all nodes, for failure messages.
    pub fn describe_phases(&self) -> String {
        let nodes = self.nodes.iter().map(|node| {
            let dead = if node.agent.alive { "" } else { " (dead)" };
            format!("{}{dead}", node.agent.state.phase.name())
        });
        nodes.collect::<Vec<_>>().join(", ")
    }
}
