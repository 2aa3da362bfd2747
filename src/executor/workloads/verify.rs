//! The `Verify` method: checks that the node's workloads and health checks are as healthy as before
//! the update.

use std::collections::BTreeSet;

use lockkeeper_containers as containers;
use lockkeeper_core::{
    cycle::reason,
    glob::any_matches,
    workloads::{
        check,
        health::{Awaited, HealthReport},
        record::{Record, Unit, Units},
        restore_policy::Restore,
        rootless::Judgement,
        work,
        workload_state::{Containers, Observed, Restarts, restarted},
    },
};
use lockkeeper_host::{accounts::Credentials, clock, node, processes};
use tracing::warn;

use super::{checks, look::look_closely, record_file, restore::down, users};
use crate::{context::Context, error::WorkloadError};

/// The maximum number of failed units whose journal output is quoted in a health report.
const QUOTED_UNITS: usize = 5;

/// Returns the workloads that are still starting, including users' workloads. Uses the workload
/// record if there is one.
pub async fn awaited(context: &Context) -> Result<Vec<Awaited>, WorkloadError> {
    Ok(match record_file::load(context)? {
        Some(record) => judge_all(context, &context.spared(record).await).await?.awaited,
        None => awaited_in_general(context).await?,
    })
}

/// Describes the running jobs and deployments that a drain would interrupt.
pub async fn at_work(context: &Context) -> Result<Vec<String>, WorkloadError> {
    let mut units = context.systemd.under_way().await?;
    units.retain(|name, _| !any_matches(&context.ignore, name));
    // A user from a directory service is not in `/etc/passwd`, but logind knows the names of users
    // with lingering enabled.
    let lingering =
        if context.users.is_empty() { Vec::new() } else { context.systemd.lingering().await? };
    let may_delay = |user: &Credentials| {
        let name = lingering.iter().find(|one| one.uid == user.uid).map(|one| one.name.clone());
        let name = name.or_else(|| node::user_name(user.uid));
        containers::has_engine_access(user)
            || name.is_some_and(|name| any_matches(&context.users, &name))
    };
    let deployments = processes::deployments(may_delay).map_err(WorkloadError::Processes)?;
    Ok(work::at_work(&units, &deployments, clock::wall()))
}

async fn judge_all(context: &Context, record: &Record) -> Result<Judgement, WorkloadError> {
    let mut all = judge(context, record).await?;
    users::verify(context, record, &mut all).await?;
    Ok(all)
}

/// Returns the units that are still starting when there is no workload record. No workload is
/// required then, but starting units should still not be interrupted.
async fn awaited_in_general(context: &Context) -> Result<Vec<Awaited>, WorkloadError> {
    let mut units = context.systemd.under_way().await?;
    units.retain(|name, _| !any_matches(&context.ignore, name));
    let record = Record::of(String::new(), clock::wall(), &Units::new(), &[]);
    Ok(Observed { units, at: Some(clock::wall()), ..Observed::default() }.awaited(&record))
}

/// Compares the node's workloads with the record and runs the health checks. Without a record, new
/// failures cannot be told from old ones, so only restart loops between two calls and failing
/// health checks are reported.
pub async fn verify(context: &Context) -> Result<HealthReport, WorkloadError> {
    let record = record_file::load(context)?;
    let (mut all, known) = if let Some(record) = record {
        let record = context.spared(record).await;
        (judge_all(context, &record).await?, record.checks)
    } else {
        warn!(
            "there is no workload record: checking only for restart loops and running the health checks"
        );
        let restarts = restarts(context, Containers::new()).await?;
        let awaited = awaited_in_general(context).await?;
        (Judgement { restarts, awaited, ..Judgement::default() }, Vec::new())
    };
    let found = checks::look(context).await;
    all.missing.extend(check::failing_names(&found, &known));
    let checks = check::failing(&found, &known);
    let before = context.remember(all.restarts.clone());
    if let Some(before) = before {
        let restarted = restarted(&before, &all.restarts, &all.known);
        all.missing.extend(restarted.iter().map(|(name, _)| name.clone()));
        all.failing.extend(restarted.into_iter().map(|(_, sentence)| sentence));
    }
    all.failing.extend(checks);
    let mut report = HealthReport {
        failing: all.failing,
        missing: all.missing,
        awaited: all.awaited,
        ..HealthReport::default()
    };
    quote_errors(context, &mut report).await;
    Ok(report)
}

/// Appends an error from the journal to the messages of the first failed units. Those messages move
/// to the front, because the failure reason has room for only a few.
async fn quote_errors(context: &Context, report: &mut HealthReport) {
    let units: Vec<String> = report.missing_units().take(QUOTED_UNITS).cloned().collect();
    for unit in units.iter().rev() {
        // Quote only failed units: the last log lines of a unit that was merely stopped are not an
        // error.
        let starts = [format!("{unit} is failed"), format!("{unit} waits to be restarted")];
        let is_failure = |sentence: &String| starts.iter().any(|start| sentence.starts_with(start));
        let Some(index) = report.failing.iter().position(is_failure) else { continue };
        let output = context.systemd.output_since_start(unit, reason::SEARCHED_LINES).await;
        let error = reason::quote(&output.unwrap_or_default().lines().collect::<Vec<_>>());
        if !error.is_empty() {
            let sentence = report.failing.remove(index);
            report.failing.insert(0, format!("{sentence}: {error}"));
        }
    }
}

/// Verifies the recorded workloads of the system, or of one user in a per-user helper.
pub(crate) async fn judge(context: &Context, record: &Record) -> Result<Judgement, WorkloadError> {
    let seen = look_closely(context, record).await?;
    let failing = seen.observed.failing(record);
    let (awaited, missing) = (seen.observed.awaited(record), seen.observed.missing(record));
    // Optional workloads are retried only while a required one is failing and the node has to wait
    // anyway.
    let due = if failing.is_empty() { BTreeSet::new() } else { down(record, &seen.observed) };
    context.bringing().down = due;
    // Collect the workloads to exempt from restart-loop detection. Units that fail now are already
    // reported or excused.
    let mut known = record.failing.clone();
    let lenient = record.units.iter().filter(|unit| unit.restore != Restore::Required);
    known.extend(lenient.map(|unit| unit.name.clone()));
    // Workloads that were already in a restart loop before the update are exempt too.
    let restless = record.units.iter().filter(|unit| unit.restless);
    known.extend(restless.map(|unit| unit.name.clone()));
    let restless = record.containers.iter().filter(|own| own.restless);
    known.extend(restless.map(ToString::to_string));
    let mut containers = seen.observed.containers;
    for lenient in record.containers.iter().filter(|c| c.restore != Restore::Required) {
        containers.remove(&(lenient.engine, lenient.name.clone()));
    }
    known.extend(seen.observed.units.into_values().filter(Unit::failing).map(|unit| unit.name));
    Ok(Judgement {
        failing,
        restarts: restarts(context, containers).await?,
        known,
        awaited,
        missing,
    })
}

/// Returns how often each running unit and container has been restarted automatically.
async fn restarts(context: &Context, containers: Containers) -> Result<Restarts, WorkloadError> {
    let mut now: Restarts = context.systemd.restarts().await?;
    now.retain(|name, _| !any_matches(&context.ignore, name));
    for ((engine, name), container) in containers {
        now.insert(format!("container {name} ({engine})"), container.restarts);
    }
    Ok(now)
}
