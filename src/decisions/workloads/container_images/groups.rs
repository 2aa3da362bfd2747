//! Divides an engine's containers into the groups that are updated together, and finds what keeps a
//! group from being updated at all.

use std::collections::BTreeMap;

use lockkeeper_core::{glob::matches_any_glob, image_name::is_same_image_reference};

use super::{pull::ContainerOwner, related_services::find_foreground_compose_unit};
use crate::{
    container::{Container, ContainerEngine, ContainerHealth},
    engine_commands::{self, ContainerRunCommand},
    order::ContainerStartOrder,
    owner::WorkloadOwner,
    record::{RecordedContainer, SystemdUnit, Units, WorkloadRecord},
    restore_policy::RestoreMode,
};

/// Why a project has no single set of files.
pub const MIXED_SOURCES: &str = "its containers were created from different Compose files: run `docker compose up -d --force-recreate`";

/// Containers that get their new images together, and return to the old ones together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerGroup {
    pub engine: ContainerEngine,
    pub kind: GroupKind,
    /// At least one of them is started. Only a project has any that are not.
    pub containers: Vec<Container>,
    pub obstacle: Option<Obstacle>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupKind {
    /// Units that run containers. A unit takes whatever image its tag points to when it starts, so
    /// all units that share a reference are one group.
    Units(Vec<String>),
    Project(String),
    /// One container from a plain `docker run`.
    Standalone,
}

/// Why a group is not updated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// A clause that also says what to change.
    pub why: String,
    /// The administrator wants it so, and need not be alerted.
    pub is_intended: bool,
    /// The group takes a tag's image at its next start, so its tags must not move for others either.
    pub follows_tags: bool,
}

/// The facts about the machine that the decisions need.
#[derive(Clone, Copy, Debug)]
pub struct MachineFacts<'a> {
    /// All running workloads, including the ignored ones.
    pub record: &'a WorkloadRecord,
    pub services: &'a Units,
    /// `workloads.ignore`.
    pub ignore: &'a [String],
    /// `services.never`.
    pub never_restart: &'a [String],
    /// The workloads that need not be healthy, because their update has failed or is being rolled back.
    pub mending: &'a [String],
}

impl Obstacle {
    #[must_use]
    pub fn new(why: impl Into<String>) -> Self {
        Self { why: why.into(), is_intended: false, follows_tags: false }
    }

    fn intended(why: impl Into<String>) -> Self {
        Self { is_intended: true, ..Self::new(why) }
    }
}

impl MachineFacts<'_> {
    fn recorded(&self, container: &Container) -> Option<&RecordedContainer> {
        self.record.container(container.engine, &container.name)
    }

    pub(super) fn unit_of(&self, container: &Container) -> Option<&String> {
        self.recorded(container)?.unit.as_ref()
    }

    pub(super) fn owner_of(&self, container: &Container) -> ContainerOwner {
        let unit = self.unit_of(container).cloned().map(ContainerOwner::Unit);
        let project = project_of(container).cloned().map(ContainerOwner::Project);
        unit.or(project).unwrap_or(ContainerOwner::Nobody)
    }
}

fn project_of(container: &Container) -> Option<&String> {
    let is_from_compose =
        container.compose_origin.is_some() || container.engine == ContainerEngine::Podman;
    container.compose.as_ref().filter(|_| is_from_compose).map(|labels| &labels.project)
}

/// Groups `containers`, which are all those of one engine. Groups of units come first, because the
/// others cannot move a tag before them.
#[must_use]
pub fn group_containers(containers: &[Container], facts: &MachineFacts<'_>) -> Vec<ContainerGroup> {
    let (mut of_units, mut alone) = (Vec::<Vec<Container>>::new(), Vec::new());
    let mut projects = BTreeMap::<String, Vec<Container>>::new();
    for container in containers {
        match facts.owner_of(container) {
            ContainerOwner::Unit(unit) => {
                let is_related = |other: &Container| {
                    facts.unit_of(other) == Some(&unit)
                        || is_same_image_reference(&other.image, &container.image)
                };
                let related = of_units.extract_if(.., |group| group.iter().any(is_related));
                let merged = related.flatten().chain([container.clone()]).collect();
                of_units.push(merged);
            }
            ContainerOwner::Project(name) => {
                projects.entry(name).or_default().push(container.clone());
            }
            ContainerOwner::Nobody => alone.push((GroupKind::Standalone, vec![container.clone()])),
        }
    }
    let units = of_units
        .into_iter()
        .map(|members| (GroupKind::Units(units_in_order(&members, facts)), members));
    let projects = projects.into_iter().map(|(name, members)| (GroupKind::Project(name), members));
    let group = |(kind, members): (GroupKind, Vec<Container>)| {
        let engine = members.iter().find(|container| container.is_started())?.engine;
        let group = ContainerGroup { engine, kind, containers: members, obstacle: None };
        Some(ContainerGroup { obstacle: group.find_obstacle(containers, facts), ..group })
    };
    units.chain(projects).chain(alone).filter_map(group).collect()
}

/// Returns the units of `containers`, dependencies first.
fn units_in_order(containers: &[Container], facts: &MachineFacts<'_>) -> Vec<String> {
    let is_member = |recorded: &&RecordedContainer| {
        containers
            .iter()
            .any(|member| member.engine == recorded.engine && member.name == recorded.name)
    };
    let recorded: Vec<_> = facts.record.containers.iter().filter(is_member).cloned().collect();
    let needs = ContainerStartOrder::from_containers(&recorded).dependencies;
    let (mut done, mut units) = (Vec::new(), Vec::new());
    while let Some(next) = (0..recorded.len())
        .find(|at| !done.contains(at) && needs[*at].iter().all(|need| done.contains(&need.index)))
    {
        done.push(next);
        let unit = recorded[next].unit.clone();
        units.extend(unit.filter(|unit| !units.contains(unit)));
    }
    units
}

impl ContainerGroup {
    /// Returns the name that the group's updates have.
    #[must_use]
    pub fn name(&self) -> String {
        match &self.kind {
            GroupKind::Units(units) => {
                let mut units = units.clone();
                units.sort();
                format!("{} ({})", units.join(", "), self.engine)
            }
            GroupKind::Project(name) => format!("Compose project {name}"),
            GroupKind::Standalone => format!("container {}", self.containers[0].name),
        }
    }

    /// Returns the group's image references, each in one spelling.
    #[must_use]
    pub fn references(&self) -> Vec<&str> {
        let mut all: Vec<&str> = Vec::new();
        for Container { image, .. } in &self.containers {
            if !all.iter().any(|known| is_same_image_reference(known, image)) {
                all.push(image);
            }
        }
        all.sort_unstable();
        all
    }

    pub fn users_of(&self, reference: &str) -> impl Iterator<Item = &Container> {
        self.containers
            .iter()
            .filter(move |container| is_same_image_reference(&container.image, reference))
    }

    /// Returns the container whose label or definition keeps `reference` from being updated in its project.
    pub(super) fn keeper_of(&self, reference: &str) -> Option<&Container> {
        let is_project = matches!(self.kind, GroupKind::Project(_));
        self.users_of(reference).find(|container| is_project && container.keeps_image())
    }

    fn find_obstacle(&self, all: &[Container], facts: &MachineFacts<'_>) -> Option<Obstacle> {
        let mut started = self.containers.iter().filter(|container| container.is_started());
        let of_owner = match &self.kind {
            GroupKind::Units(_) => {
                started.clone().find_map(|container| find_obstacle_in_unit(container, facts))
            }
            GroupKind::Project(name) => self.find_obstacle_in_project(name, facts),
            GroupKind::Standalone => find_obstacle_of_standalone(&self.containers[0]),
        };
        // A mistyped label may have been meant to protect the data.
        let mut warnings = started.clone().flat_map(|container| &container.restore_policy.warnings);
        let follows_tags = matches!(self.kind, GroupKind::Units(_));
        let mistyped = warnings.next().map(|why| Obstacle {
            follows_tags,
            ..Obstacle::new(format!("correct a label first: {why}"))
        });
        let of_container =
            started.find_map(|container| self.find_obstacle_in_container(container, all, facts));
        // No advice is needed for a container that the administrator wants left alone.
        let is_left_alone = of_container.as_ref().is_some_and(|obstacle| obstacle.is_intended);
        mistyped
            .or(of_owner.map(|obstacle| Obstacle {
                is_intended: obstacle.is_intended || is_left_alone,
                ..obstacle
            }))
            .or(of_container.map(|obstacle| Obstacle { follows_tags, ..obstacle }))
    }

    fn find_obstacle_in_project(&self, name: &str, facts: &MachineFacts<'_>) -> Option<Obstacle> {
        if self.engine == ContainerEngine::Podman {
            let why = "Compose projects are updated only with Docker: use Quadlets with Podman";
            return Some(Obstacle::new(why));
        }
        let started = self.containers.iter().filter(|container| container.is_started());
        let mut sources =
            started.filter_map(|container| Some(&container.compose_origin.as_ref()?.source));
        let source = sources.next()?;
        if let Some(unit) = find_foreground_compose_unit(facts.services, name, source) {
            let why =
                format!("{unit} runs its Compose project in the foreground: use `up --detach`");
            return Some(Obstacle { follows_tags: true, ..Obstacle::new(why) });
        }
        sources.any(|other| other != source).then(|| Obstacle::new(MIXED_SOURCES))
    }

    fn find_obstacle_in_container(
        &self,
        container: &Container,
        all: &[Container],
        facts: &MachineFacts<'_>,
    ) -> Option<Obstacle> {
        let name = &container.name;
        // Compose recreates the services that it knows to depend on another.
        let is_recreated_with_it = |other: &Container| {
            let needs = other.compose.as_ref().zip(container.compose.as_ref());
            matches!(self.kind, GroupKind::Project(_))
                && self.containers.contains(other)
                && needs.is_some_and(|(other, labels)| {
                    other.unlabelled
                        || other.depends_on.iter().any(|on| on.service == labels.service)
                })
        };
        let sharer = all.iter().find(|other| {
            other.is_started()
                && other.shares_with.iter().any(|with| with == name || *with == container.id)
                && !is_recreated_with_it(other)
        });
        let recorded = facts.recorded(container);
        if matches_any_glob(facts.ignore, name) {
            Some(Obstacle::intended(format!("{name} is listed in workloads.ignore")))
        } else if container.restore_policy.update == Some(false) {
            Some(Obstacle::intended(format!("{name} has the label lockkeeper.update=false")))
        } else if container.restore_policy.keeps_image
            && !matches!(self.kind, GroupKind::Project(_))
        {
            Some(Obstacle::intended(describe_kept_image(container)))
        } else if recorded.is_some_and(|recorded| recorded.restore == RestoreMode::No) {
            Some(Obstacle::intended(format!("the health of {name} is not checked (restore=no)")))
        } else if (recorded.is_none() || container.health == ContainerHealth::Unhealthy)
            && !facts.mending.contains(&container.workload_name())
        {
            Some(Obstacle::new(format!("{name} is not healthy now: repair it first")))
        } else if let Some(why) = container.describe_detached_source() {
            Some(Obstacle::new(why))
        } else {
            let why = format!(
                "{} shares the namespaces or volumes of {name}: make both services of one Compose project",
                sharer?.name
            );
            Some(Obstacle::new(why))
        }
    }
}

pub(super) fn describe_kept_image(container: &Container) -> String {
    let keeper = if container.restore_policy.keeps_image {
        "a label of Watchtower's"
    } else {
        "its pull_policy or build"
    };
    format!("{keeper} keeps {} on its image", container.name)
}

fn find_obstacle_of_standalone(container: &Container) -> Option<Obstacle> {
    if container.starter.is_some_and(|starter| starter.owner() != WorkloadOwner::Person) {
        Some(Obstacle::intended("an orchestrator or a job runner manages it"))
    } else if container.engine == ContainerEngine::Podman {
        Some(Obstacle::new("it belongs to no unit: run it from a Quadlet"))
    } else if container.restore_policy.update != Some(true) {
        let why = "it belongs to no unit or Compose project: run it with the label lockkeeper.update=true, or false";
        // A container with `--rm` is usually a one-off command, so it is not reported.
        Some(Obstacle { is_intended: container.removes_itself, ..Obstacle::new(why) })
    } else {
        None
    }
}

fn find_obstacle_in_unit(container: &Container, facts: &MachineFacts<'_>) -> Option<Obstacle> {
    let name = facts.unit_of(container)?;
    let follows = |why: String| Some(Obstacle { follows_tags: true, ..Obstacle::new(why) });
    let Some(SystemdUnit { exec_start, exec_start_pre, exec_stop, .. }) = facts.services.get(name)
    else {
        return follows(format!("{name} cannot be inspected"));
    };
    let named = (container.engine, container.name.clone());
    let mut runs = exec_start
        .iter()
        .filter_map(|command| engine_commands::parse_container_run_command(command));
    let pod = exec_start
        .iter()
        .find_map(|command| engine_commands::replayed_kube_file(command))
        .map(|_| ContainerRunCommand {
            container: named.clone(),
            removes_old_container: true,
            pulls_at_start: false,
        });
    let Some(run) = runs.find(|run| run.container == named).or(pod) else {
        let starts = |command: &Vec<String>| {
            engine_commands::container_named_by_command(command).as_ref() == Some(&named)
        };
        if exec_start.iter().any(starts) {
            let why = format!("{name} only starts an existing container: let it use `run`");
            return Some(Obstacle::new(why));
        }
        return follows(format!("the command of {name} does not name the container: add --name"));
    };
    if matches_any_glob(facts.never_restart, name) {
        let why = format!("{name} is listed in services.never");
        Some(Obstacle { follows_tags: true, ..Obstacle::intended(why) })
    } else if run.pulls_at_start
        || exec_start_pre.iter().flatten().any(|word| word.contains("pull"))
    {
        follows(format!(
            "{name} pulls the image at each start, which defeats a rollback: remove that"
        ))
    } else if !run.removes_old_container
        && !exec_stop.iter().any(|command| engine_commands::removes_container(command, &named))
    {
        follows(format!("{name} does not remove the old container: add --rm"))
    } else {
        None
    }
}
