//! Compares the facts of the baseline with the measurements after an update. Each rule blames the
//! update only on local evidence: an outage of another machine must not roll it back.

use std::{collections::BTreeSet, net::SocketAddr};

use super::{
    Fact,
    observed::{Listener, Measurements, NetworkProbes, NetworkState, Reachability, TestContainer},
    select::count_tcp_ports,
};
use crate::workloads::record::WorkloadRecord;

/// The result of comparing one fact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FactStatus {
    Holds,
    /// The fact does not hold. The text says what is wrong.
    Violated(String),
    /// The fact cannot be judged now, for example because its workload is down, which is reported
    /// or excused by itself.
    Undecided,
}

/// Returns the connections that are needed to judge `facts`.
#[must_use]
pub fn probes_for(facts: &[&Fact]) -> NetworkProbes {
    let mut probes = NetworkProbes::default();
    for fact in facts {
        match fact {
            Fact::Ssh { port, .. } => probes.ssh_ports.extend([port]),
            Fact::Dns { name, servers } => {
                probes.names.push(name.clone());
                probes.name_servers.extend(servers);
            }
            Fact::Connectivity { lock, witnesses } => {
                probes.lock.extend(lock.iter().map(ToString::to_string));
                probes.witnesses.extend(witnesses);
            }
            Fact::ContainerNetwork { witness, .. } => probes.witnesses.push(*witness),
            _ => {}
        }
    }
    probes
}

/// The machine after an update, for comparison with the baseline in `record`.
#[derive(Clone, Copy, Debug)]
pub struct Comparison<'a> {
    pub record: &'a WorkloadRecord,
    pub now: &'a Measurements,
    /// The names of the recorded workloads that run.
    pub running: &'a BTreeSet<String>,
}

impl Comparison<'_> {
    #[must_use]
    pub fn judge(&self, fact: &Fact) -> FactStatus {
        let network = &self.now.network;
        match fact {
            Fact::Port { owner, .. } if !self.running.contains(owner) => FactStatus::Undecided,
            Fact::Port { port, owner, public, well_known, owner_ports } => {
                let mut open = network.listeners.iter().filter(|now| now.port == *port).peekable();
                if open.peek().is_some() {
                    require(!public || open.any(Listener::is_public), || {
                        format!("port {port} is open only on loopback ({owner} listened on more)")
                    })
                } else {
                    // A program that chooses its ports at random has as many as before.
                    let open_now = count_tcp_ports(network, self.record).remove(owner);
                    let has_moved = !well_known && open_now.is_some_and(|now| now >= *owner_ports);
                    require(has_moved, || {
                        format!("port {port} is no longer open ({owner} listened on it)")
                    })
                }
            }
            // Without a listener there is no probe, and the fact about the port reports that.
            Fact::Ssh { port, .. } => judge_result(network.ssh.get(port), |error| {
                format!("sshd no longer answers on port {port}: {error}")
            }),
            Fact::DefaultRoute { family } => {
                require(network.routes.iter().any(|route| route.family == *family), || {
                    format!("the {family} default route is gone")
                })
            }
            Fact::Address { address } => require(!network.is_remote(*address), || {
                format!("the static address {address} is gone")
            }),
            Fact::Dns { name, servers } => match network.names.get(name) {
                None => FactStatus::Undecided,
                Some(lookup) => match &lookup.error {
                    None => FactStatus::Holds,
                    // The name servers are down, or the name was removed.
                    Some(_) if !servers.is_empty() && lookup.servers.is_empty() => {
                        FactStatus::Undecided
                    }
                    Some(error) => {
                        FactStatus::Violated(format!("{name} no longer resolves: {error}"))
                    }
                },
            },
            Fact::Connectivity { lock, witnesses } => judge_connectivity(lock, witnesses, network),
            Fact::ContainerStart { engine } => match self.now.containers.get(engine) {
                None => FactStatus::Undecided,
                Some(TestContainer::NotStarted(error)) => FactStatus::Violated(format!(
                    "{engine} can no longer start containers: {error}"
                )),
                Some(_) => FactStatus::Holds,
            },
            Fact::ContainerNetwork { engine, witness } => match self.now.containers.get(engine) {
                Some(TestContainer::Connected) => FactStatus::Holds,
                Some(TestContainer::Isolated)
                    if network.witnesses.get(witness) == Some(&Reachability::Answered) =>
                {
                    FactStatus::Violated(format!(
                        "{engine} containers can no longer reach {}, although the host can",
                        witness.ip()
                    ))
                }
                _ => FactStatus::Undecided,
            },
            Fact::ConfigTest { unit } => judge_result(self.now.config_tests.get(unit), |error| {
                format!("the configuration test of {unit} fails: {error}")
            }),
            Fact::Unknown => FactStatus::Undecided,
        }
    }

    /// Returns a clause that names the unit which has taken a port of the stopped workload `owner`.
    #[must_use]
    pub fn describe_port_holder(&self, owner: &str) -> Option<String> {
        self.record.baseline.iter().filter(|fact| fact.owner() == Some(owner)).find_map(|fact| {
            let Fact::Port { port, .. } = fact else { return None };
            let holder = self.now.network.listeners.iter().find(|now| {
                now.port == *port && !["", "init.scope", owner].contains(&now.unit.as_str())
            })?;
            Some(format!("{} now holds its port {port}", holder.unit))
        })
    }
}

fn require(holds: bool, problem: impl FnOnce() -> String) -> FactStatus {
    if holds { FactStatus::Holds } else { FactStatus::Violated(problem()) }
}

fn judge_result(
    result: Option<&Result<(), String>>,
    problem: impl FnOnce(&str) -> String,
) -> FactStatus {
    match result {
        None => FactStatus::Undecided,
        Some(Ok(())) => FactStatus::Holds,
        Some(Err(error)) => FactStatus::Violated(problem(error)),
    }
}

/// A silent lock store may be down. The machine counts as cut off only if it has no route to the
/// store, or if the witnesses are silent too.
fn judge_connectivity(
    lock: &[SocketAddr],
    witnesses: &[SocketAddr],
    network: &NetworkState,
) -> FactStatus {
    let store: Vec<_> = lock.iter().filter_map(|address| network.lock.get(address)).collect();
    if !store.is_empty() && store.iter().all(|result| **result == Reachability::NoRoute) {
        return FactStatus::Violated(
            "this machine is cut off: it has no route to the lock store".to_owned(),
        );
    }
    if store.contains(&&Reachability::Answered)
        || network.answering_witnesses().any(|witness| witnesses.contains(&witness))
    {
        return FactStatus::Holds;
    }
    let Some(witness) = witnesses.first().map(SocketAddr::ip) else { return FactStatus::Undecided };
    FactStatus::Violated(if lock.is_empty() {
        format!("this machine is cut off: {witness} no longer answers")
    } else {
        format!("this machine is cut off: neither the lock store nor {witness} answers")
    })
}
