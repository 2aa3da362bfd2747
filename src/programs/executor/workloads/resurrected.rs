//! Handles resurrected containers: those that a user had stopped, but that their restart policy
//! started again.

use lockkeeper_config::settings::ResurrectedPolicy;
use lockkeeper_containers::{self as containers, ContainerError, EngineClient};
use lockkeeper_core::error::format_error_chain;
use lockkeeper_workloads::record::{ContainerEngine, WorkloadRecord};
use tracing::{info, warn};

use crate::context::ExecutorContext;

/// Logs each resurrected container, and stops it if `workloads.resurrected` says so. Errors are
/// only logged, because they leave the node no worse off. The health check repeats this for a slow engine.
pub(crate) async fn handle_resurrected_containers(
    context: &ExecutorContext,
    record: &WorkloadRecord,
) {
    let mut engines: Vec<ContainerEngine> =
        record.stopped.iter().map(|stopped| stopped.engine).collect();
    engines.sort_unstable();
    engines.dedup();
    context.lock_restore_progress().has_silent_engine = false;
    for engine in engines {
        let client = match containers::connect_engine(engine, &context.systemd).await {
            Ok(Some(client)) => client,
            Ok(None) => continue,
            Err(error) => {
                warn!(
                    "cannot determine which stopped containers {engine} has started again: {}",
                    format_error_chain(&error)
                );
                context.lock_restore_progress().has_silent_engine = true;
                continue;
            }
        };
        // Only report if the record was not refreshed before the reboot: the container's owner may
        // have started it on purpose.
        let mode = if record.refreshed { context.resurrected } else { ResurrectedPolicy::Report };
        if let Err(error) = handle_resurrected_on_engine(&client, record, mode).await {
            warn!("{}", format_error_chain(&error));
            context.lock_restore_progress().has_silent_engine = true;
        }
    }
}

async fn handle_resurrected_on_engine(
    client: &EngineClient,
    record: &WorkloadRecord,
    mode: ResurrectedPolicy,
) -> Result<(), ContainerError> {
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
