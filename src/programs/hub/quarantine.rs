//! Our extension to the FleetLock protocol for the fleet's quarantine. Like a halt, any client may
//! add to it.

use hyper::StatusCode;
use lockkeeper_core::quarantine::{Quarantine, QuarantineChange};
use lockkeeper_lock::fleetlock::wire::{
    ERROR_KIND_QUARANTINE, QuarantineRequest, SignedQuarantine,
};
use tracing::info;

use super::{
    handler::FleetLockRequestHandler,
    response::HubResponse,
    rights::{Caller, ClientRole, needs_administrator_message},
    secrets::ListenerSecrets,
    signatures::Signed,
};

impl FleetLockRequestHandler {
    pub(super) async fn handle_quarantine_request(
        &self,
        request: QuarantineRequest,
        caller: &Caller,
        secrets: &ListenerSecrets,
    ) -> Result<HubResponse, HubResponse> {
        let quarantine = match request {
            QuarantineRequest::Read => self.store.read_quarantine().await?,
            QuarantineRequest::Change(change) => self.change_quarantine(*change, caller).await?,
            QuarantineRequest::EndPassed => {
                let _permit = self.limits.wait_to_read_fleet().await?;
                self.store.end_passed_quarantine_entries().await?
            }
            QuarantineRequest::Ignoring => {
                let _permit = self.limits.wait_to_read_fleet().await?;
                let mut names = self.store.machines_ignoring_quarantine().await?;
                // An unknown client must not learn which machines are out of date.
                if caller.role == ClientRole::Anonymous && !names.is_empty() {
                    names = ["some machines".to_owned()].into();
                }
                return Ok(HubResponse::ok_with_json(&names));
            }
        };
        let quarantine = quarantine.unwrap_or_default();
        let signature = secrets.sign(Signed::Quarantine(&quarantine.entries));
        Ok(HubResponse::ok_with_json(&SignedQuarantine { quarantine, signature }))
    }

    pub(super) async fn change_quarantine(
        &self,
        mut change: QuarantineChange,
        caller: &Caller,
    ) -> Result<Option<Quarantine>, HubResponse> {
        let stored = self.store.read_quarantine().await?.unwrap_or_default();
        match &mut change {
            QuarantineChange::Add(entry) => {
                if let Some(id) = &entry.node {
                    caller.role.require_own_id(id)?;
                }
                self.author(caller, &*entry.by).await?.sign_entry(entry);
            }
            QuarantineChange::Lift(lift) => {
                let selected = stored.selected_by(&lift.name);
                if !selected.iter().all(|entry| caller.may_lift(entry.node.as_ref())) {
                    return Err(HubResponse::forbidden(needs_administrator_message(
                        "lift a quarantine that is not this machine's own failure; `allow` works \
                            after that. Use `rebootctl quarantine lift NAME`",
                    )));
                }
                if let Some(why) = self.losses.reason_not_to_lift().await? {
                    return Err(refusal(why));
                }
                lift.by = self.author(caller, &*lift.by).await?.history;
            }
        }
        if let Err(why) = stored.with_change(&change) {
            return Err(refusal(why.to_string()));
        }
        let changed = self.store.change_quarantine(&change).await?;
        self.losses.note_change();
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
        Ok(changed)
    }
}

fn refusal(why: String) -> HubResponse {
    HubResponse::error_with_status(StatusCode::UNPROCESSABLE_ENTITY, ERROR_KIND_QUARANTINE, why)
}
