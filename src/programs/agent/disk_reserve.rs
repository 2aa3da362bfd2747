//! Watches the disk between cycles, and has the executor give space back when the services' reserve is touched.

use std::{path::Path, time::Duration};

use lockkeeper_api::executor::{ExecutorProxy, FreedSpace};
use lockkeeper_core::{cycle::event::Event, error::format_error_chain};
use lockkeeper_host::{layout::EXECUTOR_STATE_DIR, room::Room};
use tokio::sync::{mpsc::UnboundedSender, watch};
use tracing::warn;

use super::{
    executor_calls::{ExecutorCallError, quick_query},
    input::DriverInput,
    snapshot::AgentSnapshot,
};

/// How fast a service is assumed to fill the disk at most.
const FILL_BYTES_PER_SECOND: u64 = 50_000_000;
const MAX_PAUSE_SECONDS: u64 = 60;

pub(super) async fn watch_reserve(
    bus: zbus::Connection,
    snapshots: watch::Receiver<AgentSnapshot>,
    inputs: UnboundedSender<DriverInput>,
) {
    // The last check and stage when all was given back. Only a later one can take more space.
    let mut emptied_at = None;
    loop {
        let room = Room::measure(Path::new(EXECUTOR_STATE_DIR)).ok();
        let (is_idle, now) = {
            let state = &snapshots.borrow().state;
            let staged = state.staged.as_ref().map(|staged| staged.at);
            (state.phase.job_holding_slot().is_none(), (state.preparation.checks, staged))
        };
        if !room.is_some_and(|room| room.is_below_reserve()) {
            emptied_at = None;
        } else if is_idle && emptied_at != Some(now) {
            let freed = free_space(&bus).await.unwrap_or_else(|error| {
                warn!("cannot give disk space back: {}", format_error_chain(&error));
                FreedSpace::Done
            });
            emptied_at = (freed != FreedSpace::Busy).then_some(now);
            if freed == FreedSpace::StageDeleted {
                let _ = inputs.send(DriverInput::Event(Event::StageDeleted));
            }
        }
        let spare = room.map_or(u64::MAX, |room| room.bytes.saturating_sub(room.reserve_bytes));
        let seconds = (spare / FILL_BYTES_PER_SECOND).clamp(1, MAX_PAUSE_SECONDS);
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }
}

async fn free_space(bus: &zbus::Connection) -> Result<FreedSpace, ExecutorCallError> {
    let executor = ExecutorProxy::new(bus).await.map_err(ExecutorCallError::Reply)?;
    quick_query(executor.free_space()).await
}
