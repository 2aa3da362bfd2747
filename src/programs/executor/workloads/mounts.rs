//! Keeps workloads from running on the empty directory below a file system that is missing, or has come late.

use std::time::Duration;

use lockkeeper_core::{error::format_error_chain, reboot::stale::StaleRestartMode};
use lockkeeper_host::processes::uses_directory;
use lockkeeper_workloads::{
    baseline::select::lasting_services, record::WorkloadRecord, restore_policy::RestoreMode,
};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{observe::observe_workloads, record_file, replaced_sockets::restart_container};
use crate::{context::ExecutorContext, error::WorkloadError, reboot::stale};

/// Longer than systemd's own limit for a mount.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(120);

/// Waits for the slow file systems. A user's workload cannot do that itself.
pub(super) async fn await_mounts(
    context: &ExecutorContext,
    record: &WorkloadRecord,
) -> Result<(), WorkloadError> {
    let (began, names) = (Instant::now(), record.mount_unit_names());
    while record.awaits_mount(&context.systemd.read_units(&names).await?)
        && began.elapsed() < MOUNT_TIMEOUT
    {
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Restarts the services that hold on to the directory below a file system which has come after them.
pub(super) async fn restart_covered_services(
    context: &ExecutorContext,
    record: &WorkloadRecord,
) -> Result<(), WorkloadError> {
    let mounts = context.systemd.read_units(&record.mount_unit_names()).await?;
    let names = Vec::from_iter(lasting_services(record).map(|unit| unit.name.clone()));
    let mut services = context.systemd.read_units(&names).await?;
    services.retain(|_, unit| uses_directory(unit.main_pid, &record.mounts_after(unit, &mounts)));
    let (names, why) = (Vec::from_iter(services.into_keys()), "whose file systems came late");
    stale::restart_where_allowed(context, &names, StaleRestartMode::Auto, why).await
}

/// Returns whether a file system of `record` has been mounted since the last call, and since the record was taken.
pub(super) async fn note_new_mounts(
    context: &ExecutorContext,
    record: &WorkloadRecord,
) -> Result<bool, WorkloadError> {
    let mounts = context.systemd.read_units(&record.mount_unit_names()).await?.into_values();
    let newest =
        mounts.filter(|mount| mount.active == "active").filter_map(|mount| mount.since).max();
    let known = std::mem::replace(&mut context.lock_restore_progress().newest_mount, newest);
    Ok(newest > known.max(Some(record.taken)))
}

/// Restarts the services and containers that lack a file system which has come since the restore has looked.
pub(super) async fn follow_new_mounts(context: &ExecutorContext) -> Result<(), WorkloadError> {
    let Some(record) = record_file::load_workload_record(context)? else { return Ok(()) };
    if note_new_mounts(context, &record).await? {
        let record = context.apply_restore_exemptions(record).await;
        settle_mounts(context, &record).await;
        restart_covered_services(context, &record).await?;
    }
    Ok(())
}

/// Stops or restarts such containers; those of a user are only restarted. Errors are only logged.
pub(super) async fn settle_mounts(context: &ExecutorContext, record: &WorkloadRecord) {
    if let Err(error) = settle(context, record).await {
        warn!("cannot check the mounts of the containers: {}", format_error_chain(&error));
    }
}

async fn settle(context: &ExecutorContext, record: &WorkloadRecord) -> Result<(), WorkloadError> {
    if record.containers.iter().all(|own| own.mounts.is_empty() && own.submounts.is_empty()) {
        return Ok(());
    }
    let units = context.systemd.read_units(&record.mount_unit_names()).await?;
    let snapshot = observe_workloads(context, record).await?;
    for own in &record.containers {
        let now = snapshot.observed.containers.get(&(own.engine, own.name.clone()));
        let Some(now) = now.filter(|now| now.running) else { continue };
        let name = own.to_string();
        // A unit would start its container again.
        let may_stop = own.unit.is_none() && record.lost.contains(&name);
        if let (Some(mount), Some(client), true) =
            (own.missing_mount(&units), snapshot.clients.get(&own.engine), may_stop)
        {
            warn!("{own} runs without {mount}, which holds its data: stopping it");
            // Otherwise this would look like a person's stop, once the mount is back.
            record_file::edit_workload_record(context, |mut record| {
                record.lost.insert(name);
                record
            })?;
            client.stop_container(&own.name).await?;
        } else if own.restore != RestoreMode::No
            && record.has_started_before_mount(own, now, &units)
        {
            warn!("{own} has started before its file system was mounted: restarting it");
            restart_container(context, &snapshot, own, "whose file systems came late").await?;
        }
    }
    Ok(())
}
