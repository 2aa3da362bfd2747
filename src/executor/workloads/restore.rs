//! The `Restore` method: starts the recorded units and containers that are not running after an
//! update or reboot.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join;
use lockkeeper_core::workloads::{
    record::{Record, RecordedContainer, RecordedUnit, Unit},
    restore_policy::{LONGEST_HEALTH_TIMEOUT, Restore},
    waves::{Wave, waves},
    workload_state::{Observed, WorkloadState},
    wrapped::is_made_up,
};
use lockkeeper_host::clock;
use lockkeeper_systemd::jobs::Started;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{
    bring_up::bring_up,
    ends, leftover,
    look::{look, look_closely},
    record, record_file, resurrected,
    seen::Seen,
    users,
};
use crate::{context::Context, error::WorkloadError};

/// How often workloads are polled while waiting for them to come up.
const EVERY: Duration = Duration::from_millis(500);
/// How often systemd is polled for the end of the boot.
const BOOTING: Duration = Duration::from_millis(100);
/// The delay before reading the state of a started unit. A `Type=simple` service counts as started
/// before its program runs.
const SETTLING: Duration = Duration::from_secs(1);
/// How long after the boot to wait for containers that scripts create (`rc.local`, cron's
/// `@reboot`).
const NAMELESS: Duration = Duration::from_secs(10);
/// The total time allowed for starting all units.
const STARTING: Duration = Duration::from_secs(180);
/// The total time allowed for starting units on a retry. Short, because the agent is waiting to
/// check the node's health.
const AGAIN: Duration = Duration::from_secs(20);
/// The maximum number of back-to-back start passes. Another pass follows while workloads keep
/// coming up, because the remaining ones may depend on them.
const PASSES: usize = 4;
/// How often a per-user helper tries to start a workload. The helper retries by itself, because
/// `RestoreAgain` does not call it.
const TRIES: usize = 6;
/// The pseudo workload name under which `daemon-reload` attempts are tracked.
const RELOAD: &str = "daemon-reload";

/// Restores the recorded workloads and returns those that it started. Waits up to `grace` for
/// systemd and the container engines, then starts the remaining workloads in their original order,
/// and waits for containers that have their own health timeout. Workloads that stay down are left
/// to [`retry_restore`] and `Verify`.
pub async fn restore(context: &Context, grace: Duration) -> Result<Vec<String>, WorkloadError> {
    record::renew(context, record::Before::Restore).await;
    let Some(record) = record_file::load(context)? else {
        info!("there is no record: nothing to restore");
        return Ok(Vec::new());
    };
    by(context, &context.spared(record).await, grace).await
}

/// Starts the workloads that were down at the last health check and still are, each with increasing
/// back-off. Returns the started workloads.
pub async fn again(context: &Context) -> Result<Vec<String>, WorkloadError> {
    let down = context.bringing().down.clone();
    if down.is_empty() {
        return Ok(Vec::new());
    }
    let Some(record) = record_file::load(context)? else { return Ok(Vec::new()) };
    let record = context.spared(record).await;
    let seen = look_closely(context, &record).await?;
    let seen = with_late_files(context, &record, seen).await?;
    let due = |name: &str| down.contains(name) && is_due(context, name);
    pass(context, &record, &seen, &due, AGAIN).await
}

fn is_due(context: &Context, name: &str) -> bool {
    context.bringing().tries.is_due(name, clock::mono())
}

/// Restores the workloads in `record`, which is the system's record, or one user's in a per-user
/// helper.
pub(crate) async fn by(
    context: &Context,
    record: &Record,
    grace: Duration,
) -> Result<Vec<String>, WorkloadError> {
    let mut seen = await_others(context, record, Instant::now() + grace).await?;
    ends::explain(context, record, &mut seen).await?;
    let mut started = Vec::new();
    let booted = context.systemd.this_boot().await?.0 != record.boot_id;
    if booted && record.containers.iter().any(|own| is_down_by_hand(own, &seen.observed)) {
        // Start units now: only containers need to wait for the boot scripts.
        let units = |name: &str| record.units.iter().any(|unit| unit.name == name);
        started.extend(pass(context, record, &seen, &units, STARTING).await?);
        sleep(NAMELESS).await;
        seen = look_closely(context, record).await?;
    }
    report_gone(record, &seen.observed);
    resurrected::see_to(context, record).await;
    // Restore users' workloads concurrently with the system's, whose units they may need.
    let own = async {
        let started = bring_back(context, record, seen).await?;
        await_health(context, record).await.map(|seen| (started, seen))
    };
    let (own, of_users) = join(own, users::restore(context, record, grace)).await;
    let (own, seen) = own?;
    started.extend(own.into_iter().chain(of_users));
    context.bringing().restored = Some(clock::wall());
    for text in seen.observed.missed(record, Restore::BestEffort) {
        warn!("{text}: it need not be back, so the node does not fail for it");
    }
    Ok(started)
}

/// Starts the workloads that are down, in several passes, so that those that failed for lack of a
/// dependency get another try.
async fn bring_back(
    context: &Context,
    record: &Record,
    mut seen: Seen,
) -> Result<Vec<String>, WorkloadError> {
    let (mut started, mut tries) = (Vec::new(), 1);
    seen = with_late_files(context, record, seen).await?;
    for _ in 0..PASSES {
        if down(record, &seen.observed).is_empty() {
            return Ok(started);
        }
        // Leave units that failed during the boot for a later retry, because they may be slow to
        // fail again.
        let late: Vec<String> = seen.observed.failed_at_boot(record).collect();
        let due = |name: &str| !late.iter().any(|late| late == name);
        let up = pass(context, record, &seen, &due, STARTING).await?;
        let stuck = up.is_empty();
        started.extend(up);
        if stuck {
            break;
        }
        seen = look_closely(context, record).await?;
    }
    while context.systemd.runtime().is_some() && tries < TRIES {
        seen = look_closely(context, record).await?;
        let down = down(record, &seen.observed);
        if down.is_empty() {
            break;
        }
        if down.iter().any(|name| is_due(context, name)) {
            tries += 1;
            let due = |name: &str| is_due(context, name);
            started.extend(pass(context, record, &seen, &due, STARTING).await?);
        }
        sleep(EVERY).await;
    }
    Ok(started)
}

/// Reloads systemd if unit files have appeared since it last read them, for example on an
/// application's own disk. Returns an up-to-date snapshot.
async fn with_late_files(
    context: &Context,
    record: &Record,
    seen: Seen,
) -> Result<Seen, WorkloadError> {
    if !seen.observed.lacks_a_reload(record) || !is_due(context, RELOAD) {
        return Ok(seen);
    }
    info!("unit files have appeared since systemd last read them: reloading systemd");
    context.bringing().tries.note(RELOAD, None, clock::mono());
    context.systemd.reload().await?;
    look_closely(context, record).await
}

/// Starts the workloads that are down and match `due`, in their original order. Returns those that
/// came up.
async fn pass(
    context: &Context,
    record: &Record,
    seen: &Seen,
    due: &impl Fn(&str) -> bool,
    limit: Duration,
) -> Result<Vec<String>, WorkloadError> {
    let now = &seen.observed;
    let deadline = Instant::now() + limit;
    let units = units_down(record, now).filter(|name| due(name)).collect::<Vec<_>>();
    let places = 0..record.containers.len();
    let places = places.filter(|at| is_down(&record.containers[*at], now));
    let places = places.filter(|at| due(&record.containers[*at].to_string())).collect::<Vec<_>>();
    let (mut started, mut ends) = (Vec::new(), BTreeMap::new());
    for wave in waves(record, &units, &places) {
        match wave {
            Wave::Units(names) => {
                let left = deadline.saturating_duration_since(Instant::now());
                ends.extend(context.systemd.start(&names, left).await?);
            }
            Wave::Containers(places) => {
                started.extend(bring_up(context, seen, record, &places).await);
            }
        }
    }
    started.extend(settled(context, ends).await?);
    // Look for leftover containers of all failing units, including those that had failed earlier
    // and that systemd keeps restarting.
    let failing = context.systemd.failing().await?;
    let failing = failing.into_values().filter(|unit| due(&unit.name)).collect::<Vec<_>>();
    let cleared = clear_leftovers(context, record, &failing).await;
    if !cleared.is_empty() {
        let ends = context.systemd.start(&cleared, STARTING).await?;
        started.extend(settled(context, ends).await?);
    }
    Ok(started)
}

/// Returns the names of all workloads that lockkeeper would start now.
pub(crate) fn down(record: &Record, now: &Observed) -> BTreeSet<String> {
    let containers = record.containers.iter().filter(|own| is_down(own, now));
    let mut down: BTreeSet<String> = units_down(record, now).collect();
    down.extend(containers.map(ToString::to_string));
    down.extend(now.lacks_a_reload(record).then(|| RELOAD.to_owned()));
    down
}

fn is_down(own: &RecordedContainer, now: &Observed) -> bool {
    own.restore != Restore::No && matches!(now.container(own), WorkloadState::Down(_))
}

/// Returns whether a container is down and has an auto-generated name.
fn is_down_by_hand(own: &RecordedContainer, now: &Observed) -> bool {
    is_made_up(&own.name) && matches!(now.container(own), WorkloadState::Down(_))
}

/// Polls until every required container with its own health timeout is healthy or has timed out.
async fn await_health(context: &Context, record: &Record) -> Result<Seen, WorkloadError> {
    let deadline = Instant::now() + LONGEST_HEALTH_TIMEOUT;
    loop {
        let seen = look(context, record).await?;
        let patient = |c: &&RecordedContainer| {
            c.restore == Restore::Required && seen.observed.may_become_healthy(c)
        };
        if record.containers.iter().find(patient).is_none() || Instant::now() >= deadline {
            return Ok(seen);
        }
        sleep(EVERY).await;
    }
}

/// Polls until systemd and the container engines have finished starting workloads, or until
/// `deadline`.
async fn await_others(
    context: &Context,
    record: &Record,
    deadline: Instant,
) -> Result<Seen, WorkloadError> {
    loop {
        let state = context.systemd.state().await?;
        let booting = matches!(state.as_str(), "initializing" | "starting");
        let late = Instant::now() >= deadline;
        // Skip the workload scan during the boot, to avoid slowing the boot down.
        if !booting || late {
            let seen = look(context, record).await?;
            if late || !expecting(record, &seen.observed) {
                return Ok(seen);
            }
        }
        let pause = if booting { BOOTING } else { EVERY };
        sleep(pause.min(deadline.saturating_duration_since(Instant::now()))).await;
    }
}

/// Returns whether systemd or a container engine is still going to start a recorded workload. An
/// engine responds only after it has started its boot-time containers, so a container that is down
/// by then, such as one that a hook stopped, is not waited for.
fn expecting(record: &Record, now: &Observed) -> bool {
    let mut units = record.units.iter().filter(|u| u.restore != Restore::No);
    let mut containers = record.containers.iter().filter(|c| c.restore != Restore::No);
    units
        .any(|unit| matches!(now.unit(unit), WorkloadState::Coming(_) | WorkloadState::Starting(_)))
        || containers.any(|own| matches!(now.container(own), WorkloadState::Coming(_)))
}

/// Returns the units that nothing else will start: recorded units that are down, and units that
/// failed during the boot.
fn units_down<'a>(record: &'a Record, now: &'a Observed) -> impl Iterator<Item = String> + 'a {
    let is_down = |unit: &&RecordedUnit| matches!(now.unit(unit), WorkloadState::Down(_));
    wanted(record).filter(is_down).map(|unit| unit.name.clone()).chain(now.failed_at_boot(record))
}

/// Returns the recorded units that lockkeeper may start. Units that need a manually mounted file
/// system are excluded, because starting them would mount it.
fn wanted(record: &Record) -> impl Iterator<Item = &RecordedUnit> {
    record.units.iter().filter(|unit| unit.restore != Restore::No && unit.mounts.is_none())
}

/// Removes the leftover containers of failing units, and returns the units that can now start.
async fn clear_leftovers(context: &Context, record: &Record, failing: &[Unit]) -> Vec<String> {
    let mut cleared = Vec::new();
    for unit in failing.iter().filter(|unit| wanted(record).any(|own| own.name == unit.name)) {
        if leftover::clear(context, record, unit).await {
            cleared.push(unit.name.clone());
        }
    }
    cleared
}

/// Waits briefly, then returns the started units that are up. Stores the start errors of the
/// others.
async fn settled(
    context: &Context,
    ends: BTreeMap<String, Started>,
) -> Result<Vec<String>, WorkloadError> {
    if ends.is_empty() {
        return Ok(Vec::new());
    }
    sleep(SETTLING).await;
    let names: Vec<String> = ends.keys().cloned().collect();
    let units = context.systemd.units(&names).await?;
    let mut started = Vec::new();
    for (name, end) in ends {
        let active = units.get(&name).map(|unit| unit.active.as_str()).unwrap_or_default();
        let up = matches!(active, "active" | "activating" | "reloading");
        // Do not store a plain `done` or `failed` job result: the unit's own state already shows
        // the failure.
        let plain = end == Started::Done || end == Started::Ended("failed".to_owned());
        let said = (!up && !plain).then(|| end.to_string());
        context.bringing().tries.note(&name, said.as_deref(), clock::mono());
        if up {
            started.push(name);
        } else {
            warn!("{name} could not be started: {end}, and it is {active}");
        }
    }
    Ok(started)
}

fn report_gone(record: &Record, now: &Observed) {
    let units = record.units.iter().map(|u| now.unit(u));
    let containers = record.containers.iter().map(|c| now.container(c));
    for standing in units.chain(containers) {
        if let WorkloadState::Gone(text) = standing {
            warn!("{text}: it ran before the update, but its absence does not count as a failure");
        }
    }
}
