//! Asks `NetworkManager` whether the network connection is metered, so that downloads can be
//! postponed. Without `NetworkManager` this cannot be detected.

use std::time::Duration;

use tokio::time::timeout;
use zbus::{Connection, fdo, names::BusName, proxy::CacheProperties};

const NETWORK_MANAGER_BUS_NAME: &str = "org.freedesktop.NetworkManager";
const METERED_QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The part of `org.freedesktop.NetworkManager(5)` that the agent uses.
#[zbus::proxy(
    interface = "org.freedesktop.NetworkManager",
    default_service = "org.freedesktop.NetworkManager",
    default_path = "/org/freedesktop/NetworkManager"
)]
trait NetworkManager {
    #[zbus(property(emits_changed_signal = "false"))]
    fn metered(&self) -> zbus::Result<u32>;
}

/// Why the query to `NetworkManager` failed.
#[derive(Debug, thiserror::Error)]
pub enum MeteredQueryError {
    #[error("no answer")]
    Timeout,
    /// The bus daemon could not report whether `NetworkManager` is running.
    #[error(transparent)]
    Bus(#[from] fdo::Error),
    /// Reading the `Metered` property failed.
    #[error(transparent)]
    Call(#[from] zbus::Error),
}

/// Returns whether the default connection is metered. Returns `false` if `NetworkManager` is not
/// running or does not know. Does not start `NetworkManager`.
pub async fn is_connection_metered(bus: &Connection) -> Result<bool, MeteredQueryError> {
    timeout(METERED_QUERY_TIMEOUT, query_connection_metered(bus))
        .await
        .unwrap_or(Err(MeteredQueryError::Timeout))
}

async fn query_connection_metered(bus: &Connection) -> Result<bool, MeteredQueryError> {
    let daemon = fdo::DBusProxy::new(bus).await?;
    let name = BusName::try_from(NETWORK_MANAGER_BUS_NAME)?;
    if !daemon.name_has_owner(name).await? {
        return Ok(false);
    }
    let manager = NetworkManagerProxy::builder(bus)
        // Caching would fetch all properties.
        .cache_properties(CacheProperties::No)
        .build()
        .await?;
    let metered = manager.metered().await?;
    Ok(NM_METERED_VALUES.contains(&metered))
}

/// `NM_METERED_YES` and `NM_METERED_GUESS_YES`.
const NM_METERED_VALUES: [u32; 2] = [1, 3];
