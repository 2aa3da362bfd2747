//! The group endpoint, our extension to the FleetLock protocol. It shows a lock group, and
//! applies the changes that the client has the right to make.

use hyper::StatusCode;
use lockkeeper_core::lock::{
    change::{SemaphoreAdminOp, SemaphoreChange},
    history::{LockHistoryAction, LockHistoryEntry},
    semaphore::LockGroupView,
};
use lockkeeper_host::clock;
use lockkeeper_lock::{
    LockStoreError,
    fleetlock::wire::{
        ClientParams, ERROR_KIND_NO_RIGHT, QueryOrChangeGroupRequest, QueryOrChangeGroupResponse,
    },
};
use tracing::info;

use super::{handler::FleetLockRequestHandler, response::HubResponse, rights::ClientRole};

/// Maximum number of history entries in a response; the newest are kept.
const MAX_HISTORY_ENTRIES: usize = 1000;

impl FleetLockRequestHandler {
    /// Applies the requested change, if any, and responds with the state of the group.
    pub(super) async fn query_or_change_group(
        &self,
        request: QueryOrChangeGroupRequest,
        role: &ClientRole,
    ) -> HubResponse {
        let QueryOrChangeGroupRequest {
            client_params: ClientParams { group, .. },
            change,
            history,
            with_orders,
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
                    let of_orders = [LockHistoryAction::Ordered, LockHistoryAction::OrderEnded];
                    entries.retain(|entry| with_orders || !of_orders.contains(&entry.action));
                    let old = entries.len().saturating_sub(MAX_HISTORY_ENTRIES);
                    entries.drain(..old);
                    group_state_response(current, entries)
                }
                Err(error) => super::handler::store_error_response(&error),
            };
        };
        let allowed = role.check_may_change(&change.op, &current.slots);
        let change = match allowed.and_then(|()| with_expiry_by_own_clock(change)) {
            Ok(change) => change,
            Err(why) => {
                let (status, kind) = (StatusCode::FORBIDDEN, ERROR_KIND_NO_RIGHT);
                return HubResponse::refused_change(status, kind, why, current.slots);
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
            Err(LockStoreError::Refused(refusal)) => HubResponse::refused_change(
                StatusCode::CONFLICT,
                "change_refused",
                refusal.to_string(),
                current.slots,
            ),
            Err(error) => super::handler::store_error_response(&error),
        }
    }
}

fn group_state_response(view: LockGroupView, history: Vec<LockHistoryEntry>) -> HubResponse {
    HubResponse::Group(Box::new(QueryOrChangeGroupResponse { view, history }))
}

/// Recomputes a halt's expiry by the hub's own clock.
fn with_expiry_by_own_clock(mut change: SemaphoreChange) -> Result<SemaphoreChange, String> {
    if let SemaphoreAdminOp::Halt { halt, for_secs } = &mut change.op {
        let expiry = |secs: u64| {
            let lasts = jiff::SignedDuration::from_secs(i64::try_from(secs).unwrap_or(i64::MAX));
            clock::wall_clock_now().checked_add(lasts)
        };
        halt.expires =
            for_secs.map(expiry).transpose().map_err(|_| "the halt's duration is too long")?;
    }
    Ok(change)
}
