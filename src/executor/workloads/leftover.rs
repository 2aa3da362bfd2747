//! Removes containers left behind by a power failure, whose names prevent their systemd units from
//! creating new ones.

use lockkeeper_containers::{self as containers, ContainerError};
use lockkeeper_core::{
    error::chain,
    workloads::{
        record::{Record, Unit},
        wrapped::{self, Named},
    },
};
use tracing::{info, warn};

use crate::context::Context;

/// Removes leftover containers whose names `unit` needs, if no data can be lost. Returns whether
/// any container was removed.
pub(crate) async fn clear(context: &Context, record: &Record, unit: &Unit) -> bool {
    let mut removed = false;
    for named in unit.starts.iter().filter_map(|command| wrapped::runs(command)) {
        match clear_name(context, record, unit, &named).await {
            Ok(done) => removed |= done,
            Err(error) => {
                warn!("{}: cannot remove the leftover container that has its name: {}", unit.name, chain(&error));
            }
        }
    }
    removed
}

/// Removes a leftover container only if it is the recorded one, is not running, and a normal stop
/// of the unit would have removed it. Volumes are always kept.
async fn clear_name(
    context: &Context,
    record: &Record,
    unit: &Unit,
    named: &Named,
) -> Result<bool, ContainerError> {
    let (engine, name) = named;
    let before = record.containers.iter().find(|c| c.engine == *engine && c.name == *name);
    let Some(before) = before else { return Ok(false) };
    let Some(client) = containers::connect(*engine, &context.systemd).await? else {
        return Ok(false);
    };
    let Some(now) = client.inspect(name).await? else { return Ok(false) };
    let rests = matches!(now.status.as_str(), "created" | "exited" | "stopped" | "dead");
    if before.id.is_empty() || now.id != before.id || now.running || !rests {
        return Ok(false);
    }
    let thrown_away =
        now.removes_itself || unit.ends.iter().any(|command| wrapped::removes(command, named));
    if !thrown_away {
        warn!(
            "{} cannot start: the leftover {before} has the name it needs. The container may hold data: check \
                it, then remove it with `{engine} rm {name}`",
            unit.name
        );
        return Ok(false);
    }
    info!("the leftover {before} keeps {} from starting: removing it", unit.name);
    client.remove(name).await?;
    Ok(true)
}
