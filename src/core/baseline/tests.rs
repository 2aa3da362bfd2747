//! Tests which facts are selected, and how they are judged after a change.

use std::{collections::BTreeSet, net::SocketAddr};

use jiff::Timestamp;

use super::{
    Fact,
    judge::{Comparison, FactStatus},
    observed::{
        DefaultRoute, InterfaceAddress, IpFamily, Listener, Measurements, NameLookup, NetworkState,
        Port, Reachability, TestContainer, Transport,
    },
    select::{NetworkSettings, select_facts},
};
use crate::workloads::record::{Engine, SystemdUnit, WorkloadRecord};

const UNITS: [&str; 4] = ["web.service", "app.service", "cron.service", "ssh.socket"];

fn listener(number: u16, unit: &str) -> Listener {
    let (address, unit) = ("0.0.0.0".parse().unwrap(), unit.to_owned());
    Listener { port: Port::tcp(number), address, backlog: 128, unit }
}

fn address(address: &str, interface: &str, expires: bool) -> InterfaceAddress {
    InterfaceAddress { address: address.parse().unwrap(), interface: interface.into(), expires }
}

fn store() -> SocketAddr {
    "192.0.2.9:2379".parse().unwrap()
}

fn gateway() -> SocketAddr {
    "192.0.2.1:53".parse().unwrap()
}

/// A server with everything that the baseline records, and with much that it must not.
fn server() -> Measurements {
    let udp = |number| Port { number, transport: Transport::Udp };
    let lookup = NameLookup { error: None, servers: vec![gateway().ip()] };
    let network = NetworkState {
        listeners: vec![
            listener(80, "web.service"),
            listener(7001, "app.service"),
            listener(22, "init.scope"),
            listener(40_000, "app.service"),
            listener(8000, "cron.service"),
            listener(6010, "session-1.scope"),
            Listener { backlog: 1, ..listener(30_000, "web.service") },
            Listener { port: udp(17_000), ..listener(0, "app.service") },
            Listener { port: udp(68), ..listener(0, "app.service") },
        ],
        ephemeral_ports: Some(32_768..=60_999),
        addresses: vec![
            address("192.0.2.5", "eth0", false),
            address("192.0.2.100", "eth0", false),
            address("198.51.100.5", "eth1", true),
            address("203.0.113.5", "eth2", false),
            address("172.17.0.1", "docker0", false),
        ],
        routes: vec![DefaultRoute {
            family: IpFamily::Ipv4,
            interface: "eth0".to_owned(),
            gateway: Some(gateway().ip()),
        }],
        ssh: [(22, Ok(()))].into(),
        names: [("deb.example.com".to_owned(), lookup)].into(),
        lock: [(store(), Reachability::Answered)].into(),
        witnesses: [(gateway(), Reachability::Answered)].into(),
    };
    Measurements {
        network,
        containers: [(Engine::Docker, TestContainer::Connected)].into(),
        config_tests: [("web.service".into(), Ok(())), ("old.service".into(), Err("bad".into()))]
            .into(),
    }
}

fn record_of(before: &Measurements, ignore: &[String]) -> WorkloadRecord {
    let unit = |name: &str| SystemdUnit {
        name: name.to_owned(),
        active: "active".to_owned(),
        sub: "running".to_owned(),
        file: format!("/etc/systemd/system/{name}"),
        ..SystemdUnit::default()
    };
    let units = UNITS.map(|name| (name.to_owned(), unit(name))).into();
    let record = WorkloadRecord::new(String::new(), Timestamp::UNIX_EPOCH, &units, &[]);
    let dhcp = Port { number: 68, transport: Transport::Udp };
    let settings = NetworkSettings {
        well_known_ports: [Port::tcp(22), Port::tcp(80), dhcp].into(),
        socket_units: [(Port::tcp(22), "ssh.socket".to_owned())].into(),
        configured_addresses: ["203.0.113.5".parse().unwrap()].into(),
        has_cluster_manager: false,
    };
    WorkloadRecord { baseline: select_facts(before, &record, &settings, ignore), ..record }
}

fn violated(record: &WorkloadRecord, now: &Measurements) -> Vec<String> {
    let running: BTreeSet<String> = UNITS.map(str::to_owned).into();
    let comparison = Comparison { record, now, running: &running };
    let facts = record.baseline.iter();
    facts
        .filter(|fact| matches!(comparison.judge(fact), FactStatus::Violated(_)))
        .map(Fact::name)
        .collect()
}

#[test]
fn only_lasting_facts_are_selected() {
    let names = |ignore: &[String]| -> Vec<String> {
        record_of(&server(), ignore).baseline.iter().map(Fact::name).collect()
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
    type Change = fn(&mut Measurements);
    fn set_reachability(now: &mut Measurements, lock: Reachability, witness: Reachability) {
        now.network.lock.insert(store(), lock);
        now.network.witnesses.insert(gateway(), witness);
    }
    fn fail_lookup(now: &mut Measurements) -> &mut NameLookup {
        let lookup = now.network.names.values_mut().next().unwrap();
        lookup.error = Some("no".to_owned());
        lookup
    }
    use Reachability::{Answered, NoRoute, Silent};
    let cases: [(&str, Change, &str); 18] = [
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
        ("the resolver breaks", |now| _ = fail_lookup(now), "dns deb.example.com"),
        ("the name server is down", |now| fail_lookup(now).servers.clear(), ""),
        ("the lock store is down", |now| set_reachability(now, Silent, Answered), ""),
        ("the gateway is down", |now| set_reachability(now, Answered, Silent), ""),
        ("nothing answers", |now| set_reachability(now, Silent, Silent), "network access"),
        ("no route to the store", |now| set_reachability(now, NoRoute, Answered), "network access"),
        (
            "the runtime breaks",
            |now| {
                drop(now.containers.insert(Engine::Docker, TestContainer::NotStarted("no".into())));
            },
            "engine docker",
        ),
        (
            "the firewall loses its rules",
            |now| drop(now.containers.insert(Engine::Docker, TestContainer::Isolated)),
            "containers docker",
        ),
        (
            "containers and host both lose the gateway",
            |now| {
                now.containers.insert(Engine::Docker, TestContainer::Isolated);
                set_reachability(now, Answered, Silent);
            },
            "",
        ),
    ];
    let record = record_of(&server(), &[]);
    for (name, change, expected) in cases {
        let mut now = server();
        change(&mut now);
        assert_eq!(violated(&record, &now).join(", "), expected, "{name}");
    }
}

#[test]
fn an_outage_of_a_lock_store_on_the_gateway_is_not_blamed_on_the_update() {
    let mut now = server();
    let store = SocketAddr::new(gateway().ip(), 2379);
    now.network.lock = [(store, Reachability::Answered)].into();
    let record = record_of(&now, &[]);
    now.network.lock.insert(store, Reachability::Silent);
    now.network.witnesses.insert(gateway(), Reachability::Silent);
    assert!(violated(&record, &now).is_empty());
}

#[test]
fn a_stopped_workload_has_no_port_violation_but_its_port_holder_is_named() {
    let (record, mut now) = (record_of(&server(), &[]), server());
    now.network.listeners[0].unit = "other.service".to_owned();
    now.network.listeners.remove(1);
    let comparison = Comparison { record: &record, now: &now, running: &BTreeSet::new() };
    assert!(
        record
            .baseline
            .iter()
            .all(|fact| !matches!(comparison.judge(fact), FactStatus::Violated(_)))
    );
    let holder = comparison.describe_port_holder("web.service");
    assert_eq!(holder.as_deref(), Some("other.service now holds its port 80/tcp"));
}

#[test]
fn a_fact_of_a_later_version_is_read() {
    assert_eq!(serde_json::from_str::<Fact>(r#"{"kind":"new","x":1}"#).unwrap(), Fact::Unknown);
}
