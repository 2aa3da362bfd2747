//! Imports another program's lock: reads the current state of lockkeeper's store, and applies a
//! migration plan to it.

use std::collections::BTreeMap;

use lockkeeper_core::lock::{
    author::Author,
    change::{SemaphoreAdminOp, SemaphoreChange},
    history::LockHistoryAction,
    semaphore::LockSlotHolder,
};
use lockkeeper_host::clock;
use lockkeeper_lock::{LockStore, LockStoreError, fleetlock::wire};
use lockkeeper_migrate::{
    ForeignLockHolder, ForeignLockProgram, ForeignSemaphores, LockGroupBeforeImport,
    LockImportGroupChanges, LockImportGroupOutcome, LockImportPlan,
};

/// Reads the current state in lockkeeper's store of each valid group in `found`.
pub async fn read_destination_groups_before_import(
    store: &LockStore,
    found: &ForeignSemaphores,
) -> Result<BTreeMap<String, LockGroupBeforeImport>, LockStoreError> {
    let known = store.group_names().await?;
    let mut local_groups = BTreeMap::new();
    for group in found.iter().filter(|(_, theirs)| theirs.is_ok()).map(|(group, _)| group) {
        let view = store.view_groups(std::slice::from_ref(group)).await?.remove(group);
        let history = store.group_history(group).await?;
        let local = LockGroupBeforeImport {
            exists: known.contains(group),
            view: view.unwrap_or_default(),
            max_set_manually: history.iter().any(|entry| entry.action == LockHistoryAction::MaxSet),
        };
        local_groups.insert(group.clone(), local);
    }
    Ok(local_groups)
}

/// Applies the plan's changes, recorded as made by `by`. If the store refuses a change because of a
/// concurrent one, the group is left partly migrated, and is marked as stopped in `plan`.
///
/// # Errors
/// Fails if the store cannot be reached; some changes may have been made by then. It is safe to run
/// again.
pub async fn apply_lock_migration(
    store: &LockStore,
    plan: &mut LockImportPlan,
    by: &Author,
) -> Result<(), LockStoreError> {
    let source = plan.source;
    for (group, step) in &mut plan.groups {
        let LockImportGroupOutcome::Go(changes) = step else { continue };
        for op in admin_ops_for_lock_import(source, changes) {
            let reason = lock_import_reason_text(source);
            match store
                .apply_semaphore_change(
                    group,
                    &SemaphoreChange { op, by: by.clone(), reason: reason.into() },
                )
                .await
            {
                Ok(_) => {}
                Err(LockStoreError::Refused(why)) => {
                    *step = LockImportGroupOutcome::Stopped(format!("{why}; run this again"));
                    break;
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

fn admin_ops_for_lock_import(
    source: ForeignLockProgram,
    changes: &LockImportGroupChanges,
) -> Vec<SemaphoreAdminOp> {
    let lock = |held: &ForeignLockHolder| {
        SemaphoreAdminOp::Lock(convert_foreign_lock_holder(source, held))
    };
    let (first, later) = changes.take.split_at(changes.locks_before_max_change);
    let max = changes.max.map(|(_, to)| SemaphoreAdminOp::SetMax(to));
    first.iter().map(lock).chain(max).chain(later.iter().map(lock)).collect()
}

/// Builds the slot holder for an imported holder. An airlock client gets the slot as if our hub had
/// granted it, so that it can release it there. A locksmith holder gets a manually locked slot.
fn convert_foreign_lock_holder(
    source: ForeignLockProgram,
    held: &ForeignLockHolder,
) -> LockSlotHolder {
    let nonce = match source {
        ForeignLockProgram::Locksmith => "",
        ForeignLockProgram::Airlock => wire::FLEET_LOCK_NONCE,
    };
    LockSlotHolder {
        node: held.node.clone(),
        name: held.id.clone(),
        nonce: nonce.to_owned(),
        since: clock::wall_clock_now(),
        reason: lock_import_reason_text(source),
        release: None,
        boot_id: String::new(),
        expected_secs: 0,
        overdue: false,
    }
}

fn lock_import_reason_text(source: ForeignLockProgram) -> String {
    format!("held in {} when it was migrated", source.name())
}
