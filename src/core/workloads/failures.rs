//! Finds units that newly fail after an update, including units that are not in the workload
//! record, and decides which of them to reset or start again.

use super::{
    record::{Record, Unit},
    restore_policy::Restore,
    workload_state::Observed,
};

impl Observed {
    /// Returns whether systemd needs a `daemon-reload`, because the file of a recorded unit exists
    /// but systemd has not found it.
    #[must_use]
    pub fn lacks_a_reload(&self, record: &Record) -> bool {
        record.units.iter().any(|own| {
            let gone = self.units.get(&own.name).is_some_and(|now| now.load == "not-found");
            gone && own.restore != Restore::No && self.files.contains(&own.file)
        })
    }

    /// Returns the newly failed units that are pulled in at boot. They may merely have been started
    /// too early.
    pub fn failed_at_boot<'a>(&'a self, record: &'a Record) -> impl Iterator<Item = String> + 'a {
        let pulled = |unit: &&Unit| {
            unit.active == "failed"
                && unit.load == "loaded"
                && !unit.wanted_by.is_empty()
                && !unit.name.starts_with("systemd-")
        };
        self.new_failures(record).filter(pulled).map(|unit| unit.name.clone())
    }

    /// Returns the failed recorded units that can be reset safely, because they count as missing
    /// whether their state is `failed` or `inactive`.
    #[must_use]
    pub fn to_reset_before_rollback(&self, record: &Record) -> Vec<String> {
        let recorded = record.units.iter().filter(|unit| unit.restore != Restore::No);
        let now = recorded.filter_map(|unit| self.units.get(&unit.name));
        let failed = now.filter(|unit| unit.active == "failed");
        let always_on = failed.filter(|unit| unit.triggered_by.is_empty() && !unit.while_needed);
        always_on.map(|unit| unit.name.clone()).collect()
    }

    /// Returns the newly failed units that the restore step does not start, in two lists. The first
    /// has the socket- or D-Bus-activated services, which any client could start, each preceded by
    /// its sockets. The second has the remaining units, such as oneshot jobs, which may be unsafe
    /// to run again.
    #[must_use]
    pub fn to_reset_after_rollback(&self, record: &Record) -> (Vec<String>, Vec<String>) {
        let restored: Vec<String> = self.failed_at_boot(record).collect();
        let failed = self.new_failures(record).filter(|unit| unit.active == "failed");
        let left = failed.filter(|unit| !restored.contains(&unit.name));
        let is_recorded = |name: &&String| {
            record.units.iter().any(|unit| unit.name == **name && unit.restore != Restore::No)
        };
        let (mut on_demand, mut others) = (Vec::new(), Vec::new());
        for unit in left {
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

    /// Returns the units that are failing now but were not failing before the update.
    pub fn new_failures<'a>(&'a self, record: &'a Record) -> impl Iterator<Item = &'a Unit> + 'a {
        let known = |u: &Unit| {
            record.failing.contains(&u.name)
                || record.units.iter().any(|r| r.name == u.name)
                || self.failed_before.contains(&u.name)
                || self.ends.contains_key(&u.name)
                || u.nofail
                || is_timed_job(u)
        };
        self.units.values().filter(move |u| u.failing() && !known(u))
    }
}

/// Returns whether `unit` is a long-running service. Template instances are excluded, because an
/// instance may serve a single connection and cannot start without it.
fn is_daemon(unit: &Unit) -> bool {
    unit.load == "loaded" && unit.service_type != "oneshot" && !unit.name.contains('@')
}

/// Returns whether `unit` is a oneshot job started by a timer, which will run it again anyway.
fn is_timed_job(unit: &Unit) -> bool {
    unit.service_type == "oneshot"
        && unit.triggered_by.iter().any(|by| by.rsplit('.').next() == Some("timer"))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::workloads::{
        ends::End,
        record::Units,
        unit::testing::{service, words},
    };

    fn is(name: &str, active: &str, sub: &str, result: &str) -> Unit {
        let [active, sub, result] = [active, sub, result].map(str::to_owned);
        Unit { active, sub, result, ..service(name) }
    }

    fn failed(name: &str) -> Unit {
        is(name, "failed", "failed", "exit-code")
    }

    fn named(units: &[Unit]) -> Units {
        units.iter().map(|unit| (unit.name.clone(), unit.clone())).collect()
    }

    #[test]
    fn only_new_failures_count_and_each_once() {
        let looping =
            Unit { restarts: 2, ..is("loop.service", "activating", "auto-restart", "signal") };
        let before = named(&[failed("old.service"), service("web.service")]);
        let record = Record::of(String::new(), Timestamp::UNIX_EPOCH, &before, &[]);
        let units = ["old.service", "new.service", "web.service"].map(failed);
        let units = named(&[units.to_vec(), vec![looping]].concat());
        let now = Observed { units, ..Observed::default() };
        assert_eq!(
            now.failing(&record),
            [
                "web.service is failed (exit-code)",
                "loop.service waits to be restarted (signal, restarted 2 times so far)",
                "new.service is failed (exit-code)",
            ]
        );
        assert_eq!(now.failed_at_boot(&record).collect::<Vec<_>>(), ["new.service"]);
    }

    #[test]
    fn no_update_is_blamed_for_what_fails_anyway_or_gets_another_chance() {
        let record = Record::of(String::new(), Timestamp::UNIX_EPOCH, &Units::new(), &[]);
        let job = Unit { service_type: "oneshot".to_owned(), ..failed("job.service") };
        let by = |by: &str| Unit { triggered_by: words(&[by]), ..job.clone() };
        for (unit, counts) in [
            (job.clone(), true),
            (by("job.timer"), false),
            (by("job.path"), true),
            (Unit { service_type: "simple".to_owned(), ..by("job.timer") }, true),
            (failed("legacy.service"), false),
            (failed("stopped.service"), false),
            (Unit { nofail: true, ..failed("mnt-backup.mount") }, false),
        ] {
            let now = Observed {
                units: named(std::slice::from_ref(&unit)),
                failed_before: words(&["legacy.service"]),
                ends: [("stopped.service".to_owned(), End::Stopped)].into(),
                ..Observed::default()
            };
            assert_eq!(now.failing(&record).len(), usize::from(counts), "{unit:?}");
        }
    }

    #[test]
    fn a_rollback_resets_only_new_failures_and_starts_no_job() {
        let unwanted = |name| Unit { wanted_by: Vec::new(), ..failed(name) };
        let by_socket = |name| Unit { triggered_by: words(&["a.socket"]), ..unwanted(name) };
        let before = [
            by_socket("old.service"),
            service("web.service"),
            service("engine.service"),
            service("a.socket"),
        ];
        let record = Record::of(String::new(), Timestamp::UNIX_EPOCH, &named(&before), &[]);
        let units = named(&[
            by_socket("old.service"),
            failed("web.service"),
            by_socket("engine.service"),
            failed("firewall.service"),
            by_socket("ssh.service"),
            by_socket("ssh@1.service"),
            Unit { service_type: "oneshot".to_owned(), ..by_socket("job.service") },
            Unit { load: "not-found".to_owned(), ..failed("removed.service") },
        ]);
        let now = Observed { units, ..Observed::default() };
        assert_eq!(now.to_reset_before_rollback(&record), ["web.service"]);
        let (on_demand, others) = now.to_reset_after_rollback(&record);
        assert_eq!(on_demand, ["a.socket", "ssh.service"]);
        assert_eq!(others, ["job.service", "removed.service", "ssh@1.service"]);
    }

    #[test]
    fn a_unit_whose_file_came_after_the_boot_asks_for_a_reload() {
        let before = named(&[service("app.service")]);
        let record = Record::of(String::new(), Timestamp::UNIX_EPOCH, &before, &[]);
        let gone =
            Unit { load: "not-found".to_owned(), ..is("app.service", "inactive", "dead", "") };
        let now = Observed { units: named(&[gone]), ..Observed::default() };
        assert!(!now.lacks_a_reload(&record));
        let now = Observed { files: vec![record.units[0].file.clone()], ..now };
        assert!(now.lacks_a_reload(&record));
    }
}
