//! Imports another program's lock: reads the current state of lockkeeper's store, and applies a
//! migration plan to it.

use std::collections::BTreeMap;

use lockkeeper_core::{
    lock::{
        change::{AdminOp, SemaphoreChange},
        history::HistoryAction,
        semaphore::Holder,
    },
    migrate::{
        ForeignHolder, ForeignLockProgram, ForeignSemaphores, GroupMigration,
        GroupMigrationChanges, LocalGroupState, LockMigrationPlan,
    },
};
use lockkeeper_host::clock;
use lockkeeper_lock::{SlotStore, StoreError, fleetlock::wire};

/// Reads the current state in lockkeeper's store of each valid group in `found`.
pub async fn read_local_groups(
    store: &SlotStore,
    found: &ForeignSemaphores,
) -> Result<BTreeMap<String, LocalGroupState>, StoreError> {
    let known = store.groups().await?;
    let mut local_groups = BTreeMap::new();
    for group in found.iter().filter(|(_, theirs)| theirs.is_ok()).map(|(group, _)| group) {
        let view = store.view(std::slice::from_ref(group)).await?.remove(group);
        let history = store.history(group).await?;
        let local = LocalGroupState {
            exists: known.contains(group),
            view: view.unwrap_or_default(),
            max_set_manually: history.iter().any(|entry| entry.action == HistoryAction::MaxSet),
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
pub async fn apply_migration(
    store: &SlotStore,
    plan: &mut LockMigrationPlan,
    by: &str,
) -> Result<(), StoreError> {
    let source = plan.source;
    for (group, step) in &mut plan.groups {
        let GroupMigration::Go(changes) = step else { continue };
        for op in admin_operations(source, changes) {
            let reason = migration_reason(source);
            match store
                .apply_change(group, &SemaphoreChange { op, by: by.to_owned(), reason })
                .await
            {
                Ok(_) => {}
                Err(StoreError::Refused(why)) => {
                    *step = GroupMigration::Stopped(format!("{why}; run this again"));
                    break;
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

fn admin_operations(source: ForeignLockProgram, changes: &GroupMigrationChanges) -> Vec<AdminOp> {
    let lock = |held: &ForeignHolder| AdminOp::Lock(imported_holder(source, held));
    let (first, later) = changes.take.split_at(changes.locks_before_max_change);
    let max = changes.max.map(|(_, to)| AdminOp::SetMax(to));
    first.iter().map(lock).chain(max).chain(later.iter().map(lock)).collect()
}

/// Builds the slot holder for an imported holder. An airlock client gets the slot as if our hub had
/// granted it, so that it can release it there. A locksmith holder gets a manually locked slot.
fn imported_holder(source: ForeignLockProgram, held: &ForeignHolder) -> Holder {
    let nonce = match source {
        ForeignLockProgram::Locksmith => "",
        ForeignLockProgram::Airlock => wire::FLEET_LOCK_NONCE,
    };
    Holder {
        node: held.node.clone(),
        name: held.id.clone(),
        nonce: nonce.to_owned(),
        since: clock::wall(),
        reason: migration_reason(source),
        release: None,
        boot_id: String::new(),
        expected_secs: 0,
        overdue: false,
    }
}

fn migration_reason(source: ForeignLockProgram) -> String {
    format!("held in {} when it was migrated", source.name())
}
