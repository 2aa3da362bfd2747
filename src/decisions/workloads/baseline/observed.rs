//! The measurements behind the baseline's facts, and the request that says which to make. The
//! executor has no network, so both pass as JSON between it and an unprivileged helper.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::RangeInclusive,
};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::guest::{Guest, GuestManager};
pub use super::site::Site;
use crate::{container::ContainerEngine, process::Process};

/// The units that are SSH servers. Only their ports get a banner probe.
pub const SSH_UNITS: [&str; 5] =
    ["ssh.service", "sshd.service", "ssh.socket", "sshd.socket", "dropbear.service"];
pub const SSSD_UNIT: &str = "sssd.service";
/// The ports of SMTP, POP3 and IMAP.
pub const MAIL_PORTS: [u16; 7] = [25, 110, 143, 465, 587, 993, 995];
/// Those of them on which the client begins, with TLS.
pub const TLS_MAIL_PORTS: [u16; 3] = [465, 993, 995];
/// Witnesses are probed on the port of DNS. A refused connection is an answer, too.
pub const WITNESS_PORT: u16 = 53;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TransportProtocol {
    Tcp,
    Udp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Port {
    pub number: u16,
    pub transport: TransportProtocol,
}

impl Port {
    #[must_use]
    pub const fn tcp(number: u16) -> Self {
        Self { number, transport: TransportProtocol::Tcp }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let transport = if self.transport == TransportProtocol::Tcp { "tcp" } else { "udp" };
        write!(f, "{}/{transport}", self.number)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IpFamily {
    Ipv4,
    Ipv6,
}

impl fmt::Display for IpFamily {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Ipv4 { "IPv4" } else { "IPv6" })
    }
}

/// A listening TCP socket, or an unconnected UDP socket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListeningSocket {
    pub port: Port,
    pub address: IpAddr,
    pub backlog: u32,
    /// The system unit in whose cgroup the socket was created. Empty if that is unknown.
    pub unit: String,
}

impl ListeningSocket {
    #[must_use]
    pub fn is_non_loopback(&self) -> bool {
        !self.address.to_canonical().is_loopback()
    }

    /// Returns the address at which a process on this machine reaches the socket.
    #[must_use]
    pub fn local_connect_address(&self) -> SocketAddr {
        let address = match self.address {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            address => address,
        };
        SocketAddr::new(address, self.port.number)
    }
}

/// An address of global scope on one of the machine's interfaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfaceAddress {
    pub address: IpAddr,
    pub interface: String,
    /// Whether the address has a limited lifetime, as those from DHCP and router advertisements do.
    pub expires: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultRoute {
    pub family: IpFamily,
    pub interface: String,
    pub gateway: Option<IpAddr>,
}

/// The result of a TCP connection attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TcpReachability {
    /// The connection was accepted or refused, so packets pass in both directions.
    Answered,
    Silent,
    /// This machine has no route to the address.
    NoRoute,
}

/// The result of resolving a host name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostLookupResult {
    /// The error of the machine's own resolver, if it failed.
    pub error: Option<String>,
    /// The name servers that resolve the name when they are queried directly.
    pub servers: Vec<IpAddr>,
    /// An address of the name that answers. It is sought only if all name servers are on this machine.
    #[serde(default)]
    pub host: Option<SocketAddr>,
}

/// The connections that the helper is to make. It lists sockets, addresses and routes in any case.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkProbeTargets {
    /// Set before the update: also probe the gateways, the ports of [`SSH_UNITS`], and the [`MAIL_PORTS`].
    pub discover: bool,
    /// `verify.ignore`: no connection is made to discover an ignored fact.
    pub ignore: Vec<String>,
    /// The UDP ports to report. A media server may have tens of thousands of others.
    pub udp_ports: BTreeSet<u16>,
    pub ssh_ports: BTreeSet<u16>,
    pub mail_ports: BTreeSet<u16>,
    /// The lock store's endpoints, as `HOST:PORT`.
    pub lock: Vec<String>,
    pub witnesses: Vec<SocketAddr>,
    pub names: Vec<String>,
    pub name_servers: Vec<IpAddr>,
    /// The zones to ask the machine's own name servers for.
    pub zones: Vec<String>,
    /// The domains to ask sssd about.
    pub directory_domains: Vec<String>,
    /// The LDAP server to which sssd was connected.
    pub directory_server: Option<SocketAddr>,
}

/// The state of sssd's connections after a lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryState {
    /// One of the LDAP servers to which it is connected.
    pub server: Option<SocketAddr>,
    /// It has no connection, although the probed server accepts one.
    pub is_cut_off: bool,
}

/// The state of the machine's network, and the results of [`NetworkProbeTargets`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkState {
    pub listeners: Vec<ListeningSocket>,
    pub ephemeral_ports: Option<RangeInclusive<u16>>,
    /// In the kernel's order, in which an interface's primary IPv4 address comes first.
    pub addresses: Vec<InterfaceAddress>,
    pub routes: Vec<DefaultRoute>,
    /// For each probed port, the error if no SSH banner arrived.
    pub ssh: BTreeMap<u16, Result<(), String>>,
    /// The same for the greetings of mail servers.
    pub mail: BTreeMap<u16, Result<(), String>>,
    pub names: BTreeMap<String, HostLookupResult>,
    /// For each probed zone, the unit that has answered with authority.
    pub zones: BTreeMap<String, Option<String>>,
    pub directory: DirectoryState,
    pub lock: BTreeMap<SocketAddr, TcpReachability>,
    pub witnesses: BTreeMap<SocketAddr, TcpReachability>,
}

impl NetworkState {
    /// Returns whether `address` belongs to another machine.
    #[must_use]
    pub fn is_remote(&self, address: IpAddr) -> bool {
        !address.is_loopback() && self.addresses.iter().all(|local| local.address != address)
    }

    /// Describes the servers that do not greet the machine itself, so that no update of theirs can be checked.
    #[must_use]
    pub fn describe_silent_servers(&self) -> Vec<String> {
        // The other ports of an SSH server that answers are forwarded for sessions.
        let is_ssh_silent = self.ssh.values().all(Result::is_err);
        let ssh = self.ssh.iter().filter(|_| is_ssh_silent).map(|probe| ("ssh", probe));
        let probes = ssh.chain(self.mail.iter().map(|probe| ("mail", probe)));
        let describe = |(kind, (port, result)): (&str, (&u16, &Result<(), String>))| {
            let error = result.as_ref().err()?;
            Some(format!(
                "{kind} {port} does not greet this machine itself ({error}), as when \
                 /etc/hosts.allow lacks localhost"
            ))
        };
        probes.filter_map(describe).collect()
    }

    /// Returns the witnesses that answered.
    pub fn answering_witnesses(&self) -> impl Iterator<Item = SocketAddr> {
        answering_addresses(&self.witnesses)
    }
}

pub fn answering_addresses(
    results: &BTreeMap<SocketAddr, TcpReachability>,
) -> impl Iterator<Item = SocketAddr> {
    results.iter().filter(|(_, result)| **result == TcpReachability::Answered).map(|(to, _)| *to)
}

/// The result of running a test container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TestContainerOutcome {
    /// The container did not run. The text is the engine's error.
    NotStarted(String),
    /// The container ran, but did not reach a witness.
    Isolated,
    /// The container ran, and reached the witness.
    Connected,
}

/// All measurements of one moment. A probe that was not made has no entry.
#[derive(Clone, Debug, Default)]
pub struct BaselineMeasurements {
    pub network: NetworkState,
    pub containers: BTreeMap<ContainerEngine, TestContainerOutcome>,
    /// For each user and rootless engine, the error if no test container ran.
    pub user_containers: BTreeMap<(String, ContainerEngine), Result<(), String>>,
    /// For each unit, the output of its configuration test if that failed.
    pub config_tests: BTreeMap<String, Result<(), String>>,
    /// The paths of the listening Unix sockets, with the links that lead to them.
    pub sockets: Option<BTreeSet<String>>,
    /// The status of `GET /`, or why there was no answer.
    pub sites: BTreeMap<Site, Result<u16, String>>,
    pub processes: Vec<Process>,
    /// A process that has started after this may be only the latest of a restart loop.
    pub is_new_after: Option<Timestamp>,
    pub running_guests: Vec<Guest>,
    /// The recorded guests that have no definition.
    pub undefined_guests: Vec<Guest>,
    /// The recorded guests of which a file system is not mounted.
    pub guests_without_mounts: Vec<Guest>,
    /// The managers that have shut their guests down since the record was taken.
    pub stopped_managers: Vec<GuestManager>,
    /// Whether the machine has rebooted since the record was taken.
    pub has_rebooted: bool,
    /// The tables that drop incoming packets, and the rules for NAT.
    pub firewalls: BTreeSet<String>,
    /// The loader's result for each program and plugin.
    pub files: BTreeMap<String, Result<(), String>>,
    /// The loader's error for each module of PAM or NSS that logins need.
    pub broken_login_modules: Option<BTreeMap<String, String>>,
}
