//! The hub: serves the reboot lock over FleetLock to nodes that have no agent of ours, and to agents
//! that shall not reach etcd.
//!
//! ```text
//! connection (TLS) ─► http: path, method, token, header, body ─► handler: one client at a time ─► store
//! ```
//!
//! It keeps nothing itself: slots, queue and order are the store's, so that any number of instances
//! may serve one etcd, and agents wait in the same queue.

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

/// The store that the configuration names, with the slots that it gives to groups.
///
/// # Errors
/// When the embedded one cannot be opened or written.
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

/// Gives each group the slots that the configuration says: one where it says nothing, also where it
/// once said more.
async fn size(store: &SlotStore, hub: &Hub) -> Result<(), StoreError> {
    let mut groups: BTreeMap<String, u32> =
        store.groups().await?.into_iter().map(|group| (group, 1)).collect();
    groups.extend(hub.groups.clone());
    for (group, slots) in groups {
        let (op, by) = (AdminOp::SetMax(slots), "the hub's configuration".to_owned());
        store.admin(&group, &Change { op, by, reason: String::new() }).await?;
        info!(group, slots, "a group");
    }
    Ok(())
}
