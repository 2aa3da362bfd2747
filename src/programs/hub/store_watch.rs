//! Watches what the machines cannot see behind the hub: its certificates, and the alarms of its etcd.

use std::{sync::Arc, time::Duration};

use lockkeeper_fleet::certificates::expiry_verdict;
use lockkeeper_host::{clock, node};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::warn;

use crate::{handler::FleetLockRequestHandler, secrets::ListenerSecrets};

const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(3600);
const ALARM_INTERVAL: Duration = Duration::from_secs(10);

/// Looks at the certificates again when the `secrets` were reloaded.
pub fn spawn_store_watch(
    handler: Arc<FleetLockRequestHandler>,
    secrets: watch::Receiver<Arc<ListenerSecrets>>,
) {
    tokio::spawn(watch_alarms(Arc::clone(&handler)));
    tokio::spawn(watch_certificates(handler, secrets));
}

async fn watch_certificates(
    handler: Arc<FleetLockRequestHandler>,
    mut secrets: watch::Receiver<Arc<ListenerSecrets>>,
) {
    loop {
        let mut found =
            handler.store.certificates(&node::node_ip_addresses().unwrap_or_default()).await;
        found.extend(secrets.borrow_and_update().certificates.iter().cloned());
        for dates in &mut found {
            dates.name = format!("on the hub, {}", dates.name);
        }
        if let Some(verdict) = expiry_verdict(found.clone(), clock::wall_clock_now()) {
            warn!("{}", verdict.text);
        }
        handler.certificates.send_replace(found);
        if matches!(timeout(CERTIFICATE_INTERVAL, secrets.changed()).await, Ok(Err(_))) {
            return;
        }
    }
}

/// A known alarm stays while etcd does not answer.
async fn watch_alarms(handler: Arc<FleetLockRequestHandler>) {
    loop {
        if let Ok(alarms) = handler.store.alarms().await {
            handler.alarms.send_replace(alarms);
        }
        sleep(ALARM_INTERVAL).await;
    }
}
