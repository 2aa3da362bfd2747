//! Removes old kernels once the node is healthy on a newer one. The removal runs in a transient
//! unit that outlives the executor.

use std::time::Duration;

use lockkeeper_config::settings::OldKernels;
use lockkeeper_core::{error::chain, packages::plan::PlanId};
use lockkeeper_host::{command::own_program, layout::Layout};
use lockkeeper_images::storage::Place;
use lockkeeper_packages::{
    PackageError, kernel::running_release, kernels::Kernels, package_manager, plans,
};
use lockkeeper_systemd::transient;
use zbus::Connection;

use super::{
    run::{self, RunError},
    unfinished,
};
use crate::{context::Context, rules::Rules};

/// The `lockkeeper-executor` subcommand that removes old kernels.
pub const VERB: &str = "run-old-kernels";
/// The unit that removes old kernels. Its fixed name prevents concurrent runs.
const UNIT: &str = "lockkeeper-old-kernels.service";

/// Records the running kernel if none is recorded yet, so that it is known as the previous kernel
/// after the next update. Also resumes an interrupted kernel removal.
pub(crate) async fn meet(layout: &Layout, bus: &Connection) {
    let met = match Kernels::load(layout) {
        Ok(None) => Kernels::first(&running_release()).store(layout),
        Ok(Some(known)) if known.is_cut_off() => return begin(bus).await,
        Ok(Some(_)) => Ok(()),
        Err(error) => Err(error),
    };
    if let Err(error) = met {
        tracing::warn!("cannot record the running kernel: {}", chain(&error));
    }
}

/// Returns the kernel packages that will be removed once a staged plan is confirmed. Returns none
/// if removal is disabled or the list cannot be determined.
pub async fn after(context: &Context, id: &PlanId) -> Vec<String> {
    let layout = &context.layout;
    if !are_removed(context) {
        return Vec::new();
    }
    listed(layout, id).await.unwrap_or_else(|error| {
        tracing::warn!("cannot determine which kernels will be removed: {}", chain(&error));
        Vec::new()
    })
}

/// Returns the kernel packages that a staged plan makes obsolete, even if their removal is
/// disabled.
pub async fn listed(layout: &Layout, id: &PlanId) -> Result<Vec<String>, PackageError> {
    package_manager::of(layout)?.old_kernels(&plans::load(layout, id)?).await
}

/// Starts removing old kernels in the background after a successful cycle. Failures are only
/// logged, because the node is healthy either way.
pub async fn confirmed(context: &Context, bus: &Connection) {
    match confirm(&context.layout) {
        Ok(true) if are_removed(context) => begin(bus).await,
        Ok(_) => {}
        Err(error) => tracing::warn!("cannot remove old kernels: {}", chain(&error)),
    }
}

/// Returns whether old kernels should be removed. Never true on a machine with image slots, where
/// dpkg does not know every bootable system.
fn are_removed(context: &Context) -> bool {
    let rules = Rules::read(&context.config);
    let wanted = rules.is_some_and(|rules| rules.packages.old_kernels == OldKernels::Remove);
    wanted && Place::below(context.layout.root()).adopted().is_ok_and(|adopted| adopted.is_none())
}

/// Records that the node is healthy on the running kernel. Returns whether the previous kernel is
/// known.
pub fn confirm(layout: &Layout) -> Result<bool, PackageError> {
    let running = running_release();
    let Some(known) = Kernels::load(layout)? else {
        Kernels::first(&running).store(layout)?;
        return Ok(false);
    };
    let now = known.with(&running);
    if now != known {
        now.store(layout)?;
    }
    Ok(true)
}

async fn begin(bus: &Connection) {
    let begun = match own_program() {
        Ok(program) => {
            transient::start(bus, UNIT, "Remove old kernels", &program, &[VERB]).await.map(|_| ())
        }
        Err(error) => return tracing::warn!("cannot find the executor's own binary: {error}"),
    };
    if let Err(error) = begun {
        tracing::warn!("cannot remove old kernels: {}", chain(&error));
    }
}

/// The entry point of the unit that removes old kernels. Waits up to `lock_timeout` for other
/// package managers. After a failure, the next confirmed update tries again.
pub async fn main(layout: &Layout, lock_limit: Duration) -> Result<(), RunError> {
    let held = run::hold_off_signals()?;
    let removed = package_manager::of(layout)?.remove_old_kernels(lock_limit).await;
    unfinished::note_own(layout).await;
    drop(held);
    Ok(removed?)
}

/// Finishes an interrupted kernel removal, if there is one.
pub async fn go_on(layout: &Layout, lock_limit: Duration) -> Result<(), PackageError> {
    match Kernels::load(layout)? {
        Some(known) if known.is_cut_off() => {
            package_manager::of(layout)?.remove_old_kernels(lock_limit).await
        }
        _ => Ok(()),
    }
}
