//! The `Reboot` method: requests a reboot from logind, at most once per boot and only if nothing
//! blocks it.

use lockkeeper_api::executor::{RebootReport, Refusal};
use lockkeeper_boot::kexec::kexec_replaces_all_reboots;
use lockkeeper_core::{
    cycle::{blocker::CycleBlockerKind, config_test::describe_config_test_refusal},
    error::format_error_chain,
    reboot::reboot_kind::RebootKind,
};
use lockkeeper_images::image_plan;
use lockkeeper_systemd::login::LogindRebootResponse;
use tracing::{info, warn};

use super::{evidence, kernel_trial, kexec, soft};
use crate::{
    baseline::guests,
    context::ExecutorContext,
    error::WorkloadError,
    packages::{earlier, unfinished},
    workloads::{config_test, record},
};

/// Requests a reboot from logind if `boot_id` is still the current boot, so that a delayed or
/// repeated request never reboots the machine twice. Uses a soft-reboot or kexec if that is allowed
/// and sufficient, unless an admin requested the reboot `by_hand`.
pub async fn reboot_if_boot_id_is_current(
    context: &ExecutorContext,
    boot_id: &str,
    by_hand: bool,
) -> Result<RebootReport, WorkloadError> {
    if context.systemd.current_boot_id().await?.0 != boot_id {
        return Ok(RebootReport::AlreadyHappened);
    }
    if let Some(refusal) = find_image_trial_refusal(context)? {
        warn!("refusing to reboot: {}", refusal.reason);
        return Ok(RebootReport::Refused(refusal));
    }
    if let Some(refused) = refuse_if_packages_unfinished(context).await? {
        return Ok(refused);
    }
    let refusal = match earlier::find_reboot_refusal(context).await? {
        None => kernel_trial::prepare_reboot(context).await?.map(kernel_refusal),
        found => found,
    };
    if let Some(refusal) = refusal {
        warn!("refusing to reboot: {}", refusal.reason);
        return Ok(RebootReport::Refused(refusal));
    }
    kernel_trial::intended::remember(&context.layout, evidence::reboot_evidence(&context.layout))
        .await?;
    record::refresh_workload_record(context, record::StepAfterRecordRefresh::Reboot).await;
    if let Err(error) = guests::note_running_until_reboot(context).await {
        warn!("guests without autostart will stay off: {}", format_error_chain(&error));
    }
    Ok(match request_reboot(context, by_hand).await? {
        LogindRebootResponse::Accepted => {
            info!("logind accepted the reboot");
            RebootReport::Accepted
        }
        LogindRebootResponse::Refused(reason) => {
            warn!("the reboot was refused: {reason}");
            RebootReport::Refused(Refusal::other(&reason))
        }
    })
}

/// Returns why a cycle should not reboot: an image is on trial, the next kernel would not boot, or a
/// service would not start again. [`reboot_if_boot_id_is_current`] does not enforce the last, because only the agent knows whether it is rolling back.
pub(crate) async fn find_reboot_refusal(
    context: &ExecutorContext,
) -> Result<Option<Refusal>, WorkloadError> {
    if let Some(refusal) = find_image_trial_refusal(context)? {
        return Ok(Some(refusal));
    }
    let failures = config_test::failing_config_tests(context).await;
    // The tests say nothing about the system that a rollback returns to.
    if failures.is_empty() || evidence::next_boot_switches_root(&context.layout).await {
        return Ok(kernel_trial::find_boot_refusal(context)
            .await?
            .map(kernel_refusal)
            .or(earlier::find_reboot_refusal(context).await?));
    }
    Ok(describe_config_test_refusal(&failures)
        .map(|reason| Refusal::new(CycleBlockerKind::ConfigTest, reason)))
}

fn find_image_trial_refusal(context: &ExecutorContext) -> Result<Option<Refusal>, WorkloadError> {
    let why = image_plan::trial_blocking_reboot(&context.layout).map_err(WorkloadError::Slots)?;
    Ok(why.map(|why| Refusal::new(CycleBlockerKind::Trial, why.to_string())))
}

fn kernel_refusal(reason: String) -> Refusal {
    Refusal::new(CycleBlockerKind::Kernel, reason)
}

/// Returns a refusal if a package installation is running or incomplete. This was checked before
/// the drain, but an installation may have started since.
pub(crate) async fn refuse_if_packages_unfinished(
    context: &ExecutorContext,
) -> Result<Option<RebootReport>, WorkloadError> {
    let reason = unfinished::find_package_reboot_blocker(context).await?;
    Ok(reason.map(|reason| {
        warn!("refusing to reboot: {reason}");
        RebootReport::Refused(Refusal::new(reason.kind(), reason.to_string()))
    }))
}

async fn request_reboot(
    context: &ExecutorContext,
    by_hand: bool,
) -> Result<LogindRebootResponse, WorkloadError> {
    let fast_reboot = match soft::choose_reboot_method(context, by_hand).await {
        Some(choice) if choice.method == RebootKind::Soft => {
            Some(request_soft_reboot(context, choice).await)
        }
        Some(choice) => {
            info!("{}", choice.method.verdict().text);
            match choice.kexec_target {
                Some(next) => Some(kexec::reboot_by_kexec(context, &next).await),
                None => None,
            }
        }
        None => None,
    };
    match fast_reboot {
        Some(Ok(answer)) => return Ok(answer),
        // If the fast reboot is in progress despite the error, logind reports that for the next
        // request.
        Some(Err(error)) => {
            warn!(
                "fast reboot failed, falling back to a full reboot: {}",
                format_error_chain(&error)
            );
        }
        None => {}
    }
    if kexec_replaces_all_reboots(&context.layout) {
        warn!(
            "kexec-tools may turn this reboot into a kexec: see LOAD_KEXEC in /etc/default/kexec"
        );
    }
    Ok(context.systemd.reboot().await?)
}

/// Stores the soft-reboot attempt durably, then requests it from logind.
async fn request_soft_reboot(
    context: &ExecutorContext,
    choice: soft::RebootChoice,
) -> Result<LogindRebootResponse, WorkloadError> {
    let before = soft::save_soft_reboot_attempt(context, choice).await?;
    info!("requesting a soft-reboot");
    let answer = context.systemd.soft_reboot().await?;
    if matches!(answer, LogindRebootResponse::Refused(_)) {
        soft::revert_soft_reboot_attempt(context, before.as_ref())?;
    }
    Ok(answer)
}
