//! `rebootctl stale`: lists the services that use deleted or replaced files. Works without the
//! agent.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_api::executor::ExecutorProxy;
use lockkeeper_config as config;
use lockkeeper_core::reboot::stale::{
    StaleRestartMode, StaleRestartRules, StaleUnit, StaleUnitAction,
};
use lockkeeper_stale::{
    self as stale,
    restarted::{self, RESTARTED_UNITS_PATH},
};
use lockkeeper_systemd::Systemd;

use crate::{
    error::CliError,
    output::{OutputFormat, print_text},
    render,
};

pub fn print_stale_unit_names() -> Result<u8, CliError> {
    let scan = stale::scan_for_stale_processes(Path::new("/proc"));
    let scan = scan.map_err(CliError::from_error)?;
    let units: BTreeSet<String> = scan.stale.into_iter().filter_map(|found| found.unit).collect();
    print_text(&units.into_iter().map(|unit| unit + "\n").collect::<String>())
}

pub async fn show_stale_units(output: OutputFormat) -> Result<u8, CliError> {
    let settings = config::load_config(Path::new("/"))?.settings;
    let rules = StaleRestartRules {
        // List stale services even if restarts are turned off, since the user asked for the list.
        mode: match settings.services.restart {
            StaleRestartMode::Off => StaleRestartMode::List,
            other => other,
        },
        never: settings.services.never,
        by_reboot: settings.services.by_reboot,
        ignore: settings.workloads.ignore,
        users: settings.workloads.users,
    };
    // Only root can read the record of restarted services, just as only root sees all processes.
    let done = restarted::read_restarted_units(Path::new(RESTARTED_UNITS_PATH)).unwrap_or_default();
    let bus = zbus::Connection::system().await?;
    let inspection = stale::check_stale_processes(&Systemd::new(bus.clone()), &rules, &done).await;
    let (mut report, _) = inspection.map_err(CliError::from_error)?;
    if report.units.iter().any(|unit| unit.action == StaleUnitAction::Restart) {
        let left = find_units_left_by_executor(&bus).await.into_iter().flatten();
        report.skip_restarts(left.map(|unit| (unit.name, unit.why)).collect());
    }
    output.print(&report, render::format_stale_process_report)
}

/// Only the executor knows the configuration tests and the programs that keep a service from being restarted. It
/// answers only root.
async fn find_units_left_by_executor(bus: &zbus::Connection) -> Option<Vec<StaleUnit>> {
    let mut units =
        ExecutorProxy::new(bus).await.ok()?.stale_services().await.ok()?.parse().ok()?.units;
    units.retain(|unit| unit.action == StaleUnitAction::Leave);
    Some(units)
}
