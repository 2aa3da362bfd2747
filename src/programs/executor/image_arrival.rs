//! Receives the system image of an image plan: determines which chunks are missing, and accepts
//! those that the agent downloads. The executor's sandbox forbids writing to image slots, so a
//! transient unit does the writing.

use std::{os::fd::OwnedFd, time::Duration};

use lockkeeper_api::executor::MissingImageData;
use lockkeeper_channel::{ChannelError, client::ChannelClient, directory::DirectoryTransport};
use lockkeeper_config::settings::ChannelSettings;
use lockkeeper_core::{
    cycle::progress::UpdateTaskProgress,
    error::format_error_chain,
    packages::plan::{Plan, PlanId, SystemImage},
};
use lockkeeper_host::{
    layout::SystemPathLayout,
    state_file::{self, StateFileError},
};
use lockkeeper_image_slots::ImageSlotState;
use lockkeeper_images::slots::{
    ImageSlotError, ImageSlots,
    receive::{self, MissingChunksFile},
};
use lockkeeper_packages::{PackageError, plans};
use lockkeeper_systemd::own_unit::{ExecutorUnit, ExecutorUnitError};
use rustix::fs::{FileType, Stat, fstat};
use zbus::Connection;

use crate::context::ExecutorContext;

/// The unit that writes system images. Its fixed name prevents two writers from running at once.
const IMAGE_WRITER_UNIT: &str = "lockkeeper-image.service";
/// Long enough to download a complete system image over a slow network.
const IMAGE_WRITE_TIMEOUT: Duration = Duration::from_hours(6);

/// A failure to receive a system image into an image slot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImageReceiveError {
    #[error(transparent)]
    Plan(#[from] PackageError),
    /// No channel is configured from which the image's chunks could be downloaded.
    #[error("cannot download the image: no channel is configured")]
    NoChannel,
    #[error("cannot read the image's index from the channel")]
    Channel(#[from] ChannelError),
    /// The file descriptor passed for the image's chunks is not a pipe.
    #[error("image chunks must be passed through a pipe")]
    NotAPipe,
    #[error(transparent)]
    Slots(#[from] ImageSlotError),
    #[error(transparent)]
    StateFile(#[from] StateFileError),
    #[error(transparent)]
    Unit(#[from] ExecutorUnitError),
    /// The unit that writes the image exited with an error.
    #[error("the image writer {0}")]
    WriterFailed(lockkeeper_systemd::scripts::ScriptFailure),
    /// The unit that writes the image left no list of missing chunks for this plan.
    #[error("the image writer did not report which chunks are missing")]
    NoChunkList,
}

/// Returns the chunks of a plan's system image that must still be downloaded.
///
/// # Errors
/// Fails if the channel metadata does not verify, or if no image slot is available.
pub async fn list_missing_image_chunks(
    context: &ExecutorContext,
    channel: Option<&ChannelSettings>,
    id: &PlanId,
) -> Result<MissingImageData, ImageReceiveError> {
    let layout = &context.layout;
    let Some(image) = plans::load_stored_plan(layout, id)?.image else {
        return Ok(MissingImageData::Nothing);
    };
    if ImageSlots::for_inspection(layout).has_usable_image(&image)? {
        return Ok(MissingImageData::Nothing);
    }
    let channel = channel.ok_or(ImageReceiveError::NoChannel)?;
    let client = ChannelClient::new(&channel.root, &context.channel.state_dir.join("seen"));
    let verified =
        client.fetch_and_verify_metadata(DirectoryTransport::new(&context.channel.spool)).await?;
    verified.fetch_chunk_index(&image).await?;
    verified.save_chunk_index(&image, &receive::chunk_index_path(layout)).await?;
    state_file::remove_state_file(&receive::missing_chunks_path(layout))?;
    run_image_writer(context.systemd.bus(), "lacks", id, None).await?;
    let answer: Option<MissingChunksFile> = state_file::read_state_file(
        &receive::missing_chunks_path(layout),
        receive::IMAGE_DOWNLOAD_SCHEMA_VERSION,
    )?;
    match answer {
        Some(MissingChunksFile { plan, lacks, .. }) if plan == *id => Ok(lacks),
        _ => Err(ImageReceiveError::NoChunkList),
    }
}

/// Assembles a system image from the chunks read from a pipe, and publishes its image slot.
///
/// # Errors
/// Fails if the descriptor is not a pipe, the chunks do not match the image, or the image does not
/// suit this machine.
pub async fn receive_image_chunks(
    bus: &Connection,
    id: &PlanId,
    chunks: OwnedFd,
) -> Result<(), ImageReceiveError> {
    if !is_pipe(&chunks) {
        return Err(ImageReceiveError::NotAPipe);
    }
    run_image_writer(bus, "take", id, Some(chunks)).await
}

/// Only pipes are accepted, because other file types can have side effects: a terminal can become
/// the reader's controlling terminal.
fn is_pipe(chunks: &OwnedFd) -> bool {
    let is_fifo = |stat: Stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo;
    fstat(chunks).is_ok_and(is_fifo)
}

/// Returns the download progress of a plan's system image, or `None` if no download is in progress.
#[must_use]
pub fn image_download_progress(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Option<UpdateTaskProgress> {
    let image = plans::load_stored_plan(layout, id).ok()?.image?;
    let percent = ImageSlots::for_inspection(layout).download_percent(&image)?;
    let step = format!("fetching image {}", image.version);
    Some(UpdateTaskProgress { doing: "staging".to_owned(), percent, step })
}

async fn run_image_writer(
    bus: &Connection,
    verb: &str,
    id: &PlanId,
    input: Option<OwnedFd>,
) -> Result<(), ImageReceiveError> {
    let description = format!("lockkeeper: image of plan {}", id.short());
    let unit = ExecutorUnit {
        unit: IMAGE_WRITER_UNIT,
        description: &description,
        arguments: &["slots", verb, id.as_str()],
        limit: IMAGE_WRITE_TIMEOUT,
    };
    let ended = unit.run(bus, input).await?;
    ended.failure().map_or(Ok(()), |why| Err(ImageReceiveError::WriterFailed(why)))
}

/// The decision about the system image that a release offers to this machine.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SystemImageDecision {
    /// The machine has no image slots set up, so it uses the release's packages, if any.
    SlotsNotSetUp,
    /// The offered image is already running and confirmed.
    AlreadyRunning,
    /// The offered image is held back for the given reason.
    Held(String),
    /// The offered image should be installed with this plan.
    Plan(Plan),
}

/// Decides whether to install a release's system image. The image is held back if the image slots
/// cannot be read.
#[must_use]
pub fn decide_on_system_image(
    layout: &SystemPathLayout,
    image: &SystemImage,
) -> SystemImageDecision {
    let slots = ImageSlots::for_inspection(layout);
    let decide = || {
        if !slots.is_set_up()? {
            return Ok(SystemImageDecision::SlotsNotSetUp);
        }
        match slots.locate_image(&image.sha256)? {
            Some(held) if held.is_running && held.state == ImageSlotState::Good => {
                return Ok(SystemImageDecision::AlreadyRunning);
            }
            Some(held) if held.is_running => {
                let why =
                    format!("image {} is on trial and has not been confirmed yet", image.version);
                return Ok(SystemImageDecision::Held(why));
            }
            _ => {}
        }
        if slots.has_failed_trial(image)? {
            let why = format!("image {} already failed on this machine", image.version);
            return Ok(SystemImageDecision::Held(why));
        }
        Ok(SystemImageDecision::Plan(Plan::from_image(image.clone())))
    };
    decide().unwrap_or_else(|error: ImageSlotError| {
        let why = format_error_chain(&error);
        SystemImageDecision::Held(format!("cannot read the image slots: {why}"))
    })
}

#[cfg(test)]
mod tests {
    use std::{fs::File, io, os::unix::net::UnixStream};

    use super::*;

    #[test]
    fn only_a_pipe_is_accepted_for_chunks() {
        let (reader, _writer) = io::pipe().unwrap();
        assert!(is_pipe(&reader.into()));
        let (socket, _other) = UnixStream::pair().unwrap();
        let others: [OwnedFd; 3] = [
            socket.into(),
            tempfile::tempfile().unwrap().into(),
            File::open("/dev/null").unwrap().into(),
        ];
        assert!(others.iter().all(|other| !is_pipe(other)));
    }
}
