//! The hub serves the reboot lock over the FleetLock HTTP protocol, to nodes that do not run our
//! agent and to agents that should not have access to etcd.
//!
//! ```text
//! connection (TLS) ─► http: path, token, body, stamp ─► handler ─► waiting room ─► store
//! ```
//!
//! Slots and the front of each queue are in the lock store. So any number of hubs can serve one etcd,
//! and agents that use etcd directly wait in the same queue. [`init`] and [`manage`] are the commands
//! that root runs beside the hub.

mod authors;
pub mod background;
mod canaries;
mod connections;
pub mod console;
pub mod database;
mod documents;
mod group;
mod handler;
mod http;
pub mod init;
mod limits;
mod locked_file;
pub mod manage;
mod quarantine;
mod queue_policy;
mod recent;
mod records;
mod recovery;
mod refusals;
mod reload;
mod reminders;
mod report_schedule;
mod response;
mod rights;
mod secrets;
mod secrets_error;
mod server;
mod settings;
mod signatures;
pub mod store_watch;
mod token_users;
mod tokens;
mod turn;
mod view;
mod waiting_room;

pub use self::{
    handler::FleetLockRequestHandler,
    http::client_paths,
    queue_policy::QueueTimingPolicy,
    recovery::{RecoveryProgress, end_of_caution},
    reload::{ReloadError, ReloadableSecrets},
    secrets::ListenerSecrets,
    secrets_error::SecretsError,
    server::{HubServer, ListenerService, ServerLimits},
    view::CachedFleetReader,
};

use lockkeeper_config::hub::{HubLockStoreKind, HubSettings};
use lockkeeper_lock::{
    LockStore, LockStoreError,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use tracing::info;

/// Opens the lock store that the configuration names. For the embedded store, this also applies the
/// configured number of slots per group, and fails if the database cannot be opened or written.
pub fn open_configured_lock_store(hub: &HubSettings) -> Result<LockStore, LockStoreError> {
    Ok(match hub.store {
        HubLockStoreKind::Etcd => LockStore::Etcd(
            EtcdStore::new(&EtcdConnectionSettings::from(&hub.etcd), &hub.etcd.prefix)
                .with_record_cache(),
        ),
        HubLockStoreKind::Embedded => {
            let initial_ttl = QueueTimingPolicy::from_config(hub).initial_ticket_ttl();
            let store = database::open_embedded_lock_store(&hub.embedded_path, initial_ttl)?;
            store.apply_configured_slot_counts(&hub.groups)?;
            for (group, slots) in &hub.groups {
                info!(group, slots, "set the group's number of slots");
            }
            LockStore::Local(store)
        }
    })
}
