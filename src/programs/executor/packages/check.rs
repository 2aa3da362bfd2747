//! The `Check` method: determines what this node should install and whether it needs a reboot.

use std::{collections::BTreeSet, ops::ControlFlow};

use lockkeeper_api::executor::UpdateCheckReport;
use lockkeeper_core::{error::format_error_chain, packages::plan::Plan};
use lockkeeper_fleet::esm::EsmFixes;
use lockkeeper_host::{clock, layout::SystemPathLayout, volatile_root};
use lockkeeper_images::image_plan;
use lockkeeper_packages::{
    PackageError, ResolvedUpdates, SelectionCriteria, batch_marker, going_back::GoingBack, plans,
};
use lockkeeper_releases::allowed::AllowedPackages;
use lockkeeper_selection::{canary::SoakedVersions, data_steps::DataStepRule};

use super::{data_steps, rollback, staged_plan, whole_release};
use crate::{
    channel::ChannelOffer,
    image_arrival::{self as arrival, SystemImageDecision},
    package_manager,
    reboot::evidence,
    rules::UpdateSettings,
};

/// Refreshes lockkeeper's private package lists, resolves an update plan, and stores the plan for
/// staging. Running processes are not examined. `verified` holds the versions that the followed
/// canary group allows, and `offer` those that the followed channel allows.
pub async fn check_for_package_updates(
    layout: &SystemPathLayout,
    settings: &UpdateSettings,
    verified: Option<SoakedVersions>,
    mut offer: Option<&mut ChannelOffer>,
) -> Result<UpdateCheckReport, PackageError> {
    if let Some(why) = volatile_root::find_in_memory_package_dir(layout) {
        return Err(PackageError::VolatileRoot(why));
    }
    if let Err(error) = rollback::delete_expired_rollback(
        layout,
        settings.packages.keep_rollback,
        clock::wall_clock_now(),
    ) {
        tracing::warn!("an expired rollback cannot be deleted: {}", format_error_chain(&error));
    }
    if offer.is_some() && !settings.only.is_empty() {
        let message = "this machine follows a channel, whose releases it takes whole".to_owned();
        return Err(PackageError::Failed { operation: "choosing the named packages", message });
    }
    let by_image = match &mut offer {
        Some(offer) => plan_system_image_of_release(layout, offer),
        None => ControlFlow::Continue(()),
    };
    let ResolvedUpdates {
        mut plan,
        is_batch,
        kept_back,
        named,
        warnings,
        digest_of_pins,
        going_back,
        ..
    } = match by_image {
        ControlFlow::Break(plan) => ResolvedUpdates { plan, ..ResolvedUpdates::default() },
        ControlFlow::Continue(()) => {
            resolve_update_plan(layout, settings, verified, offer.as_deref_mut()).await?
        }
    };
    if let Some(plan) = &mut plan {
        let release = offer.and_then(|offer| offer.allowed_release().cloned());
        plan.release = release.as_ref().map(|release| release.version.to_string());
        let rules_id = &settings.selection_fingerprint;
        plans::store_plan(layout, plan, rules_id, digest_of_pins, release.as_ref())?;
        batch_marker::set_batch(layout, &plan.id, is_batch)?;
        if !plans::is_transaction_under_way(layout, &plan.id)? {
            GoingBack::store(going_back.as_ref(), &layout.plan_dir(&plan.id))?;
        }
    }
    let reboot = evidence::reboot_evidence(layout).await;
    let mut notes = package_manager::detect_package_manager(layout)?.update_check_warnings();
    notes.extend(warnings);
    Ok(UpdateCheckReport {
        check_again_at: batch_marker::end_of_pause(layout, clock::wall_clock_now())?,
        needs_staging: plan
            .as_ref()
            .is_some_and(|plan| plan.image.is_none() && !plans::is_staged(layout, &plan.id)),
        plan,
        kept_back,
        esm_fixes: EsmFixes::default(),
        reboot,
        choice: settings.selection_fingerprint.clone(),
        none_installed: named.as_ref().is_some_and(|named| named.packages.is_empty()),
        named,
        superseded: BTreeSet::new(),
        installed: BTreeSet::new(),
        quarantined: BTreeSet::new(),
        stale: None,
        release: None,
        notes,
    })
}

/// Resolves the packages to install. A system image offered with `rebootctl slots offer` takes
/// their place.
async fn resolve_update_plan(
    layout: &SystemPathLayout,
    settings: &UpdateSettings,
    verified: Option<SoakedVersions>,
    mut offer: Option<&mut ChannelOffer>,
) -> Result<ResolvedUpdates, PackageError> {
    let criteria = package_selection_criteria(
        settings,
        verified,
        offer.as_ref().map(|offer| offer.allowed.clone()),
    )
    .map_err(|said| PackageError::Failed { operation: "choosing packages", message: said })?;
    let manager = package_manager::detect_package_manager(layout)?;
    let release_allows_nothing =
        criteria.release.as_ref().is_some_and(|allowed| allowed.blocked_reason().is_some());
    let mut found =
        match data_steps::resolve_updates_or_data_step(manager.as_ref(), layout, &criteria).await {
            Err(error) if release_allows_nothing => {
                // The channel allows nothing, so the staged plan must be dropped even if the
                // repositories are unreachable.
                tracing::warn!(
                    "cannot check the package repositories: {}",
                    format_error_chain(&error)
                );
                ResolvedUpdates::default()
            }
            found => found?,
        };
    if let Some((group, soaked)) = criteria.soaking_versions().and(criteria.canary.as_ref()) {
        let is_soaked = |plan: &Plan| {
            plan.packages.iter().all(|staged| {
                soaked.keep_back_reason(group, &staged.name_arch_key(), &staged.to).is_none()
            })
        };
        let choice = &settings.selection_fingerprint;
        let kept =
            staged_plan::staged_plan_to_keep(manager.as_ref(), layout, choice, &found, is_soaked);
        found.plan = kept.await?.or(found.plan);
    }
    if let Some(offer) = offer.as_mut().filter(|_| !release_allows_nothing) {
        let choice = &settings.selection_fingerprint;
        whole_release::plan_all_or_nothing(manager.as_ref(), layout, choice, offer, &mut found)
            .await?;
    }
    // A manually offered image applies only without a channel, because a channel decides what its
    // nodes run.
    let offered = if offer.is_none() && criteria.only.is_empty() {
        image_plan::plan_for_offered_image(layout)
    } else {
        Ok(None)
    };
    let offered = offered.unwrap_or_else(|error| {
        tracing::warn!(
            "cannot determine whether an image is offered for the next cycle: {}",
            format_error_chain(&error)
        );
        None
    });
    Ok(ResolvedUpdates { plan: offered.or(found.plan), ..found })
}

/// Decides on the release's system image. Returns `Break` with the image plan, if any, or
/// `Continue` if packages should be resolved instead.
fn plan_system_image_of_release(
    layout: &SystemPathLayout,
    offer: &mut ChannelOffer,
) -> ControlFlow<Option<Plan>> {
    let Some((image, has_packages)) = offer.image.clone() else {
        return ControlFlow::Continue(());
    };
    let why = match arrival::decide_on_system_image(layout, &image) {
        SystemImageDecision::SlotsNotSetUp if has_packages => return ControlFlow::Continue(()),
        SystemImageDecision::SlotsNotSetUp => format!(
            "image {} needs image slots, which this machine does not have yet: run rebootctl slots adopt",
            image.version
        ),
        SystemImageDecision::Held(why) => why,
        SystemImageDecision::AlreadyRunning => {
            offer.mark_complete_by_image();
            return ControlFlow::Break(None);
        }
        SystemImageDecision::Plan(_) if offer.image_waits.is_some() => {
            offer.image_waits.take().unwrap_or_default()
        }
        SystemImageDecision::Plan(plan) => {
            offer.mark_complete_by_image();
            return ControlFlow::Break(Some(plan));
        }
    };
    offer.report.held.push(why);
    ControlFlow::Break(None)
}

/// Combines the configuration, the canary's verified versions and the release into the criteria for
/// selecting packages.
fn package_selection_criteria(
    settings: &UpdateSettings,
    verified: Option<SoakedVersions>,
    release: Option<AllowedPackages>,
) -> Result<SelectionCriteria, String> {
    let canary = match (&settings.canary_group, verified) {
        (None, None) => None,
        (Some(group), Some(ripe)) => Some((group.clone(), ripe)),
        (Some(group), None) => {
            return Err(format!("the versions verified by group {group} are not known"));
        }
        (None, Some(_)) => {
            return Err("the agent follows a canary group, but the configuration does not: run \
                        systemctl reload lockkeeperd"
                .to_owned());
        }
    };
    // Named packages skip the canaries, unless an update has failed there.
    let canary =
        canary.filter(|(_, verified)| settings.only.is_empty() || verified.halted.is_some());
    let (packages, only) = (settings.packages.clone(), settings.only.clone());
    Ok(SelectionCriteria {
        packages,
        canary,
        min_age: None,
        only,
        release,
        data_steps: DataStepRule::default(),
        defers_reboots: settings.defers_reboots,
        security_limit: settings.security_limit,
    })
}
