//! The current boot, including soft-reboots, which only systemd counts.

use lockkeeper_core::{reboot::reboot_kind, time::BootId};
use lockkeeper_host::boot::{BootIdError, boot_id};

use super::{Systemd, SystemdError, failed};

const MANAGER: &str = "org.freedesktop.systemd1.Manager";

/// Which boot this is cannot be determined.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The kernel's part.
    #[error(transparent)]
    Kernel(#[from] BootIdError),
    /// How often userspace has restarted.
    #[error(transparent)]
    SoftReboots(#[from] SystemdError),
}

impl Systemd {
    /// The boot we are in: another one after a soft-reboot, too, though the kernel's id stays.
    pub async fn this_boot(&self) -> Result<BootId, BootError> {
        let kernel = boot_id()?;
        Ok(reboot_kind::boot(&kernel, self.soft_reboots().await?.unwrap_or_default()))
    }

    /// How many soft-reboots have followed the boot of the kernel; `None` where systemd does not count
    /// them (before 256).
    pub async fn soft_reboots(&self) -> Result<Option<u64>, SystemdError> {
        let call = || failed("reading SoftRebootsCount");
        let look = self.object("org.freedesktop.systemd1", "/org/freedesktop/systemd1").await;
        let look = look.map_err(call())?;
        let mut all = look.get_all(MANAGER).await.map_err(call())?;
        let count = all.remove("SoftRebootsCount").map(u32::try_from).transpose();
        Ok(count.map_err(call())?.map(u64::from))
    }
}
