//! Watches the hub's certificates. The machines fetch their dates, and warn.

use std::{sync::Arc, time::Duration};

use lockkeeper_config::hub::HubSettings;
use lockkeeper_fleet::certificates::{CertificateDates, expiry_verdict};
use lockkeeper_host::{clock, node};
use lockkeeper_lock::expiry::{dates_of_ca_file, dates_of_file};
use tokio::{sync::watch, time::timeout};
use tracing::warn;

use crate::{handler::FleetLockRequestHandler, secrets::ListenerSecrets};

const INTERVAL: Duration = Duration::from_secs(3600);

/// Looks again when the `secrets` were reloaded.
pub fn spawn_certificate_watch(
    hub: &HubSettings,
    handler: Arc<FleetLockRequestHandler>,
    mut secrets: watch::Receiver<Arc<ListenerSecrets>>,
) {
    let hub = hub.clone();
    tokio::spawn(async move {
        loop {
            let mut found =
                handler.store.certificates(&node::node_ip_addresses().unwrap_or_default()).await;
            found.extend(dates_of_own_files(&hub));
            for dates in &mut found {
                dates.name = format!("on the hub, {}", dates.name);
            }
            if let Some(verdict) = expiry_verdict(found.clone(), clock::wall_clock_now()) {
                warn!("{}", verdict.text);
            }
            handler.certificates.send_replace(found);
            if matches!(timeout(INTERVAL, secrets.changed()).await, Ok(Err(_))) {
                return;
            }
        }
    });
}

fn dates_of_own_files(hub: &HubSettings) -> Vec<CertificateDates> {
    let mut found = Vec::new();
    for tls in hub.tls.iter().chain(&hub.page_tls()) {
        found.extend(dates_of_file("the certificate", &tls.cert_file, None));
        found.extend(tls.client_ca_file.iter().flat_map(|file| dates_of_ca_file(file)));
    }
    found
}
