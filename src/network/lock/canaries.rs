//! Stores and reads the package versions that canaries have verified, in any lock store.

use lockkeeper_fleet::overview::FleetMachine;
use lockkeeper_host::clock;
use lockkeeper_selection::canary::CanaryVerifiedVersions;

use super::{LockStore, error::LockStoreError, local::canaries::CanaryFiles};

impl LockStore {
    /// Publishes the package versions with which this canary node is healthy, for the nodes that
    /// follow `group`.
    pub async fn publish_canary_record(
        &self,
        group: &str,
        node: &str,
        verified: &CanaryVerifiedVersions,
    ) -> Result<(), LockStoreError> {
        match self {
            Self::Etcd(store) => store.publish_canary_record(group, node, verified).await,
            Self::Local(store) => store.canary_files()?.write(group, node, verified),
            Self::FleetLock(store) => store.publish_canary_record(group, node, verified).await,
        }
    }

    /// Returns the package versions that each canary in `group` has verified. An unreadable entry
    /// causes an error instead of being skipped.
    pub async fn canary_records(
        &self,
        group: &str,
    ) -> Result<Vec<CanaryVerifiedVersions>, LockStoreError> {
        match self {
            Self::Etcd(store) => store.canary_records(group).await,
            Self::Local(store) => store.canary_files()?.read_group(group),
            Self::FleetLock(store) => store.canary_records(group).await,
        }
    }

    /// Returns whether any canary that has verified packages for `group` is reporting: by its
    /// heartbeat in etcd, or by its record at a hub.
    pub async fn has_live_canary(&self, group: &str) -> Result<bool, LockStoreError> {
        let nodes = match self {
            Self::Etcd(store) => store.canary_nodes(group).await?,
            Self::Local(store) => store.canary_files()?.nodes(group)?,
            Self::FleetLock(store) => return store.has_live_canary(group).await,
        };
        for node in nodes {
            if let Self::Etcd(store) = self
                && store.has_heartbeat(&node).await?
            {
                return Ok(true);
            }
            if self.is_client_reporting(&node).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether `node` is a hub's client whose report is not overdue.
    pub async fn is_client_reporting(&self, node: &str) -> Result<bool, LockStoreError> {
        Ok(self.client_record(node).await?.is_some_and(|relayed| {
            FleetMachine::from_relayed(&relayed, clock::wall_clock_now()).silent_secs.is_none()
        }))
    }

    /// Returns the group and the node id of every canary record.
    pub async fn list_canaries(&self) -> Result<Vec<(String, String)>, LockStoreError> {
        match self {
            Self::Etcd(store) => store.list_canaries().await,
            Self::Local(store) => store.canary_files().map_or(Ok(Vec::new()), CanaryFiles::list),
            Self::FleetLock(store) => Err(store.unsupported_operation_error("list canaries")),
        }
    }

    /// Deletes the canary record of a hub's client. That of an agent which uses etcd directly stays.
    pub async fn forget_client_canary(
        &self,
        group: &str,
        node: &str,
    ) -> Result<(), LockStoreError> {
        match self {
            Self::Etcd(store) => store.forget_client_canary(group, node).await,
            Self::Local(store) => store.canary_files()?.remove(group, node),
            Self::FleetLock(store) => Err(store.unsupported_operation_error("forget canaries")),
        }
    }
}
