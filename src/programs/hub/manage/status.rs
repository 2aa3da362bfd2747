//! `lockkeeper-hub status` and `lockkeeper-hub resume`.

use std::fmt::Write as _;

use lockkeeper_config::hub::HubSettings;
use lockkeeper_core::text::{abbreviated_list, counted, format_utc, sanitize_to_one_line};

use crate::console::{ConsoleError, ConsoleRequest, HubStatus, ask_running_hub};

const MAX_LISTED_NAMES: usize = 20;

pub async fn fetch_status(hub: &HubSettings) -> Result<HubStatus, ConsoleError> {
    ask_running_hub(hub, ConsoleRequest::Status).await
}

/// Lets a hub that has lost data grant slots again.
pub async fn resume(hub: &HubSettings) -> Result<&'static str, ConsoleError> {
    Ok(if ask_running_hub(hub, ConsoleRequest::Resume).await? {
        "The hub grants slots again. Halted groups stay halted.\n"
    } else {
        "The hub was not waiting for any machine.\n"
    })
}

/// Makes the hub use its current tokens and certificate, if it runs.
pub(super) async fn reload(hub: &HubSettings) -> Result<(), ConsoleError> {
    match ask_running_hub(hub, ConsoleRequest::Reload).await {
        Err(ConsoleError::NotRunning) => Ok(()),
        result => result,
    }
}

pub(super) fn list_names<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    sanitize_to_one_line(&abbreviated_list(names.into_iter().map(String::as_str), MAX_LISTED_NAMES))
}

#[must_use]
pub fn format_status(status: &HubStatus) -> String {
    let mut text = match &status.recovery {
        None if status.grants_slots => format!(
            "The hub grants slots, and knows {}.\n",
            counted(status.machines.len(), "machine")
        ),
        None => "The hub has started after a long pause. It grants slots in a minute, when the \
                 agents have reported.\n"
            .to_owned(),
        Some(recovery) => {
            let mut text = format!(
                "The hub has lost data, and has granted no slot since {}.\nHeard from: {}\n",
                format_utc(recovery.since),
                counted(recovery.heard, "machine")
            );
            if !recovery.awaited.is_empty() {
                let _ = writeln!(text, "Waiting for: {}", list_names(&recovery.awaited));
            }
            if recovery.unknown > 0 {
                let _ = writeln!(
                    text,
                    "Waiting for: {} that it has no record of",
                    counted(recovery.unknown, "machine")
                );
            }
            text + "If no missing machine is in an update or has failed one, `lockkeeper-hub \
                    resume` goes on.\n"
        }
    };
    if let Some(url) = &status.next_address {
        let unaware = status.machines.iter().filter(|machine| !machine.knows_next_address);
        let unaware = list_names(unaware.map(|machine| &machine.name));
        let _ = writeln!(text, "Announcing {url}. Not told yet: {}", or_nobody(&unaware));
    }
    for token in &status.tokens {
        let name = token.name.as_ref().map_or_default(|name| format!(" ({name})"));
        let (age, users) = (if token.is_old { ", old" } else { "" }, list_names(&token.users));
        // Only agents leave a record of their token.
        let is_unsure = users.is_empty() && token.file != "auth.join_token_file";
        let users = if is_unsure { "not used since the hub's start" } else { or_nobody(&users) };
        let _ = writeln!(text, "{}, line {}{name}{age}: {users}", token.file, token.line);
    }
    if !status.without_token.is_empty() {
        let _ = writeln!(
            text,
            "Not seen with any of these tokens: {}",
            list_names(&status.without_token)
        );
    }
    text
}

fn or_nobody(names: &str) -> &str {
    if names.is_empty() { "nobody" } else { names }
}
