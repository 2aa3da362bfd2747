//! Tells the timer of a trial boot, of a kernel or of an image slot, what the executor is doing.

use std::{sync::atomic::Ordering, time::Duration};

use lockkeeper_boot::trial_timer::{self, Heartbeat};
use lockkeeper_core::health::StartingWorkload;
use tracing::warn;

use super::kernel_trial::failed_kernel_package;
use crate::context::ExecutorContext;

/// Shorter than the interval at which the timer looks.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Notes for [`send_heartbeats`] which workloads the agent is told to wait for.
pub(crate) fn note_starting_workloads(context: &ExecutorContext, starting: &[StartingWorkload]) {
    context.has_starting_workloads.store(!starting.is_empty(), Ordering::Relaxed);
}

/// Holds off the timer of a trial boot while the executor serves the agent. A service may be starting
/// forever, and the reboot from a failed kernel may be refused, so those waits do not. Never returns.
pub(crate) async fn send_heartbeats(context: &ExecutorContext) -> std::convert::Infallible {
    let layout = &context.layout;
    while trial_timer::are_heartbeats_needed(layout) {
        let is_waiting = context.has_starting_workloads.load(Ordering::Relaxed)
            || failed_kernel_package(layout).is_some();
        let heartbeat = if is_waiting { Heartbeat::Waiting } else { Heartbeat::Working };
        if let Err(error) = trial_timer::send_heartbeat(layout, heartbeat) {
            warn!("cannot extend the trial boot's timer: {error}");
        }
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
    std::future::pending().await
}
