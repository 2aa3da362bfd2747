//! Gathers the facts for `restart_expected` in the hooks' input: will a plan restart a service, or
//! end in a reboot that its package names do not predict?

use std::path::Path;

use lockkeeper_core::{
    error::format_error_chain,
    health::Evidence,
    packages::plan::Plan,
    reboot::{expected_restart::RunningServices, stale::StaleUnitAction},
};
use lockkeeper_stale::in_use::list_files_used_by_services;
use tracing::info;

use crate::{
    container_images::journal::read_image_journal,
    context::ExecutorContext,
    error::AnyError,
    package_manager,
    reboot::{evidence, stale},
};

/// Returns false only if installing `plan` will probably leave all services and containers running.
pub(super) async fn is_restart_expected(context: &ExecutorContext, plan: &Plan) -> bool {
    match find_restart_reason(context, plan).await {
        Ok(None) => return false,
        Ok(Some(reason)) => info!("a restart is expected: {reason}"),
        Err(why) => info!("a restart cannot be ruled out: {}", format_error_chain(&*why)),
    }
    true
}

async fn find_restart_reason(
    context: &ExecutorContext,
    plan: &Plan,
) -> Result<Option<String>, AnyError> {
    if let Some(file) = find_replaced_file_in_use(context, plan).await? {
        return Ok(Some(format!("the update replaces {file}, which a running service uses")));
    }
    // Every cycle also carries out the restarts and the reboot that were due before it.
    if !read_image_journal(context)?.pulled.is_empty() {
        return Err("containers may be recreated from newer images".into());
    }
    let report = stale::report_stale_services(context).await;
    if let Ok(report) = &report
        && let Some(unit) = report.units_with_action(StaleUnitAction::Restart).next()
    {
        return Ok(Some(format!("{unit} already uses replaced files")));
    }
    let services = stale::stale_services_reboot_evidence(&report);
    let packages = evidence::reboot_evidence(&context.layout).await;
    match evidence::combine_evidence([services, packages]) {
        Evidence::No => Ok(None),
        Evidence::Yes { reasons } => Ok(Some(reasons.join("; "))),
        Evidence::Unknown { why } => Err(why.into()),
    }
}

async fn find_replaced_file_in_use(
    context: &ExecutorContext,
    plan: &Plan,
) -> Result<Option<String>, AnyError> {
    let upgraded = plan.packages.iter().filter(|package| package.from.is_some());
    let packages: Vec<String> = upgraded
        .map(|package| format!("{}:{}", package.name, package.arch))
        .chain(plan.removes.iter().map(|package| format!("{}:{}", package.name, package.arch)))
        .collect();
    if packages.is_empty() {
        return Ok(None);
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
    let files = files.into_values().flatten().collect();
    Ok(RunningServices { units, files }.find_file_causing_restart(&replaced).map(str::to_owned))
}
