//! Builds the lock store that the configuration selects.

use std::path::Path;

use lockkeeper_config::settings::{Settings, Strategy};
use lockkeeper_host::node;

use super::{
    SlotStore,
    etcd::{EtcdConnectionSettings, EtcdStore},
    fleetlock::{FleetLockServer, FleetLockStore},
    local::LocalStore,
};

/// Creates the lock store for the configured strategy. `dir` is the directory for local state
/// files.
#[must_use]
pub fn lock_store_from_settings(settings: &Settings, dir: &Path) -> SlotStore {
    match settings.strategy {
        Strategy::EtcdLock => {
            let store = EtcdStore::new(
                &EtcdConnectionSettings::from(&settings.etcd),
                &settings.etcd.prefix,
            );
            SlotStore::Etcd(store.with_max_ignored_overdue(settings.lock.quarantine_limit()))
        }
        Strategy::FleetLock => {
            let server = settings.fleet_lock.clone();
            let store = FleetLockStore::new(&FleetLockServer {
                url: server.url,
                token_file: server.token_file,
                ca_file: server.ca_file,
                identity: server.cert_file.zip(server.key_file),
                timeout: server.timeout,
                interval: server.interval,
            });
            let store = store.with_state_dir(dir);
            // The Zincati id is derived from the machine id, without which the agent does not
            // start.
            SlotStore::FleetLock(match node::zincati_id() {
                Ok(id) => store.with_third_party_id(id),
                Err(_) => store,
            })
        }
        Strategy::Off | Strategy::Reboot => {
            SlotStore::Local(LocalStore::new(dir.join("local-slots.json")))
        }
    }
}
