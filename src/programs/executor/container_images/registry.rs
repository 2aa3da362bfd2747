//! Asks a registry what its engine does not tell: newer tags, and the digests of manifests. The executor has
//! no network, so `rebootctl list-tags` does that, as a user of its own that gets the login on its standard input.

use std::time::Duration;

use lockkeeper_containers::{EngineClient, LocalContainerImage, login::find_login};
use lockkeeper_core::{
    digest::is_sha256, error::format_error_chain, image_name::TaggedImageReference, text,
};
use lockkeeper_host::clock;
use lockkeeper_workloads::container_images::newer_tags::{
    Platform, TagLookup, TagRequest, find_newer_tags, is_pinned_tag,
};

use super::journal::{edit_image_journal, read_image_journal};
use crate::{
    context::ExecutorContext, error::WorkloadError, workloads::network_probe::ask_rebootctl,
};

const LOOKUP_UNIT: (&str, &str) =
    ("lockkeeper-ask-registry-tags.service", "lockkeeper: ask a registry about a container image");
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_ERROR_BYTES: usize = 300;

/// Returns a sentence if the registry has newer tags than that of `reference`.
pub(super) async fn note_newer_tags(
    context: &ExecutorContext,
    client: &EngineClient,
    reference: &str,
) -> Result<Option<String>, WorkloadError> {
    let Some(tag) = TaggedImageReference::parse(reference).filter(|name| is_pinned_tag(name.tag))
    else {
        return Ok(None);
    };
    let (at, last) =
        (clock::wall_clock_now(), read_image_journal(context)?.tag_lookups.remove(reference));
    let lookup = match last.filter(|last| !last.is_due(at)) {
        Some(last) => last,
        None => TagLookup {
            at,
            newer: look_up(context, client, &tag, Question::NewerTags)
                .await
                .map(|tags| find_newer_tags(tag.tag, &tags)),
        },
    };
    let note = lookup.describe().filter(|_| lookup.newer.is_ok());
    edit_image_journal(context, |journal| {
        journal.tag_lookups.retain(|_, other| !other.is_due(at));
        journal.tag_lookups.insert(reference.to_owned(), lookup)
    })?;
    Ok(note.map(|note| format!("{reference}: {note}")))
}

/// Finds the digest of the manifest of `image`, which was pulled as `tag`, unless that is known.
pub(super) async fn note_manifest(
    context: &ExecutorContext,
    client: &EngineClient,
    tag: &TaggedImageReference<'_>,
    image: &LocalContainerImage,
) -> Result<(), WorkloadError> {
    let (at, last) =
        (clock::wall_clock_now(), read_image_journal(context)?.manifests.remove(&image.id));
    // containerd's store lists a digest only with the repositories in which the image is tagged now.
    let pulled_as = image
        .digests
        .iter()
        .min_by_key(|digest| !tag.is_origin_of_digests(std::slice::from_ref(digest)));
    let is_due = last.is_none_or(|last| last.newer.is_err() && last.is_due(at));
    let Some((_, digest)) = pulled_as.and_then(|name| name.split_once('@')).filter(|_| is_due)
    else {
        return Ok(());
    };
    let found = look_up(
        context,
        client,
        &TaggedImageReference { tag: digest, ..*tag },
        Question::Manifest(&image.platform),
    )
    .await;
    let newer =
        found.map(|found| found.into_iter().filter(|digest| is_sha256(digest)).take(1).collect());
    if let Err(why) = &newer {
        tracing::warn!(
            "{}: the fleet knows this image only by its id, because its manifest cannot be read: {why}",
            tag.repository
        );
    }
    edit_image_journal(context, |journal| {
        drop(journal.manifests.insert(image.id.clone(), TagLookup { at, newer }));
    })
}

/// Returns the one of the `images` that the registry has as `tag` now. `None` also stands for any failure.
pub(super) async fn find_current_image<'a>(
    context: &ExecutorContext,
    client: &EngineClient,
    tag: &TaggedImageReference<'_>,
    images: &'a [LocalContainerImage],
) -> Option<&'a LocalContainerImage> {
    let digest = look_up(context, client, tag, Question::Digest).await.ok()?.pop()?;
    let is_current = |repo_digest: &String| {
        repo_digest.split_once('@').is_some_and(|(_, image_digest)| image_digest == digest)
    };
    images.iter().find(|image| image.digests.iter().any(is_current))
}

#[derive(Clone, Copy)]
enum Question<'a> {
    NewerTags,
    Manifest(&'a Platform),
    Digest,
}

/// The answer comes from the network, so the caller lets only what it has asked for through.
async fn look_up(
    context: &ExecutorContext,
    client: &EngineClient,
    tag: &TaggedImageReference<'_>,
    question: Question<'_>,
) -> Result<Vec<String>, String> {
    let (bus, (registry, path)) = (context.systemd.bus(), tag.registry_and_path());
    let request = TagRequest {
        registry: registry.to_owned(),
        path,
        tag: tag.tag.to_owned(),
        platform: if let Question::Manifest(platform) = question {
            Some(platform.clone())
        } else {
            None
        },
        wants_head: matches!(question, Question::Digest),
        allows_http: client.is_insecure_registry(registry).await,
        login: find_login(bus, registry).await,
    };
    let found = ask_rebootctl(context, LOOKUP_UNIT, "list-tags", &request, LOOKUP_TIMEOUT).await;
    let found: Result<Vec<String>, String> = found.map_err(|error| format_error_chain(&*error))?;
    found.map_err(|why| text::sanitize_and_truncate_line(&why, MAX_ERROR_BYTES))
}
