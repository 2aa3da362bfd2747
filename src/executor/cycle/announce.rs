//! `Announce`: whoever is logged in is told what is about to happen.

use std::time::Duration;

use lockkeeper_core::text::{self, Precision};
use lockkeeper_host::node;
use lockkeeper_systemd::sessions;
use tracing::info;

use crate::{context::Context, error::WorkloadError};

/// Writes to every terminal that somebody is logged in on.
pub(crate) async fn announce(context: &Context, left: Duration) -> Result<(), WorkloadError> {
    let sessions = context.systemd.sessions().await?;
    // It is for people: a machine without a readable name is told of all the same.
    let name = node::name().unwrap_or_else(|_| "this machine".to_owned());
    let left = text::duration(left, Precision::Exact);
    info!(sessions = sessions.len(), "telling who is logged in: updates begin in {left}");
    let text = format!(
        "\r\n{name} is taken out of service for updates in {left}, and may reboot.\r\n\
         An administrator can call it off: sudo rebootctl cancel\r\n"
    );
    // It waits for no terminal.
    sessions::tell(&sessions, &text);
    Ok(())
}
