//! Publishes this machine's record to lockkeeper-hub, and reads the fleet from there. Other servers have no such thing.

use std::time::Duration;

use lockkeeper_core::fleet::{overview::Fleet, record::NodeRecord};
use tokio::time::Instant;

use super::{
    FleetLockStore,
    wire::{FLEET, MESSAGES, NODE, NodeAnswer, NodeRequest},
};
use crate::error::StoreError;

/// A server that takes no records is offered one again after this long.
const OFFER_AGAIN: Duration = Duration::from_secs(3600);

impl FleetLockStore {
    /// Publishes a record; `None` withdraws it. Returns [`NodeAnswer::duplicates`].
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
        self.http.ask_hub(FLEET, &()).await?.ok_or_else(|| self.cannot("tell of other machines"))
    }

    /// Whether the server has said that it sends the fleet's messages.
    #[must_use]
    pub fn hub_sends(&self) -> bool {
        self.known().hub_sends
    }

    /// Why the hub's messages do not arrive.
    pub async fn message_problems(&self) -> Result<Vec<String>, StoreError> {
        Ok(self.http.ask_hub(MESSAGES, &()).await?.unwrap_or_default())
    }
}
