//! Watches the services that the last update has changed, for as long as it can be rolled back.

use lockkeeper_api::error::Error;
use lockkeeper_core::{
    cycle::failure_reason::shorten_failure_reason, glob::matches_any_glob, packages::plan::PlanId,
    quarantine::QuarantineEntry,
};
use lockkeeper_host::{clock, state_file};
use lockkeeper_packages::plans;
use lockkeeper_workloads::{
    late_failures::find_failing_services,
    record::{Units, WORKLOAD_RECORD_SCHEMA_VERSION, WorkloadRecord},
};

use super::{attribution::attribute_failures_to_packages, record_file};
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

/// Returns the versions whose services fail now. The entry's id is the same for each call, so that it
/// is quarantined only once.
pub(crate) async fn find_late_failure(
    context: &ExecutorContext,
) -> Result<Option<QuarantineEntry>, Error> {
    let (layout, systemd) = (&context.layout, &context.systemd);
    let Some(id) = or_dbus_package_error(plans::plan_with_kept_rollback(layout))? else {
        return Ok(None);
    };
    let file = plans::plan_file_path(layout, &id, RECORD_FILE);
    let record: Option<WorkloadRecord> =
        or_dbus_failed_error(state_file::read_state_file(&file, WORKLOAD_RECORD_SCHEMA_VERSION))?;
    let Some((record, confirmed)) =
        record.zip(or_dbus_package_error(plans::plan_confirmed_at(layout, &id))?)
    else {
        return Ok(None);
    };
    let mut names: Vec<String> =
        or_dbus_failed_error(systemd.auto_restart_counts().await)?.into_keys().collect();
    names.extend(or_dbus_failed_error(systemd.failing_units().await)?.into_keys());
    names.retain(|name| !matches_any_glob(&context.ignore, name));
    let units = or_dbus_failed_error(systemd.read_units(&names).await)?;
    let events = systemd.unit_journal_events(None, &names).await;
    let mut failing =
        find_failing_services(&units, &events, &record, (confirmed, clock::wall_clock_now()));
    let names: Vec<String> = failing.keys().cloned().collect();
    let found = attribute_failures_to_packages(context, &id, &names, &record.units)
        .await
        .map_err(Error::Failed)?;
    failing.retain(|name, _| found.changed_units.contains(name));
    if failing.is_empty() {
        return Ok(None);
    }
    let (versions, ties): (Vec<_>, Vec<_>) = found.suspects.into_iter().unzip();
    let reason = shorten_failure_reason(
        &failing.into_values().chain(ties.into_iter().take(1)).collect::<Vec<_>>().join("; "),
    );
    let plan = or_dbus_package_error(plans::load_stored_plan(layout, &id))?;
    Ok(Some(QuarantineEntry {
        plan: Some(id),
        ..QuarantineEntry::new(versions, Some(&plan), ("", &reason), confirmed)
    }))
}
