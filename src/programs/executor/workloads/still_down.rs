//! Measures between cycles whether something that has failed works again.

use std::collections::BTreeSet;

use lockkeeper_core::{
    cycle::service::ServiceReport, glob::matches_any_glob, health::is_system_unit,
};
use lockkeeper_workloads::{
    check,
    container::ContainerEngine,
    record::{SystemdUnit, WorkloadRecord},
    rootless::{prefix_with_user, split_user_prefix},
};

use super::{checks, losses, record::build_current_workload_record, users};
use crate::{baseline, context::ExecutorContext, error::WorkloadError};

/// Adds what is still lost to `report`.
pub(super) async fn report_losses(
    context: &ExecutorContext,
    report: &mut ServiceReport,
) -> Result<(), WorkloadError> {
    let mut losses = losses::load(context);
    let down = find_down(context, &losses.names()).await?;
    let back = &losses.names() - &down;
    losses::edit(context, |stored| stored.keep_only(&(&stored.names() - &back)))?;
    losses.keep_only(&down);
    // A service in a restart loop looks as if it were only starting, until it has failed often enough.
    let has_failed = report.faults.iter().any(|fault| fault.has_failed);
    let reported = if has_failed { report.failing.clone() } else { BTreeSet::new() };
    report.faults.extend(losses.faults(&reported));
    report.failing.extend(down);
    Ok(())
}

/// Returns those of the workloads, checks and facts `names` that do not work now. A unit or a check that a person
/// has removed, or has told lockkeeper to ignore, does not count.
pub(super) async fn find_down(
    context: &ExecutorContext,
    names: &BTreeSet<String>,
) -> Result<BTreeSet<String>, WorkloadError> {
    let (losses, ignored) = (losses::load(context), context.current_verify_settings().ignore);
    let (mut units, mut facts, mut others, mut health_checks) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for name in names {
        let local = split_user_prefix(name).map_or(name.as_str(), |(_, local)| local);
        let container = ContainerEngine::parse_workload_name(local).map(|(_, container)| container);
        match losses.fact(name) {
            _ if matches_any_glob(&context.ignore, container.unwrap_or(local)) => {}
            Some(fact) if fact.is_exempted_by(|name| matches_any_glob(&ignored, name)) => {}
            Some(fact) => facts.push(fact),
            None if is_system_unit(name) => units.push(name.clone()),
            None if container.is_some() || local != name => others.push(name),
            None => health_checks.push(name),
        }
    }
    let units = context.systemd.read_units(&units).await?.into_values();
    // A file system that was mounted by hand has no unit file.
    let is_down = |unit: &SystemdUnit| {
        unit.is_stopped_daemon() || (unit.kind() == "mount" && unit.active != "active")
    };
    let mut down: BTreeSet<String> = units.filter(is_down).map(|unit| unit.name).collect();
    if !health_checks.is_empty() {
        let failing =
            check::failed_health_check_names(&checks::run_health_checks(context).await, &[]);
        down.extend(failing.into_iter().filter(|name| health_checks.contains(&name)));
    }
    if !(facts.is_empty() && others.is_empty()) {
        let record = users::record_all_users_workloads(
            context,
            build_current_workload_record(context).await?,
        )
        .await?;
        let running = working_workloads(&record);
        down.extend(baseline::find_failing_facts(context, &record, &running, &facts).await);
        down.extend(others.into_iter().filter(|name| !running.contains(*name)).cloned());
    }
    Ok(down)
}

fn working_workloads(record: &WorkloadRecord) -> BTreeSet<String> {
    let mut names = record.workload_names();
    for container in record
        .containers
        .iter()
        .filter(|container| container.unhealthy || container.in_restart_loop)
    {
        names.remove(&container.to_string());
    }
    for (user, record) in &record.users {
        names.extend(working_workloads(record).iter().map(|name| prefix_with_user(user, name)));
    }
    names
}
