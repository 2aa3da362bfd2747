//! Staging: the executor fetches packages; of an image the agent fetches the pieces that the executor lacks, and
//! hands them over through a pipe.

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

/// Deadline of finding out what is missing (two images are read, and one is written).
const LOOK: Duration = Duration::from_secs(3600);

/// The image of the plan that is to be staged, if it is one.
pub(super) fn image(state: &State, id: &PlanId) -> Option<SystemImage> {
    match &state.supply.task {
        SupplyTask::Staging { plan, .. } if plan.id == *id => plan.image.as_deref().cloned(),
        _ => None,
    }
}

/// Stages a plan.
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

/// Brings the image of a plan into a slot, unless it is in one.
async fn bring(
    context: &Context,
    executor: &ExecutorProxy<'_>,
    plan: &PlanId,
    image: &SystemImage,
) -> Result<(), EffectError> {
    // Without a channel somebody has put it there by hand.
    let Some(followed) = &context.channel else { return Ok(()) };
    let (index, path) = channel::bring_index(context, followed, image).await?;
    let lacks = parse(&within(LOOK, executor.lacks(plan.as_str())).await?)?;
    let Lacks::Pieces(runs) = lacks else { return Ok(()) };
    let remote = channel::remote(context, followed)?;
    let pipe = io::pipe().and_then(|(end, start)| Ok((end, wire::sender(start.into())?)));
    let (receiver, mut sender) = pipe.map_err(EffectError::Pipe)?;
    let sending = async {
        let sent = pieces::fetch(&remote, &path, &index, &runs, &mut sender).await;
        // Whoever reads sees its end.
        drop(sender);
        sent
    };
    let taking = within(STAGE, executor.take_image(plan.as_str(), OwnedFd::from(receiver).into()));
    match tokio::join!(sending, taking) {
        (Ok(bytes), Ok(())) => {
            info!("image {}: {bytes} bytes were fetched of {}", image.version, index.packed_size());
            Ok(())
        }
        // What ended it comes first: the other end has seen only that nothing comes, or goes, any more.
        (Err(error @ (PiecesError::Fetch(_) | PiecesError::Unknown(_))), _) => Err(error.into()),
        (_, Err(error)) => Err(error.into()),
        (Err(error), Ok(())) => Err(error.into()),
    }
}

/// Deadline of a staging (a slow mirror, a whole point release).
pub(super) const STAGE: Duration = Duration::from_secs(6 * 3600);
