//! Publishes this machine's status record to lockkeeper-hub, and reads the fleet's state from it.
//! Other FleetLock servers support neither.

use std::time::Duration;

use lockkeeper_core::fleet::{overview::Fleet, record::NodeRecord};
use tokio::time::Instant;

use super::{
    FleetLockStore,
    wire::{FLEET, MESSAGES, NODE, NodeAnswer, NodeRequest},
};
use crate::error::StoreError;

/// How long to wait before publishing again to a server that does not accept node records.
const OFFER_AGAIN: Duration = Duration::from_secs(3600);

impl FleetLockStore {
    /// Publishes the node's status record, or withdraws it if `record` is `None`. If several
    /// machines use this node id, returns their host names.
    pub(crate) async fn publish(
        &self,
        node: &str,
        record: Option<&NodeRecord>,
    ) -> Result<Vec<String>, StoreError> {
        if self.known().deaf.is_some_and(|since| since.elapsed() < OFFER_AGAIN) {
            return Ok(Vec::new());
        }
        let request = NodeRequest { id: node.to_owned(), record: record.cloned() };
        let answer: Option<NodeAnswer> = self.http.ask_hub(NODE, &request).await?;
        let mut known = self.known();
        known.deaf = answer.is_none().then(Instant::now);
        known.hub_sends = answer.as_ref().is_some_and(|answer| answer.sends_messages);
        Ok(answer.map(|answer| answer.duplicates).unwrap_or_default())
    }

    pub(crate) async fn fleet(&self) -> Result<Fleet, StoreError> {
        self.http.ask_hub(FLEET, &()).await?.ok_or_else(|| self.cannot("list other machines"))
    }

    /// Returns whether the hub has reported that it sends the fleet's notifications.
    #[must_use]
    pub fn hub_sends(&self) -> bool {
        self.known().hub_sends
    }

    /// Returns the reasons why the hub cannot deliver its notifications.
    pub async fn message_problems(&self) -> Result<Vec<String>, StoreError> {
        Ok(self.http.ask_hub(MESSAGES, &()).await?.unwrap_or_default())
    }
}
