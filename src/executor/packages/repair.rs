//! `Repair`: finishes what dpkg was cut off in, in a transient unit that outlives this process.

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

/// The word the unit's main process is started with.
pub const VERB: &str = "run-repair";
/// Whoever starts it a second time meets it.
const UNIT: &str = "lockkeeper-repair.service";
const PAUSE: Duration = Duration::from_millis(500);

/// Has it done, and waits for the end, however long that takes. What has come of it the packages show.
///
/// # Errors
/// When the unit cannot be started or followed.
pub async fn repair(bus: &Connection, program: &Path) -> Result<(), TransientError> {
    if transient::state(bus, UNIT).await? != UnitState::Running {
        transient::start(bus, UNIT, "Finish what dpkg was cut off in", program, &[VERB]).await?;
    }
    while transient::state(bus, UNIT).await? == UnitState::Running {
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

/// The main process of the unit. `lock_limit`: how long other package managers are waited for.
///
/// # Errors
/// When the packages cannot be looked after.
pub async fn main(layout: &Layout, lock_limit: Duration) -> Result<(), RunError> {
    let held = run::hold_off_signals()?;
    // What is half removed dpkg alone does not finish.
    old_kernels::go_on(layout, lock_limit).await?;
    package_manager::of(layout)?.finish(lock_limit).await?;
    unfinished::note_own(layout).await;
    drop(held);
    Ok(())
}
