//! Our extensions to the FleetLock protocol through which agents publish their node records, and
//! read the fleet and its notification problems.

use std::sync::Arc;

use lockkeeper_core::lock::semaphore::{MAX_GROUPS_PER_NODE, is_valid_lock_group_name};
use lockkeeper_fleet::{
    documents::DOCUMENTS_PER_REQUEST,
    overview::{Fleet, HubWarning},
    record::{HubContact, RelayedRecord},
};
use lockkeeper_host::clock;
use lockkeeper_lock::{
    LockStoreError,
    fleetlock::wire::{MAX_CLIENT_ID_BYTES, PublishNodeRecordRequest, PublishNodeRecordResponse},
};
use lockkeeper_notify as notify;
use tokio::time::Instant;

use super::{
    handler::FleetLockRequestHandler,
    limits::{MAX_NAME_BYTES, shorten_fleet},
    response::HubResponse,
    rights::{Caller, ClientRole, needs_administrator_message},
};

impl FleetLockRequestHandler {
    /// Stores the node record of `request`, or deletes the stored one if it has no record.
    pub(super) async fn store_or_delete_node_record(
        &self,
        PublishNodeRecordRequest { id, record }: PublishNodeRecordRequest,
        caller: &Caller,
        contact: HubContact,
    ) -> Result<HubResponse, HubResponse> {
        let bad = |why: String| Err(HubResponse::invalid_body(why));
        if !(1..=MAX_CLIENT_ID_BYTES).contains(&id.len()) {
            return bad(format!("id must have 1 to {MAX_CLIENT_ID_BYTES} bytes"));
        }
        if record.is_none() && !caller.role.may_act_as(&id) {
            return Err(HubResponse::forbidden(needs_administrator_message(
                "remove another machine",
            )));
        }
        caller.role.require_own_id(&id)?;
        let sends_messages = self.outbox.is_some();
        let mut response =
            PublishNodeRecordResponse { sends_messages, duplicates: Vec::new(), next_report: None };
        let Some(mut record) = record else {
            let was_known = self.store.client_record(&id).await?.is_some();
            self.forget_client(&id).await?;
            if was_known {
                self.losses.note_removed_machine().await?;
            }
            return Ok(HubResponse::ok_with_json(&response));
        };
        if record.name.len() > MAX_NAME_BYTES {
            return bad(format!("a name has at most {MAX_NAME_BYTES} bytes"));
        }
        if let Some(report) = &mut record.report {
            if report.groups.len() > MAX_GROUPS_PER_NODE
                || !report.groups.iter().all(|group| is_valid_lock_group_name(group))
            {
                return bad(format!(
                    "groups must be at most {MAX_GROUPS_PER_NODE} valid group names"
                ));
            }
            if report.documents.ids().count() > DOCUMENTS_PER_REQUEST {
                return bad(format!("a record may refer to {DOCUMENTS_PER_REQUEST} documents"));
            }
            // The hub, not the client, decides the settle time and when a record is forgotten.
            report.timings.forget = None;
            report.timings.settle = u32::try_from(self.policy.settle.as_secs()).unwrap_or(u32::MAX);
            response.next_report =
                report.timings.report.map(|_| self.reports.schedule_next(Instant::now()));
            report.timings.report = response.next_report;
        }
        if caller.is_strict {
            Box::pin(self.withdraw_failed_order(&record)).await?;
        }
        let (received_at, record, contact) =
            (clock::wall_clock_now(), Arc::new(record), Some(Box::new(contact)));
        let relayed = RelayedRecord { node: id, received_at, record, contact };
        response.duplicates = self.store.store_client_record(relayed).await?;
        Ok(HubResponse::ok_with_json(&response))
    }

    /// Deletes a client's canary records, and then its status record.
    async fn forget_client(&self, id: &str) -> Result<(), LockStoreError> {
        for (group, node) in self.store.list_canaries().await? {
            if node == id {
                self.store.forget_client_canary(&group, id).await?;
            }
        }
        self.store.forget_client(id).await
    }

    pub(super) async fn respond_with_fleet(
        &self,
        caller: &Caller,
    ) -> Result<HubResponse, HubResponse> {
        caller.role.require_authenticated()?;
        let _permit = self.limits.wait_to_read_fleet().await?;
        let mut fleet =
            Fleet { hub_warnings: warnings_for(caller), ..self.store.read_fleet().await? };
        self.complete_fleet(&mut fleet).await;
        shorten_fleet(&mut fleet)?;
        Ok(HubResponse::ok_with_json(&fleet))
    }

    /// Adds what only the hub knows: the clients that wait without a ticket, and its own halt.
    pub(super) async fn complete_fleet(&self, fleet: &mut Fleet) {
        self.room.extend_queues(&mut fleet.groups);
        if let Ok(Some(recovery)) = self.losses.recovery().await {
            fleet.halt_all_groups(&recovery.as_halt());
        }
    }

    /// Responds with the reasons why notifications cannot be delivered.
    pub(super) async fn handle_notification_problems(&self) -> Result<HubResponse, HubResponse> {
        Ok(HubResponse::ok_with_json(
            &notify::delivery_problems(&self.store, self.outbox.as_deref()).await?,
        ))
    }
}

/// It is the agent that reads the fleet for `rebootctl doctor`, so `caller` has the agent's token.
fn warnings_for(caller: &Caller) -> Vec<HubWarning> {
    let loose = (!caller.is_strict).then_some((
        "every machine can lift the halts and quarantines of others, withdraw orders, and sign \
         with any name",
        "sudoedit /etc/lockkeeper-hub/hub.toml  # on the hub: set strict = true in [auth], and \
         restart it",
    ));
    let administrator = (caller.role == ClientRole::Administrator).then_some((
        "the agent has an administrator's token, so members of the group lockkeeper can \
         administer the fleet",
        "rebootctl join --repair  # as root; if the token was set by hand, join with the \
         ordinary string",
    ));
    let warning = |(text, command): (&str, &str)| HubWarning {
        text: text.to_owned(),
        command: command.to_owned(),
    };
    loose.into_iter().chain(administrator).map(warning).collect()
}
