//! Reboots by kexec: what would be started, and how it went the last time. A kernel that was started so
//! and did not come up is not started so again, so that is written down before the request.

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

/// The note and the boot that it was read in. What has become of a request is told by the boot after it.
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

/// Why no kernel may be started by kexec.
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

/// What would be started.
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

/// Sees what has become of the last one. A note that cannot be read keeps kexec from being used, and
/// nothing else.
pub fn settle(context: &Context) {
    if let Err(error) = noted(context) {
        warn!("no reboot by kexec: {}", chain(&error));
    }
}

/// Forgets the kernel that a process before this one has loaded, if it died before it could ask for the
/// reboot: somebody else's reboot is not to start it, nor to be taken for one of its own.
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
                warn!("that no kernel is loaded cannot be noted: {}", chain(&error));
            }
        }
        Err(error) => warn!("the kernel for kexec stays loaded: {}", chain(&error)),
    }
}

/// Whether no kernel is loaded any more.
async fn unload(context: &Context) -> bool {
    let unloaded = kexec::unload(context.systemd.bus(), &context.layout).await;
    if let Err(error) = &unloaded {
        warn!("the kernel for kexec stays loaded: {}", chain(error));
    }
    unloaded.is_ok()
}

/// Loads the kernel and asks logind for the reboot. That it was asked for is durable before it is.
pub async fn leave(context: &Context, next: &Start) -> Result<Rebooting, WorkloadError> {
    let (note, now) = noted(context)?;
    let note = note.asking(now, next.kernel.display().to_string());
    keep(context, &note)?;
    let answer = ask(context, next).await;
    // Whoever asks for a reboot next does not mean this kernel. What stays loaded may come up all the same.
    if !matches!(answer, Ok(Rebooting::Accepted)) && unload(context).await {
        keep(context, &note.taken_back())?;
    }
    answer
}

async fn ask(context: &Context, next: &Start) -> Result<Rebooting, WorkloadError> {
    kexec::load(context.systemd.bus(), &context.layout, next).await?;
    info!("asking for a reboot by kexec of {}: {}", next.kernel.display(), next.options);
    Ok(context.systemd.reboot_by_kexec().await?)
}
