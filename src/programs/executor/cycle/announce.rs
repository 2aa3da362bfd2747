//! The `Announce` method: warns logged-in users that the machine is about to be updated.

use std::time::Duration;

use lockkeeper_core::text::{self, DurationPrecision};
use lockkeeper_host::node;
use lockkeeper_systemd::sessions;
use tracing::info;

use crate::{context::ExecutorContext, error::WorkloadError};

/// Writes an update warning to the terminal of every login session.
pub(crate) async fn warn_terminals_of_update(
    context: &ExecutorContext,
    left: Duration,
) -> Result<(), WorkloadError> {
    let sessions = context.systemd.human_login_sessions().await?;
    // The host name is only informational, so send the warning even if the name cannot be read.
    let name = node::host_name().unwrap_or_else(|_| "this machine".to_owned());
    let left = text::format_duration(left, DurationPrecision::Exact);
    info!(sessions = sessions.len(), "notifying logged-in users: updates begin in {left}");
    let text = format!(
        "\r\n{name} will be taken out of service for updates in {left}, and may reboot.\r\n\
         An administrator can cancel this with: sudo rebootctl cancel\r\n"
    );
    // The writes are non-blocking, so a stuck terminal cannot delay the cycle.
    sessions::write_to_terminals(&sessions, &text);
    Ok(())
}
