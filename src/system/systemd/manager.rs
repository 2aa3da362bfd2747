//! Operations on the service manager: reloading unit files, stopping units, and re-executing
//! systemd.

use std::time::Duration;

use lockkeeper_api::error::is_dbus_error_named;
use tokio::time::{Instant, sleep};

use super::{Systemd, SystemdError, wrap_dbus_call_error};

/// How often systemd is polled while waiting for units to stop or for a re-execution to finish.
const SYSTEMD_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Systemd {
    /// Makes systemd reload all unit files (`systemctl daemon-reload`).
    pub async fn daemon_reload(&self) -> Result<(), SystemdError> {
        self.manager_proxy().await?.reload().await.map_err(wrap_dbus_call_error("Reload"))
    }

    /// Asks systemd to stop a unit, without waiting for it to stop.
    pub async fn request_unit_stop(&self, unit: &str) -> Result<(), SystemdError> {
        let stopped = self.manager_proxy().await?.stop_unit(unit, "replace").await;
        stopped.map(drop).map_err(wrap_dbus_call_error(format!("StopUnit {unit}")))
    }

    /// Stops the running units that match `pattern`, and waits until they have ended. systemd kills a unit after
    /// its `TimeoutStopSec=`.
    pub async fn stop_matching_units(&self, pattern: &str) -> Result<(), SystemdError> {
        for unit in self.list_unit_names(&["activating", "active"], &[pattern]).await? {
            // A transient unit that has just ended is unknown to systemd.
            if let Err(error) = self.request_unit_stop(&unit).await
                && !self.list_unit_names(&["activating", "active"], &[&unit]).await?.is_empty()
            {
                return Err(error);
            }
        }
        while !self.list_unit_names(&["deactivating"], &[pattern]).await?.is_empty() {
            sleep(SYSTEMD_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Makes systemd re-execute itself (`systemctl daemon-reexec`), and waits up to `limit` for it
    /// to respond again. systemd keeps its state, so units are not affected.
    pub async fn reexecute(&self, limit: Duration) -> Result<(), SystemdError> {
        let deadline = Instant::now() + limit;
        match self.manager_proxy().await?.reexecute().await {
            Err(error)
                if is_dbus_error_named(&error, "NoReply")
                    || is_dbus_error_named(&error, "Disconnected") => {}
            // systemd does not reply to `Reexecute`, as its manual documents.
            other => other.map_err(wrap_dbus_call_error("Reexecute"))?,
        }
        loop {
            match self.system_state().await {
                Ok(_) => return Ok(()),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => sleep(SYSTEMD_POLL_INTERVAL).await,
            }
        }
    }
}
