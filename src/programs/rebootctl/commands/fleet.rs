//! The subcommands for monitoring the fleet: `nodes`, `forecast`, `metrics` and `notify`.

use std::{
    io::{self, IsTerminal as _},
    path::Path,
    time::Duration,
};

use lockkeeper_config as config;
use lockkeeper_fleet::{
    fixes::FixDocuments,
    forecast,
    overview::FleetMachine,
    search::{FleetSearch, SearchResult},
    select::MachineSelection,
};
use lockkeeper_host::clock;
use serde::{Serialize, Serializer};

use super::connection::{
    LockConnection, agent_control_proxy, agent_status_proxy, ensure_fleet_has_group,
};
use crate::{
    args::LockCommandArgs,
    error::CliError,
    fleet,
    fleet_args::NodeListArgs,
    output::{escape_json_for_terminal, format_for_terminal, print_text, print_unescaped},
    values::TimeArg,
};

/// Interval between polls of the fleet in `nodes --watch`.
const FLEET_WATCH_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Serializes machines as a JSON object keyed by node id, keeping the requested sort order. A
/// machine that a search has found also has the field `found`.
struct MachinesById<'a>(&'a [(&'a String, &'a FleetMachine)], &'a SearchResult<'a>);

impl Serialize for MachinesById<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Listed<'a> {
            #[serde(flatten)]
            machine: FleetMachine,
            #[serde(skip_serializing_if = "Option::is_none")]
            found: Option<&'a String>,
        }
        let found = &self.1.found;
        serializer.collect_map(self.0.iter().map(|(id, machine)| {
            (id, Listed { machine: machine.for_export(), found: found.get(id.as_str()) })
        }))
    }
}

pub async fn list_nodes(
    listing: NodeListArgs,
    LockCommandArgs { output, target }: LockCommandArgs,
) -> Result<u8, CliError> {
    let connection = LockConnection::from_target(&target);
    let NodeListArgs { verdict, package, cve, kernel, release, sort, long, watch } = listing;
    let search = package.map(FleetSearch::Package).or(cve);
    let selection = MachineSelection {
        verdict: verdict.unwrap_or_default(),
        group: target.group.unwrap_or_default(),
        name: String::new(),
        kernel: kernel.unwrap_or_default(),
        release: release.unwrap_or_default(),
        state: None,
        sort,
    };
    // Returns the list, and a note on the machines that a search could not judge.
    let show = async || -> Result<(String, Option<String>), CliError> {
        let mut snapshot = connection.fetch_fleet().await?;
        if output.screen().is_some() && !long && !watch {
            // Only root may read the documents; others get each machine's own count.
            let _ = connection.mark_lagging_machines(&mut snapshot).await;
        }
        let (mut machines, mut result) =
            (selection.select_machines(&snapshot), SearchResult::default());
        if let Some(search) = &search {
            let mut search = search.start();
            for _ in 0..FixDocuments::ROUNDS {
                let missing = search.missing(&snapshot, &machines);
                connection.visit_documents(missing, |id, text| search.add(id, text)).await?;
            }
            result = search.retain_matches(&snapshot, &mut machines);
        }
        let json = MachinesById(&machines, &result);
        let screen = output.screen().filter(|_| !long).map(|mut screen| {
            if search.is_some() {
                screen.search_result(&machines, &result);
            } else {
                screen.machines(&snapshot, &machines);
            }
            screen.into_text()
        });
        let list = match screen {
            Some(text) => text,
            None if output.json && watch => {
                escape_json_for_terminal(&serde_json::to_string(&json)?)
            }
            None if output.json => escape_json_for_terminal(&serde_json::to_string_pretty(&json)?),
            None if search.is_some() => {
                format_for_terminal(&fleet::format_search_result(&machines, &result))
            }
            None if long => {
                format_for_terminal(&fleet::format_nodes_long(&machines, clock::wall_clock_now()))
            }
            None => format_for_terminal(&fleet::format_nodes(&machines)),
        };
        Ok((list, search.as_ref().and_then(|search| search.describe_unknown(&result))))
    };
    let (mut shown, unknown) = show().await?;
    if !watch {
        print_unescaped(&shown)?;
        // An incomplete answer must not pass for an all-clear.
        return unknown.map_or(Ok(0), |note| Err(CliError::Failed(note)));
    }
    let clear = if !output.json && io::stdout().is_terminal() { "\x1b[H\x1b[2J" } else { "" };
    print_unescaped(&format!("{clear}{shown}"))?;
    loop {
        tokio::time::sleep(FLEET_WATCH_POLL_INTERVAL).await;
        // Keep going after errors: agents and etcd members restart during the very updates that are
        // being watched.
        match show().await.map(|(list, _)| list) {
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
    until: TimeArg,
    LockCommandArgs { output, target }: LockCommandArgs,
) -> Result<u8, CliError> {
    let (now, zone) = (clock::wall_clock_now(), config::system_time_zone(Path::new("/")).zone);
    let until = until
        .resolve_in_future(now, &zone)
        .ok_or_else(|| CliError::failed("--until must be in the future"))?;
    let snapshot = LockConnection::from_target(&target).fetch_fleet().await?;
    if let Some(group) = &target.group {
        ensure_fleet_has_group(&snapshot, group)?;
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
