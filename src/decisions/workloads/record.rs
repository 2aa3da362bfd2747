//! The workload record: the units and containers that were running before an update or reboot. The
//! executor stores it on disk, and later uses it to restore the workloads and to verify the node's
//! health.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use jiff::Timestamp;
use lockkeeper_core::glob::matches_any_glob;
use serde::{Deserialize, Serialize};

use super::{
    container::ComposeLabels,
    engine_commands::{self, ContainerKey},
    owner::WorkloadStarter,
    restart_loop::is_in_restart_loop,
    restore_policy::RestoreMode,
    unit::{MAX_WAIT_FOR_JOB, RESTART_LOOP_WINDOW},
};
pub use super::{
    container::{Container, ContainerEngine, ContainerHealth, RestartPolicy},
    unit::{SystemdUnit, Units},
};
use crate::{
    baseline::{BaselineFact, site::Site},
    mount_points::{mounts_below, mounts_of},
};

/// The schema version of the stored workload record.
pub const WORKLOAD_RECORD_SCHEMA_VERSION: u32 = 1;

/// The units and containers that were running before an update or reboot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadRecord {
    /// The version of the stored format. See [`WORKLOAD_RECORD_SCHEMA_VERSION`].
    pub schema: u32,
    /// The id of the boot during which the record was taken.
    pub boot_id: String,
    /// When the record was taken.
    pub taken: Timestamp,
    /// The units that were active, sorted by name.
    pub units: Vec<RecordedUnit>,
    /// Units that were already failing, and therefore do not count against the update.
    pub failing: Vec<String>,
    /// The services and templates that were installed. One that is not in `units` did not run.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub installed: BTreeSet<String>,
    /// The `oneshot` services that were still running, and the timers' jobs that had outlasted the wait for them.
    #[serde(default)]
    pub jobs: Vec<String>,
    /// The containers that were running, in the order in which they had been started.
    pub containers: Vec<RecordedContainer>,
    /// The names of the administrator's health checks that were already failing.
    #[serde(default)]
    pub checks: Vec<String>,
    /// Containers that existed but were not running.
    #[serde(default)]
    pub stopped: Vec<StoppedContainer>,
    /// The engines that have not yet told which of the `stopped` containers they have started again.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub silent_engines: BTreeSet<ContainerEngine>,
    /// Warnings about restore settings that were invalid or unreadable.
    #[serde(default)]
    #[serde(rename = "doubts")]
    pub warnings: Vec<String>,
    /// Whether the record was refreshed after packages were installed, so that it reflects the
    /// state directly before the reboot.
    #[serde(default)]
    #[serde(rename = "settled")]
    pub refreshed: bool,
    /// The records of rootless workloads, by user name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub users: BTreeMap<String, WorkloadRecord>,
    /// The ports, addresses and other facts that must hold again after the update.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub baseline: Vec<BaselineFact>,
    /// Mounts that are missing, and the containers that stay down for that. They are not the update's fault.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lost: BTreeSet<String>,
}

/// A container that existed but was not running when the workload record was taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoppedContainer {
    pub engine: ContainerEngine,
    pub name: String,
}

/// A unit that was active when the workload record was taken.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedUnit {
    /// The unit name, such as `web.service`.
    pub name: String,
    /// The path of the unit file, or of the source file for a generated unit.
    pub file: String,
    /// Whether lockkeeper starts the unit again, and whether the node's health depends on it.
    #[serde(default)]
    pub restore: RestoreMode,
    /// The mechanism that starts the unit after a reboot. `None` in records of older versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starter: Option<WorkloadStarter>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<Timestamp>,
    /// Whether the unit was already in a restart loop before the update.
    #[serde(default)]
    #[serde(rename = "restless")]
    pub in_restart_loop: bool,
    /// Whether it had only just started. It may then be a worker that exits with 0 every few seconds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_young: bool,
    /// Whether systemd had restarted it at least once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_restarted: bool,
    /// The name of a manually started mount unit that starting this unit would pull in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mounts: Option<String>,
    /// The executable of the unit's main process. `ExecStart=` may name only a wrapper.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
    /// The libraries and scripts that the unit's processes had loaded.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub loaded: BTreeSet<String>,
    /// A configuration file that was newer than the unit's process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edited: Option<String>,
    /// The id of the main process. Known only while the record is being taken.
    #[serde(skip)]
    pub main_pid: Option<u32>,
    /// Why lockkeeper must not start the unit. `None` if it may.
    #[serde(skip)]
    pub skip_reason: Option<String>,
}

/// A container that was running when the workload record was taken.
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedContainer {
    pub engine: ContainerEngine,
    /// The name identifies the container across reboots, because its id changes when a unit
    /// recreates it.
    pub name: String,
    /// The container's id when the record was taken.
    #[serde(default)]
    pub id: String,
    /// The image reference that the container was created with.
    pub image: String,
    pub policy: RestartPolicy,
    /// The systemd unit that runs the container and brings it back after a reboot.
    pub unit: Option<String>,
    /// Whether the container's unit runs it without `--name`, and so creates an additional
    /// container at each start.
    #[serde(default)]
    #[serde(rename = "anew")]
    pub unit_creates_new: bool,
    /// The container's program and arguments.
    #[serde(default)]
    pub command: Vec<String>,
    /// Whether the engine removes the container when it stops (`--rm`).
    pub removes_itself: bool,
    /// Whether the container's health check was already failing before the update.
    pub unhealthy: bool,
    pub started: Option<Timestamp>,
    /// Whether the container was already in a restart loop before the update.
    #[serde(default)]
    #[serde(rename = "restless")]
    pub in_restart_loop: bool,
    /// Whether lockkeeper starts the container again, and whether the node's health depends on it.
    #[serde(default)]
    pub restore: RestoreMode,
    /// How many seconds the container may take after its start to become healthy.
    #[serde(default)]
    pub health_timeout_secs: Option<u64>,
    /// The Compose project and service that the container belongs to.
    #[serde(default)]
    pub compose: Option<ComposeLabels>,
    /// Names or ids of the containers whose namespaces or volumes this container uses.
    #[serde(default)]
    #[serde(rename = "joins")]
    pub shares_with: Vec<String>,
    /// The mount units that hold the sources of its bind mounts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<String>,
    /// The mount units below those sources. It may run without them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub submounts: Vec<String>,
    /// The mechanism that starts the container after a reboot. `None` in records written by older
    /// versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starter: Option<WorkloadStarter>,
    /// Why lockkeeper must not start the container. `None` if it may.
    #[serde(skip)]
    pub skip_reason: Option<String>,
    /// The web sites that it publishes. Known only while the record is being taken.
    #[serde(skip)]
    pub sites: Vec<Site>,
    /// The id of a removed container whose namespace this container needs in order to start.
    #[serde(skip)]
    pub missing_namespace_owner: Option<String>,
}

impl WorkloadRecord {
    /// Builds a record from the current units and containers. It lists only workloads that should
    /// also run after the update.
    #[must_use]
    pub fn new(boot_id: String, taken: Timestamp, units: &Units, containers: &[Container]) -> Self {
        let mut running: Vec<&Container> = containers.iter().filter(|c| c.running).collect();
        running.sort_by(|a, b| (a.started, &a.name).cmp(&(b.started, &b.name)));
        let kept: Vec<&SystemdUnit> = units.values().filter(|u| u.should_be_recorded()).collect();
        let unit_warnings = kept.iter().flat_map(|u| &u.restore_policy.warnings);
        let warnings = unit_warnings
            .chain(running.iter().flat_map(|c| &c.restore_policy.warnings))
            .cloned()
            .collect();
        let nameless = engine_commands::match_unnamed_containers_to_units(&kept, &running);
        let mut owners = units_by_container(&kept);
        owners.extend(nameless.clone());
        let owner = |c: &Container| {
            c.unit.clone().or_else(|| owners.get(&(c.engine, c.name.clone())).cloned())
        };
        let by_unit = restore_modes_by_unit(
            running.iter().map(|c| (owner(c), c.restore_policy.effective_mode())),
        );
        let is_looping = |u: &SystemdUnit| is_in_restart_loop(u.restarts, u.since, taken);
        let is_overdue = |since| taken.duration_since(since) >= MAX_WAIT_FOR_JOB;
        let is_endless = |u: &SystemdUnit| u.is_timers_job() && u.since.is_some_and(is_overdue);
        // A looping service is recorded only if it happens to be running at this moment.
        let failing = units
            .values()
            .filter(|u| u.is_failing() || (u.is_workload() && is_looping(u) && !kept.contains(u)))
            .map(|u| u.name.clone())
            .collect();
        Self {
            schema: WORKLOAD_RECORD_SCHEMA_VERSION,
            boot_id,
            taken,
            units: kept
                .into_iter()
                .map(|u| RecordedUnit::from_unit(u, by_unit.get(&u.name), taken))
                .collect(),
            failing,
            installed: BTreeSet::new(),
            jobs: units
                .values()
                .filter(|u| u.is_running_oneshot() || is_endless(u))
                .map(|u| u.name.clone())
                .collect(),
            checks: Vec::new(),
            containers: running
                .into_iter()
                .map(|c| RecordedContainer {
                    unit_creates_new: nameless.contains_key(&(c.engine, c.name.clone())),
                    in_restart_loop: is_in_restart_loop(c.restarts, c.started, taken),
                    ..RecordedContainer::from_container(c, owner(c), units)
                })
                .collect(),
            stopped: Vec::new(),
            silent_engines: BTreeSet::new(),
            warnings,
            refreshed: false,
            users: BTreeMap::new(),
            baseline: Vec::new(),
            lost: BTreeSet::new(),
        }
    }

    /// Sets the list of containers that were not running. Whether a container that belongs to a
    /// unit runs is up to that unit.
    #[must_use]
    pub fn with_stopped_containers(self, stopped: Vec<StoppedContainer>) -> Self {
        Self { stopped, ..self }
    }

    /// Adds the workloads in `now` that were started after the record was taken. Workloads that
    /// have stopped stay in the record, because the packages installed in the meantime may have
    /// stopped them.
    #[must_use]
    pub fn with_newly_started(mut self, now: Self) -> Self {
        self = self.with_running_unmarked_as_stopped(&now);
        let new: Vec<_> =
            now.units.into_iter().filter(|unit| self.unit(&unit.name).is_none()).collect();
        self.units.extend(new);
        for container in now.containers {
            let same = |known: &&mut RecordedContainer| {
                (known.engine, &known.name) == (container.engine, &container.name)
            };
            match self.containers.iter_mut().find(same) {
                // The container was recreated after the record was taken.
                Some(known) if known.id != container.id => *known = container,
                Some(_) => {}
                None => self.containers.push(container),
            }
        }
        self.containers.sort_by(|a, b| (a.started, &a.name).cmp(&(b.started, &b.name)));
        for (name, user_record) in now.users {
            let user_record = match self.users.remove(&name) {
                Some(before) => before.with_newly_started(user_record),
                None => user_record,
            };
            self.users.insert(name, user_record);
        }
        self
    }

    /// Removes the containers that are running in `now` from the list of stopped containers.
    #[must_use]
    pub fn with_running_unmarked_as_stopped(mut self, now: &Self) -> Self {
        self.stopped.retain(|stopped| now.container(stopped.engine, &stopped.name).is_none());
        self
    }

    /// Removes the units and containers whose names match one of `globs`.
    #[must_use]
    pub fn without_workloads_matching(mut self, globs: &[String]) -> Self {
        self.units.retain(|u| !matches_any_glob(globs, &u.name));
        self.containers.retain(|c| !matches_any_glob(globs, &c.name));
        self.stopped.retain(|c| !matches_any_glob(globs, &c.name));
        self.users = self
            .users
            .into_iter()
            .map(|(n, user_record)| (n, user_record.without_workloads_matching(globs)))
            .collect();
        self
    }

    /// Keeps only the records of users whose names match one of `globs`.
    #[must_use]
    pub fn with_only_users(mut self, globs: &[String]) -> Self {
        self.users.retain(|name, _| matches_any_glob(globs, name));
        self
    }

    /// Adds a user's record. Only its workloads are kept: the schema, boot id and time come from
    /// the system record, and its checks and nested users are dropped.
    #[must_use]
    pub fn with_user(mut self, name: String, user_record: Self) -> Self {
        let user_record = Self {
            schema: self.schema,
            boot_id: self.boot_id.clone(),
            taken: self.taken,
            checks: Vec::new(),
            users: BTreeMap::new(),
            baseline: Vec::new(),
            ..user_record
        };
        self.users.insert(name, user_record);
        self
    }

    /// Returns the containers in `running` that were stopped before the reboot, and that their
    /// engine has started again because of their restart policy.
    #[must_use]
    pub fn resurrected_containers<'a>(&self, running: &'a [Container]) -> Vec<&'a Container> {
        let stopped =
            |c: &Container| self.stopped.iter().any(|s| s.engine == c.engine && s.name == c.name);
        // An engine never revives a stopped `unless-stopped` container, so if such a container
        // runs, a user started it.
        let by_policy = |c: &Container| {
            matches!(c.policy, RestartPolicy::Always | RestartPolicy::OnFailure) && c.unit.is_none()
        };
        running.iter().filter(|c| stopped(c) && by_policy(c)).collect()
    }

    /// Returns the containers in `running` that were created after the record was taken.
    pub(crate) fn newly_created<'a>(&self, running: &'a [Container]) -> Vec<&'a Container> {
        let is_new = |other: &&Container| {
            self.containers.iter().all(|recorded| recorded.id != other.id)
                && other.created.is_some_and(|created| created > self.taken)
        };
        running.iter().filter(is_new).collect()
    }

    /// Returns the engines that had running containers.
    #[must_use]
    pub fn engines(&self) -> Vec<ContainerEngine> {
        let mut engines: Vec<ContainerEngine> = self.containers.iter().map(|c| c.engine).collect();
        engines.sort_unstable();
        engines.dedup();
        engines
    }

    pub(crate) fn unit(&self, name: &str) -> Option<&RecordedUnit> {
        self.units.iter().find(|unit| unit.name == name)
    }

    pub(crate) fn container(
        &self,
        engine: ContainerEngine,
        name: &str,
    ) -> Option<&RecordedContainer> {
        self.containers
            .iter()
            .find(|container| container.engine == engine && container.name == name)
    }
}

/// Maps each container that a unit's start command names to that unit.
fn units_by_container(units: &[&SystemdUnit]) -> BTreeMap<ContainerKey, String> {
    let runs = |unit: &&SystemdUnit| {
        let name = unit.name.clone();
        let named = unit
            .exec_start
            .iter()
            .filter_map(|command| engine_commands::container_named_by_command(command));
        named.map(move |named| (named, name.clone())).collect::<Vec<_>>()
    };
    units.iter().flat_map(runs).collect()
}

/// Derives each unit's restore mode from its containers. If a unit runs several containers, the
/// strictest mode wins.
fn restore_modes_by_unit(
    containers: impl Iterator<Item = (Option<String>, RestoreMode)>,
) -> BTreeMap<String, RestoreMode> {
    let mut modes = BTreeMap::new();
    for (unit, restore_policy) in
        containers.filter_map(|(unit, restore_policy)| Some((unit?, restore_policy)))
    {
        let strictest = modes.entry(unit).or_insert(restore_policy);
        *strictest = (*strictest).max(restore_policy);
    }
    modes
}

impl RecordedUnit {
    /// A unit without its own restore mode inherits the mode of its container. Targets default to
    /// best-effort, because the units that they pull in are recorded separately.
    fn from_unit(unit: &SystemdUnit, container: Option<&RestoreMode>, taken: Timestamp) -> Self {
        let lenient = unit.kind() == "target" || unit.nofail;
        let default_mode = if lenient { RestoreMode::BestEffort } else { RestoreMode::default() };
        let restore = unit.restore_policy.restore.or(container.copied()).unwrap_or(default_mode);
        let is_recent = |since| taken.duration_since(since) < RESTART_LOOP_WINDOW;
        Self {
            name: unit.name.clone(),
            file: unit.file.clone(),
            restore,
            started: unit.since,
            in_restart_loop: is_in_restart_loop(unit.restarts, unit.since, taken),
            is_young: unit.since.is_some_and(is_recent),
            was_restarted: unit.restarts > 0,
            ..Self::default()
        }
    }
}

impl RecordedContainer {
    pub(crate) fn key(&self) -> ContainerKey {
        (self.engine, self.name.clone())
    }

    /// A container without its own restore settings inherits those of the unit that runs it.
    fn from_container(now: &Container, owner: Option<String>, units: &Units) -> Self {
        let unit = owner.as_ref().and_then(|name| units.get(name));
        let restore_policy = unit.map_or_else(
            || now.restore_policy.clone(),
            |unit| now.restore_policy.with_fallback(&unit.restore_policy),
        );
        Self {
            engine: now.engine,
            name: now.name.clone(),
            id: now.id.clone(),
            image: now.image.clone(),
            policy: now.policy,
            unit: owner,
            unit_creates_new: false,
            command: now.command.clone(),
            removes_itself: now.removes_itself,
            unhealthy: now.health == ContainerHealth::Unhealthy,
            started: now.started,
            in_restart_loop: false,
            restore: restore_policy.effective_mode(),
            health_timeout_secs: restore_policy.health_timeout.map(|limit| limit.as_secs()),
            compose: now.compose.clone(),
            shares_with: now.shares_with.clone(),
            mounts: mounts_of(now, units),
            submounts: mounts_below(now, units),
            sites: now.sites.clone(),
            starter: now.starter,
            skip_reason: None,
            missing_namespace_owner: now.missing_namespace_owner.clone(),
        }
    }
}

impl fmt::Display for RecordedContainer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.engine.workload_name(&self.name))
    }
}

#[cfg(test)]
mod tests;
