//! `Check`: what should this node install, and does it wait for a reboot?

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

/// Refreshes the private lists, resolves, and writes the plan down so that it can be staged. Of what
/// runs it knows nothing. `verified`: what the canary group allows, where one is followed; `following`:
/// what the channel allows, likewise.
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

/// What packages there are to install, or the image that an admin leaves to the cycle in their place.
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
            // Whatever the archives say, what is staged must go.
            tracing::warn!("the archives: {}", chain(&error));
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
        tracing::warn!("whether a release is complete cannot be determined: {why}");
        following.report.problem = Some(why);
    }
    // What an admin leaves to the cycle by hand; a channel says itself what its nodes run.
    let offered = if following.is_none() { image_plan::offered(layout) } else { Ok(None) };
    let offered = offered.unwrap_or_else(|error| {
        tracing::warn!(
            "whether an image is left to the cycle cannot be determined: {}",
            chain(&error)
        );
        None
    });
    Ok(Resolved { plan: offered.or(plan), kept_back })
}

/// The plan that the image of a release comes to, if there is something to do. It goes on where the release has
/// packages for this machine.
fn of_image(layout: &Layout, following: &mut Following) -> ControlFlow<Option<Plan>> {
    let Some((image, has_packages)) = following.image.clone() else {
        return ControlFlow::Continue(());
    };
    let why = match arrival::offered(layout, &image) {
        Offered::Unready if has_packages => return ControlFlow::Continue(()),
        Offered::Unready => format!(
            "image {} needs a machine that is ready for slots: rebootctl slots adopt",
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

/// All that packages are chosen by.
fn wish(rules: &Rules, verified: Option<Ripe>, release: Option<Allowed>) -> Result<Wanted, String> {
    let canary = match (&rules.follow, verified) {
        (None, None) => None,
        (Some(group), Some(ripe)) => Some((group.clone(), ripe)),
        (Some(group), None) => return Err(format!("what {group} has verified is not known")),
        (None, Some(_)) => {
            return Err("the agent follows a canary group, and the configuration \
                                       does not: systemctl reload lockkeeperd"
                .to_owned());
        }
    };
    Ok(Wanted { packages: rules.packages.clone(), canary, release })
}
