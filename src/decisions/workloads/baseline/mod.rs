//! The baseline: facts about the machine's reachability that held before an update, and must hold
//! again after it. systemd may call everything running while sshd refuses every login.
//!
//! [`observed`] describes what the executor measures, [`select`] turns the measurements before the
//! update into facts, and [`judge`] compares each fact with the measurements after it.

pub mod firewall;
pub mod guest;
pub mod judge;
pub mod observed;
pub mod program;
pub mod select;
pub(crate) mod site;
pub mod sites;
pub mod sockets;
pub mod zones;

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};

use self::{
    guest::Guest,
    observed::{IpFamily, Port, Site},
    program::Program,
};
use crate::container::ContainerEngine;

/// Something that worked before the update. Facts are stored in the workload record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum BaselineFact {
    /// The workload `owner` listened on a port.
    Port {
        port: Port,
        owner: String,
        /// Whether it listened on more than loopback.
        public: bool,
        /// Whether `/etc/services` names the port. A program may choose any other port at random.
        well_known: bool,
        /// How many TCP ports `owner` had open in all.
        owner_ports: usize,
    },
    /// The main process of the unit `owner` listened on a Unix socket.
    Socket {
        path: String,
        owner: String,
    },
    /// The web server of the unit `owner` answered `GET /` with a `status` below 500.
    Http {
        site: Site,
        owner: String,
        status: u16,
    },
    /// The SSH server of the unit `owner` sent its banner.
    Ssh {
        port: u16,
        owner: String,
    },
    /// The mail server of the unit `owner` greeted a client.
    Mail {
        port: u16,
        owner: String,
    },
    /// sssd, which is the unit `owner`, connected to this LDAP server for a lookup in its `domains`.
    Directory {
        server: SocketAddr,
        domains: Vec<String>,
        owner: String,
    },
    /// The name server of the unit `owner` answered for this zone with authority.
    Zone {
        name: String,
        owner: String,
    },
    /// All modules of PAM and NSS that logins need could be loaded, except for the `broken` ones.
    LoginModules {
        broken: Vec<String>,
    },
    /// These programs and plugins could be loaded. They come from the same source package as the service `owner`.
    Files {
        owner: String,
        paths: Vec<String>,
    },
    DefaultRoute {
        family: IpFamily,
    },
    /// The machine had this statically configured address.
    Address {
        address: IpAddr,
    },
    /// A host name resolved. `servers` are the remote name servers that knew it. A machine that is its own name
    /// server has the `host` of that name instead, to tell an outage of its uplink from a broken resolver.
    Dns {
        name: String,
        servers: Vec<IpAddr>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        host: Option<SocketAddr>,
    },
    /// These addresses of other machines answered. `witnesses` are gateways and name servers, which
    /// tell an outage of the lock store from this machine being cut off.
    Connectivity {
        lock: Vec<SocketAddr>,
        witnesses: Vec<SocketAddr>,
    },
    /// The engine started a new container.
    ContainerStart {
        engine: ContainerEngine,
    },
    /// The rootless engine of `user` started a new container.
    UserContainerStart {
        user: String,
        engine: ContainerEngine,
    },
    /// A new container reached `witness`.
    ContainerNetwork {
        engine: ContainerEngine,
        witness: SocketAddr,
    },
    /// The unit's program in `config-tests.d` succeeded.
    ConfigTest {
        unit: String,
    },
    /// A program without a unit of its own had been running for long.
    Program(Program),
    /// A virtual machine or a system container was running.
    Guest(Guest),
    /// The `table`, such as `ip filter`, dropped incoming packets of any sender. Or it is [a rule for NAT](firewall::is_nat).
    Firewall {
        table: String,
        /// A service loads a firewall, or the table has come back after an earlier reboot.
        is_saved: bool,
    },
    /// A fact that a later version has stored. It is not checked.
    #[serde(other)]
    Unknown,
}

impl BaselineFact {
    /// The name of [`Self::Connectivity`].
    pub const CONNECTIVITY_NAME: &str = "network access";
    pub const DIRECTORY_NAME: &str = "ldap server";

    #[must_use]
    pub fn firewall_name(table: &str) -> String {
        format!("firewall {table}")
    }

    /// Returns the name that `verify.ignore` and `rebootctl accept` take. It contains a space, which
    /// tells it from a unit name.
    #[must_use]
    pub fn name(&self) -> String {
        match self {
            Self::Port { port, .. } => format!("port {port}"),
            Self::Socket { path, .. } => format!("socket {path}"),
            Self::Http { site, .. } => site.fact_name(),
            Self::Ssh { port, .. } => format!("ssh {port}"),
            Self::Mail { port, .. } => format!("mail {port}"),
            Self::Zone { name, .. } => format!("zone {name}"),
            Self::Directory { .. } => Self::DIRECTORY_NAME.to_owned(),
            Self::LoginModules { .. } => "login modules".to_owned(),
            Self::Files { owner, .. } => format!("files {owner}"),
            Self::DefaultRoute { family } => format!("route {}", family.to_string().to_lowercase()),
            Self::Address { address } => format!("address {address}"),
            Self::Dns { name, .. } => format!("dns {name}"),
            Self::Connectivity { .. } => Self::CONNECTIVITY_NAME.to_owned(),
            Self::ContainerStart { engine } => format!("engine {engine}"),
            Self::UserContainerStart { user, engine } => format!("engine {engine} {user}"),
            Self::ContainerNetwork { engine, .. } => format!("containers {engine}"),
            Self::ConfigTest { unit } => format!("config {unit}"),
            Self::Program(program) => program.name(),
            Self::Guest(guest) => guest.to_string(),
            Self::Firewall { table, .. } => Self::firewall_name(table),
            Self::Unknown => "unknown fact".to_owned(),
        }
    }

    /// Returns whether `is_exempt` accepts this fact's name, or that of the port which it needs.
    #[must_use]
    pub fn is_exempted_by(&self, is_exempt: impl Fn(&str) -> bool) -> bool {
        match self {
            Self::Http { site, .. } => site.is_exempted_by(is_exempt),
            Self::Mail { port, .. } if is_exempt(&format!("port {}", Port::tcp(*port))) => true,
            _ => is_exempt(&self.name()),
        }
    }

    /// Returns the workload that the fact is about, if any.
    #[must_use]
    pub fn owning_workload(&self) -> Option<&str> {
        match self {
            Self::Port { owner, .. }
            | Self::Socket { owner, .. }
            | Self::Http { owner, .. }
            | Self::Mail { owner, .. }
            | Self::Zone { owner, .. }
            | Self::Directory { owner, .. }
            | Self::Files { owner, .. }
            | Self::Ssh { owner, .. } => Some(owner),
            Self::ConfigTest { unit } => Some(unit),
            Self::Program(program) => program.service.as_deref(),
            _ => None,
        }
    }

    #[must_use]
    pub const fn program(&self) -> Option<&Program> {
        match self {
            Self::Program(program) => Some(program),
            _ => None,
        }
    }

    #[must_use]
    pub const fn guest(&self) -> Option<&Guest> {
        match self {
            Self::Guest(guest) => Some(guest),
            _ => None,
        }
    }

    /// Returns the container engine that the fact is about, if any.
    #[must_use]
    pub const fn engine(&self) -> Option<ContainerEngine> {
        match self {
            Self::ContainerStart { engine } | Self::ContainerNetwork { engine, .. } => {
                Some(*engine)
            }
            _ => None,
        }
    }

    /// Returns whether observing the fact makes connections or starts programs. Such a fact is
    /// observed only until it has held once, so that sshd does not log a probe every second.
    #[must_use]
    pub const fn is_probed(&self) -> bool {
        !matches!(
            self,
            Self::Port { .. }
                | Self::Socket { .. }
                | Self::DefaultRoute { .. }
                | Self::Address { .. }
                | Self::Program(_)
                | Self::Guest(_)
        )
    }
}

impl fmt::Display for BaselineFact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port { owner, public: true, .. } | Self::Socket { owner, .. } => {
                write!(f, "{owner} listens")
            }
            Self::Port { owner, .. } => write!(f, "{owner} listens on loopback"),
            Self::Http { owner, status, .. } => write!(f, "{owner} answers `GET /` with {status}"),
            Self::Ssh { owner, .. } => write!(f, "{owner} sends its banner"),
            Self::Mail { owner, .. } => write!(f, "{owner} greets its clients"),
            Self::Directory { owner, .. } => write!(f, "{owner} is connected to one"),
            Self::Zone { owner, .. } => write!(f, "{owner} answers for it"),
            Self::LoginModules { .. } => f.write_str("those of PAM and NSS can be loaded"),
            Self::Files { .. } => f.write_str("its programs and plugins can be loaded"),
            Self::DefaultRoute { family } => write!(f, "there is an {family} default route"),
            Self::Address { .. } => f.write_str("the static address is configured"),
            Self::Dns { .. } => f.write_str("the name resolves"),
            Self::Connectivity { .. } => f.write_str("other machines answer"),
            Self::ContainerStart { engine } | Self::UserContainerStart { engine, .. } => {
                write!(f, "{engine} starts containers")
            }
            Self::ContainerNetwork { witness, .. } => write!(f, "they reach {}", witness.ip()),
            Self::ConfigTest { .. } => f.write_str("the configuration test succeeds"),
            Self::Program(Program { service: Some(service), .. }) => {
                write!(f, "it runs in {service}")
            }
            Self::Program(_) | Self::Guest(_) => f.write_str("it runs"),
            Self::Firewall { table, .. } if firewall::is_nat(table) => {
                f.write_str("it is a part of the NAT")
            }
            Self::Firewall { .. } => f.write_str("it drops incoming packets"),
            Self::Unknown => f.write_str("a later version of lockkeeper has recorded it"),
        }
    }
}

/// A fact as `rebootctl workloads` lists it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedFact {
    pub name: String,
    pub text: String,
}

impl From<&BaselineFact> for ListedFact {
    fn from(fact: &BaselineFact) -> Self {
        Self { name: fact.name(), text: fact.to_string() }
    }
}

#[cfg(test)]
mod tests;
