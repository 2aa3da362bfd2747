//! Finds and stops a container that occupies another container's static IP address, so that the
//! executor can resolve the conflict after a boot.

use std::{collections::HashMap, time::Duration};

use bollard::{models::EndpointSettings, query_parameters::KillContainerOptionsBuilder};
use lockkeeper_core::workloads::address::{Place, holder};
use tokio::time::{Instant, sleep};

use super::{Client, error::ContainerError};

/// How often a container is polled while waiting for it to exit.
const AGAIN: Duration = Duration::from_millis(200);

impl Client {
    /// Returns the container that occupies the static IP address of the container `name`, provided
    /// that the occupant has no static address itself.
    pub async fn holder_of_address(&self, name: &str) -> Result<Option<String>, ContainerError> {
        let own = self.look(name).await?.and_then(|answer| answer.network_settings?.networks);
        let mut places = places(name, own.unwrap_or_default());
        if places.iter().all(|place| place.fixed.is_none()) {
            return Ok(None);
        }
        for row in self.list(&["running"]).await? {
            let Some(other) = row.names.and_then(|names| names.into_iter().next()) else {
                continue;
            };
            let networks = row.network_settings.and_then(|settings| settings.networks);
            places
                .extend(self::places(other.trim_start_matches('/'), networks.unwrap_or_default()));
        }
        Ok(holder(&places, name).map(str::to_owned))
    }
}

impl Client {
    /// Sends a container its stop signal, waits up to `timeout`, and returns whether the container
    /// has exited. Unlike [`Self::stop`], this never escalates to `SIGKILL`, and the engine does
    /// not treat the container as manually stopped.
    pub async fn end(&self, name: &str, limit: Duration) -> Result<bool, ContainerError> {
        let deadline = Instant::now() + limit;
        let config = self.look(name).await?.and_then(|answer| answer.config);
        let signal = config.and_then(|config| config.stop_signal);
        let signal = signal.filter(|signal| !signal.is_empty());
        let signal = signal.as_deref().unwrap_or("SIGTERM");
        let options = KillContainerOptionsBuilder::new().signal(signal).build();
        let asked = self.api.kill_container(name, Some(options)).await;
        asked.map_err(self.failed(&format!("terminate {name}")))?;
        loop {
            if !self.inspect(name).await?.is_some_and(|now| now.running || now.restarting) {
                return Ok(true);
            }
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(AGAIN).await;
        }
    }
}

fn places(container: &str, networks: HashMap<String, EndpointSettings>) -> Vec<Place> {
    let said = |text: Option<String>| text.filter(|text| !text.is_empty());
    let place = |(network, settings): (String, EndpointSettings)| Place {
        container: container.to_owned(),
        network,
        fixed: said(settings.ipam_config.and_then(|config| config.ipv4_address)),
        address: said(settings.ip_address),
    };
    networks.into_iter().map(place).collect()
}
