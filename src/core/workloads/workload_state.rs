//! Compares recorded units and containers with their current state. The result tells the restore
//! step which workloads to start, and the verify step which problems to report.

use std::{collections::BTreeMap, time::Duration};

use jiff::Timestamp;

pub use super::restless::{Restarts, restarted};
use super::{
    ends::End,
    owner::Starter,
    record::{
        Container, Engine, Health, Policy, Record, RecordedContainer, RecordedUnit, Unit, Units,
    },
    restore_policy::Restore,
};

/// The current state of a recorded workload. Each message is a sentence without a final full stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkloadState {
    Fine,
    /// systemd or the container engine is acting on the workload, or its engine is unreachable.
    /// lockkeeper waits and does not start it.
    Coming(String),
    /// systemd or the container engine is still starting the workload, within its own timeout.
    Starting(String),
    /// The workload is down and nothing else will start it, so lockkeeper should.
    Down(String),
    /// The workload has a problem that starting it would not fix.
    Wrong(String),
    /// The workload was removed or stopped on purpose. This is reported, but is not a failure.
    Gone(String),
}

/// Containers, keyed by engine and container name.
pub type Containers = BTreeMap<(Engine, String), Container>;

/// A snapshot of the units and containers after an update, for comparison with the workload record.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// The recorded units, the units that trigger them, and all currently failing units.
    pub units: Units,
    /// The containers of all reachable engines.
    pub containers: Containers,
    /// Maps each recorded container that was replaced to the name of its replacement.
    pub followed: BTreeMap<(Engine, String), String>,
    /// The container engines that do not respond, with the error message for each.
    pub silent: BTreeMap<Engine, String>,
    /// The unit files of recorded units that still exist on disk.
    pub files: Vec<String>,
    /// The legitimate reasons why workloads are not running, by workload name.
    pub ends: BTreeMap<String, End>,
    /// The errors from systemd and the container engines for failed start attempts, by workload
    /// name.
    pub said: BTreeMap<String, String>,
    /// Units that had already failed before the update, but were no longer in the failed state when
    /// the record was taken.
    pub failed_before: Vec<String>,
    /// For each engine, the time in this boot from which it knows why its containers stopped.
    pub since: BTreeMap<Engine, Timestamp>,
    /// When the snapshot was taken. Used to compute the uptime of containers.
    pub at: Option<Timestamp>,
}

impl Observed {
    #[must_use]
    pub fn unit(&self, recorded: &RecordedUnit) -> WorkloadState {
        let name = &recorded.name;
        let Some(now) = self.units.get(name) else {
            return WorkloadState::Wrong(format!("{name} cannot be read"));
        };
        match now.active.as_str() {
            "active" | "reloading" | "refreshing" => WorkloadState::Fine,
            _ if now.load == "masked" => WorkloadState::Gone(format!("{name} is masked")),
            _ if now.load == "not-found" => self.not_found(recorded),
            _ if now.load != "loaded" => {
                WorkloadState::Wrong(format!("{name} cannot be loaded ({})", now.load))
            }
            "activating" if now.between_restarts() && recorded.restless => WorkloadState::Fine,
            "activating" if now.between_restarts() => WorkloadState::Coming(loops(now)),
            "inactive" | "failed" if !now.busy => self.down(recorded, now),
            _ if now.still_starting(self.at) => WorkloadState::Starting(now.state()),
            _ => WorkloadState::Coming(now.state()),
        }
    }

    /// Classifies a unit that systemd no longer knows. It is broken if its file still exists, for
    /// example because a generator rejects the file. If the file was removed, the unit is not
    /// missed.
    fn not_found(&self, recorded: &RecordedUnit) -> WorkloadState {
        let RecordedUnit { name, file, .. } = recorded;
        if self.files.contains(file) {
            WorkloadState::Wrong(format!("{name} no longer exists, although {file} does"))
        } else {
            WorkloadState::Gone(format!("{name} no longer exists"))
        }
    }

    fn down(&self, recorded: &RecordedUnit, now: &Unit) -> WorkloadState {
        let name = &now.name;
        let armed = |t: &String| self.units.get(t).is_some_and(|t| t.active == "active");
        // Only a manually started unit may run to completion. A unit that starts at boot is
        // expected to keep running.
        let right = |end: &&End| **end != End::Done || recorded.starter == Some(Starter::Nobody);
        if let Some(end) = self.ends.get(name).filter(right) {
            WorkloadState::Gone(format!("{name} {}", end.words()))
        } else if now.active == "failed" {
            WorkloadState::Down(
                self.with_reason(name, format!("{name} is failed ({})", now.result)),
            )
        } else if now.while_needed || now.triggered_by.iter().any(armed) {
            WorkloadState::Fine // systemd starts the unit on demand.
        } else {
            WorkloadState::Down(self.with_reason(name, format!("{name} is not running")))
        }
    }

    /// Appends the error from the last attempt to start `name`, if any, to `text`.
    fn with_reason(&self, name: &str, text: String) -> String {
        match self.said.get(name) {
            Some(said) => format!("{text}: {said}"),
            None => text,
        }
    }

    #[must_use]
    pub fn container(&self, recorded: &RecordedContainer) -> WorkloadState {
        if let Some(why) = self.silent.get(&recorded.engine) {
            return WorkloadState::Coming(format!("{recorded} cannot be inspected: {why}"));
        }
        let key = (recorded.engine, recorded.name.clone());
        if let Some(next) = self.followed.get(&key) {
            return WorkloadState::Gone(format!("{recorded} was replaced by {next}"));
        }
        let Some(now) = self.containers.get(&key) else {
            return self.vanished(recorded);
        };
        if now.restarting && recorded.restless {
            return WorkloadState::Fine;
        }
        if now.restarting {
            let (restarts, code) = (now.restarts, now.exit_code);
            return WorkloadState::Coming(format!(
                "{recorded} waits to be restarted (exit status {code}, restarted {restarts} times so far)"
            ));
        }
        if now.running { self.health(recorded, now) } else { self.stopped(recorded, now) }
    }

    fn health(&self, recorded: &RecordedContainer, now: &Container) -> WorkloadState {
        let late = match (recorded.health_timeout_secs, self.up_for(now)) {
            (Some(limit), Some(up)) if up.as_secs() > limit => {
                format!(" {} s after its start ({limit} s at most)", up.as_secs())
            }
            _ => String::new(),
        };
        match now.health {
            Health::Unchecked | Health::Healthy => WorkloadState::Fine,
            Health::Unhealthy | Health::Starting if recorded.unhealthy => WorkloadState::Fine,
            _ if self.up_for(now).is_some_and(|up| now.still_starting(up)) => {
                WorkloadState::Starting(format!("{recorded} is still starting, according to its health check"))
            }
            Health::Starting => {
                WorkloadState::Wrong(format!("{recorded} is not yet known to be healthy{late}"))
            }
            Health::Unhealthy => WorkloadState::Wrong(format!("{recorded} is unhealthy{late}")),
        }
    }

    fn vanished(&self, recorded: &RecordedContainer) -> WorkloadState {
        if let Some(end) = self.ends.get(&recorded.to_string()) {
            return WorkloadState::Gone(format!("{recorded} {}", end.words()));
        }
        let text = format!("{recorded} no longer exists");
        if recorded.removes_itself || recorded.unit.is_some() {
            WorkloadState::Gone(text)
        } else {
            WorkloadState::Wrong(text)
        }
    }

    fn stopped(&self, recorded: &RecordedContainer, now: &Container) -> WorkloadState {
        let name = recorded.to_string();
        let text = if now.error.is_empty() {
            let text = format!("{name} is {} (exit status {})", now.status, now.exit_code);
            self.with_reason(&name, text)
        } else {
            format!("{name} is not running: {}", now.error)
        };
        match recorded.unit.as_ref().or(now.unit.as_ref()) {
            Some(unit) if recorded.anew => {
                return WorkloadState::Gone(format!("{text}; {unit} creates a new container"));
            }
            Some(unit) => return WorkloadState::Wrong(format!("{text}; {unit} runs it")),
            None => {}
        }
        match self.ends.get(&name).copied().or_else(|| self.end(now)) {
            Some(end) => WorkloadState::Gone(format!("{name} {}", end.words())),
            None if now.status == "paused" => WorkloadState::Wrong(format!("{name} is paused")),
            None => WorkloadState::Down(text),
        }
    }

    /// Infers from its restart policy and exit status whether a container that ran in this boot has
    /// stopped for a legitimate reason.
    fn end(&self, now: &Container) -> Option<End> {
        let since = self.since.get(&now.engine)?;
        let ran = now.started.is_some_and(|started| started > *since);
        if !ran || now.status != "exited" || !now.error.is_empty() {
            return None;
        }
        match (now.policy, now.exit_code) {
            // With these policies, the engine would have restarted the container unless a user
            // stopped it.
            (Policy::Always | Policy::UnlessStopped, _) => Some(End::Stopped),
            (Policy::No | Policy::OnFailure, 0) => Some(End::Done),
            // The container was killed by a signal. Podman, unlike Docker, does not report manual
            // stops, so assume one.
            (Policy::No, 137 | 143) if now.engine == Engine::Podman => Some(End::Stopped),
            (Policy::No | Policy::OnFailure, _) => None,
        }
    }

    fn up_for(&self, now: &Container) -> Option<Duration> {
        Duration::try_from(self.at?.duration_since(now.started?)).ok()
    }

    /// Returns whether a container is running and not yet healthy, but still within its health
    /// timeout.
    #[must_use]
    pub fn may_become_healthy(&self, recorded: &RecordedContainer) -> bool {
        let now = self.containers.get(&(recorded.engine, recorded.name.clone()));
        let sick = |now: &&Container| {
            now.running
                && !recorded.unhealthy
                && matches!(now.health, Health::Starting | Health::Unhealthy)
        };
        let up = now.filter(sick).and_then(|now| self.up_for(now));
        let limit = recorded.health_timeout_secs.map(Duration::from_secs);
        up.zip(limit).is_some_and(|(up, limit)| up < limit)
    }

    /// Returns a message for each problem that makes the node unhealthy: first the required
    /// workloads that are not back, then the units that newly fail.
    #[must_use]
    pub fn failing(&self, record: &Record) -> Vec<String> {
        let mut failing = self.missed(record, Restore::Required);
        failing.extend(self.new_failures(record).map(fails));
        failing
    }

    /// Returns the names of the individual workloads that [`Self::failure_messages`] reports.
    #[must_use]
    pub fn missing(&self, record: &Record) -> Vec<String> {
        let required = |restore_policy: Restore| restore_policy == Restore::Required;
        let units = record.units.iter().filter(|u| required(u.restore));
        let units = units.filter(|u| complaint(self.unit(u)).is_some()).map(|u| u.name.clone());
        let containers = record.containers.iter().filter(|c| required(c.restore));
        let containers = containers.filter(|c| complaint(self.container(c)).is_some());
        let new = self.new_failures(record).map(|u| u.name.clone());
        units.chain(containers.map(ToString::to_string)).chain(new).collect()
    }

    /// Returns a message for each problem of the recorded workloads that have the given restore
    /// mode.
    #[must_use]
    pub fn missed(&self, record: &Record, restore_policy: Restore) -> Vec<String> {
        let wanted = record.units.iter().filter(|u| u.restore == restore_policy);
        let units = wanted.map(|u| self.unit(u));
        let wanted = || record.containers.iter().filter(|c| c.restore == restore_policy);
        let visible = wanted().filter(|c| !self.silent.contains_key(&c.engine));
        let containers = visible.map(|c| self.container(c));
        let mut missed: Vec<String> = units.chain(containers).filter_map(complaint).collect();
        for (engine, why) in &self.silent {
            let lost = wanted().filter(|c| c.engine == *engine).count();
            if lost > 0 {
                missed.push(format!("{lost} {engine} container(s) cannot be inspected: {why}"));
            }
        }
        missed
    }
}

/// Returns the message of a workload state that counts as a failure.
fn complaint(standing: WorkloadState) -> Option<String> {
    match standing {
        WorkloadState::Fine | WorkloadState::Gone(_) | WorkloadState::Starting(_) => None,
        WorkloadState::Coming(text) | WorkloadState::Down(text) | WorkloadState::Wrong(text) => {
            Some(text)
        }
    }
}

/// Describes a unit that has failed and is waiting for systemd to restart it.
pub(crate) fn loops(now: &Unit) -> String {
    let Unit { name, restarts, result, .. } = now;
    format!("{name} waits to be restarted ({result}, restarted {restarts} times so far)")
}

/// Describes a failing unit. The executor matches the beginning of these messages to append the
/// unit's log output.
pub(crate) fn fails(unit: &Unit) -> String {
    if unit.between_restarts() {
        loops(unit)
    } else {
        format!("{} is failed ({})", unit.name, unit.result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::container::testing::running;

    fn unit(name: &str, active: &str, sub: &str) -> Unit {
        Unit {
            name: name.to_owned(),
            load: "loaded".to_owned(),
            active: active.to_owned(),
            sub: sub.to_owned(),
            result: "success".to_owned(),
            ..Unit::default()
        }
    }

    fn recorded(name: &str) -> RecordedUnit {
        RecordedUnit {
            name: name.to_owned(),
            file: format!("/etc/containers/systemd/{name}"),
            restore: Restore::Required,
            starter: None,
            started: None,
            restless: false,
            mounts: None,
            left: None,
        }
    }

    fn observed(units: &[Unit]) -> Observed {
        let units = units.iter().map(|u| (u.name.clone(), u.clone())).collect();
        Observed { units, ..Observed::default() }
    }

    fn coming(text: &str) -> WorkloadState {
        WorkloadState::Coming(text.to_owned())
    }

    fn down(text: &str) -> WorkloadState {
        WorkloadState::Down(text.to_owned())
    }

    fn wrong(text: &str) -> WorkloadState {
        WorkloadState::Wrong(text.to_owned())
    }

    fn gone(text: &str) -> WorkloadState {
        WorkloadState::Gone(text.to_owned())
    }

    #[test]
    fn every_state_of_a_recorded_unit_has_a_standing() {
        let base = |active, sub| unit("w.service", active, sub);
        let failed = Unit { result: "exit-code".to_owned(), ..base("failed", "failed") };
        let cases = [
            (base("active", "running"), WorkloadState::Fine),
            (base("reloading", "reload"), WorkloadState::Fine),
            (
                Unit { load: "not-found".to_owned(), ..base("active", "running") },
                WorkloadState::Fine,
            ),
            (
                base("activating", "start-pre"),
                WorkloadState::Starting("w.service is activating (start-pre)".to_owned()),
            ),
            (base("deactivating", "stop"), coming("w.service is deactivating (stop)")),
            (
                Unit { busy: true, ..base("inactive", "dead") },
                coming("w.service is inactive (dead)"),
            ),
            (
                Unit {
                    restarts: 3,
                    result: "exit-code".to_owned(),
                    ..base("activating", "auto-restart")
                },
                coming("w.service waits to be restarted (exit-code, restarted 3 times so far)"),
            ),
            (failed.clone(), down("w.service is failed (exit-code)")),
            (base("inactive", "dead"), down("w.service is not running")),
            (
                Unit { load: "bad-setting".to_owned(), ..failed },
                wrong("w.service cannot be loaded (bad-setting)"),
            ),
            (
                Unit { load: "masked".to_owned(), ..base("inactive", "dead") },
                gone("w.service is masked"),
            ),
            (
                Unit { load: "not-found".to_owned(), ..base("inactive", "dead") },
                gone("w.service no longer exists"),
            ),
        ];
        for (now, expected) in cases {
            assert_eq!(
                observed(std::slice::from_ref(&now)).unit(&recorded("w.service")),
                expected,
                "{now:?}"
            );
        }
        assert_eq!(observed(&[]).unit(&recorded("w.service")), wrong("w.service cannot be read"));
    }

    #[test]
    fn a_unit_whose_source_no_longer_makes_a_unit_is_lost() {
        let mut now = observed(&[Unit {
            load: "not-found".to_owned(),
            ..unit("w.service", "inactive", "dead")
        }]);
        now.files = vec!["/etc/containers/systemd/w.service".to_owned()];
        let text = "w.service no longer exists, although /etc/containers/systemd/w.service does";
        assert_eq!(now.unit(&recorded("w.service")), wrong(text));
    }

    #[test]
    fn an_idle_service_whose_socket_listens_is_fine_but_not_when_it_failed() {
        let idle = Unit {
            triggered_by: vec!["w.socket".to_owned()],
            ..unit("w.service", "inactive", "dead")
        };
        let listening = unit("w.socket", "active", "listening");
        assert_eq!(
            observed(&[idle.clone(), listening.clone()]).unit(&recorded("w.service")),
            WorkloadState::Fine
        );
        let closed = unit("w.socket", "inactive", "dead");
        assert_eq!(
            observed(&[idle.clone(), closed]).unit(&recorded("w.service")),
            down("w.service is not running")
        );
        let failed = Unit { active: "failed".to_owned(), result: "signal".to_owned(), ..idle };
        assert_eq!(
            observed(&[failed, listening]).unit(&recorded("w.service")),
            down("w.service is failed (signal)")
        );
    }

    fn container(status: &str) -> Container {
        Container {
            status: status.to_owned(),
            running: status == "running",
            restarting: status == "restarting",
            ..running("db")
        }
    }

    fn empty() -> Record {
        Record::of(String::new(), Timestamp::UNIX_EPOCH, &Units::new(), &[])
    }

    fn was() -> RecordedContainer {
        let all = [container("running")];
        let record = Record::of(String::new(), Timestamp::UNIX_EPOCH, &Units::new(), &all);
        record.containers[0].clone()
    }

    fn with(container: &Container) -> Observed {
        let key = (container.engine, container.name.clone());
        Observed { containers: Containers::from([(key, container.clone())]), ..Observed::default() }
    }

    #[test]
    fn every_state_of_a_recorded_container_has_a_standing() {
        let cases = [
            (container("running"), WorkloadState::Fine),
            (Container { health: Health::Healthy, ..container("running") }, WorkloadState::Fine),
            (
                Container { health: Health::Starting, ..container("running") },
                wrong("container db (docker) is not yet known to be healthy"),
            ),
            (
                Container { health: Health::Unhealthy, ..container("running") },
                wrong("container db (docker) is unhealthy"),
            ),
            (
                Container { exit_code: 137, ..container("exited") },
                down("container db (docker) is exited (exit status 137)"),
            ),
            (container("created"), down("container db (docker) is created (exit status 0)")),
            (container("paused"), wrong("container db (docker) is paused")),
            (
                Container { restarts: 4, exit_code: 1, ..container("restarting") },
                coming(
                    "container db (docker) waits to be restarted (exit status 1, restarted 4 times so far)",
                ),
            ),
            (
                Container { unit: Some("db.service".to_owned()), ..container("exited") },
                wrong("container db (docker) is exited (exit status 0); db.service runs it"),
            ),
        ];
        for (now, expected) in cases {
            assert_eq!(with(&now).container(&was()), expected, "{now:?}");
        }
    }

    #[test]
    fn a_container_that_was_unhealthy_before_is_not_held_against_the_node() {
        let sick = Container { health: Health::Unhealthy, ..container("running") };
        let was = RecordedContainer { unhealthy: true, ..was() };
        assert_eq!(with(&sick).container(&was), WorkloadState::Fine);
        assert_ne!(with(&container("exited")).container(&was), WorkloadState::Fine);
    }

    #[test]
    fn a_vanished_container_is_a_loss_unless_vanishing_is_its_way() {
        let nothing = Observed::default();
        assert_eq!(nothing.container(&was()), wrong("container db (docker) no longer exists"));
        let removed = RecordedContainer { removes_itself: true, ..was() };
        assert_eq!(nothing.container(&removed), gone("container db (docker) no longer exists"));
        let owned = RecordedContainer { unit: Some("db.service".to_owned()), ..was() };
        assert_eq!(nothing.container(&owned), gone("container db (docker) no longer exists"));
    }

    #[test]
    fn only_what_is_required_is_a_failure_and_the_rest_is_told_apart() {
        let names = ["web.service", "extra.service", "scratch.service"];
        let now = observed(&names.map(|name| unit(name, "inactive", "dead")));
        let all = [Restore::Required, Restore::BestEffort, Restore::No];
        let record = Record {
            units: names
                .iter()
                .zip(all)
                .map(|(name, restore)| RecordedUnit { restore, ..recorded(name) })
                .collect(),
            containers: all.map(|restore| RecordedContainer { restore, ..was() }).to_vec(),
            ..empty()
        };
        let gone = "container db (docker) no longer exists";
        assert_eq!(now.failing(&record), ["web.service is not running", gone]);
        assert_eq!(
            now.missed(&record, Restore::BestEffort),
            ["extra.service is not running", gone]
        );
    }

    #[test]
    fn a_container_has_its_time_to_become_healthy_and_then_it_is_said_that_it_is_over() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let slow =
            Container { health: Health::Starting, started: Some(at(1000)), ..container("running") };
        let seen = |second| Observed { at: Some(at(second)), ..with(&slow) };
        let patient = RecordedContainer { health_timeout_secs: Some(120), ..was() };
        assert!(seen(1119).may_become_healthy(&patient));
        assert!(!seen(1120).may_become_healthy(&patient) && !seen(1001).may_become_healthy(&was()));
        assert!(!with(&slow).may_become_healthy(&patient), "the uptime is unknown");
        let text = "container db (docker) is not yet known to be healthy";
        assert_eq!(seen(1119).container(&patient), wrong(text));
        let late = format!("{text} 130 s after its start (120 s at most)");
        assert_eq!(seen(1130).container(&patient), wrong(&late));
        let healthy = Container { health: Health::Healthy, ..slow.clone() };
        let now = Observed { at: Some(at(1001)), ..with(&healthy) };
        assert!(!now.may_become_healthy(&patient));
    }

    #[test]
    fn containers_of_a_silent_engine_are_neither_fine_nor_gone() {
        let silent = BTreeMap::from([(Engine::Docker, "docker does not answer".to_owned())]);
        let now = Observed { silent, ..Observed::default() };
        let text = "container db (docker) cannot be inspected: docker does not answer";
        assert_eq!(now.container(&was()), coming(text));
        let record = Record { containers: vec![was(), was()], ..empty() };
        assert_eq!(
            now.failing(&record),
            ["2 docker container(s) cannot be inspected: docker does not answer"]
        );
    }
}
