//! The executor's life on the bus: there when it is called, gone when it is idle.

use std::{future::Future, sync::Arc, time::Duration};

use lockkeeper_api::{EXECUTOR_NAME, EXECUTOR_PATH, executor::ExecutorObject};
use lockkeeper_core::error::chain;
use lockkeeper_host::{node, state_file};
use lockkeeper_packages::plans;
use tokio::time::timeout;
use tracing::{debug, info, warn};
use zbus::Connection;

use super::{
    calls::{Calls, outdated},
    context::Context,
    object::{Executor, UserGate},
    reboot::kexec,
};

/// The service goes away after this long without a call.
pub const IDLE: Duration = Duration::from_secs(30);
/// How long calls that run already may go on after a request to stop.
const STOPPING: Duration = Duration::from_secs(5);

/// Why the service could not run.
#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    /// The bus said no.
    #[error("the D-Bus service cannot be set up")]
    Bus(#[from] zbus::Error),
    /// The bus went away.
    #[error("the connection to the bus was closed")]
    Closed,
}

/// Serves on `bus` until nobody has called for `idle`, or `stop` completes. `allowed`: the user ids
/// that may call. The object is there before the name is, so that the call that activated the
/// service finds it.
pub async fn serve(
    bus: &Connection,
    context: Context,
    allowed: Vec<u32>,
    idle: Duration,
    stop: impl Future<Output = ()>,
) -> Result<(), ServiceError> {
    kexec::forget(&context).await;
    if let Err(error) = plans::protect_saved_packages(&context.layout) {
        warn!("other users may be able to read saved packages: {}", chain(&error));
    }
    if let Some(folder) = context.record.parent() {
        state_file::reserve(folder);
    }
    let (calls, config) = (Calls::default(), context.config.clone());
    let executor = Arc::new(Executor::new(bus.clone(), context));
    let gate = UserGate { executor, allowed, calls: calls.clone() };
    bus.object_server().at(EXECUTOR_PATH, ExecutorObject(gate)).await?;
    bus.request_name(EXECUTOR_NAME).await?;
    tokio::select! {
        () = calls.unused(idle) => debug!("nobody calls: leaving"),
        () = outdated(&calls, &config) => info!("the configuration has changed: leaving"),
        () = stop => info!("asked to stop"),
        () = bus.closed() => return Err(ServiceError::Closed),
    }
    // From here on the bus starts another process for new calls; those it handed to us are answered.
    bus.release_name(EXECUTOR_NAME).await?;
    if timeout(STOPPING, calls.unused(Duration::from_millis(100))).await.is_err() {
        warn!("leaving with {} call(s) unanswered", calls.count());
    }
    Ok(())
}

/// The users that may call: root, and the agent's (`lockkeeper`), when `passwd` has it.
#[must_use]
pub fn callers() -> Vec<u32> {
    std::iter::once(0).chain(node::user_id("lockkeeper")).collect()
}
