//! Reboots by kexec. Each attempt is stored before the reboot is requested, so that a kernel that
//! failed to come up by kexec is not started that way again.

use lockkeeper_boot::{
    boot_loader::{self, LoaderError, Start},
    kexec,
};
use lockkeeper_core::{
    error::chain,
    reboot::kexec::{KexecObstacle, Note, SCHEMA, StartedBy},
    time::BootId,
};
use lockkeeper_host::{boot, state_file};
use lockkeeper_systemd::login::Rebooting;
use tracing::{info, warn};

use crate::{context::Context, error::WorkloadError};

/// Loads the kexec state, updates it with the outcome of the last attempt, and returns it with the
/// current boot id. The outcome follows from how the current kernel was started.
fn noted(context: &Context) -> Result<(Note, BootId), WorkloadError> {
    let now = BootId(boot::boot_id()?);
    let before: Note = state_file::read(&context.kexec, SCHEMA)?.unwrap_or_default();
    let started_by = if kexec::has_started_this(&context.layout) {
        StartedBy::Kexec
    } else {
        StartedBy::BootLoader
    };
    let note = before.clone().seen_from(&now, started_by);
    if note != before {
        keep(context, &note)?;
    }
    Ok((note, now))
}

fn keep(context: &Context, note: &Note) -> Result<(), WorkloadError> {
    if note.is_empty() {
        state_file::remove(&context.kexec)?;
    } else {
        state_file::write(&context.kexec, note)?;
    }
    Ok(())
}

/// The reason why kexec cannot be used for the next reboot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoKexec {
    #[error(transparent)]
    Machine(kexec::Obstacle),
    #[error(transparent)]
    Loader(LoaderError),
    #[error("{}", chain(.0))]
    Note(WorkloadError),
    #[error(transparent)]
    Earlier(KexecObstacle),
}

/// Returns the kernel that a kexec reboot would start, or why kexec cannot be used.
pub fn next(context: &Context) -> Result<Start, NoKexec> {
    if let Some(why) = kexec::obstacle(&context.layout) {
        return Err(NoKexec::Machine(why));
    }
    let next = boot_loader::next_start(&context.layout).map_err(NoKexec::Loader)?;
    let (note, now) = noted(context).map_err(NoKexec::Note)?;
    match note.against(&now, &next.kernel.to_string_lossy()) {
        Some(why) => Err(NoKexec::Earlier(why)),
        None => Ok(next),
    }
}

/// Records the outcome of the last kexec reboot. An unreadable state file disables kexec, but is
/// otherwise harmless.
pub fn settle(context: &Context) {
    if let Err(error) = noted(context) {
        warn!("kexec will not be used: {}", chain(&error));
    }
}

/// Unloads a kernel that an earlier executor process loaded before it died without requesting the
/// reboot. Otherwise an unrelated reboot would start that kernel, or be mistaken for lockkeeper's
/// kexec attempt.
pub async fn forget(context: &Context) {
    let Ok((note, now)) = noted(context) else { return };
    if !note.may_be_loaded(&now) {
        return;
    }
    match context.systemd.is_leaving().await {
        Ok(true) => {}
        Ok(false) => {
            if (!kexec::is_loaded(context.layout.root()) || unload(context).await)
                && let Err(error) = keep(context, &note.withdrawn())
            {
                warn!("cannot record that the kexec kernel is unloaded: {}", chain(&error));
            }
        }
        Err(error) => warn!("the kernel for kexec stays loaded: {}", chain(&error)),
    }
}

/// Unloads the kexec kernel and returns whether that succeeded.
async fn unload(context: &Context) -> bool {
    let unloaded = kexec::unload(context.systemd.bus(), &context.layout).await;
    if let Err(error) = &unloaded {
        warn!("the kernel for kexec stays loaded: {}", chain(error));
    }
    unloaded.is_ok()
}

/// Stores the attempt durably, then loads the kernel and requests a kexec reboot from logind.
pub async fn leave(context: &Context, next: &Start) -> Result<Rebooting, WorkloadError> {
    let (note, now) = noted(context)?;
    let note = note.asking(now, next.kernel.display().to_string());
    keep(context, &note)?;
    let answer = ask(context, next).await;
    // Unload the kernel, so that an unrelated reboot does not start it. If unloading fails, keep
    // the attempt stored, because the kernel may still be started.
    if !matches!(answer, Ok(Rebooting::Accepted)) && unload(context).await {
        keep(context, &note.taken_back())?;
    }
    answer
}

async fn ask(context: &Context, next: &Start) -> Result<Rebooting, WorkloadError> {
    kexec::load(context.systemd.bus(), &context.layout, next).await?;
    info!("requesting a kexec reboot into {}: {}", next.kernel.display(), next.options);
    Ok(context.systemd.reboot_by_kexec().await?)
}
