//! `rebootctl healthy`: reports whether this machine has passed its health checks since its last
//! update or reboot.

use std::time::Duration;

use lockkeeper_api::agent::StatusDoc;
use tokio::time::{Instant, sleep};

use super::reach;
use crate::{error::CliError, output::print};

/// Interval between polls of the agent's status.
const LOOK: Duration = Duration::from_secs(1);

/// The machine's health, as implied by the agent's current phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proof {
    /// The machine has not been changed, or has passed its health checks since.
    Given,
    /// The machine is being updated or rebooted, and has not passed its health checks yet.
    Awaited,
    /// The update or reboot failed.
    Failed,
}

/// Selects the boot whose health `rebootctl healthy` reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Boot {
    /// The current boot, even if a reboot has been requested.
    Current,
    /// The boot after the requested reboot, or the current boot if none has been requested.
    Requested,
}

/// Waits up to `limit` until the machine is healthy or has failed, and keeps retrying an
/// unreachable agent meanwhile. If `limit` is zero, always reports on the current boot.
pub(super) async fn healthy(limit: Duration, boot: Boot) -> Result<u8, CliError> {
    let deadline = Instant::now() + limit;
    let with_request = boot == Boot::Requested && !limit.is_zero();
    loop {
        let last = Instant::now() >= deadline;
        match reach::status().await {
            Ok(status) => match proof(&status.phase) {
                Proof::Given if !(with_request && status.reboot_requested) => {
                    return print("healthy\n");
                }
                Proof::Failed => return Err(not(&status)),
                Proof::Given | Proof::Awaited if last => return Err(not(&status)),
                Proof::Given | Proof::Awaited => {}
            },
            Err(error) if last => return Err(error),
            Err(_) => {}
        }
        sleep(LOOK.min(deadline.saturating_duration_since(Instant::now()))).await;
    }
}

fn not(status: &StatusDoc) -> CliError {
    CliError::Failed(format!("{}: {}", status.phase, status.verdict.text)).on_one_line()
}

fn proof(phase: &str) -> Proof {
    match phase {
        "steady" | "probing" | "queued" | "leaving" | "preflight" | "draining" | "recording"
        | "releasing" => Proof::Given,
        "failed" | "undoing" => Proof::Failed,
        _ => Proof::Awaited,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_disturbed_has_to_prove_itself() {
        let awaited = ["applying", "deciding", "rebooting", "restoring", "verifying", "confirming"];
        for phase in awaited.into_iter().chain(["unheard-of"]) {
            assert_eq!(proof(phase), Proof::Awaited, "{phase}");
        }
        assert_eq!(proof("steady"), Proof::Given);
        assert_eq!(proof("releasing"), Proof::Given);
        assert_eq!(proof("failed"), Proof::Failed);
    }
}
