//! Builds the lock store that the configuration selects.

use std::path::Path;

use lockkeeper_config::settings::{ReportTarget, Settings, Strategy};
use lockkeeper_host::node;

use super::{
    LockStore,
    document_dir::DocumentDir,
    etcd::{EtcdConnectionSettings, EtcdStore},
    fleetlock::{AddressReader, FleetLockServer, FleetLockStore},
    local::{LocalStore, OWN_DOCUMENTS_DIR},
};

/// Creates the agent's lock store. Unlike a command's, it writes down what a hub has told it.
#[must_use]
pub fn agent_lock_store(settings: &Settings, dir: &Path) -> LockStore {
    for_agent(lock_store_from_settings(settings, dir), dir, settings.lock.groups.first())
}

/// Like [`agent_lock_store`], for [`report_store_from_settings`].
#[must_use]
pub fn agent_report_store(settings: &Settings, dir: &Path) -> Option<LockStore> {
    Some(for_agent(report_store_from_settings(settings, dir)?, dir, None))
}

fn for_agent(store: LockStore, dir: &Path, group: Option<&String>) -> LockStore {
    match store {
        LockStore::FleetLock(hub) => {
            LockStore::FleetLock(hub.for_agent(dir, group.map_or("", String::as_str)))
        }
        store => store,
    }
}

/// Creates a client of the configured hub that has the administrator's token in `token_file`.
#[must_use]
pub fn administrator_store(settings: &Settings, dir: &Path, token_file: &Path) -> LockStore {
    let mut settings = settings.clone();
    settings.fleet_lock.token_file = Some(token_file.to_owned());
    LockStore::FleetLock(
        fleet_lock_store(&settings, dir).following_moves(dir, AddressReader::Administrator),
    )
}

/// Creates the lock store for the configured strategy. `dir` is the directory for local state
/// files.
#[must_use]
pub fn lock_store_from_settings(settings: &Settings, dir: &Path) -> LockStore {
    match settings.strategy {
        Strategy::EtcdLock => LockStore::Etcd(
            etcd_store(settings).with_max_ignored_overdue(settings.lock.quarantine_limit()),
        ),
        Strategy::FleetLock => {
            let store = fleet_lock_store(settings, dir).with_state_dir(dir);
            // The Zincati id is derived from the machine id, without which the agent does not
            // start.
            LockStore::FleetLock(match node::zincati_id() {
                Ok(id) => store.with_third_party_id(id),
                Err(_) => store,
            })
        }
        Strategy::Off | Strategy::Reboot => {
            LockStore::Local(LocalStore::new(dir.join("local-slots.json")))
        }
    }
}

/// Creates the store to which a machine without a fleet's lock reports, if it does.
#[must_use]
pub fn report_store_from_settings(settings: &Settings, dir: &Path) -> Option<LockStore> {
    match settings.report_target() {
        ReportTarget::None => None,
        ReportTarget::Etcd => Some(LockStore::Etcd(etcd_store(settings))),
        ReportTarget::Hub => Some(LockStore::FleetLock(fleet_lock_store(settings, dir))),
    }
}

/// Returns an agent's own documents, in the directory for local state files.
#[must_use]
pub fn own_documents(dir: &Path) -> DocumentDir {
    DocumentDir::new(dir.join(OWN_DOCUMENTS_DIR))
}

fn etcd_store(settings: &Settings) -> EtcdStore {
    EtcdStore::new(&EtcdConnectionSettings::from(&settings.etcd), &settings.etcd.prefix)
}

fn fleet_lock_store(settings: &Settings, dir: &Path) -> FleetLockStore {
    let server = settings.fleet_lock.clone();
    FleetLockStore::new(&FleetLockServer {
        url: server.url,
        proxy: server.proxy,
        token_file: server.token_file,
        ca_file: server.ca_file,
        identity: server.cert_file.zip(server.key_file),
        timeout: server.timeout,
        interval: server.interval,
    })
    .following_moves(dir, AddressReader::Command)
}
