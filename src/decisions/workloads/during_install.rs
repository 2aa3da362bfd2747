//! Updates the workload record after packages have been installed, which can take minutes.
//! Workloads that package scripts stopped in that time are restored later, while workloads that
//! users stopped stay down.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use jiff::Timestamp;

use super::{
    boot::BootDependencyGraph,
    owner::WorkloadStarter,
    record::{
        ContainerEngine, RecordedContainer, RecordedUnit, StoppedContainer, SystemdUnit, Units,
        WorkloadRecord,
    },
    stop_reason::StopReason,
    workload_state::ContainerMap,
};

/// The state, after package installation, of the recorded workloads that are no longer running.
#[derive(Clone, Debug, Default)]
pub struct PostInstallSnapshot {
    /// The recorded units that are no longer running, and their dependencies.
    pub units: Units,
    /// The recorded containers that are no longer running but still exist.
    pub containers: ContainerMap,
    /// The container engines that were queried successfully.
    pub queried_engines: BTreeSet<ContainerEngine>,
    /// When the service of each container engine was started. Engines without a service are absent.
    pub engine_start_times: BTreeMap<ContainerEngine, Timestamp>,
    /// Whether Podman's program was replaced since the record was taken. It has no service to restart.
    pub is_podman_replaced: bool,
    /// When the package database was last modified, or `None` if that cannot be determined.
    pub last_package_change: Option<Timestamp>,
    /// How workloads have ended, by their names, as far as the journal and the engines say.
    pub stop_reasons: BTreeMap<String, StopReason>,
}

impl WorkloadRecord {
    /// Returns the names of the system's recorded units and containers.
    #[must_use]
    pub fn workload_names(&self) -> BTreeSet<String> {
        let units = self.units.iter().map(|unit| unit.name.clone());
        units.chain(self.containers.iter().map(ToString::to_string)).collect()
    }

    /// Removes from the record the workloads that users stopped, or that exited on their own, since
    /// the record was taken. A workload stays in the record if it is unclear who stopped it.
    #[must_use]
    pub fn without_manually_stopped(
        mut self,
        now: &Self,
        snapshot: &PostInstallSnapshot,
        boot: &BootDependencyGraph,
    ) -> Self {
        let taken = self.taken;
        let mut dropped_units = BTreeSet::new();
        self.units.retain(|unit| {
            let runs = now.unit(&unit.name).is_some();
            let stays = runs || !snapshot.should_unit_stay_down(unit, boot, taken);
            if !stays {
                dropped_units.insert(unit.name.clone());
            }
            stays
        });
        let (kept, ended) = self.containers.into_iter().partition(|recorded| {
            now.container(recorded.engine, &recorded.name).is_some()
                || match &recorded.unit {
                    Some(unit) => !dropped_units.contains(unit),
                    None => !snapshot.should_container_stay_down(recorded, taken),
                }
        });
        self.containers = kept;
        let ended: Vec<RecordedContainer> = ended;
        let ended = ended
            .into_iter()
            .map(|container| StoppedContainer { engine: container.engine, name: container.name });
        self.stopped.extend(ended.filter(|container| now.stopped.contains(container)));
        Self { refreshed: true, ..self }
    }

    /// Removes the containers that were stopped in the record `before` and run now only because
    /// their engine was restarted. `self` is the record of the currently running workloads.
    #[must_use]
    pub fn without_containers_revived_by_engine(
        mut self,
        before: &Self,
        snapshot: &PostInstallSnapshot,
    ) -> Self {
        self.containers.retain(|container| {
            let stopped = |was: &StoppedContainer| {
                (was.engine, &was.name) == (container.engine, &container.name)
            };
            let engine_restarted_at =
                snapshot.engine_start_times.get(&container.engine).filter(|at| **at > before.taken);
            // Docker's service becomes active only after Docker has started its containers.
            let by_engine = engine_restarted_at
                .zip(container.started)
                .is_some_and(|(engine, started)| started <= *engine);
            !(by_engine && before.stopped.iter().any(stopped))
        });
        self
    }
}

impl PostInstallSnapshot {
    /// Returns whether a unit should stay down: a user stopped it or it exited on its own, and it
    /// is not started at boot.
    fn should_unit_stay_down(
        &self,
        recorded: &RecordedUnit,
        boot: &BootDependencyGraph,
        taken: Timestamp,
    ) -> bool {
        let Some(now) = self.units.get(&recorded.name) else { return false };
        if now.load != "loaded" || now.active != "inactive" || boot.starts_at_boot(now) {
            return false;
        }
        // Packages do not disable units that they still ship, so a user must have disabled this
        // unit.
        let disabled = recorded.starter == Some(WorkloadStarter::Boot);
        let is_killed = was_killed_unasked(now, self.stop_reasons.get(&now.name).copied());
        disabled || !(is_killed || self.may_be_stopped_by_package(now, taken, &mut BTreeSet::new()))
    }

    /// Returns whether the unit may have been stopped by its own package, or by the package of one
    /// of its dependencies.
    fn may_be_stopped_by_package<'a>(
        &'a self,
        unit: &'a SystemdUnit,
        taken: Timestamp,
        visited: &mut BTreeSet<&'a str>,
    ) -> bool {
        if !visited.insert(&unit.name) {
            return false;
        }
        let while_installed = unit.since.is_none_or(|at| {
            at > taken && self.last_package_change.is_none_or(|installed| at <= installed)
        });
        let needed = unit.requires.iter().filter_map(|name| self.units.get(name));
        (while_installed && is_packaged_unit_file(&unit.file))
            || needed.into_iter().any(|other| self.may_be_stopped_by_package(other, taken, visited))
    }

    /// Returns whether a container should stay down: its engine says that it was asked to stop or
    /// remove it, or it was removed or ran to completion while its engine was running.
    fn should_container_stay_down(&self, recorded: &RecordedContainer, taken: Timestamp) -> bool {
        if !self.queried_engines.contains(&recorded.engine) {
            return false;
        }
        let is_requested = self.stop_reasons.contains_key(&recorded.to_string());
        let begun =
            self.engine_start_times.get(&recorded.engine).copied().unwrap_or(taken).max(taken);
        let Some(now) = self.containers.get(&recorded.key()) else {
            // An engine removes only `--rm` containers by itself, but a restarted or new one may have lost any.
            let is_new = recorded.engine == ContainerEngine::Podman && self.is_podman_replaced;
            return !recorded.removes_itself && (is_requested || (begun == taken && !is_new));
        };
        let ended = now.finished.is_some_and(|at| at > begun);
        // The exit status cannot tell a requested stop from a kill by a script or for lack of memory.
        let is_complete = now.exit_code == 0 && !now.was_ended_by_force();
        ended && (is_requested || is_complete) && !now.restarting && now.status != "paused"
    }
}

impl StopReason {
    /// Returns whether this end of `unit`, while packages were changed, may be their scripts' work.
    #[must_use]
    pub fn may_be_caused_by_packages(self, unit: &SystemdUnit) -> bool {
        is_packaged_unit_file(&unit.file)
            || unit.requires.iter().any(|name| name.ends_with(".service"))
            || was_killed_unasked(unit, Some(self))
    }
}

/// systemd takes SIGTERM for a clean end, whoever has sent it.
fn was_killed_unasked(unit: &SystemdUnit, reason: Option<StopReason>) -> bool {
    unit.was_killed && reason != Some(StopReason::Stopped)
}

/// Returns whether a unit file is in a directory that packages install to. Only the package that
/// ships a unit knows about it and may stop it.
fn is_packaged_unit_file(file: &str) -> bool {
    let file = Path::new(file);
    let below = |dir| file.starts_with(dir);
    (below("/usr") && !below("/usr/local")) || below("/lib") || below("/etc/init.d")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        container::{Container, RestartPolicy},
        testing::{
            boot_graph_of, containers_by_name, record_taken_at, running_container, running_service,
            timestamp_at_second, to_strings, unit_in_state, unit_wanted_by, units_by_name,
        },
    };

    const LOCAL_UNIT_FILE: &str = "/etc/systemd/system/own.service";
    const PACKAGED_UNIT_FILE: &str = "/usr/lib/systemd/system/own.service";

    /// The record is taken at second 100, and packages are installed until second 200.
    #[test]
    fn unit_stopped_by_a_user_stays_down_but_unit_stopped_by_a_package_is_restored() {
        let stopped = |file: &str, second: i64| SystemdUnit {
            wanted_by: Vec::new(),
            file: file.to_owned(),
            since: timestamp_at_second(second),
            ..unit_in_state("own.service", "inactive", "dead")
        };
        let enabled = |unit: SystemdUnit| SystemdUnit {
            wanted_by: to_strings(&["multi-user.target"]),
            ..unit
        };
        let failed = SystemdUnit { active: "failed".to_owned(), ..stopped(LOCAL_UNIT_FILE, 150) };
        let with_docker = SystemdUnit {
            requires: to_strings(&["docker.service"]),
            ..stopped(LOCAL_UNIT_FILE, 150)
        };
        let docker = |second| SystemdUnit {
            since: timestamp_at_second(second),
            ..running_service("docker.service")
        };
        // (current unit, its dependency, was enabled before, is restored)
        for (now, needed, was_enabled, restored) in [
            (stopped(LOCAL_UNIT_FILE, 150), docker(1), false, false),
            (
                SystemdUnit { was_killed: true, ..stopped(LOCAL_UNIT_FILE, 150) },
                docker(1),
                false,
                true,
            ),
            (stopped(PACKAGED_UNIT_FILE, 150), docker(1), false, true),
            // A stop before or after the package installation can only come from a user.
            (stopped(PACKAGED_UNIT_FILE, 250), docker(1), false, false),
            (with_docker.clone(), docker(1), false, false),
            (with_docker.clone(), docker(149), false, true),
            (failed, docker(1), false, true),
            (enabled(stopped(LOCAL_UNIT_FILE, 150)), docker(1), true, true),
            // The unit was disabled after the record was taken.
            (stopped(PACKAGED_UNIT_FILE, 150), docker(1), true, false),
            // A unit whose file is gone stays in the record. The health check deals with it later.
            (
                SystemdUnit { load: "not-found".to_owned(), ..stopped(LOCAL_UNIT_FILE, 150) },
                docker(1),
                true,
                true,
            ),
        ] {
            let by: &[&str] = if was_enabled { &["multi-user.target"] } else { &[] };
            let before =
                [SystemdUnit { file: now.file.clone(), ..unit_wanted_by("own.service", by) }];
            let record = record_taken_at(100, &before, &[]).with_starters(&boot_graph_of(&before));
            let seen = PostInstallSnapshot {
                units: units_by_name(&[now.clone(), needed.clone()]),
                last_package_change: timestamp_at_second(200),
                ..PostInstallSnapshot::default()
            };
            let boot = boot_graph_of(&[]);
            let nothing = WorkloadRecord { units: Vec::new(), ..record.clone() };
            let updated = record.without_manually_stopped(&nothing, &seen, &boot);
            assert_eq!(!updated.units.is_empty(), restored, "{now:?} {needed:?}");
            assert!(updated.refreshed);
        }
    }

    #[test]
    fn container_stopped_by_a_user_stays_down_but_one_stopped_with_its_engine_is_restored() {
        let before = Container { policy: RestartPolicy::Always, ..running_container("shop") };
        let ended = |second, code| Container {
            running: false,
            status: "exited".to_owned(),
            finished: timestamp_at_second(second),
            exit_code: code,
            ..before.clone()
        };
        // (current container, start time of its engine, the engine has logged a stop, is restored)
        for (now, engine, is_requested, restored) in [
            (Some(ended(150, 137)), 1, true, false),
            (Some(ended(150, 137)), 1, false, true),
            (Some(ended(150, 255)), 1, false, true),
            (Some(ended(150, 0)), 1, false, false),
            // The container crashed, possibly because of the installed packages.
            (Some(ended(150, 1)), 1, false, true),
            (Some(ended(150, 137)), 160, true, true),
            (Some(ended(170, 137)), 160, true, false),
            (None, 1, true, false),
            (None, 1, false, false),
            (None, 160, true, false),
            // The engine no longer knows the container after its own update.
            (None, 160, false, true),
        ] {
            let boot = BootDependencyGraph::default();
            let record =
                record_taken_at(100, &[], std::slice::from_ref(&before)).with_starters(&boot);
            let stopped = now.iter().map(|_| StoppedContainer {
                engine: ContainerEngine::Docker,
                name: "shop".to_owned(),
            });
            let nothing = WorkloadRecord { containers: Vec::new(), ..record.clone() };
            let nothing = nothing.with_stopped_containers(stopped.collect());
            let seen = PostInstallSnapshot {
                containers: containers_by_name(now.as_slice()),
                stop_reasons: is_requested
                    .then(|| (record.containers[0].to_string(), StopReason::Stopped))
                    .into_iter()
                    .collect(),
                queried_engines: BTreeSet::from([ContainerEngine::Docker]),
                engine_start_times: BTreeMap::from([(
                    ContainerEngine::Docker,
                    timestamp_at_second(engine).unwrap(),
                )]),
                ..PostInstallSnapshot::default()
            };
            let unreachable =
                PostInstallSnapshot { queried_engines: BTreeSet::new(), ..seen.clone() };
            let unknown = record.clone().without_manually_stopped(&nothing, &unreachable, &boot);
            assert_eq!(
                unknown.containers.len(),
                1,
                "the container stays in the record if its engine does not respond"
            );
            let updated = record.without_manually_stopped(&nothing, &seen, &boot);
            assert_eq!(!updated.containers.is_empty(), restored, "{now:?} {engine}");
            // The container is recorded as stopped, to detect later whether its engine starts it
            // anyway.
            assert_eq!(
                updated.stopped.len(),
                usize::from(!restored && now.is_some()),
                "{now:?} {engine}"
            );
        }
    }

    #[test]
    fn container_that_a_new_podman_has_lost_stays_in_the_record() {
        use ContainerEngine::{Docker, Podman};
        for (engine, is_podman_replaced, is_requested, stays) in [
            (Podman, true, false, true),
            (Podman, true, true, false),
            (Podman, false, false, false),
            (Docker, true, false, false),
        ] {
            let shop = Container { engine, ..running_container("shop") };
            let seen = PostInstallSnapshot {
                queried_engines: BTreeSet::from([engine]),
                is_podman_replaced,
                stop_reasons: is_requested
                    .then(|| (shop.workload_name(), StopReason::Removed))
                    .into_iter()
                    .collect(),
                ..PostInstallSnapshot::default()
            };
            let updated = record_taken_at(100, &[], &[shop]).without_manually_stopped(
                &record_taken_at(200, &[], &[]),
                &seen,
                &BootDependencyGraph::default(),
            );
            assert_eq!(updated.containers.len(), usize::from(stays), "{seen:?}");
        }
    }

    #[test]
    fn container_revived_by_an_engine_restart_still_counts_as_stopped() {
        let shop = |second| Container {
            started: timestamp_at_second(second),
            ..running_container("shop")
        };
        let stopped =
            vec![StoppedContainer { engine: ContainerEngine::Docker, name: "shop".to_owned() }];
        let boot = BootDependencyGraph::default();
        let before = record_taken_at(100, &[], &[]).with_stopped_containers(stopped);
        for (engine, started, by_hand) in [(1, 150, true), (150, 149, false), (150, 170, true)] {
            let now = record_taken_at(100, &[], &[shop(started)]).with_starters(&boot);
            let engines =
                BTreeMap::from([(ContainerEngine::Docker, timestamp_at_second(engine).unwrap())]);
            let seen = PostInstallSnapshot {
                engine_start_times: engines,
                ..PostInstallSnapshot::default()
            };
            let record = before
                .clone()
                .with_newly_started(now.without_containers_revived_by_engine(&before, &seen));
            assert_eq!(record.stopped.is_empty(), by_hand, "{engine} {started}");
            assert_eq!(record.containers.len(), usize::from(by_hand), "{engine} {started}");
        }
    }
}
