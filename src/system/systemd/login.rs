//! Lists shutdown inhibitors and requests reboots through logind. Falls back to systemd itself on
//! systems without logind.

use std::fs;

use lockkeeper_api::error::is_dbus_error_named;
use lockkeeper_core::{error::format_error_chain, health::Evidence};
use zbus::{OwnedObjectPath, fdo::DBusProxy, names::BusName, proxy::CacheProperties};

use super::{
    Systemd, SystemdError, evidence_from_reasons,
    proxies::{InhibitorRow, LoginProxy, ManagerProxy},
    units::DbusPropertyMap,
    wrap_dbus_call_error,
};

/// `SD_LOGIND_ROOT_CHECK_INHIBITORS`: honour block inhibitors even when root requests the reboot.
const LOGIND_CHECK_INHIBITORS_FLAG: u64 = 1;
/// `SD_LOGIND_REBOOT_VIA_KEXEC`: reboot with kexec if a kernel is loaded, and normally otherwise.
const LOGIND_KEXEC_FLAG: u64 = 2;
/// `SD_LOGIND_SOFT_REBOOT` (systemd 254 and later).
const LOGIND_SOFT_REBOOT_FLAG: u64 = 4;

/// logind's response to a reboot request.
#[derive(Debug)]
pub enum LogindRebootResponse {
    /// The reboot starts now, or when the delay inhibitors have finished.
    Accepted,
    /// The reboot is not possible now, for the given reason.
    Refused(String),
}

/// Returns the content of logind's file about a scheduled shutdown (`shutdown -r +5`), if there is
/// one.
#[must_use]
pub fn read_scheduled_shutdown_file() -> Option<String> {
    std::fs::read_to_string("/run/systemd/shutdown/scheduled").ok()
}

impl Systemd {
    pub(super) async fn logind_proxy(&self) -> Result<LoginProxy<'_>, SystemdError> {
        LoginProxy::builder(&self.bus)
            .cache_properties(CacheProperties::No)
            .build()
            .await
            .map_err(wrap_dbus_call_error("the connection to logind"))
    }

    /// Reads the properties of one of logind's sessions or users.
    pub(super) async fn logind_properties(
        &self,
        path: &OwnedObjectPath,
        interface: &str,
    ) -> zbus::Result<DbusPropertyMap> {
        let proxy = self.properties_proxy("org.freedesktop.login1", path).await?;
        proxy.get_all(interface).await.map(DbusPropertyMap)
    }

    /// Checks whether any program blocks a shutdown with an inhibitor lock, or a reboot would drop a scheduled
    /// power-off. Needs no privileges.
    pub async fn check_inhibitors(&self) -> Evidence {
        let scheduled = read_scheduled_shutdown_file().unwrap_or_default();
        let power_off = scheduled.lines().any(|line| matches!(line, "MODE=poweroff" | "MODE=halt"));
        let power_off =
            power_off.then(|| "a power-off is scheduled (`shutdown -c` cancels it)".to_owned());
        let reasons =
            |rows: Vec<_>| describe_inhibitors(&rows).into_iter().chain(power_off).collect();
        evidence_from_reasons(self.list_inhibitors().await.map(reasons))
    }

    /// Keeps the machine from being suspended while the result lives. Returns `None` if logind does not allow that.
    pub async fn inhibit_sleep(&self, why: &str) -> Option<zbus::OwnedFd> {
        self.logind_proxy().await.ok()?.inhibit("sleep", "lockkeeper", why, "block").await.ok()
    }

    async fn list_inhibitors(&self) -> Result<Vec<InhibitorRow>, SystemdError> {
        match self.logind_proxy().await?.list_inhibitors().await {
            Err(_) if self.is_logind_absent().await => Ok(Vec::new()),
            rows => rows.map_err(wrap_dbus_call_error("ListInhibitors")),
        }
    }

    /// Returns whether this system has no logind, as in many containers, and thus no sessions or
    /// inhibitors. Call this after a failed logind call, which would have activated an installed
    /// logind. A logind that is only restarting is recognised by the inhibitor files it left
    /// behind.
    pub(super) async fn is_logind_absent(&self) -> bool {
        let owned = async {
            let name = BusName::try_from("org.freedesktop.login1").ok()?;
            DBusProxy::new(&self.bus).await.ok()?.name_has_owner(name).await.ok()
        };
        let inhibitors = fs::read_dir("/run/systemd/inhibit").into_iter().flatten();
        owned.await == Some(false) && inhibitors.count() == 0
    }

    /// Starts `reboot.target` directly, as `systemctl reboot` does without logind.
    async fn reboot_without_logind(&self) -> Result<LogindRebootResponse, SystemdError> {
        let manager = self.manager_proxy().await?;
        let started = manager.start_unit("reboot.target", "replace-irreversibly").await;
        started
            .map(|_| LogindRebootResponse::Accepted)
            .map_err(wrap_dbus_call_error("starting reboot.target"))
    }

    /// Asks logind for a reboot. systemd before 257 lets root override every inhibitor, so this
    /// checks the inhibitors first, and also tells logind to check them.
    pub async fn reboot(&self) -> Result<LogindRebootResponse, SystemdError> {
        self.request_reboot(None).await
    }

    /// Asks logind for a kexec reboot into the loaded kernel.
    pub async fn reboot_by_kexec(&self) -> Result<LogindRebootResponse, SystemdError> {
        self.request_reboot(Some(LOGIND_KEXEC_FLAG)).await
    }

    /// Asks logind for a soft-reboot. Use it only if [`Systemd::soft_reboot_count`] shows that
    /// systemd supports them.
    pub async fn soft_reboot(&self) -> Result<LogindRebootResponse, SystemdError> {
        self.request_reboot(Some(LOGIND_SOFT_REBOOT_FLAG)).await
    }

    /// Returns whether logind is preparing a reboot or shutdown. Without logind, returns whether
    /// systemd is stopping.
    pub async fn is_preparing_for_shutdown(&self) -> Result<bool, SystemdError> {
        match self.logind_proxy().await?.preparing_for_shutdown().await {
            Err(_) if self.is_logind_absent().await => self.is_system_stopping().await,
            preparing => preparing.map_err(wrap_dbus_call_error("reading PreparingForShutdown")),
        }
    }

    /// Returns whether a reboot or shutdown is in progress, whether or not it was requested through
    /// logind.
    pub async fn is_shutting_down(&self) -> Result<bool, SystemdError> {
        match self.is_preparing_for_shutdown().await {
            Ok(true) => Ok(true),
            // logind is among the first services to stop, so ask systemd too.
            preparing => Ok(self.is_system_stopping().await? || preparing?),
        }
    }

    async fn is_system_stopping(&self) -> Result<bool, SystemdError> {
        let manager = ManagerProxy::new(&self.bus).await;
        let manager = manager.map_err(wrap_dbus_call_error("the connection to systemd"))?;
        Ok(manager.system_state().await.map_err(wrap_dbus_call_error("reading SystemState"))?
            == "stopping")
    }

    async fn request_reboot(
        &self,
        fast_reboot_flag: Option<u64>,
    ) -> Result<LogindRebootResponse, SystemdError> {
        match self.check_inhibitors().await {
            Evidence::No => {}
            Evidence::Yes { reasons } => {
                return Ok(LogindRebootResponse::Refused(reasons.join("; ")));
            }
            Evidence::Unknown { why } => {
                return Ok(LogindRebootResponse::Refused(format!(
                    "cannot list the shutdown inhibitors: {why}"
                )));
            }
        }
        let login = self.logind_proxy().await?;
        match call_logind_reboot(&login, fast_reboot_flag).await {
            Ok(()) => Ok(LogindRebootResponse::Accepted),
            Err(error) if is_dbus_error_named(&error, "AccessDenied") => {
                Ok(LogindRebootResponse::Refused(format_error_chain(&error)))
            }
            // Another request came first. If that is a shutdown, treat our request as accepted.
            Err(error) if is_dbus_error_named(&error, "OperationInProgress") => {
                Ok(if self.is_preparing_for_shutdown().await? {
                    LogindRebootResponse::Accepted
                } else {
                    LogindRebootResponse::Refused(format_error_chain(&error))
                })
            }
            Err(_) if fast_reboot_flag.is_none() && self.is_logind_absent().await => {
                self.reboot_without_logind().await
            }
            Err(error) => Err(wrap_dbus_call_error("Reboot")(error)),
        }
    }
}

/// Calls `RebootWithFlags` (systemd 246 and later), and falls back to `Reboot` on older versions.
/// There is no fallback if `fast_reboot_flag` requests kexec or a soft-reboot.
async fn call_logind_reboot(
    login: &LoginProxy<'_>,
    fast_reboot_flag: Option<u64>,
) -> zbus::Result<()> {
    if let Some(fast_reboot_flag) = fast_reboot_flag {
        return login.reboot_with_flags(LOGIND_CHECK_INHIBITORS_FLAG | fast_reboot_flag).await;
    }
    match login.reboot_with_flags(LOGIND_CHECK_INHIBITORS_FLAG).await {
        Err(error)
            if is_dbus_error_named(&error, "UnknownMethod")
                || is_dbus_error_named(&error, "InvalidArgs") =>
        {
            login.reboot(false).await
        }
        other => other,
    }
}

/// Returns a sentence for each inhibitor that blocks a shutdown.
fn describe_inhibitors(rows: &[InhibitorRow]) -> Vec<String> {
    let blocks =
        |row: &&InhibitorRow| row.0.split(':').any(|what| what == "shutdown") && row.3 == "block";
    let blocking = rows.iter().filter(blocks);
    blocking.map(|(_, who, why, ..)| format!("{who} inhibits shutdown: {why}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_inhibitor_row(what: &str, mode: &str) -> InhibitorRow {
        (what.to_owned(), "apt".to_owned(), "installing".to_owned(), mode.to_owned(), 0, 1)
    }

    #[test]
    fn only_blocking_shutdown_inhibitors_count() {
        let rows = [
            sample_inhibitor_row("sleep", "block"),
            sample_inhibitor_row("shutdown", "delay"),
            sample_inhibitor_row("shutdown:sleep", "block-weak"),
        ];
        let evidence = |rows: &[InhibitorRow]| evidence_from_reasons(Ok(describe_inhibitors(rows)));
        assert_eq!(evidence(&rows), Evidence::No);
        assert_eq!(evidence(&[]), Evidence::No);
        let reasons = vec!["apt inhibits shutdown: installing".to_owned()];
        let blocking = [sample_inhibitor_row("idle:shutdown", "block")];
        assert_eq!(evidence(&blocking), Evidence::Yes { reasons });
    }
}
