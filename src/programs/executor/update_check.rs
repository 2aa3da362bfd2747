//! The `Check` method: collects what the channel, the package manager, the kernel trial and the
//! running services report.

use lockkeeper_api::{error::Error, executor::UpdateCheckReport};
use lockkeeper_core::{
    cycle::config_test::config_test_failure_verdicts, reboot::stale::StaleUnitsReport,
};
use lockkeeper_host::node;
use lockkeeper_releases::pacing::PacerResponse;
use lockkeeper_selection::canary::SoakedVersions;

use crate::{
    changes, channel,
    context::ExecutorContext,
    conversions::{or_dbus_failed_error, or_dbus_package_error},
    object::AuthorizedCall,
    packages::{check, esm, old_kernels},
    quarantine,
    reboot::{kernel_trial, soft, stale},
    rules::UpdateSettings,
    snaps,
    workloads::{config_test, forewarnings::find_forewarnings},
};

/// Checks for updates. The caller holds the lock of the packages.
pub async fn check(
    call: &AuthorizedCall,
    rules: &UpdateSettings,
    verified: Option<SoakedVersions>,
    paced: Option<PacerResponse>,
) -> Result<UpdateCheckReport, Error> {
    let context = &call.context;
    let ExecutorContext { layout, channel: places, .. } = context;
    let mut offer = match &rules.channel {
        Some(channel) => Some(or_dbus_failed_error(
            channel::evaluate_channel(
                layout,
                places,
                channel,
                or_dbus_failed_error(node::rollout_id())?,
                paced,
            )
            .await,
        )?),
        None => None,
    };
    if let Some(following) = &offer {
        or_dbus_failed_error(following.save_allowed_release(places))?;
    }
    old_kernels::record_kernel_and_resume_removal(layout, &call.bus).await;
    let _ = or_dbus_failed_error(snaps::release_unwanted_hold(context).await);
    let _ = or_dbus_failed_error(changes::rules::note_verified(context, verified.as_ref()));
    if let Some(offer) = &mut offer
        && let Some((image, _)) = &offer.image
    {
        offer.image_waits = changes::rules::wait_of_image(context, rules, image)?;
    }
    let kernel_notes = kernel_trial::advance_and_describe(context).await;
    let layout = rules.with_download_limit(layout);
    let report = check::check_for_package_updates(&layout, rules, verified, offer.as_mut()).await;
    let mut report = or_dbus_package_error(report)?;
    if let Some(following) = offer {
        report.release = Some(or_dbus_failed_error(following.into_report(
            places,
            report.plan.as_ref(),
            &report.kept_back,
        ))?);
    }
    or_dbus_package_error(quarantine::complete_check_report(context, &mut report).await)?;
    report.esm_fixes = esm::find_esm_fixes(&layout).await;
    let failures = config_test::failing_config_tests(context).await;
    report.notes.extend(config_test_failure_verdicts(&failures).chain(kernel_notes));
    let plan = report.plan.as_ref();
    report.notes.extend(plan.and_then(|plan| kernel_trial::same_name_verdict(&layout, plan)));
    report
        .notes
        .extend(or_dbus_failed_error(find_forewarnings(context, plan).await).unwrap_or_default());
    let stale = stale::report_stale_services(context).await;
    let way = soft::predict_reboot_method(context, &report.reboot, &stale).await;
    report.reboot = soft::combined_reboot_needed_evidence(context, report.reboot, &stale).await?;
    report.stale = stale.ok().map(|stale| StaleUnitsReport { reboot_kind: way, ..stale });
    Ok(report)
}
