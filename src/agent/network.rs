//! The network connection: whether it is metered, as `NetworkManager` says. Where that is not there,
//! nobody knows.

use std::time::Duration;

use lockkeeper_core::error::chain;
use tokio::time::timeout;
use zbus::{Connection, fdo, names::BusName, proxy::CacheProperties};

const NETWORK_MANAGER: &str = "org.freedesktop.NetworkManager";
/// How long it may take to answer.
const LIMIT: Duration = Duration::from_secs(10);

/// `org.freedesktop.NetworkManager(5)`, as far as it is asked.
#[zbus::proxy(
    interface = "org.freedesktop.NetworkManager",
    default_service = "org.freedesktop.NetworkManager",
    default_path = "/org/freedesktop/NetworkManager"
)]
trait NetworkManager {
    #[zbus(property(emits_changed_signal = "false"))]
    fn metered(&self) -> zbus::Result<u32>;
}

/// Whether the connection that is used by default is metered. A `NetworkManager` that is not there, or that
/// cannot tell, means that it is not; it is not started for the question.
///
/// # Errors
/// Why it cannot be asked, though it is there.
pub async fn is_metered(bus: &Connection) -> Result<bool, String> {
    timeout(LIMIT, ask(bus)).await.unwrap_or_else(|_| Err("no answer".to_owned()))
}

async fn ask(bus: &Connection) -> Result<bool, String> {
    let daemon = fdo::DBusProxy::new(bus).await.map_err(|error| chain(&error))?;
    let name = BusName::try_from(NETWORK_MANAGER).map_err(|error| chain(&error))?;
    if !daemon.name_has_owner(name).await.map_err(|error| chain(&error))? {
        return Ok(false);
    }
    let manager = NetworkManagerProxy::builder(bus)
        // A cache asks for all properties.
        .cache_properties(CacheProperties::No)
        .build()
        .await
        .map_err(|error| chain(&error))?;
    let metered = manager.metered().await.map_err(|error| chain(&error))?;
    Ok(MEANS_METERED.contains(&metered))
}

/// `NM_METERED_YES` and `NM_METERED_GUESS_YES`.
const MEANS_METERED: [u32; 2] = [1, 3];
