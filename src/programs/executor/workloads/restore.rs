//! The `Restore` method: starts the recorded units and containers that are not running after an
//! update or reboot.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join;
use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::clock;
use lockkeeper_systemd::jobs::UnitJobOutcome;
use lockkeeper_workloads::{
    engine_commands::is_generated_container_name,
    record::{RecordedContainer, RecordedUnit, SystemdUnit, WorkloadRecord},
    restore_policy::{MAX_HEALTH_TIMEOUT, RestoreMode},
    waves::{StartWave, group_into_waves},
    workload_state::{ObservedWorkloads, WorkloadState},
};
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::{
    after_rollback, expected_stops, leftover, mounts,
    observe::{observe_with_stop_reasons, observe_workloads},
    record, record_file,
    replaced_sockets::restart_containers_with_replaced_sockets,
    resurrected,
    snapshot::WorkloadSnapshot,
    start_containers::start_containers,
    users,
};
use crate::{
    context::{BaselinePollMemory, ExecutorContext},
    error::WorkloadError,
};

/// How often workloads are polled while waiting for them to come up.
const WORKLOAD_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often systemd is polled for the end of the boot.
const BOOT_FINISHED_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before reading the state of a started unit. A `Type=simple` service counts as started
/// before its program runs.
const UNIT_SETTLE_DELAY: Duration = Duration::from_secs(1);
/// How long after the boot to wait for containers that scripts create (`rc.local`, cron's
/// `@reboot`).
const BOOT_SCRIPT_CONTAINER_WAIT: Duration = Duration::from_secs(10);
/// The total time allowed for starting all units.
const TOTAL_UNIT_START_TIMEOUT: Duration = Duration::from_secs(180);
/// The total time allowed for starting units on a retry. Short, because the agent is waiting to
/// check the node's health.
const RETRY_UNIT_START_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of back-to-back start passes. Another pass follows while workloads keep
/// coming up, because the remaining ones may depend on them.
const MAX_WORKLOAD_START_PASSES: usize = 4;
/// How often a per-user helper tries to start a workload. The helper retries by itself, because
/// `RestoreAgain` does not call it.
const MAX_USER_WORKLOAD_START_ATTEMPTS: usize = 6;
/// The pseudo workload name under which `daemon-reload` attempts are tracked.
const DAEMON_RELOAD_ATTEMPT_KEY: &str = "daemon-reload";

/// Restores the recorded workloads and returns those that it started. Waits up to `grace` for
/// systemd and the container engines, then starts the remaining workloads in their original order,
/// and waits for containers that have their own health timeout. Workloads that stay down are left
/// to [`retry_workload_restore`] and `Verify`.
pub async fn restore_workloads(
    context: &ExecutorContext,
    grace: Duration,
) -> Result<Vec<String>, WorkloadError> {
    *context.baseline_state.lock().await = BaselinePollMemory::default();
    record::refresh_workload_record(context, record::StepAfterRecordRefresh::Restore).await;
    if let Err(error) = after_rollback::restart_services_of_update(context).await {
        warn!("{}", format_error_chain(&error));
    }
    let Some(record) = record_file::load_workload_record(context)? else {
        info!("there is no record: nothing to restore");
        return Ok(Vec::new());
    };
    let record = context.apply_restore_exemptions(record).await;
    let mut started = restore_recorded_workloads(context, &record, grace).await?;
    if !record.lost.is_empty() {
        mounts::await_mounts(context, &record).await?;
        if let Some(stored) = record_file::load_workload_record(context)?
            && let now = context.apply_restore_exemptions(stored).await
            && now.lost != record.lost
        {
            started.extend(restore_recorded_workloads(context, &now, Duration::ZERO).await?);
        }
    }
    if mounts::note_new_mounts(context, &record).await? {
        mounts::restart_covered_services(context, &record).await?;
    }
    if !record.containers.is_empty() {
        restart_containers_with_replaced_sockets(context, &record).await;
        // The restore may have brought mounts back.
        if let Some(record) = record_file::load_workload_record(context)? {
            mounts::settle_mounts(context, &context.apply_restore_exemptions(record).await).await;
        }
    }
    Ok(started)
}

/// Starts the workloads that were down at the last health check and still are, each with increasing
/// back-off. Returns the started workloads.
pub async fn retry_workload_restore(
    context: &ExecutorContext,
) -> Result<Vec<String>, WorkloadError> {
    if let Err(error) = after_rollback::restart_unhealthy_once(context).await {
        warn!("{}", format_error_chain(&error));
    }
    if let Err(error) = mounts::follow_new_mounts(context).await {
        warn!("{}", format_error_chain(&error));
    }
    let down = context.lock_restore_progress().down.clone();
    if down.is_empty() {
        return Ok(Vec::new());
    }
    let Some(record) = record_file::load_workload_record(context)? else { return Ok(Vec::new()) };
    let record = context.apply_restore_exemptions(record).await;
    let snapshot = observe_with_stop_reasons(context, &record).await?;
    let snapshot = reload_systemd_if_units_appeared(context, &record, snapshot).await?;
    let due = |name: &str| down.contains(name) && is_workload_start_retry_due(context, name);
    run_workload_start_pass(context, &record, &snapshot, &due, RETRY_UNIT_START_TIMEOUT).await
}

fn is_workload_start_retry_due(context: &ExecutorContext, name: &str) -> bool {
    context.lock_restore_progress().tries.is_due(name, clock::monotonic_now())
}

/// Restores the workloads in `record`, which is the system's record, or one user's in a per-user
/// helper.
pub(crate) async fn restore_recorded_workloads(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    grace: Duration,
) -> Result<Vec<String>, WorkloadError> {
    let mut snapshot =
        await_automatic_workload_starts(context, record, Instant::now() + grace).await?;
    expected_stops::explain_stopped_workloads(context, record, &mut snapshot).await?;
    let mut started = Vec::new();
    let booted = context.systemd.current_boot_id().await?.0 != record.boot_id;
    if booted
        && record
            .containers
            .iter()
            .any(|container| is_unnamed_container_down(container, &snapshot.observed))
    {
        // Start units now: only containers need to wait for the boot scripts.
        let units = |name: &str| record.units.iter().any(|unit| unit.name == name);
        started.extend(
            run_workload_start_pass(context, record, &snapshot, &units, TOTAL_UNIT_START_TIMEOUT)
                .await?,
        );
        sleep(BOOT_SCRIPT_CONTAINER_WAIT).await;
        snapshot = observe_with_stop_reasons(context, record).await?;
    }
    log_removed_workloads(record, &snapshot.observed);
    let engines = record.stopped.iter().map(|stopped| stopped.engine).collect();
    resurrected::handle_resurrected_containers(context, record, &engines).await;
    // Restore users' workloads concurrently with the system's, whose units they may need.
    let own = async {
        let started = start_workloads_with_retries(context, record, snapshot).await?;
        await_required_containers_healthy(context, record).await.map(|snapshot| (started, snapshot))
    };
    let (own, of_users) =
        join(own, users::restore_all_users_workloads(context, record, grace)).await;
    let (own, snapshot) = own?;
    started.extend(own.into_iter().chain(of_users));
    context.lock_restore_progress().restored_at = Some(clock::wall_clock_now());
    for text in snapshot.observed.problems_for_mode(record, RestoreMode::BestEffort) {
        warn!("{text}: it need not be back, so the machine does not fail for it");
    }
    Ok(started)
}

/// Starts the workloads that are down, in several passes, so that those that failed for lack of a
/// dependency get another try.
async fn start_workloads_with_retries(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    mut snapshot: WorkloadSnapshot,
) -> Result<Vec<String>, WorkloadError> {
    let (mut started, mut tries) = (Vec::new(), 1);
    snapshot = reload_systemd_if_units_appeared(context, record, snapshot).await?;
    for _ in 0..MAX_WORKLOAD_START_PASSES {
        if workloads_to_start(record, &snapshot.observed).is_empty() {
            return Ok(started);
        }
        // Leave units that failed during the boot for a later retry, because they may be slow to
        // fail again.
        let late: Vec<String> = snapshot.observed.newly_failed_boot_units(record).collect();
        let due = |name: &str| !late.iter().any(|late| late == name);
        let up =
            run_workload_start_pass(context, record, &snapshot, &due, TOTAL_UNIT_START_TIMEOUT)
                .await?;
        let stuck = up.is_empty();
        started.extend(up);
        if stuck {
            break;
        }
        snapshot = observe_with_stop_reasons(context, record).await?;
    }
    while context.systemd.runtime_dir().is_some() && tries < MAX_USER_WORKLOAD_START_ATTEMPTS {
        snapshot = observe_with_stop_reasons(context, record).await?;
        let down = workloads_to_start(record, &snapshot.observed);
        if down.is_empty() {
            break;
        }
        if down.iter().any(|name| is_workload_start_retry_due(context, name)) {
            tries += 1;
            let due = |name: &str| is_workload_start_retry_due(context, name);
            started.extend(
                run_workload_start_pass(context, record, &snapshot, &due, TOTAL_UNIT_START_TIMEOUT)
                    .await?,
            );
        }
        sleep(WORKLOAD_POLL_INTERVAL).await;
    }
    Ok(started)
}

/// Reloads systemd if unit files have appeared since it last read them, for example on an
/// application's own disk. Returns an up-to-date snapshot.
async fn reload_systemd_if_units_appeared(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    snapshot: WorkloadSnapshot,
) -> Result<WorkloadSnapshot, WorkloadError> {
    if !snapshot.observed.needs_daemon_reload(record)
        || !is_workload_start_retry_due(context, DAEMON_RELOAD_ATTEMPT_KEY)
    {
        return Ok(snapshot);
    }
    info!("unit files have appeared since systemd last read them: reloading systemd");
    context.lock_restore_progress().tries.record_attempt(
        DAEMON_RELOAD_ATTEMPT_KEY,
        None,
        clock::monotonic_now(),
    );
    context.systemd.daemon_reload().await?;
    observe_with_stop_reasons(context, record).await
}

/// Starts the workloads that are down and match `due`, in their original order. Returns those that
/// came up.
async fn run_workload_start_pass(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    snapshot: &WorkloadSnapshot,
    due: &impl Fn(&str) -> bool,
    limit: Duration,
) -> Result<Vec<String>, WorkloadError> {
    let now = &snapshot.observed;
    let deadline = Instant::now() + limit;
    let units = units_needing_start(record, now).filter(|name| due(name)).collect::<Vec<_>>();
    let indices = 0..record.containers.len();
    let indices = indices.filter(|at| container_needs_start(&record.containers[*at], now));
    let indices = indices.filter(|at| due(&record.containers[*at].to_string())).collect::<Vec<_>>();
    let (mut started, mut ends) = (Vec::new(), BTreeMap::new());
    for wave in group_into_waves(record, &units, &indices) {
        match wave {
            StartWave::Units(names) => {
                let left = deadline.saturating_duration_since(Instant::now());
                ends.extend(context.systemd.start_units(&names, left).await?);
            }
            StartWave::Containers(indices) => {
                started.extend(start_containers(context, snapshot, record, &indices).await);
            }
        }
    }
    started.extend(confirm_started_units_are_up(context, ends).await?);
    // Look for leftover containers of all failing units, including those that had failed earlier
    // and that systemd keeps restarting.
    let failing = context.systemd.failing_units().await?;
    let failing = failing.into_values().filter(|unit| due(&unit.name)).collect::<Vec<_>>();
    let cleared = remove_failing_units_containers(context, record, &failing).await;
    if !cleared.is_empty() {
        let ends = context.systemd.start_units(&cleared, TOTAL_UNIT_START_TIMEOUT).await?;
        started.extend(confirm_started_units_are_up(context, ends).await?);
    }
    Ok(started)
}

/// Returns the names of all workloads that lockkeeper would start now.
pub(crate) fn workloads_to_start(
    record: &WorkloadRecord,
    now: &ObservedWorkloads,
) -> BTreeSet<String> {
    let containers =
        record.containers.iter().filter(|container| container_needs_start(container, now));
    let mut down: BTreeSet<String> = units_needing_start(record, now).collect();
    down.extend(containers.map(ToString::to_string));
    down.extend(now.needs_daemon_reload(record).then(|| DAEMON_RELOAD_ATTEMPT_KEY.to_owned()));
    down
}

fn container_needs_start(container: &RecordedContainer, now: &ObservedWorkloads) -> bool {
    container.restore != RestoreMode::No
        && matches!(now.container_state(container), WorkloadState::Down(_))
}

/// Returns whether a container is down and has an auto-generated name.
fn is_unnamed_container_down(container: &RecordedContainer, now: &ObservedWorkloads) -> bool {
    is_generated_container_name(&container.name)
        && matches!(now.container_state(container), WorkloadState::Down(_))
}

/// Polls until every required container with its own health timeout is healthy or has timed out.
async fn await_required_containers_healthy(
    context: &ExecutorContext,
    record: &WorkloadRecord,
) -> Result<WorkloadSnapshot, WorkloadError> {
    let deadline = Instant::now() + MAX_HEALTH_TIMEOUT;
    loop {
        let snapshot = observe_workloads(context, record).await?;
        let is_pending = |c: &&RecordedContainer| {
            c.restore == RestoreMode::Required && snapshot.observed.may_become_healthy(c)
        };
        if record.containers.iter().find(is_pending).is_none() || Instant::now() >= deadline {
            return Ok(snapshot);
        }
        sleep(WORKLOAD_POLL_INTERVAL).await;
    }
}

/// Polls until systemd and the container engines have finished starting workloads, or until
/// `deadline`.
async fn await_automatic_workload_starts(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    deadline: Instant,
) -> Result<WorkloadSnapshot, WorkloadError> {
    loop {
        let state = context.systemd.system_state().await?;
        let booting = matches!(state.as_str(), "initializing" | "starting");
        let late = Instant::now() >= deadline;
        // Skip the workload scan during the boot, to avoid slowing the boot down.
        if !booting || late {
            let snapshot = observe_workloads(context, record).await?;
            if late || !is_automatic_start_pending(record, &snapshot.observed) {
                return Ok(snapshot);
            }
        }
        let pause = if booting { BOOT_FINISHED_POLL_INTERVAL } else { WORKLOAD_POLL_INTERVAL };
        sleep(pause.min(deadline.saturating_duration_since(Instant::now()))).await;
    }
}

/// Returns whether systemd or a container engine is still going to start a recorded workload. An
/// engine responds only after it has started its boot-time containers, so a container that is down
/// by then, such as one that a hook stopped, is not waited for.
fn is_automatic_start_pending(record: &WorkloadRecord, now: &ObservedWorkloads) -> bool {
    let mut units = record.units.iter().filter(|u| u.restore != RestoreMode::No);
    let mut containers = record.containers.iter().filter(|c| c.restore != RestoreMode::No);
    units.any(|unit| {
        matches!(now.unit_state(unit), WorkloadState::InTransition(_) | WorkloadState::Starting(_))
    }) || containers
        .any(|container| matches!(now.container_state(container), WorkloadState::InTransition(_)))
}

/// Returns the units that nothing else will start: recorded units that are down, and units that
/// failed during the boot.
fn units_needing_start<'a>(
    record: &'a WorkloadRecord,
    now: &'a ObservedWorkloads,
) -> impl Iterator<Item = String> + 'a {
    let is_down = |unit: &&RecordedUnit| matches!(now.unit_state(unit), WorkloadState::Down(_));
    restorable_units(record)
        .filter(is_down)
        .map(|unit| unit.name.clone())
        .chain(now.newly_failed_boot_units(record))
}

/// Returns the recorded units that lockkeeper may start. Units that need a manually mounted file
/// system are excluded, because starting them would mount it.
fn restorable_units(record: &WorkloadRecord) -> impl Iterator<Item = &RecordedUnit> {
    record.units.iter().filter(|unit| unit.restore != RestoreMode::No && unit.mounts.is_none())
}

/// Removes the leftover containers of failing units, and returns the units that can now start.
async fn remove_failing_units_containers(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    failing: &[SystemdUnit],
) -> Vec<String> {
    let mut cleared = Vec::new();
    for unit in failing
        .iter()
        .filter(|unit| restorable_units(record).any(|recorded| recorded.name == unit.name))
    {
        if leftover::remove_leftover_containers(context, record, unit).await {
            cleared.push(unit.name.clone());
        }
    }
    cleared
}

/// Waits briefly, then returns the started units that are up. Stores the start errors of the
/// others.
async fn confirm_started_units_are_up(
    context: &ExecutorContext,
    ends: BTreeMap<String, UnitJobOutcome>,
) -> Result<Vec<String>, WorkloadError> {
    if ends.is_empty() {
        return Ok(Vec::new());
    }
    sleep(UNIT_SETTLE_DELAY).await;
    let names: Vec<String> = ends.keys().cloned().collect();
    let units = context.systemd.read_units(&names).await?;
    let mut started = Vec::new();
    for (name, end) in ends {
        let active = units.get(&name).map_or_default(|unit| unit.active.as_str());
        let up = matches!(active, "active" | "activating" | "reloading");
        // Do not store a plain `done` or `failed` job result: the unit's own state already shows
        // the failure.
        let is_uninformative =
            end == UnitJobOutcome::Done || end == UnitJobOutcome::Failed("failed".to_owned());
        let message = (!up && !is_uninformative).then(|| end.to_string());
        context.lock_restore_progress().tries.record_attempt(
            &name,
            message.as_deref(),
            clock::monotonic_now(),
        );
        if up {
            started.push(name);
        } else {
            warn!("{name} could not be started: {end}, and it is {active}");
            // If a false condition prevents the next start too, the failure reason can name it.
            if active == "inactive"
                && let Err(error) = context.systemd.keep_unit_loaded(&name).await
            {
                debug!("{error}");
            }
        }
    }
    Ok(started)
}

fn log_removed_workloads(record: &WorkloadRecord, now: &ObservedWorkloads) {
    let units = record.units.iter().map(|u| now.unit_state(u));
    let containers = record.containers.iter().map(|c| now.container_state(c));
    for state in units.chain(containers) {
        if let WorkloadState::Gone(text) = state {
            warn!("{text}: it ran before the update, but its absence does not count as a failure");
        }
    }
}
