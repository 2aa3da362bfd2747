//! Engine-independent description of a Docker or Podman container. The `containers` crate fills it
//! in from the engines' API.

use std::{fmt, path::PathBuf, time::Duration};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{owner::WorkloadStarter, restore_policy::RestorePolicy, unit::RESTART_LOOP_WINDOW};
use crate::baseline::site::Site;

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum ContainerEngine {
    #[default]
    Docker,
    Podman,
}

/// A container's restart policy (`--restart`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestartPolicy {
    /// The engine never restarts the container.
    #[default]
    No,
    /// The engine restarts the container if it exits with a non-zero status.
    OnFailure,
    /// The engine restarts the container unless a user stopped it.
    UnlessStopped,
    Always,
}

/// The rule by which `docker compose pull` treats the image of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PullRule {
    #[default]
    Always,
    /// The service can also be built, so a pull may fail.
    IfPublished,
    Never,
}

/// The current state of a container, as reported by its engine.
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent properties")]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Container {
    pub engine: ContainerEngine,
    pub name: String,
    pub id: String,
    /// The image reference that the container was created with.
    pub image: String,
    /// The id of the image that the container runs, without `sha256:`.
    pub image_id: String,
    pub policy: RestartPolicy,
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
    pub health: ContainerHealth,
    /// How long after the container's start failed health checks are ignored
    /// (`--health-start-period`).
    pub start_period: Duration,
    /// The longest time after the container's start that the engine may need to determine its
    /// health.
    pub max_starting_time: Duration,
    /// The exit status of the container's last run.
    pub exit_code: i64,
    /// Whether the kernel has killed a process of that run for lack of memory.
    pub was_out_of_memory: bool,
    /// The engine's error message if the container could not be started, otherwise empty.
    /// Podman records it since 4.4, and clears it at the next start since 5.3.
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
    pub starter: Option<WorkloadStarter>,
    /// The restore settings from the container's `lockkeeper.*` labels.
    pub restore_policy: RestorePolicy,
    /// The Compose project and service that the container belongs to.
    pub compose: Option<ComposeLabels>,
    /// How Compose has created the container, if `up` has.
    pub compose_origin: Option<ComposeOrigin>,
    pub pull_rule: PullRule,
    /// The host paths that are bind-mounted into the container.
    pub bind_sources: Vec<PathBuf>,
    /// The source and the destination of each bind mount and volume.
    pub mounted: Vec<(PathBuf, PathBuf)>,
    /// Where the sources really are that are symbolic links or volumes. Known only while a record is taken.
    pub real_sources: Vec<PathBuf>,
    /// A source whose file system has gone from the host, or has come after the container. Known as [`Self::real_sources`] is.
    pub detached_source: Option<PathBuf>,
    /// The id of the container's first process, or 0.
    pub pid: u32,
    /// Names or ids of the containers whose namespaces or volumes this container uses.
    pub shares_with: Vec<String>,
    /// The id of a removed container whose namespace this container shares. If set, this container
    /// cannot be started again.
    pub missing_namespace_owner: Option<String>,
    /// The host ports that the container publishes, or `any` if it uses the host network.
    pub ports: Vec<String>,
    /// The TCP ports inside the container to which those lead.
    pub inner_ports: Vec<u16>,
    /// The host's addresses that lead to its ports 80 and 443.
    pub sites: Vec<Site>,
}

impl Container {
    pub(crate) fn describe_detached_source(&self) -> Option<String> {
        let (name, source) = (self.workload_name(), self.detached_source.as_ref()?.display());
        Some(format!("{name} needs a restart with {source} mounted"))
    }

    #[must_use]
    pub fn workload_name(&self) -> String {
        self.engine.workload_name(&self.name)
    }

    /// Returns whether the container is to keep its image while the rest of its project is updated.
    pub(crate) fn keeps_image(&self) -> bool {
        self.restore_policy.keeps_image || self.pull_rule != PullRule::Always
    }

    /// Returns whether Docker would restart the container after a crash.
    pub(crate) fn is_kept_up(&self) -> bool {
        self.engine == ContainerEngine::Docker
            && matches!(self.policy, RestartPolicy::Always | RestartPolicy::UnlessStopped)
    }

    /// Returns whether the container runs, or would if it were not paused or crashing.
    #[must_use]
    pub fn is_started(&self) -> bool {
        self.running || self.restarting || self.status == "paused"
    }

    /// Returns whether it has exited with a failed health check, as after `--health-on-failure`. Docker calls every
    /// stopped container unhealthy.
    #[must_use]
    pub fn has_ended_unhealthy(&self) -> bool {
        self.engine == ContainerEngine::Podman
            && self.health == ContainerHealth::Unhealthy
            && !self.is_started()
    }

    /// Returns whether the engine or the kernel has ended it, with an exit status that looks like a person's stop.
    pub(crate) fn was_ended_by_force(&self) -> bool {
        self.has_ended_unhealthy() || (self.was_out_of_memory && self.exit_code == 137)
    }

    /// Returns whether the engine is still waiting for the container to become healthy after
    /// `uptime`. A container that was restarted automatically only recently does not count, because
    /// it may be in a restart loop.
    #[must_use]
    pub fn is_still_starting(&self, uptime: Duration) -> bool {
        let recently_restarted = self.restarts > 0 && uptime < RESTART_LOOP_WINDOW.unsigned_abs();
        let waits = match self.health {
            ContainerHealth::Starting => uptime < self.max_starting_time,
            ContainerHealth::Unhealthy => uptime < self.start_period,
            ContainerHealth::Healthy | ContainerHealth::Unchecked => false,
        };
        self.running && waits && !recently_restarted
    }
}

/// The status of a container's health check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ContainerHealth {
    /// The container has no health check.
    #[default]
    Unchecked,
    /// The health check has not produced a result yet.
    Starting,
    Healthy,
    Unhealthy,
}

impl ContainerEngine {
    /// Returns the name by which health reports and events know this engine's container `name`.
    #[must_use]
    pub fn workload_name(self, name: &str) -> String {
        format!("container {name} ({self})")
    }

    /// The reverse of [`Self::workload_name`].
    #[must_use]
    pub fn parse_workload_name(workload: &str) -> Option<(Self, &str)> {
        let (name, engine) =
            workload.strip_prefix("container ")?.strip_suffix(')')?.rsplit_once(" (")?;
        [Self::Docker, Self::Podman]
            .into_iter()
            .find(|known| known.to_string() == engine)
            .zip(Some(name))
    }
}

impl fmt::Display for ContainerEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
        })
    }
}

impl fmt::Display for RestartPolicy {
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
pub(crate) fn engine_starts_at_boot(engine: ContainerEngine, policy: RestartPolicy) -> bool {
    let starts = match policy {
        RestartPolicy::No => false,
        RestartPolicy::OnFailure | RestartPolicy::UnlessStopped | RestartPolicy::Always => true,
    };
    // Podman has no daemon, so only `podman-restart.service` can start its containers at boot.
    engine == ContainerEngine::Docker && starts
}

/// Container fixtures for tests.
#[cfg(test)]
pub(crate) mod testing {
    use super::Container;

    /// Returns a running Docker container with default settings.
    pub fn running_container(name: &str) -> Container {
        Container {
            name: name.to_owned(),
            image: "busybox".to_owned(),
            image_id: "old".to_owned(),
            status: "running".to_owned(),
            running: true,
            ..Container::default()
        }
    }
}

/// A container's Compose project, service and dependencies, as read from its labels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComposeLabels {
    pub project: String,
    /// The name of the Compose service. Several containers can belong to one service.
    pub service: String,
    /// The Compose services that must be started before this one.
    pub depends_on: Vec<ComposeDependency>,
    /// Whether the `depends_on` label is absent, so that the dependencies are unknown. Compose 1
    /// and podman-compose do not write this label.
    #[serde(default)]
    pub unlabelled: bool,
}

/// The files from which Compose has created a container, as read from its labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ComposeOrigin {
    pub source: ComposeSource,
    /// Compose's hash of the service's configuration.
    pub config_hash: String,
    pub is_compose_1: bool,
}

/// The paths with which a Compose project was started. All are absolute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComposeSource {
    pub directory: PathBuf,
    pub files: Vec<PathBuf>,
    /// The arguments of `--env-file`.
    pub env_files: Vec<PathBuf>,
}

/// One `depends_on` entry of a Compose service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComposeDependency {
    pub service: String,
    /// The condition that the dependency must meet before the dependent service starts.
    pub until: ContainerStartCondition,
}

/// The state that a container must reach before containers that depend on it are started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ContainerStartCondition {
    /// Compose's `service_completed_successfully`. Such a dependency had already exited when the
    /// workload record was taken.
    Completed,
    /// Compose's condition `service_started`.
    Started,
    /// Compose's condition `service_healthy`.
    Healthy,
}

impl ComposeLabels {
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
                "service_healthy" => ContainerStartCondition::Healthy,
                "service_completed_successfully" => ContainerStartCondition::Completed,
                _ => ContainerStartCondition::Started,
            };
            ComposeDependency { service: service.to_owned(), until }
        });
        let depends_on = depends_on.collect();
        Self { project: project.to_owned(), service: service.to_owned(), depends_on, unlabelled }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_docker_starts_containers_at_boot_by_restart_policy() {
        let docker = |policy| engine_starts_at_boot(ContainerEngine::Docker, policy);
        assert!(
            docker(RestartPolicy::Always)
                && docker(RestartPolicy::UnlessStopped)
                && docker(RestartPolicy::OnFailure)
        );
        assert!(
            !docker(RestartPolicy::No)
                && !engine_starts_at_boot(ContainerEngine::Podman, RestartPolicy::Always)
        );
    }
}
