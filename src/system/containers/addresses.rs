//! Finds and stops a container that occupies another container's static IP address, so that the
//! executor can resolve the conflict after a boot.

use std::{collections::HashMap, time::Duration};

use bollard::{models::EndpointSettings, query_parameters::KillContainerOptionsBuilder};
use lockkeeper_workloads::address::{ContainerNetworkAttachment, find_container_occupying_address};
use tokio::time::{Instant, sleep};

use super::{EngineClient, error::ContainerError};

/// How often a container is polled while waiting for it to exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl EngineClient {
    /// Returns the names of a container's networks and volumes, and the paths that it mounts.
    pub(super) async fn list_attachments(&self, id: &str) -> Result<Vec<String>, ContainerError> {
        let found = self
            .api
            .inspect_container(id, None)
            .await
            .map_err(self.request_error_mapper("inspect a container"))?;
        let networks =
            found.network_settings.and_then(|settings| settings.networks).unwrap_or_default();
        let mounts =
            found.mounts.into_iter().flatten().filter_map(|mount| mount.name.or(mount.source));
        Ok(networks.into_keys().chain(mounts).collect())
    }

    /// Returns the container that occupies the static IP address of the container `name`, provided
    /// that the occupant has no static address itself.
    pub async fn find_static_ip_occupant(
        &self,
        name: &str,
    ) -> Result<Option<String>, ContainerError> {
        let own_networks = self
            .inspect_container_raw(name)
            .await?
            .and_then(|response| response.network_settings?.networks);
        let mut attachments = network_attachments(name, own_networks.unwrap_or_default());
        if attachments.iter().all(|place| place.static_address.is_none()) {
            return Ok(None);
        }
        for row in self.list_containers_by_status(&["running"]).await? {
            let Some(other) = row.names.and_then(|names| names.into_iter().next()) else {
                continue;
            };
            let networks = row.network_settings.and_then(|settings| settings.networks);
            attachments.extend(self::network_attachments(
                other.trim_start_matches('/'),
                networks.unwrap_or_default(),
            ));
        }
        Ok(find_container_occupying_address(&attachments, name).map(str::to_owned))
    }
}

impl EngineClient {
    /// Sends a container its stop signal, waits up to `timeout`, and returns whether the container
    /// has exited. Unlike [`Self::stop_container`], this never escalates to `SIGKILL`, and the engine does
    /// not treat the container as manually stopped.
    pub async fn terminate_container(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<bool, ContainerError> {
        let deadline = Instant::now() + timeout;
        let config = self.inspect_container_raw(name).await?.and_then(|response| response.config);
        let signal = config.and_then(|config| config.stop_signal);
        let signal = signal.filter(|signal| !signal.is_empty());
        let signal = signal.as_deref().unwrap_or("SIGTERM");
        let options = KillContainerOptionsBuilder::new().signal(signal).build();
        let result = self.api.kill_container(name, Some(options)).await;
        result.map_err(self.request_error_mapper(&format!("terminate {name}")))?;
        loop {
            if !self.inspect_container(name).await?.is_some_and(|now| now.running || now.restarting)
            {
                return Ok(true);
            }
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(EXIT_POLL_INTERVAL).await;
        }
    }
}

fn network_attachments(
    container: &str,
    networks: HashMap<String, EndpointSettings>,
) -> Vec<ContainerNetworkAttachment> {
    let non_empty = |text: Option<String>| text.filter(|text| !text.is_empty());
    let attachment = |(network, settings): (String, EndpointSettings)| ContainerNetworkAttachment {
        container: container.to_owned(),
        network,
        static_address: non_empty(settings.ipam_config.and_then(|config| config.ipv4_address)),
        address: non_empty(settings.ip_address),
    };
    networks.into_iter().map(attachment).collect()
}
