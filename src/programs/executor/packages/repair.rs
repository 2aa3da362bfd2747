//! The `Repair` method: finishes an interrupted dpkg run, in a transient unit that outlives the
//! executor.

use std::{path::Path, time::Duration};

use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_systemd::transient::{self, TransientUnitError, TransientUnitState};
use zbus::Connection;

use super::{
    old_kernels,
    transaction::{self, TransactionRunError},
    unfinished,
};
use crate::package_manager;

/// The `lockkeeper-executor` subcommand that finishes an interrupted dpkg run.
pub const DPKG_REPAIR_SUBCOMMAND: &str = "run-repair";
/// The unit that runs the repair. Its fixed name prevents concurrent runs.
const DPKG_REPAIR_UNIT: &str = "lockkeeper-repair.service";
const DPKG_REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the repair unit and waits for it without a timeout. The caller must inspect the packages
/// to learn whether the repair worked.
pub async fn repair_interrupted_dpkg_run(
    bus: &Connection,
    program: &Path,
) -> Result<(), TransientUnitError> {
    if transient::query_transient_unit_state(bus, DPKG_REPAIR_UNIT).await?
        != TransientUnitState::Running
    {
        transient::start_transient_service(
            bus,
            DPKG_REPAIR_UNIT,
            "Finish an interrupted dpkg run",
            program,
            &[DPKG_REPAIR_SUBCOMMAND],
        )
        .await?;
    }
    while transient::query_transient_unit_state(bus, DPKG_REPAIR_UNIT).await?
        == TransientUnitState::Running
    {
        tokio::time::sleep(DPKG_REPAIR_POLL_INTERVAL).await;
    }
    Ok(())
}

/// The entry point of the repair unit. Waits up to `lock_timeout` for other package managers.
pub async fn main(
    layout: &SystemPathLayout,
    lock_timeout: Duration,
) -> Result<(), TransactionRunError> {
    let signal_guard = transaction::ignore_termination_signals()?;
    // dpkg does not finish half-removed packages by itself, so resume an interrupted kernel removal
    // first.
    old_kernels::resume_kernel_removal(layout, lock_timeout).await?;
    package_manager::detect_package_manager(layout)?.finish_interrupted(lock_timeout).await?;
    unfinished::record_own_package_change(layout).await;
    drop(signal_guard);
    Ok(())
}
