//! The group endpoint, our extension to the FleetLock protocol. It shows a lock group, halts or
//! resumes it, or releases a slot that the hub granted.

use hyper::StatusCode;
use lockkeeper_core::lock::{
    change::{SemaphoreAdminOp, SemaphoreChange},
    history::LockHistoryEntry,
    semaphore::{GroupHalt, LockGroupView},
};
use lockkeeper_host::clock;
use lockkeeper_lock::fleetlock::wire::{
    ClientParams, FLEET_LOCK_NONCE, QueryOrChangeGroupRequest, QueryOrChangeGroupResponse,
};
use tracing::info;

use super::{handler::FleetLockRequestHandler, response::HubResponse};

/// Maximum number of history entries in a response; the newest are kept.
const MAX_HISTORY_ENTRIES: usize = 1000;

impl FleetLockRequestHandler {
    /// Applies the requested change, if any, and responds with the state of the group.
    pub(super) async fn query_or_change_group(
        &self,
        request: QueryOrChangeGroupRequest,
    ) -> HubResponse {
        let QueryOrChangeGroupRequest {
            client_params: ClientParams { group, .. },
            change,
            history,
        } = request;
        let group = group.as_str();
        let groups = [group.to_owned()];
        let current = match self.store.view_groups(&groups).await {
            Ok(mut views) => views.remove(group).unwrap_or_default(),
            Err(error) => return super::handler::store_error_response(&error),
        };
        let Some(change) = change else {
            let entries =
                if history { self.store.group_history(group).await } else { Ok(Vec::new()) };
            return match entries {
                Ok(mut entries) => {
                    let old = entries.len().saturating_sub(MAX_HISTORY_ENTRIES);
                    entries.drain(..old);
                    group_state_response(current, entries)
                }
                Err(error) => super::handler::store_error_response(&error),
            };
        };
        let change = match authorize_semaphore_change(change, &current) {
            Ok(change) => change,
            Err(why) => {
                return HubResponse::error_with_status(
                    StatusCode::FORBIDDEN,
                    "not_for_clients",
                    why,
                );
            }
        };
        let (by, reason) = (change.by.clone(), change.reason.clone());
        match self.store.apply_semaphore_change(group, &change).await {
            Ok(view) => {
                info!(
                    group,
                    by,
                    reason,
                    "{}",
                    change.history_entry(&current.slots, clock::wall_clock_now()).action.name()
                );
                group_state_response(view, Vec::new())
            }
            Err(error) => super::handler::store_error_response(&error),
        }
    }
}

fn group_state_response(view: LockGroupView, history: Vec<LockHistoryEntry>) -> HubResponse {
    HubResponse::Group(Box::new(QueryOrChangeGroupResponse { view, history }))
}

/// Rejects changes that a hub client may not make, and recomputes a timed halt's expiry by the
/// hub's own clock.
fn authorize_semaphore_change(
    change: SemaphoreChange,
    current: &LockGroupView,
) -> Result<SemaphoreChange, &'static str> {
    let op = match change.op {
        SemaphoreAdminOp::Halt { halt, for_secs: Some(secs) } => {
            let lasts = jiff::SignedDuration::from_secs(i64::try_from(secs).unwrap_or(i64::MAX));
            let expires = clock::wall_clock_now()
                .checked_add(lasts)
                .map_err(|_| "the halt's duration is too long")?;
            SemaphoreAdminOp::Halt {
                halt: GroupHalt { expires: Some(expires), ..halt },
                for_secs: Some(secs),
            }
        }
        SemaphoreAdminOp::Halt { halt, for_secs: None } => {
            SemaphoreAdminOp::Halt { halt: GroupHalt { expires: None, ..halt }, for_secs: None }
        }
        op @ (SemaphoreAdminOp::Resume | SemaphoreAdminOp::EndHalt(_)) => op,
        // As in the FleetLock protocol, any client that may request slots may also release the
        // slots that the hub granted.
        SemaphoreAdminOp::Unlock(node)
            if current
                .slots
                .holder(&node)
                .is_none_or(|holder| holder.nonce == FLEET_LOCK_NONCE) =>
        {
            SemaphoreAdminOp::Unlock(node)
        }
        SemaphoreAdminOp::Unlock(_) => return Err("this slot was not granted by the hub"),
        SemaphoreAdminOp::SetMax(_)
        | SemaphoreAdminOp::Lock(_)
        | SemaphoreAdminOp::MarkOverdue { .. } => {
            return Err("the hub's clients can only halt, resume and unlock");
        }
    };
    Ok(SemaphoreChange { op, ..change })
}
