//! Lists shutdown inhibitors and requests reboots through logind. Falls back to systemd itself on
//! systems without logind.

use std::fs;

use lockkeeper_core::{error::chain, workloads::health::Evidence};
use zbus::proxy::CacheProperties;

use super::{
    Systemd, SystemdError, failed,
    proxies::{InhibitorRow, LoginProxy, ManagerProxy, BusDaemonProxy},
    says,
};

/// `SD_LOGIND_ROOT_CHECK_INHIBITORS`: honour block inhibitors even when root requests the reboot.
const CHECK_INHIBITORS: u64 = 1;
/// `SD_LOGIND_REBOOT_VIA_KEXEC`: reboot with kexec if a kernel is loaded, and normally otherwise.
const KEXEC: u64 = 2;
/// `SD_LOGIND_SOFT_REBOOT` (systemd 254 and later).
const SOFT_REBOOT: u64 = 4;

/// logind's response to a reboot request.
#[derive(Debug)]
pub enum Rebooting {
    /// The reboot starts now, or when the delay inhibitors have finished.
    Accepted,
    /// The reboot is not possible now, for the given reason.
    Refused(String),
}

/// Returns the content of logind's file about a scheduled shutdown (`shutdown -r +5`), if there is
/// one.
#[must_use]
pub fn scheduled_shutdown() -> Option<String> {
    std::fs::read_to_string("/run/systemd/shutdown/scheduled").ok()
}

impl Systemd {
    pub(super) async fn login(&self) -> Result<LoginProxy<'_>, SystemdError> {
        LoginProxy::builder(&self.bus)
            .cache_properties(CacheProperties::No)
            .build()
            .await
            .map_err(failed("the connection to logind"))
    }

    /// Checks whether any program blocks a shutdown with an inhibitor lock. Needs no privileges.
    pub async fn inhibitors(&self) -> Evidence {
        match self.list_inhibitors().await {
            Ok(rows) => evidence(&rows),
            Err(error) => Evidence::Unknown { why: chain(&error) },
        }
    }

    async fn list_inhibitors(&self) -> Result<Vec<InhibitorRow>, SystemdError> {
        match self.login().await?.list_inhibitors().await {
            Err(_) if self.is_without_logind().await => Ok(Vec::new()),
            rows => rows.map_err(failed("ListInhibitors")),
        }
    }

    /// Returns whether this system has no logind, as in many containers, and thus no sessions or
    /// inhibitors. Call this after a failed logind call, which would have activated an installed
    /// logind. A logind that is only restarting is recognised by the inhibitor files it left
    /// behind.
    pub(super) async fn is_without_logind(&self) -> bool {
        let owned = async {
            BusDaemonProxy::new(&self.bus).await?.name_has_owner("org.freedesktop.login1").await
        };
        let inhibitors = fs::read_dir("/run/systemd/inhibit").into_iter().flatten();
        matches!(owned.await, Ok(false)) && inhibitors.count() == 0
    }

    /// Starts `reboot.target` directly, as `systemctl reboot` does without logind.
    async fn reboot_by_systemd(&self) -> Result<Rebooting, SystemdError> {
        let manager =
            ManagerProxy::new(&self.bus).await.map_err(failed("the connection to systemd"))?;
        let started = manager.start_unit("reboot.target", "replace-irreversibly").await;
        started.map(|_| Rebooting::Accepted).map_err(failed("starting reboot.target"))
    }

    /// Asks logind for a reboot. systemd before 257 lets root override every inhibitor, so this
    /// checks the inhibitors first, and also tells logind to check them.
    pub async fn reboot(&self) -> Result<Rebooting, SystemdError> {
        self.leave(None).await
    }

    /// Asks logind for a kexec reboot into the loaded kernel.
    pub async fn reboot_by_kexec(&self) -> Result<Rebooting, SystemdError> {
        self.leave(Some(KEXEC)).await
    }

    /// Asks logind for a soft-reboot. Use it only if [`Systemd::soft_reboot_count`] shows that
    /// systemd supports them.
    pub async fn soft_reboot(&self) -> Result<Rebooting, SystemdError> {
        self.leave(Some(SOFT_REBOOT)).await
    }

    /// Returns whether logind is preparing a reboot or shutdown. Without logind, returns whether
    /// systemd is stopping.
    pub async fn is_leaving(&self) -> Result<bool, SystemdError> {
        match self.login().await?.preparing_for_shutdown().await {
            Err(_) if self.is_without_logind().await => self.is_stopping().await,
            leaving => leaving.map_err(failed("reading PreparingForShutdown")),
        }
    }

    /// Returns whether a reboot or shutdown is in progress, whether or not it was requested through
    /// logind.
    pub async fn is_going_down(&self) -> Result<bool, SystemdError> {
        match self.is_leaving().await {
            Ok(true) => Ok(true),
            // logind is among the first services to stop, so ask systemd too.
            leaving => Ok(self.is_stopping().await? || leaving?),
        }
    }

    async fn is_stopping(&self) -> Result<bool, SystemdError> {
        let manager = ManagerProxy::new(&self.bus).await;
        let manager = manager.map_err(failed("the connection to systemd"))?;
        Ok(manager.system_state().await.map_err(failed("reading SystemState"))? == "stopping")
    }

    async fn leave(&self, way: Option<u64>) -> Result<Rebooting, SystemdError> {
        match self.inhibitors().await {
            Evidence::No => {}
            Evidence::Yes { reasons } => return Ok(Rebooting::Refused(reasons.join("; "))),
            Evidence::Unknown { why } => {
                return Ok(Rebooting::Refused(format!("cannot list the shutdown inhibitors: {why}")));
            }
        }
        let login = self.login().await?;
        match request(&login, way).await {
            Ok(()) => Ok(Rebooting::Accepted),
            Err(error) if says(&error, "AccessDenied") => Ok(Rebooting::Refused(chain(&error))),
            // Another request came first. If that is a shutdown, treat our request as accepted.
            Err(error) if says(&error, "OperationInProgress") => Ok(if self.is_leaving().await? {
                Rebooting::Accepted
            } else {
                Rebooting::Refused(chain(&error))
            }),
            Err(_) if way.is_none() && self.is_without_logind().await => {
                self.reboot_by_systemd().await
            }
            Err(error) => Err(failed("Reboot")(error)),
        }
    }
}

/// Calls `RebootWithFlags` (systemd 246 and later), and falls back to `Reboot` on older versions.
/// There is no fallback if `fast_reboot_flag` requests kexec or a soft-reboot.
async fn request(login: &LoginProxy<'_>, way: Option<u64>) -> zbus::Result<()> {
    if let Some(way) = way {
        return login.reboot_with_flags(CHECK_INHIBITORS | way).await;
    }
    match login.reboot_with_flags(CHECK_INHIBITORS).await {
        Err(error) if says(&error, "UnknownMethod") || says(&error, "InvalidArgs") => {
            login.reboot(false).await
        }
        other => other,
    }
}

fn evidence(rows: &[InhibitorRow]) -> Evidence {
    let blocks =
        |row: &&InhibitorRow| row.0.split(':').any(|what| what == "shutdown") && row.3 == "block";
    let reasons: Vec<String> = rows
        .iter()
        .filter(blocks)
        .map(|(_, who, why, ..)| format!("{who} inhibits shutdown: {why}"))
        .collect();
    if reasons.is_empty() { Evidence::No } else { Evidence::Yes { reasons } }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(what: &str, mode: &str) -> InhibitorRow {
        (what.to_owned(), "apt".to_owned(), "installing".to_owned(), mode.to_owned(), 0, 1)
    }

    #[test]
    fn only_a_block_of_shutdown_is_a_reason() {
        let rows =
            [row("sleep", "block"), row("shutdown", "delay"), row("shutdown:sleep", "block-weak")];
        assert_eq!(evidence(&rows), Evidence::No);
        assert_eq!(evidence(&[]), Evidence::No);
        let reasons = vec!["apt inhibits shutdown: installing".to_owned()];
        assert_eq!(evidence(&[row("idle:shutdown", "block")]), Evidence::Yes { reasons });
    }
}
