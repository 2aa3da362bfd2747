//! The `PullImages` method: downloads newer images for running containers ahead of an update cycle.
//!
//! A pull only stores the image and notes it in the [`recreate`] journal. Each tag keeps pointing
//! at its previous image, so that a restart or reboot does not run the new image unexpectedly.

use lockkeeper_containers::{self as containers, Client};
use lockkeeper_core::{
    channel::pins::Images,
    container_images::{
        name::Tag,
        pull::{Behind, Fate, Image, Named, Owner, Pull, Report},
        recreate::Pulled,
    },
    error::chain,
    glob::any_matches,
    workloads::record::Record,
};
use lockkeeper_host::state_file;
use tracing::info;

use super::{
    moving::{KEPT, Moving, SCHEMA, allowed, put_back, put_back_cut_off},
    recreate::{self, Around},
};
use crate::{context::Context, error::WorkloadError, rules::Rules, workloads::record::observe};

/// Pulls each image tag that a running container uses and that matches a configured pattern. Failed
/// pulls are listed in the report instead of returned as errors.
pub async fn pull(context: &Context, rules: &Rules) -> Result<Report, WorkloadError> {
    let (wanted, allowed) = (&rules.containers, allowed(context, rules)?);
    let mut report = Report::default();
    let clients = containers::at_work(&context.systemd).await?;
    put_back_cut_off(context, &clients).await?;
    let record = observe(context).await?;
    let watched = record.clone().without(&context.ignore);
    let names = wanted.pulled();
    for client in &clients {
        let all = client.named().await?;
        let around = Around::new(context, client, &watched, &all);
        for named in &all {
            let reference = named.reference.clone();
            let Some(tag) = Tag::of(&reference).filter(|_| any_matches(&names, &reference)) else {
                continue;
            };
            let digest = match &allowed {
                Images::ByTag => None,
                Images::Only(pins) => match pins.get(&reference) {
                    Some(digest) => Some(digest.as_str()),
                    None => continue,
                },
            };
            let update = any_matches(&wanted.update, &reference);
            let which = Which { named, tag: &tag, digest };
            let around = Some(&around).filter(|_| update);
            let pull = match one(context, client, &record, &which, around).await {
                Ok(pull) => pull,
                Err(error) => Pull::Not { why: chain(&error) },
            };
            report.images.push(Image { engine: client.engine(), reference, pull });
        }
    }
    Ok(report)
}

/// An image tag to pull, with the digest that the channel's release pins it to, if any.
struct Which<'a> {
    named: &'a Named,
    tag: &'a Tag<'a>,
    digest: Option<&'a str>,
}

/// Pulls one image tag and reports which containers are outdated. `scope` is `None` unless the
/// tag's containers are configured to be recreated.
async fn one(
    context: &Context,
    client: &Client,
    record: &Record,
    which: &Which<'_>,
    around: Option<&Around<'_>>,
) -> Result<Pull, WorkloadError> {
    let Which { named, tag, digest } = which;
    let not = |why: &str| Ok(Pull::Not { why: why.to_owned() });
    let Some(here) = client.image(&named.reference).await? else {
        return not("no local image has this name any more");
    };
    if !tag.is_source(&here.digests) {
        return not("the local image did not come from a registry");
    }
    let (engine, stood_for) = (client.engine(), here.id);
    let reference = named.reference.clone();
    let newest = match digest {
        Some(digest) => by_digest(client, tag, digest).await?,
        None => by_tag(context, client, which, &stood_for).await?,
    };
    let (is_new, digest) = (newest != stood_for, digest.map(str::to_owned));
    let id = newest.clone();
    recreate::note_pulled(context, Pulled { engine, reference, id, stood_for, digest })?;
    let mut containers = Vec::new();
    let fates = match around {
        Some(around) => recreate::fates(around, named, &newest).await?,
        None => named.behind(&newest).into_iter().map(|name| (name, Fate::Unasked)).collect(),
    };
    for (name, fate) in fates {
        let mut recorded = record.containers.iter();
        let recorded = recorded.find(|own| own.engine == engine && own.name == name);
        containers.push(Behind { owner: Owner::of(recorded), name, fate });
    }
    if containers.is_empty() {
        return Ok(Pull::Same);
    }
    if is_new {
        info!("{} ({engine}): pulled newer image {newest}", named.reference);
    }
    Ok(Pull::Newer { id: newest, containers })
}

/// Pulls the registry's current image for a tag and returns its id. The local tag is pointed back
/// at `id` afterwards.
async fn by_tag(
    context: &Context,
    client: &Client,
    which: &Which<'_>,
    id: &str,
) -> Result<String, WorkloadError> {
    let (reference, id) = (which.named.reference.clone(), id.to_owned());
    let moving = Moving { schema: SCHEMA, engine: client.engine(), reference, id };
    state_file::write(&context.images, &moving)?;
    let pulled = client.pull(which.tag).await;
    // Restore the tag even if the pull failed, because it may already have been repointed.
    let newest = put_back(client, which.tag, &moving.id).await?;
    state_file::remove(&context.images)?;
    pulled?;
    Ok(newest)
}

/// Pulls the image digest that a release pins and returns the image id. The tag that containers use
/// does not change.
async fn by_digest(client: &Client, tag: &Tag<'_>, digest: &str) -> Result<String, WorkloadError> {
    let exact = format!("{}@{digest}", tag.repository);
    let mut found = client.image(&exact).await?;
    if found.is_none() {
        client.pull(&Tag { repository: tag.repository, tag: digest }).await?;
        found = client.image(&exact).await?;
    }
    let id = found.ok_or_else(|| WorkloadError::NoImage { name: exact })?.id;
    let kept = tag.kept_as();
    client.tag(&id, &Tag { repository: KEPT, tag: &kept }).await?;
    Ok(id)
}
