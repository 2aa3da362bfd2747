//! Classifies workloads by who is responsible for running them after a reboot. lockkeeper neither
//! starts nor requires workloads that belong to an orchestrator or are one-off jobs.

use serde::{Deserialize, Serialize};

/// The party that is responsible for running a workload after a reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WorkloadOwner {
    /// The workload starts at boot. lockkeeper starts it only if that fails.
    Boot,
    /// An orchestrator or cluster manager decides on which machine the workload runs.
    Orchestrator,
    /// The workload is a one-off job that must not be repeated.
    Job,
    /// A user started the workload by hand.
    Person,
}

impl WorkloadOwner {
    /// Returns the owner's name as used in command output and JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Boot => "boot",
            Self::Orchestrator => "orchestrator",
            Self::Job => "job",
            Self::Person => "person",
        }
    }
}

/// The mechanism, other than lockkeeper, that starts a workload after a reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WorkloadStarter {
    /// systemd or the container's restart policy starts the workload at boot.
    Boot,
    /// Pacemaker starts the workload on a machine of its choice.
    Pacemaker,
    /// A cluster manager on this machine may own the workload, which was started either by that
    /// manager or by hand.
    Cluster,
    Swarm,
    Kubernetes,
    /// Amazon Elastic Container Service.
    Ecs,
    Nomad,
    /// A one-off container from `docker compose run`, which nothing starts again.
    ComposeRun,
    /// A container of a CI job. Only the CI runner starts another, for its next job.
    Runner,
    /// A unit whose command has exited and may be unsafe to repeat. Nothing starts it again.
    #[serde(rename = "done")]
    FinishedJob,
    /// A systemd unit that creates a new container each time it starts.
    #[serde(rename = "maker")]
    CreatingUnit,
    /// Nothing starts the workload automatically.
    Nobody,
}

impl WorkloadStarter {
    /// Returns the owner category of workloads with this starter.
    #[must_use]
    pub const fn owner(self) -> WorkloadOwner {
        match self {
            Self::Boot => WorkloadOwner::Boot,
            Self::Pacemaker
            | Self::Cluster
            | Self::Swarm
            | Self::Kubernetes
            | Self::Ecs
            | Self::Nomad => WorkloadOwner::Orchestrator,
            Self::ComposeRun | Self::Runner | Self::FinishedJob | Self::CreatingUnit => {
                WorkloadOwner::Job
            }
            Self::Nobody => WorkloadOwner::Person,
        }
    }

    /// Returns why lockkeeper never starts or requires workloads with this starter, regardless of
    /// which cluster managers are present.
    #[must_use]
    pub const fn skip_reason(self) -> Option<&'static str> {
        Some(match self {
            Self::Pacemaker => "managed by Pacemaker, which may run it on any machine",
            Self::Swarm => "a Docker Swarm task, which may run on any machine",
            Self::Kubernetes => "a Kubernetes container, which may run on any machine",
            Self::Ecs => "an ECS container, which may run on any machine",
            Self::Nomad => "a Nomad allocation, which may run on any machine",
            Self::ComposeRun => "a one-off job started by `compose run`",
            Self::Runner => "a job of a CI runner",
            Self::FinishedJob => {
                "its command has exited, and without ExecStop= or [Install] it may be unsafe to run again"
            }
            Self::Boot | Self::Cluster | Self::CreatingUnit | Self::Nobody => return None,
        })
    }
}

/// Whether and how a workload comes back after a reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WorkloadAfterReboot {
    /// systemd or the container engine starts the workload. lockkeeper starts it only if they fail
    /// to.
    ByItself,
    /// Only lockkeeper starts the workload again.
    #[serde(rename = "started")]
    StartedByLockkeeper,
    /// The workload stays down, because it is configured that way or lockkeeper must not start it.
    LeftDown,
    /// Nothing can start the workload again after a reboot.
    Lost,
}

impl WorkloadAfterReboot {
    /// Returns the text for the "comes back" column of `rebootctl workloads`.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::ByItself => "by itself",
            Self::StartedByLockkeeper => "lockkeeper",
            Self::LeftDown => "left down",
            Self::Lost => "LOST",
        }
    }
}

/// Prefixes of container label names that identify an orchestrator or a CI runner.
const STARTER_LABEL_PREFIXES: [(&str, WorkloadStarter); 8] = [
    ("com.docker.swarm.task", WorkloadStarter::Swarm),
    ("io.kubernetes.pod.", WorkloadStarter::Kubernetes),
    ("com.amazonaws.ecs.", WorkloadStarter::Ecs),
    ("com.hashicorp.nomad.", WorkloadStarter::Nomad),
    ("com.gitlab.gitlab-runner.", WorkloadStarter::Runner),
    ("io.drone.", WorkloadStarter::Runner),
    ("com.nirima.jenkins.", WorkloadStarter::Runner),
    ("org.testcontainers", WorkloadStarter::Runner),
];
/// The name prefix of the network that the GitHub Actions runner creates for each job's containers.
const GITHUB_NETWORK_PREFIX: &str = "github_network_";

/// Detects the orchestrator or job runner that manages a container, from the container's labels and
/// network name.
pub fn detect_container_starter<'a>(
    labels: impl IntoIterator<Item = (&'a str, &'a str)>,
    network: &str,
) -> Option<WorkloadStarter> {
    let by_label = labels.into_iter().find_map(|(name, value)| {
        if name == "com.docker.compose.oneoff" {
            return value.eq_ignore_ascii_case("true").then_some(WorkloadStarter::ComposeRun);
        }
        STARTER_LABEL_PREFIXES
            .iter()
            .find(|(start, _)| name.starts_with(start))
            .map(|(_, starter)| *starter)
    });
    by_label
        .or_else(|| network.starts_with(GITHUB_NETWORK_PREFIX).then_some(WorkloadStarter::Runner))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_owner_is_detected_from_labels_and_network() {
        for (label, value, network, owner) in [
            ("com.docker.swarm.task.id", "k3", "bridge", Some(WorkloadOwner::Orchestrator)),
            ("io.kubernetes.pod.uid", "7f", "none", Some(WorkloadOwner::Orchestrator)),
            ("com.amazonaws.ecs.task-arn", "arn", "host", Some(WorkloadOwner::Orchestrator)),
            ("com.hashicorp.nomad.alloc_id", "0a", "bridge", Some(WorkloadOwner::Orchestrator)),
            ("com.gitlab.gitlab-runner.job.id", "7", "bridge", Some(WorkloadOwner::Job)),
            ("com.docker.compose.oneoff", "True", "shop_default", Some(WorkloadOwner::Job)),
            ("com.docker.compose.oneoff", "False", "shop_default", None),
            ("3a7f5c", "", "github_network_3a7f5c", Some(WorkloadOwner::Job)),
            ("io.x-k8s.kind.cluster", "test", "kind", None),
            ("maintainer", "somebody", "bridge", None),
        ] {
            let found = detect_container_starter([(label, value)], network);
            assert_eq!(found.map(WorkloadStarter::owner), owner, "{label}={value} {network}");
        }
    }
}
