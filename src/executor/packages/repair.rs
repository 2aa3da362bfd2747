//! The `Repair` method: finishes an interrupted dpkg run, in a transient unit that outlives the
//! executor.

use std::{path::Path, time::Duration};

use lockkeeper_host::layout::Layout;
use lockkeeper_packages::package_manager;
use lockkeeper_systemd::transient::{self, TransientError, UnitState};
use zbus::Connection;

use super::{
    old_kernels,
    run::{self, RunError},
    unfinished,
};

/// The `lockkeeper-executor` subcommand that finishes an interrupted dpkg run.
pub const VERB: &str = "run-repair";
/// The unit that runs the repair. Its fixed name prevents concurrent runs.
const UNIT: &str = "lockkeeper-repair.service";
const PAUSE: Duration = Duration::from_millis(500);

/// Starts the repair unit and waits for it without a timeout. The caller must inspect the packages
/// to learn whether the repair worked.
pub async fn repair(bus: &Connection, program: &Path) -> Result<(), TransientError> {
    if transient::state(bus, UNIT).await? != UnitState::Running {
        transient::start(bus, UNIT, "Finish an interrupted dpkg run", program, &[VERB]).await?;
    }
    while transient::state(bus, UNIT).await? == UnitState::Running {
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

/// The entry point of the repair unit. Waits up to `lock_timeout` for other package managers.
pub async fn main(layout: &Layout, lock_limit: Duration) -> Result<(), RunError> {
    let held = run::hold_off_signals()?;
    // dpkg does not finish half-removed packages by itself, so resume an interrupted kernel removal
    // first.
    old_kernels::go_on(layout, lock_limit).await?;
    package_manager::of(layout)?.finish(lock_limit).await?;
    unfinished::note_own(layout).await;
    drop(held);
    Ok(())
}
