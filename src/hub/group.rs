//! The group endpoint, our extension to the FleetLock protocol. It shows a lock group, halts or
//! resumes it, or releases a slot that the hub granted.

use hyper::StatusCode;
use lockkeeper_core::lock::{
    change::{AdminOp, SemaphoreChange},
    history::HistoryEntry,
    semaphore::{GroupView, Halt},
};
use lockkeeper_host::clock;
use lockkeeper_lock::fleetlock::wire::{
    ClientParams, FLEET_LOCK_NONCE, GroupRequest, GroupResponse,
};
use tracing::info;

use super::{handler::LockHandler, response::HubResponse};

/// Maximum number of history entries in a response; the newest are kept.
const MAX_HISTORY_ENTRIES: usize = 1000;

impl LockHandler {
    /// Applies the requested change, if any, and responds with the state of the group.
    pub(super) async fn handle_group(&self, request: GroupRequest) -> HubResponse {
        let GroupRequest { client_params: ClientParams { group, .. }, change, history } = request;
        let group = group.as_str();
        let groups = [group.to_owned()];
        let current = match self.store.view(&groups).await {
            Ok(mut views) => views.remove(group).unwrap_or_default(),
            Err(error) => return super::handler::store_error_response(&error),
        };
        let Some(change) = change else {
            let entries = if history { self.store.history(group).await } else { Ok(Vec::new()) };
            return match entries {
                Ok(mut entries) => {
                    let old = entries.len().saturating_sub(MAX_HISTORY_ENTRIES);
                    entries.drain(..old);
                    group_response(current, entries)
                }
                Err(error) => super::handler::store_error_response(&error),
            };
        };
        let change = match authorize_change(change, &current) {
            Ok(change) => change,
            Err(why) => return HubResponse::problem(StatusCode::FORBIDDEN, "not_for_clients", why),
        };
        let (by, reason) = (change.by.clone(), change.reason.clone());
        match self.store.apply_change(group, &change).await {
            Ok(view) => {
                info!(
                    group,
                    by,
                    reason,
                    "{}",
                    change.history_entry(&current.slots, clock::wall()).action.name()
                );
                group_response(view, Vec::new())
            }
            Err(error) => super::handler::store_error_response(&error),
        }
    }
}

fn group_response(view: GroupView, history: Vec<HistoryEntry>) -> HubResponse {
    HubResponse::Group(Box::new(GroupResponse { view, history }))
}

/// Rejects changes that a hub client may not make, and recomputes a timed halt's expiry by the
/// hub's own clock.
fn authorize_change(
    change: SemaphoreChange,
    current: &GroupView,
) -> Result<SemaphoreChange, &'static str> {
    let op = match change.op {
        AdminOp::Halt { halt, for_secs: Some(secs) } => {
            let lasts = jiff::SignedDuration::from_secs(i64::try_from(secs).unwrap_or(i64::MAX));
            let expires =
                clock::wall().checked_add(lasts).map_err(|_| "the halt's duration is too long")?;
            AdminOp::Halt { halt: Halt { expires: Some(expires), ..halt }, for_secs: Some(secs) }
        }
        AdminOp::Halt { halt, for_secs: None } => {
            AdminOp::Halt { halt: Halt { expires: None, ..halt }, for_secs: None }
        }
        op @ (AdminOp::Resume | AdminOp::EndHalt(_)) => op,
        // As in the FleetLock protocol, any client that may request slots may also release the
        // slots that the hub granted.
        AdminOp::Unlock(node)
            if current
                .slots
                .holder(&node)
                .is_none_or(|holder| holder.nonce == FLEET_LOCK_NONCE) =>
        {
            AdminOp::Unlock(node)
        }
        AdminOp::Unlock(_) => return Err("this slot was not granted by the hub"),
        AdminOp::SetMax(_) | AdminOp::Lock(_) | AdminOp::MarkOverdue { .. } => {
            return Err("the hub's clients can only halt, resume and unlock");
        }
    };
    Ok(SemaphoreChange { op, ..change })
}
