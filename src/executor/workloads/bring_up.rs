//! Starts recorded containers concurrently during a restore, each as soon as its dependencies are
//! started or healthy.

use std::time::Duration;

use futures_util::{StreamExt, stream::FuturesUnordered};
use lockkeeper_containers::ContainerError;
use lockkeeper_core::{
    error::chain,
    workloads::{
        container::Until,
        order::Order,
        record::{Health, Record, RecordedContainer},
        restore_policy::Restore,
        workload_state::WorkloadState,
    },
};
use lockkeeper_host::clock;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{info, warn};

use super::{neighbours::start_in_place, seen::Seen};
use crate::context::Context;

/// How many containers are started at once. An engine that starts containers by itself starts all
/// of them at once.
const LANES: usize = 12;
/// The total time allowed for starting all containers.
const TOGETHER: Duration = Duration::from_secs(600);
/// How long dependents wait for a container without its own health timeout to become healthy.
const HEALTHY: Duration = Duration::from_secs(120);
const EVERY: Duration = Duration::from_millis(250);

/// One step in starting a container, which is identified by its index in the workload record.
#[derive(Clone, Copy)]
enum Task {
    Start(usize),
    AwaitHealth(usize),
}

/// Starts the stopped containers at `indices` in the record, and their dependencies, in their
/// original start order. If a dependency does not come up in time, the container is started anyway,
/// as its engine would do. Returns the started containers.
pub(crate) async fn bring_up(
    context: &Context,
    seen: &Seen,
    record: &Record,
    places: &[usize],
) -> Vec<String> {
    let deadline = Instant::now() + TOGETHER;
    let all = &record.containers;
    let order = Order::of(all);
    for doubt in &order.doubts {
        warn!("{doubt}");
    }
    let needed = |at: usize| {
        let mut needs = order.needs.iter().flatten();
        needs.any(|need| need.on == at && need.until == Until::Healthy)
    };
    let mut waiting = order.with_needs(places);
    let mut reached: Vec<Option<Until>> = vec![None; all.len()];
    let (mut under_way, mut starting, mut started) = (FuturesUnordered::new(), 0, Vec::new());
    loop {
        let ready =
            |at: &usize| order.needs[*at].iter().all(|need| reached[need.on] >= Some(need.until));
        while starting < LANES
            && let Some(place) = waiting.iter().position(ready)
        {
            starting += 1;
            under_way.push(work(context, seen, record, Task::Start(waiting.remove(place))));
        }
        match timeout_at(deadline, under_way.next()).await {
            Ok(Some((Task::Start(at), up))) => {
                starting -= 1;
                reached[at] = Some(Until::Started);
                started.extend(up.then(|| all[at].to_string()));
                if needed(at) {
                    under_way.push(work(context, seen, record, Task::AwaitHealth(at)));
                }
            }
            Ok(Some((Task::AwaitHealth(at), _))) => reached[at] = Some(Until::Healthy),
            Ok(None) => return started,
            Err(_) => {
                let late = starting + waiting.len();
                warn!("{late} container(s) were not started within {} s", TOGETHER.as_secs());
                return started;
            }
        }
    }
}

/// Runs one startup step. For a start, the flag tells whether this step started the container.
async fn work(context: &Context, seen: &Seen, record: &Record, task: Task) -> (Task, bool) {
    let done = match task {
        Task::Start(at) => start(context, seen, record, &record.containers[at]).await,
        Task::AwaitHealth(at) => await_health(seen, &record.containers[at]).await,
    };
    (task, done)
}

async fn start(
    context: &Context,
    seen: &Seen,
    record: &Record,
    recorded: &RecordedContainer,
) -> bool {
    if recorded.restore == Restore::No {
        return false;
    }
    let WorkloadState::Down(why) = seen.observed.container(recorded) else { return false };
    let Some(client) = seen.clients.get(&recorded.engine) else { return false };
    // A unit or another container may have started this container in the meantime.
    if matches!(client.inspect(&recorded.name).await, Ok(Some(now)) if now.running) {
        return false;
    }
    info!("{why}: starting it");
    let answer = match client.start(&recorded.name).await {
        Err(error) => start_in_place(client, record, recorded, error).await,
        Ok(()) => Ok(()),
    };
    let said = answer.as_ref().err().map(ContainerError::said);
    context.bringing().tries.note(&recorded.to_string(), said.as_deref(), clock::mono());
    if let Err(error) = answer {
        warn!("{recorded} could not be started: {}", chain(&error));
        return false;
    }
    let now = match client.inspect(&recorded.name).await {
        Ok(Some(now)) if now.running => return true,
        Ok(Some(now)) => format!("{} (exit status {})", now.status, now.exit_code),
        Ok(None) => "gone".to_owned(),
        Err(error) => format!("in an unknown state: {}", chain(&error)),
    };
    warn!("{recorded} was started and is {now}");
    false
}

/// Waits until a container that others depend on is healthy, has stopped, or has timed out.
async fn await_health(seen: &Seen, recorded: &RecordedContainer) -> bool {
    let limit = recorded.health_timeout_secs.map_or(HEALTHY, Duration::from_secs);
    let deadline = Instant::now() + limit;
    let Some(client) = seen.clients.get(&recorded.engine) else { return false };
    loop {
        match client.inspect(&recorded.name).await {
            Ok(Some(now)) if now.running => {
                if matches!(now.health, Health::Healthy | Health::Unchecked) {
                    return true;
                }
            }
            Ok(_) => {
                warn!("{recorded} is not running: starting its dependents anyway");
                return false;
            }
            Err(error) => warn!("{}", chain(&error)),
        }
        if Instant::now() >= deadline {
            let secs = limit.as_secs();
            warn!(
                "{recorded} is not healthy after {secs} s: starting its dependents anyway"
            );
            return false;
        }
        sleep(EVERY).await;
    }
}
