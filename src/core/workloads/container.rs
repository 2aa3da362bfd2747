//! Engine-independent description of a Docker or Podman container. The `containers` crate fills it
//! in from the engines' API.

use std::{fmt, time::Duration};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{owner::Starter, restore_policy::RestorePolicy, unit::FRESH};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Engine {
    Docker,
    Podman,
}

/// A container's restart policy (`--restart`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    /// The engine never restarts the container.
    No,
    /// The engine restarts the container if it exits with a non-zero status.
    OnFailure,
    /// The engine restarts the container unless a user stopped it.
    UnlessStopped,
    Always,
}

/// The current state of a container, as reported by its engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    pub engine: Engine,
    pub name: String,
    pub id: String,
    /// The image reference that the container was created with.
    pub image: String,
    pub policy: Policy,
    /// The systemd unit that runs the container, if any.
    pub unit: Option<String>,
    /// Whether the engine removes the container when it stops (`--rm`).
    pub removes_itself: bool,
    /// The engine's status string, such as `running` or `exited`.
    pub status: String,
    /// Whether the container is running, and is neither paused nor waiting for a restart.
    pub running: bool,
    /// Whether the container has exited and the engine is about to restart it.
    pub restarting: bool,
    pub health: Health,
    /// How long after the container's start failed health checks are ignored
    /// (`--health-start-period`).
    pub start_period: Duration,
    /// The longest time after the container's start that the engine may need to determine its
    /// health.
    pub starting_for: Duration,
    /// The exit status of the container's last run.
    pub exit_code: i64,
    /// The engine's error message if the container could not be started, otherwise empty.
    pub error: String,
    /// How often the engine has restarted the container automatically.
    pub restarts: u32,
    /// The container's program and arguments.
    pub command: Vec<String>,
    pub created: Option<Timestamp>,
    /// When the container was last started.
    pub started: Option<Timestamp>,
    /// When the container last exited.
    pub finished: Option<Timestamp>,
    /// The orchestrator or job runner that manages the container, if its labels or network name
    /// reveal one.
    pub starter: Option<Starter>,
    /// The restore settings from the container's `lockkeeper.*` labels.
    pub restore_policy: RestorePolicy,
    /// The Compose project and service that the container belongs to.
    pub compose: Option<Compose>,
    /// Names or ids of the containers whose namespaces or volumes this container uses.
    pub joins: Vec<String>,
    /// The id of a removed container whose namespace this container shares. If set, this container
    /// cannot be started again.
    pub lacks: Option<String>,
    /// The host ports that the container publishes, or `any` if it uses the host network.
    pub ports: Vec<String>,
}

impl Container {
    /// Returns whether the engine is still waiting for the container to become healthy after
    /// `uptime`. A container that was restarted automatically only recently does not count, because
    /// it may be in a restart loop.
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

/// The status of a container's health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// The container has no health check.
    Unchecked,
    /// The health check has not produced a result yet.
    Starting,
    Healthy,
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

/// Returns whether `engine` starts a container with this restart policy at boot. This includes
/// `on-failure`, because a shutdown kills most programs with a signal, which counts as a failure.
#[must_use]
pub(crate) fn by_policy(engine: Engine, policy: Policy) -> bool {
    let starts = match policy {
        Policy::No => false,
        Policy::OnFailure | Policy::UnlessStopped | Policy::Always => true,
    };
    // Podman has no daemon, so only `podman-restart.service` can start its containers at boot.
    engine == Engine::Docker && starts
}

/// Container fixtures for tests.
#[cfg(test)]
pub(crate) mod testing {
    use super::{Container, Duration, Engine, Health, Policy, RestorePolicy};

    /// Returns a running Docker container with default settings.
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

/// A container's Compose project, service and dependencies, as read from its labels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compose {
    pub project: String,
    /// The name of the Compose service. Several containers can belong to one service.
    pub service: String,
    /// The Compose services that must be started before this one.
    pub depends_on: Vec<Dependency>,
    /// Whether the `depends_on` label is absent, so that the dependencies are unknown. Compose 1
    /// and podman-compose do not write this label.
    #[serde(default)]
    pub unlabelled: bool,
}

/// One `depends_on` entry of a Compose service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    pub service: String,
    /// The condition that the dependency must meet before the dependent service starts.
    pub until: Until,
}

/// The state that a container must reach before containers that depend on it are started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Until {
    /// Compose's `service_completed_successfully`. Such a dependency had already exited when the
    /// workload record was taken.
    Completed,
    /// Compose's condition `service_started`.
    Started,
    /// Compose's condition `service_healthy`.
    Healthy,
}

impl Compose {
    /// Parses `depends_on`, the optional value of the label `com.docker.compose.depends_on`, such
    /// as `db:service_healthy:false,cache:…`.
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
