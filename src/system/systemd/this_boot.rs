//! Identifies the current boot. The id includes the number of soft-reboots, which only systemd
//! counts.

use lockkeeper_core::{reboot::reboot_kind, time::BootId};
use lockkeeper_host::boot::{BootIdError, boot_id};

use super::{Systemd, SystemdError, wrap_dbus_call_error};

const SYSTEMD_MANAGER_INTERFACE: &str = "org.freedesktop.systemd1.Manager";

/// The current boot could not be identified.
#[derive(Debug, thiserror::Error)]
pub enum CurrentBootIdError {
    /// The kernel's boot id could not be read.
    #[error(transparent)]
    Kernel(#[from] BootIdError),
    /// The number of soft-reboots could not be read from systemd.
    #[error(transparent)]
    SoftReboots(#[from] SystemdError),
}

impl Systemd {
    /// Returns an id for the current boot. Unlike the kernel's boot id, it also changes with a
    /// soft-reboot.
    pub async fn current_boot_id(&self) -> Result<BootId, CurrentBootIdError> {
        let kernel = boot_id()?;
        Ok(reboot_kind::compose_boot_id(
            &kernel,
            self.soft_reboot_count().await?.unwrap_or_default(),
        ))
    }

    /// Returns the number of soft-reboots since the kernel booted, or `None` if systemd does not
    /// count them (before version 256).
    pub async fn soft_reboot_count(&self) -> Result<Option<u64>, SystemdError> {
        let call = || wrap_dbus_call_error("reading SoftRebootsCount");
        let proxy =
            self.properties_proxy("org.freedesktop.systemd1", "/org/freedesktop/systemd1").await;
        let proxy = proxy.map_err(call())?;
        let mut all = proxy.get_all(SYSTEMD_MANAGER_INTERFACE).await.map_err(call())?;
        let count = all.remove("SoftRebootsCount").map(u32::try_from).transpose();
        Ok(count.map_err(call())?.map(u64::from))
    }
}
