//! Publishes and reads the versions that canaries have verified, through lockkeeper-hub.

use lockkeeper_selection::canary::{CANARY_RECORD_SCHEMA, CanaryVerifiedVersions};
use serde::de::DeserializeOwned;

use super::{
    FleetLockStore,
    wire::{CanaryRequest, HUB_CANARY_URL_PATH},
};
use crate::error::LockStoreError;

impl FleetLockStore {
    pub(crate) async fn publish_canary_record(
        &self,
        group: &str,
        node: &str,
        verified: &CanaryVerifiedVersions,
    ) -> Result<(), LockStoreError> {
        let (group, node) = (group.to_owned(), node.to_owned());
        self.send_canary_request(CanaryRequest::Publish { group, node, verified: verified.clone() })
            .await
    }

    pub(crate) async fn canary_records(
        &self,
        group: &str,
    ) -> Result<Vec<CanaryVerifiedVersions>, LockStoreError> {
        let records: Vec<CanaryVerifiedVersions> =
            self.send_canary_request(CanaryRequest::Read { group: group.to_owned() }).await?;
        if records.iter().any(|record| record.schema > CANARY_RECORD_SCHEMA) {
            let message = format!(
                "a canary of {group} runs a newer lockkeeper: upgrade lockkeeper on this machine"
            );
            return Err(LockStoreError::Unusable { message });
        }
        Ok(records)
    }

    pub(crate) async fn has_live_canary(&self, group: &str) -> Result<bool, LockStoreError> {
        self.send_canary_request(CanaryRequest::IsReporting { group: group.to_owned() }).await
    }

    async fn send_canary_request<T: DeserializeOwned>(
        &self,
        request: CanaryRequest,
    ) -> Result<T, LockStoreError> {
        self.http.request_from_hub(HUB_CANARY_URL_PATH, &request).await?.ok_or_else(|| {
            let message = format!(
                "{} does not support canaries: upgrade the hub, or remove [canary] if this is \
                 another FleetLock server",
                self.http.url()
            );
            LockStoreError::Unusable { message }
        })
    }
}
