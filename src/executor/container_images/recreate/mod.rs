//! Containers recreated from what was pulled: at the end of `Restore`, under the slot, and back again when
//! they are not healthy.
//!
//! What is to be changed is written down before anything is, and each change before it is begun. What was
//! cut off is rolled back, and taken in the next cycle.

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

/// Why an image is denied that was healthy itself.
const WITH_IT: &str = "the update it was taken with has failed";

/// After all is restored: takes what was pulled, once in each cycle, in the order that containers need each
/// other. Answers with what was recreated. What is not healthy then is on the old image again, and
/// [`verify`] says so.
pub(crate) async fn after_restore(context: &Context) -> Result<Vec<String>, WorkloadError> {
    let Some(record) = record_file::load(context)? else { return Ok(Vec::new()) };
    // Only a cycle writes it, and there is one at a time.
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
    // What could not be rolled back yet, from a cycle before this one, is still to be.
    let left = work.journal.left();
    changes.retain(|change| !left.iter().any(|own| own.is_about(change)));
    let changes = left.into_iter().chain(in_order(&record, changes)).collect();
    work.journal.cycle = Some(record.taken);
    work.journal.changes = changes;
    work.write()?;
    work.take_all().await
}

/// What is newer, may be taken and was not denied.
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
                    "{reference} ({engine}) is another image than when it was pulled: left alone"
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
                        "{reference} ({engine}): its containers run different images: left alone"
                    );
                }
                continue;
            };
            let (old, new) = (old.clone(), new.clone());
            info!("{reference} ({engine}) is {} now: taking {}", short(&old), short(&new));
            let (reference, step) = (reference.clone(), Step::Planned);
            changes.push(Change { engine, reference, old, new, containers, step });
        }
    }
    Ok(changes)
}

/// Looks at what was recreated: what is not well is put back on its old image. In a failed cycle,
/// all of it is. Answers with sentences for images that did not do, as
/// [`Journal::failing`] has them.
pub async fn verify(context: &Context, cycle: CycleState) -> Result<Vec<String>, WorkloadError> {
    let failed = matches!(cycle, CycleState::Failed);
    let Some(record) = record_file::load(context)? else { return Ok(Vec::new()) };
    let journal = read(context)?;
    let begun = journal.cycle == Some(record.taken);
    if (!begun && !failed) || (begun && journal.changes.is_empty()) {
        return Ok(Vec::new());
    }
    // A failed machine is polled often. Its pull is cancelled only if a container may need a rollback.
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
        // Nothing is taken in a cycle that has failed.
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

/// The node is well: what was taken is what it has now.
pub fn settle(context: &Context) -> Result<(), WorkloadError> {
    // While images are pulled nothing was taken.
    let Some(_turn) = context.moving.try_lock() else { return Ok(()) };
    let mut journal = read(context)?;
    if journal.settle() {
        write(context, &journal)?;
    }
    Ok(())
}

/// Notes what a name is in its registry. Under the turn of who moves names.
pub(crate) fn note_pulled(context: &Context, pulled: Pulled) -> Result<(), WorkloadError> {
    let mut journal = read(context)?;
    if journal.pulled(pulled.engine, &pulled.reference) != Some(&pulled) {
        journal.note_pulled(pulled);
        write(context, &journal)?;
    }
    Ok(())
}
