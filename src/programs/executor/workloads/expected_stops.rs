//! Finds the recorded workloads that are legitimately down: a user stopped or removed them since
//! the boot, they finished their work, or they had already failed before the update.

use jiff::Timestamp;
use lockkeeper_containers as containers;
use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::{clock, state_file};
use lockkeeper_workloads::{
    record::{ContainerEngine, WorkloadRecord},
    restore_policy::RestoreMode,
    stop_reason::{self, StopReason, workloads_failed_before},
};
use tracing::{info, warn};

use super::{record_file, snapshot::WorkloadSnapshot, stopped_since_record::last_package_change};
use crate::{context::ExecutorContext, error::WorkloadError};

/// Adds to `snapshot` how each stopped workload ended, and which units had already failed before
/// the update.
pub(crate) async fn explain_stopped_workloads(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    snapshot: &mut WorkloadSnapshot,
) -> Result<(), WorkloadError> {
    let new: Vec<String> =
        snapshot.observed.newly_failed_units(record).map(|unit| unit.name.clone()).collect();
    let notes = context.systemd.unit_journal_events(Some(&record.boot_id), &new).await;
    snapshot.observed.failed_before = workloads_failed_before(&notes, record.taken);
    let Some(since) = manual_stop_cutoff(context, record).await? else { return Ok(()) };
    // A rollback may have come since, whose scripts stop and kill workloads too.
    let changed = last_package_change(&context.layout).unwrap_or(since);
    explain_stopped_units(context, snapshot, since, changed).await?;
    for (engine, client) in &snapshot.clients {
        let since = since.max(engine_start_time(context, *engine).await?.unwrap_or(since));
        snapshot.observed.engine_history_start.insert(*engine, since.max(changed));
        let is_down = |name: &String| {
            let now = snapshot.observed.containers.get(&(*engine, name.clone()));
            !now.is_some_and(|now| now.running || now.restarting)
        };
        if record
            .containers
            .iter()
            .any(|container| container.engine == *engine && is_down(&container.name))
        {
            let notes = client.container_events(since, clock::wall_clock_now()).await;
            let ends = stop_reason::stop_reasons(&notes, since).into_iter();
            // lockkeeper itself has stopped those that had lost their disk.
            let ends = ends.filter(|(name, _)| !record.lost.contains(name));
            snapshot.observed.stop_reasons.extend(ends.map(|(name, (end, _))| (name, end)));
        }
    }
    persist_manual_stops(context, record, snapshot);
    Ok(())
}

async fn explain_stopped_units(
    context: &ExecutorContext,
    snapshot: &mut WorkloadSnapshot,
    since: Timestamp,
    packages_changed: Timestamp,
) -> Result<(), WorkloadError> {
    let down = snapshot.observed.units.values().filter(|unit| {
        matches!(unit.active.as_str(), "inactive" | "failed") && unit.load == "loaded"
    });
    let down: Vec<String> = down.map(|unit| unit.name.clone()).collect();
    let notes = context.systemd.unit_journal_events(None, &down).await;
    for (name, (end, at)) in stop_reason::stop_reasons(&notes, since) {
        let unit = snapshot.observed.units.get(&name).filter(|_| at <= packages_changed);
        if unit.is_some_and(|unit| end.may_be_caused_by_packages(unit)) {
            continue;
        }
        // A unit that was stopped only because it is bound to another unit should run again with
        // that unit.
        if end != StopReason::Stopped
            || !context.systemd.was_stopped_by_dependency(&name, at).await?
        {
            snapshot.observed.stop_reasons.insert(name, end);
        }
    }
    Ok(())
}

/// Returns the time after which a stop counts as a user's decision: when the boot reached
/// `basic.target`, or, without a reboot, when workloads were restored. Returns `None` if that time
/// is unknown.
async fn manual_stop_cutoff(
    context: &ExecutorContext,
    record: &WorkloadRecord,
) -> Result<Option<Timestamp>, WorkloadError> {
    let restored = if context.systemd.current_boot_id().await?.0 == record.boot_id {
        context.workloads_restored_at()
    } else {
        context.systemd.read_unit("basic.target").await?.since
    };
    Ok(stop_reason::manual_stop_cutoff(record.taken, restored))
}

/// Returns when a container engine was started. Containers that stopped earlier went down with the
/// engine, not by a user's decision.
async fn engine_start_time(
    context: &ExecutorContext,
    engine: ContainerEngine,
) -> Result<Option<Timestamp>, WorkloadError> {
    Ok(match engine {
        ContainerEngine::Docker => {
            containers::read_docker_service_unit(&context.systemd).await?.since
        }
        ContainerEngine::Podman => None,
    })
}

/// Marks the workloads that a user stopped or removed in the workload record, so that they also
/// stay down after another reboot.
fn persist_manual_stops(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    snapshot: &WorkloadSnapshot,
) {
    let was_stopped_manually = |name: &str| {
        let end = snapshot.observed.stop_reasons.get(name);
        end.is_some_and(|end| matches!(end, StopReason::Stopped | StopReason::Removed))
    };
    let units = record.units.iter().any(|unit| was_stopped_manually(&unit.name));
    if !units
        && !record.containers.iter().any(|container| was_stopped_manually(&container.to_string()))
    {
        return;
    }
    let written = record_file::load_unfiltered_record(context).and_then(|stored| {
        let mut changed = Vec::new();
        let Some(mut stored) = stored else { return Ok(changed) };
        let units = stored.units.iter_mut().map(|unit| (unit.name.clone(), &mut unit.restore));
        let containers = stored.containers.iter_mut();
        let containers =
            containers.map(|container| (container.to_string(), &mut container.restore));
        for (name, policy) in units.chain(containers).filter(|(name, _)| was_stopped_manually(name))
        {
            if *policy != RestoreMode::No {
                *policy = RestoreMode::No;
                changed.push(name);
            }
        }
        if !changed.is_empty() {
            state_file::write_state_file(&context.record_file, &stored)?;
        }
        Ok(changed)
    });
    match written {
        Ok(changed) if changed.is_empty() => {}
        Ok(changed) => {
            info!(
                "{}: stopped or removed manually since the boot, so it stays down",
                changed.join(", ")
            );
        }
        Err(error) => warn!("{}", format_error_chain(&error)),
    }
}
