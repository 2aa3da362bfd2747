//! Runs a `lockkeeper-hub` server on a loopback port for tests, and creates clients for it.

use std::{sync::Arc, time::Duration};

use lockkeeper_config::hub::Hub;
use lockkeeper_hub::{Handler, Limits, Rules, Secrets, Server};
use lockkeeper_lock::{
    SlotStore,
    fleetlock::{FleetLockStore, Server as Reach},
};
use tokio::sync::watch;

/// Hub queue settings without settle time or retry delay, so that tests need not wait.
pub const RULES: Rules = Rules {
    ticket_ttl: Duration::from_secs(60),
    settle: Duration::ZERO,
    ask_again: Duration::ZERO,
};

/// Serves `store` until the test ends, and returns the hub's URL.
pub async fn serve(store: SlotStore, rules: Rules) -> String {
    serve_as(store, rules, &Hub::default(), Limits::default()).await
}

/// Like [`serve`], but with the secrets configured in `hub` and the given limits.
pub async fn serve_as(store: SlotStore, rules: Rules, hub: &Hub, limits: Limits) -> String {
    let (_publish, secrets) = watch::channel(Arc::new(Secrets::load(hub).unwrap()));
    let address = "127.0.0.1:0".parse().unwrap();
    let server = Server::bind(address, Handler::new(store, rules), secrets, limits).await.unwrap();
    let address = server.address().unwrap();
    tokio::spawn(server.run(std::future::pending()));
    let scheme = if hub.tls.is_some() { "https" } else { "http" };
    format!("{scheme}://{address}")
}

/// Returns client settings for the hub at `url`, with a short poll interval.
pub fn reach(url: &str) -> Reach {
    Reach {
        url: url.to_owned(),
        token_file: None,
        ca_file: None,
        identity: None,
        timeout: Duration::from_secs(20),
        interval: Duration::from_millis(5),
    }
}

/// Returns lockkeeper's own `FleetLock` client for the hub at `url`.
pub fn client(url: &str) -> SlotStore {
    SlotStore::FleetLock(FleetLockStore::new(&reach(url)))
}

/// Returns `rules` with the given settle time.
pub fn with_settle(rules: Rules, settle: Duration) -> Rules {
    Rules { settle, ..rules }
}
