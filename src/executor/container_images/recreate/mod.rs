//! Recreates containers from newly pulled images at the end of `Restore`, while the node holds its
//! lock slot, and rolls them back if they are unhealthy.
//!
//! The list of changes is written to a journal first, and so is each change before it starts. An
//! interrupted change is rolled back and retried in the next cycle.

use tracing::{info, warn};

pub(crate) use self::prospects::{Around, fates};
use lockkeeper_containers as containers;
use lockkeeper_core::{
    container_images::{
        name::Tag,
        pull::short,
        recreate::{Change, CycleState, Journal, Pulled, Remade, Step, in_order},
    },
    glob::any_matches,
    workloads::record::Record,
};

use self::{
    journal::{read, write},
    prospects::prospects,
    take::Work,
};
use super::moving;
use crate::{context::Context, error::WorkloadError, rules::Rules, workloads::record_file};

pub(crate) mod journal;
mod prospects;
mod take;

/// The reason stored for denying a container image that was healthy, but was part of a failed
/// update.
const WITH_IT: &str = "it was part of an update that failed";

/// Recreates containers from pulled images in dependency order, once per cycle, after workloads
/// have been restored. Returns the recreated containers. Unhealthy ones are rolled back to their
/// old image, which [`verify_recreated`] then reports.
pub(crate) async fn after_restore(context: &Context) -> Result<Vec<String>, WorkloadError> {
    let Some(record) = record_file::load(context)? else { return Ok(Vec::new()) };
    // Reading the journal's cycle needs no lock: only a cycle writes it, and cycles never overlap.
    if read(context)?.cycle == Some(record.taken) {
        if read(context)?.changes.is_empty() {
            return Ok(Vec::new());
        }
        let _turn = context.moving.preempt().await;
        moving::settle(context).await?;
        let mut work = Work::new(context, &record, read(context)?).await?;
        work.finish().await?;
        work.look_anew().await?;
        return Ok(Vec::new());
    }
    let Some(rules) = Rules::read(&context.config) else { return Ok(Vec::new()) };
    if rules.containers.update.is_empty() && read(context)?.changes.is_empty() {
        return Ok(Vec::new());
    }
    let _turn = context.moving.preempt().await;
    moving::settle(context).await?;
    let mut work = Work::new(context, &record, read(context)?).await?;
    work.finish().await?;
    let mut changes = plan(context, &record, &work.journal, &rules).await?;
    // Carry over rollbacks that an earlier cycle could not finish.
    let left = work.journal.left();
    changes.retain(|change| !left.iter().any(|own| own.is_about(change)));
    let changes = left.into_iter().chain(in_order(&record, changes)).collect();
    work.journal.cycle = Some(record.taken);
    work.journal.changes = changes;
    work.write()?;
    work.take_all().await
}

/// Returns a change for each image tag whose newer pulled image is allowed and has not been denied.
async fn plan(
    context: &Context,
    record: &Record,
    journal: &Journal,
    rules: &Rules,
) -> Result<Vec<Change>, WorkloadError> {
    let mut changes = Vec::new();
    let wanted = &rules.containers.update;
    if wanted.is_empty() {
        return Ok(changes);
    }
    let allowed = moving::allowed(context, rules)?;
    for client in containers::at_work(&context.systemd).await? {
        let engine = client.engine();
        let all = client.named().await?;
        let around = Around::new(context, &client, record, &all);
        for named in &all {
            let reference = &named.reference;
            let wanted = Tag::of(reference).is_some() && any_matches(wanted, reference);
            let may =
                |pulled: &&Pulled| wanted && allowed.allow(reference, pulled.digest.as_deref());
            let Some(pulled) = journal.pulled(engine, reference).filter(may) else {
                continue;
            };
            let new = &pulled.id;
            let here = client.image(reference).await?.map(|here| here.id);
            let moved = here.as_ref() != Some(&pulled.stood_for) && here.as_ref() != Some(new);
            if moved || client.image(new).await?.is_none() {
                info!(
                    "{reference} ({engine}) has changed since it was pulled: skipping it"
                );
                continue;
            }
            if journal.denied(engine, reference, new).is_some() {
                continue;
            }
            let mut containers = Vec::new();
            for (name, maker) in prospects(&around, named, new).await? {
                match maker {
                    Ok(maker) => containers.push(Remade { name, maker }),
                    Err(why) => info!("container {name} ({engine}) is not recreated: {why}"),
                }
            }
            let ran = |own: &Remade| named.containers.iter().find(|(name, _)| *name == own.name);
            let mut old: Vec<&String> =
                containers.iter().filter_map(ran).map(|(_, id)| id).collect();
            old.dedup();
            let [old] = old[..] else {
                if !old.is_empty() {
                    warn!(
                        "{reference} ({engine}): its containers run different images: skipping it"
                    );
                }
                continue;
            };
            let (old, new) = (old.clone(), new.clone());
            info!("{reference} ({engine}): updating from image {} to {}", short(&old), short(&new));
            let (reference, step) = (reference.clone(), Step::Planned);
            changes.push(Change { engine, reference, old, new, containers, step });
        }
    }
    Ok(changes)
}

/// Checks the recreated containers and rolls unhealthy ones back to their old image. In a failed
/// cycle, rolls back all of them. Returns the failure messages from [`Journal::failing`].
pub async fn verify(context: &Context, cycle: CycleState) -> Result<Vec<String>, WorkloadError> {
    let failed = matches!(cycle, CycleState::Failed);
    let Some(record) = record_file::load(context)? else { return Ok(Vec::new()) };
    let journal = read(context)?;
    let begun = journal.cycle == Some(record.taken);
    if (!begun && !failed) || (begun && journal.changes.is_empty()) {
        return Ok(Vec::new());
    }
    // A failed machine is verified often, so cancel a running pull only if a container may need a
    // rollback.
    let is_taken = |change: &Change| matches!(change.step, Step::Taken { .. });
    let turn = if !begun || journal.changes.iter().any(is_taken) {
        Some(context.moving.preempt().await)
    } else {
        context.moving.try_lock()
    };
    let Some(_turn) = turn else { return Ok(journal.failing(cycle)) };
    let mut work = Work::new(context, &record, read(context)?).await?;
    work.finish().await?;
    if !begun {
        // Mark the failed cycle as handled, so that it recreates no containers later.
        work.journal.settle();
        work.journal.cycle = Some(record.taken);
        work.write()?;
        return Ok(Vec::new());
    }
    for at in 0..work.journal.changes.len() {
        let why = if failed {
            Some(WITH_IT.to_owned())
        } else {
            work.wrong(at).await.map(|why| why.to_string())
        };
        if let Some(why) = why.filter(|_| is_taken(&work.journal.changes[at])) {
            work.go_back(at, Some(why)).await?;
        }
    }
    Ok(work.journal.failing(cycle))
}

/// Accepts the recreated containers after a successful cycle, by clearing their changes from the
/// journal.
pub fn settle(context: &Context) -> Result<(), WorkloadError> {
    // If a pull holds the lock, no container was recreated, so there is nothing to confirm.
    let Some(_turn) = context.moving.try_lock() else { return Ok(()) };
    let mut journal = read(context)?;
    if journal.settle() {
        write(context, &journal)?;
    }
    Ok(())
}

/// Records in the journal which image was pulled for a tag. The caller must hold the retag lock.
pub(crate) fn note_pulled(context: &Context, pulled: Pulled) -> Result<(), WorkloadError> {
    let mut journal = read(context)?;
    if journal.pulled(pulled.engine, &pulled.reference) != Some(&pulled) {
        journal.note_pulled(pulled);
        write(context, &journal)?;
    }
    Ok(())
}
