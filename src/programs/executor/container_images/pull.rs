//! The `PullImages` method: downloads newer images ahead of an update cycle, and reports the updates
//! that they make.
//!
//! Each tag keeps pointing at its previous image, so that a restart or reboot does not run the new
//! image unexpectedly.

use jiff::{SignedDuration, Timestamp};
use lockkeeper_containers::{self as containers, EngineClient, LocalContainerImage};
use lockkeeper_core::{
    change::offer::Admission,
    error::format_error_chain,
    glob::matches_any_glob,
    image_name::{TaggedImageReference, is_same_image_reference},
};
use lockkeeper_host::{clock, state_file};
use lockkeeper_releases::pins::ImagePinPolicy;
use lockkeeper_workloads::{
    container::{Container, ContainerEngine, PullRule},
    container_images::{
        journal::PulledImage,
        plan::GroupPlan,
        pull::{ImagePullOutcome, ImagePullReport, ImagePullResult},
    },
};
use tracing::{info, warn};

use super::{
    clean_up::remove_unused_images,
    journal::{edit_image_journal, read_image_journal},
    registry::{find_current_image, note_manifest, note_newer_tags},
    retag::{
        HELD_IMAGE, PENDING_RETAG_SCHEMA_VERSION, PULLED_IMAGES_REPOSITORY, PendingRetag,
        keep_image, restore_image_tag, restore_tag_of_interrupted_pull,
    },
    survey::{EnginePlans, NO_LOCAL_IMAGE, NOT_FROM_REGISTRY, Survey, spellings},
};
use crate::{context::ExecutorContext, error::WorkloadError, rules::UpdateSettings};

/// How long a registry gets no requests after it has answered that there are too many.
const RATE_LIMIT_PAUSE: SignedDuration = SignedDuration::from_hours(1);

/// Pulls each tag that containers use and that matches a configured pattern. Failed pulls are listed
/// in the report instead of returned as errors.
pub async fn pull_container_images(
    context: &ExecutorContext,
    rules: &UpdateSettings,
    report: &mut ImagePullReport,
) -> Result<Vec<Admission>, WorkloadError> {
    let mut admissions = Vec::new();
    let clients = containers::connect_active_engines(&context.systemd).await?;
    restore_tag_of_interrupted_pull(context, &clients).await?;
    let (survey, began) = (Survey::take(context, rules).await?, clock::wall_clock_now());
    for client in &clients {
        survey.check_projects(client, None).await?;
        restore_pruned_images(&survey, client).await?;
        let pulls = pull_images_of_engine(&survey, client, began).await?;
        let EnginePlans { plans, references } = survey.plan(client).await?;
        let journal = read_image_journal(context)?;
        for (reference, newest) in pulls {
            if let (Err(why), Some(None | Some(NO_LOCAL_IMAGE))) =
                (&newest, references.get(&reference).map(|facts| facts.excluded))
            {
                report.updates.pull_error.get_or_insert_with(|| format!("{reference}: {why}"));
            }
            let pull = newest.map_or_else(
                |why| ImagePullOutcome::NotPulled { why },
                |id| {
                    let outdated = plans.iter().flat_map(|plan| {
                        plan.outdated_containers((&reference, &id), &survey.machine(), &journal)
                    });
                    match outdated.collect::<Vec<_>>() {
                        none if none.is_empty() => ImagePullOutcome::Same,
                        containers => ImagePullOutcome::Newer {
                            digest: journal.manifest_of(&id).cloned(),
                            id,
                            containers,
                        },
                    }
                },
            );
            if !matches!(pull, ImagePullOutcome::NotPulled { .. })
                && survey.allowed == ImagePinPolicy::ByTag
            {
                report.newer_tags.extend(note_newer_tags(context, client, &reference).await?);
            }
            report.images.push(ImagePullResult { engine: client.engine(), reference, pull });
        }
        admissions.extend(plans.into_iter().filter_map(GroupPlan::into_admission));
        remove_unused_images(context, client).await?;
    }
    Ok(admissions)
}

/// Puts back the tags and the one-shot services' images that a prune has removed. Each gets the image that it
/// had, if that is still published, so that a newer one is an update like any other.
async fn restore_pruned_images(
    survey: &Survey<'_>,
    client: &EngineClient,
) -> Result<(), WorkloadError> {
    let (bus, journal) = (survey.context.systemd.bus(), read_image_journal(survey.context)?);
    for Container { image, image_id, compose, .. } in
        survey.groups(client).await?.into_iter().flat_map(|group| group.containers)
    {
        let service = compose.and_then(|labels| {
            journal
                .projects
                .get(&labels.project)?
                .last_passed
                .as_ref()?
                .services
                .get(&labels.service)
        });
        let pruned = service.filter(|service| image_id.is_empty() && service.image.is_some());
        let manifest = journal.manifest_of(pruned.map_or(&image_id, |service| &service.image_id));
        if (pruned.is_none() && manifest.is_none()) || client.inspect_image(&image).await?.is_some()
        {
            continue;
        }
        // A reference with a digest can only be one image.
        let exact =
            image.split_once('@').map(|(repository, tag)| TaggedImageReference { repository, tag });
        let Some(tag) = exact.or(TaggedImageReference::parse(&image)) else { continue };
        if let Some(digest) = &manifest.map(|digits| format!("sha256:{digits}"))
            && client.pull_image(bus, &TaggedImageReference { tag: digest, ..tag }).await.is_ok()
        {
            client.tag_image(&format!("{}@{digest}", tag.repository), &tag).await?;
        } else if pruned.is_some()
            && (exact.is_some() || survey.allowed == ImagePinPolicy::ByTag)
            && let Err(error) = client.pull_image(bus, &tag).await
        {
            warn!("{image}: {}", format_error_chain(&error));
        }
    }
    Ok(())
}

/// Returns each reference with the id of its newest image, or with why it was not pulled.
async fn pull_images_of_engine(
    survey: &Survey<'_>,
    client: &EngineClient,
    began: Timestamp,
) -> Result<Vec<(String, Result<String, String>)>, WorkloadError> {
    let (groups, patterns) =
        (survey.groups(client).await?, survey.rules.containers.image_globs_to_pull());
    let mut pulls: Vec<(String, Result<String, String>)> = Vec::new();
    for reference in spellings(&groups).into_iter().filter(|name| matches_any_glob(&patterns, name))
    {
        let is_pulled = pulls.iter().any(|(other, _)| is_same_image_reference(other, reference));
        let rule = groups
            .iter()
            .flat_map(|group| group.users_of(reference))
            .map(|container| container.pull_rule)
            .min();
        let is_due = !is_pulled && rule != Some(PullRule::Never);
        let Some(tag) = TaggedImageReference::parse(reference).filter(|_| is_due) else {
            continue;
        };
        let digest = match &survey.allowed {
            ImagePinPolicy::ByTag => None,
            ImagePinPolicy::Pinned(pins) if !pins.contains_key(reference) => continue,
            ImagePinPolicy::Pinned(pins) => pins.get(reference).cloned(),
        };
        let target = PullTarget { context: survey.context, client, reference, tag, digest };
        let newest =
            target.pull(began).await.unwrap_or_else(|error| Err(format_error_chain(&error)));
        if let Err(why) = &newest {
            let limited = is_rate_limit(why).then(|| tag.registry_and_path().0.to_owned());
            edit_image_journal(survey.context, |journal| {
                journal.record_failed_pull(client.engine(), reference, why);
                journal.rate_limited.extend(limited.zip(Some(clock::wall_clock_now())));
            })?;
        }
        if newest.is_ok() || rule == Some(PullRule::Always) {
            pulls.push((reference.to_owned(), newest));
        }
    }
    Ok(pulls)
}

/// The engines pass on a registry's status only as text.
fn is_rate_limit(error: &str) -> bool {
    error.to_lowercase().replace(' ', "").contains("toomanyrequests")
}

struct PullTarget<'a> {
    context: &'a ExecutorContext,
    client: &'a EngineClient,
    reference: &'a str,
    tag: TaggedImageReference<'a>,
    /// The digest that the channel's release pins the tag to, if any.
    digest: Option<String>,
}

impl PullTarget<'_> {
    /// Returns the id of the newest image, or why there is no pull.
    async fn pull(&self, began: Timestamp) -> Result<Result<String, String>, WorkloadError> {
        let Self { context, client, reference, tag, digest } = self;
        let registry = tag.registry_and_path().0;
        let limited = read_image_journal(context)?.rate_limited.remove(registry);
        if let Some(at) = limited.filter(|at| began.duration_since(*at).abs() < RATE_LIMIT_PAUSE) {
            return Ok(Err(format!(
                "{registry} has a rate limit, and is not asked for an hour since {at:.0}"
            )));
        }
        let local = match client.inspect_image(reference).await? {
            None => return Ok(Err(NO_LOCAL_IMAGE.to_owned())),
            Some(local) if !tag.is_origin_of_digests(&local.digests) => {
                return Ok(Err(NOT_FROM_REGISTRY.to_owned()));
            }
            Some(local) => local,
        };
        let id = match digest {
            Some(digest) => self.pull_by_digest(digest).await?,
            None => match self.find_without_pull(&local).await? {
                Some(id) => id,
                None => self.pull_by_tag(&local.id).await?,
            },
        };
        let new = client
            .inspect_image(&id)
            .await?
            .ok_or_else(|| WorkloadError::NoImage { name: (*reference).to_owned() })?;
        if new.platform.architecture != local.platform.architecture {
            return Ok(Err(format!(
                "the engine pulls an image that is not for {}",
                local.platform.architecture
            )));
        }
        for image in [&new, &local] {
            note_manifest(context, client, tag, image).await?;
        }
        let pulled = PulledImage {
            engine: client.engine(),
            reference: (*reference).to_owned(),
            id: id.clone(),
            previous_id: local.id,
            digest: digest.clone(),
            seen: None,
            is_rolled_back: false,
            failure: None,
        };
        if edit_image_journal(context, |journal| journal.record_pull(pulled, began))? {
            info!("{reference} ({}): pulled newer image {id}", client.engine());
        }
        Ok(Ok(id))
    }

    /// Returns the id of the newest image if it is here already. Unlike Docker's, each of Podman's pulls counts
    /// against Docker Hub's rate limit.
    async fn find_without_pull(
        &self,
        local: &LocalContainerImage,
    ) -> Result<Option<String>, WorkloadError> {
        let Self { context, client, reference, tag, .. } = self;
        if client.engine() != ContainerEngine::Podman {
            return Ok(None);
        }
        let mut images = vec![local.clone()];
        if let Some(last) = read_image_journal(context)?.last_pull(client.engine(), reference) {
            images.extend(client.inspect_image(&last.id).await?);
        }
        Ok(find_current_image(context, client, tag, &images).await.map(|image| image.id.clone()))
    }

    /// Pulls the registry's current image and returns its id. The local tag is pointed back at `id`
    /// afterwards.
    async fn pull_by_tag(&self, id: &str) -> Result<String, WorkloadError> {
        let Self { context, client, reference, tag, .. } = self;
        let moving = PendingRetag {
            schema: PENDING_RETAG_SCHEMA_VERSION,
            engine: client.engine(),
            reference: (*reference).to_owned(),
            id: id.to_owned(),
        };
        state_file::write_state_file(&context.retag_file, &moving)?;
        client.tag_image(id, &HELD_IMAGE).await?;
        let pulled = client.pull_image(context.systemd.bus(), tag).await;
        // Restore the tag even if the pull failed, because it may already have been repointed.
        let newest = restore_image_tag(client, tag, id).await?;
        state_file::remove_state_file(&context.retag_file)?;
        client.remove_image(HELD_IMAGE.repository).await?;
        pulled?;
        Ok(newest)
    }

    /// Pulls the image that a release pins and returns its id. The tag does not move.
    async fn pull_by_digest(&self, digest: &str) -> Result<String, WorkloadError> {
        let Self { context, client, tag, .. } = self;
        let exact = format!("{}@{digest}", tag.repository);
        if client.inspect_image(&exact).await?.is_none() {
            client
                .pull_image(context.systemd.bus(), &TaggedImageReference { tag: digest, ..*tag })
                .await?;
        }
        let id =
            client.inspect_image(&exact).await?.ok_or(WorkloadError::NoImage { name: exact })?.id;
        keep_image(client, &id, PULLED_IMAGES_REPOSITORY, tag).await?;
        Ok(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_spellings_of_a_rate_limit_are_recognised() {
        assert!(is_rate_limit("toomanyrequests: You have reached your pull rate limit"));
        assert!(is_rate_limit("unexpected status: 429 Too Many Requests"));
        assert!(!is_rate_limit("manifest unknown"));
    }
}
