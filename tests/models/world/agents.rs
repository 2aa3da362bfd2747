//! Simulates the agent's driver: passes events to the state machine, checks each step, and starts
//! its effects.

use std::rc::Rc;

use lockkeeper_core::{
    cycle::{
        effect::Effect,
        event::Event,
        invariants,
        state::{Phase, PhaseEffectStatus, State},
        step::Step,
    },
    time::Now,
};
use support::builders::{self, is_preparation};

use super::{
    InFlightEffect, ModelResult, Node, Violation, World, WorldConfig, node_name, violation,
};
use crate::{machine::version_of_plan, normalize};

impl Node {
    /// Drops the agent's outstanding calls to check for and stage updates. The executor continues
    /// their downloads.
    pub(super) fn abandon_downloads(&mut self, setup: &WorldConfig) {
        let unanswered = |flight: &mut InFlightEffect| {
            is_preparation(&flight.effect) && flight.outcome.is_none()
        };
        for flight in self.agent.in_flight.extract_if(.., unanswered) {
            self.machine.abandon_download(&setup.releases, &flight.effect);
        }
    }
}

impl World {
    /// Passes an event to the agent of node `n`. Returns false if the agent ignored it.
    pub(super) fn send_event(
        &mut self,
        setup: &WorldConfig,
        n: usize,
        now: Now,
        event: Event,
    ) -> ModelResult<bool> {
        let before = self.nodes[n].agent.state.clone();
        let answered = builders::completes_running_effect(&before, &event);
        let step = (setup.implementation.step)(&before, self.policy(setup, n), now, event);
        let accepted = step.ignored.is_none();
        self.commit_step(setup, n, now, &before, step, answered)?;
        Ok(accepted)
    }

    /// Checks the invariants of a step, saves its new state, and starts its effects.
    pub(super) fn commit_step(
        &mut self,
        setup: &WorldConfig,
        n: usize,
        now: Now,
        before: &State,
        step: Step,
        answered: bool,
    ) -> ModelResult<()> {
        let policy = self.policy(setup, n);
        invariants::check_step_invariants(before, &step, policy, now, answered)
            .map_err(|broken| Violation(format!("{}: {broken}", node_name(n))))?;
        (setup.check_step)(&step, policy, now).map_err(Violation)?;
        let finite = setup.finite;
        let node = self.node_mut(n);
        for (id, effect) in step.effects {
            if is_preparation(&effect) || !step.state.may_check_for_updates() {
                node.abandon_downloads(setup);
            }
            let agent = &mut node.agent;
            if let (Effect::Apply(plan), Phase::Applying { attempts: 1, .. }) =
                (&effect, &step.state.phase)
                && node.machine.installed >= version_of_plan(&setup.releases, plan)
            {
                return violation(format!("{} applies {plan} again", node_name(n)));
            }
            // A new effect cancels earlier effects of the same kind: update preparation, or cycle.
            agent.in_flight.retain(|f| is_preparation(&f.effect) != is_preparation(&effect));
            agent.in_flight.push(InFlightEffect { id, effect, outcome: None });
        }
        let mut state = step.state;
        if finite {
            normalize::normalize_node(node, &mut state, setup.checks_enabled, now.mono);
        }
        node.agent.state = Rc::new(state);
        let agent = &node.agent;
        if let PhaseEffectStatus::Running { id, .. } = agent.state.task
            && !agent.in_flight.iter().any(|flight| flight.id == id)
        {
            return violation(format!(
                "{} waits for an effect that is not in flight",
                node_name(n)
            ));
        }
        Ok(())
    }
}
