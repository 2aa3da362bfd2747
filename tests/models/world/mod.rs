//! A simulated environment for agents: machines, the lock store, admins, and injected faults. Both
//! `core_model` and `core_properties` run the production state machine in it.
//!
//! A reboot happens some time after it is requested. If a response is lost or the agent crashes,
//! the effect may or may not have been executed. Installations and downloads continue without the
//! agent, but a power cut interrupts them. A running download holds the executor's lock. The queue
//! tickets of crashed agents expire.
//!
//! A delayed write from a crashed agent is modelled only as a lost response, because the lock store
//! accepts a write only at the revision that was read.

mod actions;
mod agents;
mod effects;
mod fingerprint;
mod invariants;
mod quarantine;

use std::{cell::Cell, rc::Rc};

use fingerprint::hash;
use lockkeeper_core::{
    cycle::{
        effect::{Effect, EffectId},
        event::{AdminRequest, EffectOutcome, Event},
        policy::Policy,
        state::State,
        step::Step,
    },
    lock::semaphore::{GroupSemaphore, LockSlotHolder, SemaphoreRefusal},
    quarantine::Quarantine,
    time::{BootId, MonotonicTime, Now},
};
use support::builders::{NIGHT, now};

use crate::{
    machine::{Machine, SimulatedRelease},
    normalize,
};

/// The functions under test. A mutation test replaces some of them with broken versions.
#[derive(Clone, Copy)]
pub struct Implementation {
    pub step: fn(&State, &Policy, Now, Event) -> Step,
    pub resume: fn(State, &BootId, &Policy, Now) -> Step,
    pub admit: fn(&GroupSemaphore, &LockSlotHolder) -> Result<GroupSemaphore, SemaphoreRefusal>,
    /// Maps whether a node really holds a slot to the value that `Effect::LeaveQueue` reports.
    pub report_held: fn(bool) -> bool,
    /// A cycle step that needs the executor's lock cancels a running download instead of waiting
    /// for it.
    pub cancels_downloads: bool,
}

impl Implementation {
    /// Returns the unmodified production functions.
    pub fn production() -> Self {
        Self {
            step: lockkeeper_core::cycle::step::step,
            resume: lockkeeper_core::cycle::resume::resume_from_stored_state,
            admit: |slots, claim| slots.admit(claim, 0),
            report_held: |held| held,
            cancels_downloads: true,
        }
    }
}

/// The parameters of a simulation, which stay constant while the `World` changes.
pub struct WorldConfig {
    pub implementation: Implementation,
    pub releases: Vec<SimulatedRelease>,
    /// Three policies for each node: update in a nightly window, never update, and update at any
    /// time.
    pub policies: Vec<[Policy; 3]>,
    /// Agents check for updates and stage them.
    pub checks_enabled: bool,
    /// Times and counters are normalized after each step, so that the number of distinct worlds is
    /// finite.
    pub finite: bool,
    /// A bad release must stay contained after an admin has resumed the group. That holds only without
    /// faults of the machines themselves, for which nothing is quarantined.
    pub resume_is_safe: bool,
    /// An additional check that every step of an agent must pass.
    pub check_step: fn(&Step, &Policy, Now) -> Result<(), String>,
}

/// One state of the simulation: all nodes, the lock store, and the clock.
#[derive(Clone)]
pub struct World {
    pub nodes: Vec<Rc<Node>>,
    pub slots: GroupSemaphore,
    pub queue: Vec<usize>,
    pub quarantine: Rc<Quarantine>,
    /// The index of the active policy in `WorldConfig::policies`.
    pub policy: usize,
    /// The wall clock, in seconds since 1970.
    pub wall: i64,
    /// The version of the newest release in the channel.
    pub newest_version: u32,
    /// The lock store is reachable.
    pub store_up: bool,
    /// An admin has resumed the group or unlocked a node, which waives the invariant about halts.
    pub admin_intervened: bool,
    /// Such an intervention has also waived the invariant about bad releases.
    pub bad_release_may_spread: bool,
    /// An admin has lowered `max` below the current number of slot holders.
    pub max_below_holders: bool,
    /// The highest number of slots that the group has had.
    pub highest_max: u32,
    /// The number of faults that may still be injected.
    pub fault_budget: u8,
}

/// A machine and its agent.
#[derive(Clone)]
pub struct Node {
    pub machine: Machine,
    pub agent: Agent,
    /// The hash of this node, computed on first use.
    cached_hash: Cell<Option<u64>>,
}

/// A running or crashed agent. Its state is saved to disk before any effect starts.
#[derive(Clone, Hash)]
pub struct Agent {
    pub state: Rc<State>,
    pub alive: bool,
    pub in_flight: Vec<InFlightEffect>,
}

/// An effect that the agent has issued and whose outcome it has not received yet.
#[derive(Clone, Hash)]
pub struct InFlightEffect {
    pub id: EffectId,
    pub effect: Effect,
    /// The outcome that awaits delivery to the agent, once the effect has been executed.
    pub outcome: Option<EffectOutcome>,
}

/// One transition of the simulation. For actions on a node, the first field is the node's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// The node's agent starts.
    Start(usize),
    /// An in-flight effect is executed without a fault.
    Execute(usize, EffectId),
    /// An in-flight effect fails with the given fault.
    InjectFault(usize, EffectId, EffectFault),
    /// An effect's outcome reaches the agent.
    Deliver(usize, EffectId),
    /// An effect's outcome reaches the agent after every timeout has expired.
    DeliverLate(usize, EffectId),
    /// The agent receives a tick at its next deadline.
    Deadline(usize),
    /// Time advances by this many milliseconds, and agents whose wake-up is due receive a tick.
    Advance(u64),
    /// The wall clock jumps forward or back by this many seconds.
    ShiftWallClock(i64),
    /// The node's agent crashes.
    Crash(usize),
    /// The machine loses power.
    PowerCut(usize),
    /// An accepted reboot happens.
    Reboot(usize),
    /// An accepted reboot happens as a soft reboot. The flag says whether it clears the need to
    /// reboot.
    SoftReboot(usize, bool),
    /// An accepted reboot never happens.
    RebootLost(usize),
    /// A download that the agent no longer waits for completes.
    DownloadEnds(usize),
    /// The apply or rollback unit ends. The flag says whether it succeeded.
    UnitEnds(usize, bool),
    /// A node that is down for an update becomes temporarily unhealthy.
    BecomeUnhealthy(usize),
    /// A temporarily unhealthy node becomes healthy again.
    Recover(usize),
    /// The queue ticket of a crashed agent expires.
    ExpireTicket(usize),
    /// The maintenance window opens (true) or closes (false).
    SetWindowOpen(bool),
    /// All nodes switch to the policy with this index.
    SetPolicy(usize),
    /// An admin sends a request to a node's agent.
    AdminRequest(usize, AdminRequest),
    /// An admin takes the lock slot away from a node.
    Unlock(usize),
    /// An admin manually takes a lock slot on behalf of a node.
    Lock(usize),
    /// An admin halts the group.
    Halt,
    /// An admin resumes the group.
    Resume,
    /// An admin changes the number of slots.
    SetMax(u32),
    /// An admin fixes a node whose update failed.
    Fix(usize),
    /// The lock store becomes reachable (true) or unreachable (false).
    SetStoreUp(bool),
    /// The next release is published in the channel.
    Publish,
}

/// The ways in which an effect can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EffectFault {
    /// The effect is not completed, and the agent receives a failure.
    NotExecuted,
    /// The effect is executed, but its response is lost.
    ResponseLost,
    /// The installation, rollback or reboot is refused.
    Refused,
    /// The plan that should be installed during the next boot is rejected.
    PlanRejected,
    /// The probe finds a blocker.
    Blocked,
    HookFailed,
    /// The probe or the reboot check cannot determine its result.
    Unknown,
}

/// The description of a violated invariant.
#[derive(Clone, Debug)]
pub struct Violation(pub String);

pub type ModelResult<T> = Result<T, Violation>;

fn violation<T>(text: impl Into<String>) -> ModelResult<T> {
    Err(Violation(text.into()))
}

/// Returns the node id of the node with index `n`.
pub fn node_name(n: usize) -> String {
    format!("web-{n}")
}

impl World {
    /// Creates a world with one node for each of `states`, and with all lock slots free.
    pub fn new(setup: &WorldConfig, states: Vec<State>, max: u32, fault_budget: u8) -> Self {
        let newest_version = u32::try_from(setup.releases.len()).unwrap();
        let node = |mut state: State| {
            let mut machine = Machine::new();
            machine.reboot_requested = state.request.is_some();
            machine.awaits_requested_boot = machine.reboot_requested;
            machine.installed = u32::from(state.rollback.is_some());
            if setup.finite {
                normalize::normalize_state(
                    &mut state,
                    &machine,
                    setup.checks_enabled,
                    MonotonicTime(0),
                );
            }
            let agent = Agent { state: Rc::new(state), alive: true, in_flight: Vec::new() };
            Rc::new(Node { machine, agent, cached_hash: Cell::new(None) })
        };
        Self {
            nodes: states.into_iter().map(node).collect(),
            slots: GroupSemaphore { max, ..GroupSemaphore::default() },
            queue: Vec::new(),
            quarantine: Rc::default(),
            policy: 0,
            wall: NIGHT,
            newest_version,
            store_up: true,
            admin_intervened: false,
            bad_release_may_spread: false,
            max_below_holders: false,
            highest_max: max,
            fault_budget,
        }
    }

    /// Returns the current time on node `n`.
    pub fn now(&self, n: usize) -> Now {
        now(self.wall, self.nodes[n].machine.mono)
    }

    /// Returns the active policy of node `n`.
    pub fn policy<'a>(&self, setup: &'a WorldConfig, n: usize) -> &'a Policy {
        &setup.policies[n][self.policy]
    }

    fn node_mut(&mut self, n: usize) -> &mut Node {
        let node = Rc::make_mut(&mut self.nodes[n]);
        node.cached_hash.set(None);
        node
    }

    fn machine_mut(&mut self, n: usize) -> &mut Machine {
        &mut self.node_mut(n).machine
    }

    /// Returns whether node `n` holds a slot that it acquired itself, as opposed to one that an
    /// admin took for it.
    pub fn holds_slot(&self, n: usize) -> bool {
        self.slots.holder(&node_name(n)).is_some_and(|holder| !holder.nonce.is_empty())
    }

    /// Returns a hash that is equal for worlds that differ only in the order of their nodes.
    pub fn fingerprint(&self) -> u64 {
        let mut nodes: Vec<u64> = (0..self.nodes.len())
            .map(|n| {
                let node = &self.nodes[n];
                let queue_position = self.queue.iter().position(|waiter| *waiter == n);
                let holder = self.slots.holder(&node_name(n)).map(|holder| holder.nonce.is_empty());
                let node_hash =
                    node.cached_hash.get().unwrap_or_else(|| hash(&(&node.machine, &node.agent)));
                node.cached_hash.set(Some(node_hash));
                hash(&(node_hash, queue_position, holder))
            })
            .collect();
        nodes.sort_unstable();
        let shared =
            (self.slots.max, self.highest_max, self.slots.halt.is_some(), self.policy, self.wall);
        let flags = (
            self.newest_version,
            self.store_up,
            self.admin_intervened,
            self.bad_release_may_spread,
            self.max_below_holders,
            self.fault_budget,
        );
        hash(&(nodes, shared, flags, &self.quarantine))
    }
}
