//! Starts a container whose static IP address the engine gave to another container at boot. The
//! other container is stopped and then started again, which gives it a different address.

use std::time::Duration;

use lockkeeper_core::error::format_error_chain;
use lockkeeper_workloads::{
    record::{RecordedContainer, WorkloadRecord},
    restore_policy::RestoreMode,
};
use tracing::{info, warn};

use crate::{ContainerError, EngineClient};

/// How long the container that holds the address may take to stop.
const IP_HOLDER_STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Retries starting `container` after stopping the container that holds its IP address. Returns
/// `start_error` if no such container can be stopped.
pub async fn reclaim_ip_and_start_container(
    client: &EngineClient,
    record: &WorkloadRecord,
    container: &RecordedContainer,
    start_error: ContainerError,
) -> Result<(), ContainerError> {
    let other = match client.find_static_ip_occupant(&container.name).await {
        Ok(other) => other.filter(|other| is_safe_to_restart(record, container, other)),
        Err(error) => {
            warn!("{}", format_error_chain(&error));
            None
        }
    };
    let Some(other) = other else { return Err(start_error) };
    info!(
        "container {other} ({}) has the address of {container}: restarting it to free the address",
        container.engine
    );
    let ended = client.terminate_container(&other, IP_HOLDER_STOP_TIMEOUT).await;
    let started = match &ended {
        Ok(true) => client.start_container(&container.name).await,
        Ok(false) | Err(_) => Err(start_error),
    };
    // Always start the other container again. If the executor dies before this point, a later
    // restore finds the container down and starts it.
    if let Err(error) = client.start_container(&other).await {
        warn!("{}", format_error_chain(&error));
    }
    started
}

/// Returns whether the container `other` can safely be stopped. Only a required, recorded container
/// that no unit manages is certain to be restored.
fn is_safe_to_restart(record: &WorkloadRecord, container: &RecordedContainer, other: &str) -> bool {
    record.containers.iter().any(|known| {
        known.engine == container.engine
            && known.name == other
            && known.restore == RestoreMode::Required
            && known.unit.is_none()
            && !known.removes_itself
    })
}
