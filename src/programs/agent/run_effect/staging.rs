//! Stages a plan. The executor downloads packages itself. For a system image, the agent downloads
//! the chunks that the executor is missing and passes them through a pipe.

use std::{io, os::fd::OwnedFd, time::Duration};

use lockkeeper_api::executor::{ExecutorProxy, MissingImageData};
use lockkeeper_chunks::wire;
use lockkeeper_core::{
    cycle::{
        event::EffectOutcome,
        failure_reason::{MAX_FAILURE_REASON_BYTES, join_sentences_within_limit},
        state::{PreparationTask, State},
        verdict::{Verdict, VerdictCode},
    },
    packages::plan::{Plan, PlanId, SystemImage},
};
use lockkeeper_download::chunks::{self, ChunkDownloadError};
use lockkeeper_fleet::pending::PendingUpdates;
use tracing::{info, warn};

use super::{
    channel,
    context::{EffectContext, EffectResult},
    error::EffectError,
};
use crate::{
    executor_calls::{call_with_timeout, query_with_timeout, quick_query},
    history::PackageNews,
    input::DriverInput,
};

/// Timeout for finding out which chunks are missing, which reads two images and writes one.
const MISSING_CHUNKS_QUERY_TIMEOUT: Duration = Duration::from_secs(3600);

/// Timeout for reading the changelogs, which unpacks each package once.
const CHANGELOG_TIMEOUT: Duration = Duration::from_secs(300);

/// The plan that is being staged, and its packages whose changelogs have not been read.
pub(super) struct StagingContents {
    plan: Plan,
    unread_changelogs: Vec<String>,
}

impl StagingContents {
    pub(super) fn of(state: &State, id: &PlanId, pending: &PendingUpdates) -> Option<Self> {
        match &state.preparation.task {
            PreparationTask::Staging { plan, .. } if plan.id == *id => Some(Self {
                plan: plan.clone(),
                unread_changelogs: pending.unread_changelogs(plan),
            }),
            _ => None,
        }
    }

    /// Returns the plan that is staged already, whose changelogs may not all have been read.
    pub(super) fn of_staged(state: &State, pending: &PendingUpdates) -> Option<Self> {
        let plan = &state.staged.as_ref()?.plan;
        Some(Self { plan: plan.clone(), unread_changelogs: pending.unread_changelogs(plan) })
    }

    pub(super) fn is_of(&self, plan: Option<&Plan>) -> bool {
        plan.is_some_and(|plan| plan.id == self.plan.id)
    }

    /// Tells the driver what staging has found out. A failure must not hold up the update.
    pub(super) async fn send_findings(self, context: &EffectContext, executor: &ExecutorProxy<'_>) {
        match quick_query(executor.describe_staged_plan(self.plan.id.as_str())).await {
            Ok(details) => {
                let warning = no_rollback_verdict(&details.without_rollback);
                let _ = context
                    .inputs
                    .send(DriverInput::StageWarning(warning.map(|why| (details.id, why))));
            }
            Err(error) => {
                warn!("cannot tell whether the staged update can be rolled back: {error}");
            }
        }
        self.send_cves(context, executor).await;
    }

    async fn send_cves(self, context: &EffectContext, executor: &ExecutorProxy<'_>) {
        if self.unread_changelogs.is_empty() {
            return;
        }
        let names = self.unread_changelogs.iter().map(String::as_str).collect();
        let call = executor.staged_cves(self.plan.id.as_str(), names);
        match query_with_timeout(CHANGELOG_TIMEOUT, call).await {
            Ok(cves) => context.send_package_news(PackageNews::Cves(self.plan, cves)),
            Err(error) => warn!("cannot read the CVE ids in the staged changelogs: {error}"),
        }
    }
}

fn no_rollback_verdict(obstacles: &[String]) -> Option<Verdict> {
    let obstacles = join_sentences_within_limit(obstacles, MAX_FAILURE_REASON_BYTES);
    let text = format!("if the staged update fails, lockkeeper cannot roll back {obstacles}");
    (!obstacles.is_empty()).then(|| Verdict::new(VerdictCode::NoRollback, text))
}

/// Downloads and verifies everything that a plan needs.
pub(super) async fn stage_update_plan(
    context: EffectContext,
    plan: PlanId,
    contents: Option<StagingContents>,
) -> EffectResult {
    if let Some(metered) = context.defer_download_if_metered().await {
        return Ok(metered);
    }
    let executor = context.executor_proxy().await?;
    let staging = async {
        if let Some(image) = contents.as_ref().and_then(|contents| contents.plan.image.as_deref()) {
            download_system_image(&context, &executor, &plan, image).await?;
        }
        // If the channel does not deliver its packages, the archives may still have them.
        let fetched = match contents.as_ref().filter(|contents| contents.plan.image.is_none()) {
            Some(contents) => channel::fetch_kept_packages(&context, &contents.plan).await,
            None => Ok(()),
        };
        let staged =
            call_with_timeout(UPDATE_STAGING_TIMEOUT, executor.stage_plan(plan.as_str())).await;
        match (fetched, staged.map_err(EffectError::Call)) {
            (_, Ok(())) => {
                channel::remove_kept_packages(&context);
                Ok(())
            }
            (Ok(()), Err(error)) => Err(error),
            (Err(cause), Err(then)) => Err(EffectError::ChannelNotFetched {
                cause: Box::new(cause.into()),
                then: Box::new(then),
            }),
        }
    };
    context.run_with_progress(&executor, &plan, staging).await?;
    if let Some(contents) = contents {
        contents.send_findings(&context, &executor).await;
    }
    Ok(EffectOutcome::Staged)
}

/// Downloads a plan's system image into an image slot, unless a slot already contains it.
async fn download_system_image(
    context: &EffectContext,
    executor: &ExecutorProxy<'_>,
    plan: &PlanId,
    image: &SystemImage,
) -> Result<(), EffectError> {
    // Without a channel, an administrator has put the image into the slot manually.
    let Some(followed) = &context.settings.channel else { return Ok(()) };
    let (index, path) = channel::fetch_chunk_index(context, followed, image).await?;
    let call = executor.missing_image_chunks(plan.as_str());
    let missing = query_with_timeout(MISSING_CHUNKS_QUERY_TIMEOUT, call).await?;
    let MissingImageData::Chunks(runs) = missing else { return Ok(()) };
    let remote = channel::channel_mirror_transport(context, followed)?;
    let pipe =
        io::pipe().and_then(|(end, start)| Ok((end, wire::chunk_pipe_sender(start.into())?)));
    let (receiver, mut sender) = pipe.map_err(EffectError::Pipe)?;
    let sending = async {
        let sent = chunks::download_image_chunks(&remote, &path, &index, &runs, &mut sender).await;
        // Close the pipe so that the executor sees end of file.
        drop(sender);
        sent
    };
    let receiving = call_with_timeout(
        UPDATE_STAGING_TIMEOUT,
        executor.receive_image_chunks(plan.as_str(), OwnedFd::from(receiver).into()),
    );
    match tokio::join!(sending, receiving) {
        (Ok(bytes), Ok(())) => {
            info!(
                "image {}: downloaded {bytes} of {} bytes",
                image.version,
                index.data_file_size()
            );
            Ok(())
        }
        // Report the root cause. The other end of the pipe only saw end of file or a broken pipe.
        (Err(error @ (ChunkDownloadError::Fetch(_) | ChunkDownloadError::UnknownRange(_))), _) => {
            Err(error.into())
        }
        (_, Err(error)) => Err(error.into()),
        (Err(error), Ok(())) => Err(error.into()),
    }
}

/// Timeout for staging, long enough for a whole point release from a slow mirror.
pub(super) const UPDATE_STAGING_TIMEOUT: Duration = Duration::from_hours(6);
