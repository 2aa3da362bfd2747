//! Asks Ubuntu's Pro client which fixes this machine cannot get.

use std::{
    fs,
    time::{Duration, SystemTime},
};

use lockkeeper_core::error::format_error_chain;
use lockkeeper_fleet::esm::EsmFixes;
use lockkeeper_host::{clock, command::HostCommand, layout::SystemPathLayout, state_file};
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::error::AnyError;

const CLIENT: &str = "/usr/bin/pro";
/// The drop-in for the name's prefix sets the user and the sandbox. The client needs a place for its log.
const UNIT_OPTIONS: [&str; 9] = [
    "--quiet",
    "--collect",
    "--pipe",
    "--wait",
    "--unit=lockkeeper-ask-pro:updates.service",
    "--property=PrivateNetwork=yes",
    "--property=OOMScoreAdjust=1000",
    "--property=RuntimeMaxSec=120",
    "--setenv=XDG_CACHE_HOME=/tmp",
];
/// The client loads all of apt's lists, so it is asked only once a day, or when one of these has changed. It keeps
/// its own sources and lists for the services that are not enabled.
const INPUTS: [&str; 3] = [
    "var/lib/dpkg/status",
    "var/lib/ubuntu-advantage/apt-esm/etc/apt/sources.list.d",
    "var/lib/ubuntu-advantage/apt-esm/var/lib/apt/lists",
];
const DAY: Duration = Duration::from_hours(24);
const STORED_RESPONSE_SCHEMA: u32 = 1;

#[derive(Default, Serialize, Deserialize)]
struct StoredResponse {
    schema: u32,
    /// Days since 1970.
    day: u64,
    inputs_modified: [Option<SystemTime>; 3],
    fixes: EsmFixes,
}

/// Returns the client's last response if it fails, because those fixes are probably still missing.
pub(crate) async fn find_esm_fixes(layout: &SystemPathLayout) -> EsmFixes {
    if !layout.path_under_root(CLIENT).exists() {
        return EsmFixes::default();
    }
    let file = layout.state_dir().join("esm.json");
    let stored = state_file::read_state_file(&file, STORED_RESPONSE_SCHEMA);
    let stored: StoredResponse = stored.ok().flatten().unwrap_or_default();
    let day = clock::wall_clock_now().as_second().unsigned_abs() / DAY.as_secs();
    let inputs_modified =
        INPUTS.map(|path| fs::metadata(layout.path_under_root(path)).ok()?.modified().ok());
    if (stored.day, stored.inputs_modified) == (day, inputs_modified) {
        return stored.fixes;
    }
    let fixes = match query_client().await {
        Ok(fixes) => fixes,
        Err(error) => {
            warn!("cannot ask the Pro client about ESM: {}", format_error_chain(&*error));
            return stored.fixes;
        }
    };
    let response = StoredResponse { schema: STORED_RESPONSE_SCHEMA, day, inputs_modified, fixes };
    if let Err(error) = state_file::write_state_file(&file, &response) {
        warn!("{}", format_error_chain(&error));
    }
    response.fixes
}

async fn query_client() -> Result<EsmFixes, AnyError> {
    let unit = HostCommand::new("systemd-run").args(UNIT_OPTIONS);
    let output = unit.args([CLIENT, "api", "u.pro.packages.updates.v1"]).output().await?;
    Ok(EsmFixes::from_client_output(&output)?)
}
