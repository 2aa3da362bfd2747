//! Our extensions to the FleetLock protocol through which agents publish their node records, and
//! read the fleet and its notification problems.

use std::sync::Arc;

use hyper::StatusCode;
use lockkeeper_core::{
    fleet::record::Relayed,
    lock::semaphore::{MOST_GROUPS, is_group_name},
};
use lockkeeper_host::clock;
use lockkeeper_lock::fleetlock::wire::{LONGEST_ID, NodeAnswer, NodeRequest};
use lockkeeper_notify as notify;

use super::{
    answer::Answer,
    handler::{Handler, failed},
    secrets::Secrets,
};

impl Handler {
    /// Stores the node record in `body`, or deletes the stored one if the request has no record.
    pub(super) async fn node(&self, body: &[u8]) -> Answer {
        let bad = |why: String| Answer::problem(StatusCode::BAD_REQUEST, "invalid_body", why);
        let NodeRequest { id, mut record } = match serde_json::from_slice(body) {
            Ok(request) => request,
            Err(error) => return bad(format!("the body is not {{\"id\",\"record\"}}: {error}")),
        };
        if !(1..=LONGEST_ID).contains(&id.len()) {
            return bad(format!("id must have 1 to {LONGEST_ID} bytes"));
        }
        if let Some(report) = record.as_mut().and_then(|record| record.report.as_mut()) {
            if report.groups.len() > MOST_GROUPS
                || !report.groups.iter().all(|group| is_group_name(group))
            {
                return bad(format!("groups must be at most {MOST_GROUPS} valid group names"));
            }
            // The hub, not the client, decides the settle time of its clients' groups.
            report.pace.settle = u32::try_from(self.rules.settle.as_secs()).unwrap_or(u32::MAX);
        }
        let kept = match record {
            Some(record) => {
                self.store
                    .relay(Relayed { node: id, heard: clock::wall(), record: Arc::new(record) })
                    .await
            }
            None => self.store.forget_client(&id).await.map(|()| Vec::new()),
        };
        kept.map_or_else(
            |error| failed(&error),
            |duplicates| {
                Answer::json(&NodeAnswer { sends_messages: self.outbox.is_some(), duplicates })
            },
        )
    }

    /// Responds with the whole fleet. This reveals which machines lack which updates, so only
    /// authenticated clients get it.
    pub(super) async fn fleet(&self, secrets: &Secrets) -> Answer {
        if !secrets.knows_clients() {
            let why = "the hub lists machines only if it has auth.token_file or tls.client_ca_file; set one, or use its page";
            return Answer::problem(StatusCode::FORBIDDEN, "not_for_clients", why);
        }
        self.store.fleet().await.map_or_else(|error| failed(&error), |fleet| Answer::json(&fleet))
    }

    /// Responds with the reasons why notifications cannot be delivered.
    pub(super) async fn messages(&self) -> Answer {
        let problems = notify::problems(&self.store, self.outbox.as_deref()).await;
        problems.map_or_else(|error| failed(&error), |problems| Answer::json(&problems))
    }
}
