//! Whose a workload is: who sees to it that it runs after a reboot. What belongs to others is neither started
//! nor missed.

use serde::{Deserialize, Serialize};

/// Whose a workload is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Owner {
    /// The boot starts it; lockkeeper only if that failed.
    Boot,
    /// An orchestrator, or a cluster manager, has it run where it likes.
    Orchestrator,
    /// It is done once.
    Job,
    /// Somebody has started it by hand.
    Person,
}

impl Owner {
    /// For people, and its word in documents.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Boot => "boot",
            Self::Orchestrator => "orchestrator",
            Self::Job => "job",
            Self::Person => "person",
        }
    }
}

/// Who starts a workload after a reboot, if lockkeeper does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Starter {
    /// The boot: by its unit, or its engine's restart policy.
    Boot,
    /// Pacemaker, on whichever machine it chooses.
    Pacemaker,
    /// A cluster manager that is here may: it was started by hand, or by that one.
    Cluster,
    /// Docker Swarm.
    Swarm,
    /// Kubernetes.
    Kubernetes,
    /// Amazon's ECS.
    Ecs,
    /// Nomad.
    Nomad,
    /// Nobody: it was begun by `compose run`.
    ComposeRun,
    /// Nobody but the runner of a CI, with the next job.
    Runner,
    /// Nobody: a unit whose command has ended, and may not be one to repeat.
    Done,
    /// The unit that makes another one at each start.
    Maker,
    /// Nobody.
    Nobody,
}

impl Starter {
    /// Whose a workload is that it starts.
    #[must_use]
    pub const fn owner(self) -> Owner {
        match self {
            Self::Boot => Owner::Boot,
            Self::Pacemaker
            | Self::Cluster
            | Self::Swarm
            | Self::Kubernetes
            | Self::Ecs
            | Self::Nomad => Owner::Orchestrator,
            Self::ComposeRun | Self::Runner | Self::Done | Self::Maker => Owner::Job,
            Self::Nobody => Owner::Person,
        }
    }

    /// Why lockkeeper neither starts nor misses it, wherever it is.
    #[must_use]
    pub const fn forbids(self) -> Option<&'static str> {
        Some(match self {
            Self::Pacemaker => "Pacemaker runs it, here or elsewhere",
            Self::Swarm => "a task of Docker Swarm, which runs it here or elsewhere",
            Self::Kubernetes => "a container of Kubernetes, which runs it here or elsewhere",
            Self::Ecs => "a container of ECS, which runs it here or elsewhere",
            Self::Nomad => "an allocation of Nomad, which runs it here or elsewhere",
            Self::ComposeRun => "a job that `compose run` has begun",
            Self::Runner => "a job of a CI runner",
            Self::Done => {
                "its command has ended, and neither ExecStop= nor [Install] says that it may be repeated"
            }
            Self::Boot | Self::Cluster | Self::Maker | Self::Nobody => return None,
        })
    }
}

/// What a label's name begins with, and whose the container is then.
const LABELS: [(&str, Starter); 8] = [
    ("com.docker.swarm.task", Starter::Swarm),
    ("io.kubernetes.pod.", Starter::Kubernetes),
    ("com.amazonaws.ecs.", Starter::Ecs),
    ("com.hashicorp.nomad.", Starter::Nomad),
    ("com.gitlab.gitlab-runner.", Starter::Runner),
    ("io.drone.", Starter::Runner),
    ("com.nirima.jenkins.", Starter::Runner),
    ("org.testcontainers", Starter::Runner),
];
/// The network that GitHub's runner makes for the containers of each job.
const GITHUB: &str = "github_network_";

/// Who looks after a container, where its labels or its network say so.
pub fn of_container<'a>(
    labels: impl IntoIterator<Item = (&'a str, &'a str)>,
    network: &str,
) -> Option<Starter> {
    let by_label = labels.into_iter().find_map(|(name, value)| {
        if name == "com.docker.compose.oneoff" {
            return value.eq_ignore_ascii_case("true").then_some(Starter::ComposeRun);
        }
        LABELS.iter().find(|(start, _)| name.starts_with(start)).map(|(_, starter)| *starter)
    });
    by_label.or_else(|| network.starts_with(GITHUB).then_some(Starter::Runner))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_of_a_container_is_told_by_its_labels_and_its_network() {
        for (label, value, network, owner) in [
            ("com.docker.swarm.task.id", "k3", "bridge", Some(Owner::Orchestrator)),
            ("io.kubernetes.pod.uid", "7f", "none", Some(Owner::Orchestrator)),
            ("com.amazonaws.ecs.task-arn", "arn", "host", Some(Owner::Orchestrator)),
            ("com.hashicorp.nomad.alloc_id", "0a", "bridge", Some(Owner::Orchestrator)),
            ("com.gitlab.gitlab-runner.job.id", "7", "bridge", Some(Owner::Job)),
            ("com.docker.compose.oneoff", "True", "shop_default", Some(Owner::Job)),
            ("com.docker.compose.oneoff", "False", "shop_default", None),
            ("3a7f5c", "", "github_network_3a7f5c", Some(Owner::Job)),
            ("io.x-k8s.kind.cluster", "test", "kind", None),
            ("maintainer", "somebody", "bridge", None),
        ] {
            let found = of_container([(label, value)], network);
            assert_eq!(found.map(Starter::owner), owner, "{label}={value} {network}");
        }
    }
}
