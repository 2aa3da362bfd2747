//! Starts a container whose static IP address the engine gave to another container at boot. The
//! other container is stopped and then started again, which gives it a different address.

use std::time::Duration;

use lockkeeper_containers::{Client, ContainerError};
use lockkeeper_core::{
    error::chain,
    workloads::{
        record::{Record, RecordedContainer},
        restore_policy::Restore,
    },
};
use tracing::{info, warn};

/// How long the container that holds the address may take to stop.
const ENDING: Duration = Duration::from_secs(30);

/// Retries starting `container` after stopping the container that holds its IP address. Returns
/// `start_error` if no such container can be stopped.
pub(crate) async fn start_in_place(
    client: &Client,
    record: &Record,
    own: &RecordedContainer,
    answer: ContainerError,
) -> Result<(), ContainerError> {
    let other = match client.holder_of_address(&own.name).await {
        Ok(other) => other.filter(|other| is_ours(record, own, other)),
        Err(error) => {
            warn!("{}", chain(&error));
            None
        }
    };
    let Some(other) = other else { return Err(answer) };
    info!(
        "container {other} ({}) has the address of {own}: restarting it to free the address",
        own.engine
    );
    let ended = client.end(&other, ENDING).await;
    let started = match &ended {
        Ok(true) => client.start(&own.name).await,
        Ok(false) | Err(_) => Err(answer),
    };
    // Always start the other container again. If the executor dies before this point, a later
    // restore finds the container down and starts it.
    if let Err(error) = client.start(&other).await {
        warn!("{}", chain(&error));
    }
    started
}

/// Returns whether the container `other` can safely be stopped. Only a required, recorded container
/// that no unit manages is certain to be restored.
fn is_ours(record: &Record, own: &RecordedContainer, other: &str) -> bool {
    record.containers.iter().any(|known| {
        known.engine == own.engine
            && known.name == other
            && known.restore == Restore::Required
            && known.unit.is_none()
            && !known.removes_itself
    })
}
