//! `rebootctl stale`: lists the services that use deleted or replaced files. Works without the
//! agent.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_config as config;
use lockkeeper_core::reboot::stale::{Mode, Rules};
use lockkeeper_stale::{
    self as stale,
    restarted::{self, RESTARTED},
};
use lockkeeper_systemd::Systemd;

use crate::{
    error::CliError,
    output::{Output, print},
    render,
};

pub fn names() -> Result<u8, CliError> {
    let scan = stale::scan(Path::new("/proc"));
    let scan = scan.map_err(|error| CliError::failed(&error))?;
    let units: BTreeSet<String> = scan.stale.into_iter().filter_map(|found| found.unit).collect();
    print(&units.into_iter().map(|unit| unit + "\n").collect::<String>())
}

pub async fn stale(output: Output) -> Result<u8, CliError> {
    let loaded = config::load(Path::new("/"));
    let settings = loaded.map_err(|errors| CliError::Config(errors.to_string()))?.settings;
    let rules = Rules {
        // List stale services even if restarts are turned off, since the user asked for the list.
        mode: match settings.services.restart {
            Mode::Off => Mode::List,
            other => other,
        },
        never: settings.services.never,
        by_reboot: settings.services.by_reboot,
        ignore: settings.workloads.ignore,
    };
    // Only root can read the record of restarted services, just as only root sees all processes.
    let done = restarted::read(Path::new(RESTARTED)).unwrap_or_default();
    let systemd = Systemd::new(zbus::Connection::system().await?);
    let looked = stale::look(&systemd, &rules, &done).await;
    let (report, _) = looked.map_err(|error| CliError::failed(&error))?;
    output.print(&report, render::stale)
}
