//! lockkeeper's etcd lock, used in the same way as by one node's agent.

use std::time::Duration;

use anyhow::Result;
use jiff::Timestamp;
use lockkeeper_core::lock::semaphore::LockSlotHolder;
use lockkeeper_lock::{
    LockStore,
    etcd::{EtcdConnectionSettings, EtcdStore},
};

use crate::Lock;

/// Matches the agent's default request timeout.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// One node's lock client, with its own etcd connection.
pub struct Node {
    store: LockStore,
    groups: [String; 1],
    claim: LockSlotHolder,
}

impl Node {
    pub async fn connect(url: &str, group: &str, node: &str) -> Result<Self> {
        let access = EtcdConnectionSettings::insecure(&[url.to_owned()], REQUEST_TIMEOUT);
        let store = EtcdStore::new(&access, "/lockkeeper/v1");
        let store = LockStore::Etcd(store);
        let groups = [group.to_owned()];
        store.view_groups(&groups).await?;
        let claim = LockSlotHolder {
            node: node.to_owned(),
            name: format!("host-{node}"),
            nonce: format!("nonce-{node}"),
            since: Timestamp::UNIX_EPOCH,
            reason: "update".to_owned(),
            release: None,
            boot_id: "7c8e4ad1-52a0-4c0e-9f3b-6f1f5a3d9e10".to_owned(),
            expected_secs: 0,
            overdue: false,
        };
        Ok(Self { store, groups, claim })
    }
}

impl Lock for Node {
    async fn acquire(&mut self) -> Result<()> {
        self.store.acquire_slots(&self.groups, &self.claim, |_| ()).await?;
        Ok(())
    }

    async fn release(&mut self) -> Result<()> {
        let LockSlotHolder { node, nonce, .. } = &self.claim;
        self.store.release_slots(&self.groups, node, nonce, Duration::ZERO).await?;
        Ok(())
    }
}
