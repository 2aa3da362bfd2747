//! Asks lockkeeper-hub what the holders of a group's slots are doing.

use std::collections::BTreeMap;

use lockkeeper_fleet::record::HolderActivity;
use serde_json::json;

use super::{
    FleetLockStore,
    wire::{HUB_GROUP_URL_PATH, QueryOrChangeGroupResponse},
};
use crate::LockStoreError;

impl FleetLockStore {
    /// Returns nothing if the server does not tell.
    pub(crate) async fn holder_activities(
        &self,
        group: &str,
    ) -> Result<BTreeMap<String, HolderActivity>, LockStoreError> {
        let request = json!({"client_params": {"id": "-", "group": group}, "with_holders": true});
        let response: Option<QueryOrChangeGroupResponse> =
            self.http.request_from_hub(HUB_GROUP_URL_PATH, &request).await?;
        Ok(response.map_or_default(|response| response.holders))
    }
}
