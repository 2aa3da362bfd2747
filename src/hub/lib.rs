//! The hub serves the reboot lock over the FleetLock HTTP protocol, to nodes that do not run our
//! agent and to agents that should not have access to etcd.
//!
//! ```text
//! connection (TLS) ─► http: path, method, token, header, body ─► handler: one client at a time ─► store
//! ```
//!
//! The hub keeps no lock state of its own: slots and queue are in the lock store. So any number of
//! hubs can serve one etcd, and agents that use etcd directly wait in the same queue.

mod answer;
pub mod database;
mod group;
mod handler;
mod http;
mod records;
mod rhythm;
mod rules;
mod secrets;
mod server;
mod view;
pub mod watch;

pub use self::{handler::Handler, rules::Rules};
pub use secrets::{Secrets, SecretsError};
pub use server::{Limits, Server, Site};
pub use view::Viewer;

use std::collections::BTreeMap;

use lockkeeper_config::hub::{Hub, Store};
use lockkeeper_core::lock::change::{AdminOp, Change};
use lockkeeper_lock::{
    SlotStore, StoreError,
    etcd::{Access, EtcdStore},
};
use tracing::info;

/// Opens the lock store that the configuration names. For the embedded store, this also applies the
/// configured number of slots per group, and fails if the database cannot be opened or written.
pub async fn store(hub: &Hub) -> Result<SlotStore, StoreError> {
    let store = match hub.store {
        Store::Etcd => SlotStore::Etcd(EtcdStore::new(&Access::from(&hub.etcd), &hub.etcd.prefix)),
        Store::Embedded => {
            let first = Rules::of(hub).first_ttl();
            SlotStore::Local(database::open(&hub.embedded_path, first)?)
        }
    };
    if hub.store == Store::Embedded {
        size(&store, hub).await?;
    }
    Ok(store)
}

/// Sets each group's number of slots as configured. A group that the configuration does not list
/// gets one slot, even if an earlier configuration gave it more.
async fn size(store: &SlotStore, hub: &Hub) -> Result<(), StoreError> {
    let mut groups: BTreeMap<String, u32> =
        store.groups().await?.into_iter().map(|group| (group, 1)).collect();
    groups.extend(hub.groups.clone());
    for (group, slots) in groups {
        let (op, by) = (AdminOp::SetMax(slots), "the hub's configuration".to_owned());
        store.admin(&group, &Change { op, by, reason: String::new() }).await?;
        info!(group, slots, "set the group's number of slots");
    }
    Ok(())
}
