//! Pulls container images in the background after an update check. The state machine does not
//! depend on the result.

use std::{sync::Arc, time::Duration};

use lockkeeper_api::executor::ExecutorProxy;
use lockkeeper_core::{container_images::pull::Report, error::chain};

use super::context::Context;
use crate::{
    calls::{parse, within},
    input::Input,
};

/// Timeout for pulling all container images, long enough for a slow registry.
const PULL: Duration = Duration::from_secs(6 * 3600);

/// How long a node waits for a running pull before it queues for a slot.
const WAIT_FOR_PULL: Duration = Duration::from_secs(60);

/// Waits briefly for a running pull, which the cycle would otherwise cancel. The cycle can then
/// deploy the images that were found in the same check as its packages.
pub(super) async fn wait_for_pull(context: &Context) {
    let _ = tokio::time::timeout(WAIT_FOR_PULL, context.pulling.lock()).await;
}

/// Starts pulling container images, unless a pull is already running. The result is sent to the
/// driver for display.
pub(super) fn begin(context: &Context, executor: ExecutorProxy<'static>) {
    let inputs = context.inputs.clone();
    if !context.pull {
        let _ = inputs.send(Input::Images(Report::default()));
        return;
    }
    let Ok(turn) = Arc::clone(&context.pulling).try_lock_owned() else { return };
    tokio::spawn(async move {
        let _turn = turn;
        let report = within(PULL, executor.pull_images()).await.and_then(|said| parse(&said));
        let failed = |error| Report { problem: Some(chain(&error)), ..Report::default() };
        let _ = inputs.send(Input::Images(report.unwrap_or_else(failed)));
    });
}
