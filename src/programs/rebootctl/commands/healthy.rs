//! `rebootctl healthy`: reports whether this machine has passed its health checks since its last
//! update or reboot.

use std::time::Duration;

use lockkeeper_api::agent::{AgentStatusDoc, RequestProgressDoc};
use lockkeeper_core::cycle::request::{RequestOutcome, RequestStatus};
use tokio::time::{Instant, sleep};

use super::{connection, request::fetch_request_progress};
use crate::{error::CliError, output::print_text};

/// Interval between polls of the agent's status.
const STATUS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The machine's health, as implied by the agent's current phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HealthImpliedByPhase {
    /// The machine has not been changed, or has passed its health checks since.
    Healthy,
    /// The machine is being updated or rebooted, and has not passed its health checks yet.
    Pending,
    /// The update or reboot failed.
    Failed,
}

/// Waits up to `limit` until the machine is healthy or has failed, and keeps retrying an
/// unreachable agent meanwhile. Reports on the boot after a requested reboot, unless `this_boot` is
/// set or `limit` is zero.
pub(super) async fn wait_until_healthy(limit: Duration, this_boot: bool) -> Result<u8, CliError> {
    let deadline = Instant::now() + limit;
    let waits_for_requested_reboot = !this_boot && !limit.is_zero();
    let mut has_awaited_request = false;
    loop {
        let is_last_attempt = Instant::now() >= deadline;
        let mut is_requested = false;
        if waits_for_requested_reboot
            && let Ok(RequestProgressDoc { request: Some(request), can_cancel, .. }) =
                fetch_request_progress().await
        {
            is_requested = request.outcome.is_none();
            // An aborted request still stands.
            has_awaited_request |=
                is_requested || (can_cancel && request.outcome == Some(RequestOutcome::Aborted));
            if has_awaited_request && has_request_failed(&request) {
                let why = format!(
                    "the requested cycle has ended: {}",
                    request.describe().unwrap_or_default()
                );
                return Err(CliError::Failed(why).on_one_line());
            }
        }
        match connection::fetch_local_agent_status().await {
            Ok(status) => match health_in_phase(&status.phase) {
                HealthImpliedByPhase::Healthy
                    if !(is_requested
                        || status.outage().is_some()
                        || (waits_for_requested_reboot && status.reboot_requested)) =>
                {
                    return print_text("healthy\n");
                }
                HealthImpliedByPhase::Failed => return Err(not_healthy_error(&status)),
                _ if is_last_attempt => return Err(not_healthy_error(&status)),
                HealthImpliedByPhase::Healthy | HealthImpliedByPhase::Pending => {}
            },
            Err(error) if is_last_attempt => return Err(error),
            Err(_) => {}
        }
        sleep(STATUS_POLL_INTERVAL.min(deadline.saturating_duration_since(Instant::now()))).await;
    }
}

/// A request also ends as refused if its update has passed the health checks, but a fix is still missing.
fn has_request_failed(request: &RequestStatus) -> bool {
    match request.outcome {
        None | Some(RequestOutcome::Cancelled) => false,
        Some(RequestOutcome::Refused) => !request.changed || request.unconfigured.is_some(),
        Some(outcome) => outcome > RequestOutcome::Done,
    }
}

fn not_healthy_error(status: &AgentStatusDoc) -> CliError {
    let verdict = status.outage().unwrap_or(&status.verdict);
    CliError::Failed(format!("{}: {}", status.phase, verdict.text)).on_one_line()
}

fn health_in_phase(phase: &str) -> HealthImpliedByPhase {
    match phase {
        "steady" | "probing" | "queued" | "leaving" | "preflight" | "draining" | "recording"
        | "releasing" => HealthImpliedByPhase::Healthy,
        "failed" | "undoing" => HealthImpliedByPhase::Failed,
        _ => HealthImpliedByPhase::Pending,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verified_update_has_not_failed_because_another_is_kept_back() {
        for (outcome, changed, has_failed) in [
            (RequestOutcome::Done, true, false),
            (RequestOutcome::Cancelled, false, false),
            (RequestOutcome::Refused, true, false),
            (RequestOutcome::Refused, false, true),
            (RequestOutcome::Aborted, true, true),
            (RequestOutcome::RolledBack, true, true),
        ] {
            let request =
                RequestStatus { outcome: Some(outcome), changed, ..RequestStatus::default() };
            assert_eq!(has_request_failed(&request), has_failed, "{request:?}");
        }

        assert!(has_request_failed(&RequestStatus {
            outcome: Some(RequestOutcome::Refused),
            unconfigured: Some("web".to_owned()),
            changed: true,
            ..RequestStatus::default()
        }));
    }

    #[test]
    fn health_is_pending_until_a_change_is_verified() {
        let pending = ["applying", "deciding", "rebooting", "restoring", "verifying", "confirming"];
        for phase in pending.into_iter().chain(["unheard-of"]) {
            assert_eq!(health_in_phase(phase), HealthImpliedByPhase::Pending, "{phase}");
        }
        assert_eq!(health_in_phase("steady"), HealthImpliedByPhase::Healthy);
        assert_eq!(health_in_phase("releasing"), HealthImpliedByPhase::Healthy);
        assert_eq!(health_in_phase("failed"), HealthImpliedByPhase::Failed);
    }
}
