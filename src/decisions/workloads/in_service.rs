//! Decides whether a machine is in service between cycles: whether its probes pass, and the services and
//! containers that it has been running still work.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::cycle::service::ServiceFault;
use serde::{Deserialize, Serialize};

use crate::{
    container::{Container, ContainerHealth, RestartPolicy},
    late_failures::{describe_failure, keeps_restarting},
    rootless::{prefix_with_user, split_user_prefix},
    stop_reason::{WorkloadEvent, WorkloadEventKind},
    unit::{MAX_WAIT_FOR_JOB, SystemdUnit},
};

pub const SERVICE_MEMORY_SCHEMA: u32 = 1;
/// Limits [`ServiceMemory::stopped`], because some machines give each new container another name.
const MAX_STOPPED: usize = 200;
/// The maximum number of workloads that are watched for one user.
const MAX_WORKLOADS_PER_USER: usize = 200;

/// The state of one service, container or probe. One that is stopped on purpose, or is a job, has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkloadStatus {
    Working,
    /// It is still starting, or its state is unknown.
    Unsure(String),
    Failed(String),
}

/// The states of workloads, by name.
pub type WorkloadStatuses = BTreeMap<String, WorkloadStatus>;

/// The workloads that the machine has been running, named as in health reports. This outlasts a reboot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceMemory {
    pub schema: u32,
    /// The probes, and the workloads that have worked since they were last stopped.
    pub expected: BTreeSet<String>,
    /// Since when each of those has not worked.
    pub down_since: BTreeMap<String, Timestamp>,
    /// The workloads that were expected until they stopped, oldest first. One that fails has been started again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stopped: Vec<String>,
    /// The failures that a person has accepted. Each counts again once it has worked.
    pub accepted: BTreeSet<String>,
    /// The failing services that the last update has changed, and since when there have been any.
    pub late_failures: BTreeSet<String>,
    late_since: Option<Timestamp>,
    /// When a cycle last ended with a healthy machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verified: Option<Timestamp>,
}

impl ServiceMemory {
    /// Takes note of the present `conditions`, and returns the faults, the newest first.
    pub fn update(&mut self, conditions: &WorkloadStatuses, now: Timestamp) -> Vec<ServiceFault> {
        let is_down = |name: &String| {
            conditions.get(name).is_some_and(|found| *found != WorkloadStatus::Working)
        };

        self.follow_stops(conditions);
        self.expected.retain(is_down);
        self.accepted.retain(is_down);
        self.down_since.retain(|name, _| is_down(name));
        let mut faults = Vec::new();
        for (name, condition) in conditions {
            let (WorkloadStatus::Unsure(text) | WorkloadStatus::Failed(text)) = condition else {
                self.expected.insert(name.clone());
                continue;
            };
            if self.expected.contains(name) && !self.accepted.contains(name) {
                let since = *self.down_since.entry(name.clone()).or_insert(now);
                let has_failed = matches!(condition, WorkloadStatus::Failed(_));
                faults.push(ServiceFault { text: text.clone(), since, has_failed });
            }
        }
        faults.sort_by_key(|fault| std::cmp::Reverse(fault.since));
        faults
    }

    /// Notes what has stopped, and expects it again as soon as it works or fails.
    fn follow_stops(&mut self, conditions: &WorkloadStatuses) {
        let is_back = |name: &mut String| {
            matches!(
                conditions.get(name),
                Some(WorkloadStatus::Working | WorkloadStatus::Failed(_))
            )
        };
        self.expected.extend(self.stopped.extract_if(.., is_back));
        let counted = self.expected.difference(&self.accepted);
        self.stopped.extend(counted.filter(|name| !conditions.contains_key(*name)).cloned());
        self.stopped.drain(..self.stopped.len().saturating_sub(MAX_STOPPED));
    }

    /// Returns since when there has been a late failure, if `names` has one.
    pub fn note_late_failures(
        &mut self,
        names: BTreeSet<String>,
        now: Timestamp,
    ) -> Option<Timestamp> {
        self.late_since = (!names.is_empty()).then(|| self.late_since.unwrap_or(now));
        self.late_failures = names;
        self.late_since
    }

    /// Returns whether `event` is a failure that the last cycle has seen the workload recover from. That is
    /// not so if the workload was failing before, because the cycle does not wait for such a one.
    #[must_use]
    pub fn is_overcome(&self, event: &WorkloadEvent) -> bool {
        event.kind == WorkloadEventKind::Failed
            && self.verified.is_some_and(|at| event.at < at)
            && self.expected.contains(&event.name)
            && !self.down_since.contains_key(&event.name)
            && !self.accepted.contains(&event.name)
    }

    /// Returns the part that `user`'s helper needs, without the user in the names.
    #[must_use]
    pub fn of_user(&self, user: &str) -> Self {
        let own = |name: &String| {
            split_user_prefix(name)
                .filter(|(owner, _)| *owner == user)
                .map(|(_, rest)| rest.to_owned())
        };
        Self {
            expected: self.expected.iter().filter_map(own).collect(),
            stopped: self.stopped.iter().filter_map(own).collect(),
            accepted: self.accepted.iter().filter_map(own).collect(),
            down_since: self
                .down_since
                .iter()
                .filter_map(|(name, at)| Some((own(name)?, *at)))
                .collect(),
            verified: self.verified,
            ..Self::default()
        }
    }

    /// Stops counting the failures of `names`.
    pub fn accept(&mut self, names: &[&str]) {
        self.accepted.extend(names.iter().map(|name| (*name).to_owned()));
        self.down_since.retain(|name, _| !names.contains(&name.as_str()));
    }
}

/// Returns the states of the workloads `names`, which cannot be inspected because of `error`.
pub fn unknown_statuses<'a>(
    names: impl IntoIterator<Item = &'a String>,
    error: &str,
) -> WorkloadStatuses {
    let unknown = |name: &String| {
        (name.clone(), WorkloadStatus::Unsure(format!("{name} cannot be inspected: {error}")))
    };
    names.into_iter().map(unknown).collect()
}

/// Prefixes each name and message with the user's name, and limits their number.
pub fn sanitize_user_statuses(
    user: &str,
    statuses: WorkloadStatuses,
) -> impl Iterator<Item = (String, WorkloadStatus)> {
    statuses.into_iter().take(MAX_WORKLOADS_PER_USER).map(move |(name, mut status)| {
        if let WorkloadStatus::Unsure(text) | WorkloadStatus::Failed(text) = &mut status {
            *text = prefix_with_user(user, text);
        }
        (prefix_with_user(user, &name), status)
    })
}

/// Returns whether `unit` is an administrator's own service that has failed in the first hour of a new instance.
/// That instance was started to run it. On an older machine, such a unit is more likely forgotten.
#[must_use]
pub fn has_failed_on_new_machine(
    unit: &SystemdUnit,
    memory: &ServiceMemory,
    uptime: SignedDuration,
) -> bool {
    memory.verified.is_none()
        && uptime < SignedDuration::from_hours(1)
        && unit.is_failing()
        && unit.file_state == "enabled"
        && unit.service_type != "oneshot"
        && unit.file.starts_with("/etc/systemd/system/")
}

/// `events` are those of the unit in this boot.
#[must_use]
pub fn status_of_unit(
    unit: &SystemdUnit,
    events: &[WorkloadEvent],
    now: Timestamp,
) -> Option<WorkloadStatus> {
    let has_path = unit.triggered_by.iter().any(|by| by.rsplit('.').next() == Some("path"));
    let is_job = has_path || (unit.has_timer() && unit.restart != "always");
    if unit.kind() != "service" || is_job || !unit.is_required() {
        return None;
    }
    if let Some(why) = describe_failure(unit, events, (Timestamp::MIN, now)) {
        Some(WorkloadStatus::Failed(why))
    } else if unit.has_load_error() && unit.active == "inactive" {
        Some(WorkloadStatus::Failed(unit.describe_load_error()))
    } else if unit.has_timer() {
        // Some jobs have `Restart=always` too, so it is expected only once it has outlasted a job.
        let is_old = unit.since.is_some_and(|since| now.duration_since(since) >= MAX_WAIT_FOR_JOB);
        (unit.sub == "running" && is_old).then_some(WorkloadStatus::Working)
    } else if unit.is_awaiting_restart() {
        // A worker may exit by design, and be started again.
        let text = format!("{} has crashed, and waits for its restart", unit.name);
        Some(if unit.result == "success" {
            WorkloadStatus::Working
        } else {
            WorkloadStatus::Unsure(text)
        })
    } else if unit.should_be_recorded() && unit.service_type != "oneshot" {
        Some(WorkloadStatus::Working)
    } else {
        let is_starting = unit.active == "activating" || unit.has_job;
        is_starting.then(|| WorkloadStatus::Unsure(format!("{} is still starting", unit.name)))
    }
}

/// `events` are those of its engine since about the container's exit.
#[must_use]
pub fn status_of_container(
    container: &Container,
    events: &[WorkloadEvent],
    now: Timestamp,
) -> Option<WorkloadStatus> {
    let Container { policy, health, exit_code, error, .. } = container;
    let is_job = *policy == RestartPolicy::No && container.ports.is_empty();
    if let Some(why) = container.describe_detached_source()
        && container.starter.is_none()
        && container.restore_policy.is_required()
    {
        return Some(WorkloadStatus::Failed(why));
    }
    // A unit or an orchestrator answers for its own containers.
    if is_job
        || container.unit.is_some()
        || container.starter.is_some()
        || !container.restore_policy.is_required()
    {
        return None;
    }
    let name = container.workload_name();
    let uptime = container.started.map_or_default(|at| now.duration_since(at).unsigned_abs());
    if container.running || container.restarting {
        return Some(if keeps_restarting(container, now) {
            WorkloadStatus::Failed(format!("{name} keeps restarting"))
        } else if container.restarting || container.is_still_starting(uptime) {
            WorkloadStatus::Unsure(format!("{name} is still starting"))
        } else if *health == ContainerHealth::Unhealthy {
            WorkloadStatus::Failed(format!("{name} is unhealthy"))
        } else {
            WorkloadStatus::Working
        });
    }
    if !error.is_empty() {
        return Some(WorkloadStatus::Failed(format!("{name} is not running: {error}")));
    }
    let last_event = events.iter().rfind(|event| event.name == name).map(|event| event.kind);
    let has_failed = *exit_code != 0 || container.was_ended_by_force();
    (last_event != Some(WorkloadEventKind::Stopped) && has_failed && !container.is_kept_up())
        .then(|| WorkloadStatus::Failed(format!("{name} has exited with status {exit_code}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{container::testing::running_container, unit::testing::running_service};

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    fn letter(condition: Option<&WorkloadStatus>) -> char {
        match condition {
            None => '-',
            Some(WorkloadStatus::Working) => 'w',
            Some(WorkloadStatus::Unsure(_)) => '?',
            Some(WorkloadStatus::Failed(_)) => 'f',
        }
    }

    #[test]
    fn a_failure_counts_only_if_it_has_worked_before_and_was_not_accepted() {
        // Besides the conditions: a person accepts it (`a`).
        for (history, counts) in [
            ("wf", true),
            ("w?", true),
            ("w?f", true),
            ("f", false),
            ("w-", false),
            ("w-?", false),
            ("w-f", true),
            ("w--?f", true),
            ("wfa-f", false),
            ("wfw", false),
            ("wfaf", false),
            ("wfawf", true),
        ] {
            let (mut memory, mut faults) = (ServiceMemory::default(), Vec::new());
            for step in history.chars() {
                let all = [
                    WorkloadStatus::Working,
                    WorkloadStatus::Unsure(String::new()),
                    WorkloadStatus::Failed(String::new()),
                ];
                let found = all.into_iter().filter(|condition| letter(Some(condition)) == step);
                match step {
                    'a' => memory.accept(&["web"]),
                    _ => {
                        faults = memory.update(
                            &found.map(|condition| ("web".to_owned(), condition)).collect(),
                            NOW,
                        );
                    }
                }
            }
            assert_eq!(faults.len(), usize::from(counts), "{history}");
        }
    }

    #[test]
    fn only_the_last_stopped_workloads_are_remembered() {
        let mut memory = ServiceMemory::default();
        for number in 0..=2 * MAX_STOPPED {
            memory.update(&[(number.to_string(), WorkloadStatus::Working)].into(), NOW);
        }
        let last: Vec<_> = (MAX_STOPPED..2 * MAX_STOPPED).map(|n| n.to_string()).collect();
        assert_eq!(memory.stopped, last);
    }

    #[test]
    fn a_job_or_a_stopped_service_has_no_status() {
        let web = running_service("web.service");
        let is = |active: &str| SystemdUnit { active: active.to_owned(), ..web.clone() };
        let job = SystemdUnit { triggered_by: vec!["web.timer".to_owned()], ..is("failed") };
        let exited = |result: &str| SystemdUnit {
            sub: "auto-restart".to_owned(),
            result: result.to_owned(),
            ..is("activating")
        };
        let masked = SystemdUnit { load: "masked".to_owned(), ..is("failed") };
        for (unit, expected) in [
            (exited("success"), 'w'),
            (exited("signal"), '?'),
            (masked, '-'),
            (SystemdUnit { load: "bad-setting".to_owned(), ..is("inactive") }, 'f'),
            (is("active"), 'w'),
            (is("failed"), 'f'),
            (is("inactive"), '-'),
            (job, '-'),
        ] {
            assert_eq!(letter(status_of_unit(&unit, &[], NOW).as_ref()), expected, "{unit:?}");
        }
    }

    #[test]
    fn a_daemon_with_a_timer_can_fail_once_it_has_outlasted_a_job() {
        for (restart, hours, counts) in
            [("always", 2, true), ("always", 1, false), ("on-failure", 9, false)]
        {
            let running = SystemdUnit {
                triggered_by: vec!["web.timer".to_owned()],
                wanted_by: Vec::new(),
                restart: restart.to_owned(),
                since: Some(NOW),
                ..running_service("web.service")
            };
            let now = Timestamp::from_second(hours * 3600).unwrap();
            let restarted = SystemdUnit { since: Some(now), ..running.clone() };
            let failed = SystemdUnit { active: "failed".to_owned(), ..restarted.clone() };
            let (mut memory, mut faults) = (ServiceMemory::default(), Vec::new());
            for unit in [running, restarted, failed] {
                let found = status_of_unit(&unit, &[], now).map(|found| (unit.name, found));
                faults = memory.update(&found.into_iter().collect(), now);
            }
            assert_eq!(faults.len(), usize::from(counts), "{restart} for {hours} h");
        }
    }

    #[test]
    fn a_job_or_a_stopped_container_has_no_status() {
        let exited = |container, exit_code| Container { running: false, exit_code, ..container };
        let job = Container { policy: RestartPolicy::No, ..running_container("app") };
        let app = Container { policy: RestartPolicy::UnlessStopped, ..job.clone() };
        for (container, expected) in [
            (app.clone(), 'w'),
            (Container { health: ContainerHealth::Unhealthy, ..app.clone() }, 'f'),
            (Container { restarting: true, restarts: 5, ..app.clone() }, 'f'),
            (Container { started: Some(NOW), restarts: 2, ..app.clone() }, 'w'),
            (Container { started: Some(NOW), restarts: 3, ..app.clone() }, 'f'),
            (Container { error: "port is in use".to_owned(), ..exited(app.clone(), 128) }, 'f'),
            (exited(app, 137), '-'),
            (exited(job, 1), '-'),
        ] {
            assert_eq!(
                letter(status_of_container(&container, &[], NOW).as_ref()),
                expected,
                "{container:?}"
            );
        }
    }
}
