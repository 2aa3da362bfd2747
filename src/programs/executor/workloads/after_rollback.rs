//! Restarts workloads after a rollback, so that the previous version really runs. A maintainer script
//! may only reload a service, and the scan for replaced files does not see code that was read once.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lockkeeper_containers as containers;
use lockkeeper_core::{
    error::format_error_chain,
    health::{HealthReport, is_system_service, is_system_unit},
    reboot::stale::StaleRestartMode,
};
use lockkeeper_host::clock;
use lockkeeper_workloads::restore_policy::RestoreMode;
use tracing::{info, warn};

use super::{
    attribution::{Attribution, SuspectPackageCache},
    record_file,
    service_memory::load_memory,
};
use crate::{
    baseline::BaselineViolation, context::ExecutorContext, error::WorkloadError, reboot::stale,
};

/// How long an unhealthy workload may take to recover by itself, but at most a quarter of
/// `verify.timeout`.
const RESTART_DELAY: Duration = Duration::from_secs(30);
const AFTER_ROLLBACK: &str = "after the rollback";

/// Returns the main process of each recorded service that has one.
pub(crate) async fn main_processes(
    context: &ExecutorContext,
) -> Result<BTreeMap<String, u32>, WorkloadError> {
    let recorded = record_file::load_workload_record(context)?.map(|record| record.units);
    let names: Vec<String> = recorded.into_iter().flatten().map(|unit| unit.name).collect();
    let units = context.systemd.read_units(&names).await?.into_values();
    Ok(units.filter(|unit| unit.main_pid != 0).map(|unit| (unit.name, unit.main_pid)).collect())
}

/// Restarts the services of the rolled-back packages that have been running since before the rollback.
pub(crate) async fn restart_services_of_update(
    context: &ExecutorContext,
) -> Result<(), WorkloadError> {
    let before = std::mem::take(&mut context.lock_restore_progress().processes_before_rollback);
    if before.is_empty() {
        return Ok(());
    }
    start_accepted_services(context).await?;
    let mut unchanged = main_processes(context).await?;
    unchanged.retain(|name, process| before.get(name) == Some(process));
    let names = services_of_update(context, unchanged.into_keys().collect()).await;
    stale::restart_where_allowed(context, &names, context.services.restart, AFTER_ROLLBACK).await
}

/// An administrator who has accepted a service's failure may be rolling back to repair it.
async fn start_accepted_services(context: &ExecutorContext) -> Result<(), WorkloadError> {
    let mut names = Vec::from_iter(load_memory(context).accepted);
    names.retain(|name| is_system_service(name));
    let units = context.systemd.read_units(&names).await?.into_values();
    let failed = units.filter(|unit| unit.active == "failed" && unit.file_state == "enabled");
    let daemons = failed.filter(|unit| unit.service_type != "oneshot");
    let names = Vec::from_iter(daemons.map(|unit| unit.name));
    context.systemd.reset_failed_units(&names).await?;
    context.systemd.start_units(&names, RESTART_DELAY).await?;
    Ok(())
}

/// Returns those of `services` whose program or unit file belongs to a rolled-back package.
async fn services_of_update(context: &ExecutorContext, services: Vec<String>) -> Vec<String> {
    let Some(plan) = context.lock_restore_progress().rollback.clone() else { return Vec::new() };
    let mut cache = SuspectPackageCache::default();
    cache
        .get(context, &plan, &services)
        .await
        .into_iter()
        .flat_map(Attribution::changed_units)
        .collect()
}

/// Remembers what a health check has found unhealthy, for [`restart_unhealthy_once`].
pub(crate) fn note_unhealthy(
    context: &ExecutorContext,
    report: &HealthReport,
    violations: &[BaselineViolation],
) {
    let owners = violations.iter().filter_map(|violation| violation.fact.owning_workload());
    let names = report.missing.iter().cloned().chain(owners.map(str::to_owned));
    // A workload that is still starting may be why the others fail.
    context.lock_restore_progress().unhealthy =
        names.filter(|_| report.awaited.is_empty()).collect();
}

/// Gives each workload that runs, but is still unhealthy after a rollback, one restart. A failed check
/// names no workload, so the services of the update are restarted for it.
pub(crate) async fn restart_unhealthy_once(context: &ExecutorContext) -> Result<(), WorkloadError> {
    let delay = RESTART_DELAY.min(context.current_verify_settings().timeout / 4);
    let mut due: BTreeSet<String> = {
        let progress = context.lock_restore_progress();
        let waited = progress.restored_at.map(|at| clock::wall_clock_now().duration_since(at));
        if progress.rollback.is_none() || waited.is_none_or(|waited| waited.unsigned_abs() < delay)
        {
            return Ok(());
        }
        &progress.unhealthy - &progress.restarted_unhealthy
    };
    let Some(record) = record_file::load_workload_record(context)? else { return Ok(()) };
    let record = context.apply_restore_exemptions(record).await;
    let is_container =
        |name: &String| record.containers.iter().any(|container| container.to_string() == *name);
    if due.iter().any(|name| !is_system_unit(name) && !is_container(name)) {
        let running = main_processes(context).await?.into_keys().collect();
        due.extend(services_of_update(context, running).await);
    }
    due.retain(|name| context.lock_restore_progress().restarted_unhealthy.insert(name.clone()));
    let required = record.units.iter().filter(|unit| unit.restore != RestoreMode::No);
    let units: Vec<String> =
        required.map(|unit| unit.name.clone()).filter(|name| due.contains(name)).collect();
    stale::restart_where_allowed(context, &units, StaleRestartMode::Auto, AFTER_ROLLBACK).await?;
    let own = record
        .containers
        .iter()
        .filter(|container| container.unit.is_none() && container.restore != RestoreMode::No);
    for container in own.filter(|container| due.contains(&container.to_string())) {
        let Some(client) = containers::connect_engine(container.engine, &context.systemd).await?
        else {
            continue;
        };
        info!("{container} is still unhealthy after the rollback: restarting it");
        if let Err(error) = client.restart_container(&container.name).await {
            warn!("{}", format_error_chain(&error));
        }
    }
    Ok(())
}
