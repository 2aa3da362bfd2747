//! Publishes this machine's status record to lockkeeper-hub, and reads the fleet's state from it.
//! Other FleetLock servers support neither.

use std::time::Duration;

use lockkeeper_core::quarantine::Quarantine;
use lockkeeper_fleet::{
    documents::{DocumentId, Documents},
    overview::Fleet,
    record::NodeRecord,
    shared_settings::{SharedSetting, SharedSettings},
};
use tokio::time::Instant;

use super::{
    FleetLockStore,
    access::{Access, AccessRequest},
    reminder::ClientIdentity,
    wire::{
        DocumentsRequest, HUB_ACCESS_URL_PATH, HUB_DOCUMENTS_URL_PATH, HUB_FLEET_URL_PATH,
        HUB_NODE_RECORD_URL_PATH, HUB_QUARANTINE_URL_PATH, HUB_SETTINGS_URL_PATH,
        NOTIFICATION_PROBLEMS_URL_PATH, PublishNodeRecordRequest, PublishNodeRecordResponse,
        QuarantineRequest, SignedQuarantine,
    },
};
use crate::error::LockStoreError;

/// How long to wait before publishing again to a server that does not accept node records.
const RECORD_PUBLISH_RETRY_INTERVAL: Duration = Duration::from_secs(3600);

impl FleetLockStore {
    /// Returns `None` if the server is not a hub, or one that is too old for `path`.
    pub(crate) async fn ask_hub<T: serde::de::DeserializeOwned>(
        &self,
        path: &str,
        request: &impl serde::Serialize,
    ) -> Result<Option<T>, LockStoreError> {
        if self.is_known_as_third_party() {
            return Ok(None);
        }
        self.http.request_from_hub(path, request).await
    }

    /// Like [`Self::ask_hub`], for the requests that are answered with the quarantine.
    pub(crate) async fn fetch_quarantine(
        &self,
        request: &QuarantineRequest,
    ) -> Result<Option<Quarantine>, LockStoreError> {
        let stored: Option<SignedQuarantine> =
            self.ask_hub(HUB_QUARANTINE_URL_PATH, request).await?;
        if let (Some(memory), Some(stored)) = (&self.http.transport.memory, &stored) {
            memory.edit(|known| {
                known.quarantine.clone_from(&stored.quarantine.entries);
                known.quarantine_signature.clone_from(&stored.signature);
            });
        }
        Ok(stored.map(|stored| stored.quarantine))
    }

    /// Publishes the node's status record, or withdraws it if `record` is `None`. If several
    /// machines use this node id, returns their host names.
    pub(crate) async fn publish_node_record(
        &self,
        node: &str,
        record: Option<&NodeRecord>,
    ) -> Result<Vec<String>, LockStoreError> {
        if self
            .response_cache()
            .records_unsupported_since
            .is_some_and(|since| since.elapsed() < RECORD_PUBLISH_RETRY_INTERVAL)
        {
            return Ok(Vec::new());
        }
        let request = PublishNodeRecordRequest { id: node.to_owned(), record: record.cloned() };
        let response: Option<PublishNodeRecordResponse> =
            self.http.request_from_hub(HUB_NODE_RECORD_URL_PATH, &request).await?;
        let mut cache = self.response_cache();
        cache.records_unsupported_since = response.is_none().then(Instant::now);
        cache.hub_sends_notifications =
            response.as_ref().is_some_and(|answer| answer.sends_messages);
        cache.next_report_secs = response.as_ref().and_then(|answer| answer.next_report);
        Ok(response.map_or_default(|answer| answer.duplicates))
    }

    pub(crate) async fn read_fleet(&self) -> Result<Fleet, LockStoreError> {
        self.http
            .request_from_hub(HUB_FLEET_URL_PATH, &())
            .await?
            .ok_or_else(|| self.unsupported_operation_error("list other machines"))
    }

    pub(crate) async fn read_documents(
        &self,
        ids: &[DocumentId],
    ) -> Result<Documents, LockStoreError> {
        let request = DocumentsRequest::Read(ids.to_vec());
        Ok(self.http.request_from_hub(HUB_DOCUMENTS_URL_PATH, &request).await?.unwrap_or_default())
    }

    /// A server that keeps no documents lacks none.
    pub(crate) async fn missing_documents(
        &self,
        ids: &[DocumentId],
    ) -> Result<Vec<DocumentId>, LockStoreError> {
        if self.response_cache().records_unsupported_since.is_some() {
            return Ok(Vec::new());
        }
        let request = DocumentsRequest::Missing(ids.to_vec());
        Ok(self.http.request_from_hub(HUB_DOCUMENTS_URL_PATH, &request).await?.unwrap_or_default())
    }

    pub(crate) async fn put_document(&self, node: &str, text: &str) -> Result<(), LockStoreError> {
        let request = DocumentsRequest::Put { node: node.to_owned(), text: text.to_owned() };
        self.http.request_from_hub::<()>(HUB_DOCUMENTS_URL_PATH, &request).await.map(drop)
    }

    pub(crate) async fn wait_until_node_record_stale(&self) {
        match &self.http.transport.memory {
            Some(memory) => memory.record_stale.notified().await,
            None => std::future::pending().await,
        }
    }

    pub(crate) async fn shared_settings(
        &self,
        change: Option<&SharedSetting>,
    ) -> Result<SharedSettings, LockStoreError> {
        let needs_hub = "keep settings: that needs etcd, or lockkeeper-hub 0.3 or later";
        let settings = self.http.request_from_hub(HUB_SETTINGS_URL_PATH, &change).await?;
        settings.ok_or_else(|| self.unsupported_operation_error(needs_hub))
    }

    /// Asks what this client's token may do. Returns `None` if the server cannot tell.
    pub async fn access(&self, request: &AccessRequest) -> Result<Option<Access>, LockStoreError> {
        self.http.request_from_hub(HUB_ACCESS_URL_PATH, request).await
    }

    /// Returns whether the server refuses this client's token, as after `lockkeeper-hub revoke`.
    pub async fn is_token_refused(&self) -> Result<bool, LockStoreError> {
        let caller = ClientIdentity::default();
        let request = self.http.transport.post(HUB_ACCESS_URL_PATH, b"{}".to_vec(), &caller);
        Ok(Box::pin(request).await?.status() == reqwest::StatusCode::UNAUTHORIZED)
    }

    /// Returns a text that stays the same as long as this machine is in the same fleet.
    #[must_use]
    pub fn fleet_key(&self) -> String {
        self.http.transport.fleet_key()
    }

    pub(crate) fn alarms(&self) -> Option<String> {
        self.http.transport.alarms()
    }

    /// Returns how long after its last report the hub expects this machine's next one.
    #[must_use]
    pub fn next_report_secs(&self) -> Option<u32> {
        self.response_cache().next_report_secs
    }

    /// Returns whether the hub has more than about 900 machines. It takes ten reports a second.
    pub(crate) fn has_large_fleet(&self) -> bool {
        self.next_report_secs().is_some_and(|secs| secs > 90)
    }

    /// Returns whether the hub has reported that it sends the fleet's notifications.
    #[must_use]
    pub fn hub_sends_notifications(&self) -> bool {
        self.response_cache().hub_sends_notifications
    }

    /// Returns the reasons why the hub cannot deliver its notifications.
    pub async fn notification_delivery_problems(&self) -> Result<Vec<String>, LockStoreError> {
        Ok(self
            .http
            .request_from_hub(NOTIFICATION_PROBLEMS_URL_PATH, &())
            .await?
            .unwrap_or_default())
    }
}
