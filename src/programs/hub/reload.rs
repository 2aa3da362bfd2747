//! Holds the secrets of both listeners, and reads them again on request. Other changes to the
//! configuration need a restart.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use lockkeeper_config::{
    ConfigErrors,
    hub::{HubSettings, HubStatusPageSettings, load_hub_settings},
};
use tokio::sync::watch;
use tracing::info;

use super::{secrets::ListenerSecrets, secrets_error::SecretsError};

#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    #[error(transparent)]
    Secrets(#[from] SecretsError),
}

#[derive(Debug)]
pub struct ReloadableSecrets {
    config: PathBuf,
    /// The page keeps its address until a restart, so it must also keep the access settings for that
    /// address.
    view: Option<HubStatusPageSettings>,
    lock: watch::Sender<Arc<ListenerSecrets>>,
    page: watch::Sender<Arc<ListenerSecrets>>,
}

/// Returns the secrets of the lock's listener and of the page's.
pub(super) fn load_both(hub: &HubSettings) -> Result<[Arc<ListenerSecrets>; 2], SecretsError> {
    let lock = ListenerSecrets::load_for_fleetlock(hub)?;
    let page = ListenerSecrets::load_for_web_page(hub, &lock)?;
    Ok([lock, page].map(Arc::new))
}

impl ReloadableSecrets {
    /// `hub` is the content of the file `config`.
    pub fn load(config: &Path, hub: &HubSettings) -> Result<Self, SecretsError> {
        let [lock, page] = load_both(hub)?.map(watch::Sender::new);
        Ok(Self { config: config.to_owned(), view: hub.view.clone(), lock, page })
    }

    #[must_use]
    pub fn for_lock(&self) -> watch::Receiver<Arc<ListenerSecrets>> {
        self.lock.subscribe()
    }

    #[must_use]
    pub fn for_page(&self) -> watch::Receiver<Arc<ListenerSecrets>> {
        self.page.subscribe()
    }

    /// After an error, the previous secrets stay in force.
    pub fn reload(&self) -> Result<(), ReloadError> {
        let hub = HubSettings { view: self.view.clone(), ..load_hub_settings(&self.config)? };
        let [lock, page] = load_both(&hub)?;
        self.page.send_replace(page);
        self.lock.send_replace(lock);
        info!("reloaded certificates and tokens");
        Ok(())
    }
}
