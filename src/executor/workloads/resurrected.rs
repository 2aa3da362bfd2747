//! Handles resurrected containers: those that a user had stopped, but that their restart policy
//! started again.

use lockkeeper_config::settings::Resurrected;
use lockkeeper_containers::{self as containers, Client, ContainerError};
use lockkeeper_core::{
    error::chain,
    workloads::record::{Engine, Record},
};
use tracing::{info, warn};

use crate::context::Context;

/// Logs each resurrected container, and stops it if `workloads.resurrected` says so. Errors are
/// only logged, because they leave the node no worse off.
pub(crate) async fn see_to(context: &Context, record: &Record) {
    let mut engines: Vec<Engine> = record.stopped.iter().map(|stopped| stopped.engine).collect();
    engines.sort_unstable();
    engines.dedup();
    for engine in engines {
        let client = match containers::connect(engine, &context.systemd).await {
            Ok(Some(client)) => client,
            Ok(None) => continue,
            Err(error) => {
                warn!("cannot determine which stopped containers {engine} has started again: {}", chain(&error));
                continue;
            }
        };
        // Only report if the record was not refreshed before the reboot: the container's owner may
        // have started it on purpose.
        let mode = if record.settled { context.resurrected } else { Resurrected::Report };
        if let Err(error) = see_to_those_of(&client, record, mode).await {
            warn!("{}", chain(&error));
        }
    }
}

async fn see_to_those_of(
    client: &Client,
    record: &Record,
    mode: Resurrected,
) -> Result<(), ContainerError> {
    for container in record.resurrected(&client.running().await?) {
        let text = format!(
            "container {} ({}) had been stopped, and its restart policy has started it",
            container.name, container.engine
        );
        match mode {
            Resurrected::Report => warn!("{text}"),
            Resurrected::Stop => {
                info!("{text}: stopping it");
                // A container that cannot be stopped must not prevent stopping the others.
                if let Err(error) = client.stop(&container.name).await {
                    warn!("{}", chain(&error));
                }
            }
        }
    }
    Ok(())
}
