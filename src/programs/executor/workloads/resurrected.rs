//! Handles resurrected containers: those that a user had stopped, but that their restart policy
//! started again.

use std::collections::BTreeSet;

use lockkeeper_config::settings::ResurrectedPolicy;
use lockkeeper_containers::{self as containers, ContainerError};
use lockkeeper_core::error::format_error_chain;
use lockkeeper_workloads::record::{ContainerEngine, WorkloadRecord};
use tracing::{info, warn};

use super::record_file::edit_workload_record;
use crate::context::ExecutorContext;

/// Logs each resurrected container of the `engines`, and stops it if `workloads.resurrected` says so.
/// Errors are only logged, because they leave the node no worse off. The stored record notes the
/// engines that did not answer, so that the health check asks them again.
pub(crate) async fn handle_resurrected_containers(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    engines: &BTreeSet<ContainerEngine>,
) {
    let mut silent_engines = BTreeSet::new();
    for &engine in engines {
        if let Err(error) = handle_resurrected_on_engine(context, record, engine).await {
            warn!(
                "cannot determine which stopped containers {engine} has started again: {}",
                format_error_chain(&error)
            );
            silent_engines.insert(engine);
        }
    }
    if silent_engines != record.silent_engines
        && let Err(error) =
            edit_workload_record(context, |stored| WorkloadRecord { silent_engines, ..stored })
    {
        warn!("{}", format_error_chain(&error));
    }
}

async fn handle_resurrected_on_engine(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    engine: ContainerEngine,
) -> Result<(), ContainerError> {
    let Some(client) = containers::connect_engine(engine, &context.systemd).await? else {
        return Ok(());
    };
    // Only report if the record was not refreshed before the reboot: the container's owner may have
    // started it on purpose.
    let mode = if record.refreshed { context.resurrected } else { ResurrectedPolicy::Report };
    for container in record.resurrected_containers(&client.list_running_containers().await?) {
        let text = format!(
            "{} had been stopped, and its restart policy has started it",
            container.workload_name()
        );
        match mode {
            ResurrectedPolicy::Report => warn!("{text}"),
            ResurrectedPolicy::Stop => {
                info!("{text}: stopping it");
                // A container that cannot be stopped must not prevent stopping the others.
                if let Err(error) = client.stop_container(&container.name).await {
                    warn!("{}", format_error_chain(&error));
                }
            }
        }
    }
    Ok(())
}
