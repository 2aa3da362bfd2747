//! The lock store's quarantine in the simulation.

use std::{collections::BTreeSet, rc::Rc};

use lockkeeper_core::{
    cycle::{
        event::{EffectOutcome, Event},
        quarantine::QuarantineReceipt,
    },
    quarantine::{Quarantine, QuarantineChange},
};

use super::{ModelResult, World, WorldConfig, node_name};
use crate::machine::{release_by_version, version_of_plan};

impl World {
    /// Returns the versions of the releases that the store has in its quarantine.
    pub(super) fn quarantined_releases(&self, setup: &WorldConfig) -> BTreeSet<u32> {
        let releases = (1..).zip(&setup.releases);
        releases
            .filter(|(_, release)| self.quarantine.refusal(&release.change()).is_some())
            .map(|(version, _)| version)
            .collect()
    }

    /// Leaves out of those the releases that have failed on node `n` itself, and that it is due to try again.
    pub(super) fn releases_forbidden_on(&self, setup: &WorldConfig, n: usize) -> BTreeSet<u32> {
        let retried = self.nodes[n].agent.state.plans_to_try_again();
        let own = self.quarantine.entries.iter().filter(|entry| entry.node == Some(node_name(n)));
        let plans =
            own.filter_map(|entry| entry.plan.as_ref().filter(|plan| retried.contains(*plan)));
        &self.quarantined_releases(setup)
            - &plans.map(|plan| version_of_plan(&setup.releases, plan)).collect()
    }

    /// Plays the executor, which does not reboot into a kernel that the agent knows to be quarantined,
    /// and an admin who then removes that kernel. Returns whether that has happened.
    pub(super) fn refuse_quarantined_kernel(&mut self, setup: &WorldConfig, n: usize) -> bool {
        let node = &self.nodes[n];
        let untried = node.machine.kernels.untried();
        let release = untried.and_then(|version| release_by_version(&setup.releases, version));
        let known = &node.agent.state.quarantine;
        let is_refused = release.is_some_and(|release| known.refusal(&release.change()).is_some());
        if is_refused {
            let machine = self.machine_mut(n);
            machine.kernels.roll_back();
            machine.kernels.confirm();
            machine.needs_reboot = false;
        }
        is_refused
    }

    pub(super) fn read_quarantine(&mut self, setup: &WorldConfig, n: usize) -> ModelResult<()> {
        if self.nodes[n].agent.state.quarantine.fleet.entries != self.quarantine.entries {
            let read = Event::QuarantineRead(Quarantine::clone(&self.quarantine));
            self.send_event(setup, n, self.now(n), read)?;
        }
        Ok(())
    }

    pub(super) fn change_quarantine(
        &mut self,
        setup: &WorldConfig,
        change: &QuarantineChange,
        is_obeyed: bool,
    ) -> EffectOutcome {
        let Ok(quarantine) = self.quarantine.with_change(change) else {
            return EffectOutcome::Quarantined(QuarantineReceipt::Refused);
        };
        self.quarantine = Rc::new(quarantine.clone());
        // Lifted versions may be installed again.
        let remaining = self.quarantined_releases(setup);
        for n in 0..self.nodes.len() {
            self.machine_mut(n).quarantined.retain(|version| remaining.contains(version));
        }
        EffectOutcome::Quarantined(QuarantineReceipt::Stored { quarantine, is_obeyed })
    }
}
