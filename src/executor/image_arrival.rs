//! A plan that is a whole system, while its image comes: what the channel has of it, what is missing here, and
//! what the agent has fetched. The executor may not write to slots: a unit of its own does that.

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

/// Whoever writes an image meets this unit.
const UNIT: &str = "lockkeeper-image.service";
/// A slow network, a whole system.
const LIMIT: Duration = Duration::from_secs(6 * 3600);

/// Why an image is not here.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArrivalError {
    /// The plan.
    #[error(transparent)]
    Plan(#[from] PackageError),
    /// Nobody has its pieces.
    #[error("no channel is followed that has the image")]
    NoChannel,
    /// The channel.
    #[error("the channel")]
    Channel(#[from] ChannelError),
    /// What was to be read from.
    #[error("the pieces of an image come through a pipe, and through nothing else")]
    NoPipe,
    /// The slots.
    #[error(transparent)]
    Slots(#[from] SlotError),
    /// A document of ours.
    #[error(transparent)]
    Document(#[from] StateFileError),
    /// The unit.
    #[error(transparent)]
    Unit(#[from] OwnUnitError),
    /// What the unit said.
    #[error("the image: it {0}")]
    Undone(lockkeeper_systemd::scripts::Complaint),
    /// The unit's output has no answer.
    #[error("the image: it has not said what is missing")]
    NoAnswer,
}

/// What is missing of the image of a plan.
///
/// # Errors
/// When the channel that the agent has fetched is not believed, or there is no slot for it.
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

/// Has the pieces that come through a pipe put together, and the slot published.
///
/// # Errors
/// When it is no pipe. With what the unit said, when they are not the image, or it is no system for this
/// machine.
pub async fn take(bus: &Connection, id: &PlanId, pieces: OwnedFd) -> Result<(), ArrivalError> {
    if !is_pipe(&pieces) {
        return Err(ArrivalError::NoPipe);
    }
    in_unit(bus, "take", id, Some(pieces)).await
}

/// Others may do more than be read: a terminal becomes its reader's.
fn is_pipe(pieces: &OwnedFd) -> bool {
    let is_fifo = |stat: Stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo;
    fstat(pieces).is_ok_and(is_fifo)
}

/// How far the image of a plan has come; `None` when none is under way.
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

/// What becomes of the image that a release has for this machine.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Offered {
    /// The machine is not ready for it: packages, if the release has some.
    Unready,
    /// It runs.
    Runs,
    /// It is not taken, for this reason.
    Held(String),
    /// This is to be done.
    Plan(Plan),
}

/// Judges the image of a release. What cannot be seen is a reason not to take it.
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
                let why = format!("image {} is tried: nobody has confirmed it yet", image.version);
                return Ok(Offered::Held(why));
            }
            _ => {}
        }
        if slots.was_bad(image)? {
            let why = format!("image {} was tried here, and was bad", image.version);
            return Ok(Offered::Held(why));
        }
        Ok(Offered::Plan(Plan::of_image(image.clone())))
    };
    judge().unwrap_or_else(|error: SlotError| {
        let why = chain(&error);
        Offered::Held(format!("what the slots have cannot be determined: {why}"))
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
