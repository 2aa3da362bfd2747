//! Receives the system image of an image plan: determines which chunks are missing, and accepts
//! those that the agent downloads. The executor's sandbox forbids writing to image slots, so a
//! transient unit does the writing.

use std::{os::fd::OwnedFd, time::Duration};

use lockkeeper_api::executor::Lacks;
use lockkeeper_channel::{ChannelError, client::Client, folder::Folder};
use lockkeeper_config::settings::Channel;
use lockkeeper_core::{
    cycle::progress::Progress,
    error::chain,
    images::SlotState,
    packages::plan::{Plan, PlanId, SystemImage},
};
use lockkeeper_host::{
    layout::Layout,
    state_file::{self, StateFileError},
};
use lockkeeper_images::slots::{
    SlotError, Slots,
    arrive::{self, Answer},
};
use lockkeeper_packages::{PackageError, plans};
use lockkeeper_systemd::own_unit::{OwnUnit, OwnUnitError};
use rustix::fs::{FileType, Stat, fstat};
use zbus::Connection;

use crate::context::Context;

/// The unit that writes system images. Its fixed name prevents two writers from running at once.
const UNIT: &str = "lockkeeper-image.service";
/// Long enough to download a complete system image over a slow network.
const LIMIT: Duration = Duration::from_secs(6 * 3600);

/// A failure to receive a system image into an image slot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArrivalError {
    #[error(transparent)]
    Plan(#[from] PackageError),
    /// No channel is configured from which the image's chunks could be downloaded.
    #[error("cannot download the image: no channel is configured")]
    NoChannel,
    #[error("cannot read the image's index from the channel")]
    Channel(#[from] ChannelError),
    /// The file descriptor passed for the image's chunks is not a pipe.
    #[error("image chunks must be passed through a pipe")]
    NoPipe,
    #[error(transparent)]
    Slots(#[from] SlotError),
    #[error(transparent)]
    Document(#[from] StateFileError),
    #[error(transparent)]
    Unit(#[from] OwnUnitError),
    /// The unit that writes the image exited with an error.
    #[error("the image writer {0}")]
    Undone(lockkeeper_systemd::scripts::Complaint),
    /// The unit that writes the image left no list of missing chunks for this plan.
    #[error("the image writer did not report which chunks are missing")]
    NoAnswer,
}

/// Returns the chunks of a plan's system image that must still be downloaded.
///
/// # Errors
/// Fails if the channel metadata does not verify, or if no image slot is available.
pub async fn lacks(
    context: &Context,
    channel: Option<&Channel>,
    bus: &Connection,
    id: &PlanId,
) -> Result<Lacks, ArrivalError> {
    let layout = &context.layout;
    let Some(image) = plans::load(layout, id)?.image else { return Ok(Lacks::Nothing) };
    if Slots::to_look_at(layout).has(&image)? {
        return Ok(Lacks::Nothing);
    }
    let channel = channel.ok_or(ArrivalError::NoChannel)?;
    let client = Client::new(&channel.root, &context.channel.memory.join("seen"));
    let seen = client.open(Folder::new(&context.channel.spool)).await?;
    seen.index(&image).await?;
    seen.save_index(&image, &arrive::index_file(layout)).await?;
    state_file::remove(&arrive::answer_file(layout))?;
    in_unit(bus, "lacks", id, None).await?;
    let answer: Option<Answer> = state_file::read(&arrive::answer_file(layout), arrive::SCHEMA)?;
    match answer {
        Some(Answer { plan, lacks, .. }) if plan == *id => Ok(lacks),
        _ => Err(ArrivalError::NoAnswer),
    }
}

/// Assembles a system image from the chunks read from a pipe, and publishes its image slot.
///
/// # Errors
/// Fails if the descriptor is not a pipe, the chunks do not match the image, or the image does not
/// suit this machine.
pub async fn take(bus: &Connection, id: &PlanId, pieces: OwnedFd) -> Result<(), ArrivalError> {
    if !is_pipe(&pieces) {
        return Err(ArrivalError::NoPipe);
    }
    in_unit(bus, "take", id, Some(pieces)).await
}

/// Only pipes are accepted, because other file types can have side effects: a terminal can become
/// the reader's controlling terminal.
fn is_pipe(pieces: &OwnedFd) -> bool {
    let is_fifo = |stat: Stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo;
    fstat(pieces).is_ok_and(is_fifo)
}

/// Returns the download progress of a plan's system image, or `None` if no download is in progress.
#[must_use]
pub fn progress(layout: &Layout, id: &PlanId) -> Option<Progress> {
    let image = plans::load(layout, id).ok()?.image?;
    let percent = Slots::to_look_at(layout).percent(&image)?;
    let step = format!("fetching image {}", image.version);
    Some(Progress { doing: "staging".to_owned(), percent, step })
}

async fn in_unit(
    bus: &Connection,
    verb: &str,
    id: &PlanId,
    input: Option<OwnedFd>,
) -> Result<(), ArrivalError> {
    let description = format!("lockkeeper: image of plan {}", id.short());
    let unit = OwnUnit {
        unit: UNIT,
        description: &description,
        arguments: &["slots", verb, id.as_str()],
        limit: LIMIT,
    };
    let ended = unit.run(bus, input).await?;
    ended.complaint().map_or(Ok(()), |why| Err(ArrivalError::Undone(why)))
}

/// The decision about the system image that a release offers to this machine.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Offered {
    /// The machine has no image slots set up, so it uses the release's packages, if any.
    Unready,
    /// The offered image is already running and confirmed.
    Runs,
    /// The offered image is held back for the given reason.
    Held(String),
    /// The offered image should be installed with this plan.
    Plan(Plan),
}

/// Decides whether to install a release's system image. The image is held back if the image slots
/// cannot be read.
#[must_use]
pub fn offered(layout: &Layout, image: &SystemImage) -> Offered {
    let slots = Slots::to_look_at(layout);
    let judge = || {
        if !slots.is_ready()? {
            return Ok(Offered::Unready);
        }
        match slots.held(&image.sha256)? {
            Some(held) if held.runs && held.standing == SlotState::Good => {
                return Ok(Offered::Runs);
            }
            Some(held) if held.runs => {
                let why = format!("image {} is on trial and has not been confirmed yet", image.version);
                return Ok(Offered::Held(why));
            }
            _ => {}
        }
        if slots.was_bad(image)? {
            let why = format!("image {} already failed on this machine", image.version);
            return Ok(Offered::Held(why));
        }
        Ok(Offered::Plan(Plan::of_image(image.clone())))
    };
    judge().unwrap_or_else(|error: SlotError| {
        let why = chain(&error);
        Offered::Held(format!("cannot read the image slots: {why}"))
    })
}

#[cfg(test)]
mod tests {
    use std::{fs::File, io, os::unix::net::UnixStream};

    use super::*;

    #[test]
    fn pieces_come_through_a_pipe_and_nothing_else() {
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
