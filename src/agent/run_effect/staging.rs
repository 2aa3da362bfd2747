//! Stages a plan. The executor downloads packages itself. For a system image, the agent downloads
//! the chunks that the executor is missing and passes them through a pipe.

use std::{io, os::fd::OwnedFd, time::Duration};

use lockkeeper_api::executor::{ExecutorProxy, Lacks};
use lockkeeper_core::{
    cycle::{
        event::Outcome,
        state::{State, SupplyTask},
    },
    packages::plan::{PlanId, SystemImage},
};
use lockkeeper_download::pieces::{self, PiecesError};
use lockkeeper_pieces::wire;
use tracing::info;

use super::{
    channel,
    context::{Answer, Context},
    error::EffectError,
};
use crate::calls::{parse, within};

/// Timeout for finding out which chunks are missing, which reads two images and writes one.
const LOOK: Duration = Duration::from_secs(3600);

/// Returns the system image of the plan being staged, or `None` if the plan has no image.
pub(super) fn image(state: &State, id: &PlanId) -> Option<SystemImage> {
    match &state.supply.task {
        SupplyTask::Staging { plan, .. } if plan.id == *id => plan.image.as_deref().cloned(),
        _ => None,
    }
}

/// Downloads and verifies everything that a plan needs.
pub(super) async fn stage(context: Context, plan: PlanId, image: Option<SystemImage>) -> Answer {
    if let Some(metered) = context.metered().await {
        return Ok(metered);
    }
    let executor = context.executor().await?;
    let staging = async {
        if let Some(image) = &image {
            bring(&context, &executor, &plan, image).await?;
        }
        within(STAGE, executor.stage(plan.as_str())).await.map_err(EffectError::Call)
    };
    context.watched(&executor, &plan, staging).await?;
    Ok(Outcome::Staged)
}

/// Downloads a plan's system image into an image slot, unless a slot already contains it.
async fn bring(
    context: &Context,
    executor: &ExecutorProxy<'_>,
    plan: &PlanId,
    image: &SystemImage,
) -> Result<(), EffectError> {
    // Without a channel, an administrator has put the image into the slot manually.
    let Some(followed) = &context.channel else { return Ok(()) };
    let (index, path) = channel::bring_index(context, followed, image).await?;
    let lacks = parse(&within(LOOK, executor.lacks(plan.as_str())).await?)?;
    let Lacks::Pieces(runs) = lacks else { return Ok(()) };
    let remote = channel::remote(context, followed)?;
    let pipe = io::pipe().and_then(|(end, start)| Ok((end, wire::sender(start.into())?)));
    let (receiver, mut sender) = pipe.map_err(EffectError::Pipe)?;
    let sending = async {
        let sent = pieces::fetch(&remote, &path, &index, &runs, &mut sender).await;
        // Close the pipe so that the executor sees end of file.
        drop(sender);
        sent
    };
    let taking = within(STAGE, executor.take_image(plan.as_str(), OwnedFd::from(receiver).into()));
    match tokio::join!(sending, taking) {
        (Ok(bytes), Ok(())) => {
            info!("image {}: downloaded {bytes} of {} bytes", image.version, index.packed_size());
            Ok(())
        }
        // Report the root cause. The other end of the pipe only saw end of file or a broken pipe.
        (Err(error @ (PiecesError::Fetch(_) | PiecesError::Unknown(_))), _) => Err(error.into()),
        (_, Err(error)) => Err(error.into()),
        (Err(error), Ok(())) => Err(error.into()),
    }
}

/// Timeout for staging, long enough for a whole point release from a slow mirror.
pub(super) const STAGE: Duration = Duration::from_secs(6 * 3600);
