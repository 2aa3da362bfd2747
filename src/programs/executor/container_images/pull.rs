//! The `PullImages` method: downloads newer images for running containers ahead of an update cycle.
//!
//! A pull only stores the image and notes it in the [`recreate`] journal. Each tag keeps pointing
//! at its previous image, so that a restart or reboot does not run the new image unexpectedly.

use lockkeeper_containers::{self as containers, EngineClient};
use lockkeeper_core::{
    error::format_error_chain, glob::matches_any_glob, image_name::TaggedImageReference,
};
use lockkeeper_host::state_file;
use lockkeeper_releases::pins::ImagePinPolicy;
use lockkeeper_workloads::{
    container_images::{
        pull::{
            ContainerImageUsage, ContainerOwner, ImagePullOutcome, ImagePullReport,
            ImagePullResult, OutdatedContainer, RecreateDecision,
        },
        recreate::PulledImage,
    },
    record::WorkloadRecord,
};
use tracing::info;

use super::{
    recreate::{self, EngineRecreateContext},
    retag::{
        PENDING_RETAG_SCHEMA_VERSION, PULLED_IMAGES_REPOSITORY, PendingRetag,
        allowed_container_images, restore_image_tag, restore_tag_of_interrupted_pull,
    },
};
use crate::{
    context::ExecutorContext, error::WorkloadError, rules::UpdateSettings,
    workloads::record::build_current_workload_record,
};

/// Pulls each image tag that a running container uses and that matches a configured pattern. Failed
/// pulls are listed in the report instead of returned as errors.
pub async fn pull_container_images(
    context: &ExecutorContext,
    rules: &UpdateSettings,
) -> Result<ImagePullReport, WorkloadError> {
    let (settings, allowed) = (&rules.containers, allowed_container_images(context, rules)?);
    let mut report = ImagePullReport::default();
    let clients = containers::connect_active_engines(&context.systemd).await?;
    restore_tag_of_interrupted_pull(context, &clients).await?;
    let record = build_current_workload_record(context).await?;
    let watched = record.clone().without_workloads_matching(&context.ignore);
    let patterns = settings.image_globs_to_pull();
    for client in &clients {
        let all = client.list_image_usage().await?;
        let scope = EngineRecreateContext::new(context, client, &watched, &all);
        for named in &all {
            let reference = named.reference.clone();
            let Some(tag) = TaggedImageReference::parse(&reference)
                .filter(|_| matches_any_glob(&patterns, &reference))
            else {
                continue;
            };
            let digest = match &allowed {
                ImagePinPolicy::ByTag => None,
                ImagePinPolicy::Pinned(pins) => match pins.get(&reference) {
                    Some(digest) => Some(digest.as_str()),
                    None => continue,
                },
            };
            let update = matches_any_glob(&settings.update, &reference);
            let target = ContainerImageToPull { named, tag: &tag, digest };
            let scope = Some(&scope).filter(|_| update);
            let pull = match pull_container_image(context, client, &record, &target, scope).await {
                Ok(pull) => pull,
                Err(error) => ImagePullOutcome::NotPulled { why: format_error_chain(&error) },
            };
            report.images.push(ImagePullResult { engine: client.engine(), reference, pull });
        }
    }
    Ok(report)
}

/// An image tag to pull, with the digest that the channel's release pins it to, if any.
struct ContainerImageToPull<'a> {
    named: &'a ContainerImageUsage,
    tag: &'a TaggedImageReference<'a>,
    digest: Option<&'a str>,
}

/// Pulls one image tag and reports which containers are outdated. `scope` is `None` unless the
/// tag's containers are configured to be recreated.
async fn pull_container_image(
    context: &ExecutorContext,
    client: &EngineClient,
    record: &WorkloadRecord,
    target: &ContainerImageToPull<'_>,
    scope: Option<&EngineRecreateContext<'_>>,
) -> Result<ImagePullOutcome, WorkloadError> {
    let ContainerImageToPull { named, tag, digest } = target;
    let skipped = |why: &str| Ok(ImagePullOutcome::NotPulled { why: why.to_owned() });
    let Some(local) = client.inspect_image(&named.reference).await? else {
        return skipped("no local image has this name any more");
    };
    if !tag.is_origin_of_digests(&local.digests) {
        return skipped("the local image did not come from a registry");
    }
    let (engine, stood_for) = (client.engine(), local.id);
    let reference = named.reference.clone();
    let newest = match digest {
        Some(digest) => pull_by_digest(client, tag, digest).await?,
        None => pull_by_tag(context, client, target, &stood_for).await?,
    };
    let (is_new, digest) = (newest != stood_for, digest.map(str::to_owned));
    let id = newest.clone();
    recreate::record_pulled_image(
        context,
        PulledImage { engine, reference, id, previous_id: stood_for, digest },
    )?;
    let mut containers = Vec::new();
    let fates = match scope {
        Some(scope) => recreate::predict_container_recreation(scope, named, &newest).await?,
        None => named
            .outdated_containers(&newest)
            .into_iter()
            .map(|name| (name, RecreateDecision::NotRequested))
            .collect(),
    };
    for (name, fate) in fates {
        let mut recorded = record.containers.iter();
        let recorded = recorded.find(|own| own.engine == engine && own.name == name);
        containers.push(OutdatedContainer {
            owner: ContainerOwner::from_recorded(recorded),
            name,
            decision: fate,
        });
    }
    if containers.is_empty() {
        return Ok(ImagePullOutcome::Same);
    }
    if is_new {
        info!("{} ({engine}): pulled newer image {newest}", named.reference);
    }
    Ok(ImagePullOutcome::Newer { id: newest, containers })
}

/// Pulls the registry's current image for a tag and returns its id. The local tag is pointed back
/// at `id` afterwards.
async fn pull_by_tag(
    context: &ExecutorContext,
    client: &EngineClient,
    target: &ContainerImageToPull<'_>,
    id: &str,
) -> Result<String, WorkloadError> {
    let (reference, id) = (target.named.reference.clone(), id.to_owned());
    let moving = PendingRetag {
        schema: PENDING_RETAG_SCHEMA_VERSION,
        engine: client.engine(),
        reference,
        id,
    };
    state_file::write_state_file(&context.retag_file, &moving)?;
    let pulled = client.pull_image(target.tag).await;
    // Restore the tag even if the pull failed, because it may already have been repointed.
    let newest = restore_image_tag(client, target.tag, &moving.id).await?;
    state_file::remove_state_file(&context.retag_file)?;
    pulled?;
    Ok(newest)
}

/// Pulls the image digest that a release pins and returns the image id. The tag that containers use
/// does not change.
async fn pull_by_digest(
    client: &EngineClient,
    tag: &TaggedImageReference<'_>,
    digest: &str,
) -> Result<String, WorkloadError> {
    let exact = format!("{}@{digest}", tag.repository);
    let mut found = client.inspect_image(&exact).await?;
    if found.is_none() {
        client
            .pull_image(&TaggedImageReference { repository: tag.repository, tag: digest })
            .await?;
        found = client.inspect_image(&exact).await?;
    }
    let id = found.ok_or_else(|| WorkloadError::NoImage { name: exact })?.id;
    let kept = tag.holding_tag_for_pulled_image();
    client
        .tag_image(&id, &TaggedImageReference { repository: PULLED_IMAGES_REPOSITORY, tag: &kept })
        .await?;
    Ok(id)
}
