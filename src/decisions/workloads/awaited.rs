//! Finds workloads that systemd or a container engine still considers to be starting. lockkeeper
//! does not interrupt these with a rollback or a reboot.

use lockkeeper_core::health::StartingWorkload;

use super::{
    record::WorkloadRecord,
    restore_policy::RestoreMode,
    unit::SystemdUnit,
    workload_state::{ObservedWorkloads, WorkloadState},
};

impl ObservedWorkloads {
    /// Returns every workload on the node that is still starting, whether or not it ran before the
    /// update. Oneshot jobs that were already running before the update are excluded, because they
    /// may never finish.
    #[must_use]
    pub fn starting_workloads(&self, record: &WorkloadRecord) -> Vec<StartingWorkload> {
        let is_required = |unit: &SystemdUnit| {
            record.unit(&unit.name).is_some_and(|recorded| {
                recorded.restore == RestoreMode::Required
                    && matches!(self.unit_state(recorded), WorkloadState::Starting(_))
            })
        };
        let units = self.units.values().filter(|unit| {
            unit.is_still_starting(self.observed_at)
                && unit.is_workload()
                && !(unit.is_running_oneshot() && record.jobs.contains(&unit.name))
        });
        let units = units.map(|unit| StartingWorkload {
            text: unit.describe_state(),
            since: unit.since,
            required: is_required(unit),
        });
        let containers = record.containers.iter().filter_map(|recorded| {
            let WorkloadState::Starting(text) = self.container_state(recorded) else { return None };
            let now = self.containers.get(&recorded.key());
            let since = now.and_then(|now| now.started);
            Some(StartingWorkload {
                text,
                since,
                required: recorded.restore == RestoreMode::Required,
            })
        });
        units.chain(containers).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{
        container::{Container, ContainerHealth},
        testing::{
            containers_by_name, record_of, running_container, running_service, timestamp_at_second,
            unit_in_state, units_by_name,
        },
    };

    /// Records the units `before` with a healthy `container`, then observes `now` and `container`
    /// 100 s after they started. Returns the workloads that are still starting, and the failure
    /// messages.
    fn starting_and_failing_workloads(
        before: &[SystemdUnit],
        now: SystemdUnit,
        container: Container,
    ) -> (Vec<(String, bool)>, Vec<String>) {
        let healthy = Container { health: ContainerHealth::Healthy, ..container.clone() };
        let record = record_of(before, &[healthy]);
        let container = Container { started: timestamp_at_second(1000), ..container };
        let observed = ObservedWorkloads {
            units: units_by_name(&[SystemdUnit {
                since: now.since.or(timestamp_at_second(1000)),
                ..now
            }]),
            containers: containers_by_name(&[container]),
            observed_at: timestamp_at_second(1100),
            ..ObservedWorkloads::default()
        };
        let awaited = observed
            .starting_workloads(&record)
            .into_iter()
            .map(|a| (a.text, a.required))
            .collect();
        (awaited, observed.failure_messages(&record))
    }

    #[test]
    fn of_transient_units_only_the_wait_of_a_hook_is_awaited() {
        let record = crate::testing::record_of(&[], &[]);
        for (name, count) in [
            ("lockkeeper-wait-db.service", 1),
            ("lockkeeper-hook-db.service", 0),
            ("run-1.service", 0),
        ] {
            let unit =
                SystemdUnit { transient: true, ..unit_in_state(name, "activating", "start") };
            let units = [(name.to_owned(), unit)].into();
            let observed = ObservedWorkloads { units, ..ObservedWorkloads::default() };
            assert_eq!(observed.starting_workloads(&record).len(), count, "{name}");
        }
    }

    #[test]
    fn starting_unit_is_awaited_but_restart_loop_is_a_failure() {
        let db = || running_service("db.service");
        let in_state = |active, sub| unit_in_state("db.service", active, sub);
        let awaited = |text: &str, missed| (vec![(text.to_owned(), missed)], Vec::<String>::new());
        let failing = |text: &str| (Vec::new(), vec![text.to_owned()]);
        let starting = in_state("activating", "start");
        let oneshot = SystemdUnit { service_type: "oneshot".to_owned(), ..starting.clone() };
        let restarted = |since| SystemdUnit { restarts: 2, since, ..starting.clone() };
        let text = "db.service is activating (start)";
        for (before, now, expected) in [
            (vec![db()], starting.clone(), awaited(text, true)),
            (vec![], starting.clone(), awaited(text, false)),
            (vec![], oneshot.clone(), awaited(text, false)),
            // The job was already running before the update, and may never finish.
            (vec![oneshot.clone()], oneshot, (vec![], vec![])),
            (vec![starting.clone()], starting.clone(), awaited(text, false)),
            (
                vec![db()],
                in_state("reloading", "reload"),
                awaited("db.service is reloading (reload)", false),
            ),
            (
                vec![db()],
                SystemdUnit { has_job: true, ..in_state("deactivating", "stop-sigterm") },
                awaited("db.service is deactivating (stop-sigterm)", true),
            ),
            (
                vec![db()],
                in_state("deactivating", "stop-sigterm"),
                failing("db.service is deactivating (stop-sigterm)"),
            ),
            (
                vec![db()],
                SystemdUnit { restarts: 1, ..in_state("activating", "auto-restart") },
                failing("db.service waits to be restarted (success, restarted 1 times so far)"),
            ),
            (vec![db()], restarted(timestamp_at_second(1095)), failing(text)),
            (vec![db()], restarted(timestamp_at_second(1000)), awaited(text, true)),
            (vec![db()], db(), (vec![], vec![])),
        ] {
            assert_eq!(
                starting_and_failing_workloads(&before, now.clone(), running_container("web")),
                expected,
                "{now:?}"
            );
        }
    }

    #[test]
    fn container_within_its_start_period_is_not_a_failure() {
        let checked = |health, start_period, starting_for| Container {
            health,
            start_period: Duration::from_secs(start_period),
            max_starting_time: Duration::from_secs(starting_for),
            ..running_container("db")
        };
        let text = "container db (docker) is still starting, according to its health check";
        for (now, is_awaited) in [
            (checked(ContainerHealth::Starting, 0, 120), true),
            (checked(ContainerHealth::Starting, 0, 90), false),
            (checked(ContainerHealth::Unhealthy, 180, 300), true),
            (checked(ContainerHealth::Unhealthy, 90, 300), false),
        ] {
            let (awaited, failing) =
                starting_and_failing_workloads(&[], running_service("x.service"), now.clone());
            let expected = if is_awaited { vec![(text.to_owned(), true)] } else { vec![] };
            assert_eq!(awaited, expected, "{now:?}");
            assert_eq!(failing.is_empty(), is_awaited, "{now:?}");
        }
        let healthy = starting_and_failing_workloads(
            &[],
            running_service("x.service"),
            checked(ContainerHealth::Healthy, 180, 300),
        );
        assert_eq!(healthy, (vec![], vec![]));
    }
}
