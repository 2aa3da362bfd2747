//! Decides how much of a stored state the starting agent may use: a clone must not continue its template's cycle.

use super::{
    identity::{Fingerprint, Identity, Origin, abandoned_cycle},
    state::{Phase, State},
};
use crate::time::{BootId, Now};

/// The facts that the agent observes when it starts.
#[derive(Clone, Debug)]
pub struct Startup {
    /// This machine.
    pub fingerprint: Fingerprint,
    /// The running boot.
    pub boot: BootId,
    /// A new random text.
    pub random: String,
    /// cloud-init has set this machine up.
    pub cloud_instance: bool,
    /// The machine shares its lock with others.
    pub in_fleet: bool,
    /// The time.
    pub now: Now,
}

/// Which machine wrote `state`. `None` for a state of version 0.1, which does not say.
#[must_use]
pub fn origin(state: &State, fingerprint: &Fingerprint, boot: &BootId) -> Option<Origin> {
    let recorded = &state.identity.as_ref()?.fingerprint;
    // A copied disk has to boot, and so has another boot id.
    if state.boot_id.same_kernel(boot) && recorded.node == fingerprint.node {
        return Some(Origin::ThisMachine);
    }
    Some(recorded.origin(fingerprint))
}

/// The state to resume from, given the `stored` one.
#[must_use]
pub fn adopt(stored: Option<State>, startup: &Startup) -> State {
    let Some(mut state) = stored else { return new_state(startup, startup.cloud_instance) };
    let origin = origin(&state, &startup.fingerprint, &startup.boot);
    if origin == Some(Origin::AnotherMachine) {
        return state_of_clone(state, startup);
    }
    let mut identity = state.identity.take().unwrap_or_else(|| new_identity(startup));
    identity.fingerprint = startup.fingerprint.clone();
    state.outage = state.outage_in(&startup.boot, startup.now.wall).filter(|_| startup.in_fleet);
    if state.boot_id != startup.boot {
        state.outage.take_if(|_| identity.is_provisioning(startup.now.wall));
        identity.provisioned = None;
    }
    // The template may still be waiting under this nonce, or hold a slot by now.
    if origin == Some(Origin::Unproven)
        && matches!(state.phase, Phase::Queued { .. } | Phase::Leaving)
    {
        identity.nonces.retain(|nonce| *nonce != state.nonce);
        identity.note_request(startup.random.clone(), startup.fingerprint.clone());
        state.nonce.clone_from(&startup.random);
    }
    State { identity: Some(identity), ..state }
}

/// Whether the step from `before` to `after` begins a request for a slot, which needs [`renew_nonce`].
#[must_use]
pub fn joins_queue(before: &State, after: &State) -> bool {
    let is_queued = |state: &State| matches!(state.phase, Phase::Queued { .. });
    !is_queued(before) && is_queued(after)
}

/// Gives a request for a slot a nonce that no earlier copy of the disk has.
pub fn renew_nonce(state: &mut State, nonce: String, fingerprint: Fingerprint) {
    state.nonce.clone_from(&nonce);
    state.identity.get_or_insert_default().note_request(nonce, fingerprint);
}

fn new_identity(startup: &Startup) -> Identity {
    Identity {
        installation: startup.random.clone(),
        fingerprint: startup.fingerprint.clone(),
        ..Identity::default()
    }
}

fn new_state(startup: &Startup, provisioned: bool) -> State {
    let provisioned = provisioned.then_some(startup.now.wall);
    State {
        identity: Some(Identity { provisioned, ..new_identity(startup) }),
        ..State::new(startup.random.clone(), startup.boot.clone(), startup.now)
    }
}

/// A clone starts like a new installation, but keeps what is true of the disk.
fn state_of_clone(template: State, startup: &Startup) -> State {
    let mut state = new_state(startup, true);
    if let (Some(own), Some(copied)) = (&mut state.identity, &template.identity)
        && template.phase.held().is_some()
    {
        let verdict = abandoned_cycle(&copied.fingerprint, template.phase.word());
        own.abandoned = Some(verdict.since(startup.now.wall));
    }
    // The executor refuses to stage a half-installed plan again. The clone completes it with a slot of its own.
    state.staged = template.staged.filter(|_| matches!(template.phase, Phase::Applying { .. }));
    state.denied = template.denied;
    state
}
