//! Notices that a reboot without a trial has not started the kernel that it was for. Some boot
//! loaders, such as the Raspberry Pi's, return to the old kernel by themselves.

use std::path::PathBuf;

use lockkeeper_core::{health::Evidence, reboot::reason::RebootReason};
use lockkeeper_host::{boot, layout::SystemPathLayout, state_file};
use serde::{Deserialize, Serialize};

use super::store;
use crate::error::KernelTrialError;

const INTENDED_KERNEL_SCHEMA: u32 = 1;

#[derive(Serialize, Deserialize)]
struct IntendedKernel {
    schema: u32,
    /// The boot that the reboot ends.
    boot: String,
    release: String,
}

fn path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("intended-kernel.json")
}

/// Stores which new kernel the coming reboot is for, unless a trial takes care of that.
pub(crate) async fn remember(
    layout: &SystemPathLayout,
    reboot: impl Future<Output = Evidence>,
) -> Result<(), KernelTrialError> {
    if store::has_own_kernel(layout)
        && !store::trial_path(layout).exists()
        && let Evidence::Yes { reasons } = reboot.await
        && let Some(RebootReason::Kernel { next, .. }) = reasons
            .iter()
            .map(|reason| RebootReason::parse(reason))
            .find(|reason| matches!(reason, RebootReason::Kernel { .. }))
    {
        let intended = IntendedKernel {
            schema: INTENDED_KERNEL_SCHEMA,
            boot: boot::boot_id()?,
            release: next.to_owned(),
        };
        return Ok(state_file::write_state_file(&path(layout), &intended)?);
    }
    forget(layout)
}

pub(super) fn forget(layout: &SystemPathLayout) -> Result<(), KernelTrialError> {
    Ok(state_file::remove_state_file(&path(layout))?)
}

/// Returns the intended kernel if the machine has rebooted, and runs another one.
pub(super) fn find_missed_kernel(
    layout: &SystemPathLayout,
) -> Result<Option<String>, KernelTrialError> {
    let Some(IntendedKernel { boot, release, .. }) =
        state_file::read_state_file(&path(layout), INTENDED_KERNEL_SCHEMA)?
    else {
        return Ok(None);
    };
    Ok((boot != boot::boot_id()? && release != boot::running_kernel_release()).then_some(release))
}
