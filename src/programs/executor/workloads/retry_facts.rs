//! The `RetryFacts` method: measures whether what has failed with quarantined versions runs with them now.

use std::{collections::BTreeSet, time::Duration};

use lockkeeper_core::{
    health::is_system_service,
    quarantine::{proof::RetryFacts, retry::Versions},
};
use lockkeeper_host::clock;
use lockkeeper_workloads::record::SystemdUnit;

use super::still_down;
use crate::{
    context::ExecutorContext, disturbances, error::WorkloadError, package_manager, reboot::stale,
};

/// How long a check waits for a service that a person has just restarted.
const MAX_SETTLE_WAIT: Duration = Duration::from_secs(120);

pub(crate) async fn measure(
    context: &ExecutorContext,
    names: &BTreeSet<String>,
    mut versions: Versions,
) -> Result<RetryFacts, WorkloadError> {
    let services: Vec<String> =
        names.iter().filter(|name| is_system_service(name)).cloned().collect();
    // As in a health check, a service counts only once it has stayed up for a while.
    let settle = context.current_verify_settings().settle;
    let time_to_settle = |unit: &SystemdUnit| {
        let uptime =
            unit.last_start.map(|at| clock::wall_clock_now().duration_since(at).unsigned_abs());
        uptime
            .filter(|_| unit.active == "active")
            .map_or_default(|uptime| settle.saturating_sub(uptime))
    };
    let wait = context.systemd.read_units(&services).await?.values().map(time_to_settle).max();
    tokio::time::sleep(wait.unwrap_or_default().min(MAX_SETTLE_WAIT)).await;

    let mut units = context.systemd.read_units(&services).await?;
    units.retain(|_, unit| unit.load != "not-found");
    let unsettled = units.values().filter(|unit| !time_to_settle(unit).is_zero());
    let mut down: BTreeSet<String> = unsettled.map(|unit| unit.name.clone()).collect();
    down.extend(still_down::find_down(context, names).await?);
    let stale = if units.is_empty() {
        Vec::new()
    } else {
        stale::report_stale_services(context).await?.units
    };
    let started = units.into_iter().map(|(name, unit)| {
        let at = unit.last_start.filter(|_| stale.iter().all(|stale| stale.name != name));
        (name, at)
    });
    let installed =
        package_manager::detect_package_manager(&context.layout)?.installed_sources().await?;
    versions.retain(|version| {
        installed.iter().any(|package| package.source == *version || package.binary == *version)
    });
    Ok(RetryFacts {
        down,
        started: started.collect(),
        installed: versions,
        faults: disturbances::find_disk_faults(context, None),
    })
}
