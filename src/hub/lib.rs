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
mod documents;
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

pub use self::{handler::FleetLockRequestHandler, queue_policy::QueueTimingPolicy};
pub use secrets::{ListenerSecrets, SecretsError};
pub use server::{HubServer, ListenerService, ServerLimits};
pub use view::CachedFleetReader;

use std::collections::BTreeMap;

use lockkeeper_config::hub::{HubLockStoreKind, HubSettings};
use lockkeeper_core::lock::change::{SemaphoreAdminOp, SemaphoreChange};
use lockkeeper_lock::{
    LockStoreError, SlotStore,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use tracing::info;

/// Opens the lock store that the configuration names. For the embedded store, this also applies the
/// configured number of slots per group, and fails if the database cannot be opened or written.
pub async fn open_configured_lock_store(hub: &HubSettings) -> Result<SlotStore, LockStoreError> {
    let store = match hub.store {
        HubLockStoreKind::Etcd => SlotStore::Etcd(EtcdStore::new(
            &EtcdConnectionSettings::from(&hub.etcd),
            &hub.etcd.prefix,
        )),
        HubLockStoreKind::Embedded => {
            let initial_ttl = QueueTimingPolicy::from_config(hub).initial_ticket_ttl();
            SlotStore::Local(database::open_embedded_lock_store(&hub.embedded_path, initial_ttl)?)
        }
    };
    if hub.store == HubLockStoreKind::Embedded {
        apply_configured_slot_counts(&store, hub).await?;
    }
    Ok(store)
}

/// Sets each group's number of slots as configured. A group that the configuration does not list
/// gets one slot, even if an earlier configuration gave it more.
async fn apply_configured_slot_counts(
    store: &SlotStore,
    hub: &HubSettings,
) -> Result<(), LockStoreError> {
    let mut groups: BTreeMap<String, u32> =
        store.group_names().await?.into_iter().map(|group| (group, 1)).collect();
    groups.extend(hub.groups.clone());
    for (group, slots) in groups {
        let (op, by) = (SemaphoreAdminOp::SetMax(slots), "the hub's configuration".to_owned());
        store
            .apply_semaphore_change(&group, &SemaphoreChange { op, by, reason: String::new() })
            .await?;
        info!(group, slots, "set the group's number of slots");
    }
    Ok(())
}
