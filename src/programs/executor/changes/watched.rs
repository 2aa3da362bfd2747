//! The confirmed changes of all kinds whose workloads are watched, for as long as they can be rolled back.

use super::store::{ChangeStore, ConfirmedChange};
use crate::{context::ExecutorContext, error::WorkloadError, workloads::record_file};
use lockkeeper_core::{change::Change, packages::plan::PlanId};
use lockkeeper_host::state_file;
use lockkeeper_packages::{data_steps, failing::set_failing, plans};
use lockkeeper_workloads::record::{Units, WORKLOAD_RECORD_SCHEMA_VERSION, WorkloadRecord};

const RECORD_FILE: &str = "services.json";

/// Copies the units of the workload record to the directory of the `plan` that is being confirmed.
pub(crate) fn keep_record_of_services(
    context: &ExecutorContext,
    plan: &PlanId,
) -> Result<(), WorkloadError> {
    let record = record_file::load_workload_record(context)?;
    let Some(WorkloadRecord { boot_id, taken, units, failing, installed, .. }) =
        record.filter(|_| context.layout.plan_dir(plan).exists())
    else {
        return Ok(());
    };
    let kept = WorkloadRecord {
        units,
        failing,
        installed,
        ..WorkloadRecord::new(boot_id, taken, &Units::new(), &[])
    };
    let path = plans::plan_file_path(&context.layout, plan, RECORD_FILE);
    Ok(state_file::write_state_file(&path, &kept)?)
}

/// Returns the newest first.
pub(crate) fn load(context: &ExecutorContext) -> Result<Vec<ConfirmedChange>, WorkloadError> {
    let (layout, mut all) = (&context.layout, ChangeStore::kept(context)?);
    if let Some(id) = plans::plan_with_kept_rollback(layout)?
        && let Some(record) = state_file::read_state_file(
            &plans::plan_file_path(layout, &id, RECORD_FILE),
            WORKLOAD_RECORD_SCHEMA_VERSION,
        )?
        && let Some(at) = plans::plan_confirmed_at(layout, &id)?
    {
        let plan = plans::load_stored_plan(layout, &id)?;
        // An unreadable list must not look like one without steps.
        let converts = data_steps::steps_of(layout, &plan).map_or_else(
            |error| Some(error.to_string()),
            |steps| steps.first().map(ToString::to_string),
        );
        all.push(ConfirmedChange {
            change: Change { converts, ..Change::from(&plan) },
            at,
            record,
            failing: Vec::new(),
        });
    }
    all.sort_by_key(|confirmed| std::cmp::Reverse(confirmed.at));
    Ok(all)
}

/// While any of its workloads is `failing`, the rollback of a change does not expire.
pub(crate) fn note_failing(
    context: &ExecutorContext,
    change: &Change,
    failing: &[String],
) -> Result<(), WorkloadError> {
    if !change.kind.is_contained() {
        return Ok(set_failing(&context.layout, &change.id, !failing.is_empty())?);
    }
    Ok(ChangeStore::edit(context, |store| {
        for own in store.confirmed.iter_mut().filter(|confirmed| confirmed.change.id == change.id) {
            own.failing = failing.to_vec();
        }
    })?)
}
