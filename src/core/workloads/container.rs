//! One container as its engine shows it.

use std::{fmt, time::Duration};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{owner::Starter, restore_policy::RestorePolicy, unit::FRESH};

/// A container engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Engine {
    /// Docker Engine.
    Docker,
    /// Podman of root.
    Podman,
}

/// A container's restart policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    /// Never by itself.
    No,
    /// When it ended with a bad status.
    OnFailure,
    /// Unless somebody stopped it.
    UnlessStopped,
    /// Always.
    Always,
}

/// One container as its engine shows it now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    /// Whose it is.
    pub engine: Engine,
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: String,
    /// The image, as it was named.
    pub image: String,
    /// When the engine starts it by itself.
    pub policy: Policy,
    /// The unit that runs it.
    pub unit: Option<String>,
    /// The engine removes it when it stops.
    pub removes_itself: bool,
    /// `running`, `exited`, … as the engine says.
    pub status: String,
    /// Running, neither paused nor between two restarts.
    pub running: bool,
    /// It ended and the engine is about to start it again.
    pub restarting: bool,
    /// What its health check says.
    pub health: Health,
    /// So long after its start a failed check says nothing about its health.
    pub start_period: Duration,
    /// So long after its start its engine may not know yet whether it is healthy.
    pub starting_for: Duration,
    /// What it ended with last.
    pub exit_code: i64,
    /// Why its engine could not start it; empty when it could.
    pub error: String,
    /// Times the engine has restarted it by itself.
    pub restarts: u32,
    /// What it runs, word by word.
    pub command: Vec<String>,
    /// When it was made.
    pub created: Option<Timestamp>,
    /// When it was started last.
    pub started: Option<Timestamp>,
    /// When it ended last.
    pub finished: Option<Timestamp>,
    /// Who looks after it, where its labels or its network say so.
    pub starter: Option<Starter>,
    /// What its labels say about restoring it.
    pub restore_policy: RestorePolicy,
    /// Its place in a project of Compose.
    pub compose: Option<Compose>,
    /// Names or ids of containers whose namespaces it shares, or whose volumes it takes.
    pub joins: Vec<String>,
    /// The id of a container whose namespace it shares, and that is gone: it cannot be started again.
    pub lacks: Option<String>,
    /// Where it listens on the machine's own addresses: ports, or `any` where it shares the machine's network.
    pub ports: Vec<String>,
}

impl Container {
    /// Its engine still waits for it to become healthy, `up` after its start. One that has ended badly
    /// and was started again only just now is not taken for that: it may do so over and over.
    #[must_use]
    pub fn still_starting(&self, up: Duration) -> bool {
        let again = self.restarts > 0 && up < FRESH.unsigned_abs();
        let waits = match self.health {
            Health::Starting => up < self.starting_for,
            Health::Unhealthy => up < self.start_period,
            Health::Healthy | Health::Unchecked => false,
        };
        self.running && waits && !again
    }
}

/// What a container's health check says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// There is none.
    Unchecked,
    /// Not yet known.
    Starting,
    /// Good.
    Healthy,
    /// Bad.
    Unhealthy,
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
        })
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::No => "no",
            Self::OnFailure => "on-failure",
            Self::UnlessStopped => "unless-stopped",
            Self::Always => "always",
        })
    }
}

/// Whether an engine starts a container at boot by itself. A shutdown ends most programs by a signal, which
/// counts as a failure.
#[must_use]
pub(crate) fn by_policy(engine: Engine, policy: Policy) -> bool {
    let starts = match policy {
        Policy::No => false,
        Policy::OnFailure | Policy::UnlessStopped | Policy::Always => true,
    };
    // Podman has no daemon: what its boot unit did not start, nobody does.
    engine == Engine::Docker && starts
}

/// Containers for tests.
#[cfg(test)]
pub(crate) mod testing {
    use super::{Container, Duration, Engine, Health, Policy, RestorePolicy};

    /// A container of Docker that runs, with nothing special about it.
    pub fn running(name: &str) -> Container {
        Container {
            engine: Engine::Docker,
            name: name.to_owned(),
            image: "busybox".to_owned(),
            policy: Policy::No,
            unit: None,
            removes_itself: false,
            status: "running".to_owned(),
            running: true,
            restarting: false,
            health: Health::Unchecked,
            start_period: Duration::ZERO,
            starting_for: Duration::ZERO,
            exit_code: 0,
            error: String::new(),
            restarts: 0,
            command: Vec::new(),
            created: None,
            started: None,
            finished: None,
            starter: None,
            id: String::new(),
            restore_policy: RestorePolicy::default(),
            compose: None,
            joins: Vec::new(),
            lacks: None,
            ports: Vec::new(),
        }
    }
}

/// A container's place in a project of Compose, as its labels say it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compose {
    /// The project.
    pub project: String,
    /// The service in it; several containers may be of one.
    pub service: String,
    /// The services that come before it.
    pub depends_on: Vec<Dependency>,
    /// Its labels do not say which: Compose 1 and podman-compose.
    #[serde(default)]
    pub unlabelled: bool,
}

/// One service that comes before another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    /// Its name.
    pub service: String,
    /// How far it must have come.
    pub until: Until,
}

/// How far a container must have come before another is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Until {
    /// `service_completed_successfully`: it has done its work, so it was not running.
    Completed,
    /// `service_started`
    Started,
    /// `service_healthy`
    Healthy,
}

impl Compose {
    /// Reads the label `com.docker.compose.depends_on`, where there is one:
    /// `db:service_healthy:false,cache:…`.
    #[must_use]
    pub fn new(project: &str, service: &str, depends_on: Option<&str>) -> Self {
        let unlabelled = depends_on.is_none();
        let parts = depends_on
            .unwrap_or_default()
            .split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty());
        let depends_on = parts.map(|part| {
            let (service, rest) = part.split_once(':').unwrap_or((part, ""));
            let until = match rest.split(':').next().unwrap_or_default() {
                "service_healthy" => Until::Healthy,
                "service_completed_successfully" => Until::Completed,
                _ => Until::Started,
            };
            Dependency { service: service.to_owned(), until }
        });
        let depends_on = depends_on.collect();
        Self { project: project.to_owned(), service: service.to_owned(), depends_on, unlabelled }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_docker_starts_containers_by_itself_and_only_by_policy() {
        let docker = |policy| by_policy(Engine::Docker, policy);
        assert!(
            docker(Policy::Always) && docker(Policy::UnlessStopped) && docker(Policy::OnFailure)
        );
        assert!(!docker(Policy::No) && !by_policy(Engine::Podman, Policy::Always));
    }
}
