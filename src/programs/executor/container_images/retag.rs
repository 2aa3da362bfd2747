//! Pulling a container image repoints its local tag. This module points the tag back at the
//! previous image, also after an interrupted pull.

use lockkeeper_containers::{self as containers, ContainerError, EngineClient};
use lockkeeper_core::image_name::TaggedImageReference;
use lockkeeper_host::state_file;
use lockkeeper_releases::pins::ImagePinPolicy;
use lockkeeper_workloads::container::ContainerEngine;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::{context::ExecutorContext, error::WorkloadError, rules::UpdateSettings};

/// The schema version of the [`PendingRetag`] file.
pub(super) const PENDING_RETAG_SCHEMA_VERSION: u32 = 1;

/// The local repository in which pulled images are tagged, so that a prune does not delete them.
pub(super) const PULLED_IMAGES_REPOSITORY: &str = "localhost/lockkeeper/pulled";

/// The local repository in which replaced images are tagged, so that a prune does not delete the
/// image that a rollback needs.
pub(super) const PREVIOUS_IMAGES_REPOSITORY: &str = "localhost/lockkeeper/before";

/// Holds an image while its tag is pulled. containerd's image store would otherwise delete it, even
/// if a container runs it.
pub(super) const HELD_IMAGE: TaggedImageReference<'static> =
    TaggedImageReference { repository: "localhost/lockkeeper/held", tag: "latest" };

/// An image tag that a pull is about to repoint. Stored before the pull, so that the tag can be
/// restored after a crash.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PendingRetag {
    pub(super) schema: u32,
    pub(super) engine: ContainerEngine,
    /// The image reference being pulled, as `repository:tag`.
    pub(super) reference: String,
    /// The id of the image that the tag pointed to before the pull.
    pub(super) id: String,
}

/// Returns which container images may be used: the digests pinned by the channel's release, or any
/// image if no channel is configured.
pub(crate) fn allowed_container_images(
    context: &ExecutorContext,
    rules: &UpdateSettings,
) -> Result<ImagePinPolicy, WorkloadError> {
    if let Some(own) = &context.user_images {
        return Ok(own.allowed.clone());
    }
    let follows = rules.channel.is_some();
    Ok(if follows {
        context.channel.load_release_history()?.container_image_policy()
    } else {
        ImagePinPolicy::ByTag
    })
}

/// Tags the image `id` in one of lockkeeper's local repositories, in place of the image that was kept
/// there for `tag`.
pub(super) async fn keep_image(
    client: &EngineClient,
    id: &str,
    repository: &str,
    tag: &TaggedImageReference<'_>,
) -> Result<(), ContainerError> {
    let kept = tag.holding_tag_for_pulled_image();
    client.tag_image(id, &TaggedImageReference { repository, tag: &kept }).await
}

/// Removes lockkeeper's own tags from the image that `reference` points to. `image prune -a` leaves an image
/// that is in use only one of its tags, which could be one of those.
pub(super) async fn release_tagged_image(
    client: &EngineClient,
    reference: &str,
) -> Result<(), ContainerError> {
    let Some(tag) = TaggedImageReference::parse(reference) else { return Ok(()) };
    for repository in [PULLED_IMAGES_REPOSITORY, PREVIOUS_IMAGES_REPOSITORY] {
        let own = format!("{repository}:{}", tag.holding_tag_for_pulled_image());
        if let Some(kept) = client.inspect_image(&own).await?
            && client.inspect_image(reference).await?.is_some_and(|tagged| tagged.id == kept.id)
        {
            client.remove_image(&own).await?;
        }
    }
    Ok(())
}

/// Points `tag` back at the image `id`. Keeps the image that the tag pointed to meanwhile under
/// another tag, and returns that image's id.
pub(super) async fn restore_image_tag(
    client: &EngineClient,
    tag: &TaggedImageReference<'_>,
    id: &str,
) -> Result<String, ContainerError> {
    let name = format!("{}:{}", tag.repository, tag.tag);
    let newest = client.inspect_image(&name).await?.map_or_else(|| id.to_owned(), |image| image.id);
    if newest != id {
        keep_image(client, &newest, PULLED_IMAGES_REPOSITORY, tag).await?;
        client.tag_image(id, tag).await?;
    }
    Ok(newest)
}

fn load_pending_retag(context: &ExecutorContext) -> Result<Option<PendingRetag>, WorkloadError> {
    Ok(state_file::read_state_file(&context.retag_file, PENDING_RETAG_SCHEMA_VERSION)?)
}

/// Restores the tag that an interrupted pull repointed, if any. Call this before changing any tag.
///
/// # Errors
/// Fails if the tag cannot be restored. The caller must not change any tag then.
pub(crate) async fn recover_interrupted_pull(
    context: &ExecutorContext,
) -> Result<(), WorkloadError> {
    if load_pending_retag(context)?.is_none() {
        return Ok(());
    }
    let clients = containers::connect_active_engines(&context.systemd).await?;
    restore_tag_of_interrupted_pull(context, &clients).await
}

/// Restores the tag that an interrupted pull repointed, using the given engine clients.
pub(super) async fn restore_tag_of_interrupted_pull(
    context: &ExecutorContext,
    clients: &[EngineClient],
) -> Result<(), WorkloadError> {
    let Some(moving) = load_pending_retag(context)? else {
        return Ok(());
    };
    context.systemd.stop_matching_units(containers::PULL_UNIT).await?;
    let client = clients.iter().find(|client| client.engine() == moving.engine);
    let (Some(client), Some(tag)) = (client, TaggedImageReference::parse(&moving.reference)) else {
        return Ok(());
    };
    if client.inspect_image(&moving.id).await?.is_some() {
        restore_image_tag(client, &tag, &moving.id).await?;
    } else {
        warn!(
            "cannot point {} back at image {}: the image no longer exists",
            moving.reference, moving.id
        );
    }
    Ok(state_file::remove_state_file(&context.retag_file)?)
}
