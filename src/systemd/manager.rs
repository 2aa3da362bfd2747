//! systemd itself: reading its unit files again, and executing itself again.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Systemd, SystemdError, failed, says};

/// How often it is asked whether it is back.
const EVERY: Duration = Duration::from_millis(100);

impl Systemd {
    /// Has systemd read all unit files again (`systemctl daemon-reload`).
    pub async fn reload(&self) -> Result<(), SystemdError> {
        self.manager().await?.reload().await.map_err(failed("Reload"))
    }

    /// Has systemd stop a unit; does not wait for its end.
    pub async fn stop(&self, unit: &str) -> Result<(), SystemdError> {
        let stopped = self.manager().await?.stop_unit(unit, "replace").await;
        stopped.map(drop).map_err(failed(format!("StopUnit {unit}")))
    }

    /// Stops the running units that match `pattern`, and waits until they have ended. systemd kills a unit after
    /// its `TimeoutStopSec=`.
    pub async fn stop_matching(&self, pattern: &str) -> Result<(), SystemdError> {
        for unit in self.names(&["activating", "active"], &[pattern]).await? {
            // A transient unit that has just ended is unknown to systemd.
            if let Err(error) = self.stop(&unit).await
                && !self.names(&["activating", "active"], &[&unit]).await?.is_empty()
            {
                return Err(error);
            }
        }
        while !self.names(&["deactivating"], &[pattern]).await?.is_empty() {
            sleep(EVERY).await;
        }
        Ok(())
    }

    /// Has systemd re-execute itself (`systemctl daemon-reexec`), and waits until it answers
    /// again, at most for `limit`. It keeps its state: no unit notices.
    pub async fn reexecute(&self, limit: Duration) -> Result<(), SystemdError> {
        let deadline = Instant::now() + limit;
        match self.manager().await?.reexecute().await {
            Err(error) if says(&error, "NoReply") || says(&error, "Disconnected") => {}
            // It goes without an answer, as its manual says.
            other => other.map_err(failed("Reexecute"))?,
        }
        loop {
            match self.state().await {
                Ok(_) => return Ok(()),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => sleep(EVERY).await,
            }
        }
    }
}
