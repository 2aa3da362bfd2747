//! The network connection: whether it is metered, as `NetworkManager` says. Where that is not there,
//! nobody knows.

use std::time::Duration;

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

/// Why `NetworkManager` cannot be asked.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// It did not answer in time.
    #[error("no answer")]
    Timeout,
    /// The bus cannot say whether it runs.
    #[error(transparent)]
    Bus(#[from] fdo::Error),
    /// The call failed.
    #[error(transparent)]
    Call(#[from] zbus::Error),
}

/// Whether the connection that is used by default is metered. A `NetworkManager` that is not there, or that
/// cannot tell, means that it is not; it is not started for the question.
///
/// # Errors
/// Why it cannot be asked, though it is there.
pub async fn is_metered(bus: &Connection) -> Result<bool, NetworkError> {
    timeout(LIMIT, ask(bus)).await.unwrap_or(Err(NetworkError::Timeout))
}

async fn ask(bus: &Connection) -> Result<bool, NetworkError> {
    let daemon = fdo::DBusProxy::new(bus).await?;
    let name = BusName::try_from(NETWORK_MANAGER)?;
    if !daemon.name_has_owner(name).await? {
        return Ok(false);
    }
    let manager = NetworkManagerProxy::builder(bus)
        // A cache asks for all properties.
        .cache_properties(CacheProperties::No)
        .build()
        .await?;
    let metered = manager.metered().await?;
    Ok(MEANS_METERED.contains(&metered))
}

/// `NM_METERED_YES` and `NM_METERED_GUESS_YES`.
const MEANS_METERED: [u32; 2] = [1, 3];
