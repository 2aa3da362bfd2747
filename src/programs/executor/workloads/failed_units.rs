//! Clears the `failed` states and start limits that a bad version leaves behind, so that the previous version is
//! judged by what it does itself. Units that had failed before the update are left alone.

use std::time::Duration;

use lockkeeper_workloads::{record::WorkloadRecord, workload_state::ObservedWorkloads};
use tracing::info;

use super::{observe::observe_with_stop_reasons, record_file};
use crate::{context::ExecutorContext, error::WorkloadError};

/// How long to wait for on-demand services that are started after a rollback. `Verify` waits for
/// slower ones.
const ON_DEMAND_SERVICE_START_TIMEOUT: Duration = Duration::from_secs(20);

/// Resets the start limits of failed units before a rollback, because they would make the previous
/// version's `postinst` fail.
pub(crate) async fn reset_start_limits(context: &ExecutorContext) -> Result<(), WorkloadError> {
    let Some((record, observed)) = load_workload_record_and_states(context).await? else {
        return Ok(());
    };
    Ok(context
        .systemd
        .reset_failed_units(&observed.units_to_reset_before_rollback(&record))
        .await?)
}

/// Resets the units that failed during the update, after its rollback. On-demand services are also
/// started, so that a broken one fails again.
pub(crate) async fn reset_failed_units_after_rollback(
    context: &ExecutorContext,
) -> Result<(), WorkloadError> {
    let Some((record, observed)) = load_workload_record_and_states(context).await? else {
        return Ok(());
    };
    let (on_demand, others) = observed.units_to_reset_after_rollback(&record);
    let all = [on_demand.as_slice(), &others].concat();
    if all.is_empty() {
        return Ok(());
    }
    info!("resetting units that failed after the update: {}", all.join(", "));
    // Reset all units before starting any: resetting a service that has hit its start limit makes
    // its socket fail.
    context.systemd.reset_failed_units(&all).await?;
    context.systemd.start_units(&on_demand, ON_DEMAND_SERVICE_START_TIMEOUT).await?;
    Ok(())
}

/// Resets the services that a package's script has tried to start, although they did not run before. One that has
/// failed at a boot is meant to run, so it stays failed.
pub(crate) async fn reset_idle_services(context: &ExecutorContext) -> Result<(), WorkloadError> {
    let Some((record, observed)) = load_workload_record_and_states(context).await? else {
        return Ok(());
    };
    let failed = observed.failed_idle_services(&record);
    if !failed.is_empty() && record.boot_id == context.systemd.current_boot_id().await?.0 {
        info!("resetting services that did not run before the update: {}", failed.join(", "));
        context.systemd.reset_failed_units(&failed).await?;
    }
    Ok(())
}

/// Returns the workload record and the current workload states. Returns `None` without a record,
/// because new failures then cannot be told from old ones.
async fn load_workload_record_and_states(
    context: &ExecutorContext,
) -> Result<Option<(WorkloadRecord, ObservedWorkloads)>, WorkloadError> {
    let Some(record) = record_file::load_workload_record(context)? else { return Ok(None) };
    let record = context.apply_restore_exemptions(record).await;
    let observed = observe_with_stop_reasons(context, &record).await?.observed;
    Ok(Some((record, observed)))
}
