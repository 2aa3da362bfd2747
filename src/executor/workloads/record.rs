//! The `Record` method: stores which units and containers are running before an update, so that
//! they can be restored and verified afterwards.

use std::time::Duration;

use lockkeeper_containers as containers;
use lockkeeper_core::{
    error::chain,
    workloads::{
        boot::Boot,
        check,
        record::{Record, SCHEMA},
        rootless::sentences,
    },
};
use lockkeeper_host::{clock, state_file};
use tokio::time::timeout;
use tracing::{info, warn};

pub(crate) use super::users::Before;
use super::{checks, meanwhile, users};
use crate::{context::Context, error::WorkloadError, reboot::stale};

/// How long updating the workload record may take, directly before a reboot or restore.
const RENEWING: Duration = Duration::from_secs(30);

/// Durably replaces the workload record with the current state. Writes nothing if the system's
/// workloads cannot all be inspected.
pub async fn record(context: &Context) -> Result<(), WorkloadError> {
    let record = users::record(context, observe(context).await?).await?;
    for machine in context.systemd.machines_by_hand().await? {
        warn!("machine {} will not come back after a reboot: {}", machine.name, machine.why);
    }
    let record = Record { checks: failing_checks(context).await?, ..record };
    // A new cycle begins, so services that an earlier cycle restarted may be restarted again.
    stale::forget(context)?;
    state_file::write(&context.record, &record)?;
    let own = |(user, own): (&String, &Record)| sentences(user, own.doubts.clone());
    for doubt in record.doubts.iter().cloned().chain(record.users.iter().flat_map(own)) {
        warn!("{doubt}");
    }
    for (user, own) in &record.users {
        info!(user, units = own.units.len(), containers = own.containers.len(), "recorded the user's workloads");
    }
    info!(
        units = record.units.len(),
        containers = record.containers.len(),
        failing = record.failing.len(),
        failing_checks = record.checks.len(),
        "recorded what is running"
    );
    Ok(())
}

/// Updates a workload record that was taken in this boot, because users may start and stop
/// workloads while packages are installed. On failure or timeout, the old record stays and the
/// cycle continues.
pub(crate) async fn renew(context: &Context, before: Before) {
    let renewed = async {
        let Some(record) = state_file::read::<Record>(&context.record, SCHEMA)? else {
            return Ok(());
        };
        // After the first refresh, keep stopped workloads in the record: those that `pre-reboot`
        // hooks stop must be restored.
        let due = before == Before::Reboot || !record.settled;
        if !due || record.boot_id != context.systemd.this_boot().await?.0 {
            return Ok(());
        }
        let record = users::renew(context, record, before).await?;
        state_file::write(&context.record, &renewed(context, record, before).await?)?;
        Ok::<(), WorkloadError>(())
    };
    match timeout(RENEWING, renewed).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            warn!("cannot determine which workloads were started or stopped during the update: {}", chain(&error));
        }
        Err(_) => {
            warn!("timed out determining which workloads were started or stopped during the update");
        }
    }
}

/// Returns `record` updated to the current state of the system's workloads, or of one user's in a
/// per-user helper.
pub(crate) async fn renewed(
    context: &Context,
    record: Record,
    before: Before,
) -> Result<Record, WorkloadError> {
    let (now, boot) = look_around(context).await?;
    let seen = meanwhile::look(context, &record, &now).await?;
    let now = now.without_restarted(&record, &seen);
    let record = if record.settled { record } else { record.without_stopped(&now, &seen, &boot) };
    Ok(if before == Before::Reboot { record.with_news(now) } else { record.without_started(&now) })
}

/// Returns a record of the running workloads of the system, or of one user in a per-user helper.
pub(crate) async fn observe(context: &Context) -> Result<Record, WorkloadError> {
    Ok(look_around(context).await?.0)
}

async fn look_around(context: &Context) -> Result<(Record, Boot), WorkloadError> {
    // List units first, because querying Podman's containers activates its socket.
    let boot = context.systemd.boot().await?;
    let found = containers::all(&context.systemd).await?;
    for sentence in &found.without {
        warn!("{sentence}");
    }
    let this = context.systemd.this_boot().await?.0;
    let record = Record::of(this, clock::wall(), &boot.units, &found.running);
    Ok((record.with_starters(&boot).with_stopped(found.stopped), boot))
}

/// Returns the names of the health checks that already fail before the update.
async fn failing_checks(context: &Context) -> Result<Vec<String>, WorkloadError> {
    let findings = checks::look(context).await;
    let failing = check::beforehand(&findings)
        .map_err(|unable| WorkloadError::Checks(unable.into_iter().map(str::to_owned).collect()))?;
    for (_, sentence) in &failing {
        warn!("{sentence}; it already fails before the update, so it will not count against the update");
    }
    Ok(failing.into_iter().map(|(name, _)| name.to_owned()).collect())
}
