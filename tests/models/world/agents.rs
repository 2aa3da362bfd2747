//! Simulates the agent's driver: passes events to the state machine, checks each step, and starts
//! its effects.

use std::rc::Rc;

use lockkeeper_core::{
    cycle::{
        effect::Effect,
        event::Event,
        invariants,
        state::{Phase, State, Task},
        step::Step,
    },
    time::Now,
};
use support::builders::{self, is_supply};

use super::{Flight, Node, Outcomes, Setup, Violation, World, name, violation};
use crate::{machine::version, normal};

impl Node {
    /// Drops the agent's outstanding calls to check for and stage updates. The executor continues
    /// their downloads.
    pub(super) fn abandon_downloads(&mut self, setup: &Setup) {
        let unanswered = |flight: &mut Flight| is_supply(&flight.effect) && flight.answer.is_none();
        for flight in self.agent.flight.extract_if(.., unanswered) {
            self.machine.abandon(&setup.releases, &flight.effect);
        }
    }
}

impl World {
    /// Passes an event to the agent of node `n`. Returns false if the agent ignored it.
    pub(super) fn feed(
        &mut self,
        setup: &Setup,
        n: usize,
        now: Now,
        event: Event,
    ) -> Outcomes<bool> {
        let before = self.nodes[n].agent.state.clone();
        let answered = builders::answers(&before, &event);
        let step = (setup.rules.step)(&before, self.policy(setup, n), now, event);
        let taken = step.ignored.is_none();
        self.take_step(setup, n, now, &before, step, answered)?;
        Ok(taken)
    }

    /// Checks the invariants of a step, saves its new state, and starts its effects.
    pub(super) fn take_step(
        &mut self,
        setup: &Setup,
        n: usize,
        now: Now,
        before: &State,
        step: Step,
        answered: bool,
    ) -> Outcomes<()> {
        let policy = self.policy(setup, n);
        invariants::step_keeps_promises(before, &step, policy, now, answered)
            .map_err(|broken| Violation(format!("{}: {broken}", name(n))))?;
        (setup.audit)(&step, policy, now).map_err(Violation)?;
        let finite = setup.finite;
        let node = self.node(n);
        for (id, effect) in step.effects {
            if is_supply(&effect) || !step.state.may_check() {
                node.abandon_downloads(setup);
            }
            let agent = &mut node.agent;
            if let (Effect::Apply(plan), Phase::Applying { orders: 1, .. }) =
                (&effect, &step.state.phase)
                && node.machine.installed >= version(&setup.releases, plan)
            {
                return violation(format!("{} applies {plan} again", name(n)));
            }
            // A new effect cancels earlier effects of the same kind: update preparation, or cycle.
            agent.flight.retain(|f| is_supply(&f.effect) != is_supply(&effect));
            agent.flight.push(Flight { id, effect, answer: None });
        }
        let mut state = step.state;
        if finite {
            normal::node(node, &mut state, setup.supply, now.mono);
        }
        node.agent.state = Rc::new(state);
        let agent = &node.agent;
        if let Task::Running { id, .. } = agent.state.task
            && !agent.flight.iter().any(|flight| flight.id == id)
        {
            return violation(format!("{} waits for an effect that is not in flight", name(n)));
        }
        Ok(())
    }
}
