//! The fleet-wide invariants of the simulation, and the conditions for its final state.

use std::collections::BTreeSet;

use lockkeeper_core::cycle::{gate, invariants, state::Phase};

use super::{Action, Outcomes, Setup, Violation, World, name, violation};

impl World {
    /// Checks the invariants that involve the machines and the lock store, not just one agent's
    /// state.
    pub(super) fn keeps_promises(&self, setup: &Setup) -> Outcomes<()> {
        let nodes = || (0..self.nodes.len()).map(|n| (n, &self.nodes[n].machine));
        let down: BTreeSet<String> = nodes()
            .filter(|(_, machine)| (machine.down || machine.draining) && !machine.forced)
            .map(|(n, _)| name(n))
            .collect();
        let broken = |broken: invariants::Broken| Violation(broken.to_string());
        invariants::down_implies_holder(&self.slots, &down).map_err(broken)?;
        if !self.lowered {
            invariants::at_most_max_down(&self.slots, &down).map_err(broken)?;
        }
        for (n, node) in self.nodes.iter().enumerate() {
            let halted = matches!(node.agent.state.phase, Phase::Failed { halted: true, .. });
            let held = node.agent.state.phase.held().is_some();
            if node.machine.drained && !held {
                return violation(format!("{} is still drained", name(n)));
            }
            if let Phase::Draining { job } | Phase::Recording { job } = &node.agent.state.phase
                && node.machine.has_deleted(&setup.releases, job.plan.as_ref())
            {
                return violation(format!(
                    "{} is drained for a plan that a download deleted",
                    name(n)
                ));
            }
            if node.machine.trying && !held && !node.machine.forced {
                return violation(format!("{} runs what was never confirmed", name(n)));
            }
            if halted && self.slots.halt.is_none() && !self.interfered {
                return violation(format!("{} failed and the group goes on", name(n)));
            }
        }
        self.bad_stops()
    }

    /// Checks that a bad release reaches at most as many nodes as may be down at once, unless an
    /// admin has intervened.
    pub(super) fn bad_stops(&self) -> Outcomes<()> {
        let tried = self.nodes.iter().filter(|node| node.machine.tried_bad).count();
        if tried > self.most as usize && !self.interfered {
            return violation(format!("{tried} nodes have tried a bad release"));
        }
        Ok(())
    }
}

/// Convergence checks.
impl World {
    pub(super) fn failed(&self) -> Vec<usize> {
        let failed = |n: &usize| matches!(self.nodes[*n].agent.state.phase, Phase::Failed { .. });
        (0..self.nodes.len()).filter(failed).collect()
    }

    /// Checks a fleet that makes no more progress: each node must be steady, failed with the group
    /// halted, or queued behind a failed node or a halt.
    pub fn rests(&self) -> Outcomes<()> {
        let waits = self.slots.halt.is_some() || !self.failed().is_empty();
        for (n, node) in self.nodes.iter().enumerate() {
            let rests = match &node.agent.state.phase {
                Phase::Steady | Phase::Failed { halted: true, .. } => true,
                Phase::Queued { .. } => waits,
                _ => false,
            };
            if !rests || !node.agent.alive {
                return violation(format!("{} is stuck: {}", name(n), self.phases()));
            }
        }
        Ok(())
    }

    /// Simulates an admin who attends to a stalled fleet: fixes the failed nodes or, if there are
    /// none, resumes the group.
    pub fn admin_helps(&mut self, setup: &Setup) -> Outcomes<()> {
        let failed = self.failed();
        for n in &failed {
            self.act(setup, Action::Mend(*n))?;
        }
        if failed.is_empty() {
            self.act(setup, Action::Resume)?;
        }
        Ok(())
    }

    /// Checks the final state: no node has pending work or is out of service, every slot is free,
    /// the queue is empty, and the group is not halted.
    pub fn is_quiet(&self, setup: &Setup) -> Outcomes<()> {
        for (n, node) in self.nodes.iter().enumerate() {
            let (state, machine) = (&node.agent.state, &node.machine);
            let wanted = gate::wanted(state, self.policy(setup, n));
            let done = matches!(state.phase, Phase::Steady) && wanted.is_none();
            let well = !machine.down && !machine.draining && !machine.reboot_pending;
            if !done || !well || machine.wish {
                return violation(format!("{} is stuck: {}", name(n), self.phases()));
            }
        }
        if !self.slots.holders.is_empty() || !self.queue.is_empty() || self.slots.halt.is_some() {
            return violation(format!("{:?} queue {:?} is left", self.slots, self.queue));
        }
        Ok(())
    }

    /// Returns the name of the phase that node `n` is in.
    pub fn word(&self, n: usize) -> &'static str {
        self.nodes[n].agent.state.phase.word()
    }

    /// Lists the phases of all nodes, for failure messages.
    pub fn phases(&self) -> String {
        let nodes = self.nodes.iter().map(|node| {
            let dead = if node.agent.alive { "" } else { " (dead)" };
            format!("{}{dead}", node.agent.state.phase.word())
        });
        nodes.collect::<Vec<_>>().join(", ")
    }
}
