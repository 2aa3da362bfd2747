//! Clears the `failed` states and start limits that a bad version leaves behind, so that the previous version is
//! judged by what it does itself. Units that had failed before the update are left alone.

use std::time::Duration;

use lockkeeper_core::workloads::{record::Record, workload_state::Observed};
use tracing::info;

use super::{look::look_closely, record_file};
use crate::{context::Context, error::WorkloadError};

/// How long services may take to start here. `Verify` waits for slower ones.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Before a rollback: a start limit would make the previous version's postinst fail.
pub(crate) async fn reset_start_limits(context: &Context) -> Result<(), WorkloadError> {
    let Some((record, observed)) = observe(context).await? else { return Ok(()) };
    Ok(context.systemd.reset_failed(&observed.to_reset_before_rollback(&record)).await?)
}

/// After a rollback. Services that start on demand are started, so that a broken one fails again.
pub(crate) async fn reset_after_rollback(context: &Context) -> Result<(), WorkloadError> {
    let Some((record, observed)) = observe(context).await? else { return Ok(()) };
    let (on_demand, others) = observed.to_reset_after_rollback(&record);
    let all = [on_demand.as_slice(), &others].concat();
    if all.is_empty() {
        return Ok(());
    }
    info!("resetting what failed after the update: {}", all.join(", "));
    // Before any start: resetting a service that has hit its start limit makes its socket fail.
    context.systemd.reset_failed(&all).await?;
    context.systemd.start(&on_demand, START_TIMEOUT).await?;
    Ok(())
}

/// Without a record, new failures cannot be told from old ones.
async fn observe(context: &Context) -> Result<Option<(Record, Observed)>, WorkloadError> {
    let Some(record) = record_file::load(context)? else { return Ok(None) };
    let record = context.spared(record).await;
    let observed = look_closely(context, &record).await?.observed;
    Ok(Some((record, observed)))
}
