//! The facts that `rebootctl doctor` gathers, from which the findings are derived.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::{
    cycle::verdict::Verdict,
    lock::semaphore::{LockGroupView, LockSlotHolder},
};
use lockkeeper_fleet::{overview, quorum::EtcdCluster, record::RelayedRecord};

use super::{drains::HalfLinkedDrain, updaters::OtherUpdaters};

use crate::Etcdctl;

/// Everything that `doctor` has observed about this machine and the lock store.
#[derive(Clone, Debug)]
pub struct DoctorFacts {
    /// The facts about this machine; `None` if `doctor` examines only a lock store given on the
    /// command line.
    pub machine: Option<DoctorMachineFacts>,
    /// The facts about the fleet's lock store; `None` if this machine uses none.
    pub store: Option<DoctorLockStoreFacts>,
}

/// The facts that `doctor` has observed about the local machine.
#[derive(Clone, Debug)]
pub struct DoctorMachineFacts {
    /// The configured strategy, or the error in the configuration.
    pub mode: Result<UpdateStrategyKind, String>,
    /// The state of the agent, or why the agent does not respond.
    pub agent: Result<DoctorAgentFacts, String>,
    /// Whether the clock is synchronised, or why that is unknown.
    pub clock_synchronised: Result<bool, String>,
    /// The other programs that update or reboot this machine, or why they cannot be determined.
    pub other_updaters: Result<OtherUpdaters, String>,
    /// One message for each of the administrator's health checks that cannot be run.
    pub unrunnable_checks: Vec<String>,
    /// One message for each hook that cannot be run.
    pub unrunnable_hooks: Vec<String>,
    pub half_linked_drains: Vec<HalfLinkedDrain>,
    /// The shipped hooks that are not enabled, although their cluster runs here.
    pub missing_cluster_hooks: Vec<String>,
    /// The things that shipped hooks have failed to do.
    pub hook_warnings: Vec<String>,

    /// One message for each configured file that the agent or a probe cannot read or use.
    pub unusable_files: Vec<String>,
    /// A message if the executor's state directory is a symlink, which keeps systemd from starting
    /// the executor.
    pub executor_dir_symlink: Option<String>,
    /// A message if the root file system is volatile, so that installed updates are lost at the
    /// next boot.
    pub volatile_root: Option<String>,
    /// The files in `/etc` in which a package has left its new default beside an edited file.
    pub new_defaults: Vec<String>,
    /// The files that ucf has kept at an earlier default, although nobody had edited them.
    pub kept_by_mistake: Vec<String>,
    /// The machine takes turns in a fleet without `fleet.keep_majority`.
    pub ignores_outages: bool,
    /// An encrypted volume for which the boot may wait, on a machine that reboots by itself.
    pub passphrase: Option<String>,
    /// The bytes that are available in memory and swap, if that is known.
    pub available_memory: Option<u64>,
    /// The file systems that updates write to, each with the bytes that are free beyond the services' reserve.
    pub spare_disk_space: BTreeMap<String, u64>,
    /// An etcd credential file that the calling user may not read, so that etcd was not examined.
    pub credential_denied: Option<String>,
    /// A message if the kernel comes from a repository that `packages.origins` excludes. It ends
    /// with the setting that would include the repository.
    pub kernel_origin_excluded: Option<String>,
    /// One message for each of the administrator's health checks that is already failing.
    pub failing_checks: Vec<String>,
    /// One message for each workload that any reboot would lose or bring into conflict with
    /// another.
    pub workloads_at_risk: Vec<String>,
}

impl DoctorMachineFacts {
    /// Returns whether the configured strategy lets lockkeeper change the machine.
    pub(super) const fn is_enabled(&self) -> bool {
        matches!(self.mode, Ok(UpdateStrategyKind::Standalone | UpdateStrategyKind::Fleet))
    }
}

/// The configured update strategy, reduced to the cases that `doctor` distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateStrategyKind {
    /// lockkeeper never changes the machine.
    Off,
    /// The strategy is "off" because of `rebootctl leave`, which also stops the agent.
    Left,
    /// The machine updates and reboots without a fleet lock.
    Standalone,
    /// The machine takes turns with others under the fleet's lock.
    Fleet,
}

/// The state that a running agent reports to `doctor`.
#[derive(Clone, Debug, Default)]
pub struct DoctorAgentFacts {
    pub version: String,
    /// All verdicts that `rebootctl explain` shows.
    pub verdicts: Vec<Verdict>,
    /// The agent has never rebooted this machine.
    pub never_rebooted: bool,
}

/// The facts that `doctor` has observed about a fleet's lock store.
#[derive(Clone, Debug)]
pub struct DoctorLockStoreFacts {
    pub etcdctl: Etcdctl,
    /// The options with which `rebootctl` reaches this store (` --endpoint …`); empty on a machine
    /// of the fleet.
    pub rebootctl_options: String,
    /// The prefix of all of lockkeeper's keys in etcd.
    pub prefix: String,
    /// The state of the etcd cluster, or why no member is reachable.
    pub cluster: Result<EtcdCluster, String>,
    /// Each group's lock, or why it cannot be read.
    pub groups: BTreeMap<String, Result<LockGroupView, String>>,
    /// All nodes that have published a record, by node id, or why the records cannot be read.
    pub nodes: Result<BTreeMap<String, DoctorNodeFacts>, String>,
}

/// The facts that `doctor` has read about one node from the lock store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DoctorNodeFacts {
    /// Host name.
    pub name: String,
    /// The cycle phase that the node last published.
    pub phase: String,
    /// The node's agent has sent a heartbeat within the last minute. For a hub's client, see
    /// [`DoctorNodeFacts::from_hub_client`].
    pub alive: bool,
}

impl DoctorNodeFacts {
    /// Builds the facts for a FleetLock client that holds a slot. The protocol has no heartbeat,
    /// and only our agents send a `record`. So the client counts as alive while its record is
    /// recent, and for an hour after it took the slot unless a hub has marked it as overdue.
    #[must_use]
    pub fn from_hub_client(
        holder: &LockSlotHolder,
        record: Option<&RelayedRecord>,
        now: Timestamp,
    ) -> Self {
        let reports = record.is_some_and(|record| {
            overview::FleetMachine::from_relayed(record, now).silent_secs.is_none()
        });
        let on_time =
            !holder.overdue && now.duration_since(holder.since) < SignedDuration::from_hours(1);
        Self {
            name: holder.name.clone(),
            phase: record.map_or("nothing", |relayed| &relayed.record.phase).to_owned(),
            alive: reports || on_time,
        }
    }
}
