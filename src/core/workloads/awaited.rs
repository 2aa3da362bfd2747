//! Finds workloads that systemd or a container engine still considers to be starting. lockkeeper
//! does not interrupt these with a rollback or a reboot.

use super::{
    health::Awaited,
    record::Record,
    restore_policy::Restore,
    unit::Unit,
    workload_state::{Observed, WorkloadState},
};

impl Observed {
    /// Returns every workload on the node that is still starting, whether or not it ran before the
    /// update. Oneshot jobs that were already running before the update are excluded, because they
    /// may never finish.
    #[must_use]
    pub fn awaited(&self, record: &Record) -> Vec<Awaited> {
        let missed = |unit: &Unit| {
            let recorded = record.units.iter().find(|recorded| recorded.name == unit.name);
            recorded.is_some_and(|recorded| {
                recorded.restore == Restore::Required
                    && matches!(self.unit(recorded), WorkloadState::Starting(_))
            })
        };
        let units = self.units.values().filter(|unit| {
            unit.still_starting(self.at)
                && unit.is_workload()
                && !(unit.is_job() && record.jobs.contains(&unit.name))
        });
        let units = units.map(|unit| Awaited {
            text: unit.state(),
            since: unit.since,
            missed: missed(unit),
        });
        let containers = record.containers.iter().filter_map(|recorded| {
            let WorkloadState::Starting(text) = self.container(recorded) else { return None };
            let now = self.containers.get(&(recorded.engine, recorded.name.clone()));
            let since = now.and_then(|now| now.started);
            Some(Awaited { text, since, missed: recorded.restore == Restore::Required })
        });
        units.chain(containers).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use jiff::Timestamp;

    use super::*;
    use crate::workloads::{
        container::{Container, Health, testing::running},
        record::Units,
        unit::testing::service,
        workload_state::Containers,
    };

    fn at(second: i64) -> Option<Timestamp> {
        Timestamp::from_second(second).ok()
    }

    /// Records the units `before` with a healthy `container`, then observes `now` and `container`
    /// 100 s after they started. Returns the workloads that are still starting, and the failure
    /// messages.
    fn look(
        before: &[Unit],
        now: Unit,
        container: Container,
    ) -> (Vec<(String, bool)>, Vec<String>) {
        let named = |units: &[Unit]| -> Units {
            units.iter().map(|unit| (unit.name.clone(), unit.clone())).collect()
        };
        let healthy = Container { health: Health::Healthy, ..container.clone() };
        let record = Record::of(String::new(), Timestamp::UNIX_EPOCH, &named(before), &[healthy]);
        let key = (container.engine, container.name.clone());
        let container = Container { started: at(1000), ..container };
        let observed = Observed {
            units: named(&[Unit { since: now.since.or(at(1000)), ..now }]),
            containers: Containers::from([(key, container)]),
            at: at(1100),
            ..Observed::default()
        };
        let awaited = observed.awaited(&record).into_iter().map(|a| (a.text, a.missed)).collect();
        (awaited, observed.failing(&record))
    }

    #[test]
    fn a_unit_that_systemd_waits_for_has_not_failed_and_one_that_loops_has() {
        let db = || service("db.service");
        let is = |active: &str, sub: &str| Unit {
            active: active.to_owned(),
            sub: sub.to_owned(),
            ..db()
        };
        let awaited = |text: &str, missed| (vec![(text.to_owned(), missed)], Vec::<String>::new());
        let failing = |text: &str| (Vec::new(), vec![text.to_owned()]);
        let starting = is("activating", "start");
        let oneshot = Unit { service_type: "oneshot".to_owned(), ..starting.clone() };
        let again = |since| Unit { restarts: 2, since, ..starting.clone() };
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
                is("reloading", "reload"),
                awaited("db.service is reloading (reload)", false),
            ),
            (
                vec![db()],
                Unit { busy: true, ..is("deactivating", "stop-sigterm") },
                awaited("db.service is deactivating (stop-sigterm)", true),
            ),
            (
                vec![db()],
                is("deactivating", "stop-sigterm"),
                failing("db.service is deactivating (stop-sigterm)"),
            ),
            (
                vec![db()],
                Unit { restarts: 1, ..is("activating", "auto-restart") },
                failing("db.service waits to be restarted (success, restarted 1 times so far)"),
            ),
            (vec![db()], again(at(1095)), failing(text)),
            (vec![db()], again(at(1000)), awaited(text, true)),
            (vec![db()], db(), (vec![], vec![])),
        ] {
            assert_eq!(look(&before, now.clone(), running("web")), expected, "{now:?}");
        }
    }

    #[test]
    fn a_container_that_its_engine_waits_for_has_not_failed() {
        let checked = |health, start_period, starting_for| Container {
            health,
            start_period: Duration::from_secs(start_period),
            starting_for: Duration::from_secs(starting_for),
            ..running("db")
        };
        let text = "container db (docker) is still starting, according to its health check";
        for (now, is_awaited) in [
            (checked(Health::Starting, 0, 120), true),
            (checked(Health::Starting, 0, 90), false),
            (checked(Health::Unhealthy, 180, 300), true),
            (checked(Health::Unhealthy, 90, 300), false),
        ] {
            let (awaited, failing) = look(&[], service("x.service"), now.clone());
            let expected = if is_awaited { vec![(text.to_owned(), true)] } else { vec![] };
            assert_eq!(awaited, expected, "{now:?}");
            assert_eq!(failing.is_empty(), is_awaited, "{now:?}");
        }
        let healthy = look(&[], service("x.service"), checked(Health::Healthy, 180, 300));
        assert_eq!(healthy, (vec![], vec![]));
    }
}
