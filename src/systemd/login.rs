//! logind: who inhibits a shutdown, and the reboot itself.

use std::fs;

use lockkeeper_core::{error::chain, workloads::health::Evidence};
use zbus::proxy::CacheProperties;

use super::{
    Systemd, SystemdError, failed,
    proxies::{InhibitorRow, LoginProxy, ManagerProxy, NamesProxy},
    says,
};

/// `SD_LOGIND_ROOT_CHECK_INHIBITORS`: also for root, a block inhibitor means no.
const CHECK_INHIBITORS: u64 = 1;
/// `SD_LOGIND_REBOOT_VIA_KEXEC`: by kexec, if a kernel is loaded for that; else an ordinary one.
const KEXEC: u64 = 2;
/// `SD_LOGIND_SOFT_REBOOT` (systemd 254 and later).
const SOFT_REBOOT: u64 = 4;

/// logind's answer to a request to reboot.
#[derive(Debug)]
pub enum Rebooting {
    /// It happens now, or after the delay inhibitors.
    Accepted,
    /// Not now.
    Refused(String),
}

/// logind's note of a shutdown that is scheduled (`shutdown -r +5`), if there is one.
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

    /// Does somebody inhibit a shutdown? Any user may ask.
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

    /// Whether there is no logind here, as in many containers: a call would have started it. Nobody is logged
    /// in then, and nobody inhibits anything. One that is only being restarted has left its inhibitors.
    pub(super) async fn is_without_logind(&self) -> bool {
        let owned = async {
            NamesProxy::new(&self.bus).await?.name_has_owner("org.freedesktop.login1").await
        };
        let inhibitors = fs::read_dir("/run/systemd/inhibit").into_iter().flatten();
        matches!(owned.await, Ok(false)) && inhibitors.count() == 0
    }

    /// As `systemctl reboot` does it where there is no logind.
    async fn reboot_by_systemd(&self) -> Result<Rebooting, SystemdError> {
        let manager =
            ManagerProxy::new(&self.bus).await.map_err(failed("the connection to systemd"))?;
        let started = manager.start_unit("reboot.target", "replace-irreversibly").await;
        started.map(|_| Rebooting::Accepted).map_err(failed("starting reboot.target"))
    }

    /// Asks logind for a reboot. systemd before 257 lets root override every inhibitor, so they are
    /// looked up first, and logind is told to look again.
    pub async fn reboot(&self) -> Result<Rebooting, SystemdError> {
        self.leave(None).await
    }

    /// The same by kexec, of the kernel that is loaded.
    pub async fn reboot_by_kexec(&self) -> Result<Rebooting, SystemdError> {
        self.leave(Some(KEXEC)).await
    }

    /// The same for a soft-reboot, where [`Systemd::soft_reboots`] says that there is such a thing.
    pub async fn soft_reboot(&self) -> Result<Rebooting, SystemdError> {
        self.leave(Some(SOFT_REBOOT)).await
    }

    /// Whether a reboot or shutdown is under way that logind was asked for.
    pub async fn is_leaving(&self) -> Result<bool, SystemdError> {
        match self.login().await?.preparing_for_shutdown().await {
            Err(_) if self.is_without_logind().await => self.is_stopping().await,
            leaving => leaving.map_err(failed("reading PreparingForShutdown")),
        }
    }

    /// Whether a reboot or shutdown is under way, with logind or without.
    pub async fn is_going_down(&self) -> Result<bool, SystemdError> {
        match self.is_leaving().await {
            Ok(true) => Ok(true),
            // logind is among the first to stop.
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
                return Ok(Rebooting::Refused(format!("inhibitors are not known: {why}")));
            }
        }
        let login = self.login().await?;
        match request(&login, way).await {
            Ok(()) => Ok(Rebooting::Accepted),
            Err(error) if says(&error, "AccessDenied") => Ok(Rebooting::Refused(chain(&error))),
            // Another request came first: if it is a shutdown, ours is as good as accepted.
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

/// With flags where logind knows them (systemd 246 and later). `way`: the flag of a short one, which never
/// becomes another request.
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
