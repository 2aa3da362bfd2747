//! The `Repair` method: finishes an interrupted dpkg run, in a transient unit that outlives the
//! executor.

use std::{path::Path, time::Duration};

use lockkeeper_host::layout::Layout;
use lockkeeper_packages::package_manager;
use lockkeeper_systemd::transient::{self, TransientError, UnitState};
use zbus::Connection;

use super::{
    old_kernels,
    transaction::{self, TransactionRunError},
    unfinished,
};

/// The `lockkeeper-executor` subcommand that finishes an interrupted dpkg run.
pub const SUBCOMMAND: &str = "run-repair";
/// The unit that runs the repair. Its fixed name prevents concurrent runs.
const REPAIR_UNIT: &str = "lockkeeper-repair.service";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the repair unit and waits for it without a timeout. The caller must inspect the packages
/// to learn whether the repair worked.
pub async fn repair(bus: &Connection, program: &Path) -> Result<(), TransientError> {
    if transient::state(bus, REPAIR_UNIT).await? != UnitState::Running {
        transient::start(
            bus,
            REPAIR_UNIT,
            "Finish an interrupted dpkg run",
            program,
            &[SUBCOMMAND],
        )
        .await?;
    }
    while transient::state(bus, REPAIR_UNIT).await? == UnitState::Running {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// The entry point of the repair unit. Waits up to `lock_timeout` for other package managers.
pub async fn main(layout: &Layout, lock_timeout: Duration) -> Result<(), TransactionRunError> {
    let signal_guard = transaction::ignore_termination_signals()?;
    // dpkg does not finish half-removed packages by itself, so resume an interrupted kernel removal
    // first.
    old_kernels::resume_removal(layout, lock_timeout).await?;
    package_manager::detect(layout)?.finish_interrupted(lock_timeout).await?;
    unfinished::record_own_change(layout).await;
    drop(signal_guard);
    Ok(())
}
