//! A container with an address of its own, which its engine has given to another one at boot: that one is ended,
//! and started again after it, by which it gets any other address.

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

/// How long the other one may take to end.
const ENDING: Duration = Duration::from_secs(30);

/// Starts `own`, which was refused with `answer`, in its place if another container has that; answers with what
/// came of it.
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
        "container {other} ({}) has the address of {own}: starting it again after that",
        own.engine
    );
    let ended = client.end(&other, ENDING).await;
    let started = match &ended {
        Ok(true) => client.start(&own.name).await,
        Ok(false) | Err(_) => Err(answer),
    };
    // Whatever became of the rest. If this is not reached it is down, and missed, and started for that.
    if let Err(error) = client.start(&other).await {
        warn!("{}", chain(&error));
    }
    started
}

/// Only what is recorded, and no unit's affair, is certain to be back.
fn is_ours(record: &Record, own: &RecordedContainer, other: &str) -> bool {
    record.containers.iter().any(|known| {
        known.engine == own.engine
            && known.name == other
            && known.restore == Restore::Required
            && known.unit.is_none()
            && !known.removes_itself
    })
}
