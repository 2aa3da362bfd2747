//! Handles stale services, which still use files that an update replaced: reports them, restarts
//! them, or counts them as a reason to reboot.

use std::{collections::BTreeMap, time::Duration};

use lockkeeper_core::{
    error::chain,
    packages::plan::PlanId,
    reboot::stale::{AGENT, Facts, Fate, MANAGER, Report, Rules},
    workloads::health::Evidence,
};
use lockkeeper_packages::plans::{self, Way};
use lockkeeper_stale::{self as stale, restarted};
use lockkeeper_systemd::jobs::Started;
use tracing::{info, warn};

use crate::{context::Context, error::WorkloadError, workloads::record_file};

/// The total time allowed for restarting all stale services.
const RESTARTING: Duration = Duration::from_secs(300);
/// How long systemd may take to re-execute itself.
const REEXECUTING: Duration = Duration::from_secs(60);

/// Lists the services that use replaced files, with the action planned for each.
pub async fn report(context: &Context) -> Result<Report, WorkloadError> {
    Ok(look(context).await?.0)
}

async fn look(context: &Context) -> Result<(Report, BTreeMap<String, Facts>), WorkloadError> {
    let services = &context.services;
    let rules = Rules {
        mode: services.restart,
        never: services.never.clone(),
        by_reboot: services.by_reboot.clone(),
        ignore: context.ignore.clone(),
    };
    let done = restarted::read(&context.restarted)?;
    Ok(stale::look(&context.systemd, &rules, &done).await?)
}

/// Determines whether a reboot is needed because a stale service cannot be restarted. A failed or
/// incomplete scan yields `Unknown`, never `No`.
#[must_use]
pub fn evidence(report: &Result<Report, WorkloadError>) -> Evidence {
    match report {
        Err(error) => Evidence::Unknown { why: format!("services: {}", chain(error)) },
        Ok(report) => match (report.reasons(), report.hidden) {
            (reasons, _) if !reasons.is_empty() => Evidence::Yes { reasons },
            (_, 0) => Evidence::No,
            (_, hidden) => {
                Evidence::Unknown { why: format!("{hidden} process(es) cannot be inspected") }
            }
        },
    }
}

/// Re-executes systemd and restarts stale services after an update without a reboot, and returns
/// the services that are still stale. The agent is restarted last, because it waits for the reply.
/// Failed restarts are logged and left for `Verify` to detect. Does nothing if the plan never
/// started or the node has rebooted since.
pub async fn restart(context: &Context, plan: &PlanId) -> Result<Report, WorkloadError> {
    let record = record_file::load(context)?;
    let boot = context.systemd.this_boot().await?;
    let same_boot = record.is_some_and(|record| record.boot_id == boot.0);
    let begun = plans::attempts(&context.layout, plan, Way::There)? > 0;
    let (report, facts) = look(context).await?;
    if !(same_boot && begun) {
        return Ok(report);
    }
    if report.with(Fate::Reexecute).next().is_some() {
        restarted::note(&context.restarted, &[MANAGER.to_owned()])?;
        info!("systemd uses files that were replaced: re-executing it");
        if let Err(error) = context.systemd.reexecute(REEXECUTING).await {
            warn!("systemd did not re-execute itself: {}", chain(&error));
        }
    }
    if facts.values().any(|facts| facts.outdated) {
        context.systemd.reload().await?;
    }
    let due = |agent| move |name: &&str| (*name == AGENT) == agent;
    for agent in [false, true] {
        let names = report.with(Fate::Restart).filter(due(agent)).map(str::to_owned);
        restart_units(context, &names.collect::<Vec<_>>()).await?;
    }
    self::report(context).await
}

/// Restarts units and waits for all of them. systemd determines the order.
async fn restart_units(context: &Context, names: &[String]) -> Result<(), WorkloadError> {
    if names.is_empty() {
        return Ok(());
    }
    restarted::note(&context.restarted, names)?;
    info!("restarting services that use replaced files: {}", names.join(", "));
    for (name, end) in context.systemd.restart(names, RESTARTING).await? {
        if end != Started::Done {
            warn!("{name} could not be restarted: {end}");
        }
    }
    Ok(())
}

/// Clears the list of restarted services, so that they can be restarted again for the next update
/// or rollback.
pub fn forget(context: &Context) -> Result<(), WorkloadError> {
    Ok(restarted::forget(&context.restarted)?)
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::reboot::stale::StaleUnit;

    use super::*;

    fn found(fate: Fate, hidden: usize) -> Report {
        let unit = StaleUnit {
            name: "dbus.service".to_owned(),
            processes: vec![7],
            files: vec!["/lib/a".to_owned()],
            fate,
            why: String::new(),
        };
        Report { units: vec![unit], hidden, ..Report::default() }
    }

    #[test]
    fn only_what_cannot_be_restarted_asks_for_a_reboot_and_not_seeing_all_is_unknown() {
        let reasons = vec!["dbus.service still uses files that were replaced".to_owned()];
        assert_eq!(evidence(&Ok(found(Fate::Reboot, 2))), Evidence::Yes { reasons });
        for fate in [Fate::Restart, Fate::Reexecute, Fate::Leave] {
            assert_eq!(evidence(&Ok(found(fate, 0))), Evidence::No);
            let unknown = evidence(&Ok(found(fate, 2)));
            assert!(matches!(&unknown, Evidence::Unknown { why } if why.starts_with("2 ")));
        }
        let nowhere = tempfile::tempdir().unwrap();
        let failed = stale::scan(nowhere.path()).map(|_| Report::default());
        let failed = failed.map_err(|error| WorkloadError::Stale(error.into()));
        assert!(matches!(evidence(&failed), Evidence::Unknown { .. }));
    }
}
