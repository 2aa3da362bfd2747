//! Publishes this machine's status record to lockkeeper-hub, and reads the fleet's state from it.
//! Other FleetLock servers support neither.

use std::time::Duration;

use lockkeeper_core::fleet::{overview::Fleet, record::NodeRecord};
use tokio::time::Instant;

use super::{
    FleetLockStore,
    wire::{FLEET_PATH, MESSAGES_PATH, NODE_PATH, NodeRequest, NodeResponse},
};
use crate::error::StoreError;

/// How long to wait before publishing again to a server that does not accept node records.
const PUBLISH_RETRY_INTERVAL: Duration = Duration::from_secs(3600);

impl FleetLockStore {
    /// Publishes the node's status record, or withdraws it if `record` is `None`. If several
    /// machines use this node id, returns their host names.
    pub(crate) async fn publish_record(
        &self,
        node: &str,
        record: Option<&NodeRecord>,
    ) -> Result<Vec<String>, StoreError> {
        if self
            .cache()
            .records_unsupported_since
            .is_some_and(|since| since.elapsed() < PUBLISH_RETRY_INTERVAL)
        {
            return Ok(Vec::new());
        }
        let request = NodeRequest { id: node.to_owned(), record: record.cloned() };
        let response: Option<NodeResponse> =
            self.http.request_from_hub(NODE_PATH, &request).await?;
        let mut cache = self.cache();
        cache.records_unsupported_since = response.is_none().then(Instant::now);
        cache.hub_sends_notifications =
            response.as_ref().is_some_and(|answer| answer.sends_messages);
        Ok(response.map(|answer| answer.duplicates).unwrap_or_default())
    }

    pub(crate) async fn fleet(&self) -> Result<Fleet, StoreError> {
        self.http
            .request_from_hub(FLEET_PATH, &())
            .await?
            .ok_or_else(|| self.unsupported("list other machines"))
    }

    /// Returns whether the hub has reported that it sends the fleet's notifications.
    #[must_use]
    pub fn hub_sends_notifications(&self) -> bool {
        self.cache().hub_sends_notifications
    }

    /// Returns the reasons why the hub cannot deliver its notifications.
    pub async fn notification_problems(&self) -> Result<Vec<String>, StoreError> {
        Ok(self.http.request_from_hub(MESSAGES_PATH, &()).await?.unwrap_or_default())
    }
}
