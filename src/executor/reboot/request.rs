//! `Reboot`: once per boot, and only with nobody against it.

use lockkeeper_api::executor::RebootReport;
use lockkeeper_boot::kexec::takes_all_reboots;
use lockkeeper_core::{error::chain, reboot::reboot_kind::Way};
use lockkeeper_images::image_plan;
use lockkeeper_systemd::login::Rebooting;
use tracing::{info, warn};

use super::{
    kexec,
    soft::{self, Requester},
};
use crate::{context::Context, error::WorkloadError, packages::unfinished, workloads::record};

/// Asks logind to reboot, if `boot_id` is still the running boot: a request that was delayed, or
/// given twice, never reboots the next boot. By a short way where that is allowed and enough, and no
/// person has asked for it.
pub async fn reboot(
    context: &Context,
    boot_id: &str,
    requester: Requester,
) -> Result<RebootReport, WorkloadError> {
    if context.systemd.this_boot().await?.0 != boot_id {
        return Ok(RebootReport::AlreadyHappened);
    }
    let against = image_plan::against_reboot(&context.layout);
    if let Some(reason) = against.map_err(WorkloadError::Slots)? {
        warn!("no reboot: {reason}");
        return Ok(RebootReport::Refused { reason: reason.to_string() });
    }
    if let Some(refused) = packages_forbid(context).await? {
        return Ok(refused);
    }
    record::renew(context, record::Before::Reboot).await;
    Ok(match leave(context, requester).await? {
        Rebooting::Accepted => {
            info!("logind accepted the reboot");
            RebootReport::Accepted
        }
        Rebooting::Refused(reason) => {
            warn!("the reboot is refused: {reason}");
            RebootReport::Refused { reason }
        }
    })
}

/// The refusal of any reboot in the middle of somebody's installation. What forbade it before the node was
/// drained may have come since.
pub(crate) async fn packages_forbid(
    context: &Context,
) -> Result<Option<RebootReport>, WorkloadError> {
    let reason = unfinished::against_reboot(context).await?;
    Ok(reason.map(|reason| {
        warn!("no reboot: {reason}");
        RebootReport::Refused { reason: reason.to_string() }
    }))
}

async fn leave(context: &Context, requester: Requester) -> Result<Rebooting, WorkloadError> {
    let short = match soft::way(context, requester).await {
        Some((Way::Soft, seen)) => Some(softly(context, seen).await),
        Some((way, seen)) => {
            info!("{}", way.verdict().text);
            match seen.next {
                Some(next) => Some(kexec::leave(context, &next).await),
                None => None,
            }
        }
        None => None,
    };
    match short {
        Some(Ok(answer)) => return Ok(answer),
        // Where it is under way all the same, logind says so to the next request.
        Some(Err(error)) => warn!("no short way, so a full reboot: {}", chain(&error)),
        None => {}
    }
    if takes_all_reboots(&context.layout) {
        warn!("kexec-tools may make it one by kexec: LOAD_KEXEC in /etc/default/kexec");
    }
    Ok(context.systemd.reboot().await?)
}

/// That it was asked for is durable before it is.
async fn softly(context: &Context, seen: soft::Seen) -> Result<Rebooting, WorkloadError> {
    let before = soft::note(context, seen).await?;
    info!("asking for a soft-reboot");
    let answer = context.systemd.soft_reboot().await?;
    if matches!(answer, Rebooting::Refused(_)) {
        soft::take_back(context, before.as_ref())?;
    }
    Ok(answer)
}
