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
mod canaries;
pub mod database;
mod documents;
mod group;
mod handler;
mod http;
pub mod init;
mod poll_intervals;
mod quarantine;
mod queue_policy;
mod records;
mod report_schedule;
mod response;
mod rights;
mod secrets;
mod server;
mod view;

pub use self::{handler::FleetLockRequestHandler, queue_policy::QueueTimingPolicy};
pub use secrets::{ListenerSecrets, SecretsError};
pub use server::{HubServer, ListenerService, ServerLimits};
pub use view::CachedFleetReader;

use lockkeeper_config::hub::{HubLockStoreKind, HubSettings};
use lockkeeper_lock::{
    LockStoreError, SlotStore,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use tracing::info;

/// Opens the lock store that the configuration names. For the embedded store, this also applies the
/// configured number of slots per group, and fails if the database cannot be opened or written.
pub fn open_configured_lock_store(hub: &HubSettings) -> Result<SlotStore, LockStoreError> {
    Ok(match hub.store {
        HubLockStoreKind::Etcd => SlotStore::Etcd(EtcdStore::new(
            &EtcdConnectionSettings::from(&hub.etcd),
            &hub.etcd.prefix,
        )),
        HubLockStoreKind::Embedded => {
            let initial_ttl = QueueTimingPolicy::from_config(hub).initial_ticket_ttl();
            let store = database::open_embedded_lock_store(&hub.embedded_path, initial_ttl)?;
            store.apply_configured_slot_counts(&hub.groups)?;
            for (group, slots) in &hub.groups {
                info!(group, slots, "set the group's number of slots");
            }
            SlotStore::Local(store)
        }
    })
}
