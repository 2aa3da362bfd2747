//! Checks that the node's workloads and health checks are as healthy as before the update.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lockkeeper_containers as containers;
use lockkeeper_core::{
    glob::matches_any_glob,
    health::{HealthReport, StartingWorkload, is_system_unit},
    packages::plan::PlanId,
    reason::Reason,
    reboot::stale::StaleUnitAction,
};
use lockkeeper_host::{accounts::UnixCredentials, clock, error_quote, node, processes};
use lockkeeper_systemd::unit_failures::UnitFailure;
use lockkeeper_workloads::{
    baseline::{BaselineFact, program::Comeback},
    check,
    fail_fast::{FailureStreaks, LOADER_ERROR_LIMIT},
    record::{SystemdUnit, Units, WorkloadRecord},
    remote_commands::{self, Callers},
    restore_policy::RestoreMode,
    rootless::WorkloadHealth,
    running_jobs,
    stop_reason::has_last_run_succeeded,
    workload_state::{
        ContainerMap, ObservedWorkloads, RestartCounts, find_newly_restarted_workloads,
    },
};
use tracing::warn;

use super::{
    attribution::{Attribution, SuspectPackageCache},
    checks, losses,
    observe::{observe_with_stop_reasons, observe_workloads},
    programs, record_file,
    restore::workloads_to_start,
    resurrected, still_down, users,
};
use crate::{
    baseline::{self, BaselineReport, BaselineViolation},
    context::ExecutorContext,
    conversions::or_dbus_failed_error,
    error::WorkloadError,
    reboot::stale,
    snaps,
};

/// The maximum number of failed units whose journal output is quoted in a health report.
const MAX_UNITS_WITH_JOURNAL_QUOTE: usize = 5;
const PREVIOUS_ATTEMPT_AGE: Duration = Duration::from_secs(30);
const PREVIOUS_ATTEMPT_LINES: usize = 4;

/// Returns the workloads that are still starting, including users' workloads. Uses the workload
/// record if there is one.
pub async fn list_still_starting_workloads(
    context: &ExecutorContext,
) -> Result<Vec<StartingWorkload>, WorkloadError> {
    Ok(match record_file::load_workload_record(context)? {
        Some(record) => {
            verify_system_and_user_workloads(
                context,
                &context.apply_restore_exemptions(record).await,
            )
            .await?
            .awaited
        }
        None => starting_units_without_record(context).await?,
    })
}

/// Describes the running jobs and deployments that a drain would interrupt.
pub async fn busy_workloads(context: &ExecutorContext) -> Result<Vec<String>, WorkloadError> {
    let mut units = context.systemd.transitioning_units().await?;
    units.extend(context.systemd.units_started_by_timers().await?);
    let waiting = find_callers(Duration::ZERO)?.waiting_units;
    units.retain(|name, _| !matches_any_glob(&context.ignore, name) && !waiting.contains(name));
    // A user from a directory service is not in `/etc/passwd`, but logind knows the names of users
    // with lingering enabled.
    let lingering = if context.users.is_empty() {
        Vec::new()
    } else {
        context.systemd.lingering_users().await?
    };
    let may_delay = |user: &UnixCredentials| {
        let name = lingering.iter().find(|one| one.uid == user.uid).map(|one| one.name.clone());
        let name = name.or_else(|| node::user_name_of_uid(user.uid));
        containers::has_engine_access(user)
            || name.is_some_and(|name| matches_any_glob(&context.users, &name))
    };
    let mut others = programs::find_cron_jobs(context)?;
    others.extend(
        processes::find_running_compose_deployment(may_delay).map_err(WorkloadError::Processes)?,
    );
    let jobs =
        running_jobs::describe_jobs_delaying_update(&units, &others, clock::wall_clock_now());
    Ok([jobs, snaps::describe_running_changes(context).await].concat())
}

async fn verify_system_and_user_workloads(
    context: &ExecutorContext,
    record: &WorkloadRecord,
) -> Result<WorkloadHealth, WorkloadError> {
    let mut all = verify_recorded_workloads(context, record).await?;
    users::verify_all_users_workloads(context, record, &mut all).await?;
    if !all.awaited.is_empty() {
        let callers = find_callers(Duration::ZERO).unwrap_or_default();
        all.awaited.retain(|starting| !callers.excuses(starting));
    }
    Ok(all)
}

/// Returns the units that are still starting when there is no workload record. No workload is
/// required then, but starting units should still not be interrupted.
async fn starting_units_without_record(
    context: &ExecutorContext,
) -> Result<Vec<StartingWorkload>, WorkloadError> {
    let mut units = context.systemd.transitioning_units().await?;
    units.retain(|name, _| !matches_any_glob(&context.ignore, name));
    let record = WorkloadRecord::new(String::new(), clock::wall_clock_now(), &Units::new(), &[]);
    Ok(ObservedWorkloads {
        units,
        observed_at: Some(clock::wall_clock_now()),
        ..ObservedWorkloads::default()
    }
    .starting_workloads(&record))
}

/// Compares the node's workloads with the record and runs the health checks. Without a record, new
/// failures cannot be told from old ones, so only restart loops between two calls and failing
/// health checks are reported.
/// Also returns the facts of the baseline that do not hold, and notes what the cycle would lose if it ended now.
pub(crate) async fn verify_workloads_and_health_checks(
    context: &ExecutorContext,
    plan: Option<&PlanId>,
) -> Result<(HealthReport, Vec<BaselineViolation>), WorkloadError> {
    let record = record_file::load_workload_record(context)?;
    let (mut edited, mut unmounted) = (BTreeMap::new(), BTreeSet::new());
    let (mut all, baseline, known) = if let Some(record) = record {
        let record = context.apply_restore_exemptions(record).await;
        let all = verify_system_and_user_workloads(context, &record).await?;
        let baseline = baseline::check_network_baseline(context, &record, &all.running, plan).await;
        unmounted = &record.lost - &all.running;
        edited.extend(record.units.into_iter().filter_map(|unit| Some((unit.name, unit.edited?))));
        (all, baseline, record.checks)
    } else {
        warn!(
            "there is no workload record: checking only for restart loops and running the health checks"
        );
        let restarts = workload_restart_counts(context, ContainerMap::new()).await?;
        let awaited = starting_units_without_record(context).await?;
        let all = WorkloadHealth { restarts, awaited, ..WorkloadHealth::default() };
        (all, BaselineReport::default(), Vec::new())
    };
    let owners = baseline.violations.iter().map(|BaselineViolation { fact, .. }| {
        fact.owning_workload().map(str::to_owned).or_else(|| fact.guest().map(ToString::to_string))
    });
    let mut workloads: Option<BTreeSet<String>> =
        owners.chain(all.missing.iter().cloned().map(Some)).collect();
    all.missing.extend(baseline.violations.iter().map(|violation| violation.fact.name()));
    all.failing.extend(baseline.violations.iter().map(|violation| violation.text.clone()));
    all.failing.extend(baseline.problems);
    let found = checks::run_health_checks(context).await;
    all.missing.extend(check::failed_health_check_names(&found, &known));
    let checks = check::health_check_failure_messages(&found, &known);
    let before = context.replace_restart_counts(all.restarts.clone());
    if let Some(before) = before {
        let restarted =
            find_newly_restarted_workloads(&before, &all.restarts, &all.ignored_restarts);
        if let Some(workloads) = &mut workloads {
            workloads.extend(restarted.iter().map(|(name, _)| name.clone()));
        }
        all.missing.extend(restarted.iter().map(|(name, _)| name.clone()));
        all.failing.extend(restarted.into_iter().map(|(_, sentence)| sentence));
    }
    all.failing.extend(checks);
    if !all.awaited.is_empty() {
        // A workload that is still starting may be the reason why the others fail.
        let mut state = context.baseline_state.lock().await;
        state.engines_to_repair.clear();
        state.stopped_guests.clear();
        state.lacks_firewall = false;
        state.streaks = FailureStreaks::default();
    }
    let mut report = HealthReport {
        failing: all.failing.into_iter().map(Reason::from).collect(),
        missing: all.missing,
        awaited: all.awaited,
        ..HealthReport::default()
    };
    for (user, why) in all.unchecked {
        report.add_unchecked(&user, format!("cannot inspect the workloads of {user}: {why}"));
    }
    append_journal_errors_to_failures(context, &mut report).await;
    report.details.workloads = workloads.unwrap_or_default();
    let may_follow = |fact: &BaselineFact| {
        fact.program().is_some_and(|program| program.comeback == Comeback::Likely)
    };
    let lost = baseline.lost.iter().filter(|fact| !may_follow(fact)).map(BaselineFact::name);
    report.details.lost = lost.chain(unmounted.clone()).collect();
    let guests = losses::load(context).expected_again();
    if !guests.is_empty() {
        report.details.lost.extend(still_down::find_down(context, &guests).await?);
    }
    edited.retain(|name, _| report.details.workloads.contains(name));
    report.details.edited = edited.keys().cloned().collect();
    let edited = edited
        .into_iter()
        .map(|(name, file)| (name, format!("{file} was edited after its last start")));
    for (owner, clause) in baseline.port_holders.into_iter().chain(edited) {
        if let Some(text) =
            report.failing.iter_mut().find(|text| is_message_about_workload(text, &owner))
        {
            *text = text.clone().and(format!("; {clause}"));
        }
    }
    let violated = baseline.violations.iter().map(|violation| violation.fact.clone());
    let names = baseline.lost.iter().map(BaselineFact::name).chain(unmounted);
    let names: Vec<String> = names.chain(report.missing.clone()).collect();
    // A full disk must not hide the report.
    let _ = or_dbus_failed_error(losses::edit(context, |losses| {
        losses.note_health_check(&names, violated.chain(baseline.lost).collect());
    }));
    Ok((report, baseline.violations))
}

/// Returns the recorded services that have started or stopped since the record was taken.
pub(crate) async fn find_restarted_services(
    context: &ExecutorContext,
) -> Result<BTreeSet<String>, WorkloadError> {
    let Some(record) = record_file::load_workload_record(context)? else { return Ok([].into()) };
    let names: Vec<String> = record.units.into_iter().map(|unit| unit.name).collect();
    let mut units = context.systemd.read_units(&names).await?;
    units.retain(|_, unit| {
        unit.kind() == "service" && unit.last_start.max(unit.stopped_at) > Some(record.taken)
    });
    Ok(units.into_keys().collect())
}

fn is_message_about_workload(message: &str, workload: &str) -> bool {
    message.strip_prefix(workload).is_some_and(|rest| rest.starts_with(' '))
}

/// Adds to `report` which packages of `plan` may have caused its failures, and whether one of them,
/// or a fact of the baseline, keeps failing in the same way.
pub(crate) async fn attribute_failures_to_packages(
    context: &ExecutorContext,
    cache: &mut SuspectPackageCache,
    plan: &PlanId,
    report: &mut HealthReport,
    violations: &[BaselineViolation],
) {
    let mut affected = report.missing.clone();
    affected.extend(violations.iter().filter_map(|violation| match &violation.fact {
        BaselineFact::ContainerStart { engine } => Some(format!("a new container ({engine})")),
        fact => fact.owning_workload().map(Into::into),
    }));
    let found = cache.get(context, plan, &affected).await;
    let changed = found.map_or_default(Attribution::changed_units);
    if let Some(found) = found {
        (report.suspects, report.suspect_packages) = found.direct_suspects().into_iter().unzip();
        report.details.dependencies = found.used.upgraded_dependencies(&found.plan);
    }
    // The programs of a user's workload are unknown. A container depends only on its engine, and a guest has its own system.
    let is_changed = |name: &&String| {
        let is_tied = if name.starts_with("container ") {
            !report.suspects.is_empty()
        } else {
            !is_system_unit(name) && !name.starts_with("guest ")
        };
        found.is_none() || is_tied || changed.contains(*name)
    };
    report.details.changed = report.details.workloads.iter().filter(is_changed).cloned().collect();
    let mut errors = Vec::new();
    for unit in report.missing_units().filter(|unit| changed.contains(*unit)) {
        errors.push((unit.clone(), last_journal_error_of_unit(context, unit).await));
    }
    let lasting = violations.iter().filter(|violation| !violation.may_come_late);
    errors.extend(lasting.map(|violation| (violation.fact.name(), violation.text.clone())));
    let touched = found.map_or_default(Attribution::touched_units);
    let recent = context
        .systemd
        .unit_failures_since(clock::wall_clock_now() - PREVIOUS_ATTEMPT_AGE, None)
        .await;
    let is_unloadable = |unit: &&String| {
        touched.contains(*unit) && recent.last.get(*unit) == Some(&UnitFailure::NotLoadable)
    };
    let unloadable: Vec<_> = report
        .missing_units()
        .filter(is_unloadable)
        .map(|unit| (format!("loading {unit}"), String::new()))
        .collect();
    report.conclusive = context.keeps_failing_alike(&errors, Duration::MAX).await
        || context.keeps_failing_alike(&unloadable, LOADER_ERROR_LIMIT).await;
}

/// Returns the error that a unit has printed since its last start, or an empty string.
async fn last_journal_error_of_unit(context: &ExecutorContext, unit: &str) -> String {
    let lines = error_quote::ERROR_SEARCH_TAIL_LINES;
    let output = context.systemd.unit_log_tail_since_start(unit, Duration::ZERO, lines).await;
    error_quote::extract_error_from_output(&output.unwrap_or_default().lines().collect::<Vec<_>>())
}

/// In a restart loop, the latest attempt may have printed nothing yet, or may have been refused. The lines
/// before it can also be from the old version, so they count only from one that says that it is an error.
async fn error_of_previous_attempt(context: &ExecutorContext, unit: &str) -> String {
    let tail = context
        .systemd
        .unit_log_tail_since_start(unit, PREVIOUS_ATTEMPT_AGE, PREVIOUS_ATTEMPT_LINES)
        .await;
    let lines = tail.iter().flat_map(|tail| tail.lines());
    let error: Vec<&str> = lines.skip_while(|line| !error_quote::is_error_line(line)).collect();
    error_quote::extract_error_from_output(&error)
}

/// Appends an error from the journal to the messages of the first failed units. Those messages move
/// to the front, because the failure reason has room for only a few.
async fn append_journal_errors_to_failures(context: &ExecutorContext, report: &mut HealthReport) {
    let units: Vec<String> =
        report.missing_units().take(MAX_UNITS_WITH_JOURNAL_QUOTE).cloned().collect();
    for unit in units.iter().rev() {
        // Quote only failed and starting units: the last log lines of a unit that was merely stopped are not an
        // error.
        let starts = [
            format!("{unit} is failed"),
            format!("{unit} waits to be restarted"),
            format!("{unit} is activating"),
        ];
        let is_failure = |sentence: &Reason| starts.iter().any(|start| sentence.starts_with(start));
        let Some(index) = report.failing.iter().position(is_failure) else { continue };
        let is_starting = report.failing[index].starts_with(&starts[2]);
        let mut error = if is_starting {
            String::new()
        } else {
            last_journal_error_of_unit(context, unit).await
        };
        if error.is_empty() {
            error = error_of_previous_attempt(context, unit).await;
        }
        if !error.is_empty() {
            let sentence = report.failing.remove(index);
            report.failing.insert(0, sentence.quoting(&error));
        }
    }
}

/// Verifies the recorded workloads of the system, or of one user in a per-user helper.
pub(crate) async fn verify_recorded_workloads(
    context: &ExecutorContext,
    record: &WorkloadRecord,
) -> Result<WorkloadHealth, WorkloadError> {
    let snapshot = observe_with_stop_reasons(context, record).await?;
    if snapshot.observed.unreachable_engines.is_empty() {
        resurrected::handle_resurrected_containers(context, record, &record.silent_engines).await;
    }
    let failing = snapshot.observed.failure_messages(record);
    let (awaited, missing) = (
        snapshot.observed.starting_workloads(record),
        snapshot.observed.missing_workload_names(record),
    );
    let running = snapshot.observed.running_required_workloads(record);
    // Optional workloads are retried only while a required one is failing and the node has to wait
    // anyway.
    let due = if failing.is_empty() {
        BTreeSet::new()
    } else {
        workloads_to_start(record, &snapshot.observed)
    };
    context.lock_restore_progress().down = due;
    // Collect the workloads to exempt from restart-loop detection. Units that fail now are already
    // reported or excused.
    let mut known = record.failing.clone();
    let lenient = record.units.iter().filter(|unit| unit.restore != RestoreMode::Required);
    known.extend(lenient.map(|unit| unit.name.clone()));
    // Workloads that were already in a restart loop before the update are exempt too.
    let restless = record.units.iter().filter(|unit| unit.in_restart_loop);
    known.extend(restless.map(|unit| unit.name.clone()));
    let restless = record.containers.iter().filter(|container| container.in_restart_loop);
    known.extend(restless.map(ToString::to_string));
    let workers = record.units.iter().filter(|unit| snapshot.observed.may_exit_by_design(unit));
    let mut workers: Vec<String> = workers.map(|unit| unit.name.clone()).collect();
    let mut containers = snapshot.observed.containers;
    for lenient in record.containers.iter().filter(|c| c.restore != RestoreMode::Required) {
        containers.remove(&(lenient.engine, lenient.name.clone()));
    }
    known.extend(
        snapshot.observed.units.into_values().filter(SystemdUnit::is_failing).map(|unit| unit.name),
    );
    let restarts = workload_restart_counts(context, containers).await?;
    workers.retain(|name| restarts.contains_key(name));
    let events = context.systemd.unit_journal_events(None, &workers).await;
    known.extend(workers.into_iter().filter(|name| has_last_run_succeeded(&events, name)));
    Ok(WorkloadHealth {
        failing,
        restarts,
        ignored_restarts: known,
        awaited,
        missing,
        running,
        unchecked: Vec::new(),
    })
}

/// Returns how often each service and container has been restarted automatically.
async fn workload_restart_counts(
    context: &ExecutorContext,
    containers: ContainerMap,
) -> Result<RestartCounts, WorkloadError> {
    let mut now: RestartCounts = context.systemd.auto_restart_counts().await?;
    now.retain(|name, _| !matches_any_glob(&context.ignore, name));
    for ((engine, name), container) in containers {
        now.insert(engine.workload_name(&name), container.restarts);
    }
    Ok(now)
}

/// Like [`find_callers`], with the jobs that a reboot waits for. Jobs that cannot be read delay nothing.
pub async fn find_callers_and_jobs(
    context: &ExecutorContext,
    limit: Duration,
) -> Result<Callers, WorkloadError> {
    let callers = find_callers(limit)?;
    let Ok(Some(record)) = record_file::load_workload_record(context) else { return Ok(callers) };
    let mut units = context.systemd.units_started_by_timers().await.unwrap_or_default();
    let waiting = &callers.waiting_units;
    units.retain(|name, _| !matches_any_glob(&context.ignore, name) && !waiting.contains(name));
    let cron = programs::find_cron_jobs(context).unwrap_or_default();
    let jobs =
        running_jobs::describe_jobs_delaying_reboot(units, &cron, &record, clock::wall_clock_now());
    Ok(Callers { jobs, ..callers })
}

/// Returns the jobs that a reboot would wait for, if a restore would restart or start anything. After a reboot or a
/// failure, it must not wait.
pub async fn find_endangered_jobs(context: &ExecutorContext) -> Result<Vec<String>, WorkloadError> {
    let jobs = find_callers_and_jobs(context, Duration::ZERO).await?.jobs;
    if jobs.is_empty() {
        return Ok(jobs);
    }
    let boot = context.systemd.current_boot_id().await?.0;
    let record = record_file::load_workload_record(context)?;
    let Some(record) = record.filter(|record| record.boot_id == boot) else {
        return Ok(Vec::new());
    };
    let record = context.apply_restore_exemptions(record).await;
    let now = observe_workloads(context, &record).await?.observed;
    let has_failed = |unit: &SystemdUnit| unit.is_failing() && !record.failing.contains(&unit.name);
    if now.units.values().any(has_failed) {
        return Ok(Vec::new());
    }
    // The scan for replaced files also runs configuration tests, so it comes last.
    let would_disturb = !workloads_to_start(&record, &now).is_empty() || {
        let stale = stale::report_stale_services(context).await?;
        stale.units_with_action(StaleUnitAction::Restart).next().is_some()
    };
    Ok(if would_disturb { jobs } else { Vec::new() })
}

/// Finds who waits for a cycle, and the commands over SSH that are younger than `limit`.
fn find_callers(limit: Duration) -> Result<Callers, WorkloadError> {
    let all = processes::list_processes().map_err(WorkloadError::Processes)?;
    Ok(remote_commands::find_callers(&all, limit, clock::wall_clock_now()))
}
