//! The `Service` and `AcceptFaults` methods: whether the machine is in service between cycles.

use std::collections::BTreeMap;

use jiff::SignedDuration;
use lockkeeper_api::error::Error;
use lockkeeper_containers as containers;
use lockkeeper_core::{
    cycle::service::ServiceReport, error::format_error_chain, glob::matches_any_glob,
    health::is_system_service,
};
use lockkeeper_host::clock;
use lockkeeper_workloads::{
    check::HealthCheckOutcome,
    container::ContainerEngine,
    in_service::{
        ServiceMemory, WorkloadStatus, WorkloadStatuses, has_failed_on_new_machine,
        status_of_container, status_of_unit, unknown_statuses,
    },
    unit::SystemdUnit,
};
use tracing::warn;

use super::{
    checks, late_failures, losses, programs,
    service_memory::{load_memory, save_memory},
    still_down, users,
};
use crate::{context::ExecutorContext, conversions::or_dbus_failed_error, error::WorkloadError};

/// The event of a stop may come this long before the container's exit.
const LONGEST_STOP: SignedDuration = SignedDuration::from_mins(10);

pub(crate) async fn accept_faults(context: &ExecutorContext, names: &[&str]) -> Result<(), Error> {
    let _guard = context.service_memory_lock.lock().await;
    let mut memory = load_memory(context);
    memory.accept(names);
    losses::edit(context, |losses| losses.accept(names))?;
    or_dbus_failed_error(save_memory(context, &memory))
}

/// Notes that a cycle has found the machine healthy.
pub(crate) async fn note_verified(context: &ExecutorContext) {
    let _guard = context.service_memory_lock.lock().await;
    let mut memory = load_memory(context);
    memory.verified = Some(clock::wall_clock_now());
    programs::forget_delay(context);
    if let Err(error) = save_memory(context, &memory) {
        warn!("{}", format_error_chain(&error));
    }
}

/// Looks only for late failures and losses, unless the agent `watches_all` that the machine runs.
pub(crate) async fn report_service(
    context: &ExecutorContext,
    watches_all: bool,
) -> Result<ServiceReport, Error> {
    let _guard = context.service_memory_lock.lock().await;
    let before = load_memory(context);
    let (mut memory, mut report) = (before.clone(), ServiceReport::default());
    let mut conditions = observe_units(context, &mut memory, watches_all).await?;
    if watches_all {
        let (containers, probes) =
            tokio::join!(observe_containers(context, &mut memory), observe_probes(context));
        let rootless = users::observe_all_users_workloads(context, &memory).await?;
        report.needs_polling =
            containers.is_some() || !probes.is_empty() || !context.users.is_empty();
        memory.expected.extend(probes.keys().cloned());
        conditions.extend(containers.into_iter().flatten().chain(probes).chain(rootless));
    } else if memory.accepted.iter().any(|name| name.starts_with("container ")) {
        conditions.extend(observe_containers(context, &mut memory).await.into_iter().flatten());
    }
    report.faults = memory.update(&conditions, clock::wall_clock_now());
    report.faults.retain(|_| watches_all);
    late_failures::report_late_failure(context, &mut memory, &mut report).await?;
    report.failing = memory
        .down_since
        .keys()
        .filter(|_| watches_all)
        .chain(&memory.late_failures)
        .cloned()
        .collect();
    if memory != before
        && let Err(error) = save_memory(context, &memory)
    {
        warn!("{}", format_error_chain(&error));
    }
    still_down::report_losses(context, &mut report).await?;
    Ok(report)
}

/// The task of a user's helper.
pub(super) async fn observe_own_workloads(
    context: &ExecutorContext,
    mut memory: ServiceMemory,
) -> Result<WorkloadStatuses, WorkloadError> {
    let mut statuses = observe_units(context, &mut memory, true).await?;
    statuses.extend(observe_containers(context, &mut memory).await.into_iter().flatten());
    Ok(statuses)
}

/// Without `watches_all`, only the accepted services are of interest.
async fn observe_units(
    context: &ExecutorContext,
    memory: &mut ServiceMemory,
    watches_all: bool,
) -> Result<WorkloadStatuses, WorkloadError> {
    let systemd = &context.systemd;
    let mut units = if watches_all { systemd.workload_services().await? } else { BTreeMap::new() };
    // At a boot, a service is inactive until its turn comes.
    let known = memory.expected.union(&memory.accepted);
    let absent = known.filter(|name| is_system_service(name) && !units.contains_key(*name));
    let mut absent = systemd.read_units(&absent.cloned().collect::<Vec<_>>()).await?;
    // The list of workloads leaves out a failed unit that need not run.
    absent.retain(|name, unit| {
        unit.has_job || unit.has_load_error() || memory.accepted.contains(name)
    });
    units.extend(absent);
    units.retain(|name, _| !matches_any_glob(&context.ignore, name));
    let troubled = units.values().filter(|unit| unit.active == "failed" || unit.restarts > 0);
    let troubled: Vec<String> = troubled.map(|unit| unit.name.clone()).collect();
    let mut events = systemd.unit_journal_events(None, &troubled).await;
    events.retain(|event| !memory.is_overcome(event));
    let now = clock::wall_clock_now();
    if watches_all && memory.verified.is_none() && units.values().any(SystemdUnit::is_failing) {
        let uptime =
            now.duration_since(systemd.read_unit("basic.target").await?.since.unwrap_or(now));
        let new = units.values().filter(|unit| has_failed_on_new_machine(unit, memory, uptime));
        memory.expected.extend(Vec::from_iter(new.map(|unit| unit.name.clone())));
    }
    Ok(units
        .iter()
        .filter_map(|(name, unit)| Some((name.clone(), status_of_unit(unit, &events, now)?)))
        .collect())
}

/// Returns `None` if no engine is in use.
async fn observe_containers(
    context: &ExecutorContext,
    memory: &mut ServiceMemory,
) -> Option<WorkloadStatuses> {
    let expected = || memory.expected.iter().filter(|name| name.starts_with("container "));
    let is_of_podman = |name: &String| name.ends_with("(podman)");
    let observe = async {
        let has_had_podman = expected().any(is_of_podman);
        // Only Podman itself knows whether a stopped container has failed to start.
        let clients = if !has_had_podman && memory.stopped.iter().any(is_of_podman) {
            containers::connect_active_engines(&context.systemd).await?
        } else {
            containers::connect_busy_engines(&context.systemd, has_had_podman).await?
        };
        let mut conditions = WorkloadStatuses::new();
        for client in &clients {
            let mut found = client.list_containers().await?;
            if client.engine() == ContainerEngine::Podman {
                // A removed container is no reason to wake it again.
                let exists = |name: &String| {
                    found.iter().any(|container| container.workload_name() == *name)
                };
                memory.stopped.retain(|name| !is_of_podman(name) || exists(name));
            }
            found.retain(|container| {
                (container.is_started()
                    || !container.error.is_empty()
                    || [&memory.expected, &memory.accepted]
                        .iter()
                        .any(|names| names.contains(&container.workload_name())))
                    && !matches_any_glob(&context.ignore, &container.name)
            });
            containers::real_sources::add_real_sources(&mut found);
            let now = clock::wall_clock_now();
            let exited = found
                .iter()
                .filter(|container| !container.is_started() && container.error.is_empty());
            let first_exit = exited.filter_map(|container| container.finished).min();
            let events = match first_exit.and_then(|at| at.checked_sub(LONGEST_STOP).ok()) {
                Some(since) => client.container_events(since, now).await,
                None => Vec::new(),
            };
            conditions.extend(found.iter().filter_map(|container| {
                Some((container.workload_name(), status_of_container(container, &events, now)?))
            }));
        }
        Ok::<_, containers::ContainerError>((!clients.is_empty()).then_some(conditions))
    };
    observe
        .await
        .unwrap_or_else(|error| Some(unknown_statuses(expected(), &format_error_chain(&error))))
}

async fn observe_probes(context: &ExecutorContext) -> WorkloadStatuses {
    let Some(results) = checks::run_probes(context).await else {
        let why = "its probes are unknown, because its configuration has an error".to_owned();
        return [("configuration".to_owned(), WorkloadStatus::Unsure(why))].into();
    };
    let conditions = results.into_iter().map(|result| {
        let condition = match result.outcome {
            HealthCheckOutcome::Passed => WorkloadStatus::Working,
            HealthCheckOutcome::Failed(why) => WorkloadStatus::Failed(why),
            HealthCheckOutcome::CannotRun(why) => WorkloadStatus::Unsure(why),
        };
        (result.name, condition)
    });
    conditions.collect()
}
