//! Reboots by kexec. Each attempt is stored before the reboot is requested, so that a kernel that
//! failed to come up by kexec is not started that way again.

use lockkeeper_boot::{
    boot_loader::{self, BootDetectionError, KernelBootSpec},
    kexec,
    kexec_history::{KEXEC_HISTORY_SCHEMA, KernelStartedBy, KexecHistory, KexecObstacle},
};
use lockkeeper_core::{error::format_error_chain, time::BootId};
use lockkeeper_host::{boot, state_file};
use lockkeeper_systemd::login::LogindRebootResponse;
use tracing::{info, warn};

use super::kernel_trial;
use crate::{context::ExecutorContext, error::WorkloadError};

/// Loads the kexec state, updates it with the outcome of the last attempt, and returns it with the
/// current boot id. The outcome follows from how the current kernel was started.
fn refresh_kexec_state(context: &ExecutorContext) -> Result<(KexecHistory, BootId), WorkloadError> {
    let now = BootId(boot::boot_id()?);
    let before: KexecHistory =
        state_file::read_state_file(&context.kexec_file, KEXEC_HISTORY_SCHEMA)?.unwrap_or_default();
    let started_by = if kexec::was_booted_by_kexec(&context.layout) {
        KernelStartedBy::Kexec
    } else {
        KernelStartedBy::BootLoader
    };
    let note = before.clone().resolve_request(&now, started_by);
    if note != before {
        save_kexec_state(context, &note)?;
    }
    Ok((note, now))
}

fn save_kexec_state(context: &ExecutorContext, note: &KexecHistory) -> Result<(), WorkloadError> {
    if note.is_empty() {
        state_file::remove_state_file(&context.kexec_file)?;
    } else {
        state_file::write_state_file(&context.kexec_file, note)?;
    }
    Ok(())
}

/// The reason why kexec cannot be used for the next reboot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KexecUnavailable {
    #[error(transparent)]
    Machine(kexec::HostKexecObstacle),
    #[error(transparent)]
    Loader(BootDetectionError),
    #[error("{}", format_error_chain(.0))]
    StateFile(WorkloadError),
    #[error(transparent)]
    EarlierAttempt(KexecObstacle),
    #[error("the boot loader is pinned to the previous kernel")]
    Pinned,
}

/// Returns the kernel that a kexec reboot would start, or why kexec cannot be used.
pub fn next_kexec_kernel(context: &ExecutorContext) -> Result<KernelBootSpec, KexecUnavailable> {
    if let Some(why) = kexec::find_kexec_obstacle(&context.layout) {
        return Err(KexecUnavailable::Machine(why));
    }
    let mut next =
        boot_loader::next_boot_spec(&context.layout).map_err(KexecUnavailable::Loader)?;
    let trial = kernel_trial::kexec_arguments(&context.layout).ok_or(KexecUnavailable::Pinned)?;
    if !trial.is_empty() {
        next.command_line = format!("{} {trial}", next.command_line);
    }
    let (note, now) = refresh_kexec_state(context).map_err(KexecUnavailable::StateFile)?;
    match note.obstacle_for(&now, &next.kernel.to_string_lossy()) {
        Some(why) => Err(KexecUnavailable::EarlierAttempt(why)),
        None => Ok(next),
    }
}

/// Records the outcome of the last kexec reboot. An unreadable state file disables kexec, but is
/// otherwise harmless.
pub fn record_last_kexec_outcome(context: &ExecutorContext) {
    if let Err(error) = refresh_kexec_state(context) {
        warn!("kexec will not be used: {}", format_error_chain(&error));
    }
}

/// Unloads a kernel that an earlier executor process loaded before it died without requesting the
/// reboot. Otherwise an unrelated reboot would start that kernel, or be mistaken for lockkeeper's
/// kexec attempt.
pub async fn unload_abandoned_kexec_kernel(context: &ExecutorContext) {
    let Ok((note, now)) = refresh_kexec_state(context) else { return };
    if !note.may_have_kernel_loaded(&now) {
        return;
    }
    match context.systemd.is_preparing_for_shutdown().await {
        Ok(true) => {}
        Ok(false) => {
            if (!kexec::is_kexec_kernel_loaded(context.layout.root())
                || unload_kexec_kernel(context).await)
                && let Err(error) = save_kexec_state(context, &note.with_request_withdrawn())
            {
                warn!(
                    "cannot record that the kexec kernel is unloaded: {}",
                    format_error_chain(&error)
                );
            }
        }
        Err(error) => warn!("the kernel for kexec stays loaded: {}", format_error_chain(&error)),
    }
}

/// Unloads the kexec kernel and returns whether that succeeded.
async fn unload_kexec_kernel(context: &ExecutorContext) -> bool {
    let unloaded = kexec::unload_kexec_kernel(context.systemd.bus(), &context.layout).await;
    if let Err(error) = &unloaded {
        warn!("the kernel for kexec stays loaded: {}", format_error_chain(error));
    }
    unloaded.is_ok()
}

/// Stores the attempt durably, then loads the kernel and requests a kexec reboot from logind.
pub async fn reboot_by_kexec(
    context: &ExecutorContext,
    next: &KernelBootSpec,
) -> Result<LogindRebootResponse, WorkloadError> {
    let (note, now) = refresh_kexec_state(context)?;
    let note = note.with_request(now, next.kernel.display().to_string());
    save_kexec_state(context, &note)?;
    let result = load_kernel_and_request_kexec(context, next).await;
    // Unload the kernel, so that an unrelated reboot does not start it. If unloading fails, keep
    // the attempt stored, because the kernel may still be started.
    if !matches!(result, Ok(LogindRebootResponse::Accepted)) && unload_kexec_kernel(context).await {
        save_kexec_state(context, &note.without_request())?;
    }
    result
}

async fn load_kernel_and_request_kexec(
    context: &ExecutorContext,
    next: &KernelBootSpec,
) -> Result<LogindRebootResponse, WorkloadError> {
    kexec::load_kexec_kernel(context.systemd.bus(), &context.layout, next).await?;
    info!("requesting a kexec reboot into {}: {}", next.kernel.display(), next.command_line);
    Ok(context.systemd.reboot_by_kexec().await?)
}
