//! Imports another program's lock: reads the current state of lockkeeper's store, and applies a
//! migration plan to it.

use std::collections::BTreeMap;

use lockkeeper_core::{
    lock::{
        change::{AdminOp, Change},
        history::What,
        semaphore::Holder,
    },
    migrate::{Changes, Found, Held, Here, Move, Plan, Source},
};
use lockkeeper_host::clock;
use lockkeeper_lock::{SlotStore, StoreError, fleetlock::wire};

/// Reads the current state in lockkeeper's store of each valid group in `found`.
pub async fn look(store: &SlotStore, found: &Found) -> Result<BTreeMap<String, Here>, StoreError> {
    let known = store.groups().await?;
    let mut here = BTreeMap::new();
    for group in found.iter().filter(|(_, theirs)| theirs.is_ok()).map(|(group, _)| group) {
        let view = store.view(std::slice::from_ref(group)).await?.remove(group);
        let history = store.history(group).await?;
        let seen = Here {
            known: known.contains(group),
            view: view.unwrap_or_default(),
            max_set: history.iter().any(|entry| entry.what == What::MaxSet),
        };
        here.insert(group.clone(), seen);
    }
    Ok(here)
}

/// Applies the plan's changes, recorded as made by `by`. If the store refuses a change because of a
/// concurrent one, the group is left partly migrated, and is marked as stopped in `plan`.
///
/// # Errors
/// Fails if the store cannot be reached; some changes may have been made by then. It is safe to run
/// again.
pub async fn apply(store: &SlotStore, plan: &mut Plan, by: &str) -> Result<(), StoreError> {
    let source = plan.source;
    for (group, step) in &mut plan.groups {
        let Move::Go(changes) = step else { continue };
        for op in ops(source, changes) {
            let reason = reason(source);
            match store.admin(group, &Change { op, by: by.to_owned(), reason }).await {
                Ok(_) => {}
                Err(StoreError::Refused(why)) => {
                    *step = Move::Stopped(format!("{why}; run this again"));
                    break;
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

fn ops(source: Source, changes: &Changes) -> Vec<AdminOp> {
    let lock = |held: &Held| AdminOp::Lock(claim(source, held));
    let (first, later) = changes.take.split_at(changes.first);
    let max = changes.max.map(|(_, to)| AdminOp::SetMax(to));
    first.iter().map(lock).chain(max).chain(later.iter().map(lock)).collect()
}

/// Builds the slot holder for an imported holder. An airlock client gets the slot as if our hub had
/// granted it, so that it can release it there. A locksmith holder gets a manually locked slot.
fn claim(source: Source, held: &Held) -> Holder {
    let nonce = match source {
        Source::Locksmith => "",
        Source::Airlock => wire::NONCE,
    };
    Holder {
        node: held.node.clone(),
        name: held.id.clone(),
        nonce: nonce.to_owned(),
        since: clock::wall(),
        reason: reason(source),
        release: None,
        boot_id: String::new(),
        expected_secs: 0,
        overdue: false,
    }
}

fn reason(source: Source) -> String {
    format!("held in {} when it was migrated", source.word())
}
