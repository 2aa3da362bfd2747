//! Tests which facts are selected, and how they are judged after a change.

use std::{collections::BTreeSet, net::SocketAddr};

use super::{
    BaselineFact,
    judge::{BaselineComparison, BaselineFactStatus},
    observed::{
        BaselineMeasurements, DefaultRoute, DirectoryState, HostLookupResult, InterfaceAddress,
        IpFamily, ListeningSocket, NetworkState, Port, Site, TcpReachability, TestContainerOutcome,
        TransportProtocol,
    },
    select::{PortAndAddressSettings, select_baseline_facts},
};
use crate::{
    record::{ContainerEngine, WorkloadRecord},
    testing::{hand_started_unit, record_of},
};

const SAMPLE_UNIT_NAMES: [&str; 4] = ["web.service", "app.service", "cron.service", "ssh.socket"];

fn sample_listening_socket(number: u16, unit: &str) -> ListeningSocket {
    let (address, unit) = ("0.0.0.0".parse().unwrap(), unit.to_owned());
    ListeningSocket { port: Port::tcp(number), address, backlog: 128, unit }
}

fn sample_interface_address(address: &str, interface: &str, expires: bool) -> InterfaceAddress {
    InterfaceAddress { address: address.parse().unwrap(), interface: interface.into(), expires }
}

fn sample_lock_store_address() -> SocketAddr {
    "192.0.2.9:2379".parse().unwrap()
}

fn sample_gateway_address() -> SocketAddr {
    "192.0.2.1:53".parse().unwrap()
}

/// A server with everything that the baseline records, and with much that it must not.
fn sample_server_measurements() -> BaselineMeasurements {
    let udp = |number| Port { number, transport: TransportProtocol::Udp };
    let lookup = HostLookupResult {
        servers: vec![sample_gateway_address().ip()],
        ..HostLookupResult::default()
    };
    let network = NetworkState {
        listeners: vec![
            sample_listening_socket(80, "web.service"),
            sample_listening_socket(7001, "app.service"),
            sample_listening_socket(22, "init.scope"),
            sample_listening_socket(40_000, "app.service"),
            sample_listening_socket(8000, "cron.service"),
            sample_listening_socket(6010, "session-1.scope"),
            ListeningSocket { backlog: 1, ..sample_listening_socket(30_000, "web.service") },
            ListeningSocket { port: udp(17_000), ..sample_listening_socket(0, "app.service") },
            ListeningSocket { port: udp(68), ..sample_listening_socket(0, "app.service") },
        ],
        ephemeral_ports: Some(32_768..=60_999),
        addresses: vec![
            sample_interface_address("192.0.2.5", "eth0", false),
            sample_interface_address("192.0.2.100", "eth0", false),
            sample_interface_address("198.51.100.5", "eth1", true),
            sample_interface_address("203.0.113.5", "eth2", false),
            sample_interface_address("172.17.0.1", "docker0", false),
        ],
        routes: vec![DefaultRoute {
            family: IpFamily::Ipv4,
            interface: "eth0".to_owned(),
            gateway: Some(sample_gateway_address().ip()),
        }],
        ssh: [(22, Ok(()))].into(),
        mail: [].into(),
        zones: [].into(),
        directory: DirectoryState::default(),
        names: [("deb.example.com".to_owned(), lookup)].into(),
        lock: [(sample_lock_store_address(), TcpReachability::Answered)].into(),
        witnesses: [(sample_gateway_address(), TcpReachability::Answered)].into(),
    };
    BaselineMeasurements {
        network,
        containers: [(ContainerEngine::Docker, TestContainerOutcome::Connected)].into(),
        config_tests: [("web.service".into(), Ok(())), ("old.service".into(), Err("bad".into()))]
            .into(),
        ..BaselineMeasurements::default()
    }
}

fn workload_record_with_baseline(
    before: &BaselineMeasurements,
    ignore: &[String],
) -> WorkloadRecord {
    let record = record_of(&SAMPLE_UNIT_NAMES.map(hand_started_unit), &[]);
    let dhcp = Port { number: 68, transport: TransportProtocol::Udp };
    let settings = PortAndAddressSettings {
        well_known_ports: [Port::tcp(22), Port::tcp(80), dhcp].into(),
        socket_units: [(Port::tcp(22), "ssh.socket".to_owned())].into(),
        configured_addresses: ["192.0.2.5", "203.0.113.5"].map(|ip| ip.parse().unwrap()).into(),
        has_cluster_manager: false,
    };
    WorkloadRecord { baseline: select_baseline_facts(before, &record, &settings, ignore), ..record }
}

fn violated_fact_names(record: &WorkloadRecord, now: &BaselineMeasurements) -> Vec<String> {
    let running: BTreeSet<String> = SAMPLE_UNIT_NAMES.map(str::to_owned).into();
    let comparison = BaselineComparison { record, now, running: &running };
    let facts = record.baseline.iter();
    facts
        .filter(|fact| matches!(comparison.judge_fact(fact), BaselineFactStatus::Violated(_)))
        .map(BaselineFact::name)
        .collect()
}

#[test]
fn only_lasting_facts_are_selected() {
    let names = |ignore: &[String]| -> Vec<String> {
        workload_record_with_baseline(&sample_server_measurements(), ignore)
            .baseline
            .iter()
            .map(BaselineFact::name)
            .collect()
    };
    assert_eq!(
        names(&[]).join(", "),
        "ssh 22, port 22/tcp, port 80/tcp, port 7001/tcp, route ipv4, address 192.0.2.5, \
         address 203.0.113.5, dns deb.example.com, network access, engine docker, \
         containers docker, config web.service"
    );
    assert!(!names(&["port 80/*".to_owned()]).contains(&"port 80/tcp".to_owned()));
    assert!(names(&["*".to_owned()]).is_empty());
}

#[test]
fn changes_are_blamed_on_the_update_only_with_local_evidence() {
    type Mutation = fn(&mut BaselineMeasurements);
    fn set_reachability(
        now: &mut BaselineMeasurements,
        lock: TcpReachability,
        witness: TcpReachability,
    ) {
        now.network.lock.insert(sample_lock_store_address(), lock);
        now.network.witnesses.insert(sample_gateway_address(), witness);
    }
    fn make_dns_lookup_fail(now: &mut BaselineMeasurements) -> &mut HostLookupResult {
        let lookup = now.network.names.values_mut().next().unwrap();
        lookup.error = Some("no".to_owned());
        lookup
    }
    use TcpReachability::{Answered, NoRoute, Silent};
    let cases: [(&str, Mutation, &str); 18] = [
        ("nothing changes", |_| {}, ""),
        ("a port closes", |now| drop(now.network.listeners.remove(1)), "port 7001/tcp"),
        ("a random port moves", |now| now.network.listeners[1].port.number = 7002, ""),
        ("a well-known port moves", |now| now.network.listeners[0].port.number = 81, "port 80/tcp"),
        (
            "a port retreats to loopback",
            |now| now.network.listeners[0].address = "::1".parse().unwrap(),
            "port 80/tcp",
        ),
        ("sshd resets", |now| drop(now.network.ssh.insert(22, Err("reset".into()))), "ssh 22"),
        ("the route goes", |now| now.network.routes.clear(), "route ipv4"),
        ("the address goes", |now| drop(now.network.addresses.remove(0)), "address 192.0.2.5"),
        ("floating and DHCP addresses go", |now| drop(now.network.addresses.drain(1..3)), ""),
        ("the resolver breaks", |now| _ = make_dns_lookup_fail(now), "dns deb.example.com"),
        ("the name server is down", |now| make_dns_lookup_fail(now).servers.clear(), ""),
        ("the lock store is down", |now| set_reachability(now, Silent, Answered), ""),
        ("the gateway is down", |now| set_reachability(now, Answered, Silent), ""),
        ("nothing answers", |now| set_reachability(now, Silent, Silent), "network access"),
        ("no route to the store", |now| set_reachability(now, NoRoute, Answered), "network access"),
        (
            "the runtime breaks",
            |now| {
                drop(now.containers.insert(
                    ContainerEngine::Docker,
                    TestContainerOutcome::NotStarted("no".into()),
                ));
            },
            "engine docker",
        ),
        (
            "the firewall loses its rules",
            |now| {
                drop(
                    now.containers.insert(ContainerEngine::Docker, TestContainerOutcome::Isolated),
                );
            },
            "containers docker",
        ),
        (
            "containers and host both lose the gateway",
            |now| {
                now.containers.insert(ContainerEngine::Docker, TestContainerOutcome::Isolated);
                set_reachability(now, Answered, Silent);
            },
            "",
        ),
    ];
    let record = workload_record_with_baseline(&sample_server_measurements(), &[]);
    for (name, change, expected) in cases {
        let mut now = sample_server_measurements();
        change(&mut now);
        assert_eq!(violated_fact_names(&record, &now).join(", "), expected, "{name}");
    }
}

#[test]
fn an_outage_of_a_lock_store_on_the_gateway_is_not_blamed_on_the_update() {
    let mut now = sample_server_measurements();
    let store = SocketAddr::new(sample_gateway_address().ip(), 2379);
    now.network.lock = [(store, TcpReachability::Answered)].into();
    let record = workload_record_with_baseline(&now, &[]);
    now.network.lock.insert(store, TcpReachability::Silent);
    now.network.witnesses.insert(sample_gateway_address(), TcpReachability::Silent);
    assert!(violated_fact_names(&record, &now).is_empty());
}

#[test]
fn a_stopped_workload_has_no_port_violation_but_its_port_holder_is_named() {
    let mut now = sample_server_measurements();
    let record = workload_record_with_baseline(&now, &[]);
    now.network.listeners[0].unit = "other.service".to_owned();
    now.network.listeners.remove(1);
    let comparison = BaselineComparison { record: &record, now: &now, running: &BTreeSet::new() };
    assert!(
        record
            .baseline
            .iter()
            .all(|fact| !matches!(comparison.judge_fact(fact), BaselineFactStatus::Violated(_)))
    );
    let holder = comparison
        .port_holders("web.service")
        .find_map(|(port, holder)| Some(format!("{port} {}", holder?)));
    assert_eq!(holder.as_deref(), Some("80/tcp other.service"));
}

#[test]
fn a_unit_has_a_successor_only_if_it_has_gone_and_another_has_all_its_ports() {
    for (name, load, holder, takes_all, expected) in [
        ("web.service", "not-found", "other.service", true, true),
        ("web.service", "not-found", "other.service", false, false),
        ("web.service", "loaded", "other.service", true, false),
        ("web@-.service", "loaded", "web.service", true, true),
        ("web@-.service", "loaded", "other.service", true, false),
    ] {
        let mut now = sample_server_measurements();
        let mut record = workload_record_with_baseline(&now, &[]);
        record.baseline.clear();
        let ports: BTreeSet<_> =
            now.network.listeners.iter().map(|listener| listener.port).collect();
        for port in ports {
            record.baseline.push(BaselineFact::Port {
                port,
                owner: name.to_owned(),
                public: true,
                well_known: true,
                owner_ports: 1,
            });
        }
        now.network.listeners.truncate(if takes_all { usize::MAX } else { 1 });
        now.network.listeners.iter_mut().for_each(|listener| holder.clone_into(&mut listener.unit));
        let comparison =
            BaselineComparison { record: &record, now: &now, running: &BTreeSet::new() };
        let unit = crate::unit::SystemdUnit {
            name: name.to_owned(),
            load: load.to_owned(),
            ..Default::default()
        };
        assert_eq!(
            comparison.successor_of(&unit),
            expected.then_some(holder),
            "{name} {load} {holder}"
        );
    }
}

#[test]
fn a_fact_of_a_later_version_is_read() {
    assert_eq!(
        serde_json::from_str::<BaselineFact>(r#"{"kind":"new","x":1}"#).unwrap(),
        BaselineFact::Unknown
    );
}

#[test]
fn an_ssh_server_that_the_update_has_masked_is_missed() {
    let mut now = sample_server_measurements();
    let record = workload_record_with_baseline(&now, &[]);
    now.network.ssh.clear();
    let comparison = BaselineComparison { record: &record, now: &now, running: &BTreeSet::new() };
    assert!(matches!(comparison.judge_fact(&record.baseline[0]), BaselineFactStatus::Violated(_)));
}

#[test]
fn a_workload_on_the_same_port_does_not_hide_a_lost_listener() {
    let mut now = sample_server_measurements();
    now.network.listeners.push(sample_listening_socket(80, "app.service"));
    let record = workload_record_with_baseline(&now, &[]);
    now.network.listeners.pop();
    assert_eq!(violated_fact_names(&record, &now), ["port 80/tcp"]);
}

#[test]
fn an_address_that_is_about_to_be_replaced_is_no_fact() {
    let mut now = sample_server_measurements();
    now.network.addresses[0].address = "192.0.2.6".parse().unwrap();
    let record = workload_record_with_baseline(&now, &[]);
    assert!(record.baseline.iter().all(|fact| fact.name() != "address 192.0.2.6"));
}

#[test]
fn only_what_a_slow_start_explains_may_come_late() {
    let (owner, path) = ("app.service".to_owned(), "/run/php/php8.2-fpm.sock".to_owned());
    let site = Site { address: "127.0.0.1:80".parse().unwrap(), tls: false, name: None };
    let mut record = workload_record_with_baseline(&sample_server_measurements(), &[]);
    record.baseline.extend([
        BaselineFact::Socket { path, owner: owner.clone() },
        BaselineFact::Http { site: site.clone(), owner, status: 200 },
    ]);
    let running: BTreeSet<String> = SAMPLE_UNIT_NAMES.map(str::to_owned).into();
    for (socket, status, violated, late) in [
        ("/run/php/php8.2-fpm.sock", 404, "route ipv4", ""),
        (
            "/run/other.sock",
            502,
            "route ipv4, socket /run/php/php8.2-fpm.sock, http 80",
            "socket /run/php/php8.2-fpm.sock, http 80",
        ),
        (
            "/run/php/php-fpm.sock",
            502,
            "route ipv4, socket /run/php/php8.2-fpm.sock, http 80",
            "http 80",
        ),
    ] {
        let mut now = sample_server_measurements();
        now.network.routes.clear();
        (now.sockets, now.sites) =
            (Some([socket.to_owned()].into()), [(site.clone(), Ok(status))].into());
        let comparison = BaselineComparison { record: &record, now: &now, running: &running };
        let mut names = violated_fact_names(&record, &now);
        assert_eq!(names.join(", "), violated);
        names.retain(|name| {
            record
                .baseline
                .iter()
                .any(|fact| fact.name() == *name && comparison.may_come_late(fact))
        });
        assert_eq!(names.join(", "), late);
    }
}

#[test]
fn mail_logins_and_an_own_resolver_must_work_again() {
    type Mutation = fn(&mut BaselineMeasurements);
    fn break_resolver(now: &mut BaselineMeasurements) {
        now.network.names.values_mut().for_each(|lookup| lookup.error = Some("refused".into()));
    }
    let host: SocketAddr = "198.51.100.1:443".parse().unwrap();
    let mut before = sample_server_measurements();
    before
        .network
        .listeners
        .extend([25, 587].map(|port| sample_listening_socket(port, "app.service")));
    before.network.mail = [(25, Ok(())), (587, Err("timed out".into()))].into();
    let lookup = HostLookupResult { host: Some(host), ..HostLookupResult::default() };
    before.network.names = [("deb.example.com".into(), lookup)].into();
    before.network.witnesses.insert(host, TcpReachability::Answered);
    before.broken_login_modules = Some([("pam_old.so".into(), "gone".into())].into());
    let record = workload_record_with_baseline(&before, &[]);
    let cases: [(Mutation, &str); 5] = [
        (|_| {}, ""),
        (|now| drop(now.network.mail.insert(25, Err("reset".into()))), "mail 25"),
        (
            |now| now.broken_login_modules = Some([("pam_unix.so".into(), "no".into())].into()),
            "login modules",
        ),
        (break_resolver, "dns deb.example.com"),
        (
            |now| {
                break_resolver(now);
                now.network.witnesses.retain(|witness, _| witness.port() == 53);
            },
            "",
        ),
    ];
    for (change, expected) in cases {
        let mut now = before.clone();
        change(&mut now);
        assert_eq!(violated_fact_names(&record, &now).join(", "), expected);
    }
}

#[test]
fn a_bad_gateway_is_only_a_loss_while_a_container_lacks_its_disk() {
    let site = Site { address: "127.0.0.1:80".parse().unwrap(), tls: false, name: None };
    let fact =
        BaselineFact::Http { site: site.clone(), owner: "nginx.service".into(), status: 200 };
    for (lost, status, is_loss) in [
        ("container db (docker)", 502, true),
        ("container db (docker)", 500, false),
        ("mnt.mount", 502, false),
    ] {
        let mut now = sample_server_measurements();
        let mut record = workload_record_with_baseline(&now, &[]);
        record.lost.insert(lost.to_owned());
        now.sites.insert(site.clone(), Ok(status));
        let comparison = BaselineComparison { record: &record, now: &now, running: &[].into() };
        assert_eq!(comparison.is_only_lost(&fact), is_loss, "{lost} {status}");
    }
}
