//! Compares the facts of the baseline with the measurements after an update. Each rule blames the
//! update only on local evidence: an outage of another machine must not roll it back.

use std::{collections::BTreeSet, net::SocketAddr};

use lockkeeper_core::reason::Reason;

use super::{
    BaselineFact,
    firewall::{is_nat, is_nat_of_guests},
    guest::Guest,
    observed::{
        BaselineMeasurements, IpFamily, ListeningSocket, NetworkProbeTargets, NetworkState, Port,
        Site, TcpReachability, TestContainerOutcome, TransportProtocol,
    },
    program::{Comeback, Program},
    select::{count_tcp_ports, required_workload_of_unit},
    sockets::is_lasting_socket_path,
};
use crate::{owner::WorkloadAfterReboot, record::WorkloadRecord, unit::SystemdUnit};

/// The result of comparing one fact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BaselineFactStatus {
    Holds,
    /// The fact does not hold. The text says what is wrong.
    Violated(String),
    /// The fact cannot be judged now, for example because its workload is down, which is reported
    /// or excused by itself.
    Undecided,
}

/// Returns the connections that are needed to judge `facts`.
#[must_use]
pub fn network_probes_for_facts(facts: &[&BaselineFact]) -> NetworkProbeTargets {
    let mut probes = NetworkProbeTargets::default();
    for fact in facts {
        match fact {
            BaselineFact::Port { port, .. } if port.transport == TransportProtocol::Udp => {
                probes.udp_ports.insert(port.number);
            }
            BaselineFact::Ssh { port, .. } => probes.ssh_ports.extend([port]),
            BaselineFact::Mail { port, .. } => probes.mail_ports.extend([port]),
            BaselineFact::Zone { name, .. } => probes.zones.push(name.clone()),
            BaselineFact::Directory { server, domains, .. } => {
                probes.directory_domains.clone_from(domains);
                probes.directory_server = Some(*server);
            }
            BaselineFact::Dns { name, servers, host } => {
                probes.witnesses.extend(host);
                probes.names.push(name.clone());
                probes.name_servers.extend(servers);
            }
            BaselineFact::Connectivity { lock, witnesses } => {
                probes.lock.extend(lock.iter().map(ToString::to_string));
                probes.witnesses.extend(witnesses);
            }
            BaselineFact::ContainerNetwork { witness, .. } => probes.witnesses.push(*witness),
            _ => {}
        }
    }
    probes
}

/// The machine after an update, for comparison with the baseline in `record`.
#[derive(Clone, Copy, Debug)]
pub struct BaselineComparison<'a> {
    pub record: &'a WorkloadRecord,
    pub now: &'a BaselineMeasurements,
    /// The names of the recorded workloads that run.
    pub running: &'a BTreeSet<String>,
}

impl BaselineComparison<'_> {
    #[must_use]
    pub fn judge_fact(&self, fact: &BaselineFact) -> BaselineFactStatus {
        let network = &self.now.network;
        match fact {
            BaselineFact::Port { owner, .. }
            | BaselineFact::Socket { owner, .. }
            | BaselineFact::Http { owner, .. }
            | BaselineFact::Mail { owner, .. }
            | BaselineFact::Zone { owner, .. }
            | BaselineFact::Directory { owner, .. }
                if !self.running.contains(owner) =>
            {
                BaselineFactStatus::Undecided
            }
            BaselineFact::Socket { path, owner } => self.judge_socket(path, owner),
            BaselineFact::Http { site, owner, status } => self.judge_site(site, owner, *status),
            BaselineFact::Port { port, owner, public, well_known, owner_ports } => {
                let open = network.listeners.iter().filter(|now| now.port == *port);
                let mut open =
                    open.filter(|now| !self.is_other_recorded_listener(now, owner)).peekable();
                if open.peek().is_some() {
                    fact_status_from_condition(
                        !public || open.any(ListeningSocket::is_non_loopback),
                        || {
                            format!(
                                "port {port} is open only on loopback ({owner} listened on more)"
                            )
                        },
                    )
                } else {
                    // A program that chooses its ports at random has as many as before.
                    let open_now = count_tcp_ports(network, self.record).remove(owner);
                    let has_moved = !well_known && open_now.is_some_and(|now| now >= *owner_ports);
                    fact_status_from_condition(has_moved, || {
                        format!("port {port} is no longer open ({owner} listened on it)")
                    })
                }
            }
            // An update may mask or remove the unit, which excuses any other workload.
            BaselineFact::Ssh { port, owner }
                if !network.ssh.contains_key(port) && !self.running.contains(owner) =>
            {
                let is_ignored = self.record.unit(owner).is_none();
                fact_status_from_condition(is_ignored, || {
                    format!("sshd no longer answers on port {port}: {owner} is not running")
                })
            }
            // If a running unit has no listener, the fact about its port reports that.
            BaselineFact::Ssh { port, .. } => {
                fact_status_from_probe(network.ssh.get(port), |error| {
                    format!("sshd no longer answers on port {port}: {error}")
                })
            }
            BaselineFact::Mail { port, owner } => {
                fact_status_from_probe(network.mail.get(port), |error| {
                    format!("{owner} no longer greets on port {port}: {error}")
                })
            }
            // An outage of the server says nothing about the update.
            BaselineFact::Directory { server, owner, .. } => {
                fact_status_from_condition(!network.directory.is_cut_off, || {
                    format!("{owner} no longer connects to {server}, although that answers")
                })
            }
            BaselineFact::Zone { name, owner } => match network.zones.get(name) {
                None => BaselineFactStatus::Undecided,
                Some(server) => fact_status_from_condition(server.is_some(), || {
                    format!("{owner} no longer answers for the zone {name}")
                }),
            },
            BaselineFact::LoginModules { broken } => self.judge_login_modules(broken),
            BaselineFact::Files { owner, paths } => self.judge_files(owner, paths),
            BaselineFact::DefaultRoute { family } => fact_status_from_condition(
                network.routes.iter().any(|route| route.family == *family),
                || format!("the {family} default route is gone"),
            ),
            BaselineFact::Address { address } => {
                fact_status_from_condition(!network.is_remote(*address), || {
                    format!("the static address {address} is gone")
                })
            }
            BaselineFact::Dns { name, host, .. } => judge_lookup(name, *host, network),
            BaselineFact::Connectivity { lock, witnesses } => {
                judge_connectivity(lock, witnesses, network)
            }
            BaselineFact::ContainerStart { engine } => match self.now.containers.get(engine) {
                None => BaselineFactStatus::Undecided,
                Some(TestContainerOutcome::NotStarted(error)) => BaselineFactStatus::Violated(
                    Reason::from(format!("{engine} can no longer start containers"))
                        .quoting(error)
                        .into(),
                ),
                Some(_) => BaselineFactStatus::Holds,
            },
            BaselineFact::UserContainerStart { user, engine } => fact_status_from_probe(
                self.now.user_containers.get(&(user.clone(), *engine)),
                |error| {
                    Reason::from(format!("{engine} can no longer start containers for {user}"))
                        .quoting(error)
                        .into()
                },
            ),
            BaselineFact::ContainerNetwork { engine, witness } => {
                match self.now.containers.get(engine) {
                    Some(TestContainerOutcome::Connected) => BaselineFactStatus::Holds,
                    Some(TestContainerOutcome::Isolated)
                        if network.witnesses.get(witness) == Some(&TcpReachability::Answered) =>
                    {
                        BaselineFactStatus::Violated(format!(
                            "{engine} containers can no longer reach {}, although the host can",
                            witness.ip()
                        ))
                    }
                    _ => BaselineFactStatus::Undecided,
                }
            }
            BaselineFact::ConfigTest { unit } => {
                fact_status_from_probe(self.now.config_tests.get(unit), |error| {
                    format!("the configuration test of {unit} fails: {error}")
                })
            }
            BaselineFact::Program(program) => self.judge_program(program),
            BaselineFact::Guest(guest) => self.judge_guest(guest),
            // A network without guests may not be meant to start with the machine.
            BaselineFact::Firewall { table, .. }
                if is_nat_of_guests(table) && self.now.has_rebooted =>
            {
                BaselineFactStatus::Undecided
            }
            BaselineFact::Firewall { table, .. } => {
                fact_status_from_condition(self.now.firewalls.contains(table), || {
                    format!(
                        "the firewall no longer drops packets: the rules of the table {table} are gone"
                    )
                })
            }
            BaselineFact::Unknown => BaselineFactStatus::Undecided,
        }
    }

    fn judge_login_modules(&self, broken_before: &[String]) -> BaselineFactStatus {
        let Some(broken) = &self.now.broken_login_modules else {
            return BaselineFactStatus::Undecided;
        };
        let new = broken.iter().find(|(name, _)| !broken_before.contains(name));
        new.map_or(BaselineFactStatus::Holds, |(name, error)| {
            BaselineFactStatus::Violated(format!(
                "logins need {name}, which cannot be loaded: {error}"
            ))
        })
    }

    /// An update may remove a file. The loader's error begins with the path.
    fn judge_files(&self, owner: &str, paths: &[String]) -> BaselineFactStatus {
        let error = paths.iter().find_map(|path| self.now.files.get(path)?.as_ref().err());
        error.map_or(BaselineFactStatus::Holds, |error| {
            let reason = Reason::from(format!("a program or plugin of {owner} cannot be loaded"));
            BaselineFactStatus::Violated(reason.quoting(error).into())
        })
    }

    fn judge_guest(&self, guest: &Guest) -> BaselineFactStatus {
        match guest.after_reboot {
            _ if guest.is_among(&self.now.running_guests)
                && !guest.is_among(&self.now.guests_without_mounts) =>
            {
                BaselineFactStatus::Holds
            }
            WorkloadAfterReboot::LeftDown => BaselineFactStatus::Undecided,
            WorkloadAfterReboot::Lost if !(self.now.has_rebooted && guest.ran_until_reboot) => {
                BaselineFactStatus::Undecided
            }
            // It was deleted.
            WorkloadAfterReboot::ByItself | WorkloadAfterReboot::StartedByLockkeeper
                if guest.is_among(&self.now.undefined_guests) =>
            {
                BaselineFactStatus::Holds
            }
            _ => BaselineFactStatus::Violated(format!("{guest} no longer runs")),
        }
    }

    fn judge_program(&self, program: &Program) -> BaselineFactStatus {
        let BaselineMeasurements { processes, has_rebooted, .. } = self.now;
        let known: Vec<&Program> =
            self.record.baseline.iter().filter_map(BaselineFact::program).collect();
        let is_new =
            self.now.is_new_after.is_some_and(|time| program.is_newer_than(time, processes));
        if is_new && program.comeback == Comeback::Required {
            BaselineFactStatus::Violated(format!("{} has only just started", program.name()))
        } else if program.runs_in(processes) || program.has_successor(processes, &known) {
            BaselineFactStatus::Holds
        } else if program.service.as_ref().is_some_and(|service| !self.running.contains(service))
            || (!has_rebooted && program.may_have_finished(processes, self.record.taken))
        {
            BaselineFactStatus::Undecided
        } else {
            let service = program.service.iter().map(|service| format!(" ({service} ran it)"));
            BaselineFactStatus::Violated(format!(
                "{} no longer runs{}",
                program.name(),
                service.collect::<String>()
            ))
        }
    }

    /// Returns whether the violated `fact` is only a loss, and says nothing about the update: it is a program or a
    /// firewall that nothing had to start again, or what a service offered through such a program.
    #[must_use]
    pub fn is_only_lost(&self, fact: &BaselineFact) -> bool {
        let is_gone = |program: &Program| {
            program.comeback == Comeback::Unlikely && !program.runs_in(&self.now.processes)
        };
        match fact {
            BaselineFact::Program(program) => program.comeback != Comeback::Required,
            // Unless the reboot or its manager has stopped it, it may be meant to stay off, or run elsewhere.
            BaselineFact::Guest(guest) => {
                let was_stopped = if self.now.has_rebooted {
                    guest.ran_until_reboot
                } else {
                    self.now.stopped_managers.contains(&guest.manager)
                };
                !(was_stopped && guest.is_restored())
                    || guest.is_among(&self.now.guests_without_mounts)
            }
            // A VPN or a failover may remove its NAT at any time.
            BaselineFact::Firewall { table, is_saved } => {
                is_nat(table) || (self.now.has_rebooted && !is_saved)
            }
            // A proxy lacks the container that stays down with its disk.
            BaselineFact::Http { site, .. }
                if matches!(self.now.sites.get(site), Some(Ok(502..=504)))
                    && self.record.lost.iter().any(|name| name.starts_with("container ")) =>
            {
                true
            }
            BaselineFact::Port { owner, .. } | BaselineFact::Http { owner, .. } => {
                let mut programs = self.record.baseline.iter().filter_map(BaselineFact::program);
                programs.any(|program| program.service.as_ref() == Some(owner) && is_gone(program))
            }
            _ => false,
        }
    }

    fn judge_socket(&self, path: &str, owner: &str) -> BaselineFactStatus {
        let Some(sockets) = &self.now.sockets else { return BaselineFactStatus::Undecided };
        fact_status_from_condition(sockets.contains(path), || {
            let new = self.successor_of_socket(path).map(|new| format!("; {new} is new"));
            format!(
                "socket {path} is no longer open ({owner} listened on it){}",
                new.unwrap_or_default()
            )
        })
    }

    /// Returns a socket in the same directory as `path` that is not in the baseline.
    fn successor_of_socket(&self, path: &str) -> Option<&String> {
        let directory =
            |path: &str| path.rsplit_once('/').map(|(directory, _)| directory.to_owned());
        let is_known = |new: &str| {
            self.record
                .baseline
                .iter()
                .any(|fact| matches!(fact, BaselineFact::Socket { path, .. } if path == new))
        };
        // Many services share /run itself.
        let own = directory(path).filter(|parent| parent != "/run")?;
        let mut now = self.now.sockets.iter().flatten();
        now.find(|new| {
            directory(new).as_ref() == Some(&own) && is_lasting_socket_path(new) && !is_known(new)
        })
    }

    fn judge_site(&self, site: &Site, owner: &str, before: u16) -> BaselineFactStatus {
        let now = match self.now.sites.get(site) {
            None => return BaselineFactStatus::Undecided,
            Some(Ok(..500)) => return BaselineFactStatus::Holds,
            Some(Ok(status)) => format!("answers with {status}"),
            Some(Err(error)) => format!("does not answer: {error}"),
        };
        BaselineFactStatus::Violated(format!(
            "{} {now} ({owner} answered with {before})",
            site.url()
        ))
    }

    /// Returns whether the violated `fact` may still come true without any sign in systemd. A slow
    /// application opens its port minutes after its unit is active, and its proxy answers 502
    /// meanwhile. An IPv6 router may announce itself only every ten minutes.
    #[must_use]
    pub fn may_come_late(&self, fact: &BaselineFact) -> bool {
        match fact {
            BaselineFact::Port { port, .. } => {
                self.now.network.listeners.iter().all(|now| now.port != *port)
            }
            BaselineFact::Socket { path, .. } => self.successor_of_socket(path).is_none(),
            // The rules of a cluster's network come with its containers.
            BaselineFact::Firewall { .. } => self.now.has_rebooted,
            // The machine's own name server may forward to one that is down for a while.
            BaselineFact::Dns { host: Some(_), .. }
            | BaselineFact::Zone { .. }
            | BaselineFact::Directory { .. }
            | BaselineFact::Http { .. }
            | BaselineFact::Program(_)
            | BaselineFact::Guest(_)
            | BaselineFact::DefaultRoute { family: IpFamily::Ipv6 } => true,
            _ => false,
        }
    }

    /// Returns whether the socket belongs to another workload that had the same port before, on
    /// another address. Name servers often share port 53 in this way.
    fn is_other_recorded_listener(&self, socket: &ListeningSocket, owner: &str) -> bool {
        let other =
            required_workload_of_unit(self.record, &socket.unit).filter(|other| other != owner);
        other.is_some_and(|other| {
            self.record.baseline.iter().any(|fact| {
                matches!(fact, BaselineFact::Port { port, owner, .. }
                if *port == socket.port && *owner == other)
            })
        })
    }

    /// Returns each port of the stopped workload `owner`, with the unit that has taken it, if any.
    pub fn port_holders(&self, owner: &str) -> impl Iterator<Item = (Port, Option<&str>)> {
        self.record
            .baseline
            .iter()
            .filter(move |fact| fact.owning_workload() == Some(owner))
            .filter_map(move |fact| {
                let BaselineFact::Port { port, .. } = fact else { return None };
                let holder = self.now.network.listeners.iter().find(|now| {
                    now.port == *port
                        && !["", "init.scope", owner].contains(&now.unit.as_str())
                        && !self.is_other_recorded_listener(now, owner)
                });
                Some((*port, holder.map(|holder| holder.unit.as_str())))
            })
    }

    /// Returns whether `holder`, which has a port of `owner`, is a service that somebody had stopped and left
    /// enabled. The boot has started both, and `owner` has lost the race.
    #[must_use]
    pub fn is_rival_of(&self, holder: &str, owner: &SystemdUnit) -> bool {
        self.now.has_rebooted
            && owner.is_failing()
            && self.record.installed.contains(holder)
            && self.record.unit(holder).is_none()
    }

    /// Returns the unit that has all ports of the stopped unit `owner`, if that no longer exists, or is an instance
    /// that has given way to the plain unit of its name.
    #[must_use]
    pub fn successor_of(&self, owner: &SystemdUnit) -> Option<&str> {
        let mut holders = self.port_holders(&owner.name).map(|(_, holder)| holder);
        let first = holders.next()??;
        let plain = owner.name.split_once('@').map(|(name, _)| format!("{name}.service"));
        let has_gone = owner.load == "not-found" || plain.as_deref() == Some(first);
        (has_gone && holders.all(|holder| holder == Some(first))).then_some(first)
    }
}

fn fact_status_from_condition(holds: bool, problem: impl FnOnce() -> String) -> BaselineFactStatus {
    if holds { BaselineFactStatus::Holds } else { BaselineFactStatus::Violated(problem()) }
}

fn fact_status_from_probe(
    result: Option<&Result<(), String>>,
    problem: impl FnOnce(&str) -> String,
) -> BaselineFactStatus {
    match result {
        None => BaselineFactStatus::Undecided,
        Some(Ok(())) => BaselineFactStatus::Holds,
        Some(Err(error)) => BaselineFactStatus::Violated(problem(error)),
    }
}

fn judge_lookup(
    name: &str,
    host: Option<SocketAddr>,
    network: &NetworkState,
) -> BaselineFactStatus {
    let Some(lookup) = network.names.get(name) else { return BaselineFactStatus::Undecided };
    let is_host_up = network.answering_witnesses().any(|witness| Some(witness) == host);
    match &lookup.error {
        None => BaselineFactStatus::Holds,
        // The name servers or the uplink are down, or the name was removed.
        Some(_) if lookup.servers.is_empty() && !is_host_up => BaselineFactStatus::Undecided,
        Some(error) => BaselineFactStatus::Violated(format!("{name} no longer resolves: {error}")),
    }
}

/// A silent lock store may be down. The machine counts as cut off only if it has no route to the
/// store, or if the witnesses are silent too.
fn judge_connectivity(
    lock: &[SocketAddr],
    witnesses: &[SocketAddr],
    network: &NetworkState,
) -> BaselineFactStatus {
    let store: Vec<_> = lock.iter().filter_map(|address| network.lock.get(address)).collect();
    if !store.is_empty() && store.iter().all(|result| **result == TcpReachability::NoRoute) {
        return BaselineFactStatus::Violated(
            "this machine is cut off: it has no route to the lock store".to_owned(),
        );
    }
    if store.contains(&&TcpReachability::Answered) || network.answering_witnesses().next().is_some()
    {
        return BaselineFactStatus::Holds;
    }
    let Some(witness) = witnesses.first().map(SocketAddr::ip) else {
        return BaselineFactStatus::Undecided;
    };
    BaselineFactStatus::Violated(if lock.is_empty() {
        format!("this machine is cut off: {witness} no longer answers")
    } else {
        format!("this machine is cut off: neither the lock store nor {witness} answers")
    })
}
