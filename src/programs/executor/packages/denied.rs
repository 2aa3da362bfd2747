//! The `Denied` and `Allow` methods: list and clear the updates that failed on this node and are
//! not retried until an admin allows them.

use std::time::Duration;

use lockkeeper_apt::release_upgrade;
use lockkeeper_host::{clock, os_release};
use lockkeeper_images::image_plan::ImagePlan;
use lockkeeper_packages::{data_steps::Approvals, faulty};
use lockkeeper_selection::denied::{DenialsToLift, DeniedUpdates};
use tokio::time::timeout;
use tracing::info;

use crate::{
    container_images::journal, context::ExecutorContext, error::WorkloadError, reboot::kernel_trial,
};

/// How long the `Allow` method waits for a running container image pull.
const IMAGE_PULL_WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the releases, container images, distribution upgrades and packages that are denied on
/// this node.
pub fn list_denials(context: &ExecutorContext) -> Result<DeniedUpdates, WorkloadError> {
    let releases = context.channel.load_release_history()?.denied_releases_with_plans();
    let memory =
        release_upgrade::load_distribution_upgrade_state(&context.layout)?.unwrap_or_default();
    let upgrades = memory.upgrade_in_progress().map_or_default(|upgrade| upgrade.to.clone());
    let (images, own) =
        (journal::read_image_journal(context)?.denied, memory.codenames_in_use().clone());
    let faulty = faulty::load_faulty_versions(&context.layout)?;
    let kernel = kernel_trial::failed_kernel_package(&context.layout);
    let (packages, rollbacks) =
        (faulty.names().cloned().chain(kernel).collect(), faulty.rolled_back_packages_by_plan());
    let Approvals { waiting, also_waiting, .. } = Approvals::load(&context.layout)?;
    let data_steps = [waiting, also_waiting].concat();
    Ok(DeniedUpdates {
        releases,
        images,
        upgrades,
        packages,
        rollbacks,
        current_releases: own,
        data_steps,
    })
}

/// Clears the denials in `lift`: failed packages, releases, system images and container images, and
/// unconfirmed distribution upgrades.
pub async fn clear_denials(
    context: &ExecutorContext,
    lift: &DenialsToLift,
) -> Result<(), WorkloadError> {
    for release in &lift.upgrades {
        confirm_distribution_upgrade(context, release, &lift.by)?;
    }
    Approvals::update(&context.layout, |approvals| approvals.approve(&lift.data_steps))?;
    for step in &lift.data_steps {
        info!("{} has approved {} {}, which converts data", lift.by, step.package, step.to);
    }
    if !lift.packages.is_empty() {
        let names: Vec<String> = lift.packages.iter().cloned().collect();
        faulty::store_faulty_versions(
            &context.layout,
            &faulty::load_faulty_versions(&context.layout)?.without_packages(&names),
        )?;
        info!("packages allowed again: {}", names.join(", "));
    }
    if kernel_trial::failed_kernel_package(&context.layout)
        .is_some_and(|name| lift.packages.contains(&name))
    {
        kernel_trial::allow_failed_kernel(context).await?;
    }
    for id in &lift.plans {
        if let Some(plan) = ImagePlan::load(&context.layout, id)? {
            plan.allow_retry(context.systemd.bus()).await.map_err(WorkloadError::Image)?;
        }
    }
    for version in &lift.releases {
        context.channel.allow_release(version)?;
        info!("release {version} is allowed again");
    }
    if lift.images.is_empty() {
        return Ok(());
    }
    let guard = timeout(IMAGE_PULL_WAIT_TIMEOUT, context.retag_lock.lock()).await;
    let _guard = guard.map_err(|_| WorkloadError::Pulling)?;
    journal::edit_image_journal(context, |journal| lift.lift_container_image_denials(journal))
        .map(drop)
}

/// Records an admin's confirmation that the upgrade to a distribution release is complete.
fn confirm_distribution_upgrade(
    context: &ExecutorContext,
    release: &str,
    by: &str,
) -> Result<(), WorkloadError> {
    let layout = &context.layout;
    let mut memory = release_upgrade::load_distribution_upgrade_state(layout)?.unwrap_or_default();
    let done = memory.confirm_distribution_upgrade(
        release,
        by,
        clock::wall_clock_now(),
        &os_release::read_distribution(layout),
    );
    if done.map_err(WorkloadError::Upgrade)? {
        release_upgrade::store_distribution_upgrade_state(layout, &memory)?;
        info!("{by} confirmed the upgrade to {release}: it is now this machine's release");
    }
    Ok(())
}
