//! Watches the services that the last update has changed, for as long as it can be rolled back.

use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt as _};

use jiff::Timestamp;
use lockkeeper_api::error::Error;
use lockkeeper_core::{
    cycle::{failure_reason::shorten_failure_reason, service::LateFailure},
    glob::matches_any_glob,
    packages::plan::PlanId,
    quarantine::QuarantineEntry,
};
use lockkeeper_host::{clock, layout::SystemPathLayout, state_file};
use lockkeeper_packages::{data_steps, failing::set_failing, plans};
use lockkeeper_workloads::{
    in_service::ServiceMemory,
    late_failures::{find_failing_services, has_failed_by_itself},
    record::{Units, WORKLOAD_RECORD_SCHEMA_VERSION, WorkloadRecord},
};

use super::{
    attribution::attribute_failures_to_packages, record_file, service_memory::load_memory,
};
use crate::{
    context::ExecutorContext,
    conversions::{or_dbus_failed_error, or_dbus_package_error},
};

const RECORD_FILE: &str = "services.json";

/// Copies the units of the workload record to the directory of the `plan` that is being confirmed.
pub(crate) fn keep_record_of_services(
    context: &ExecutorContext,
    plan: &PlanId,
) -> Result<(), Error> {
    let record = or_dbus_failed_error(record_file::load_workload_record(context))?;
    let Some(WorkloadRecord { boot_id, taken, units, failing, .. }) =
        record.filter(|_| context.layout.plan_dir(plan).exists())
    else {
        return Ok(());
    };
    let kept = WorkloadRecord {
        units,
        failing,
        ..WorkloadRecord::new(boot_id, taken, &Units::new(), &[])
    };
    or_dbus_failed_error(state_file::write_state_file(
        &plans::plan_file_path(&context.layout, plan, RECORD_FILE),
        &kept,
    ))
}

/// The last confirmed update.
struct WatchedUpdate {
    id: PlanId,
    confirmed: Timestamp,
    /// The units that were running before it.
    record: WorkloadRecord,
}

fn load_watched_update(layout: &SystemPathLayout) -> Result<Option<WatchedUpdate>, Error> {
    let Some(id) = or_dbus_package_error(plans::plan_with_kept_rollback(layout))? else {
        return Ok(None);
    };
    let file = plans::plan_file_path(layout, &id, RECORD_FILE);
    let record: Option<WorkloadRecord> =
        or_dbus_failed_error(state_file::read_state_file(&file, WORKLOAD_RECORD_SCHEMA_VERSION))?;
    let confirmed = or_dbus_package_error(plans::plan_confirmed_at(layout, &id))?;
    Ok(record.zip(confirmed).map(|(record, confirmed)| WatchedUpdate { id, confirmed, record }))
}

/// Adds the services that have failed since the last update to the cycle's record, so that they are started,
/// and have to work, after its rollback or its successor.
pub(crate) fn expect_failed_services(context: &ExecutorContext) -> Result<(), Error> {
    let Some(WatchedUpdate { record: before, .. }) = load_watched_update(&context.layout)? else {
        return Ok(());
    };
    let failed = load_memory(context).late_failures;
    or_dbus_failed_error(record_file::edit_workload_record(context, |mut record| {
        record.failing.retain(|name| !failed.contains(name));
        record.units.retain(|unit| !failed.contains(&unit.name));
        record.units.extend(before.units.into_iter().filter(|unit| failed.contains(&unit.name)));
        record
    }))
}

/// Returns the versions whose services fail now, and notes those services in `memory`.
pub(super) async fn find_late_failure(
    context: &ExecutorContext,
    memory: &mut ServiceMemory,
) -> Result<Option<LateFailure>, Error> {
    let (layout, systemd, now) = (&context.layout, &context.systemd, clock::wall_clock_now());
    let Some(WatchedUpdate { id, confirmed, record }) = load_watched_update(layout)? else {
        memory.note_late_failures(BTreeSet::new(), now);
        return Ok(None);
    };
    let mut names: Vec<String> =
        or_dbus_failed_error(systemd.auto_restart_counts().await)?.into_keys().collect();
    names.extend(or_dbus_failed_error(systemd.failing_units().await)?.into_keys());
    names
        .retain(|name| !matches_any_glob(&context.ignore, name) && !memory.accepted.contains(name));
    let units = or_dbus_failed_error(systemd.read_units(&names).await)?;
    let events = systemd.unit_journal_events(None, &names).await;
    let mut failing = find_failing_services(&units, &events, &record, (confirmed, now));
    let names: Vec<String> = failing.keys().cloned().collect();
    let found = attribute_failures_to_packages(context, &id, &names, &record.units)
        .await
        .map_err(Error::Failed)?;
    failing.retain(|name, _| found.changed_units.contains(name));
    or_dbus_package_error(set_failing(layout, &id, !failing.is_empty()))?;
    let Some(since) = memory.note_late_failures(failing.keys().cloned().collect(), now) else {
        return Ok(None);
    };
    let is_edited = |file: &String| {
        let changed =
            fs::metadata(file).ok().and_then(|file| Timestamp::from_second(file.ctime()).ok());
        changed.is_some_and(|at| at > confirmed)
    };
    let is_untouched = failing.keys().filter_map(|name| units.get(name)).all(|unit| {
        has_failed_by_itself(unit, &events, confirmed) && !unit.config_files.iter().any(is_edited)
    });
    let (versions, ties): (Vec<_>, Vec<_>) = found.suspects.into_iter().unzip();
    let reason = shorten_failure_reason(
        &failing.into_values().chain(ties.into_iter().take(1)).collect::<Vec<_>>().join("; "),
    );
    let plan = or_dbus_package_error(plans::load_stored_plan(layout, &id))?;
    let may_roll_back =
        is_untouched && or_dbus_package_error(data_steps::steps_of(layout, &plan))?.is_empty();
    let entry = QuarantineEntry {
        plan: Some(id),
        ..QuarantineEntry::new(versions, Some(&plan), ("", &reason), confirmed)
    };
    Ok(Some(LateFailure { entry, since, may_roll_back }))
}
