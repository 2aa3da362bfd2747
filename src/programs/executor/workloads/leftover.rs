//! Removes containers left behind by a power failure, whose names prevent their systemd units from
//! creating new ones.

use lockkeeper_containers::{self as containers, ContainerError};
use lockkeeper_core::error::format_error_chain;
use lockkeeper_workloads::{
    engine_commands::{self, ContainerKey},
    record::{SystemdUnit, WorkloadRecord},
};
use tracing::{info, warn};

use crate::context::ExecutorContext;

/// Removes leftover containers whose names `unit` needs, if no data can be lost. Returns whether
/// any container was removed.
pub(crate) async fn remove_leftover_containers(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    unit: &SystemdUnit,
) -> bool {
    let mut removed = false;
    for named in unit
        .exec_start
        .iter()
        .filter_map(|command| engine_commands::container_named_by_command(command))
    {
        match remove_leftover_container_if_safe(context, record, unit, &named).await {
            Ok(done) => removed |= done,
            Err(error) => {
                warn!(
                    "{}: cannot remove the leftover container that has its name: {}",
                    unit.name,
                    format_error_chain(&error)
                );
            }
        }
    }
    removed
}

/// Removes a leftover container only if it is the recorded one, is not running, and a normal stop
/// of the unit would have removed it. Volumes are always kept.
async fn remove_leftover_container_if_safe(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    unit: &SystemdUnit,
    named: &ContainerKey,
) -> Result<bool, ContainerError> {
    let (engine, name) = named;
    let before = record.containers.iter().find(|c| c.engine == *engine && c.name == *name);
    let Some(before) = before else { return Ok(false) };
    let Some(client) = containers::connect_engine(*engine, &context.systemd).await? else {
        return Ok(false);
    };
    let Some(now) = client.inspect_container(name).await? else { return Ok(false) };
    let is_stopped = matches!(now.status.as_str(), "created" | "exited" | "stopped" | "dead");
    if before.id.is_empty() || now.id != before.id || now.running || !is_stopped {
        return Ok(false);
    }
    let is_disposable = now.removes_itself
        || unit.exec_stop.iter().any(|command| engine_commands::removes_container(command, named));
    if !is_disposable {
        warn!(
            "{} cannot start: the leftover {before} has the name it needs. The container may hold data: check \
                it, then remove it with `{engine} rm {name}`",
            unit.name
        );
        return Ok(false);
    }
    info!("the leftover {before} keeps {} from starting: removing it", unit.name);
    client.remove_container(name).await?;
    Ok(true)
}
