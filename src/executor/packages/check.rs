//! The `Check` method: determines what this node should install and whether it needs a reboot.

use std::ops::ControlFlow;

use lockkeeper_api::executor::CheckReport;
use lockkeeper_core::{
    channel::allowed::Allowed,
    error::chain,
    packages::{canary::Ripe, plan::Plan},
};
use lockkeeper_host::{clock, forgets, layout::Layout};
use lockkeeper_images::image_plan;
use lockkeeper_packages::{PackageError, Resolved, Wanted, package_manager, plans};

use super::{follower, rollback};
use crate::{
    channel::Following,
    image_arrival::{self as arrival, Offered},
    reboot::evidence,
    rules::Rules,
};

/// Refreshes lockkeeper's private package lists, resolves an update plan, and stores the plan for
/// staging. Running processes are not examined. `verified` holds the versions that the followed
/// canary group allows, and `offer` those that the followed channel allows.
pub async fn check(
    layout: &Layout,
    rules: &Rules,
    verified: Option<Ripe>,
    mut following: Option<&mut Following>,
) -> Result<CheckReport, PackageError> {
    if let Some(why) = forgets::volatile(layout) {
        return Err(PackageError::Forgets(why));
    }
    if let Err(error) = rollback::expire(layout, rules.packages.keep_rollback, clock::wall()) {
        tracing::warn!("an expired rollback cannot be deleted: {}", chain(&error));
    }
    let by_image = match &mut following {
        Some(following) => of_image(layout, following),
        None => ControlFlow::Continue(()),
    };
    let Resolved { plan, kept_back } = match by_image {
        ControlFlow::Break(plan) => Resolved { plan, kept_back: Vec::new() },
        ControlFlow::Continue(()) => {
            resolve(layout, rules, verified, following.as_deref_mut()).await?
        }
    };
    if let Some(plan) = &plan {
        let release = following.and_then(|following| following.source().cloned());
        plans::remember(layout, plan, &rules.choice, release.as_ref())?;
    }
    let reboot = evidence::reboot_evidence(layout).await;
    Ok(CheckReport {
        plan,
        kept_back,
        reboot,
        choice: rules.choice.clone(),
        stale: None,
        release: None,
        notes: package_manager::of(layout)?.notes(),
    })
}

/// Resolves the packages to install. A system image offered with `rebootctl slots offer` takes
/// their place.
async fn resolve(
    layout: &Layout,
    rules: &Rules,
    verified: Option<Ripe>,
    mut following: Option<&mut Following>,
) -> Result<Resolved, PackageError> {
    let wish = wish(rules, verified, following.as_ref().map(|following| following.allowed.clone()))
        .map_err(|said| PackageError::Said { doing: "choosing packages", said })?;
    let manager = package_manager::of(layout)?;
    let nothing = wish.release.as_ref().is_some_and(|allowed| allowed.why_nothing().is_some());
    let mut found = match manager.check(&wish).await {
        Err(error) if nothing => {
            // The channel allows nothing, so the staged plan must be dropped even if the
            // repositories are unreachable.
            tracing::warn!("cannot check the package repositories: {}", chain(&error));
            Resolved { plan: None, kept_back: Vec::new() }
        }
        found => found?,
    };
    // With a channel, the release alone decides which versions are on offer.
    if let (Some(canary), None) = (&wish.canary, &wish.release) {
        let kept = follower::plan_to_keep(manager.as_ref(), layout, &rules.choice, canary, &found);
        found.plan = kept.await?.or(found.plan);
    }
    let Resolved { plan, kept_back } = found;
    if let Some(following) = &mut following
        && let Err(error) = following.compare(manager.as_ref(), plan.as_ref(), &kept_back).await
    {
        let why = chain(&error);
        tracing::warn!("cannot determine whether the release is completely installed: {why}");
        following.report.problem = Some(why);
    }
    // A manually offered image applies only without a channel, because a channel decides what its
    // nodes run.
    let offered = if following.is_none() { image_plan::offered(layout) } else { Ok(None) };
    let offered = offered.unwrap_or_else(|error| {
        tracing::warn!(
            "cannot determine whether an image is offered for the next cycle: {}",
            chain(&error)
        );
        None
    });
    Ok(Resolved { plan: offered.or(plan), kept_back })
}

/// Decides on the release's system image. Returns `Break` with the image plan, if any, or
/// `Continue` if packages should be resolved instead.
fn of_image(layout: &Layout, following: &mut Following) -> ControlFlow<Option<Plan>> {
    let Some((image, has_packages)) = following.image.clone() else {
        return ControlFlow::Continue(());
    };
    let why = match arrival::offered(layout, &image) {
        Offered::Unready if has_packages => return ControlFlow::Continue(()),
        Offered::Unready => format!(
            "image {} needs image slots, which this machine does not have yet: run rebootctl slots adopt",
            image.version
        ),
        Offered::Held(why) => why,
        Offered::Runs => {
            following.is_image();
            return ControlFlow::Break(None);
        }
        Offered::Plan(plan) => {
            following.is_image();
            return ControlFlow::Break(Some(plan));
        }
    };
    following.report.held.push(why);
    ControlFlow::Break(None)
}

/// Combines the configuration, the canary's verified versions and the release into the criteria for
/// selecting packages.
fn wish(rules: &Rules, verified: Option<Ripe>, release: Option<Allowed>) -> Result<Wanted, String> {
    let canary = match (&rules.follow, verified) {
        (None, None) => None,
        (Some(group), Some(ripe)) => Some((group.clone(), ripe)),
        (Some(group), None) => return Err(format!("the versions verified by group {group} are not known")),
        (None, Some(_)) => {
            return Err("the agent follows a canary group, but the configuration does not: run systemctl reload lockkeeperd"
                .to_owned());
        }
    };
    Ok(Wanted { packages: rules.packages.clone(), canary, release })
}
