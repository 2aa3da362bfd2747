//! `Gone`: asks the admin's own programs whether a machine that is not heard is gone for good.
//!
//! Everything but a clear yes means that it is not known. Names and ids are told by other machines, so only
//! plain words are handed on.

use std::time::Duration;

use lockkeeper_core::error::chain;
use lockkeeper_host::node;
use lockkeeper_systemd::scripts::{self, End, Found, Order};
use tracing::{info, warn};
use zbus::Connection;

use crate::context::Context;

/// Each is ended after this long.
const LIMIT: Duration = Duration::from_secs(60);
/// What the last line of a clear yes begins with.
const YES: &str = "gone: ";

/// Who may be gone.
#[derive(Clone, Copy, Debug)]
pub struct Missing<'a> {
    /// Node id.
    pub node: &'a str,
    /// Host name.
    pub name: &'a str,
    /// The id that its cloud had for it.
    pub instance: &'a str,
}

/// Why it is gone for good, in the words of the first program that knows; `None` when none does.
pub async fn ask(context: &Context, bus: &Connection, missing: Missing<'_>) -> Option<String> {
    let Missing { node, name, instance } = missing;
    if ![node, name, instance].into_iter().all(node::is_plain) {
        warn!("nobody is asked for a machine of the names {node:?}, {name:?}, {instance:?}");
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
            Ok(None) => info!("gone.d/{} does not know that {name} is gone", found.name),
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
    let program = found.program.as_ref().map_err(|why| format!("is not run: {why}"))?;
    let order = Order {
        unit: &format!("lockkeeper-gone-{}.service", found.name),
        description: &format!("lockkeeper asks gone.d/{}", found.name),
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

/// What a program that has ended says after a clear yes.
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
