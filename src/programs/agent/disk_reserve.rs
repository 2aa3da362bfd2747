//! Watches the disk between cycles, and has the executor give space back when the services' reserve is touched.

use std::{path::Path, time::Duration};

use lockkeeper_api::executor::{ExecutorProxy, FreedSpace};
use lockkeeper_core::{
    cycle::{
        event::{AdminRequest, Event},
        state::{Phase, StagedPlan, State},
        verdict::{Verdict, VerdictCode},
    },
    error::format_error_chain,
};
use lockkeeper_host::{
    layout::{EXECUTOR_STATE_DIR, SystemPathLayout},
    mounts::mount_point,
    room::Room,
};
use lockkeeper_packages::plans;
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
    if has_lost_stage(&snapshots.borrow().state) {
        let _ = inputs.send(DriverInput::Event(Event::StageDeleted));
    }
    // The last check and stage when all was given back. Only a later one can take more space.
    let mut emptied_at = None;
    loop {
        let room = Room::measure(Path::new(EXECUTOR_STATE_DIR)).ok();
        let (is_idle, has_check_failed, now) = {
            let state = &snapshots.borrow().state;
            let staged = state.staged.as_ref().map(|staged| staged.at);
            // At the end of a cycle, its slot may be waiting for the disk.
            let is_idle = state.phase.job_holding_slot().is_none()
                || matches!(state.phase, Phase::Returning { .. } | Phase::Releasing { .. });
            (is_idle, failed_check(state).is_some(), (state.preparation.checks, staged))
        };
        if !room.is_some_and(|room| room.is_below_reserve()) {
            // The check that has failed for a full disk may be repeated only in hours.
            if emptied_at.take().is_some() && has_check_failed {
                let _ = inputs.send(DriverInput::Event(Event::Admin(AdminRequest::Check)));
            }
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

/// Returns whether the staged packages are gone, as after lockkeeper's removal and a new installation.
fn has_lost_stage(state: &State) -> bool {
    let layout = SystemPathLayout::for_running_system(Path::new(EXECUTOR_STATE_DIR));
    let staged = state.staged.as_ref().filter(|staged| staged.plan.image.is_none());
    staged.is_some_and(|StagedPlan { plan, .. }| {
        plans::is_plan_stored(&layout, &plan.id) && !plans::is_staged(&layout, &plan.id)
    })
}

fn failed_check(state: &State) -> Option<&Verdict> {
    state.preparation.problem.as_ref().filter(|problem| problem.has_code(VerdictCode::CheckFailed))
}

/// Reports a full disk while the checks fail. Unlike most causes of that, it needs a person.
pub(super) fn full_disk_verdict(state: &State) -> Option<Verdict> {
    let (since, dir) = (failed_check(state)?.since, Path::new(EXECUTOR_STATE_DIR));
    let room = Room::measure(dir).ok().filter(Room::is_full)?;
    let text = format!(
        "{} is full, so this machine gets no updates: more than {} MB must be free",
        mount_point(dir).display(),
        room.reserve_bytes.div_ceil(1_000_000)
    );
    Some(Verdict { since, ..Verdict::new(VerdictCode::NoRoom, text) })
}

async fn free_space(bus: &zbus::Connection) -> Result<FreedSpace, ExecutorCallError> {
    let executor = ExecutorProxy::new(bus).await.map_err(ExecutorCallError::Reply)?;
    quick_query(executor.free_space()).await
}
