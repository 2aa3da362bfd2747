//! Takes a snapshot of the node's workloads: the current state of everything in the workload
//! record, and of all failing units.

use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt as _, path::Path};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_containers::{self as containers, ContainerError, EngineClient};
use lockkeeper_core::{error::format_error_chain, glob::matches_any_glob};
use lockkeeper_host::clock;
use lockkeeper_workloads::{
    instances, nameless,
    record::{Container, RecordedContainer, Units, WorkloadRecord},
    successor::find_container_successors,
    workload_state::ObservedWorkloads,
};

use super::{expected_stops, snapshot::WorkloadSnapshot};
use crate::{context::ExecutorContext, error::WorkloadError};

/// Returns the current state of the workloads in `record`. An unresponsive container engine is
/// noted in the snapshot instead of causing an error.
pub(crate) async fn observe_workloads(
    context: &ExecutorContext,
    record: &WorkloadRecord,
) -> Result<WorkloadSnapshot, WorkloadError> {
    let mut observed = ObservedWorkloads {
        units: query_relevant_systemd_units(context, record).await?,
        existing_unit_files: existing_unit_files(record),
        observed_at: Some(clock::wall_clock_now()),
        start_errors: context.start_errors(),
        ..ObservedWorkloads::default()
    };
    let changed = observed.units.values().filter(|unit| {
        fs::metadata(&unit.file).is_ok_and(|file| {
            Timestamp::from_second(file.ctime())
                .is_ok_and(|at| at + SignedDuration::from_nanos(file.ctime_nsec()) > record.taken)
        })
    });
    observed.changed_units = changed.map(|unit| unit.name.clone()).collect();
    observed.unit_replacements =
        find_replaced_template_instances(context, record, &observed.units).await?;
    let mut clients = BTreeMap::new();
    for engine in record.engines() {
        let why = match containers::connect_engine(engine, &context.systemd).await {
            Ok(Some(client)) => {
                clients.insert(engine, client);
                continue;
            }
            Ok(None) => format!("{engine} is not running"),
            Err(error) => format_error_chain(&error),
        };
        observed.unreachable_engines.insert(engine, why);
    }
    let mut running = Vec::new();
    for (engine, client) in &clients {
        match observe_containers(client, record, &mut observed).await {
            Ok(all) => running.extend(all),
            Err(error) => {
                observed.unreachable_engines.insert(*engine, format_error_chain(&error));
            }
        }
    }
    observed.replacements =
        nameless::find_unnamed_container_replacements(record, &observed.containers, &running);
    observed.replacements.extend(find_container_successors(record, &observed.containers, &running));
    Ok(WorkloadSnapshot { observed, clients })
}

/// Adds the engine's recorded containers to `observed`. If one is down, returns all that run, because
/// one of those may have replaced it.
async fn observe_containers(
    client: &EngineClient,
    record: &WorkloadRecord,
    observed: &mut ObservedWorkloads,
) -> Result<Vec<Container>, ContainerError> {
    let engine = client.engine();
    let recorded = || record.containers.iter().filter(|container| container.engine == engine);
    let names: Vec<&str> = recorded().map(|container| container.name.as_str()).collect();
    let found = client.inspect_named_containers(&names).await?;
    observed.containers.extend(found.into_iter().map(|now| ((engine, now.name.clone()), now)));
    let is_down = |container: &RecordedContainer| {
        let now = observed.containers.get(&(engine, container.name.clone()));
        container.unit.is_none() && !now.is_some_and(|now| now.running || now.restarting)
    };
    if recorded().any(is_down) { client.list_running_containers().await } else { Ok(Vec::new()) }
}

/// Like [`observe_workloads`], but also determines which stopped workloads are legitimately down.
pub(crate) async fn observe_with_stop_reasons(
    context: &ExecutorContext,
    record: &WorkloadRecord,
) -> Result<WorkloadSnapshot, WorkloadError> {
    let mut snapshot = observe_workloads(context, record).await?;
    expected_stops::explain_stopped_workloads(context, record, &mut snapshot).await?;
    Ok(snapshot)
}

/// Queries the recorded units, the units that trigger them, and all starting or failing units.
async fn query_relevant_systemd_units(
    context: &ExecutorContext,
    record: &WorkloadRecord,
) -> Result<Units, WorkloadError> {
    let names: Vec<String> = record.units.iter().map(|u| u.name.clone()).collect();
    let mut units = context.systemd.read_units(&names).await?;
    let triggers: Vec<String> =
        units.values().flat_map(|unit| unit.triggered_by.iter().cloned()).collect();
    let triggers: Vec<String> = triggers.into_iter().filter(|t| !units.contains_key(t)).collect();
    units.extend(context.systemd.read_units(&triggers).await?);
    let closed_sockets = units.values().filter(|unit| unit.active != "active");
    let services = closed_sockets.filter_map(|unit| unit.name.strip_suffix(".socket"));
    let services: Vec<String> = services.map(|name| format!("{name}.service")).collect();
    units.extend(context.systemd.read_units(&services).await?);
    for mut others in
        [context.systemd.transitioning_units().await?, context.systemd.failing_units().await?]
    {
        others.retain(|name, _| !matches_any_glob(&context.ignore, name));
        units.extend(others);
    }
    Ok(units)
}

/// Maps each recorded template instance that a new instance has replaced to that instance.
async fn find_replaced_template_instances(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    units: &Units,
) -> Result<BTreeMap<String, String>, WorkloadError> {
    let replaceable = instances::replaceable_instances(record, units);
    if replaceable.is_empty() {
        return Ok(BTreeMap::new());
    }
    let patterns: Vec<&str> = replaceable.iter().map(|(_, pattern)| pattern.as_str()).collect();
    let states = ["active", "activating", "reloading"];
    let mut names = context.systemd.list_unit_names(&states, &patterns).await?;
    // Ignored units were removed from the record, so they would look new.
    names.retain(|name| !matches_any_glob(&context.ignore, name));
    let running = context.systemd.read_units(&names).await?;
    Ok(instances::find_instance_successors(record, &replaceable, &running))
}

/// Returns the recorded units' files that still exist. Mount units are skipped, because one file
/// can define all of them.
fn existing_unit_files(record: &WorkloadRecord) -> Vec<String> {
    let own = record.units.iter().filter(|unit| unit.name.rsplit('.').next() != Some("mount"));
    own.map(|unit| unit.file.clone()).filter(|file| Path::new(file).exists()).collect()
}
