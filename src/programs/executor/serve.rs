//! Runs the executor's D-Bus service, which is activated by the first call and exits when idle.

use std::{future::Future, sync::Arc, time::Duration};

use lockkeeper_api::{EXECUTOR_BUS_NAME, EXECUTOR_OBJECT_PATH, executor::ExecutorObject};
use lockkeeper_core::{error::format_error_chain, text::counted};
use lockkeeper_host::{node, state_file};
use lockkeeper_packages::plans;
use tokio::time::timeout;
use tracing::{debug, info, warn};
use zbus::Connection;

use super::{
    calls::{CallCounter, wait_until_outdated, wait_until_replaced},
    context::ExecutorContext,
    object::{CallerUidGate, SharedExecutorState},
    reboot::{heartbeat, kexec},
};

/// The executor exits after this long without a D-Bus call.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the executor waits for calls in progress before it exits.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A failure to run the executor's D-Bus service.
#[derive(Debug, thiserror::Error)]
pub enum DbusServiceError {
    #[error("the D-Bus service cannot be set up")]
    Bus(#[from] zbus::Error),
    #[error("the connection to the bus was closed")]
    Closed,
}

/// Serves on `bus` until no call has arrived for `idle`, the configuration changes, or `stop`
/// completes. Only the user ids in `allowed` may call. The object is registered before the bus name
/// is requested, so that the call that activated the service finds it.
pub async fn serve_dbus_until_idle(
    bus: &Connection,
    context: ExecutorContext,
    allowed: Vec<u32>,
    idle: Duration,
    stop: impl Future<Output = ()>,
) -> Result<(), DbusServiceError> {
    kexec::unload_abandoned_kexec_kernel(&context).await;
    if let Err(error) = plans::make_saved_packages_root_only(&context.layout) {
        warn!("other users may be able to read saved packages: {}", format_error_chain(&error));
    }
    if let Some(dir) = context.record_file.parent() {
        state_file::reserve_emergency_disk_space(dir);
    }
    let (calls, config) = (CallCounter::default(), context.config_root.clone());
    let executor = Arc::new(SharedExecutorState::new(bus.clone(), context));
    let gate = CallerUidGate {
        executor: Arc::clone(&executor),
        allowed_uids: allowed,
        calls: calls.clone(),
    };
    bus.object_server().at(EXECUTOR_OBJECT_PATH, ExecutorObject(gate)).await?;
    bus.request_name(EXECUTOR_BUS_NAME).await?;
    tokio::select! {
        () = calls.wait_until_idle(idle) => debug!("idle, exiting"),
        why = wait_until_outdated(&calls, &config) => info!("{why}, exiting"),
        () = wait_until_replaced(&calls) => info!("the program was replaced, exiting"),
        () = stop => info!("received a stop request, exiting"),
        never = heartbeat::send_heartbeats(&executor.context) => match never {},
        () = bus.closed() => return Err(DbusServiceError::Closed),
    }
    // Once the name is released, the bus starts a new process for further calls. Finish the calls
    // that were already delivered.
    bus.release_name(EXECUTOR_BUS_NAME).await?;
    if timeout(SHUTDOWN_TIMEOUT, calls.wait_until_idle(Duration::from_millis(100))).await.is_err() {
        warn!("exiting with {} still in progress", counted(calls.count(), "call"));
    }
    Ok(())
}

/// Returns the user ids that may call the executor: root, and the user `lockkeeper` if it exists.
#[must_use]
pub fn allowed_uids() -> Vec<u32> {
    std::iter::once(0).chain(node::uid_of_user("lockkeeper")).collect()
}
