//! The `Denied` and `Allow` methods: list and clear the updates that failed on this node and are
//! not retried until an admin allows them.

use std::time::Duration;

use lockkeeper_core::packages::denied::{Denials, Lift};
use lockkeeper_host::{clock, os_release};
use lockkeeper_images::image_plan::ImagePlan;
use lockkeeper_packages::{apt::upgrade, faulty};
use tokio::time::timeout;
use tracing::info;
use zbus::Connection;

use crate::{container_images::recreate, context::Context, error::WorkloadError};

/// How long the `Allow` method waits for a running container image pull.
const PULLING: Duration = Duration::from_secs(60);

/// Returns the releases, container images, distribution upgrades and packages that are denied on
/// this node.
pub fn denied(context: &Context) -> Result<Denials, WorkloadError> {
    let releases = context.channel.recall()?.denials();
    let memory = upgrade::recall(&context.layout)?.unwrap_or_default();
    let upgrades = memory.upgrade().map(|upgrade| upgrade.to.clone()).unwrap_or_default();
    let (images, own) = (recreate::journal::read(context)?.denied, memory.releases().clone());
    let faulty = faulty::recall(&context.layout)?;
    let (packages, rollbacks) = (faulty.names().cloned().collect(), faulty.rollbacks());
    Ok(Denials { releases, images, upgrades, packages, rollbacks, own })
}

/// Clears the denials in `lift`: failed packages, releases, system images and container images, and
/// unconfirmed distribution upgrades.
pub async fn allow(context: &Context, bus: &Connection, lift: &Lift) -> Result<(), WorkloadError> {
    for release in &lift.upgrades {
        upgraded(context, release, &lift.by)?;
    }
    if !lift.packages.is_empty() {
        let names: Vec<String> = lift.packages.iter().cloned().collect();
        faulty::remember(&context.layout, &faulty::recall(&context.layout)?.without(&names))?;
        info!("packages allowed again: {}", names.join(", "));
    }
    for id in &lift.plans {
        if let Some(plan) = ImagePlan::of(&context.layout, id)? {
            plan.forgive(bus).await.map_err(WorkloadError::Image)?;
        }
    }
    for version in &lift.releases {
        context.channel.forgive(version)?;
        info!("release {version} is allowed again");
    }
    if lift.images.is_empty() {
        return Ok(());
    }
    let turn = timeout(PULLING, context.moving.lock()).await;
    let _turn = turn.map_err(|_| WorkloadError::Pulling)?;
    let mut journal = recreate::journal::read(context)?;
    if lift.lift_images(&mut journal) {
        recreate::journal::write(context, &journal)?;
    }
    Ok(())
}

/// Records an admin's confirmation that the upgrade to a distribution release is complete.
fn upgraded(context: &Context, release: &str, by: &str) -> Result<(), WorkloadError> {
    let layout = &context.layout;
    let mut memory = upgrade::recall(layout)?.unwrap_or_default();
    let done = memory.confirm(release, by, clock::wall(), &os_release::distribution(layout));
    if done.map_err(WorkloadError::Upgrade)? {
        upgrade::remember(layout, &memory)?;
        info!("{by} confirmed the upgrade to {release}: it is now this machine's release");
    }
    Ok(())
}
