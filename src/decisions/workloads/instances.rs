//! Finds recorded instances of a template unit that were replaced, such as `shop@v1.service` by
//! `shop@v2.service`, and therefore must not be started again.

use std::collections::BTreeMap;

use lockkeeper_core::glob;

use super::{
    owner::WorkloadStarter,
    record::{SystemdUnit, Units, WorkloadRecord},
};

/// Returns the recorded instances that may have been replaced, each with a glob for all instances
/// of its template. Such an instance is down in `now`, and was the only one of its template that
/// had been started by hand: several of them are meant to run side by side.
#[must_use]
pub fn replaceable_instances(record: &WorkloadRecord, now: &Units) -> Vec<(String, String)> {
    let by_hand: Vec<(String, String)> = record
        .units
        .iter()
        .filter(|unit| unit.starter == Some(WorkloadStarter::Nobody))
        .filter_map(|unit| {
            let (template, _) = unit.name.strip_suffix(".service")?.split_once('@')?;
            Some((unit.name.clone(), format!("{template}@*.service")))
        })
        .collect();
    let is_down = |unit: &SystemdUnit| matches!(unit.active.as_str(), "inactive" | "failed");
    let mut found = by_hand.clone();
    found.retain(|(name, pattern)| {
        now.get(name).is_some_and(is_down)
            && by_hand.iter().filter(|(_, other)| other == pattern).count() == 1
    });
    found
}

/// Maps each of the `replaceable` instances to the new instance in `running` that replaces it, if
/// there is one.
#[must_use]
pub fn find_instance_successors(
    record: &WorkloadRecord,
    replaceable: &[(String, String)],
    running: &Units,
) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for (old, pattern) in replaceable {
        let mut instances = running.values().filter(|unit| glob::matches_glob(pattern, &unit.name));
        if let Some(new) = instances.find(|unit| is_newly_started_unit_instance(record, unit)) {
            found.insert(old.clone(), new.name.clone());
        }
    }
    found
}

/// Returns whether a script or an administrator has started `unit` since the record was taken. An
/// instance that another unit pulls in never counts, because it may have been active without being
/// recorded, like an enabled `wg-quick@wg0.service`.
fn is_newly_started_unit_instance(record: &WorkloadRecord, unit: &SystemdUnit) -> bool {
    let is_known = record.unit(&unit.name).is_some()
        || record.failing.contains(&unit.name)
        || record.jobs.contains(&unit.name);
    !is_known
        && unit.wanted_by.is_empty()
        && unit.triggered_by.is_empty()
        && (unit.should_be_recorded() || unit.is_still_starting(None))
        && unit.since.is_some_and(|since| since > record.taken)
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::{
        testing::{boot_graph_of, record_taken_at, running_service, to_strings, units_by_name},
        workload_state::ObservedWorkloads,
    };

    fn sample_enabled_instance(instance: &str) -> SystemdUnit {
        let since = Timestamp::from_second(200).ok();
        SystemdUnit { since, ..running_service(&format!("{instance}.service")) }
    }

    fn sample_hand_started_instance(instance: &str) -> SystemdUnit {
        SystemdUnit { wanted_by: Vec::new(), ..sample_enabled_instance(instance) }
    }

    /// Returns the missing units, if `before` was recorded and only `running` runs now.
    fn units_reported_missing(before: &[SystemdUnit], running: &[SystemdUnit]) -> Vec<String> {
        let record = record_taken_at(100, before, &[]).with_starters(&boot_graph_of(before));
        let mut units = units_by_name(before);
        for unit in units.values_mut() {
            unit.active = "inactive".to_owned();
        }
        units.extend(units_by_name(running));
        let replaceable = replaceable_instances(&record, &units);
        let unit_replacements =
            find_instance_successors(&record, &replaceable, &units_by_name(running));
        ObservedWorkloads { units, unit_replacements, ..ObservedWorkloads::default() }
            .missing_workload_names(&record)
    }

    #[test]
    fn instance_is_replaced_only_by_a_new_one_that_nothing_pulls_in() {
        let new = sample_hand_started_instance("shop@v2");
        for (running, is_replaced) in [
            (new.clone(), true),
            (SystemdUnit { active: "activating".to_owned(), ..new.clone() }, true),
            (SystemdUnit { active: "inactive".to_owned(), ..new.clone() }, false),
            (SystemdUnit { since: Timestamp::from_second(50).ok(), ..new.clone() }, false),
            (SystemdUnit { triggered_by: to_strings(&["shop.socket"]), ..new }, false),
            (sample_enabled_instance("shop@v2"), false),
            (sample_hand_started_instance("blog@v2"), false),
        ] {
            let missing = units_reported_missing(
                &[sample_hand_started_instance("shop@v1")],
                std::slice::from_ref(&running),
            );
            assert_eq!(missing.is_empty(), is_replaced, "{running:?}");
        }
    }

    #[test]
    fn enabled_instances_and_those_that_ran_side_by_side_are_restored() {
        let both = [sample_hand_started_instance("wg@0"), sample_hand_started_instance("wg@1")];
        assert_eq!(
            units_reported_missing(&both, &[sample_hand_started_instance("wg@1")]),
            ["wg@0.service"]
        );
        assert_eq!(
            units_reported_missing(&both, &[sample_hand_started_instance("wg@2")]),
            ["wg@0.service", "wg@1.service"]
        );
        assert_eq!(
            units_reported_missing(
                &[sample_enabled_instance("wg@0")],
                &[sample_hand_started_instance("wg@1")]
            ),
            ["wg@0.service"]
        );
    }
}
