//! The `Gone` method: runs the administrator's programs in `gone.d` to find out whether a machine
//! that has stopped reporting is permanently gone.
//!
//! Anything but an explicit confirmation counts as unknown. Host names and ids come from other
//! machines, so they are passed to the programs only if they contain no special characters.

use std::time::Duration;

use lockkeeper_core::error::chain;
use lockkeeper_host::node;
use lockkeeper_systemd::scripts::{self, End, Found, Order};
use tracing::{info, warn};
use zbus::Connection;

use crate::context::Context;

/// How long each `gone.d` program may run.
const LIMIT: Duration = Duration::from_secs(60);
/// The prefix of the last output line with which a `gone.d` program confirms that a machine is
/// gone.
const YES: &str = "gone: ";

/// Identifies a machine that has stopped reporting.
#[derive(Clone, Copy, Debug)]
pub struct Missing<'a> {
    /// The machine's node id.
    pub node: &'a str,
    /// The machine's host name.
    pub name: &'a str,
    /// The machine's cloud instance id.
    pub instance: &'a str,
}

/// Returns the explanation of the first `gone.d` program that confirms that the machine is
/// permanently gone, or `None` if no program does.
pub async fn ask(context: &Context, bus: &Connection, missing: Missing<'_>) -> Option<String> {
    let Missing { node, name, instance } = missing;
    if ![node, name, instance].into_iter().all(node::is_plain) {
        warn!("not running gone.d programs: invalid node id {node:?}, name {name:?} or instance {instance:?}");
        return None;
    }
    let environment = [
        format!("LOCKKEEPER_NODE={node}"),
        format!("LOCKKEEPER_NAME={name}"),
        format!("LOCKKEEPER_INSTANCE={instance}"),
    ];
    for found in scripts::find(&context.config, &scripts::folders("gone.d")) {
        match one(bus, &found, &environment).await {
            Ok(Some(why)) => return Some(format!("{why} (gone.d/{})", found.name)),
            Ok(None) => info!("gone.d/{} did not confirm that {name} is gone", found.name),
            Err(why) => warn!("gone.d/{} {why}", found.name),
        }
    }
    None
}

async fn one(
    bus: &Connection,
    found: &Found,
    environment: &[String],
) -> Result<Option<String>, String> {
    let program = found.program.as_ref().map_err(|why| format!("was not run: {why}"))?;
    let order = Order {
        unit: &format!("lockkeeper-gone-{}.service", found.name),
        description: &format!("lockkeeper: run gone.d/{}", found.name),
        program,
        arguments: &[],
        environment: &environment.iter().map(String::as_str).collect::<Vec<_>>(),
        input: &[],
        limit: LIMIT,
    };
    let ended = scripts::run(bus, &order).await;
    let ended = ended.map_err(|error| format!("cannot be run: {}", chain(&error)))?;
    match ended.complaint() {
        Some(complaint) => Err(complaint.to_string()),
        None => Ok(yes(ended.end, &ended.said)),
    }
}

/// Returns the explanation from a `gone.d` program's output, if the program succeeded and confirmed
/// that the machine is gone.
fn yes(end: End, said: &str) -> Option<String> {
    let last = said.lines().rfind(|line| !line.trim().is_empty())?;
    let why = last.strip_prefix(YES).filter(|_| end == End::Well)?.trim();
    (!why.is_empty()).then(|| why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clear_yes_is_one() {
        let why = Some("i-1 was terminated".to_owned());
        assert_eq!(yes(End::Well, "looking\ngone: i-1 was terminated\n\n"), why);
        for said in ["", "gone", "gone: ", "i-1 is running", "gone: i-1\ni-1 is running"] {
            assert_eq!(yes(End::Well, said), None, "{said:?}");
        }
        assert_eq!(yes(End::Status(1), "gone: i-1 was terminated"), None);
    }
}
