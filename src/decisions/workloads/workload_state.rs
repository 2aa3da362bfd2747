//! Compares recorded units and containers with their current state. The result tells the restore
//! step which workloads to start, and the verify step which problems to report.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::Timestamp;
use lockkeeper_core::text::counted;

pub use super::restart_loop::{RestartCounts, find_newly_restarted_workloads};
use super::{
    owner::WorkloadStarter,
    record::{
        Container, ContainerEngine, ContainerHealth, RecordedContainer, RecordedUnit,
        RestartPolicy, SystemdUnit, Units, WorkloadRecord,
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
pub type ContainerMap = BTreeMap<(ContainerEngine, String), Container>;

/// A snapshot of the units and containers after an update, for comparison with the workload record.
#[derive(Clone, Debug, Default)]
pub struct ObservedWorkloads {
    /// The recorded units, the units that trigger them, and all currently failing units.
    pub units: Units,
    /// The containers of all reachable engines.
    pub containers: ContainerMap,
    /// Maps each recorded container that was replaced to the name of its replacement.
    pub replacements: BTreeMap<(ContainerEngine, String), String>,
    /// Maps each recorded template instance that was replaced to the name of its replacement.
    pub unit_replacements: BTreeMap<String, String>,
    /// The container engines that do not respond, with the error message for each.
    pub unreachable_engines: BTreeMap<ContainerEngine, String>,
    /// The unit files of recorded units that still exist on disk.
    pub existing_unit_files: Vec<String>,
    /// The units whose file has been replaced since the record was taken.
    pub changed_units: Vec<String>,
    /// The legitimate reasons why workloads are not running, by workload name.
    pub stop_reasons: BTreeMap<String, StopReason>,
    /// The errors from systemd and the container engines for failed start attempts, by workload
    /// name.
    pub start_errors: BTreeMap<String, String>,
    /// Units that had already failed before the update, but were no longer in the failed state when
    /// the record was taken.
    pub failed_before: Vec<String>,
    /// For each engine, the time in this boot from which it knows why its containers stopped.
    pub engine_history_start: BTreeMap<ContainerEngine, Timestamp>,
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
            _ if now.load != "loaded" => WorkloadState::Broken(now.describe_load_error()),
            "activating"
                if now.is_awaiting_restart()
                    && (recorded.in_restart_loop
                        || (self.may_exit_by_design(recorded) && now.result == "success")) =>
            {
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

    /// Returns whether a unit may be a worker that exits with 0 every few seconds. If the update has
    /// changed it, it must have been restarted before, too.
    #[must_use]
    pub fn may_exit_by_design(&self, recorded: &RecordedUnit) -> bool {
        recorded.is_young
            && (recorded.was_restarted || !self.changed_units.contains(&recorded.name))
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
        if let Some(next) = self.unit_replacements.get(name) {
            WorkloadState::Gone(format!("{name} was replaced by {next}"))
        } else if let Some(end) = self.stop_reasons.get(name).filter(is_legitimate) {
            WorkloadState::Gone(format!("{name} {}", end.description()))
        } else if now.active == "failed" {
            WorkloadState::Down(
                self.with_start_error(name, format!("{name} is failed ({})", now.result)),
            )
        } else if now.stop_when_unneeded || now.triggered_by.iter().any(armed) {
            WorkloadState::Healthy // systemd starts the unit on demand.
        } else if self.is_socket_of_running_service(name) {
            // systemd refuses to start such a socket. Debian's openssh-server ends up like this
            // after an update, and the service listens by itself.
            WorkloadState::Healthy
        } else {
            WorkloadState::Down(self.with_start_error(name, now.describe_not_running()))
        }
    }

    fn is_socket_of_running_service(&self, name: &str) -> bool {
        let service = name.strip_suffix(".socket").map(|stem| format!("{stem}.service"));
        service.and_then(|name| self.units.get(&name)).is_some_and(|unit| unit.active == "active")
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
        let key = recorded.key();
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
            Some(unit) if self.unit_replacements.contains_key(unit) => {
                return WorkloadState::Gone(format!("{text}; {unit} was replaced"));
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
        if !ran
            || now.status != "exited"
            || !now.error.is_empty()
            || (now.was_ended_by_force() && !now.is_kept_up())
        {
            return None;
        }
        match (now.policy, now.exit_code) {
            // With these policies, the engine would have restarted the container unless a user
            // stopped it.
            (RestartPolicy::Always | RestartPolicy::UnlessStopped, _) => Some(StopReason::Stopped),
            (RestartPolicy::No | RestartPolicy::OnFailure, 0) => Some(StopReason::Completed),
            // The container was killed by a signal. Podman, unlike Docker, does not report manual
            // stops, so assume one.
            (RestartPolicy::No, 137 | 143) if now.engine == ContainerEngine::Podman => {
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
        let now = self.containers.get(&recorded.key());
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
        failing.extend(self.newly_failed_units(record).map(describe_unit_failure));
        failing
    }

    /// Returns the names of the required workloads that run now.
    #[must_use]
    pub fn running_required_workloads(&self, record: &WorkloadRecord) -> BTreeSet<String> {
        let units = record.units.iter().filter(|unit| unit.restore == RestoreMode::Required);
        let units = units.filter_map(|unit| self.units.get(&unit.name));
        let units = units.filter(|unit| unit.active == "active").map(|unit| unit.name.clone());
        let is_running = |recorded: &&RecordedContainer| {
            recorded.restore == RestoreMode::Required
                && self.container_state(recorded) == WorkloadState::Healthy
        };
        units.chain(record.containers.iter().filter(is_running).map(ToString::to_string)).collect()
    }

    /// Returns the names of the individual workloads that [`Self::failure_messages`] reports.
    #[must_use]
    pub fn missing_workload_names(&self, record: &WorkloadRecord) -> Vec<String> {
        let required = |mode: RestoreMode| mode == RestoreMode::Required;
        let units = record.units.iter().filter(|u| required(u.restore));
        let units = units
            .filter(|u| workload_failure_message(self.unit_state(u)).is_some())
            .map(|u| u.name.clone());
        let containers = record.containers.iter().filter(|c| required(c.restore));
        let containers =
            containers.filter(|c| workload_failure_message(self.container_state(c)).is_some());
        let new = self.newly_failed_units(record).map(|u| u.name.clone());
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
            units.chain(containers).filter_map(workload_failure_message).collect();
        for (engine, why) in &self.unreachable_engines {
            let lost = wanted().filter(|c| c.engine == *engine).count();
            if lost > 0 {
                let lost = counted(lost, &format!("{engine} container"));
                problems.push(format!("{lost} cannot be inspected: {why}"));
            }
        }
        problems
    }
}

/// Returns the message of a workload state that counts as a failure.
fn workload_failure_message(state: WorkloadState) -> Option<String> {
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
mod tests;
