//! Gathers the facts for `restarts` in the hooks' input: which services will a plan restart, and does
//! it end in a reboot that its package names do not predict?

use std::{collections::BTreeSet, path::Path};

use lockkeeper_core::{
    error::format_error_chain, health::Evidence, packages::plan::Plan,
    reboot::stale::StaleUnitAction,
};
use lockkeeper_stale::in_use::list_files_used_by_services;
use lockkeeper_workloads::expected_restart::RunningServices;
use tracing::info;

use crate::{
    context::ExecutorContext,
    error::AnyError,
    package_manager,
    reboot::{evidence, stale},
};

/// Returns the services that installing `plan` will probably restart, or `None` if it may be all.
pub(super) async fn predict_restarts(
    context: &ExecutorContext,
    plan: &Plan,
) -> Option<BTreeSet<String>> {
    let log = |why: &AnyError| info!("any service may restart: {}", format_error_chain(&**why));
    find_restarts(context, plan).await.inspect_err(log).ok()
}

async fn find_restarts(
    context: &ExecutorContext,
    plan: &Plan,
) -> Result<BTreeSet<String>, AnyError> {
    let mut units = find_users_of_replaced_files(context, plan).await?;
    // Every cycle also carries out the restarts and the reboot that were due before it.
    let report = stale::report_stale_services(context).await;
    if let Ok(report) = &report {
        units.extend(report.units_with_action(StaleUnitAction::Restart).map(str::to_owned));
    }
    let services = stale::stale_services_reboot_evidence(&report);
    let packages = evidence::reboot_evidence(&context.layout).await;
    match evidence::combine_evidence([services, packages]) {
        Evidence::No => Ok(units),
        Evidence::Yes { reasons } => Err(reasons.join("; ").into()),
        Evidence::Unknown { why } => Err(why.into()),
    }
}

async fn find_users_of_replaced_files(
    context: &ExecutorContext,
    plan: &Plan,
) -> Result<BTreeSet<String>, AnyError> {
    let upgraded = plan.packages.iter().filter(|package| package.from.is_some());
    let packages: Vec<String> = upgraded
        .map(|package| format!("{}:{}", package.name, package.arch))
        .chain(plan.removes.iter().map(|package| format!("{}:{}", package.name, package.arch)))
        .collect();
    if packages.is_empty() {
        return Ok(BTreeSet::new());
    }
    let manager = package_manager::detect_package_manager(&context.layout)?;
    let replaced = manager.installed_files(&packages).await?;
    let replaced = replaced.ok_or("the package manager cannot list the update's files")?;
    let units = context
        .systemd
        .list_unit_names(&["active", "activating", "reloading"], &["*.service", "*.socket"])
        .await?;
    // The scan blocks, and can take a while on a machine with many processes.
    let files = tokio::task::spawn_blocking(|| list_files_used_by_services(Path::new("/proc")))
        .await?
        .map_err(|error| format!("cannot inspect the running services: {error}"))?;
    Ok(RunningServices { units, files }.restarted_by(&replaced))
}
