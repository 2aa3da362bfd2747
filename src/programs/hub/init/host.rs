//! Finds the names and addresses of the hub's machine.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use lockkeeper_host::{
    command::HostCommand,
    node::{self, NodeError},
};

/// The facts about the hub's machine that `init` needs.
#[derive(Clone, Debug)]
pub struct HubHost {
    /// Its addresses and host names. Those at which other machines most likely reach it come first.
    pub names: Vec<String>,
    /// The listen address that covers all of its addresses.
    pub any_address: IpAddr,
    /// The group of the hub's service.
    pub gid: u32,
}

impl HubHost {
    /// Inspects this machine.
    pub async fn detect(gid: u32) -> Result<Self, NodeError> {
        // Addresses come before names, which other machines may be unable to resolve.
        let mut addresses = node::node_ip_addresses()?;
        let routes = fs::read_to_string("/proc/net/route").unwrap_or_default();
        addresses.sort_by_key(|address| (address.is_ipv6(), is_in_side_network(*address, &routes)));
        let full_name =
            HostCommand::new("hostname").arg("--fqdn").with_timeout(Duration::from_secs(10));
        let full_name = full_name.output().await.ok().map(|name| name.trim().to_owned());
        let names = addresses.iter().map(IpAddr::to_string).chain(full_name);
        // The file is absent if the kernel has no IPv6.
        let is_dual_stack = fs::read_to_string("/proc/sys/net/ipv6/bindv6only")
            .is_ok_and(|value| value.trim() == "0");
        let any_address: IpAddr =
            if is_dual_stack { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        Ok(Self { names: names.chain([node::host_name()?]).collect(), any_address, gid })
    }
}

/// Returns whether `routes`, the text of `/proc/net/route`, has `address` in the network of an
/// interface without a default route, such as Docker's bridge.
fn is_in_side_network(address: IpAddr, routes: &str) -> bool {
    let IpAddr::V4(address) = address else { return false };
    let routes: Vec<(&str, u32, u32)> = routes.lines().filter_map(parse_route).collect();
    let has_default_route =
        |interface: &str| routes.iter().any(|route| (route.0, route.2) == (interface, 0));
    routes.iter().any(|&(interface, network, mask)| {
        (u32::from(address) & mask) == network && !has_default_route(interface)
    })
}

/// Returns the interface, the network and the mask of a route.
fn parse_route(line: &str) -> Option<(&str, u32, u32)> {
    let columns: Vec<&str> = line.split_whitespace().collect();
    let number =
        |column: usize| u32::from_str_radix(columns.get(column)?, 16).ok().map(u32::from_be);
    Some((*columns.first()?, number(1)?, number(7)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn a_container_bridge_is_a_side_network() {
        let routes = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
            eth0\t00000000\t0101A8C0\t0003\t0\t0\t100\t00000000\t0\t0\t0\n\
            docker0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n\
            eth0\t0001A8C0\t00000000\t0001\t0\t0\t100\t00FFFFFF\t0\t0\t0\n";
        let is_side = |address: &str| is_in_side_network(address.parse().unwrap(), routes);
        assert!(is_side("172.17.0.1"));
        assert!(!is_side("192.168.1.5"));
        assert!(!is_side("203.0.113.7"), "a cloud's /32 address has no route of its own");
    }
}
