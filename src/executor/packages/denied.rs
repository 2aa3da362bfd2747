//! The `Denied` and `Allow` methods: list and clear the updates that failed on this node and are
//! not retried until an admin allows them.

use std::time::Duration;

use lockkeeper_core::packages::denied::{Denials, DenialsToLift};
use lockkeeper_host::{clock, os_release};
use lockkeeper_images::image_plan::ImagePlan;
use lockkeeper_packages::{apt::release_upgrade, faulty};
use tokio::time::timeout;
use tracing::info;
use zbus::Connection;

use crate::{container_images::recreate, context::ExecutorContext, error::WorkloadError};

/// How long the `Allow` method waits for a running container image pull.
const PULL_WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the releases, container images, distribution upgrades and packages that are denied on
/// this node.
pub fn list_denials(context: &ExecutorContext) -> Result<Denials, WorkloadError> {
    let releases = context.channel.load_history()?.denials();
    let memory = release_upgrade::load_state(&context.layout)?.unwrap_or_default();
    let upgrades = memory.upgrade().map(|upgrade| upgrade.to.clone()).unwrap_or_default();
    let (images, own) =
        (recreate::journal::read_journal(context)?.denied, memory.releases().clone());
    let faulty = faulty::load_faulty_versions(&context.layout)?;
    let (packages, rollbacks) = (faulty.names().cloned().collect(), faulty.rollbacks());
    Ok(Denials { releases, images, upgrades, packages, rollbacks, current_releases: own })
}

/// Clears the denials in `lift`: failed packages, releases, system images and container images, and
/// unconfirmed distribution upgrades.
pub async fn clear_denials(
    context: &ExecutorContext,
    bus: &Connection,
    lift: &DenialsToLift,
) -> Result<(), WorkloadError> {
    for release in &lift.upgrades {
        confirm_distribution_upgrade(context, release, &lift.by)?;
    }
    if !lift.packages.is_empty() {
        let names: Vec<String> = lift.packages.iter().cloned().collect();
        faulty::store_faulty_versions(
            &context.layout,
            &faulty::load_faulty_versions(&context.layout)?.without_packages(&names),
        )?;
        info!("packages allowed again: {}", names.join(", "));
    }
    for id in &lift.plans {
        if let Some(plan) = ImagePlan::load(&context.layout, id)? {
            plan.allow_retry(bus).await.map_err(WorkloadError::Image)?;
        }
    }
    for version in &lift.releases {
        context.channel.allow_release(version)?;
        info!("release {version} is allowed again");
    }
    if lift.images.is_empty() {
        return Ok(());
    }
    let guard = timeout(PULL_WAIT_TIMEOUT, context.retag_lock.lock()).await;
    let _guard = guard.map_err(|_| WorkloadError::Pulling)?;
    let mut journal = recreate::journal::read_journal(context)?;
    if lift.lift_images(&mut journal) {
        recreate::journal::write_journal(context, &journal)?;
    }
    Ok(())
}

/// Records an admin's confirmation that the upgrade to a distribution release is complete.
fn confirm_distribution_upgrade(
    context: &ExecutorContext,
    release: &str,
    by: &str,
) -> Result<(), WorkloadError> {
    let layout = &context.layout;
    let mut memory = release_upgrade::load_state(layout)?.unwrap_or_default();
    let done = memory.confirm(release, by, clock::wall(), &os_release::read_distribution(layout));
    if done.map_err(WorkloadError::Upgrade)? {
        release_upgrade::store_state(layout, &memory)?;
        info!("{by} confirmed the upgrade to {release}: it is now this machine's release");
    }
    Ok(())
}
