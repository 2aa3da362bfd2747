//! `rebootctl healthy`: reports whether this machine has passed its health checks since its last
//! update or reboot.

use std::time::Duration;

use lockkeeper_api::agent::StatusDoc;
use tokio::time::{Instant, sleep};

use super::connection;
use crate::{error::CliError, output::print_text};

/// Interval between polls of the agent's status.
const STATUS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The machine's health, as implied by the agent's current phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PhaseHealth {
    /// The machine has not been changed, or has passed its health checks since.
    Healthy,
    /// The machine is being updated or rebooted, and has not passed its health checks yet.
    Pending,
    /// The update or reboot failed.
    Failed,
}

/// Selects the boot whose health `rebootctl healthy` reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BootToCheck {
    /// The current boot, even if a reboot has been requested.
    Current,
    /// The boot after the requested reboot, or the current boot if none has been requested.
    AfterRequestedReboot,
}

/// Waits up to `limit` until the machine is healthy or has failed, and keeps retrying an
/// unreachable agent meanwhile. If `limit` is zero, always reports on the current boot.
pub(super) async fn wait_until_healthy(limit: Duration, boot: BootToCheck) -> Result<u8, CliError> {
    let deadline = Instant::now() + limit;
    let waits_for_requested_reboot = boot == BootToCheck::AfterRequestedReboot && !limit.is_zero();
    loop {
        let is_last_attempt = Instant::now() >= deadline;
        match connection::fetch_status().await {
            Ok(status) => match health_in_phase(&status.phase) {
                PhaseHealth::Healthy
                    if !(waits_for_requested_reboot && status.reboot_requested) =>
                {
                    return print_text("healthy\n");
                }
                PhaseHealth::Failed => return Err(not_healthy_error(&status)),
                PhaseHealth::Healthy | PhaseHealth::Pending if is_last_attempt => {
                    return Err(not_healthy_error(&status));
                }
                PhaseHealth::Healthy | PhaseHealth::Pending => {}
            },
            Err(error) if is_last_attempt => return Err(error),
            Err(_) => {}
        }
        sleep(STATUS_POLL_INTERVAL.min(deadline.saturating_duration_since(Instant::now()))).await;
    }
}

fn not_healthy_error(status: &StatusDoc) -> CliError {
    CliError::Failed(format!("{}: {}", status.phase, status.verdict.text)).on_one_line()
}

fn health_in_phase(phase: &str) -> PhaseHealth {
    match phase {
        "steady" | "probing" | "queued" | "leaving" | "preflight" | "draining" | "recording"
        | "releasing" => PhaseHealth::Healthy,
        "failed" | "undoing" => PhaseHealth::Failed,
        _ => PhaseHealth::Pending,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_is_pending_until_a_change_is_verified() {
        let pending = ["applying", "deciding", "rebooting", "restoring", "verifying", "confirming"];
        for phase in pending.into_iter().chain(["unheard-of"]) {
            assert_eq!(health_in_phase(phase), PhaseHealth::Pending, "{phase}");
        }
        assert_eq!(health_in_phase("steady"), PhaseHealth::Healthy);
        assert_eq!(health_in_phase("releasing"), PhaseHealth::Healthy);
        assert_eq!(health_in_phase("failed"), PhaseHealth::Failed);
    }
}
