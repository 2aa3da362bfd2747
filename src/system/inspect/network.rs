//! The unprivileged process that measures the network for the baseline. It reads
//! [`NetworkProbeTargets`] on standard input, and writes the [`NetworkState`] or an error as JSON.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind, Write as _},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _},
    time::Duration,
};

use futures_util::future::join_all;
use lockkeeper_core::glob::matches_any_glob;
use lockkeeper_host::iproute;
use lockkeeper_workloads::baseline::{
    BaselineFact,
    observed::{
        HostLookupResult, ListeningSocket, MAIL_PORTS, NetworkProbeTargets, NetworkState, Port,
        SSH_UNITS, TLS_MAIL_PORTS, TcpReachability, TransportProtocol, WITNESS_PORT,
        answering_addresses,
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UdpSocket},
    sync::oneshot,
    time::timeout,
};

use crate::directory;

pub const INSPECT_NETWORK_SUBCOMMAND: &str = "inspect-network";
/// The subcommand that runs in a test container.
pub const CONTAINER_CONNECT_TEST_SUBCOMMAND: &str = "connect";
/// The exit status of [`CONTAINER_CONNECT_TEST_SUBCOMMAND`] if the address does not answer.
pub const EXIT_ADDRESS_NOT_ANSWERING: u8 = 10;
pub const NETWORK_INSPECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Many gateways never answer, and a slow one is simply not used as a witness.
const GATEWAY_DISCOVERY_TIMEOUT: Duration = Duration::from_millis(300);
/// Long enough for TCP to repeat a lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
/// An archive or a channel is a web server. A refused connection is an answer, too.
const HOST_PORT: u16 = 443;
/// The time for a name lookup, for sshd to start behind its socket, and for a mail server's deliberate pause.
const DNS_AND_SSH_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A name server opens a socket on each address, and a machine may have hundreds.
const MAX_ADDRESSES_FOR_ZONE: usize = 8;
/// The beginnings of two kinds of TLS records.
const TLS_ALERT: &str = "\x15\x03";
const TLS_HANDSHAKE: &str = "\x16\x03";
/// The flags in the third byte of a DNS message.
const NO_RECURSION: u8 = 0;
const RECURSION_DESIRED: u8 = 1;
const AUTHORITATIVE: u8 = 4;

/// Runs [`INSPECT_NETWORK_SUBCOMMAND`].
pub async fn main() -> io::Result<()> {
    let probes: NetworkProbeTargets = serde_json::from_reader(io::stdin().lock())?;
    let state = match iproute::read_network().await {
        Ok(state) => run_network_probes(state, &probes).await,
        Err(why) => Err(why),
    };
    writeln!(io::stdout(), "{}", serde_json::to_string(&state)?)
}

/// Returns whether `address` accepts or refuses a TCP connection.
pub async fn is_address_answering_tcp(address: SocketAddr) -> bool {
    probe_tcp_reachability(address, CONNECT_TIMEOUT).await == TcpReachability::Answered
}

async fn run_network_probes(
    mut state: NetworkState,
    probes: &NetworkProbeTargets,
) -> Result<NetworkState, String> {
    // The response has a size limit, which no local user may be able to exceed.
    state.listeners.retain(|ListeningSocket { port, unit, .. }| {
        !unit.starts_with("user@")
            && !unit.starts_with("session-")
            && (port.transport == TransportProtocol::Tcp || probes.udp_ports.contains(&port.number))
    });
    let limit = if probes.discover { GATEWAY_DISCOVERY_TIMEOUT } else { CONNECT_TIMEOUT };
    let mut witnesses: BTreeSet<SocketAddr> = probes.witnesses.iter().copied().collect();
    // After an update, DHCP may have assigned another gateway.
    if !witnesses.is_empty()
        || (probes.discover && !matches_any_glob(&probes.ignore, BaselineFact::CONNECTIVITY_NAME))
    {
        let gateways = state.routes.iter().filter_map(|route| route.gateway);
        witnesses.extend(gateways.map(|gateway| SocketAddr::new(gateway, WITNESS_PORT)));
    }
    let probe_remote = async |addresses: BTreeSet<SocketAddr>| {
        let remote = addresses.into_iter().filter(|address| state.is_remote(address.ip()));
        let results =
            remote.map(async |address| (address, probe_tcp_reachability(address, limit).await));
        join_all(results).await.into_iter().collect::<BTreeMap<_, _>>()
    };
    let lock = async {
        let resolved = join_all(probes.lock.iter().cloned().map(resolve_host_and_port)).await;
        probe_remote(resolved.into_iter().flatten().flatten().collect()).await
    };
    let mut servers = probes.name_servers.clone();
    servers.retain(|server| state.is_remote(*server));
    let needs_host = probes.discover && servers.is_empty() && !probes.name_servers.is_empty();
    let names = probes.names.iter().map(async |name| {
        let mut lookup = probe_dns_lookup(name, &servers).await;
        if needs_host && lookup.error.is_none() {
            let addresses = resolve_host_and_port(format!("{name}:{HOST_PORT}")).await;
            let reached = probe_remote(addresses.into_iter().flatten().collect()).await;
            lookup.host = answering_addresses(&reached).next();
        }
        (name.clone(), lookup)
    });
    let zones = probes
        .zones
        .iter()
        .map(async |zone| (zone.clone(), probe_zone(zone, &state.listeners).await));
    let (directory, ssh, mail, names, zones, lock, witnesses) = tokio::join!(
        directory::probe(probes),
        probe_ssh_ports(&state.listeners, probes),
        probe_mail_ports(&state.listeners, probes),
        join_all(names),
        join_all(zones),
        lock,
        probe_remote(witnesses)
    );
    let (names, zones) = (names.into_iter().collect(), zones.into_iter().collect());
    Ok(NetworkState { ssh, mail, names, zones, directory: directory?, lock, witnesses, ..state })
}

/// Returns the unit of a local name server that answers for `zone` with authority. One that forwards the query
/// depends on other machines, and does not count.
async fn probe_zone(zone: &str, listeners: &[ListeningSocket]) -> Option<String> {
    let servers = listeners.iter().filter(|listener| listener.port == Port::tcp(WITNESS_PORT));
    let servers: BTreeMap<IpAddr, &String> =
        servers.map(|server| (server.local_connect_address().ip(), &server.unit)).collect();
    let queries = servers.into_iter().take(MAX_ADDRESSES_FOR_ZONE).map(async |(address, unit)| {
        let answer = query_name_server(address, zone, NO_RECURSION).await?;
        answer.is_authoritative.then(|| unit.clone())
    });
    join_all(queries).await.into_iter().flatten().next()
}

async fn probe_tcp_reachability(address: SocketAddr, limit: Duration) -> TcpReachability {
    match timeout(limit, TcpStream::connect(address)).await {
        Ok(Ok(_)) => TcpReachability::Answered,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => TcpReachability::Answered,
        // A router's ICMP message causes the same error, so ask the local routing table.
        _ if look_up_route_with_udp_socket(address).await.is_err() => TcpReachability::NoRoute,
        _ => TcpReachability::Silent,
    }
}

/// Looks up the route to `address`, without sending anything.
async fn look_up_route_with_udp_socket(address: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(address).await?;
    Ok(socket)
}

async fn probe_ssh_ports(
    listeners: &[ListeningSocket],
    probes: &NetworkProbeTargets,
) -> BTreeMap<u16, Result<(), String>> {
    let is_discovered = |listener: &ListeningSocket| {
        // Beside a public port, those on loopback are forwarded for sessions.
        let is_public =
            |other: &ListeningSocket| other.unit == listener.unit && other.is_non_loopback();
        probes.discover
            && SSH_UNITS.contains(&listener.unit.as_str())
            && (listener.is_non_loopback() || !listeners.iter().any(is_public))
    };
    let is_probed = |listener: &&ListeningSocket| {
        let Port { number, transport } = listener.port;
        transport == TransportProtocol::Tcp
            && (probes.ssh_ports.contains(&number) || is_discovered(listener))
            && !matches_any_glob(&probes.ignore, &format!("ssh {number}"))
    };
    read_banners(listeners.iter().filter(is_probed), "an SSH banner", &["SSH-"]).await
}

/// The master process of a mail server keeps its ports open, even if it cannot start what serves them.
async fn probe_mail_ports(
    listeners: &[ListeningSocket],
    probes: &NetworkProbeTargets,
) -> BTreeMap<u16, Result<(), String>> {
    let is_probed = |listener: &&ListeningSocket| {
        let number = listener.port.number;
        let fact = BaselineFact::Mail { port: number, owner: String::new() };
        listener.port == Port::tcp(number)
            && (probes.mail_ports.contains(&number)
                || (probes.discover && MAIL_PORTS.contains(&number)))
            && !fact.is_exempted_by(|name| matches_any_glob(&probes.ignore, name))
    };
    let beginnings = ["220", "+OK", "* OK", TLS_ALERT, TLS_HANDSHAKE];
    read_banners(listeners.iter().filter(is_probed), "a greeting", &beginnings).await
}

/// Returns a hello for TLS 1.2 and 1.3 (RFC 8446, section 4.1.2). Any answer shows that the program behind the port
/// works, so the root side needs no TLS library.
fn tls_client_hello() -> Vec<u8> {
    let (record, handshake) = ([0x16, 3, 1, 0, 88], [1, 0, 0, 84, 3, 3]);
    // No session, AES-GCM for each version and kind of key, and no compression.
    let offer = [0, 0, 6, 0x13, 0x01, 0xc0, 0x2f, 0xc0, 0x2b, 1, 0];
    let groups = [0, 10, 0, 6, 0, 4, 0, 29, 0, 23];
    let signatures = [0, 13, 0, 8, 0, 6, 4, 3, 8, 4, 4, 1];
    let versions = [0, 43, 0, 5, 4, 3, 4, 3, 3];
    let no_key = [0, 51, 0, 2, 0, 0];
    let (random, length) = ([0; 32], [0, 37]);
    [&record[..], &handshake, &random, &offer, &length, &groups, &signatures, &versions, &no_key]
        .concat()
}

/// Returns for each port whether its server begins with one of the `beginnings`, which make `what`.
async fn read_banners(
    listeners: impl Iterator<Item = &ListeningSocket>,
    what: &str,
    beginnings: &[&str],
) -> BTreeMap<u16, Result<(), String>> {
    let banners = listeners.map(async |listener| {
        let mut start = [0; 4];
        let address = listener.local_connect_address();
        let read = async {
            let mut stream = TcpStream::connect(address).await?;
            if beginnings.contains(&TLS_ALERT) && TLS_MAIL_PORTS.contains(&address.port()) {
                stream.write_all(&tls_client_hello()).await?;
            }
            stream.read_exact(&mut start).await
        };
        let result = match timeout(DNS_AND_SSH_RESPONSE_TIMEOUT, read).await {
            Ok(Ok(_)) if beginnings.iter().any(|text| start.starts_with(text.as_bytes())) => Ok(()),
            Ok(Ok(_)) => Err(format!("the response is not {what}")),
            Ok(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => {
                Err("connection closed".to_owned())
            }
            Ok(Err(error)) => Err(error.kind().to_string()),
            Err(_) => Err("timed out".to_owned()),
        };
        (listener.port.number, result)
    });
    let mut banners = join_all(banners).await;
    // The last result for a port counts. One address that answers is enough, because IPv6 may be
    // disabled on loopback.
    banners.sort_by_key(|(_, banner)| banner.is_ok());
    banners.into_iter().collect()
}

/// Resolves `HOST:PORT` with the machine's resolver. A lookup cannot be cancelled, so it runs in a
/// thread that does not delay the exit.
async fn resolve_host_and_port(target: String) -> Result<Vec<SocketAddr>, String> {
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || sender.send(target.to_socket_addrs()));
    match timeout(DNS_AND_SSH_RESPONSE_TIMEOUT, receiver).await {
        Ok(Ok(Ok(addresses))) => Ok(addresses.collect()),
        Ok(Ok(Err(error))) => {
            Err(error.to_string().replace("failed to lookup address information: ", ""))
        }
        Ok(Err(_)) | Err(_) => Err("timed out".to_owned()),
    }
}

/// Resolves `name` with the machine's resolver, and with each of `servers` directly. The servers
/// are queried before and after, so that one that is just failing or returning does not count.
async fn probe_dns_lookup(name: &str, servers: &[IpAddr]) -> HostLookupResult {
    let knowing = async |servers: &[IpAddr]| {
        let queries = servers.iter().map(async |server| {
            query_name_server(*server, name, RECURSION_DESIRED).await.map(|_| *server)
        });
        join_all(queries).await.into_iter().flatten().collect::<Vec<_>>()
    };
    let before = knowing(servers).await;
    let error = resolve_host_and_port(format!("{name}:0")).await.err();
    let servers = if error.is_some() { knowing(&before).await } else { before };
    HostLookupResult { error, servers, host: None }
}

struct NameServerAnswer {
    is_authoritative: bool,
}

/// Returns the answer of `server` to a query for the A record of `name`, unless that is an error (RFC 1035,
/// section 4.1). Only the header of the response is read.
async fn query_name_server(server: IpAddr, name: &str, flags: u8) -> Option<NameServerAnswer> {
    // An id, the flags, and one question.
    let mut query = vec![b'l', b'k', flags, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.trim_end_matches('.').split('.') {
        query.push(u8::try_from(label.len()).ok()?);
        query.extend(label.as_bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    let socket = look_up_route_with_udp_socket(SocketAddr::new(server, WITNESS_PORT)).await.ok()?;
    socket.send(&query).await.ok()?;
    let mut response = [0; 512];
    timeout(CONNECT_TIMEOUT, socket.recv(&mut response)).await.ok()?.ok()?;
    let (is_authoritative, response_code) = (response[2] & AUTHORITATIVE != 0, response[3] % 16);
    (response[..2] == query[..2] && response_code == 0)
        .then_some(NameServerAnswer { is_authoritative })
}
