//! Old kernels go once the node is healthy with a newer one, in a transient unit that outlives this process.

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

/// The word the unit's main process is started with.
pub const VERB: &str = "run-old-kernels";
/// Whoever starts it a second time meets it.
const UNIT: &str = "lockkeeper-old-kernels.service";

/// Remembers the running kernel where none is remembered: the one before the next. A removal that was cut off
/// is gone on with.
pub(crate) async fn meet(layout: &Layout, bus: &Connection) {
    let met = match Kernels::load(layout) {
        Ok(None) => Kernels::first(&running_release()).store(layout),
        Ok(Some(known)) if known.is_cut_off() => return begin(bus).await,
        Ok(Some(_)) => Ok(()),
        Err(error) => Err(error),
    };
    if let Err(error) = met {
        tracing::warn!("the running kernel is not remembered: {}", chain(&error));
    }
}

/// The packages of kernels that go once a staged plan is confirmed; none where that cannot be determined.
pub async fn after(context: &Context, id: &PlanId) -> Vec<String> {
    let layout = &context.layout;
    if !are_removed(context) {
        return Vec::new();
    }
    listed(layout, id).await.unwrap_or_else(|error| {
        tracing::warn!("which kernels go is not known: {}", chain(&error));
        Vec::new()
    })
}

/// The same, whatever the configuration says.
pub async fn listed(layout: &Layout, id: &PlanId) -> Result<Vec<String>, PackageError> {
    package_manager::of(layout)?.old_kernels(&plans::load(layout, id)?).await
}

/// Old ones go, and nobody waits for that. The node is healthy without it as well, so that a failure is no more
/// than said.
pub async fn confirmed(context: &Context, bus: &Connection) {
    match confirm(&context.layout) {
        Ok(true) if are_removed(context) => begin(bus).await,
        Ok(_) => {}
        Err(error) => tracing::warn!("old kernels are not removed: {}", chain(&error)),
    }
}

/// Does the configuration say so, and does dpkg know of all that this machine starts? Where it has slots, it
/// does not.
fn are_removed(context: &Context) -> bool {
    let rules = Rules::read(&context.config);
    let wanted = rules.is_some_and(|rules| rules.packages.old_kernels == OldKernels::Remove);
    wanted && Place::below(context.layout.root()).adopted().is_ok_and(|adopted| adopted.is_none())
}

/// The node is healthy with the running kernel. Answers whether it is known which one was before.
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
        Err(error) => return tracing::warn!("our own program is not to be found: {error}"),
    };
    if let Err(error) = begun {
        tracing::warn!("old kernels are not removed: {}", chain(&error));
    }
}

/// The main process of the unit. `lock_limit`: how long other package managers are waited for.
///
/// # Errors
/// When they cannot be removed; the next confirmed update tries it again.
pub async fn main(layout: &Layout, lock_limit: Duration) -> Result<(), RunError> {
    let held = run::hold_off_signals()?;
    let removed = package_manager::of(layout)?.remove_old_kernels(lock_limit).await;
    unfinished::note_own(layout).await;
    drop(held);
    Ok(removed?)
}

/// Goes on with what was cut off, if anything was.
///
/// # Errors
/// As [`main`].
pub async fn go_on(layout: &Layout, lock_limit: Duration) -> Result<(), PackageError> {
    match Kernels::load(layout)? {
        Some(known) if known.is_cut_off() => {
            package_manager::of(layout)?.remove_old_kernels(lock_limit).await
        }
        _ => Ok(()),
    }
}
