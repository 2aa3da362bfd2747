//! The hub serves the reboot lock over the FleetLock HTTP protocol, to nodes that do not run our
//! agent and to agents that should not have access to etcd.
//!
//! ```text
//! connection (TLS) ─► http: path, method, token, header, body ─► handler: one client at a time ─► store
//! ```
//!
//! The hub keeps no lock state of its own: slots and queue are in the lock store. So any number of
//! hubs can serve one etcd, and agents that use etcd directly wait in the same queue.

pub mod background;
pub mod database;
mod group;
mod handler;
mod http;
mod poll_intervals;
mod queue_policy;
mod records;
mod response;
mod secrets;
mod server;
mod view;

pub use self::{handler::LockHandler, queue_policy::QueuePolicy};
pub use secrets::{ListenerSecrets, SecretsError};
pub use server::{HubServer, ListenerService, ServerLimits};
pub use view::FleetViewer;

use std::collections::BTreeMap;

use lockkeeper_config::hub::{HubSettings, HubStoreKind};
use lockkeeper_core::lock::change::{AdminOp, SemaphoreChange};
use lockkeeper_lock::{
    SlotStore, StoreError,
    etcd::{EtcdAccess, EtcdStore},
};
use tracing::info;

/// Opens the lock store that the configuration names. For the embedded store, this also applies the
/// configured number of slots per group, and fails if the database cannot be opened or written.
pub async fn open_store(hub: &HubSettings) -> Result<SlotStore, StoreError> {
    let store = match hub.store {
        HubStoreKind::Etcd => {
            SlotStore::Etcd(EtcdStore::new(&EtcdAccess::from(&hub.etcd), &hub.etcd.prefix))
        }
        HubStoreKind::Embedded => {
            let initial_ttl = QueuePolicy::from_config(hub).initial_ttl();
            SlotStore::Local(database::open(&hub.embedded_path, initial_ttl)?)
        }
    };
    if hub.store == HubStoreKind::Embedded {
        apply_group_sizes(&store, hub).await?;
    }
    Ok(store)
}

/// Sets each group's number of slots as configured. A group that the configuration does not list
/// gets one slot, even if an earlier configuration gave it more.
async fn apply_group_sizes(store: &SlotStore, hub: &HubSettings) -> Result<(), StoreError> {
    let mut groups: BTreeMap<String, u32> =
        store.groups().await?.into_iter().map(|group| (group, 1)).collect();
    groups.extend(hub.groups.clone());
    for (group, slots) in groups {
        let (op, by) = (AdminOp::SetMax(slots), "the hub's configuration".to_owned());
        store.apply_change(&group, &SemaphoreChange { op, by, reason: String::new() }).await?;
        info!(group, slots, "set the group's number of slots");
    }
    Ok(())
}
