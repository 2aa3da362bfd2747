//! `Verify`: is the node as good as it was?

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

/// The journal is read for this many failed units.
const QUOTED_UNITS: usize = 5;

/// What is still starting, the users' included, by the record if there is one.
pub async fn awaited(context: &Context) -> Result<Vec<Awaited>, WorkloadError> {
    Ok(match record_file::load(context)? {
        Some(record) => judge_all(context, &context.spared(record).await).await?.awaited,
        None => awaited_in_general(context).await?,
    })
}

/// What is at work now, and would be cut off by a disturbance: sentences.
pub async fn at_work(context: &Context) -> Result<Vec<String>, WorkloadError> {
    let mut units = context.systemd.under_way().await?;
    units.retain(|name, _| !any_matches(&context.ignore, name));
    // A user from a directory service has no name in /etc/passwd, but logind knows those who linger.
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

/// Without a record nothing is missed, and what is still starting is not interrupted all the same.
async fn awaited_in_general(context: &Context) -> Result<Vec<Awaited>, WorkloadError> {
    let mut units = context.systemd.under_way().await?;
    units.retain(|name, _| !any_matches(&context.ignore, name));
    let record = Record::of(String::new(), clock::wall(), &Units::new(), &[]);
    Ok(Observed { units, at: Some(clock::wall()), ..Observed::default() }.awaited(&record))
}

/// Compares the node with the record. Without a record nobody can tell a new failure from an old
/// one: then only what restarts over and over between two calls is seen, and what the admin's checks say.
pub async fn verify(context: &Context) -> Result<HealthReport, WorkloadError> {
    let record = record_file::load(context)?;
    let (mut all, known) = if let Some(record) = record {
        let record = context.spared(record).await;
        (judge_all(context, &record).await?, record.checks)
    } else {
        warn!(
            "there is no record: looked for services that keep restarting, and made the admin's checks"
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

/// Adds their own errors to the sentences of the first failed units. These sentences move to the front, because
/// a failure's reason has room for only a few.
async fn quote_errors(context: &Context, report: &mut HealthReport) {
    let units: Vec<String> = report.missing_units().take(QUOTED_UNITS).cloned().collect();
    for unit in units.iter().rev() {
        // The last lines of a unit that was stopped are no error.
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

/// What is wrong with the workloads of the system, or of the user whose process this is.
pub(crate) async fn judge(context: &Context, record: &Record) -> Result<Judgement, WorkloadError> {
    let seen = look_closely(context, record).await?;
    let failing = seen.observed.failing(record);
    let (awaited, missing) = (seen.observed.awaited(record), seen.observed.missing(record));
    // What need not be back is tried for as long as the node has to wait anyway.
    let due = if failing.is_empty() { BTreeSet::new() } else { down(record, &seen.observed) };
    context.bringing().down = due;
    // Units that fail now have their sentence, or are excused.
    let mut known = record.failing.clone();
    let lenient = record.units.iter().filter(|unit| unit.restore != Restore::Required);
    known.extend(lenient.map(|unit| unit.name.clone()));
    // What restarted over and over before is excused, too.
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

/// How often each of what runs was restarted by itself.
async fn restarts(context: &Context, containers: Containers) -> Result<Restarts, WorkloadError> {
    let mut now: Restarts = context.systemd.restarts().await?;
    now.retain(|name, _| !any_matches(&context.ignore, name));
    for ((engine, name), container) in containers {
        now.insert(format!("container {name} ({engine})"), container.restarts);
    }
    Ok(now)
}
