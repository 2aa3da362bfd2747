//! The effects that leave the queue, release the lock slots and halt the groups.

use lockkeeper_core::{
    cycle::event::EffectOutcome,
    error::format_error_chain,
    lock::{
        author::Author,
        change::{SemaphoreAdminOp, SemaphoreChange},
        semaphore::GroupHalt,
    },
};
use lockkeeper_host::node;
use lockkeeper_lock::LockStoreError;
use tokio::task::JoinHandle;
use tracing::{info, warn};

use super::{
    context::{EffectContext, EffectResult, ensure_node_record_published},
    error::EffectError,
};

pub(super) async fn leave_lock_queue(
    context: EffectContext,
    acquire_task: Option<JoinHandle<()>>,
) -> EffectResult {
    if let Some(acquire_task) = acquire_task {
        acquire_task.abort();
        // Whether the task was aborted or had already finished, it has stopped after this await.
        let _ = acquire_task.await;
    }
    let groups = context.settings.lock_groups();
    let left = context.store.leave_queues(&groups, &context.node, &context.nonce).await;
    Ok(EffectOutcome::LeftQueue { held: left?.is_some() })
}

/// Publishes that the node is back in service, and only then releases its slot. The next node thus
/// drains only after this node, and any etcd member it hosts, is back. A node that never went down
/// skips the wait for etcd.
pub(super) async fn release_lock_slot(
    context: EffectContext,
    was_down: bool,
    ends_halt: bool,
) -> EffectResult {
    ensure_node_record_published(&context.publisher).await?;
    if was_down {
        let addresses = node::node_ip_addresses()?;
        context.store.check_voters_healthy(&addresses).await.map_err(EffectError::Quorum)?;
    }
    if ends_halt {
        end_own_halts(&context).await?;
    }
    let (groups, node, nonce) = (&context.settings.lock_groups(), &context.node, &context.nonce);
    context.store.release_slots(groups, node, nonce, context.settings.lock.settle).await?;
    Ok(EffectOutcome::Released)
}

/// A store that refuses leaves the halt to an administrator, and does not keep the slot from being released.
async fn end_own_halts(context: &EffectContext) -> Result<(), LockStoreError> {
    let by = Author::Client(context.name.clone());
    for (group, view) in context.store.view_groups(&context.settings.lock.groups).await? {
        for halt in view.slots.halts().filter(|halt| halt.by == by && !halt.is_by_administrator()) {
            let (op, reason) =
                (SemaphoreAdminOp::EndHalt(halt.clone()), "the machine is back in service".into());
            match context
                .store
                .apply_semaphore_change(&group, &SemaphoreChange { op, by: by.clone(), reason })
                .await
            {
                Ok(_) => info!("the cause of this machine's halt of group {group} has ended"),
                Err(error @ LockStoreError::Unreachable { .. }) => return Err(error),
                Err(error) => warn!("group {group} stays halted: {}", format_error_chain(&error)),
            }
        }
    }
    Ok(())
}

pub(super) async fn halt_lock_groups(context: EffectContext, halt: GroupHalt) -> EffectResult {
    let (by, reason) = (halt.by.clone(), halt.reason.clone());
    let change =
        SemaphoreChange { op: SemaphoreAdminOp::Halt { halt, for_secs: None }, by, reason };
    let mut halted = Ok(EffectOutcome::Halted);
    for group in &context.settings.lock.groups {
        if let Err(error) = context.store.halt_after_failure(group, &change).await {
            halted = Err(error.into());
            break;
        }
    }
    context.run_failure_hooks().await;
    halted
}
