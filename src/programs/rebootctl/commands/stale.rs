//! `rebootctl stale`: lists the services that use deleted or replaced files. Works without the
//! agent.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_config as config;
use lockkeeper_core::reboot::stale::{StaleRestartMode, StaleRestartRules};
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
    };
    // Only root can read the record of restarted services, just as only root sees all processes.
    let done = restarted::read_restarted_units(Path::new(RESTARTED_UNITS_PATH)).unwrap_or_default();
    let systemd = Systemd::new(zbus::Connection::system().await?);
    let inspection = stale::check_stale_processes(&systemd, &rules, &done).await;
    let (report, _) = inspection.map_err(CliError::from_error)?;
    output.print(&report, render::format_stale_process_report)
}
