//! Our extensions to the FleetLock protocol through which agents publish their node records, and
//! read the fleet and its notification problems.

use std::sync::Arc;

use hyper::StatusCode;
use lockkeeper_core::lock::semaphore::{MAX_GROUPS_PER_NODE, is_valid_lock_group_name};
use lockkeeper_fleet::{documents::DOCUMENTS_PER_REQUEST, record::RelayedRecord};
use lockkeeper_host::clock;
use lockkeeper_lock::{
    LockStoreError,
    fleetlock::wire::{MAX_CLIENT_ID_BYTES, PublishNodeRecordRequest, PublishNodeRecordResponse},
};
use lockkeeper_notify as notify;
use tokio::time::Instant;

use super::{
    handler::{FleetLockRequestHandler, store_error_response},
    response::HubResponse,
    rights::ClientRole,
};

impl FleetLockRequestHandler {
    /// Stores the node record in `body`, or deletes the stored one if the request has no record.
    pub(super) async fn store_or_delete_node_record(
        &self,
        body: &[u8],
        role: &ClientRole,
    ) -> HubResponse {
        let bad = |why: String| {
            HubResponse::error_with_status(StatusCode::BAD_REQUEST, "invalid_body", why)
        };
        let PublishNodeRecordRequest { id, mut record } = match serde_json::from_slice(body) {
            Ok(request) => request,
            Err(error) => return bad(format!("the body is not {{\"id\",\"record\"}}: {error}")),
        };
        if !(1..=MAX_CLIENT_ID_BYTES).contains(&id.len()) {
            return bad(format!("id must have 1 to {MAX_CLIENT_ID_BYTES} bytes"));
        }
        if let Some(refusal) = role.refuse_unless_own_id(&id) {
            return refusal;
        }
        let mut next_report = None;
        if let Some(report) = record.as_mut().and_then(|record| record.report.as_mut()) {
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
            // The hub, not the client, decides the settle time of its clients' groups.
            report.timings.settle = u32::try_from(self.policy.settle.as_secs()).unwrap_or(u32::MAX);
            next_report = report.timings.report.map(|_| self.reports.schedule_next(Instant::now()));
            report.timings.report = next_report;
        }
        let stored = match record {
            Some(record) => {
                self.store
                    .store_client_record(RelayedRecord {
                        node: id,
                        received_at: clock::wall_clock_now(),
                        record: Arc::new(record),
                    })
                    .await
            }
            None => self.forget_client(&id).await.map(|()| Vec::new()),
        };
        stored.map_or_else(
            |error| store_error_response(&error),
            |duplicates| {
                HubResponse::ok_with_json(&PublishNodeRecordResponse {
                    sends_messages: self.outbox.is_some(),
                    duplicates,
                    next_report,
                })
            },
        )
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

    pub(super) async fn respond_with_fleet(&self, role: &ClientRole) -> HubResponse {
        if let Some(refusal) = role.refuse_unless_authenticated() {
            return refusal;
        }
        self.store.read_fleet().await.map_or_else(
            |error| store_error_response(&error),
            |fleet| HubResponse::ok_with_json(&fleet),
        )
    }

    /// Responds with the reasons why notifications cannot be delivered.
    pub(super) async fn handle_notification_problems(&self) -> HubResponse {
        let problems = notify::delivery_problems(&self.store, self.outbox.as_deref()).await;
        problems.map_or_else(
            |error| store_error_response(&error),
            |problems| HubResponse::ok_with_json(&problems),
        )
    }
}
