//! Has the executor pull container images, and look for snaps, after an update check.

use std::{sync::Arc, time::Duration};

use lockkeeper_api::executor::ExecutorProxy;
use lockkeeper_core::{cycle::state::State, error::format_error_chain};
use lockkeeper_workloads::container_images::pull::ImagePullReport;

use super::context::EffectContext;
use crate::{executor_calls::query_with_timeout, input::DriverInput};

/// Timeout for pulling all container images, long enough for a slow registry.
const CONTAINER_PULL_TIMEOUT: Duration = Duration::from_hours(6);
/// How long an update check waits for the pull, which a cycle would cancel.
const USUAL_PULL_WAIT: Duration = Duration::from_secs(60);

/// Returns how long the check that starts in `state` waits for the pull.
pub(super) fn pull_wait(state: &State) -> Duration {
    match &state.install_request {
        None => USUAL_PULL_WAIT,
        // Otherwise `rebootctl apply` could say that there is nothing to do.
        Some(request) if request.packages.is_empty() => CONTAINER_PULL_TIMEOUT,
        Some(_) => Duration::ZERO,
    }
}

/// Starts pulling container images, unless a pull is already running, and waits up to `wait` for its
/// end. The result is sent to the driver.
pub(super) async fn pull_container_images(
    context: &EffectContext,
    executor: ExecutorProxy<'static>,
    wait: Duration,
) {
    let (inputs, settings) = (context.inputs.clone(), &context.settings);
    if !settings.snaps.update && settings.containers.image_globs_to_pull().is_empty() {
        let _ = inputs.send(DriverInput::ImagesPulled(Box::default()));
        return;
    }
    if let Ok(guard) = Arc::clone(&context.pull_lock).try_lock_owned() {
        tokio::spawn(async move {
            let _guard = guard;
            let report =
                query_with_timeout(CONTAINER_PULL_TIMEOUT, executor.pull_container_images()).await;
            let report = report.unwrap_or_else(|error| failed_pull(format_error_chain(&error)));
            let _ = inputs.send(DriverInput::ImagesPulled(Box::new(report)));
        });
    }
    if tokio::time::timeout(wait, context.pull_lock.lock()).await.is_err() && !wait.is_zero() {
        let report = failed_pull("the pull is still running".to_owned());
        let _ = context.inputs.send(DriverInput::ImagesPulled(Box::new(report)));
    }
}

fn failed_pull(problem: String) -> ImagePullReport {
    ImagePullReport { problem: Some(problem), ..ImagePullReport::default() }
}
