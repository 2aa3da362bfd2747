//! Names of images that a pull moves, and how they are put back after an interruption.

use lockkeeper_containers::{self as containers, Client, ContainerError};
use lockkeeper_core::{
    channel::pins::Images, container_images::name::Tag, workloads::container::Engine,
};
use lockkeeper_host::state_file;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::{context::Context, error::WorkloadError, rules::Rules};

/// Format of [`Moving`].
pub(super) const SCHEMA: u32 = 1;

/// The repository that what was pulled is kept in: without a name, the next prune would take it.
pub(super) const KEPT: &str = "localhost/lockkeeper/pulled";

/// A name that a pull moves, written down before it does.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Moving {
    /// [`SCHEMA`].
    pub(super) schema: u32,
    /// Whose.
    pub(super) engine: Engine,
    /// The name.
    pub(super) reference: String,
    /// What it stood for.
    pub(super) id: String,
}

/// What names of images may come to stand for here: what the release that is followed says of them.
pub(crate) fn allowed(context: &Context, rules: &Rules) -> Result<Images, WorkloadError> {
    let follows = rules.channel.is_some();
    Ok(if follows { context.channel.recall()?.images() } else { Images::ByTag })
}

/// Has a name stand for `id` again, and keeps what it stood for in between, which is the answer.
pub(super) async fn put_back(
    client: &Client,
    tag: &Tag<'_>,
    id: &str,
) -> Result<String, ContainerError> {
    let name = format!("{}:{}", tag.repository, tag.tag);
    let newest = client.image(&name).await?.map_or_else(|| id.to_owned(), |here| here.id);
    if newest != id {
        let kept = tag.kept_as();
        client.tag(&newest, &Tag { repository: KEPT, tag: &kept }).await?;
        client.tag(id, tag).await?;
    }
    Ok(newest)
}

/// Puts back what a pull that was cut off has moved, before anybody else moves a name.
///
/// # Errors
/// When that cannot be done: then no name may be moved.
pub(crate) async fn settle(context: &Context) -> Result<(), WorkloadError> {
    if state_file::read::<Moving>(&context.images, SCHEMA)?.is_none() {
        return Ok(());
    }
    put_back_cut_off(context, &containers::at_work(&context.systemd).await?).await
}

/// What a pull had moved when it was cut off.
pub(super) async fn put_back_cut_off(
    context: &Context,
    clients: &[Client],
) -> Result<(), WorkloadError> {
    let Some(moving) = state_file::read::<Moving>(&context.images, SCHEMA)? else {
        return Ok(());
    };
    let client = clients.iter().find(|client| client.engine() == moving.engine);
    let (Some(client), Some(tag)) = (client, Tag::of(&moving.reference)) else {
        return Ok(());
    };
    if client.image(&moving.id).await?.is_some() {
        put_back(client, &tag, &moving.id).await?;
    } else {
        warn!("{} cannot be put back to {}, which is gone", moving.reference, moving.id);
    }
    Ok(state_file::remove(&context.images)?)
}
