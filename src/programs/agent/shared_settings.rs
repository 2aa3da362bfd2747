//! Reads this machine's lock groups, and keeps its copy of the fleet's settings up to date on the way.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use lockkeeper_api::{Json, executor::ExecutorProxy};
use lockkeeper_config::{settings::Settings, shared::load_shared_settings};
use lockkeeper_core::{
    cycle::policy::Policy, error::format_error_chain, lock::semaphore::GroupViews,
};
use lockkeeper_fleet::shared_settings::SharedSettings;
use lockkeeper_host::state_file;
use lockkeeper_lock::{
    LockStore, LockStoreError, etcd::recovery::EtcdMemory, fleetlock::access::short_digest,
};
use tokio::sync::{Mutex, mpsc::UnboundedSender};

use super::{
    executor_calls::{ExecutorCallError, QUICK_EXECUTOR_CALL_TIMEOUT, call_with_timeout},
    input::DriverInput,
    paths::AgentPaths,
};

/// Names the fleet that the copy is from, in the state directory.
const FLEET_FILE: &str = "shared-settings-from";
const ETCD_MEMORY_FILE: &str = "etcd-memory.json";

/// Keeps an older reading from being stored after a newer one.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

#[derive(Clone, Debug)]
pub struct GroupReader {
    bus: zbus::Connection,
    inputs: UnboundedSender<DriverInput>,
    store: Arc<LockStore>,
    groups: Vec<String>,
    etcd: EtcdMemory,
    config_root: PathBuf,
    fleet_file: PathBuf,
}

pub(super) struct GroupReading {
    pub views: GroupViews,
    /// Why the machine's copy of the settings is out of date.
    pub failure: Option<String>,
}

impl GroupReader {
    pub(super) fn new(
        (bus, inputs): (&zbus::Connection, &UnboundedSender<DriverInput>),
        store: &Arc<LockStore>,
        settings: &Settings,
        paths: &AgentPaths,
        policy: &Policy,
    ) -> Self {
        Self {
            bus: bus.clone(),
            inputs: inputs.clone(),
            store: Arc::clone(store),
            groups: settings.lock_groups(),
            etcd: EtcdMemory {
                file: paths.state_dir.join(ETCD_MEMORY_FILE),
                fleet: short_digest(&format!(
                    "{:?}{}",
                    settings.etcd.endpoints, settings.etcd.prefix
                )),
                node: policy.node.clone(),
                name: policy.name.clone(),
                groups: settings.lock_groups(),
            },
            config_root: paths.config_root.clone(),
            fleet_file: Path::join(&paths.state_dir, FLEET_FILE),
        }
    }

    /// If the settings have changed, the driver gets that news before any that the caller sends.
    pub(super) async fn read(&self) -> Result<GroupReading, LockStoreError> {
        if let LockStore::Etcd(etcd) = &*self.store {
            let _guard = ONE_AT_A_TIME.lock().await;
            Box::pin(self.etcd.compare(etcd)).await?;
        }
        let (views, settings) = Box::pin(self.store.view_groups_and_settings(&self.groups)).await?;
        let failure = match settings {
            Some(settings) => self.update_copy(&settings).await.err(),
            None => None,
        };
        Ok(GroupReading { views, failure })
    }

    async fn update_copy(&self, new: &SharedSettings) -> Result<(), String> {
        let _guard = ONE_AT_A_TIME.lock().await;
        let fleet = match &*self.store {
            LockStore::FleetLock(hub) => hub.fleet_key(),
            LockStore::Etcd(_) | LockStore::Local(_) => self.etcd.fleet.clone(),
        };
        let old = load_shared_settings(&self.config_root);
        let is_same_fleet =
            std::fs::read_to_string(&self.fleet_file).is_ok_and(|from| from == fleet);
        // A store that has gone back to an old copy must not lift a freeze.
        if is_same_fleet && old.as_ref().is_some_and(|old| new.changed < old.changed) {
            return Ok(());
        }
        if old.is_none_or(|old| new.values != old.values) {
            let stored =
                self.hand_to_executor(new).await.map_err(|error| format_error_chain(&error));
            let _ = self.inputs.send(DriverInput::SharedSettings(stored.clone().err()));
            stored?;
        }
        if !is_same_fleet && new.changed.is_some() {
            // Without the file, an old copy is taken for the truth, which is no reason to stop.
            let _ = state_file::replace_file_atomically(&self.fleet_file, fleet.as_bytes(), 0o640);
        }
        Ok(())
    }

    /// Like [`Self::read`], but finishes even if the future is dropped, so that the driver learns of
    /// every copy that the executor has stored.
    pub(super) async fn read_or_go_on(self) -> Result<GroupReading, LockStoreError> {
        let read = tokio::spawn(async move { self.read().await }).await;
        read.unwrap_or_else(|error| Err(LockStoreError::Unreachable { message: error.to_string() }))
    }

    async fn hand_to_executor(&self, settings: &SharedSettings) -> Result<(), ExecutorCallError> {
        let (executor, copy) = (
            ExecutorProxy::new(&self.bus).await?,
            Json::new(settings).map_err(ExecutorCallError::Argument)?,
        );
        call_with_timeout(QUICK_EXECUTOR_CALL_TIMEOUT, executor.set_shared_settings(copy)).await
    }
}
