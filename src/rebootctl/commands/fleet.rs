//! The subcommands for monitoring the fleet: `nodes`, `forecast`, `metrics` and `notify`.

use std::{
    io::{self, IsTerminal as _},
    path::Path,
    time::Duration,
};

use lockkeeper_config as config;
use lockkeeper_core::fleet::{
    forecast,
    overview::{Fleet, Machine},
    select::Selection,
};
use lockkeeper_host::clock;
use serde::{Serialize, Serializer};

use super::reach::{Reach, control_proxy, status_proxy};
use crate::{
    args::Target,
    error::CliError,
    fleet,
    fleet_args::{Listing, Until},
    output::{Output, for_people, json_line, print, write},
};

/// Interval between polls of the fleet in `nodes --watch`.
const WATCH: Duration = Duration::from_secs(2);

/// Serializes machines as a JSON object keyed by node id, keeping the requested sort order.
struct Listed<'a>(&'a [(&'a String, &'a Machine)]);

impl Serialize for Listed<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.0.iter().copied())
    }
}

pub async fn nodes(output: Output, listing: Listing, target: Target) -> Result<u8, CliError> {
    let reach = Reach::of(&target);
    let Listing { verdict, sort, long, watch } = listing;
    let selection = Selection {
        verdict: verdict.unwrap_or_default(),
        group: target.group.unwrap_or_default(),
        name: String::new(),
        sort,
    };
    let show = |seen: &Fleet| -> Result<String, CliError> {
        let machines = selection.of(seen);
        Ok(match (output, watch) {
            (Output::Json, true) => json_line(&serde_json::to_string(&Listed(&machines))?),
            (Output::Json, false) => json_line(&serde_json::to_string_pretty(&Listed(&machines))?),
            (Output::Text, _) if long => for_people(&fleet::long(&machines, clock::wall())),
            (Output::Text, _) => for_people(&fleet::nodes(&machines)),
        })
    };
    let mut shown = show(&reach.fleet().await?)?;
    if !watch {
        return write(&shown);
    }
    let clear =
        if output == Output::Text && io::stdout().is_terminal() { "\x1b[H\x1b[2J" } else { "" };
    write(&format!("{clear}{shown}"))?;
    loop {
        tokio::time::sleep(WATCH).await;
        // Keep going after errors: agents and etcd members restart during the very updates that are
        // being watched.
        match reach.fleet().await.and_then(|seen| show(&seen)) {
            Ok(text) if text != shown => {
                write(&format!("{clear}{text}"))?;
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

pub async fn forecast(until: Until, output: Output, target: Target) -> Result<u8, CliError> {
    let (now, zone) = (clock::wall(), config::system_zone(Path::new("/")).zone);
    let until = until
        .instant(now, &zone)
        .ok_or_else(|| CliError::Failed("--until must be in the future".to_owned()))?;
    let seen = Reach::of(&target).fleet().await?;
    if let Some(group) = &target.group
        && !seen.groups.contains_key(group)
        && !seen.machines.values().any(|machine| machine.groups().contains(group))
    {
        return Err(CliError::Failed(format!(
            "no machine is in group {group:?}; see rebootctl nodes --long"
        )));
    }
    let found = forecast::forecast(&seen, target.group.as_deref(), now, until);
    output.print(&found, |found| fleet::forecast(found, &zone))
}

pub async fn metrics() -> Result<u8, CliError> {
    write(&status_proxy().await?.metrics().await?)
}

/// Has the agent send a test notification, so that the test runs as the same user and in the same
/// sandbox as real ones.
pub async fn notify_test() -> Result<u8, CliError> {
    let tested = control_proxy().await?.notify_test().await?.parse()?;
    for one in &tested {
        print(&format!("{one}\n"))?;
    }
    Ok(u8::from(tested.iter().any(|one| one.error.is_some())))
}
