//! The lock as `FleetLock` clients use it over HTTP, with `lockkeeper-hub` running on a separate
//! thread.

use std::thread;

use anyhow::{Result, bail};
use lockkeeper_lock::{
    LockStore,
    etcd::{EtcdConnectionSettings, EtcdStore},
    fleetlock::wire,
};
use reqwest::StatusCode;
use support::hub::{NO_DELAY_POLICY, serve};

use crate::{Lock, agent_lock::REQUEST_TIMEOUT};

/// Starts a hub backed by the etcd at `endpoint` and returns its URL. The hub runs until the
/// process exits.
pub async fn start_hub(endpoint: &str) -> Result<String> {
    let store = EtcdStore::new(
        &EtcdConnectionSettings::insecure(&[endpoint.to_owned()], REQUEST_TIMEOUT),
        "/hub",
    );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (url_tx, url_rx) = tokio::sync::oneshot::channel();
    thread::spawn(move || {
        runtime.block_on(async {
            let _ = url_tx.send(serve(LockStore::Etcd(store), NO_DELAY_POLICY).await);
            std::future::pending::<()>().await;
        });
    });
    Ok(url_rx.await?)
}

/// One node's `FleetLock` client, with a persistent connection.
pub struct Client {
    http: reqwest::Client,
    url: String,
    body: String,
}

impl Client {
    pub fn new(url: &str, group: &str, node: &str) -> Result<Self> {
        // Use the same crypto provider as the agent's client.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let http = reqwest::Client::builder().timeout(REQUEST_TIMEOUT).build()?;
        let body = format!(r#"{{"client_params":{{"id":"{node}","group":"{group}"}}}}"#);
        Ok(Self { http, url: url.to_owned(), body })
    }

    /// Requests a slot that another node holds, and expects a refusal.
    pub async fn expect_refusal(&mut self) -> Result<()> {
        match self.post(wire::PRE_REBOOT_LOCK_URL_PATH).await? {
            StatusCode::LOCKED => Ok(()),
            status => bail!("expected a refusal of the held lock, got {status}"),
        }
    }

    async fn post(&self, path: &str) -> Result<StatusCode> {
        let url = format!("{}{path}", self.url);
        let request = self.http.post(url).header("fleet-lock-protocol", "true");
        let response = request.body(self.body.clone()).send().await?;
        let status = response.status();
        response.bytes().await?;
        Ok(status)
    }
}

impl Lock for Client {
    async fn acquire(&mut self) -> Result<()> {
        match self.post(wire::PRE_REBOOT_LOCK_URL_PATH).await? {
            StatusCode::OK => Ok(()),
            status => bail!("lock: {status}"),
        }
    }

    async fn release(&mut self) -> Result<()> {
        match self.post(wire::STEADY_STATE_UNLOCK_URL_PATH).await? {
            StatusCode::OK => Ok(()),
            status => bail!("unlock: {status}"),
        }
    }
}
