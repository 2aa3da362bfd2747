//! Reads the machine's settings that the baseline depends on: which ports and addresses are meant
//! to last, and which other machines and names it uses.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    path::Path,
};

use lockkeeper_config::settings::{Settings, Strategy};
use lockkeeper_core::glob::matches_any_glob;
use lockkeeper_host::config_lines::read_lines_without_comments;
use lockkeeper_inspect::directory::{SSSD_CONFIGURATION, find_domains};
use lockkeeper_workloads::{
    baseline::{
        BaselineFact,
        observed::{
            ListeningSocket, NetworkProbeTargets, NetworkState, Port, SSH_UNITS, TransportProtocol,
            WITNESS_PORT,
        },
        select::PortAndAddressSettings,
        zones::{ZONE_CONFIGURATION, find_zones},
    },
    cluster::ClusterManagers,
    record::WorkloadRecord,
};
use url::{Host, Url};

use crate::context::ExecutorContext;

/// The configuration of ifupdown, netplan, systemd-networkd, `NetworkManager` and dhcpcd.
const NETWORK_CONFIGURATION: [&str; 6] = [
    "etc/network/interfaces",
    "etc/network/interfaces.d",
    "etc/netplan",
    "etc/systemd/network",
    "etc/NetworkManager/system-connections",
    "etc/dhcpcd.conf",
];
/// systemd-resolved lists the real name servers in the first file, and itself in the second.
const RESOLVER_FILES: [&str; 2] = ["run/systemd/resolve/resolv.conf", "etc/resolv.conf"];
const APT_SOURCES: [&str; 2] = ["etc/apt/sources.list", "etc/apt/sources.list.d"];
/// One name that resolves is enough.
const MAX_DNS_NAMES_TO_PROBE: usize = 3;

/// Queries to systemd are slow, so they are made only where `network` needs them.
pub(super) async fn read_network_settings(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    network: &NetworkState,
) -> PortAndAddressSettings {
    let root = &context.config_root;
    let mut socket_units =
        read_socket_unit_ports(context, record, |unit| SSH_UNITS.contains(&unit)).await;
    let is_unexplained = |listener: &ListeningSocket| {
        matches!(listener.unit.as_str(), "" | "init.scope")
            && !socket_units.contains_key(&listener.port)
    };
    if network.listeners.iter().any(is_unexplained) {
        socket_units = read_socket_unit_ports(context, record, |_| true).await;
    }
    let configured_addresses = read_configured_addresses(root);
    // A cluster manager matters only if no file tells the static addresses.
    let has_cluster_manager = configured_addresses.is_empty()
        && context.cluster_managers().await != ClusterManagers::default();
    PortAndAddressSettings {
        well_known_ports: read_well_known_ports(root),
        socket_units,
        configured_addresses,
        has_cluster_manager,
    }
}

/// Returns the ports of the recorded socket units whose names pass `is_wanted`.
async fn read_socket_unit_ports(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    is_wanted: fn(&str) -> bool,
) -> BTreeMap<Port, String> {
    let sockets = record.units.iter().filter(|unit| unit.name.rsplit('.').next() == Some("socket"));
    let mut units = BTreeMap::new();
    for unit in sockets.filter(|unit| is_wanted(&unit.name)) {
        let ports = context.systemd.socket_ports(&unit.name).await.unwrap_or_default();
        units.extend(ports.into_iter().map(|port| (port, unit.name.clone())));
    }
    units
}

fn read_well_known_ports(root: &Path) -> BTreeSet<Port> {
    parse_etc_services_ports(&read_lines_without_comments(root, &["etc/services"]))
}

/// Returns the addresses that the network's configuration files give this machine.
pub(super) fn read_configured_addresses(root: &Path) -> BTreeSet<IpAddr> {
    find_ip_addresses_in_lines(&read_lines_without_comments(root, &NETWORK_CONFIGURATION))
}

/// Returns the probes to make before an update. Those of ignored facts are left out, so that
/// `verify.ignore` also stops their connections.
pub(super) async fn pre_update_network_probes(
    context: &ExecutorContext,
    config: &Settings,
    record: &WorkloadRecord,
) -> NetworkProbeTargets {
    let root = &context.config_root;
    let is_wanted = |name: &str| !matches_any_glob(&config.verify.ignore, name);
    let lock = match config.strategy {
        Strategy::EtcdLock => config.etcd.endpoints.clone(),
        Strategy::FleetLock => vec![config.fleet_lock.url.clone()],
        Strategy::Off | Strategy::Reboot => Vec::new(),
    };
    let lock: Vec<Url> = lock.iter().filter_map(|url| url.parse().ok()).collect();
    let channel = config.channel.iter().flat_map(|channel| channel.urls.iter().cloned());
    let sources = read_lines_without_comments(root, &APT_SOURCES);
    let archives = sources.iter().flat_map(|line| line.split_whitespace());
    let archives = archives.filter(|word| word.starts_with("http"));
    let mut names = Vec::new();
    for url in
        lock.iter().cloned().chain(channel).chain(archives.filter_map(|url| url.parse().ok()))
    {
        if let Some(Host::Domain(name)) = url.host()
            && name.contains('.')
            && is_wanted(&format!("dns {name}"))
            && !names.iter().any(|known| known == name)
        {
            names.push(name.to_owned());
        }
    }
    names.truncate(MAX_DNS_NAMES_TO_PROBE);
    let resolvers = read_lines_without_comments(root, &RESOLVER_FILES);
    let listed = resolvers.iter().filter_map(|line| line.strip_prefix("nameserver"));
    let name_servers: BTreeSet<IpAddr> = listed.filter_map(|ip| ip.trim().parse().ok()).collect();
    let ssh = read_socket_unit_ports(context, record, |unit| SSH_UNITS.contains(&unit)).await;
    let udp = read_well_known_ports(root)
        .into_iter()
        .filter(|port| port.transport == TransportProtocol::Udp);
    let endpoint =
        |url: &Url| Some(format!("{}:{}", url.host_str()?, url.port_or_known_default()?));
    let mut probes = NetworkProbeTargets {
        discover: true,
        udp_ports: udp.map(|port| port.number).collect(),
        ssh_ports: ssh.keys().map(|port| port.number).collect(),
        names,
        ignore: config.verify.ignore.clone(),
        ..NetworkProbeTargets::default()
    };
    probes.zones = find_zones(&read_lines_without_comments(root, &ZONE_CONFIGURATION));
    probes.zones.retain(|zone| is_wanted(&format!("zone {zone}")));
    if is_wanted(BaselineFact::DIRECTORY_NAME) {
        probes.directory_domains =
            find_domains(&read_lines_without_comments(root, &SSSD_CONFIGURATION));
    }
    if is_wanted(BaselineFact::CONNECTIVITY_NAME) {
        probes.lock = lock.iter().filter_map(endpoint).collect();
        probes.witnesses =
            name_servers.iter().map(|server| SocketAddr::new(*server, WITNESS_PORT)).collect();
    }
    NetworkProbeTargets { name_servers: name_servers.into_iter().collect(), ..probes }
}

/// Parses lines of `/etc/services`, such as `http 80/tcp www`.
fn parse_etc_services_ports(lines: &[String]) -> BTreeSet<Port> {
    let parse = |line: &String| {
        let (number, transport) = line.split_whitespace().nth(1)?.split_once('/')?;
        let transport = match transport {
            "tcp" => TransportProtocol::Tcp,
            "udp" => TransportProtocol::Udp,
            _ => return None,
        };
        Some(Port { number: number.parse().ok()?, transport })
    };
    lines.iter().filter_map(parse).collect()
}

/// Returns the machine's own addresses in the lines, whatever the file's format is. Unlike gateways
/// and name servers, they have a prefix length, or follow ifupdown's keyword `address`.
fn find_ip_addresses_in_lines(lines: &[String]) -> BTreeSet<IpAddr> {
    let is_separator =
        |character: char| !character.is_ascii_hexdigit() && !".:/".contains(character);
    let words = lines.iter().flat_map(|line| line.split(is_separator));
    let with_prefix = words.filter_map(|word| Some(word.split_once('/')?.0));
    let of_ifupdown = lines.iter().filter_map(|line| line.strip_prefix("address").map(str::trim));
    with_prefix.chain(of_ifupdown).filter_map(|address| address.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_found_in_each_configuration_format() {
        let lines = [
            "address 192.0.2.1",
            "DNS=192.0.2.53",
            "Address=2001:db8::2/64",
            "addresses: [192.0.2.3/24, \"2001:db8::4/64\"]",
            "address1=192.0.2.5/24,192.0.2.6",
        ];
        assert_eq!(find_ip_addresses_in_lines(&lines.map(str::to_owned)).len(), 5);
    }

    #[test]
    fn commented_services_do_not_count() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("services"), "http 80/tcp www\n# old 81/tcp\nzip 6/ddp\n")
            .unwrap();
        assert_eq!(
            parse_etc_services_ports(&read_lines_without_comments(root.path(), &["services"])),
            [Port::tcp(80)].into()
        );
    }
}
