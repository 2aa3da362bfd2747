//! The `Record` method: stores which units and containers are running before an update, so that
//! they can be restored and verified afterwards.

use std::{path::Path, time::Duration};

use lockkeeper_containers as containers;
use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::{clock, processes, state_file};
use lockkeeper_inspect::edited_config::find_edited_file;
use lockkeeper_stale::in_use::list_files_used_by_services;
use lockkeeper_workloads::{
    boot::BootDependencyGraph,
    check,
    losses::Losses,
    owner::WorkloadStarter,
    record::{SystemdUnit, Units, WorkloadRecord},
    rootless::sanitize_user_messages,
};
use tokio::time::timeout;
use tracing::{info, warn};

pub(crate) use super::users::StepAfterRecordRefresh;
use super::{checks, drained, losses, programs, record_file, stopped_since_record, users};
use crate::{
    baseline::{self, NetworkBaselinePurpose},
    context::{ExecutorContext, RestoreProgress},
    disturbances,
    error::WorkloadError,
    reboot::stale,
};

/// How long updating the workload record may take, directly before a reboot or restore.
const RECORD_REFRESH_TIMEOUT: Duration = Duration::from_secs(30);

/// Durably replaces the workload record with the current state. Writes nothing if the system's
/// workloads cannot all be inspected.
pub async fn record_workloads(context: &ExecutorContext) -> Result<(), WorkloadError> {
    let mut record = build_record_for_cycle(context).await?;
    drained::add_to_record(context, &mut record).await?;
    let record = users::record_all_users_workloads(context, record).await?;
    for machine in context.systemd.manually_started_guests().await? {
        warn!("machine {} will not come back after a reboot: {}", machine.name, machine.why);
    }
    let record = WorkloadRecord { checks: already_failing_health_checks(context).await?, ..record };
    let (mut record, silent) =
        baseline::add_network_baseline_to_record(context, record, NetworkBaselinePurpose::Update)
            .await;
    record.warnings.extend(silent);
    // A new cycle begins, so services that an earlier cycle restarted may be restarted again.
    stale::clear_restarted_services_list(context)?;
    *context.lock_restore_progress() = RestoreProgress::default();
    // systemd would unload a service that nothing wants when it ends, and forget whether it was killed.
    for unit in record.units.iter().filter(|unit| unit.starter == Some(WorkloadStarter::Nobody)) {
        let _ = context.systemd.keep_unit_loaded(&unit.name).await;
    }
    programs::forget_delay(context);
    disturbances::record_disks(context)?;
    losses::edit(context, Losses::begin_job)?;
    state_file::write_state_file(&context.record_file, &record)?;
    let user_warnings = |(user, user_record): (&String, &WorkloadRecord)| {
        sanitize_user_messages(user, user_record.warnings.clone())
    };
    for doubt in record.warnings.iter().cloned().chain(record.users.iter().flat_map(user_warnings))
    {
        warn!("{doubt}");
    }
    for (user, own) in &record.users {
        info!(
            user,
            units = own.units.len(),
            containers = own.containers.len(),
            "recorded the user's workloads"
        );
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
pub(crate) async fn refresh_workload_record(
    context: &ExecutorContext,
    next_step: StepAfterRecordRefresh,
) {
    let renewed = async {
        let Some(record) = record_file::load_unfiltered_record(context)? else {
            return Ok(());
        };
        // After the first refresh, keep stopped workloads in the record: those that `pre-reboot`
        // hooks stop must be restored.
        let due = next_step == StepAfterRecordRefresh::Reboot || !record.refreshed;
        if !due || record.boot_id != context.systemd.current_boot_id().await?.0 {
            return Ok(());
        }
        let mut record =
            users::refresh_all_user_workload_records(context, record, next_step).await?;
        // After a reboot, a program that has finished could no longer be told from one that is lost.
        let (now, taken) =
            (processes::list_processes().map_err(WorkloadError::Processes)?, record.taken);
        record.baseline.retain(|fact| {
            fact.program().is_none_or(|program| {
                program.runs_in(&now) || !program.may_have_finished(&now, taken)
            })
        });
        state_file::write_state_file(
            &context.record_file,
            &build_refreshed_workload_record(context, record, next_step).await?,
        )?;
        Ok::<(), WorkloadError>(())
    };
    match timeout(RECORD_REFRESH_TIMEOUT, renewed).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            warn!(
                "cannot determine which workloads were started or stopped during the update: {}",
                format_error_chain(&error)
            );
        }
        Err(_) => {
            warn!(
                "timed out determining which workloads were started or stopped during the update"
            );
        }
    }
}

/// Returns `record` updated to the current state of the system's workloads, or of one user's in a
/// per-user helper.
pub(crate) async fn build_refreshed_workload_record(
    context: &ExecutorContext,
    record: WorkloadRecord,
    next_step: StepAfterRecordRefresh,
) -> Result<WorkloadRecord, WorkloadError> {
    let (now, boot) = scan_running_workloads(context).await?;
    let stopped = stopped_since_record::inspect_stopped_workloads(context, &record, &now).await?;
    let now = now.without_containers_revived_by_engine(&record, &stopped);
    let record = if record.refreshed {
        record
    } else {
        let before = record.workload_names();
        let record = record.without_manually_stopped(&now, &stopped, &boot);
        for name in before.difference(&record.workload_names()) {
            let how = stopped.stop_reasons.get(name).map_or("has ended", |how| how.description());
            warn!("{name} ran before the update and {how}, so it is not started again");
        }
        record
    };
    Ok(if next_step == StepAfterRecordRefresh::Reboot {
        record.with_newly_started(now)
    } else {
        record.with_running_unmarked_as_stopped(&now)
    })
}

/// Returns a record of the running workloads of the system, or of one user in a per-user helper.
pub(crate) async fn build_current_workload_record(
    context: &ExecutorContext,
) -> Result<WorkloadRecord, WorkloadError> {
    Ok(scan_running_workloads(context).await?.0)
}

/// Like [`build_current_workload_record`], with the services that are only installed.
pub(super) async fn build_record_for_cycle(
    context: &ExecutorContext,
) -> Result<WorkloadRecord, WorkloadError> {
    let record = build_current_workload_record(context).await?;
    let installed = context.systemd.list_service_files().await?.into_iter().collect();
    Ok(WorkloadRecord { installed, ..record })
}

async fn scan_running_workloads(
    context: &ExecutorContext,
) -> Result<(WorkloadRecord, BootDependencyGraph), WorkloadError> {
    // List units first, because querying Podman's containers activates its socket.
    let boot = context.systemd.read_boot_graph().await?;
    let mut found = containers::list_all_containers(&context.systemd).await?;
    containers::real_sources::add_real_sources(&mut found.running);
    for sentence in &found.engine_warnings {
        warn!("{sentence}");
    }
    let boot_id = context.systemd.current_boot_id().await?.0;
    let mut record =
        WorkloadRecord::new(boot_id, clock::wall_clock_now(), &boot.units, &found.running);
    add_processes(context, &mut record, &boot.units);
    if found.running.iter().any(|container| container.detached_source.is_some()) {
        let gone = context.systemd.list_unit_names(&["inactive", "failed"], &["*.mount"]).await?;
        record.add_gone_mounts(&found.running, &context.systemd.read_units(&gone).await?);
    }
    Ok((record.with_starters(&boot).with_stopped_containers(found.stopped), boot))
}

/// Notes the main process of each service, the files that it has loaded, and whether it has read its configuration.
pub(super) fn add_processes(context: &ExecutorContext, record: &mut WorkloadRecord, units: &Units) {
    let mut loaded = list_files_used_by_services(Path::new("/proc")).unwrap_or_default();
    let etc = context.layout.path_under_root("etc");
    for unit in &mut record.units {
        // The daemon of an init script runs without a main process.
        let runs = |now: &&SystemdUnit| {
            now.main_pid != 0 || (now.kind() == "service" && now.sub == "running")
        };
        let Some(now) = units.get(&unit.name).filter(runs) else { continue };
        unit.edited = now.since.and_then(|since| find_edited_file(&etc, now, since));
        if now.main_pid != 0 {
            (unit.program, unit.main_pid) =
                (processes::executable_path(now.main_pid), Some(now.main_pid));
            unit.loaded = loaded.remove(&unit.name).unwrap_or_default();
        }
    }
}

/// Returns the names of the health checks that already fail before the update.
async fn already_failing_health_checks(
    context: &ExecutorContext,
) -> Result<Vec<String>, WorkloadError> {
    let findings = checks::run_health_checks(context).await;
    let failing = check::health_failures_before_update(&findings)
        .map_err(|unable| WorkloadError::Checks(unable.into_iter().map(str::to_owned).collect()))?;
    for (_, sentence) in &failing {
        warn!(
            "{sentence}; it already fails before the update, so it will not count against the update"
        );
    }
    Ok(failing.into_iter().map(|(name, _)| name.to_owned()).collect())
}
