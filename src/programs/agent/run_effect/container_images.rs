//! Pulls container images in the background after an update check. The state machine does not
//! depend on the result.

use std::{sync::Arc, time::Duration};

use lockkeeper_api::executor::ExecutorProxy;
use lockkeeper_core::error::format_error_chain;
use lockkeeper_workloads::container_images::pull::ImagePullReport;

use super::context::EffectContext;
use crate::{
    executor_calls::{call_with_timeout, parse_executor_response},
    input::DriverInput,
};

/// Timeout for pulling all container images, long enough for a slow registry.
const CONTAINER_PULL_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// How long a node waits for a running pull before it queues for a slot.
const MAX_CONTAINER_PULL_WAIT: Duration = Duration::from_secs(60);

/// Waits briefly for a running pull, which the cycle would otherwise cancel. The cycle can then
/// deploy the images that were found in the same check as its packages.
pub(super) async fn wait_for_container_pull(context: &EffectContext) {
    let _ = tokio::time::timeout(MAX_CONTAINER_PULL_WAIT, context.pull_lock.lock()).await;
}

/// Starts pulling container images, unless a pull is already running. The result is sent to the
/// driver for display.
pub(super) fn start_container_pull(context: &EffectContext, executor: ExecutorProxy<'static>) {
    let inputs = context.inputs.clone();
    if !context.should_pull {
        let _ = inputs.send(DriverInput::ImagesPulled(ImagePullReport::default()));
        return;
    }
    let Ok(guard) = Arc::clone(&context.pull_lock).try_lock_owned() else { return };
    tokio::spawn(async move {
        let _guard = guard;
        let report = call_with_timeout(CONTAINER_PULL_TIMEOUT, executor.pull_container_images())
            .await
            .and_then(|response| parse_executor_response(&response));
        let failed = |error| ImagePullReport {
            problem: Some(format_error_chain(&error)),
            ..ImagePullReport::default()
        };
        let _ = inputs.send(DriverInput::ImagesPulled(report.unwrap_or_else(failed)));
    });
}
