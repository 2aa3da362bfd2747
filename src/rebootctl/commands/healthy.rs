//! `rebootctl healthy`: has this machine proved itself healthy since it was last disturbed?

use std::time::Duration;

use lockkeeper_api::agent::StatusDoc;
use tokio::time::{Instant, sleep};

use super::reach;
use crate::{error::CliError, output::print};

/// Between two looks.
const LOOK: Duration = Duration::from_secs(1);

/// What a phase says of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proof {
    /// It is as it was before, or as good.
    Given,
    /// It was disturbed, and is being looked at, or not yet.
    Awaited,
    /// It failed.
    Failed,
}

/// The boot whose health is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Boot {
    /// This one, even if a reboot is requested.
    Current,
    /// The one after a requested reboot, if there is a request.
    Requested,
}

/// Waits at most for `limit` until it has, or has failed to. An agent that does not answer may yet.
/// Without a `limit`, it is always the current boot that counts.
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
