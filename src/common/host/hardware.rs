//! Reads the machine's MAC addresses. They are not copied with a disk, so they distinguish a
//! machine from its clones.

use std::{collections::BTreeSet, fs, path::Path};

/// Values of the sysfs attribute `addr_assign_type`, which says where a MAC address came from.
const MAC_ASSIGN_TYPE_PERMANENT: &str = "0";
const MAC_ASSIGN_TYPE_USERSPACE: &str = "3";

/// Returns the stable MAC addresses of the interfaces in `interfaces` (`/sys/class/net`).
/// `container` is the type of container that this system runs in. Addresses that may change at boot
/// are omitted, or the machine would mistake itself for a clone after an update.
#[must_use]
pub fn stable_mac_addresses(interfaces: &Path, container: Option<&str>) -> BTreeSet<String> {
    // These container managers keep a container's MAC address. Docker and Podman choose a new one
    // at each start.
    let managed = matches!(container, Some("systemd-nspawn" | "lxc" | "lxc-libvirt"));
    let entries = fs::read_dir(interfaces).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| stable_mac_of_interface(&entry.path(), managed))
        .filter(|address| address.bytes().any(|digit| !b"0:".contains(&digit)))
        .collect()
}

fn stable_mac_of_interface(interface: &Path, in_managed_container: bool) -> Option<String> {
    let has = |name: &str| interface.join(name).exists();
    let read = |name: &str| Some(fs::read_to_string(interface.join(name)).ok()?.trim().to_owned());
    let assigned = read("addr_assign_type")?;
    if !has("device") {
        // Accept only this container's end of a veth pair. The veth interfaces of nested containers
        // belong to a bridge.
        let is_uplink = read("iflink")? != read("ifindex")? && !has("master");
        let is_stable = in_managed_container && is_uplink && assigned == MAC_ASSIGN_TYPE_USERSPACE;
        return read("address").filter(|_| is_stable);
    }
    // A bond overwrites the addresses of its members.
    let address = read("bonding_slave/perm_hwaddr")
        .or_else(|| read("address").filter(|_| assigned == MAC_ASSIGN_TYPE_PERMANENT))?;
    // The boot loaders of single-board computers, and SR-IOV drivers, report random addresses as
    // permanent.
    let may_be_random = has("device/of_node") || has("device/physfn");
    (!(may_be_random && is_locally_administered_mac(&address))).then_some(address)
}

fn is_locally_administered_mac(address: &str) -> bool {
    let first = address.get(..2).and_then(|octet| u8::from_str_radix(octet, 16).ok());
    first.is_some_and(|octet| octet & 0b10 != 0)
}
