//! Removes the containers and images that updates have left over.

use lockkeeper_containers::{self as containers, EngineClient};
use lockkeeper_core::{error::format_error_chain, image_name::short_image_id};
use lockkeeper_workloads::container_images::journal::{RecreateMethod, UpdateStep};
use tracing::{debug, info, warn};

use super::{
    journal::{edit_image_journal, read_image_journal},
    retag::release_tagged_image,
};
use crate::{changes::store::ChangeStore, context::ExecutorContext, error::WorkloadError};

/// Ends the cycle's container update, and returns whether it is installed.
pub(crate) async fn confirm_container_update(
    context: &ExecutorContext,
) -> Result<bool, WorkloadError> {
    let _guard = context.retag_lock.preempt().await;
    if let Err(error) = remove_leftovers(context).await {
        warn!("cannot clean up after the update: {}", format_error_chain(&error));
    }
    edit_image_journal(context, |journal| {
        let installed =
            journal.finish_cycle().filter(|started| started.step == UpdateStep::Installed);
        let of_units =
            installed.iter().filter(|started| matches!(started.method, RecreateMethod::Units(_)));
        journal
            .confirmed
            .extend(of_units.map(|started| (started.update.name.clone(), started.clone())));
        installed.is_some()
    })
}

async fn remove_leftovers(context: &ExecutorContext) -> Result<(), WorkloadError> {
    let Some(started) = read_image_journal(context)?.started else { return Ok(()) };
    let Some(client) = containers::connect_engine(started.engine, &context.systemd).await? else {
        return Ok(());
    };
    // A failure that an administrator has accepted leaves the other container in place.
    if let RecreateMethod::Standalone(own) = &started.method
        && client.inspect_container(&own.name).await?.is_some_and(|now| now.running)
    {
        client.remove_spare_containers(own).await?;
    }
    remove_unused_images(context, &client).await
}

/// Removes the images that lockkeeper has pulled or replaced, once they have no tag and no container.
/// The newest pull has a tag. Images that a rollback needs stay in any case.
pub(super) async fn remove_unused_images(
    context: &ExecutorContext,
    client: &EngineClient,
) -> Result<(), WorkloadError> {
    let (journal, kept) = (read_image_journal(context)?, ChangeStore::kept(context)?);
    for pulled in journal.pulled.iter().filter(|pulled| pulled.engine == client.engine()) {
        release_tagged_image(client, &pulled.reference).await?;
    }
    let mut known = journal.known_images;
    known.retain(|(_, id)| {
        !kept.iter().flat_map(|confirmed| &confirmed.change.items).any(|item| item.old == *id)
    });
    for image in known.iter().filter(|(engine, _)| *engine == client.engine()) {
        let (engine, id) = image;
        match client.inspect_image(id).await? {
            Some(local) if local.is_tagged => continue,
            Some(_) => {
                if let Err(error) = client.remove_image(id).await {
                    debug!("{}", format_error_chain(&error));
                    continue;
                }
                info!("removed the replaced image {} ({engine})", short_image_id(id));
            }
            None => {}
        }
        edit_image_journal(context, |journal| {
            (journal.known_images.remove(image), journal.manifests.remove(id))
        })?;
    }
    Ok(())
}
