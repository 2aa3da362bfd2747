//! Asks systemd-machined for the systemd-nspawn containers and virtual machines on this host, to
//! find those that would not come back after a reboot.

use lockkeeper_api::error::is_dbus_error_named;
use lockkeeper_workloads::boot::GuestMachine;
use zbus::{OwnedObjectPath, proxy::CacheProperties};

use super::{
    Systemd, SystemdError, proxies::MachinesProxy, unless_object_is_gone, wrap_dbus_call_error,
};

impl Systemd {
    /// Returns the running guests that nothing would start again after a reboot. The list is empty
    /// if machined is not available.
    pub async fn manually_started_guests(&self) -> Result<Vec<GuestMachine>, SystemdError> {
        let machined = MachinesProxy::builder(&self.bus).cache_properties(CacheProperties::No);
        let machined =
            machined.build().await.map_err(wrap_dbus_call_error("the connection to machined"))?;
        let rows = match machined.list_machines().await {
            Err(error) if is_machined_absent(&error) => return Ok(Vec::new()),
            rows => rows.map_err(wrap_dbus_call_error("ListMachines"))?,
        };
        let mut found = Vec::new();
        for (name, class, service, path) in rows {
            let why = if service == "systemd-nspawn" {
                "started by hand (systemd-nspawn)"
            } else if class == "vm" && !service.starts_with("libvirt") {
                "a virtual machine that is not run by any service"
            } else {
                // The baseline has the guests of libvirt and LXC.
                continue;
            };
            let read = self.guest_unit_name(&path).await;
            let unit = unless_object_is_gone(read, format!("reading machine {name}"))?;
            if unit.is_some_and(|unit| !unit.ends_with(".service")) {
                found.push(GuestMachine { name, why });
            }
        }
        Ok(found)
    }

    async fn guest_unit_name(&self, path: &OwnedObjectPath) -> zbus::Result<String> {
        let proxy = self.properties_proxy("org.freedesktop.machine1", path).await?;
        proxy.get("org.freedesktop.machine1.Machine", "Unit").await?.try_into()
    }
}

/// Returns whether the error means that machined is not installed or is masked.
fn is_machined_absent(error: &zbus::Error) -> bool {
    let names = ["ServiceUnknown", "NameHasNoOwner", "UnitMasked", "NoSuchUnit"];
    names.into_iter().any(|name| is_dbus_error_named(error, name))
}
