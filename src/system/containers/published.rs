//! Reads which ports and web sites a container publishes on its host.

use std::net::{IpAddr, Ipv4Addr};

use bollard::models::HostConfig;
use lockkeeper_workloads::baseline::observed::Site;

/// Returns the host ports that a container publishes, or `any` if it uses the host network.
pub(crate) fn published_ports(host: &HostConfig) -> Vec<String> {
    if host.network_mode.as_deref() == Some("host") {
        return vec!["any".to_owned()];
    }
    let bindings =
        host.port_bindings.iter().flatten().filter_map(|(_, bindings)| bindings.as_ref());
    let mut ports: Vec<String> = bindings
        .flatten()
        .filter_map(|binding| binding.host_port.clone())
        .filter(|port| !matches!(port.as_str(), "" | "0"))
        .collect();
    ports.sort_unstable();
    ports.dedup();
    ports
}

/// Only the ports 80 and 443 are known to speak HTTP.
pub(crate) fn published_sites(host: &HostConfig) -> Vec<Site> {
    let site = |(inner, tls): (&str, bool)| {
        let binding = host.port_bindings.as_ref()?.get(inner)?.as_ref()?.first()?;
        let port = binding.host_port.as_ref()?.parse().ok().filter(|port| *port != 0)?;
        let ip = binding.host_ip.as_ref().and_then(|ip| ip.parse::<IpAddr>().ok());
        let ip = ip.filter(|ip| !ip.is_unspecified()).unwrap_or(Ipv4Addr::LOCALHOST.into());
        Some(Site { address: (ip, port).into(), tls, name: None })
    };
    [("80/tcp", false), ("443/tcp", true)].into_iter().filter_map(site).collect()
}
