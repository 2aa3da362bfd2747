//! Asks timedated whether the system clock is synchronised.

use zbus::proxy::CacheProperties;

use super::{Systemd, SystemdError, proxies::TimedateProxy, wrap_dbus_call_error};

impl Systemd {
    /// Returns whether the kernel considers the clock synchronised, whichever program keeps it so.
    /// Needs no privileges.
    pub async fn is_clock_synchronised(&self) -> Result<bool, SystemdError> {
        let timedate = TimedateProxy::builder(&self.bus)
            // Caching would fetch all properties, and some of those need more than a query to the
            // kernel.
            .cache_properties(CacheProperties::No)
            .build()
            .await
            .map_err(wrap_dbus_call_error("the connection to timedated"))?;
        timedate.ntp_synchronized().await.map_err(wrap_dbus_call_error("reading NTPSynchronized"))
    }
}
