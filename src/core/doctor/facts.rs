//! Everything that `doctor` looks at.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use super::updaters::Neighbours;
use crate::{
    cycle::verdict::Verdict,
    fleet::{overview, record::Relayed},
    lock::{
        quorum::Cluster,
        semaphore::{Halt, Holder, SlotsView},
    },
};

/// What fails for longer is not going to fix itself.
const DAY: SignedDuration = SignedDuration::from_hours(24);

/// What was seen.
#[derive(Clone, Debug)]
pub struct Facts {
    /// This machine's own part; `None` when a lock is examined from somewhere else.
    pub machine: Option<Machine>,
    /// The fleet's lock; `None` when this machine takes part in none.
    pub store: Option<Store>,
}

/// This machine.
#[derive(Clone, Debug)]
pub struct Machine {
    /// How far lockkeeper goes here, or what is wrong with the configuration.
    pub mode: Result<Mode, String>,
    /// The agent, or why it does not answer.
    pub agent: Result<Agent, String>,
    /// Whether the clock is synchronised, or why that is not known.
    pub clock: Result<bool, String>,
    /// Other programs here that update or reboot, or why that is not known.
    pub neighbours: Result<Neighbours, String>,
    /// The admin's checks that cannot be run: a sentence each.
    pub checks: Vec<String>,
    /// The same of hooks.
    pub hooks: Vec<String>,
    /// Files in the configuration that the agent or a probe cannot read or use: a sentence each.
    pub unusable_files: Vec<String>,
    /// The executor's folder was moved in a way with which systemd does not start it.
    pub folder_moved: Option<String>,
    /// What is installed is gone after the next boot.
    pub root_forgets: Option<String>,
    /// A file for etcd that the asking user may not read, so that etcd was not examined.
    pub credential_denied: Option<String>,
    /// The kernel comes from an archive that is left out: the line that lets it in.
    pub kernel_left_out: Option<String>,
    /// Packages of the staged plan that cannot be rolled back: package, version and why.
    pub without_rollback: Vec<String>,
    /// The admin's checks that fail already: a sentence each.
    pub failing: Vec<String>,
    /// What any reboot would lose, or trip over: a sentence each.
    pub at_risk: Vec<String>,
}

/// The strategy, as far as it matters here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Nothing is ever touched.
    Off,
    /// Without a fleet.
    Alone,
    /// Under the fleet's lock.
    Fleet,
}

/// A running agent.
#[derive(Clone, Debug, Default)]
pub struct Agent {
    /// Its version.
    pub version: String,
    /// All that `explain` says.
    pub explained: Vec<Waits>,
    /// It has never rebooted this machine.
    pub never_rebooted: bool,
    /// The halts that it sees, by group.
    pub halts: Vec<(String, Halt)>,
}

/// Something that `explain` says.
#[derive(Clone, Debug)]
pub struct Waits {
    /// What it is.
    pub verdict: Verdict,
    /// For more than a day, or nobody knows since when.
    pub long: bool,
}

impl Waits {
    /// As it is at `now`.
    #[must_use]
    pub fn at(verdict: Verdict, now: Timestamp) -> Self {
        let long = verdict.since.is_none_or(|since| now.duration_since(since) > DAY);
        Self { verdict, long }
    }
}

/// The lock store of a fleet.
#[derive(Clone, Debug)]
pub struct Store {
    /// How to call `etcdctl` for this cluster (`etcdctl --endpoints=…`).
    pub etcdctl: String,
    /// What `rebootctl` needs to come to the same store (` --endpoint …`); empty on a node.
    pub target: String,
    /// Prefix of all keys.
    pub prefix: String,
    /// The members, or why not even one can be asked.
    pub cluster: Result<Cluster, String>,
    /// Each group's lock, or why it cannot be read.
    pub groups: BTreeMap<String, Result<SlotsView, String>>,
    /// Every node that has told of itself, by node id, or why they cannot be read.
    pub nodes: Result<BTreeMap<String, Node>, String>,
}

/// What the fleet knows of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Host name.
    pub name: String,
    /// Where it was in its cycle when it last said so.
    pub phase: String,
    /// Its agent has been heard within the last minute. For a hub's client, see [`Node::of_client`].
    pub alive: bool,
}

impl Node {
    /// A FleetLock client that holds a slot. The protocol has no heartbeat, and only our agents send a `record`.
    /// So the client counts as alive while its record is recent, and for an hour after it took the slot unless a hub
    /// has marked it as overdue.
    #[must_use]
    pub fn of_client(holder: &Holder, record: Option<&Relayed>, now: Timestamp) -> Self {
        let reports = record
            .is_some_and(|record| overview::Machine::relayed(record, now).silent_secs.is_none());
        let on_time =
            !holder.overdue && now.duration_since(holder.since) < SignedDuration::from_hours(1);
        Self {
            name: holder.name.clone(),
            phase: record.map_or("nothing", |relayed| &relayed.record.phase).to_owned(),
            alive: reports || on_time,
        }
    }
}
