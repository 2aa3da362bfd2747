//! Runs a `lockkeeper-hub` server on a loopback port for tests, and creates clients for it.

use std::{sync::Arc, time::Duration};

use lockkeeper_config::hub::HubSettings;
use lockkeeper_hub::{
    FleetLockRequestHandler, HubServer, ListenerSecrets, QueueTimingPolicy, ServerLimits,
};
use lockkeeper_lock::{
    LockStore,
    fleetlock::{FleetLockServer as Reach, FleetLockStore},
};
use tokio::sync::watch;

/// Hub queue settings without settle time or retry delay, so that tests need not wait.
pub const NO_DELAY_POLICY: QueueTimingPolicy = QueueTimingPolicy {
    ticket_ttl: Duration::from_secs(60),
    settle: Duration::ZERO,
    retry_after: Duration::ZERO,
};

/// Serves `store` until the test ends, and returns the hub's URL.
pub async fn serve(store: LockStore, rules: QueueTimingPolicy) -> String {
    serve_with_config(store, rules, &HubSettings::default(), ServerLimits::default()).await
}

/// Like [`serve`], but with the secrets configured in `hub` and the given limits.
#[expect(clippy::unused_async, reason = "it must run inside the runtime")]
pub async fn serve_with_config(
    store: LockStore,
    rules: QueueTimingPolicy,
    hub: &HubSettings,
    limits: ServerLimits,
) -> String {
    let (_publish, secrets) =
        watch::channel(Arc::new(ListenerSecrets::load_for_fleetlock(hub).unwrap()));
    let address = "127.0.0.1:0".parse().unwrap();
    let server =
        HubServer::bind(address, FleetLockRequestHandler::new(store, rules), secrets, limits)
            .unwrap();
    let address = server.local_addr().unwrap();
    tokio::spawn(server.serve_until_stopped(std::future::pending()));
    let scheme = if hub.tls.is_some() { "https" } else { "http" };
    format!("{scheme}://{address}")
}

/// Returns client settings for the hub at `url`, with a short poll interval.
pub fn client_settings(url: &str) -> Reach {
    Reach {
        url: url.to_owned(),
        proxy: String::new(),
        token_file: None,
        ca_file: None,
        identity: None,
        timeout: Duration::from_secs(20),
        interval: Duration::from_millis(5),
    }
}

/// Returns lockkeeper's own `FleetLock` client for the hub at `url`.
pub fn client(url: &str) -> LockStore {
    LockStore::FleetLock(FleetLockStore::new(&client_settings(url)))
}

/// Returns `rules` with the given settle time.
pub fn with_settle(rules: QueueTimingPolicy, settle: Duration) -> QueueTimingPolicy {
    QueueTimingPolicy { settle, ..rules }
}
