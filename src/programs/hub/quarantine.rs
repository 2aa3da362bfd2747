//! Our extension to the FleetLock protocol for the fleet's quarantine. Like a halt, any client may
//! add to it and lift it.

use hyper::StatusCode;
use lockkeeper_core::quarantine::QuarantineChange;
use lockkeeper_lock::{LockStoreError, fleetlock::wire::QuarantineRequest};
use tracing::info;

use super::{
    handler::{FleetLockRequestHandler, store_error_response},
    response::HubResponse,
    rights::ClientRole,
};

impl FleetLockRequestHandler {
    pub(super) async fn handle_quarantine_request(
        &self,
        body: &[u8],
        role: &ClientRole,
    ) -> HubResponse {
        let request = match serde_json::from_slice(body) {
            Ok(request) => request,
            Err(error) => {
                let (status, kind) = (StatusCode::BAD_REQUEST, "invalid_body");
                return HubResponse::error_with_status(status, kind, error.to_string());
            }
        };
        let store = &self.store;
        let response = match request {
            QuarantineRequest::Read => store.read_quarantine().await.map(ok_with_json),
            QuarantineRequest::Change(change) => self.change_quarantine(&change, role).await,
            QuarantineRequest::EndPassed => {
                store.end_passed_quarantine_entries().await.map(ok_with_json)
            }
            QuarantineRequest::Ignoring => {
                store.machines_ignoring_quarantine().await.map(|names| {
                    // An unknown client must not learn which machines are out of date.
                    let is_hidden = *role == ClientRole::Anonymous && !names.is_empty();
                    ok_with_json(if is_hidden {
                        ["some machines".to_owned()].into()
                    } else {
                        names
                    })
                })
            }
        };
        response.unwrap_or_else(|error| store_error_response(&error))
    }

    async fn change_quarantine(
        &self,
        change: &QuarantineChange,
        role: &ClientRole,
    ) -> Result<HubResponse, LockStoreError> {
        if let QuarantineChange::Add(entry) = change
            && let Some(refusal) = entry.node.as_ref().and_then(|id| role.refuse_unless_own_id(id))
        {
            return Ok(refusal);
        }
        let stored = self.store.read_quarantine().await?.unwrap_or_default();
        if let Err(why) = stored.with_change(change) {
            let (status, kind) = (StatusCode::UNPROCESSABLE_ENTITY, "quarantine_refused");
            return Ok(HubResponse::error_with_status(status, kind, why.to_string()));
        }
        let changed = self.store.change_quarantine(change).await?;
        match change {
            QuarantineChange::Add(entry) => info!("{}", entry.describe()),
            QuarantineChange::Lift(lift) => {
                info!(
                    name = lift.name,
                    by = lift.by,
                    reason = lift.reason,
                    "lifted the quarantine"
                );
            }
        }
        Ok(ok_with_json(changed))
    }
}

#[allow(clippy::needless_pass_by_value, reason = "it is passed to `map`")]
fn ok_with_json(document: impl serde::Serialize) -> HubResponse {
    HubResponse::ok_with_json(&document)
}
