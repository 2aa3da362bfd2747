//! Starts recorded containers concurrently during a restore, each as soon as its dependencies are
//! started or healthy.

use std::time::Duration;

use futures_util::{StreamExt, stream::FuturesUnordered};
use lockkeeper_containers::ContainerError;
use lockkeeper_containers::address_conflict::reclaim_ip_and_start_container;
use lockkeeper_core::{error::format_error_chain, text::counted_with_verb};
use lockkeeper_host::clock;
use lockkeeper_workloads::{
    container::ContainerStartCondition,
    order::ContainerStartOrder,
    record::{ContainerHealth, RecordedContainer, WorkloadRecord},
    restore_policy::RestoreMode,
    workload_state::WorkloadState,
};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{info, warn};

use super::snapshot::WorkloadSnapshot;
use crate::context::ExecutorContext;

/// How many containers are started at once. An engine that starts containers by itself starts all
/// of them at once.
const MAX_CONCURRENT_CONTAINER_STARTS: usize = 12;
/// The total time allowed for starting all containers.
const TOTAL_CONTAINER_START_TIMEOUT: Duration = Duration::from_secs(600);
/// How long dependents wait for a container without its own health timeout to become healthy.
const DEFAULT_CONTAINER_HEALTH_TIMEOUT: Duration = Duration::from_secs(120);
const CONTAINER_HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// One step in starting a container, which is identified by its index in the workload record.
#[derive(Clone, Copy)]
enum ContainerStartupStep {
    Start(usize),
    AwaitHealth(usize),
}

/// Starts the stopped containers at `indices` in the record, and their dependencies, in their
/// original start order. If a dependency does not come up in time, the container is started anyway,
/// as its engine would do. Returns the started containers.
pub(crate) async fn start_containers(
    context: &ExecutorContext,
    snapshot: &WorkloadSnapshot,
    record: &WorkloadRecord,
    indices: &[usize],
) -> Vec<String> {
    let deadline = Instant::now() + TOTAL_CONTAINER_START_TIMEOUT;
    let all = &record.containers;
    let order = ContainerStartOrder::from_containers(all);
    for doubt in &order.warnings {
        warn!("{doubt}");
    }
    let is_health_awaited = |at: usize| {
        let mut needs = order.dependencies.iter().flatten();
        needs.any(|need| need.index == at && need.condition == ContainerStartCondition::Healthy)
    };
    let mut waiting = order.with_dependencies(indices);
    let mut reached: Vec<Option<ContainerStartCondition>> = vec![None; all.len()];
    let (mut in_flight, mut starting, mut started) = (FuturesUnordered::new(), 0, Vec::new());
    loop {
        let ready = |at: &usize| {
            order.dependencies[*at].iter().all(|need| reached[need.index] >= Some(need.condition))
        };
        while starting < MAX_CONCURRENT_CONTAINER_STARTS
            && let Some(position) = waiting.iter().position(ready)
        {
            starting += 1;
            in_flight.push(run_container_startup_step(
                context,
                snapshot,
                record,
                ContainerStartupStep::Start(waiting.remove(position)),
            ));
        }
        match timeout_at(deadline, in_flight.next()).await {
            Ok(Some((ContainerStartupStep::Start(at), up))) => {
                starting -= 1;
                reached[at] = Some(ContainerStartCondition::Started);
                started.extend(up.then(|| all[at].to_string()));
                if is_health_awaited(at) {
                    in_flight.push(run_container_startup_step(
                        context,
                        snapshot,
                        record,
                        ContainerStartupStep::AwaitHealth(at),
                    ));
                }
            }
            Ok(Some((ContainerStartupStep::AwaitHealth(at), _))) => {
                reached[at] = Some(ContainerStartCondition::Healthy);
            }
            Ok(None) => return started,
            Err(_) => {
                let late = starting + waiting.len();
                warn!(
                    "{} not started within {} s",
                    counted_with_verb(late, "container", ("was", "were")),
                    TOTAL_CONTAINER_START_TIMEOUT.as_secs()
                );
                return started;
            }
        }
    }
}

/// Runs one startup step. For a start, the flag tells whether this step started the container.
async fn run_container_startup_step(
    context: &ExecutorContext,
    snapshot: &WorkloadSnapshot,
    record: &WorkloadRecord,
    task: ContainerStartupStep,
) -> (ContainerStartupStep, bool) {
    let done = match task {
        ContainerStartupStep::Start(at) => {
            start_container(context, snapshot, record, &record.containers[at]).await
        }
        ContainerStartupStep::AwaitHealth(at) => {
            await_dependency_container_health(snapshot, &record.containers[at]).await
        }
    };
    (task, done)
}

async fn start_container(
    context: &ExecutorContext,
    snapshot: &WorkloadSnapshot,
    record: &WorkloadRecord,
    recorded: &RecordedContainer,
) -> bool {
    if recorded.restore == RestoreMode::No {
        return false;
    }
    let WorkloadState::Down(why) = snapshot.observed.container_state(recorded) else {
        return false;
    };
    let Some(client) = snapshot.clients.get(&recorded.engine) else { return false };
    // A unit or another container may have started this container in the meantime.
    if matches!(client.inspect_container(&recorded.name).await, Ok(Some(now)) if now.running) {
        return false;
    }
    info!("{why}: starting it");
    let result = match client.start_container(&recorded.name).await {
        Err(error) => reclaim_ip_and_start_container(client, record, recorded, error).await,
        Ok(()) => Ok(()),
    };
    let message = result.as_ref().err().map(ContainerError::engine_message);
    context.lock_restore_progress().tries.record_attempt(
        &recorded.to_string(),
        message.as_deref(),
        clock::monotonic_now(),
    );
    if let Err(error) = result {
        warn!("{recorded} could not be started: {}", format_error_chain(&error));
        return false;
    }
    let now = match client.inspect_container(&recorded.name).await {
        Ok(Some(now)) if now.running => return true,
        Ok(Some(now)) => format!("{} (exit status {})", now.status, now.exit_code),
        Ok(None) => "gone".to_owned(),
        Err(error) => format!("in an unknown state: {}", format_error_chain(&error)),
    };
    warn!("{recorded} was started and is {now}");
    false
}

/// Waits until a container that others depend on is healthy, has stopped, or has timed out.
async fn await_dependency_container_health(
    snapshot: &WorkloadSnapshot,
    recorded: &RecordedContainer,
) -> bool {
    let limit =
        recorded.health_timeout_secs.map_or(DEFAULT_CONTAINER_HEALTH_TIMEOUT, Duration::from_secs);
    let deadline = Instant::now() + limit;
    let Some(client) = snapshot.clients.get(&recorded.engine) else { return false };
    loop {
        match client.inspect_container(&recorded.name).await {
            Ok(Some(now)) if now.running => {
                if matches!(now.health, ContainerHealth::Healthy | ContainerHealth::Unchecked) {
                    return true;
                }
            }
            Ok(_) => {
                warn!("{recorded} is not running: starting its dependents anyway");
                return false;
            }
            Err(error) => warn!("{}", format_error_chain(&error)),
        }
        if Instant::now() >= deadline {
            let secs = limit.as_secs();
            warn!("{recorded} is not healthy after {secs} s: starting its dependents anyway");
            return false;
        }
        sleep(CONTAINER_HEALTH_POLL_INTERVAL).await;
    }
}
