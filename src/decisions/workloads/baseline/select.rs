//! Chooses the facts of the baseline from the measurements before an update. It leaves out
//! whatever may change by itself, because a false alarm rolls back a good update.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use lockkeeper_core::{glob::matches_any_glob, packages::plan::Plan};

use super::{
    BaselineFact,
    observed::{
        BaselineMeasurements, InterfaceAddress, ListeningSocket, NetworkState, Port, SSH_UNITS,
        TestContainerOutcome, TransportProtocol, answering_addresses,
    },
};
use crate::{
    record::{RecordedUnit, WorkloadRecord},
    restore_policy::RestoreMode,
};

/// Units that open ports for jobs, or for roles that may move to another machine. A container
/// that runs has its published ports, so the engines' own need no check.
const UNITS_WITH_TRANSIENT_PORTS: [&str; 21] = [
    "cron.service",
    "anacron.service",
    "atd.service",
    "gitlab-runner.service",
    "actions.runner.*",
    "jenkins*",
    "docker.service",
    "snap.docker.*",
    "containerd.service",
    "podman.service",
    "kubelet.service",
    "k3s*",
    "k0s*",
    "rke2*",
    "snap.microk8s.*",
    "nomad.service",
    "pacemaker.service",
    "keepalived.service",
    "patroni*",
    "*zookeeper*",
    "ceph*",
];

const FIRST_DEFAULT_EPHEMERAL_PORT: u16 = 32768;

/// The ports of DHCP clients, which are open only in some states of a lease.
const CLIENT_UDP_PORTS: [u16; 2] = [68, 546];

/// The packages whose update can keep containers from starting, or cut off their network.
const CONTAINER_STACK_PACKAGES: [&str; 20] = [
    "docker*",
    "moby*",
    "containerd*",
    "runc",
    "crun",
    "podman*",
    "conmon",
    "passt",
    "slirp4netns",
    "rootlesskit",
    "uidmap",
    "netavark",
    "aardvark-dns",
    "libseccomp*",
    "apparmor",
    "nftables",
    "iptables*",
    "netfilter-persistent",
    "ufw",
    "firewalld",
];

/// Returns whether the plan updates a container engine, its runtime or the firewall.
#[must_use]
pub fn changes_container_stack(plan: &Plan) -> bool {
    let globs = CONTAINER_STACK_PACKAGES.map(str::to_owned);
    plan.packages.iter().any(|package| matches_any_glob(&globs, &package.name))
}

/// The machine's settings that tell lasting ports and addresses from passing ones.
#[derive(Clone, Debug)]
pub struct PortAndAddressSettings {
    /// The ports that `/etc/services` names.
    pub well_known_ports: BTreeSet<Port>,
    /// The ports of the recorded socket units. Their sockets may be in the cgroup of systemd.
    pub socket_units: BTreeMap<Port, String>,
    /// The addresses that the network's configuration files mention.
    pub configured_addresses: BTreeSet<IpAddr>,
    /// A cluster manager moves addresses between machines.
    pub has_cluster_manager: bool,
}

/// Returns the facts that hold now, except those whose names match `ignore`.
#[must_use]
pub fn select_baseline_facts(
    now: &BaselineMeasurements,
    record: &WorkloadRecord,
    settings: &PortAndAddressSettings,
    ignore: &[String],
) -> Vec<BaselineFact> {
    let network = &now.network;
    let mut facts = port_facts(network, record, settings);
    let families: BTreeSet<_> = network.routes.iter().map(|route| route.family).collect();
    facts.extend(families.into_iter().map(|family| BaselineFact::DefaultRoute { family }));
    let addresses =
        network.addresses.iter().filter(|address| is_static_address(address, network, settings));
    facts.extend(addresses.map(|address| BaselineFact::Address { address: address.address }));
    // Without another machine to ask, a failure could not be told from an outage.
    let name = network.names.iter().find(|(_, lookup)| {
        lookup.error.is_none() && (!lookup.servers.is_empty() || lookup.host.is_some())
    });
    facts.extend(name.map(|(name, lookup)| BaselineFact::Dns {
        name: name.clone(),
        servers: lookup.servers.clone(),
        host: lookup.host,
    }));
    facts.extend(
        now.broken_login_modules
            .iter()
            .map(|broken| BaselineFact::LoginModules { broken: broken.keys().cloned().collect() }),
    );
    facts.extend(network.zones.iter().filter_map(|(name, unit)| {
        let owner = required_workload_of_unit(record, unit.as_ref()?)?;
        Some(BaselineFact::Zone { name: name.clone(), owner })
    }));
    facts.extend(connectivity_fact(network));
    for (&engine, result) in &now.containers {
        if !matches!(result, TestContainerOutcome::NotStarted(_)) {
            facts.push(BaselineFact::ContainerStart { engine });
        }
        let witness = network.answering_witnesses().next();
        let witness = witness.filter(|_| *result == TestContainerOutcome::Connected);
        facts.extend(witness.map(|witness| BaselineFact::ContainerNetwork { engine, witness }));
    }
    let started = now.user_containers.iter().filter(|(_, result)| result.is_ok());
    facts.extend(started.map(|((user, engine), _)| BaselineFact::UserContainerStart {
        user: user.clone(),
        engine: *engine,
    }));
    let passed = now.config_tests.iter().filter(|(_, result)| result.is_ok());
    facts.extend(passed.map(|(unit, _)| BaselineFact::ConfigTest { unit: unit.clone() }));
    facts.retain(|fact| !matches_any_glob(ignore, &fact.name()));
    facts
}

fn port_facts(
    network: &NetworkState,
    record: &WorkloadRecord,
    settings: &PortAndAddressSettings,
) -> Vec<BaselineFact> {
    let transient = UNITS_WITH_TRANSIENT_PORTS.map(str::to_owned);
    let mut ports = BTreeMap::<(Port, String), bool>::new();
    for listener in &network.listeners {
        let socket_unit = settings.socket_units.get(&listener.port);
        let owner = required_workload_of_unit(record, &listener.unit)
            .or_else(|| required_workload_of_unit(record, socket_unit?));
        let Some(owner) = owner.filter(|owner| !matches_any_glob(&transient, owner)) else {
            continue;
        };
        let counts = if SSH_UNITS.contains(&owner.as_str()) {
            // The other ports of an SSH server are forwarded for sessions.
            network.ssh.get(&listener.port.number).is_some_and(Result::is_ok)
        } else {
            socket_unit.is_some() || is_lasting_server_socket(listener, network, settings)
        };
        if counts {
            *ports.entry((listener.port, owner)).or_default() |= listener.is_non_loopback();
        }
    }
    let (mut facts, port_counts) = (Vec::new(), count_tcp_ports(network, record));
    for ((port, owner), public) in ports {
        if SSH_UNITS.contains(&owner.as_str()) {
            facts.push(BaselineFact::Ssh { port: port.number, owner: owner.clone() });
        }
        if port == Port::tcp(port.number)
            && network.mail.get(&port.number).is_some_and(Result::is_ok)
        {
            facts.push(BaselineFact::Mail { port: port.number, owner: owner.clone() });
        }
        let well_known = settings.well_known_ports.contains(&port);
        let owner_ports = port_counts.get(&owner).copied().unwrap_or_default();
        facts.push(BaselineFact::Port { port, owner, public, well_known, owner_ports });
    }
    facts
}

/// Returns the recorded services whose sockets and sites belong in the baseline.
pub fn lasting_services(record: &WorkloadRecord) -> impl Iterator<Item = &RecordedUnit> {
    let transient = UNITS_WITH_TRANSIENT_PORTS.map(str::to_owned);
    record.units.iter().filter(move |unit| {
        // systemd renames its own sockets from one version to the next.
        unit.program.is_some()
            && required_workload_of_unit(record, &unit.name).is_some()
            && !matches_any_glob(&transient, &unit.name)
            && !unit.name.starts_with("systemd-")
    })
}

/// Returns how many different TCP ports each required workload has open.
pub(super) fn count_tcp_ports(
    network: &NetworkState,
    record: &WorkloadRecord,
) -> BTreeMap<String, usize> {
    let tcp = network.listeners.iter().filter(|listener| {
        listener.port.transport == TransportProtocol::Tcp && listener.backlog > 1
    });
    let open: BTreeSet<_> = tcp.map(|listener| (listener.unit.as_str(), listener.port)).collect();
    let mut counts = BTreeMap::new();
    for owner in open.into_iter().filter_map(|(unit, _)| required_workload_of_unit(record, unit)) {
        *counts.entry(owner).or_default() += 1;
    }
    counts
}

/// Returns the name of the required workload whose processes run in the cgroup of `unit`.
pub(super) fn required_workload_of_unit(record: &WorkloadRecord, unit: &str) -> Option<String> {
    let id = unit.strip_suffix(".scope").and_then(|scope| scope.split_once('-'));
    if let Some(("docker" | "libpod", id)) = id {
        let container = record.containers.iter().find(|container| container.id == id)?;
        let required = container.restore == RestoreMode::Required && !container.in_restart_loop;
        return required.then(|| container.to_string());
    }
    let unit = record.unit(unit)?;
    (unit.restore == RestoreMode::Required && !unit.in_restart_loop).then(|| unit.name.clone())
}

/// Returns whether a socket looks like that of a server, which will have the same port again.
fn is_lasting_server_socket(
    listener: &ListeningSocket,
    network: &NetworkState,
    settings: &PortAndAddressSettings,
) -> bool {
    let Port { number, transport } = listener.port;
    let is_well_known = settings.well_known_ports.contains(&listener.port);
    let is_ephemeral =
        network.ephemeral_ports.as_ref().is_some_and(|range| range.contains(&number));
    match transport {
        // A backlog of 1 is for a single connection, such as a transfer of passive FTP. Busy
        // servers widen the ephemeral range until it includes the ports of their databases.
        TransportProtocol::Tcp => {
            listener.backlog > 1
                && (!is_ephemeral || (is_well_known && number < FIRST_DEFAULT_EPHEMERAL_PORT))
        }
        // Clients of UDP bind random ports of the whole range.
        TransportProtocol::Udp => {
            is_well_known && !is_ephemeral && !CLIENT_UDP_PORTS.contains(&number)
        }
    }
}

/// Returns whether an address is statically configured. The kernel does not tell such addresses
/// from floating ones and those of container bridges, so it must be in a configuration file, or be
/// the primary IPv4 address of the uplink.
fn is_static_address(
    own: &InterfaceAddress,
    network: &NetworkState,
    settings: &PortAndAddressSettings,
) -> bool {
    let on_same_link =
        |other: &&InterfaceAddress| other.interface == own.interface && other.address.is_ipv4();
    let is_primary = network.routes.iter().any(|route| route.interface == own.interface)
        && network.addresses.iter().find(on_same_link) == Some(own);
    // The peer of a tunnel or a dial-up link assigns its address.
    let is_assigned = ["ppp", "tun", "wwan"].iter().any(|kind| own.interface.starts_with(kind));
    !own.expires
        && (settings.configured_addresses.contains(&own.address)
            || (is_primary
                && !is_assigned
                && !settings.has_cluster_manager
                && !is_renumbered(own.address, &settings.configured_addresses)))
}

/// Returns whether the network's configuration files now have other addresses instead of `address`.
#[must_use]
pub fn is_renumbered(address: IpAddr, configured: &BTreeSet<IpAddr>) -> bool {
    !configured.is_empty() && !configured.contains(&address)
}

/// A witness on a machine of the lock store fails together with the store, and so proves nothing.
fn connectivity_fact(network: &NetworkState) -> Option<BaselineFact> {
    let lock: Vec<_> = answering_addresses(&network.lock).collect();
    let mut witnesses: Vec<_> = network.answering_witnesses().collect();
    witnesses.retain(|witness| network.lock.keys().all(|store| store.ip() != witness.ip()));
    // Without a lock store, silent name servers alone are just an outage of DNS.
    let is_gateway = |witness: &SocketAddr| {
        network.routes.iter().any(|route| route.gateway == Some(witness.ip()))
    };
    (!lock.is_empty() || witnesses.iter().any(is_gateway))
        .then_some(BaselineFact::Connectivity { lock, witnesses })
}
