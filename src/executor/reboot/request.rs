//! The `Reboot` method: requests a reboot from logind, at most once per boot and only if nothing
//! blocks it.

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

/// Requests a reboot from logind if `boot_id` is still the current boot, so that a delayed or
/// repeated request never reboots the machine twice. Uses a soft-reboot or kexec if that is allowed
/// and sufficient, unless an admin requested the reboot.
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
        warn!("refusing to reboot: {reason}");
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
            warn!("the reboot was refused: {reason}");
            RebootReport::Refused { reason }
        }
    })
}

/// Returns a refusal if a package installation is running or incomplete. This was checked before
/// the drain, but an installation may have started since.
pub(crate) async fn packages_forbid(
    context: &Context,
) -> Result<Option<RebootReport>, WorkloadError> {
    let reason = unfinished::against_reboot(context).await?;
    Ok(reason.map(|reason| {
        warn!("refusing to reboot: {reason}");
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
        // If the fast reboot is in progress despite the error, logind reports that for the next
        // request.
        Some(Err(error)) => warn!("fast reboot failed, falling back to a full reboot: {}", chain(&error)),
        None => {}
    }
    if takes_all_reboots(&context.layout) {
        warn!("kexec-tools may turn this reboot into a kexec: see LOAD_KEXEC in /etc/default/kexec");
    }
    Ok(context.systemd.reboot().await?)
}

/// Stores the soft-reboot attempt durably, then requests it from logind.
async fn softly(context: &Context, seen: soft::Seen) -> Result<Rebooting, WorkloadError> {
    let before = soft::note(context, seen).await?;
    info!("requesting a soft-reboot");
    let answer = context.systemd.soft_reboot().await?;
    if matches!(answer, Rebooting::Refused(_)) {
        soft::take_back(context, before.as_ref())?;
    }
    Ok(answer)
}
