//! Starts the hub's service, and joins the hub's own machine to it.

use std::{
    io::{self, Write as _},
    path::Path,
};

use jiff::tz::TimeZone;
use lockkeeper_config::{hub::HUB_CONFIG_PATH, system_time_zone};
use lockkeeper_core::{error::format_error_chain, text::localize_timestamps};
use lockkeeper_host::command::HostCommand;
use lockkeeper_lock::fleetlock::join::JoinString;

use super::{error::InitError, files::PreparedHub, probe::probe_running_hub};

const UNIT: &str = "lockkeeper-hub.service";

pub(crate) fn systemctl(verb: &str) -> HostCommand {
    HostCommand::new("systemctl").args([verb, UNIT])
}

/// Enables the service, and restarts it unless it already runs with the hub's current files. Returns
/// whether it did either.
pub(super) async fn enable_and_start_hub(hub: &PreparedHub) -> Result<bool, InitError> {
    let was_enabled = systemctl("is-enabled").run_unchecked().await?.stdout.trim() == "enabled";
    if !was_enabled {
        systemctl("enable").output().await?;
        eprintln!("Enabled {UNIT}.");
    }
    if !hub.written.iter().any(|path| path == Path::new(HUB_CONFIG_PATH))
        && probe_running_hub(hub).await.is_ok()
    {
        return Ok(!was_enabled);
    }
    // The unit has `Type=notify`, so this returns when the hub listens.
    systemctl("restart").output().await?;
    eprintln!("Started {UNIT} with its current certificate and tokens.");
    probe_running_hub(hub).await.map_err(InitError::Probe)?;
    Ok(true)
}

/// Runs `rebootctl join`, and returns whether that has changed anything.
pub(super) async fn join_this_machine(
    join: &JoinString,
    group: Option<&str>,
) -> Result<bool, InitError> {
    let io_error = |error: io::Error| InitError::Join(error.to_string());
    // On standard input, because every user can read a program's arguments.
    let (input, mut writer) = io::pipe().map_err(io_error)?;
    writeln!(writer, "{join}").map_err(io_error)?;
    drop(writer);
    let command = HostCommand::new("rebootctl")
        .args(["join", "-", "--json"])
        .args(group.map(|group| format!("--group={group}")))
        .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
        .with_stdin(input);
    let output = command.run_unchecked().await.map_err(|error| {
        let why = format_error_chain(&error);
        InitError::Join(format!("{why}; is the package lockkeeper installed?"))
    })?;
    if !output.status.success() {
        return Err(InitError::Join(output.error_output().trim().to_owned()));
    }
    let (message, changed) =
        parse_join_result(&output.stdout, &system_time_zone(Path::new("/")).zone);
    eprint!("{}{message}", output.stderr);
    Ok(changed)
}

/// Returns the text that `rebootctl join` prints without `--json`, and whether it has changed anything.
fn parse_join_result(json: &str, zone: &TimeZone) -> (String, bool) {
    let result: serde_json::Value = serde_json::from_str(json).unwrap_or_default();
    let message = result["message"].as_str().map(|text| localize_timestamps(text, zone) + "\n");
    (message.unwrap_or_default(), result["changed"].as_bool().unwrap_or(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_of_the_join_has_local_times() {
        let json = r#"{"changed": false, "message": "closed; next at 2027-01-03T04:00:00Z"}"#;
        let (message, changed) = parse_join_result(json, &TimeZone::posix("CET-1").unwrap());
        assert_eq!(message, "closed; next at 2027-01-03 05:00:00 CET\n");
        assert!(!changed);
    }
}
