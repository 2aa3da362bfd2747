//! The subcommands for monitoring the fleet: `nodes`, `forecast`, `metrics` and `notify`.

use std::{
    io::{self, IsTerminal as _},
    path::Path,
    time::Duration,
};

use lockkeeper_config as config;
use lockkeeper_core::fleet::{
    forecast,
    overview::{Fleet, FleetMachine},
    select::MachineSelection,
};
use lockkeeper_host::clock;
use serde::{Serialize, Serializer};

use super::connection::{LockConnection, agent_control_proxy, agent_status_proxy};
use crate::{
    args::LockSelectorArgs,
    error::CliError,
    fleet,
    fleet_args::{ForecastEnd, NodeListArgs},
    output::{
        OutputFormat, escape_json_for_terminal, format_for_terminal, print_text, print_unescaped,
    },
};

/// Interval between polls of the fleet in `nodes --watch`.
const FLEET_WATCH_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Serializes machines as a JSON object keyed by node id, keeping the requested sort order.
struct MachinesById<'a>(&'a [(&'a String, &'a FleetMachine)]);

impl Serialize for MachinesById<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().copied())
    }
}

pub async fn list_nodes(
    output: OutputFormat,
    listing: NodeListArgs,
    target: LockSelectorArgs,
) -> Result<u8, CliError> {
    let connection = LockConnection::from_target(&target);
    let NodeListArgs { verdict, sort, long, watch } = listing;
    let selection = MachineSelection {
        verdict: verdict.unwrap_or_default(),
        group: target.group.unwrap_or_default(),
        name: String::new(),
        sort,
    };
    let show = |snapshot: &Fleet| -> Result<String, CliError> {
        let machines = selection.select_machines(snapshot);
        Ok(match (output, watch) {
            (OutputFormat::Json, true) => {
                escape_json_for_terminal(&serde_json::to_string(&MachinesById(&machines))?)
            }
            (OutputFormat::Json, false) => {
                escape_json_for_terminal(&serde_json::to_string_pretty(&MachinesById(&machines))?)
            }
            (OutputFormat::Text, _) if long => {
                format_for_terminal(&fleet::format_nodes_long(&machines, clock::wall_clock_now()))
            }
            (OutputFormat::Text, _) => format_for_terminal(&fleet::format_nodes(&machines)),
        })
    };
    let mut shown = show(&connection.fetch_fleet().await?)?;
    if !watch {
        return print_unescaped(&shown);
    }
    let clear = if output == OutputFormat::Text && io::stdout().is_terminal() {
        "\x1b[H\x1b[2J"
    } else {
        ""
    };
    print_unescaped(&format!("{clear}{shown}"))?;
    loop {
        tokio::time::sleep(FLEET_WATCH_POLL_INTERVAL).await;
        // Keep going after errors: agents and etcd members restart during the very updates that are
        // being watched.
        match connection.fetch_fleet().await.and_then(|snapshot| show(&snapshot)) {
            Ok(text) if text != shown => {
                print_unescaped(&format!("{clear}{text}"))?;
                shown = text;
            }
            Err(error) if error.to_string() != shown => {
                shown = error.to_string();
                eprintln!("rebootctl: {shown}; trying again");
            }
            Ok(_) | Err(_) => {}
        }
    }
}

pub async fn show_fleet_forecast(
    until: ForecastEnd,
    output: OutputFormat,
    target: LockSelectorArgs,
) -> Result<u8, CliError> {
    let (now, zone) = (clock::wall_clock_now(), config::system_time_zone(Path::new("/")).zone);
    let until = until
        .resolve_timestamp(now, &zone)
        .ok_or_else(|| CliError::Failed("--until must be in the future".to_owned()))?;
    let snapshot = LockConnection::from_target(&target).fetch_fleet().await?;
    if let Some(group) = &target.group
        && !snapshot.groups.contains_key(group)
        && !snapshot.machines.values().any(|machine| machine.groups().contains(group))
    {
        return Err(CliError::Failed(format!(
            "no machine is in group {group:?}; see rebootctl nodes --long"
        )));
    }
    let found = forecast::forecast_fleet_outages(&snapshot, target.group.as_deref(), now, until);
    output.print(&found, |found| fleet::format_forecast(found, &zone))
}

pub async fn print_metrics() -> Result<u8, CliError> {
    print_unescaped(&agent_status_proxy().await?.metrics().await?)
}

/// Has the agent send a test notification, so that the test runs as the same user and in the same
/// sandbox as real ones.
pub async fn send_test_notification() -> Result<u8, CliError> {
    let results = agent_control_proxy().await?.send_test_notification().await?.parse()?;
    for result in &results {
        print_text(&format!("{result}\n"))?;
    }
    Ok(u8::from(results.iter().any(|result| result.error.is_some())))
}
