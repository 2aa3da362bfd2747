//! Handles stale services, which still use files that an update replaced: reports them, restarts
//! them, or counts them as a reason to reboot.

use std::{collections::BTreeMap, time::Duration};

use lockkeeper_core::{
    error::format_error_chain,
    glob::matches_any_glob,
    health::Evidence,
    packages::plan::PlanId,
    reboot::stale::{
        AGENT_SYSTEMD_UNIT, SYSTEMD_MANAGER_UNIT, ServiceRestartFacts, StaleRestartMode,
        StaleRestartRules, StaleUnitAction, StaleUnitsReport, choose_stale_unit_action,
        name_user_service,
    },
    text::counted,
};
use lockkeeper_packages::plans::{self, TransactionDirection};
use lockkeeper_stale::{self as stale, restarted};
use lockkeeper_systemd::jobs::UnitJobOutcome;
use lockkeeper_workloads::baseline::program::{Comeback, Program};
use tracing::{info, warn};

use crate::{
    context::ExecutorContext,
    error::WorkloadError,
    workloads::{config_test, programs, record_file, user_protocol::RestartStep, users},
};

/// The total time allowed for restarting all stale services.
const STALE_SERVICES_RESTART_TIMEOUT: Duration = Duration::from_secs(300);
/// How long systemd may take to re-execute itself.
const REEXEC_TIMEOUT: Duration = Duration::from_secs(60);
const FAILED_SERVICE_START_TIMEOUT: Duration = Duration::from_secs(20);

/// Lists the services that use replaced files, with the action planned for each.
pub async fn report_stale_services(
    context: &ExecutorContext,
) -> Result<StaleUnitsReport, WorkloadError> {
    Ok(scan_stale_services(context).await?.0)
}

fn restart_rules(context: &ExecutorContext, mode: StaleRestartMode) -> StaleRestartRules {
    let (never, by_reboot) = (context.services.never.clone(), context.services.by_reboot.clone());
    let (ignore, users) = (context.ignore.clone(), context.users.clone());
    StaleRestartRules { mode, never, by_reboot, ignore, users }
}

async fn scan_stale_services(
    context: &ExecutorContext,
) -> Result<(StaleUnitsReport, BTreeMap<String, ServiceRestartFacts>), WorkloadError> {
    let rules = restart_rules(context, context.services.restart);
    let already_restarted = restarted::read_restarted_units(&context.restarted_file)?;
    let (mut report, facts) =
        stale::check_stale_processes(&context.systemd, &rules, &already_restarted).await?;
    let to_stop: Vec<String> = report
        .units_with_action(StaleUnitAction::Restart)
        .chain(report.units_with_action(StaleUnitAction::Reboot))
        .map(str::to_owned)
        .collect();
    let failures = config_test::failing_config_tests_of_units(context, &to_stop).await;
    report.skip_restarts(find_endangered_programs(context, &facts).await?);
    let of_users = report.user_services_to_restart();
    report.skip_restarts(users::restart_services(context, of_users, RestartStep::Foresee).await?);
    report.skip_restart_of_misconfigured(&failures);
    Ok((report, facts))
}

/// Returns the services whose restart would end a program, perhaps for good, each with a sentence that names it.
async fn find_endangered_programs(
    context: &ExecutorContext,
    facts: &BTreeMap<String, ServiceRestartFacts>,
) -> Result<BTreeMap<String, String>, WorkloadError> {
    let services =
        facts.iter().filter(|(_, facts)| !facts.spares_children).map(|(name, _)| name.clone());
    let found =
        programs::find_in_services(context, &services.collect::<Vec<_>>()).await?.into_iter();
    let unlikely = found.filter(|program| program.comeback == Comeback::Unlikely);
    let describe = |program: Program| {
        let why = format!("it may not start {} again; restart it yourself", program.name());
        Some((program.service?, why))
    };
    Ok(unlikely.filter_map(describe).collect())
}

/// Determines whether a reboot is needed because a stale service cannot be restarted. A failed or
/// incomplete scan yields `Unknown`, never `No`.
#[must_use]
pub fn stale_services_reboot_evidence(
    report: &Result<StaleUnitsReport, WorkloadError>,
) -> Evidence {
    match report {
        Err(error) => Evidence::Unknown { why: format!("services: {}", format_error_chain(error)) },
        Ok(report) => match (report.reboot_reasons(), report.hidden) {
            (reasons, _) if !reasons.is_empty() => Evidence::Yes { reasons },
            (_, 0) => Evidence::No,
            (_, hidden) => Evidence::Unknown {
                why: format!("{} cannot be inspected", counted(hidden, "process")),
            },
        },
    }
}

/// Re-executes systemd and restarts stale services after an update, and returns the services that
/// are still stale. The agent is restarted last, because it waits for the reply. Failed restarts are
/// logged and left for `Verify` to detect. Does nothing if the plan never started.
///
/// A boot during the cycle does not rule stale services out: after a power cut, the packages are
/// installed while the services run again.
pub async fn restart_stale_services(
    context: &ExecutorContext,
    plan: &PlanId,
) -> Result<StaleUnitsReport, WorkloadError> {
    let begun =
        plans::load_transaction_attempts(&context.layout, plan, TransactionDirection::Apply)? > 0;
    let (report, facts) = scan_stale_services(context).await?;
    if !begun {
        return Ok(report);
    }
    if report.units_with_action(StaleUnitAction::Reexecute).next().is_some() {
        restarted::record_restarted_units(
            &context.restarted_file,
            &[SYSTEMD_MANAGER_UNIT.to_owned()],
        )?;
        info!("systemd uses files that were replaced: re-executing it");
        if let Err(error) = context.systemd.reexecute(REEXEC_TIMEOUT).await {
            warn!("systemd did not re-execute itself: {}", format_error_chain(&error));
        }
    }
    if facts.values().any(|facts| facts.outdated) {
        context.systemd.daemon_reload().await?;
    }
    let of_users = report.user_services_to_restart();
    for (user, services) in &of_users {
        let names: Vec<String> =
            services.iter().map(|name| name_user_service(user, name)).collect();
        restarted::record_restarted_units(&context.restarted_file, &names)?;
        info!("restarting services that use replaced files: {}", names.join(", "));
    }
    for (name, why) in users::restart_services(context, of_users, RestartStep::Restart).await? {
        warn!("{name} could not be restarted: {why}");
    }
    let due = |agent| move |name: &&str| (*name == AGENT_SYSTEMD_UNIT) == agent;
    for agent in [false, true] {
        let names = report
            .units_with_action(StaleUnitAction::Restart)
            .filter(due(agent))
            .map(str::to_owned);
        restart_units(context, &names.collect::<Vec<_>>(), "that use replaced files").await?;
    }
    self::report_stale_services(context).await
}

/// In a user's helper: restarts those of the user's services `names` that allow it, or only foresees that. Returns
/// why each of the others is not restarted.
pub(crate) async fn restart_own_services(
    context: &ExecutorContext,
    mut names: Vec<String>,
    step: RestartStep,
) -> Result<BTreeMap<String, String>, WorkloadError> {
    let facts = context.systemd.restart_facts_by_unit(&names).await?;
    let rules = restart_rules(context, StaleRestartMode::Auto);
    let mut left = find_endangered_programs(context, &facts).await?;
    for name in &names {
        let (action, why) = choose_stale_unit_action(name, facts.get(name), &rules, &[]);
        left.extend((action != StaleUnitAction::Restart).then(|| (name.clone(), why)));
    }
    if step == RestartStep::Restart {
        names.retain(|name| !left.contains_key(name));
        let ends =
            context.systemd.restart_running_units(&names, STALE_SERVICES_RESTART_TIMEOUT).await?;
        let failed = ends.into_iter().filter(|(_, end)| *end != UnitJobOutcome::Done);
        left.extend(failed.map(|(name, end)| (name, end.to_string())));
    }
    Ok(left)
}

/// Restarts those of the services `names` that ran when the job began, and starts the enabled ones that had failed.
pub(crate) async fn restart_recorded_services(
    context: &ExecutorContext,
    names: &[&str],
) -> Result<(), WorkloadError> {
    let Some(record) = record_file::load_workload_record(context)? else { return Ok(()) };
    let is_named = |name: &String| names.contains(&name.as_str());
    let failed: Vec<String> = record.failing.into_iter().filter(is_named).collect();
    let mut failed = context.systemd.read_units(&failed).await?;
    failed.retain(|name, unit| {
        let is_exempt =
            matches_any_glob(&context.ignore, name) || !unit.restore_policy.is_required();
        unit.active == "failed" && !unit.wanted_by.is_empty() && !is_exempt
    });
    let failed: Vec<String> = failed.into_keys().collect();
    context.systemd.reset_failed_units(&failed).await?;
    context.systemd.start_units(&failed, FAILED_SERVICE_START_TIMEOUT).await?;
    let names: Vec<String> =
        record.units.into_iter().map(|unit| unit.name).filter(is_named).collect();
    restart_where_allowed(
        context,
        &names,
        StaleRestartMode::Auto,
        "that have failed with these versions before",
    )
    .await
}

/// Restarts those of the running services `names` that would be restarted if they were stale in `mode`.
pub(crate) async fn restart_where_allowed(
    context: &ExecutorContext,
    names: &[String],
    mode: StaleRestartMode,
    why: &str,
) -> Result<(), WorkloadError> {
    let services =
        names.iter().filter(|name| name.ends_with(".service") && *name != AGENT_SYSTEMD_UNIT);
    let facts =
        context.systemd.restart_facts_by_unit(&services.cloned().collect::<Vec<_>>()).await?;
    let rules = restart_rules(context, mode);
    let allowed = facts.iter().filter(|(name, facts)| {
        choose_stale_unit_action(name, Some(facts), &rules, &[]).0 == StaleUnitAction::Restart
    });
    let mut names: Vec<String> = allowed.map(|(name, _)| name.clone()).collect();
    let misconfigured = config_test::failing_config_tests_of_units(context, &names).await;
    let endangered = find_endangered_programs(context, &facts).await?;
    names.retain(|name| !misconfigured.contains_key(name) && !endangered.contains_key(name));
    restart_units(context, &names, why).await
}

/// Restarts units and waits for all of them. systemd determines the order.
async fn restart_units(
    context: &ExecutorContext,
    names: &[String],
    why: &str,
) -> Result<(), WorkloadError> {
    if names.is_empty() {
        return Ok(());
    }
    restarted::record_restarted_units(&context.restarted_file, names)?;
    info!("restarting services {why}: {}", names.join(", "));
    for (name, end) in
        context.systemd.restart_running_units(names, STALE_SERVICES_RESTART_TIMEOUT).await?
    {
        if end != UnitJobOutcome::Done {
            warn!("{name} could not be restarted: {end}");
        }
    }
    Ok(())
}

/// Clears the list of restarted services, so that they can be restarted again for the next update
/// or rollback.
pub fn clear_restarted_services_list(context: &ExecutorContext) -> Result<(), WorkloadError> {
    Ok(restarted::clear_restarted_units(&context.restarted_file)?)
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::reboot::stale::StaleUnit;

    use super::*;

    fn evidence_of_one_unit(fate: StaleUnitAction, hidden: usize) -> Evidence {
        let unit = StaleUnit {
            name: "dbus.service".to_owned(),
            processes: vec![7],
            files: vec!["/lib/a".to_owned()],
            action: fate,
            why: String::new(),
        };
        let report = StaleUnitsReport { units: vec![unit], hidden, ..StaleUnitsReport::default() };
        stale_services_reboot_evidence(&Ok(report))
    }

    #[test]
    fn unrestartable_service_needs_a_reboot_and_incomplete_scan_is_unknown() {
        let reasons = vec!["dbus.service still uses files that were replaced".to_owned()];
        assert_eq!(evidence_of_one_unit(StaleUnitAction::Reboot, 2), Evidence::Yes { reasons });
        for fate in [StaleUnitAction::Restart, StaleUnitAction::Reexecute, StaleUnitAction::Leave] {
            assert_eq!(evidence_of_one_unit(fate, 0), Evidence::No);
            let unknown = evidence_of_one_unit(fate, 2);
            assert!(matches!(&unknown, Evidence::Unknown { why } if why.starts_with("2 ")));
        }
        let nowhere = tempfile::tempdir().unwrap();
        let failed =
            stale::scan_for_stale_processes(nowhere.path()).map(|_| StaleUnitsReport::default());
        let failed = failed.map_err(|error| WorkloadError::Stale(error.into()));
        assert!(matches!(stale_services_reboot_evidence(&failed), Evidence::Unknown { .. }));
    }
}
