//! Finds units that newly fail after an update, including units that are not in the workload
//! record, and decides which of them to reset or start again.

use super::{
    record::{SystemdUnit, WorkloadRecord},
    restore_policy::RestoreMode,
    workload_state::ObservedWorkloads,
};

impl ObservedWorkloads {
    /// Returns whether systemd needs a `daemon-reload`, because the file of a recorded unit exists
    /// but systemd has not found it.
    #[must_use]
    pub fn needs_daemon_reload(&self, record: &WorkloadRecord) -> bool {
        record.units.iter().any(|recorded| {
            let gone = self.units.get(&recorded.name).is_some_and(|now| now.load == "not-found");
            gone && recorded.restore != RestoreMode::No
                && self.existing_unit_files.contains(&recorded.file)
        })
    }

    /// Returns the newly failed units that are pulled in at boot. They may merely have been started
    /// too early.
    pub fn newly_failed_boot_units<'a>(
        &'a self,
        record: &'a WorkloadRecord,
    ) -> impl Iterator<Item = String> + 'a {
        let pulled = |unit: &&SystemdUnit| {
            unit.active == "failed"
                && unit.load == "loaded"
                && !unit.wanted_by.is_empty()
                && !unit.name.starts_with("systemd-")
        };
        self.newly_failed_units(record).filter(pulled).map(|unit| unit.name.clone())
    }

    /// Returns the failed recorded units that can be reset safely, because they count as missing
    /// whether their state is `failed` or `inactive`.
    #[must_use]
    pub fn units_to_reset_before_rollback(&self, record: &WorkloadRecord) -> Vec<String> {
        let recorded = record.units.iter().filter(|unit| unit.restore != RestoreMode::No);
        let now = recorded.filter_map(|unit| self.units.get(&unit.name));
        let failed = now.filter(|unit| unit.active == "failed");
        let always_on =
            failed.filter(|unit| unit.triggered_by.is_empty() && !unit.stop_when_unneeded);
        always_on.map(|unit| unit.name.clone()).collect()
    }

    /// Returns the newly failed units that the restore step does not start, in two lists. The first
    /// has the socket- or D-Bus-activated services, which any client could start, each preceded by
    /// its sockets. The second has the remaining units, such as oneshot jobs, which may be unsafe
    /// to run again.
    #[must_use]
    pub fn units_to_reset_after_rollback(
        &self,
        record: &WorkloadRecord,
    ) -> (Vec<String>, Vec<String>) {
        let restored: Vec<String> = self.newly_failed_boot_units(record).collect();
        let failed = self.newly_failed_units(record).filter(|unit| unit.active == "failed");
        let remaining = failed.filter(|unit| !restored.contains(&unit.name));
        let is_recorded = |name: &&String| {
            record.units.iter().any(|unit| unit.name == **name && unit.restore != RestoreMode::No)
        };
        let (mut on_demand, mut others) = (Vec::new(), Vec::new());
        for unit in remaining {
            let sockets =
                unit.triggered_by.iter().filter(|by| by.rsplit('.').next() == Some("socket"));
            let sockets: Vec<&String> = sockets.filter(is_recorded).collect();
            if is_daemon(unit) && !(sockets.is_empty() && unit.bus_name.is_empty()) {
                // Hitting the start limit also fails the socket. List the socket first, because
                // systemd refuses to start a socket whose service is already running.
                on_demand.extend(sockets.into_iter().chain([&unit.name]).cloned());
            } else {
                others.push(unit.name.clone());
            }
        }
        (on_demand, others)
    }

    /// Returns the services that did not run before the update, and have failed since.
    #[must_use]
    pub fn failed_idle_services(&self, record: &WorkloadRecord) -> Vec<String> {
        let failed = self.units.values().filter(|unit| unit.active == "failed");
        let new =
            failed.filter(|unit| was_idle(unit, record) && !record.failing.contains(&unit.name));
        new.map(|unit| unit.name.clone()).collect()
    }

    /// Returns the units that are failing now but were not failing before the update.
    pub fn newly_failed_units<'a>(
        &'a self,
        record: &'a WorkloadRecord,
    ) -> impl Iterator<Item = &'a SystemdUnit> + 'a {
        let known = |u: &SystemdUnit| {
            record.failing.contains(&u.name)
                || record.unit(&u.name).is_some()
                || self.failed_before.contains(&u.name)
                || self.stop_reasons.contains_key(&u.name)
                || u.nofail
                || was_idle(u, record)
                || (u.is_job() && !self.changed_units.contains(&u.name))
                || serves_one_connection(u, record)
        };
        self.units.values().filter(move |u| u.is_failing() && !known(u))
    }
}

/// Returns whether `unit` is a service that was installed before the update, and neither ran nor waited to be
/// activated. Package scripts and boots start such services, although a person has stopped them.
pub(crate) fn was_idle(unit: &SystemdUnit, record: &WorkloadRecord) -> bool {
    let file = match unit.name.split_once('@') {
        Some((template, _)) => format!("{template}@.service"),
        None => unit.name.clone(),
    };
    let is_on_demand = unit.triggered_by.iter().any(|by| record.unit(by).is_some())
        || (!unit.bus_name.is_empty() && unit.wanted_by.is_empty());
    record.installed.contains(&file)
        && record.unit(&unit.name).is_none()
        && unit.service_type != "oneshot"
        && !is_on_demand
}

/// Returns whether `unit` is a long-running service. Template instances are excluded, because an
/// instance may serve a single connection and cannot start without it.
pub(crate) fn is_daemon(unit: &SystemdUnit) -> bool {
    unit.load == "loaded" && unit.service_type != "oneshot" && !unit.name.contains('@')
}

/// Returns whether `unit` is an instance of a socket with `Accept=yes`, which its client can make fail.
/// systemd names it after the socket, and numbers the connections.
fn serves_one_connection(unit: &SystemdUnit, record: &WorkloadRecord) -> bool {
    unit.name.split_once('@').is_some_and(|(template, instance)| {
        let socket = format!("{template}.socket");
        instance.starts_with(|first: char| first.is_ascii_digit())
            && (unit.triggered_by.contains(&socket) || record.unit(&socket).is_some())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        stop_reason::StopReason,
        testing::{record_of, running_service, to_strings, unit_in_state, units_by_name},
    };

    fn sample_failed_unit(name: &str) -> SystemdUnit {
        SystemdUnit { result: "exit-code".to_owned(), ..unit_in_state(name, "failed", "failed") }
    }

    #[test]
    fn only_new_failures_are_reported_and_each_only_once() {
        let looping = SystemdUnit {
            restarts: 2,
            result: "signal".to_owned(),
            ..unit_in_state("loop.service", "activating", "auto-restart")
        };
        let record =
            record_of(&[sample_failed_unit("old.service"), running_service("web.service")], &[]);
        let units = ["old.service", "new.service", "web.service"].map(sample_failed_unit);
        let units = units_by_name(&[units.to_vec(), vec![looping]].concat());
        let now = ObservedWorkloads { units, ..ObservedWorkloads::default() };
        assert_eq!(
            now.failure_messages(&record),
            [
                "web.service is failed (exit-code)",
                "loop.service waits to be restarted (signal, restarted 2 times so far)",
                "new.service is failed (exit-code)",
            ]
        );
        assert_eq!(now.newly_failed_boot_units(&record).collect::<Vec<_>>(), ["new.service"]);
    }

    #[test]
    fn earlier_failures_and_unchanged_jobs_do_not_count_against_the_update() {
        let record = record_of(&[running_service("echo.socket")], &[]);
        let job =
            SystemdUnit { service_type: "oneshot".to_owned(), ..sample_failed_unit("job.service") };
        let by = |by: &str| SystemdUnit { triggered_by: to_strings(&[by]), ..job.clone() };
        for (unit, counts) in [
            (job.clone(), true),
            (SystemdUnit { wanted_by: Vec::new(), ..job.clone() }, false),
            (
                SystemdUnit {
                    name: "migrate.service".to_owned(),
                    wanted_by: Vec::new(),
                    ..job.clone()
                },
                true,
            ),
            (sample_failed_unit("echo@7-192.0.2.1:7-192.0.2.9:50112.service"), false),
            (sample_failed_unit("postgresql@15-main.service"), true),
            (by("job.timer"), false),
            (by("job.path"), true),
            (SystemdUnit { service_type: "simple".to_owned(), ..by("job.timer") }, false),
            (SystemdUnit { name: "migrate.service".to_owned(), ..by("job.timer") }, true),
            (sample_failed_unit("legacy.service"), false),
            (sample_failed_unit("stopped.service"), false),
            (SystemdUnit { nofail: true, ..sample_failed_unit("mnt-backup.mount") }, false),
        ] {
            let now = ObservedWorkloads {
                units: units_by_name(&[unit.clone(), running_service("echo.socket")]),
                changed_units: to_strings(&["migrate.service"]),
                failed_before: to_strings(&["legacy.service"]),
                stop_reasons: [("stopped.service".to_owned(), StopReason::Stopped)].into(),
                ..ObservedWorkloads::default()
            };
            assert_eq!(now.failure_messages(&record).len(), usize::from(counts), "{unit:?}");
        }
    }

    #[test]
    fn a_service_that_did_not_run_cannot_fail_the_update() {
        let installed = ["idle.service", "db@.service", "web.service"].map(str::to_owned).into();
        let running = [running_service("web.service"), running_service("idle.socket")];
        let record = WorkloadRecord { installed, ..record_of(&running, &[]) };
        let idle = sample_failed_unit("idle.service");
        for (unit, counts) in [
            (idle.clone(), false),
            (sample_failed_unit("db@main.service"), false),
            (SystemdUnit { bus_name: "org.example.Idle".to_owned(), ..idle.clone() }, false),
            (sample_failed_unit("web.service"), true),
            (sample_failed_unit("new.service"), true),
            (SystemdUnit { triggered_by: to_strings(&["idle.socket"]), ..idle.clone() }, true),
            (SystemdUnit { service_type: "oneshot".to_owned(), ..idle }, true),
        ] {
            let mut units = units_by_name(&running);
            units.insert(unit.name.clone(), unit.clone());
            let now = ObservedWorkloads { units, ..ObservedWorkloads::default() };
            assert_eq!(now.failure_messages(&record).len(), usize::from(counts), "{unit:?}");
            assert_eq!(now.failed_idle_services(&record).is_empty(), counts, "{unit:?}");
        }
    }

    #[test]
    fn a_rollback_resets_only_new_failures_and_starts_no_job() {
        let unwanted = |name| SystemdUnit { wanted_by: Vec::new(), ..sample_failed_unit(name) };
        let by_socket =
            |name| SystemdUnit { triggered_by: to_strings(&["a.socket"]), ..unwanted(name) };
        let before = [
            by_socket("old.service"),
            running_service("web.service"),
            running_service("engine.service"),
            running_service("a.socket"),
        ];
        let record = record_of(&before, &[]);
        let units = units_by_name(&[
            by_socket("old.service"),
            sample_failed_unit("web.service"),
            by_socket("engine.service"),
            sample_failed_unit("firewall.service"),
            by_socket("ssh.service"),
            by_socket("ssh@1.service"),
            SystemdUnit { service_type: "oneshot".to_owned(), ..by_socket("job.service") },
            SystemdUnit { load: "not-found".to_owned(), ..sample_failed_unit("removed.service") },
        ]);
        let now = ObservedWorkloads { units, ..ObservedWorkloads::default() };
        assert_eq!(now.units_to_reset_before_rollback(&record), ["web.service"]);
        let (on_demand, others) = now.units_to_reset_after_rollback(&record);
        assert_eq!(on_demand, ["a.socket", "ssh.service"]);
        assert_eq!(others, ["removed.service", "ssh@1.service"]);
    }

    #[test]
    fn unit_file_that_appears_after_boot_needs_a_daemon_reload() {
        let record = record_of(&[running_service("app.service")], &[]);
        let gone = SystemdUnit {
            load: "not-found".to_owned(),
            ..unit_in_state("app.service", "inactive", "dead")
        };
        let now =
            ObservedWorkloads { units: units_by_name(&[gone]), ..ObservedWorkloads::default() };
        assert!(!now.needs_daemon_reload(&record));
        let now =
            ObservedWorkloads { existing_unit_files: vec![record.units[0].file.clone()], ..now };
        assert!(now.needs_daemon_reload(&record));
    }
}
