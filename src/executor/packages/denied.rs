//! `Denied` and `Allow`: what failed here and is not tried again, until an admin says so.

use std::time::Duration;

use lockkeeper_core::packages::denied::{Denials, Lift};
use lockkeeper_host::{clock, os_release};
use lockkeeper_images::image_plan::ImagePlan;
use lockkeeper_packages::{apt::upgrade, faulty};
use tokio::time::timeout;
use tracing::info;
use zbus::Connection;

use crate::{container_images::recreate, context::Context, error::WorkloadError};

/// So long a pull of images that is under way is waited for.
const PULLING: Duration = Duration::from_secs(60);

/// What is denied here.
///
/// # Errors
/// When what is remembered cannot be read.
pub fn denied(context: &Context) -> Result<Denials, WorkloadError> {
    let releases = context.channel.recall()?.denials();
    let memory = upgrade::recall(&context.layout)?.unwrap_or_default();
    let upgrades = memory.upgrade().map(|upgrade| upgrade.to.clone()).unwrap_or_default();
    let (images, own) = (recreate::journal::read(context)?.denied, memory.releases().clone());
    let faulty = faulty::recall(&context.layout)?;
    let (packages, rollbacks) = (faulty.names().cloned().collect(), faulty.rollbacks());
    Ok(Denials { releases, images, upgrades, packages, rollbacks, own })
}

/// Forgets that releases, systems and images of containers failed, and that the distribution was being
/// upgraded.
///
/// # Errors
/// When what is remembered cannot be read or written, a slot cannot be written, or images are
/// being pulled.
pub async fn allow(context: &Context, bus: &Connection, lift: &Lift) -> Result<(), WorkloadError> {
    for release in &lift.upgrades {
        upgraded(context, release, &lift.by)?;
    }
    if !lift.packages.is_empty() {
        let names: Vec<String> = lift.packages.iter().cloned().collect();
        faulty::remember(&context.layout, &faulty::recall(&context.layout)?.without(&names))?;
        info!("may be tried here again: {}", names.join(", "));
    }
    for id in &lift.plans {
        if let Some(plan) = ImagePlan::of(&context.layout, id)? {
            plan.forgive(bus).await.map_err(WorkloadError::Image)?;
        }
    }
    for version in &lift.releases {
        context.channel.forgive(version)?;
        info!("release {version} may be tried here again");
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

/// Somebody says that the upgrade to a release of the distribution is done.
fn upgraded(context: &Context, release: &str, by: &str) -> Result<(), WorkloadError> {
    let layout = &context.layout;
    let mut memory = upgrade::recall(layout)?.unwrap_or_default();
    let done = memory.confirm(release, by, clock::wall(), &os_release::distribution(layout));
    if done.map_err(WorkloadError::Upgrade)? {
        upgrade::remember(layout, &memory)?;
        info!("{by} says that the upgrade to {release} is done: it is this machine's release now");
    }
    Ok(())
}
