//! Recreates containers from newly pulled images at the end of `Restore`, while the node holds its
//! lock slot, and rolls them back if they are unhealthy.
//!
//! The list of changes is written to a journal first, and so is each change before it starts. An
//! interrupted change is rolled back and retried in the next cycle.

use tracing::{info, warn};

pub(crate) use self::candidates::{EngineRecreateContext, predict_container_recreation};
use lockkeeper_containers as containers;
use lockkeeper_core::{
    glob::matches_any_glob, image_name::TaggedImageReference, packages::version::NamedVersion,
};
use lockkeeper_packages::quarantine::load_quarantine;
use lockkeeper_workloads::{
    container_images::{
        pull::short_image_id,
        recreate::{
            ContainerImageChange, ContainerToRecreate, ContainerUpdateJournal, ImageChangeStep,
            PulledImage, RecreateCycleStatus, sort_image_changes_by_dependency,
        },
    },
    record::WorkloadRecord,
};

use self::{
    candidates::find_containers_to_recreate,
    journal::{read_recreate_journal, write_recreate_journal},
    recreator::ContainerRecreator,
};
use super::retag;
use crate::{
    context::ExecutorContext, error::WorkloadError, rules::UpdateSettings, workloads::record_file,
};

mod candidates;
pub(crate) mod journal;
mod recreator;

/// The reason stored for denying a container image that was healthy, but was part of a failed
/// update.
const FAILED_UPDATE_DENIAL_REASON: &str = "it was part of an update that failed";

/// Recreates containers from pulled images in dependency order, once per cycle, after workloads
/// have been restored. Returns the recreated containers. Unhealthy ones are rolled back to their
/// old image, which [`verify_or_roll_back_containers`] then reports.
pub(crate) async fn recreate_containers(
    context: &ExecutorContext,
) -> Result<Vec<String>, WorkloadError> {
    let Some(record) = record_file::load_workload_record(context)? else { return Ok(Vec::new()) };
    // Reading the journal's cycle needs no lock: only a cycle writes it, and cycles never overlap.
    if read_recreate_journal(context)?.cycle == Some(record.taken) {
        if read_recreate_journal(context)?.changes.is_empty() {
            return Ok(Vec::new());
        }
        let _guard = context.retag_lock.preempt().await;
        retag::recover_interrupted_pull(context).await?;
        let mut recreator =
            ContainerRecreator::new(context, &record, read_recreate_journal(context)?).await?;
        recreator.recover_interrupted_changes().await?;
        recreator.refresh_container_ids().await?;
        return Ok(Vec::new());
    }
    let Some(rules) = UpdateSettings::read(&context.config_root) else { return Ok(Vec::new()) };
    if rules.containers.update.is_empty() && read_recreate_journal(context)?.changes.is_empty() {
        return Ok(Vec::new());
    }
    let _guard = context.retag_lock.preempt().await;
    retag::recover_interrupted_pull(context).await?;
    let mut recreator =
        ContainerRecreator::new(context, &record, read_recreate_journal(context)?).await?;
    recreator.recover_interrupted_changes().await?;
    let mut changes =
        plan_container_image_changes(context, &record, &recreator.journal, &rules).await?;
    // Carry over rollbacks that an earlier cycle could not finish.
    let pending_rollbacks = recreator.journal.pending_rollbacks();
    changes.retain(|change| !pending_rollbacks.iter().any(|own| own.has_same_reference(change)));
    let changes = pending_rollbacks
        .into_iter()
        .chain(sort_image_changes_by_dependency(&record, changes))
        .collect();
    recreator.journal.cycle = Some(record.taken);
    recreator.journal.changes = changes;
    recreator.save_journal()?;
    recreator.apply_all_changes().await
}

/// Returns a change for each image tag whose newer pulled image is allowed and has not been denied.
async fn plan_container_image_changes(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    journal: &ContainerUpdateJournal,
    rules: &UpdateSettings,
) -> Result<Vec<ContainerImageChange>, WorkloadError> {
    let mut changes = Vec::new();
    let patterns = &rules.containers.update;
    if patterns.is_empty() {
        return Ok(changes);
    }
    let allowed = retag::allowed_container_images(context, rules)?;
    let quarantine = load_quarantine(&context.layout)?;
    for client in containers::connect_active_engines(&context.systemd).await? {
        let engine = client.engine();
        let all = client.list_image_usage().await?;
        let scope = EngineRecreateContext::new(context, &client, record, &all);
        for named in &all {
            let reference = &named.reference;
            let wanted = TaggedImageReference::parse(reference).is_some()
                && matches_any_glob(patterns, reference);
            let is_allowed = |pulled: &&PulledImage| {
                wanted && allowed.allows_image(reference, pulled.digest.as_deref())
            };
            let Some(pulled) = journal.last_pull(engine, reference).filter(is_allowed) else {
                continue;
            };
            let new = &pulled.id;
            let current = client.inspect_image(reference).await?.map(|here| here.id);
            let moved =
                current.as_ref() != Some(&pulled.previous_id) && current.as_ref() != Some(new);
            if moved || client.inspect_image(new).await?.is_none() {
                info!("{reference} ({engine}) has changed since it was pulled: skipping it");
                continue;
            }
            let is_quarantined =
                quarantine.keep_back_reason(&NamedVersion::new(reference, new)).is_some();
            if is_quarantined || journal.image_denial_reason(engine, reference, new).is_some() {
                continue;
            }
            let mut containers = Vec::new();
            for (name, maker) in find_containers_to_recreate(&scope, named, new).await? {
                match maker {
                    Ok(maker) => containers.push(ContainerToRecreate { name, recreator: maker }),
                    Err(why) => info!("container {name} ({engine}) is not recreated: {why}"),
                }
            }
            let ran = |own: &ContainerToRecreate| {
                named.containers.iter().find(|(name, _)| *name == own.name)
            };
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
            info!(
                "{reference} ({engine}): updating from image {} to {}",
                short_image_id(&old),
                short_image_id(&new)
            );
            let (reference, step) = (reference.clone(), ImageChangeStep::Planned);
            changes.push(ContainerImageChange { engine, reference, old, new, containers, step });
        }
    }
    Ok(changes)
}

/// Checks the recreated containers and rolls unhealthy ones back to their old image. In a failed
/// cycle, rolls back all of them. Returns the failure messages.
pub async fn verify_or_roll_back_containers(
    context: &ExecutorContext,
    cycle: RecreateCycleStatus,
) -> Result<Vec<String>, WorkloadError> {
    let failed = matches!(cycle, RecreateCycleStatus::Failed);
    let Some(record) = record_file::load_workload_record(context)? else { return Ok(Vec::new()) };
    let journal = read_recreate_journal(context)?;
    let begun = journal.cycle == Some(record.taken);
    if (!begun && !failed) || (begun && journal.changes.is_empty()) {
        return Ok(Vec::new());
    }
    // A failed machine is verified often, so cancel a running pull only if a container may need a
    // rollback.
    let is_taken =
        |change: &ContainerImageChange| matches!(change.step, ImageChangeStep::Applied { .. });
    let guard = if !begun || journal.changes.iter().any(is_taken) {
        Some(context.retag_lock.preempt().await)
    } else {
        context.retag_lock.try_lock()
    };
    let Some(_guard) = guard else { return Ok(journal.failure_messages(cycle)) };
    let mut recreator =
        ContainerRecreator::new(context, &record, read_recreate_journal(context)?).await?;
    recreator.recover_interrupted_changes().await?;
    if !begun {
        // Mark the failed cycle as handled, so that it recreates no containers later.
        recreator.journal.finish_cycle();
        recreator.journal.cycle = Some(record.taken);
        recreator.save_journal()?;
        return Ok(Vec::new());
    }
    for index in 0..recreator.journal.changes.len() {
        let why = if failed {
            Some(FAILED_UPDATE_DENIAL_REASON.to_owned())
        } else {
            recreator.find_failure(index).await.map(|why| why.to_string())
        };
        if let Some(why) = why.filter(|_| is_taken(&recreator.journal.changes[index])) {
            recreator.roll_back_change(index, Some(why)).await?;
        }
    }
    Ok(recreator.journal.failure_messages(cycle))
}

/// Accepts the recreated containers after a successful cycle, by clearing their changes from the
/// journal.
pub fn confirm_recreated_containers(context: &ExecutorContext) -> Result<(), WorkloadError> {
    // If a pull holds the lock, no container was recreated, so there is nothing to confirm.
    let Some(_guard) = context.retag_lock.try_lock() else { return Ok(()) };
    let mut journal = read_recreate_journal(context)?;
    if journal.finish_cycle() {
        write_recreate_journal(context, &journal)?;
    }
    Ok(())
}

/// Records in the journal which image was pulled for a tag. The caller must hold the retag lock.
pub(crate) fn record_pulled_image(
    context: &ExecutorContext,
    pulled: PulledImage,
) -> Result<(), WorkloadError> {
    let mut journal = read_recreate_journal(context)?;
    if journal.last_pull(pulled.engine, &pulled.reference) != Some(&pulled) {
        journal.record_pull(pulled);
        write_recreate_journal(context, &journal)?;
    }
    Ok(())
}
