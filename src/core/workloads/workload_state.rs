//! Compares recorded units and containers with their current state. The result tells the restore
//! step which workloads to start, and the verify step which problems to report.

use std::{collections::BTreeMap, time::Duration};

use jiff::Timestamp;

pub use super::restart_loop::{RestartCounts, find_new_restarts};
use super::{
    owner::WorkloadStarter,
    record::{
        Container, ContainerHealth, Engine, RecordedContainer, RecordedUnit, RestartPolicy,
        SystemdUnit, Units, WorkloadRecord,
    },
    restore_policy::RestoreMode,
    stop_reason::StopReason,
};

/// The current state of a recorded workload. Each message is a sentence without a final full stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkloadState {
    Healthy,
    /// systemd or the container engine is acting on the workload, or its engine is unreachable.
    /// lockkeeper waits and does not start it.
    InTransition(String),
    /// systemd or the container engine is still starting the workload, within its own timeout.
    Starting(String),
    /// The workload is down and nothing else will start it, so lockkeeper should.
    Down(String),
    /// The workload has a problem that starting it would not fix.
    Broken(String),
    /// The workload was removed or stopped on purpose. This is reported, but is not a failure.
    Gone(String),
}

/// Containers, keyed by engine and container name.
pub type ContainerMap = BTreeMap<(Engine, String), Container>;

/// A snapshot of the units and containers after an update, for comparison with the workload record.
#[derive(Clone, Debug, Default)]
pub struct ObservedWorkloads {
    /// The recorded units, the units that trigger them, and all currently failing units.
    pub units: Units,
    /// The containers of all reachable engines.
    pub containers: ContainerMap,
    /// Maps each recorded container that was replaced to the name of its replacement.
    pub replacements: BTreeMap<(Engine, String), String>,
    /// The container engines that do not respond, with the error message for each.
    pub unreachable_engines: BTreeMap<Engine, String>,
    /// The unit files of recorded units that still exist on disk.
    pub existing_unit_files: Vec<String>,
    /// The legitimate reasons why workloads are not running, by workload name.
    pub stop_reasons: BTreeMap<String, StopReason>,
    /// The errors from systemd and the container engines for failed start attempts, by workload
    /// name.
    pub start_errors: BTreeMap<String, String>,
    /// Units that had already failed before the update, but were no longer in the failed state when
    /// the record was taken.
    pub failed_before: Vec<String>,
    /// For each engine, the time in this boot from which it knows why its containers stopped.
    pub engine_history_start: BTreeMap<Engine, Timestamp>,
    /// When the snapshot was taken. Used to compute the uptime of containers.
    pub observed_at: Option<Timestamp>,
}

impl ObservedWorkloads {
    #[must_use]
    pub fn unit_state(&self, recorded: &RecordedUnit) -> WorkloadState {
        let name = &recorded.name;
        let Some(now) = self.units.get(name) else {
            return WorkloadState::Broken(format!("{name} cannot be read"));
        };
        match now.active.as_str() {
            "active" | "reloading" | "refreshing" => WorkloadState::Healthy,
            _ if now.load == "masked" => WorkloadState::Gone(format!("{name} is masked")),
            _ if now.load == "not-found" => self.not_found_unit_state(recorded),
            _ if now.load != "loaded" => {
                WorkloadState::Broken(format!("{name} cannot be loaded ({})", now.load))
            }
            "activating" if now.is_awaiting_restart() && recorded.in_restart_loop => {
                WorkloadState::Healthy
            }
            "activating" if now.is_awaiting_restart() => {
                WorkloadState::InTransition(describe_pending_restart(now))
            }
            "inactive" | "failed" if !now.has_job => self.stopped_unit_state(recorded, now),
            _ if now.is_still_starting(self.observed_at) => {
                WorkloadState::Starting(now.describe_state())
            }
            _ => WorkloadState::InTransition(now.describe_state()),
        }
    }

    /// Classifies a unit that systemd no longer knows. It is broken if its file still exists, for
    /// example because a generator rejects the file. If the file was removed, the unit is not
    /// missed.
    fn not_found_unit_state(&self, recorded: &RecordedUnit) -> WorkloadState {
        let RecordedUnit { name, file, .. } = recorded;
        if self.existing_unit_files.contains(file) {
            WorkloadState::Broken(format!("{name} no longer exists, although {file} does"))
        } else {
            WorkloadState::Gone(format!("{name} no longer exists"))
        }
    }

    fn stopped_unit_state(&self, recorded: &RecordedUnit, now: &SystemdUnit) -> WorkloadState {
        let name = &now.name;
        let armed = |t: &String| self.units.get(t).is_some_and(|t| t.active == "active");
        // Only a manually started unit may run to completion. A unit that starts at boot is
        // expected to keep running.
        let is_legitimate = |end: &&StopReason| {
            **end != StopReason::Completed || recorded.starter == Some(WorkloadStarter::Nobody)
        };
        if let Some(end) = self.stop_reasons.get(name).filter(is_legitimate) {
            WorkloadState::Gone(format!("{name} {}", end.description()))
        } else if now.active == "failed" {
            WorkloadState::Down(
                self.with_start_error(name, format!("{name} is failed ({})", now.result)),
            )
        } else if now.stop_when_unneeded || now.triggered_by.iter().any(armed) {
            WorkloadState::Healthy // systemd starts the unit on demand.
        } else {
            WorkloadState::Down(self.with_start_error(name, format!("{name} is not running")))
        }
    }

    /// Appends the error from the last attempt to start `name`, if any, to `text`.
    fn with_start_error(&self, name: &str, text: String) -> String {
        match self.start_errors.get(name) {
            Some(error) => format!("{text}: {error}"),
            None => text,
        }
    }

    #[must_use]
    pub fn container_state(&self, recorded: &RecordedContainer) -> WorkloadState {
        if let Some(why) = self.unreachable_engines.get(&recorded.engine) {
            return WorkloadState::InTransition(format!("{recorded} cannot be inspected: {why}"));
        }
        let key = (recorded.engine, recorded.name.clone());
        if let Some(next) = self.replacements.get(&key) {
            return WorkloadState::Gone(format!("{recorded} was replaced by {next}"));
        }
        let Some(now) = self.containers.get(&key) else {
            return self.removed_container_state(recorded);
        };
        if now.restarting && recorded.in_restart_loop {
            return WorkloadState::Healthy;
        }
        if now.restarting {
            let (restarts, code) = (now.restarts, now.exit_code);
            return WorkloadState::InTransition(format!(
                "{recorded} waits to be restarted (exit status {code}, restarted {restarts} times so far)"
            ));
        }
        if now.running {
            self.running_container_state(recorded, now)
        } else {
            self.stopped_container_state(recorded, now)
        }
    }

    fn running_container_state(
        &self,
        recorded: &RecordedContainer,
        now: &Container,
    ) -> WorkloadState {
        let late = match (recorded.health_timeout_secs, self.container_uptime(now)) {
            (Some(limit), Some(up)) if up.as_secs() > limit => {
                format!(" {} s after its start ({limit} s at most)", up.as_secs())
            }
            _ => String::new(),
        };
        match now.health {
            ContainerHealth::Unchecked | ContainerHealth::Healthy => WorkloadState::Healthy,
            ContainerHealth::Unhealthy | ContainerHealth::Starting if recorded.unhealthy => {
                WorkloadState::Healthy
            }
            _ if self.container_uptime(now).is_some_and(|up| now.is_still_starting(up)) => {
                WorkloadState::Starting(format!(
                    "{recorded} is still starting, according to its health check"
                ))
            }
            ContainerHealth::Starting => {
                WorkloadState::Broken(format!("{recorded} is not yet known to be healthy{late}"))
            }
            ContainerHealth::Unhealthy => {
                WorkloadState::Broken(format!("{recorded} is unhealthy{late}"))
            }
        }
    }

    fn removed_container_state(&self, recorded: &RecordedContainer) -> WorkloadState {
        if let Some(end) = self.stop_reasons.get(&recorded.to_string()) {
            return WorkloadState::Gone(format!("{recorded} {}", end.description()));
        }
        let text = format!("{recorded} no longer exists");
        if recorded.removes_itself || recorded.unit.is_some() {
            WorkloadState::Gone(text)
        } else {
            WorkloadState::Broken(text)
        }
    }

    fn stopped_container_state(
        &self,
        recorded: &RecordedContainer,
        now: &Container,
    ) -> WorkloadState {
        let name = recorded.to_string();
        let text = if now.error.is_empty() {
            let text = format!("{name} is {} (exit status {})", now.status, now.exit_code);
            self.with_start_error(&name, text)
        } else {
            format!("{name} is not running: {}", now.error)
        };
        match recorded.unit.as_ref().or(now.unit.as_ref()) {
            Some(unit) if recorded.unit_creates_new => {
                return WorkloadState::Gone(format!("{text}; {unit} creates a new container"));
            }
            Some(unit) => return WorkloadState::Broken(format!("{text}; {unit} runs it")),
            None => {}
        }
        match self.stop_reasons.get(&name).copied().or_else(|| self.infer_stop_reason(now)) {
            Some(end) => WorkloadState::Gone(format!("{name} {}", end.description())),
            None if now.status == "paused" => WorkloadState::Broken(format!("{name} is paused")),
            None => WorkloadState::Down(text),
        }
    }

    /// Infers from its restart policy and exit status whether a container that ran in this boot has
    /// stopped for a legitimate reason.
    fn infer_stop_reason(&self, now: &Container) -> Option<StopReason> {
        let since = self.engine_history_start.get(&now.engine)?;
        let ran = now.started.is_some_and(|started| started > *since);
        if !ran || now.status != "exited" || !now.error.is_empty() {
            return None;
        }
        match (now.policy, now.exit_code) {
            // With these policies, the engine would have restarted the container unless a user
            // stopped it.
            (RestartPolicy::Always | RestartPolicy::UnlessStopped, _) => Some(StopReason::Stopped),
            (RestartPolicy::No | RestartPolicy::OnFailure, 0) => Some(StopReason::Completed),
            // The container was killed by a signal. Podman, unlike Docker, does not report manual
            // stops, so assume one.
            (RestartPolicy::No, 137 | 143) if now.engine == Engine::Podman => {
                Some(StopReason::Stopped)
            }
            (RestartPolicy::No | RestartPolicy::OnFailure, _) => None,
        }
    }

    fn container_uptime(&self, now: &Container) -> Option<Duration> {
        Duration::try_from(self.observed_at?.duration_since(now.started?)).ok()
    }

    /// Returns whether a container is running and not yet healthy, but still within its health
    /// timeout.
    #[must_use]
    pub fn may_become_healthy(&self, recorded: &RecordedContainer) -> bool {
        let now = self.containers.get(&(recorded.engine, recorded.name.clone()));
        let is_not_yet_healthy = |now: &&Container| {
            now.running
                && !recorded.unhealthy
                && matches!(now.health, ContainerHealth::Starting | ContainerHealth::Unhealthy)
        };
        let up = now.filter(is_not_yet_healthy).and_then(|now| self.container_uptime(now));
        let limit = recorded.health_timeout_secs.map(Duration::from_secs);
        up.zip(limit).is_some_and(|(up, limit)| up < limit)
    }

    /// Returns a message for each problem that makes the node unhealthy: first the required
    /// workloads that are not back, then the units that newly fail.
    #[must_use]
    pub fn failure_messages(&self, record: &WorkloadRecord) -> Vec<String> {
        let mut failing = self.problems_for_mode(record, RestoreMode::Required);
        failing.extend(self.new_failures(record).map(describe_unit_failure));
        failing
    }

    /// Returns the names of the individual workloads that [`Self::failure_messages`] reports.
    #[must_use]
    pub fn missing_names(&self, record: &WorkloadRecord) -> Vec<String> {
        let required = |mode: RestoreMode| mode == RestoreMode::Required;
        let units = record.units.iter().filter(|u| required(u.restore));
        let units =
            units.filter(|u| failure_message(self.unit_state(u)).is_some()).map(|u| u.name.clone());
        let containers = record.containers.iter().filter(|c| required(c.restore));
        let containers = containers.filter(|c| failure_message(self.container_state(c)).is_some());
        let new = self.new_failures(record).map(|u| u.name.clone());
        units.chain(containers.map(ToString::to_string)).chain(new).collect()
    }

    /// Returns a message for each problem of the recorded workloads that have the given restore
    /// mode.
    #[must_use]
    pub fn problems_for_mode(&self, record: &WorkloadRecord, mode: RestoreMode) -> Vec<String> {
        let wanted = record.units.iter().filter(|u| u.restore == mode);
        let units = wanted.map(|u| self.unit_state(u));
        let wanted = || record.containers.iter().filter(|c| c.restore == mode);
        let visible = wanted().filter(|c| !self.unreachable_engines.contains_key(&c.engine));
        let containers = visible.map(|c| self.container_state(c));
        let mut problems: Vec<String> =
            units.chain(containers).filter_map(failure_message).collect();
        for (engine, why) in &self.unreachable_engines {
            let lost = wanted().filter(|c| c.engine == *engine).count();
            if lost > 0 {
                problems.push(format!("{lost} {engine} container(s) cannot be inspected: {why}"));
            }
        }
        problems
    }
}

/// Returns the message of a workload state that counts as a failure.
fn failure_message(state: WorkloadState) -> Option<String> {
    match state {
        WorkloadState::Healthy | WorkloadState::Gone(_) | WorkloadState::Starting(_) => None,
        WorkloadState::InTransition(text)
        | WorkloadState::Down(text)
        | WorkloadState::Broken(text) => Some(text),
    }
}

/// Describes a unit that has failed and is waiting for systemd to restart it.
pub(crate) fn describe_pending_restart(now: &SystemdUnit) -> String {
    let SystemdUnit { name, restarts, result, .. } = now;
    format!("{name} waits to be restarted ({result}, restarted {restarts} times so far)")
}

/// Describes a failing unit. The executor matches the beginning of these messages to append the
/// unit's log output.
pub(crate) fn describe_unit_failure(unit: &SystemdUnit) -> String {
    if unit.is_awaiting_restart() {
        describe_pending_restart(unit)
    } else {
        format!("{} is failed ({})", unit.name, unit.result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::container::testing::running_container;

    fn unit(name: &str, active: &str, sub: &str) -> SystemdUnit {
        SystemdUnit {
            name: name.to_owned(),
            load: "loaded".to_owned(),
            active: active.to_owned(),
            sub: sub.to_owned(),
            result: "success".to_owned(),
            ..SystemdUnit::default()
        }
    }

    fn recorded(name: &str) -> RecordedUnit {
        RecordedUnit {
            name: name.to_owned(),
            file: format!("/etc/containers/systemd/{name}"),
            restore: RestoreMode::Required,
            starter: None,
            started: None,
            in_restart_loop: false,
            mounts: None,
            skip_reason: None,
        }
    }

    fn observed(units: &[SystemdUnit]) -> ObservedWorkloads {
        let units = units.iter().map(|u| (u.name.clone(), u.clone())).collect();
        ObservedWorkloads { units, ..ObservedWorkloads::default() }
    }

    fn in_transition(text: &str) -> WorkloadState {
        WorkloadState::InTransition(text.to_owned())
    }

    fn down(text: &str) -> WorkloadState {
        WorkloadState::Down(text.to_owned())
    }

    fn broken(text: &str) -> WorkloadState {
        WorkloadState::Broken(text.to_owned())
    }

    fn gone(text: &str) -> WorkloadState {
        WorkloadState::Gone(text.to_owned())
    }

    #[test]
    fn every_systemd_state_maps_to_a_workload_state() {
        let base = |active, sub| unit("w.service", active, sub);
        let failed = SystemdUnit { result: "exit-code".to_owned(), ..base("failed", "failed") };
        let cases = [
            (base("active", "running"), WorkloadState::Healthy),
            (base("reloading", "reload"), WorkloadState::Healthy),
            (
                SystemdUnit { load: "not-found".to_owned(), ..base("active", "running") },
                WorkloadState::Healthy,
            ),
            (
                base("activating", "start-pre"),
                WorkloadState::Starting("w.service is activating (start-pre)".to_owned()),
            ),
            (base("deactivating", "stop"), in_transition("w.service is deactivating (stop)")),
            (
                SystemdUnit { has_job: true, ..base("inactive", "dead") },
                in_transition("w.service is inactive (dead)"),
            ),
            (
                SystemdUnit {
                    restarts: 3,
                    result: "exit-code".to_owned(),
                    ..base("activating", "auto-restart")
                },
                in_transition(
                    "w.service waits to be restarted (exit-code, restarted 3 times so far)",
                ),
            ),
            (failed.clone(), down("w.service is failed (exit-code)")),
            (base("inactive", "dead"), down("w.service is not running")),
            (
                SystemdUnit { load: "bad-setting".to_owned(), ..failed },
                broken("w.service cannot be loaded (bad-setting)"),
            ),
            (
                SystemdUnit { load: "masked".to_owned(), ..base("inactive", "dead") },
                gone("w.service is masked"),
            ),
            (
                SystemdUnit { load: "not-found".to_owned(), ..base("inactive", "dead") },
                gone("w.service no longer exists"),
            ),
        ];
        for (now, expected) in cases {
            assert_eq!(
                observed(std::slice::from_ref(&now)).unit_state(&recorded("w.service")),
                expected,
                "{now:?}"
            );
        }
        assert_eq!(
            observed(&[]).unit_state(&recorded("w.service")),
            broken("w.service cannot be read")
        );
    }

    #[test]
    fn unit_that_is_not_found_although_its_file_exists_is_broken() {
        let mut now = observed(&[SystemdUnit {
            load: "not-found".to_owned(),
            ..unit("w.service", "inactive", "dead")
        }]);
        now.existing_unit_files = vec!["/etc/containers/systemd/w.service".to_owned()];
        let text = "w.service no longer exists, although /etc/containers/systemd/w.service does";
        assert_eq!(now.unit_state(&recorded("w.service")), broken(text));
    }

    #[test]
    fn idle_socket_activated_service_is_healthy_unless_it_failed() {
        let idle = SystemdUnit {
            triggered_by: vec!["w.socket".to_owned()],
            ..unit("w.service", "inactive", "dead")
        };
        let listening = unit("w.socket", "active", "listening");
        assert_eq!(
            observed(&[idle.clone(), listening.clone()]).unit_state(&recorded("w.service")),
            WorkloadState::Healthy
        );
        let closed = unit("w.socket", "inactive", "dead");
        assert_eq!(
            observed(&[idle.clone(), closed]).unit_state(&recorded("w.service")),
            down("w.service is not running")
        );
        let failed =
            SystemdUnit { active: "failed".to_owned(), result: "signal".to_owned(), ..idle };
        assert_eq!(
            observed(&[failed, listening]).unit_state(&recorded("w.service")),
            down("w.service is failed (signal)")
        );
    }

    fn container(status: &str) -> Container {
        Container {
            status: status.to_owned(),
            running: status == "running",
            restarting: status == "restarting",
            ..running_container("db")
        }
    }

    fn empty_record() -> WorkloadRecord {
        WorkloadRecord::new(String::new(), Timestamp::UNIX_EPOCH, &Units::new(), &[])
    }

    fn recorded_container() -> RecordedContainer {
        let all = [container("running")];
        let record = WorkloadRecord::new(String::new(), Timestamp::UNIX_EPOCH, &Units::new(), &all);
        record.containers[0].clone()
    }

    fn observed_container(container: &Container) -> ObservedWorkloads {
        let key = (container.engine, container.name.clone());
        ObservedWorkloads {
            containers: ContainerMap::from([(key, container.clone())]),
            ..ObservedWorkloads::default()
        }
    }

    #[test]
    fn every_container_status_maps_to_a_workload_state() {
        let cases = [
            (container("running"), WorkloadState::Healthy),
            (
                Container { health: ContainerHealth::Healthy, ..container("running") },
                WorkloadState::Healthy,
            ),
            (
                Container { health: ContainerHealth::Starting, ..container("running") },
                broken("container db (docker) is not yet known to be healthy"),
            ),
            (
                Container { health: ContainerHealth::Unhealthy, ..container("running") },
                broken("container db (docker) is unhealthy"),
            ),
            (
                Container { exit_code: 137, ..container("exited") },
                down("container db (docker) is exited (exit status 137)"),
            ),
            (container("created"), down("container db (docker) is created (exit status 0)")),
            (container("paused"), broken("container db (docker) is paused")),
            (
                Container { restarts: 4, exit_code: 1, ..container("restarting") },
                in_transition(
                    "container db (docker) waits to be restarted (exit status 1, restarted 4 times so far)",
                ),
            ),
            (
                Container { unit: Some("db.service".to_owned()), ..container("exited") },
                broken("container db (docker) is exited (exit status 0); db.service runs it"),
            ),
        ];
        for (now, expected) in cases {
            assert_eq!(
                observed_container(&now).container_state(&recorded_container()),
                expected,
                "{now:?}"
            );
        }
    }

    #[test]
    fn a_container_that_was_unhealthy_before_is_not_held_against_the_node() {
        let unhealthy = Container { health: ContainerHealth::Unhealthy, ..container("running") };
        let already_unhealthy = RecordedContainer { unhealthy: true, ..recorded_container() };
        assert_eq!(
            observed_container(&unhealthy).container_state(&already_unhealthy),
            WorkloadState::Healthy
        );
        assert_ne!(
            observed_container(&container("exited")).container_state(&already_unhealthy),
            WorkloadState::Healthy
        );
    }

    #[test]
    fn removed_container_is_a_failure_unless_auto_removed_or_run_by_a_unit() {
        let nothing = ObservedWorkloads::default();
        assert_eq!(
            nothing.container_state(&recorded_container()),
            broken("container db (docker) no longer exists")
        );
        let removed = RecordedContainer { removes_itself: true, ..recorded_container() };
        assert_eq!(
            nothing.container_state(&removed),
            gone("container db (docker) no longer exists")
        );
        let owned =
            RecordedContainer { unit: Some("db.service".to_owned()), ..recorded_container() };
        assert_eq!(nothing.container_state(&owned), gone("container db (docker) no longer exists"));
    }

    #[test]
    fn only_required_workloads_count_as_failures() {
        let names = ["web.service", "extra.service", "scratch.service"];
        let now = observed(&names.map(|name| unit(name, "inactive", "dead")));
        let all = [RestoreMode::Required, RestoreMode::BestEffort, RestoreMode::No];
        let record = WorkloadRecord {
            units: names
                .iter()
                .zip(all)
                .map(|(name, restore)| RecordedUnit { restore, ..recorded(name) })
                .collect(),
            containers: all
                .map(|restore| RecordedContainer { restore, ..recorded_container() })
                .to_vec(),
            ..empty_record()
        };
        let gone = "container db (docker) no longer exists";
        assert_eq!(now.failure_messages(&record), ["web.service is not running", gone]);
        assert_eq!(
            now.problems_for_mode(&record, RestoreMode::BestEffort),
            ["extra.service is not running", gone]
        );
    }

    #[test]
    fn container_may_become_healthy_until_its_health_timeout_expires() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let slow = Container {
            health: ContainerHealth::Starting,
            started: Some(at(1000)),
            ..container("running")
        };
        let seen = |second| ObservedWorkloads {
            observed_at: Some(at(second)),
            ..observed_container(&slow)
        };
        let with_timeout =
            RecordedContainer { health_timeout_secs: Some(120), ..recorded_container() };
        assert!(seen(1119).may_become_healthy(&with_timeout));
        assert!(
            !seen(1120).may_become_healthy(&with_timeout)
                && !seen(1001).may_become_healthy(&recorded_container())
        );
        assert!(
            !observed_container(&slow).may_become_healthy(&with_timeout),
            "the uptime is unknown"
        );
        let text = "container db (docker) is not yet known to be healthy";
        assert_eq!(seen(1119).container_state(&with_timeout), broken(text));
        let late = format!("{text} 130 s after its start (120 s at most)");
        assert_eq!(seen(1130).container_state(&with_timeout), broken(&late));
        let healthy = Container { health: ContainerHealth::Healthy, ..slow.clone() };
        let now = ObservedWorkloads { observed_at: Some(at(1001)), ..observed_container(&healthy) };
        assert!(!now.may_become_healthy(&with_timeout));
    }

    #[test]
    fn containers_of_an_unreachable_engine_are_neither_healthy_nor_gone() {
        let unreachable_engines =
            BTreeMap::from([(Engine::Docker, "docker does not answer".to_owned())]);
        let now = ObservedWorkloads { unreachable_engines, ..ObservedWorkloads::default() };
        let text = "container db (docker) cannot be inspected: docker does not answer";
        assert_eq!(now.container_state(&recorded_container()), in_transition(text));
        let record = WorkloadRecord {
            containers: vec![recorded_container(), recorded_container()],
            ..empty_record()
        };
        assert_eq!(
            now.failure_messages(&record),
            ["2 docker container(s) cannot be inspected: docker does not answer"]
        );
    }
}
