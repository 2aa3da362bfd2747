//! Decides how much of the stored state the starting agent may use: a cloned machine must not
//! continue the cycle of the machine that it was copied from.

use super::{
    identity::{
        MachineFingerprint, MachineIdentity, StateFileOrigin, clone_abandoned_cycle_verdict,
    },
    state::{Phase, State},
};
use crate::time::{BootId, Now};

/// The facts that the agent observes when it starts.
#[derive(Clone, Debug)]
pub struct AgentStartupFacts {
    pub fingerprint: MachineFingerprint,
    /// The id of the current boot.
    pub boot: BootId,
    /// A fresh random string, for use as a nonce or an installation id.
    pub random: String,
    /// Whether cloud-init provisioned this machine.
    pub cloud_instance: bool,
    /// Whether this machine shares its reboot lock with other machines.
    pub in_fleet: bool,
    pub now: Now,
}

/// Determines which machine wrote `state`. Returns `None` for a state written by version 0.1, which
/// stored no identity.
#[must_use]
pub fn determine_state_file_origin(
    state: &State,
    fingerprint: &MachineFingerprint,
    boot: &BootId,
) -> Option<StateFileOrigin> {
    let recorded = &state.identity.as_ref()?.fingerprint;
    // A clone has to boot its copy of the disk, so an unchanged boot id rules out a clone.
    if state.boot_id.is_same_kernel_boot(boot) && recorded.node == fingerprint.node {
        return Some(StateFileOrigin::ThisMachine);
    }
    Some(recorded.same_machine_or_clone(fingerprint))
}

/// Returns the state that the starting agent resumes from: the `stored` state, or a new one if
/// there is none or the disk was cloned.
#[must_use]
pub fn adopt_state(stored: Option<State>, startup: &AgentStartupFacts) -> State {
    let Some(mut state) = stored else { return new_agent_state(startup, startup.cloud_instance) };
    let origin = determine_state_file_origin(&state, &startup.fingerprint, &startup.boot);
    if origin == Some(StateFileOrigin::AnotherMachine) {
        return agent_state_for_cloned_machine(state, startup);
    }
    let mut identity = state.identity.take().unwrap_or_else(|| new_identity(startup));
    identity.fingerprint = startup.fingerprint.clone();
    state.outage =
        state.outage_at_startup(&startup.boot, startup.now.wall).filter(|_| startup.in_fleet);
    if state.boot_id != startup.boot {
        state.outage.take_if(|_| identity.is_provisioning_boot(startup.now.wall));
        identity.provisioned = None;
    }
    // This may be a clone, and the original machine may still be queued or hold a slot under the
    // stored nonce. Switch to a new nonce.
    if origin == Some(StateFileOrigin::Unproven)
        && matches!(state.phase, Phase::Queued { .. } | Phase::Leaving)
    {
        identity.nonces.retain(|nonce| *nonce != state.nonce);
        identity.record_slot_request(startup.random.clone(), startup.fingerprint.clone());
        state.nonce.clone_from(&startup.random);
    }
    State { identity: Some(identity), ..state }
}

/// Returns whether the step from `before` to `after` starts a new slot request. The caller must
/// then call [`renew_slot_request_nonce`].
#[must_use]
pub fn starts_new_slot_request(before: &State, after: &State) -> bool {
    let is_queued = |state: &State| matches!(state.phase, Phase::Queued { .. });
    !is_queued(before) && is_queued(after)
}

/// Assigns a fresh nonce to a slot request, so that no earlier clone of this disk shares it.
pub fn renew_slot_request_nonce(state: &mut State, nonce: String, fingerprint: MachineFingerprint) {
    state.nonce.clone_from(&nonce);
    state.identity.get_or_insert_default().record_slot_request(nonce, fingerprint);
}

fn new_identity(startup: &AgentStartupFacts) -> MachineIdentity {
    MachineIdentity {
        installation: startup.random.clone(),
        fingerprint: startup.fingerprint.clone(),
        ..MachineIdentity::default()
    }
}

fn new_agent_state(startup: &AgentStartupFacts, provisioned: bool) -> State {
    let provisioned = provisioned.then_some(startup.now.wall);
    State {
        identity: Some(MachineIdentity { provisioned, ..new_identity(startup) }),
        ..State::new(startup.random.clone(), startup.boot.clone(), startup.now)
    }
}

/// Builds the state of a cloned machine: a new installation that inherits the denied plans and a
/// half-installed plan, because those describe the copied disk.
fn agent_state_for_cloned_machine(template: State, startup: &AgentStartupFacts) -> State {
    let mut state = new_agent_state(startup, true);
    if let (Some(own), Some(copied)) = (&mut state.identity, &template.identity)
        && template.phase.job_holding_slot().is_some()
    {
        let verdict = clone_abandoned_cycle_verdict(&copied.fingerprint, template.phase.name());
        own.abandoned = Some(verdict.with_start_time(startup.now.wall));
    }
    // The executor refuses to stage a half-installed plan again. The clone completes it with a slot of its own.
    state.staged = template.staged.filter(|_| matches!(template.phase, Phase::Applying { .. }));
    state.denied = template.denied;
    state
}
