//! Decides which containers may be recreated from a newer image, and in which order. Also defines
//! the journal in which the executor tracks these changes, so that they can be rolled back.

use std::path::PathBuf;

use jiff::Timestamp;
use lockkeeper_core::{
    glob::matches_any_glob, image_name::is_same_image_reference, packages::version::NamedVersion,
};
use serde::{Deserialize, Serialize};

use super::pull::short_image_id;
use crate::{
    container::ContainerEngine,
    engine_commands,
    order::ContainerStartOrder,
    record::{RecordedContainer, SystemdUnit, WorkloadRecord},
    restore_policy::RestoreMode,
};

/// The schema version of the stored [`ContainerUpdateJournal`].
pub const UPDATE_JOURNAL_SCHEMA_VERSION: u32 = 1;

/// The persistent state of container image updates: changes in progress, pulled images and denied
/// images.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerUpdateJournal {
    /// The version of the stored format. See [`UPDATE_JOURNAL_SCHEMA_VERSION`].
    pub schema: u32,
    /// The cycle that started the current changes, identified by the time of its workload record.
    /// No further changes are started in that cycle.
    pub cycle: Option<Timestamp>,
    /// The image changes of the current cycle, in the order in which they are applied.
    pub changes: Vec<ContainerImageChange>,
    /// The most recent pull of each image reference.
    pub pulled: Vec<PulledImage>,
    /// Images that were unhealthy on this machine and are not used again.
    pub denied: Vec<DeniedContainerImage>,
}

impl Default for ContainerUpdateJournal {
    fn default() -> Self {
        Self {
            schema: UPDATE_JOURNAL_SCHEMA_VERSION,
            cycle: None,
            changes: Vec::new(),
            pulled: Vec::new(),
            denied: Vec::new(),
        }
    }
}

/// The image that a registry returned for a reference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PulledImage {
    pub engine: ContainerEngine,
    pub reference: String,
    /// The id of the pulled image.
    pub id: String,
    /// The id of the local image that the reference pointed to before the pull. If the reference
    /// points elsewhere later, a user has pulled in the meantime.
    #[serde(rename = "stood_for")]
    pub previous_id: String,
    /// The digest that a channel release specified, if the image was pulled by digest.
    #[serde(default)]
    pub digest: Option<String>,
}

/// A container image that was unhealthy on this machine and is not used again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeniedContainerImage {
    pub engine: ContainerEngine,
    /// The reference by which the image was pulled.
    pub reference: String,
    pub id: String,
    /// The failure that caused the image to be denied.
    pub why: String,
}

/// The switch of one image reference to a new image, with the containers that are recreated for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerImageChange {
    pub engine: ContainerEngine,
    pub reference: String,
    /// The id of the image that the containers ran before the change.
    pub old: String,
    /// The id of the image that the containers run after the change.
    pub new: String,
    /// The affected containers, in the order in which they are recreated.
    pub containers: Vec<ContainerToRecreate>,
    pub step: ImageChangeStep,
}

/// A container to recreate, and the mechanism that recreates it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerToRecreate {
    pub name: String,
    #[serde(rename = "maker")]
    pub recreator: ContainerRecreateMethod,
}

/// The mechanism that recreates a container. The new container uses the image that its reference
/// points to at that time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ContainerRecreateMethod {
    /// Restarting this systemd unit recreates the container.
    Unit(String),
    /// Running `compose up` for this service recreates the container.
    Compose(ComposeService),
}

/// A Compose service, as described by the labels of one of its containers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComposeService {
    pub project: String,
    pub service: String,
    /// The working directory in which the Compose project was started.
    pub directory: PathBuf,
    /// The absolute paths of the project's Compose files.
    pub files: Vec<PathBuf>,
    /// Compose's hash of the configuration that the container was created from.
    pub hash: String,
    /// The number of containers of the service.
    pub scale: usize,
}

/// The progress of a container image change. Each step is written to disk before it begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "is")]
pub enum ImageChangeStep {
    /// The change has not begun.
    Planned,
    /// The reference is being switched to the new image.
    #[serde(rename = "taking")]
    Applying,
    /// All containers run the new image and were healthy.
    #[serde(rename = "taken")]
    Applied {
        /// The ids of the recreated containers, in the order of their names. A container with any
        /// other id was not started by lockkeeper.
        ids: Vec<String>,
    },
    /// The reference is being switched back to the old image.
    #[serde(rename = "going-back")]
    RollingBack {
        /// Why the new image failed. `None` if a power cut or a crash interrupted the change.
        why: Option<String>,
        /// How many times the rollback has been started.
        #[serde(default)]
        tries: u32,
    },
    /// The rollback is over: the reference points to the old image again, or the rollback was
    /// abandoned.
    #[serde(rename = "back")]
    RollbackEnded {
        /// Why the new image failed. `None` if a power cut or a crash interrupted the change.
        why: Option<String>,
        /// Why the rollback was abandoned. `None` if it succeeded.
        #[serde(default)]
        #[serde(rename = "left")]
        abandon_reason: Option<String>,
    },
}

/// The reason why a container cannot be recreated from a newer image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerRecreateObstacle {
    /// The reason as a clause, which messages show after "not recreated:".
    pub why: String,
    /// Whether the container would pick up the reference's new image at its next start. If so, the
    /// reference must not be switched at all.
    pub follows_reference: bool,
}

/// Returns why a recorded container cannot be recreated, judging by the workload record and the
/// container's unit. `never` holds the patterns of units that must not be restarted.
#[must_use]
pub fn find_recreate_obstacle(
    container: &RecordedContainer,
    record: &WorkloadRecord,
    unit: Option<&SystemdUnit>,
    never: &[String],
) -> Option<ContainerRecreateObstacle> {
    let owner_obstacle = match (&container.unit, unit) {
        (Some(name), unit) => find_recreate_obstacle_in_unit(container, name, unit, never),
        (None, _) if container.compose.is_none() => {
            Some(obstacle_keeping_old_image("it belongs to no unit or Compose project"))
        }
        (None, _) if container.engine == ContainerEngine::Podman => {
            Some(obstacle_keeping_old_image("Compose projects can be recreated only with Docker"))
        }
        (None, _) => None,
    };
    let follows = container.unit.is_some();
    let obstacle =
        |why: String| Some(ContainerRecreateObstacle { why, follows_reference: follows });
    owner_obstacle.or_else(|| {
        let depends_on_container = |other: &&RecordedContainer| {
            let joined = |name: &String| {
                *name == container.name || (!container.id.is_empty() && *name == container.id)
            };
            other.engine == container.engine && other.shares_with.iter().any(joined)
        };
        if container.restore == RestoreMode::No {
            obstacle("its health is not checked (restore=no)".to_owned())
        } else if container.unhealthy {
            obstacle("it is already unhealthy".to_owned())
        } else {
            let other = record.containers.iter().find(depends_on_container)?;
            obstacle(format!("{} shares its namespaces or volumes", other.name))
        }
    })
}

fn find_recreate_obstacle_in_unit(
    container: &RecordedContainer,
    name: &str,
    unit: Option<&SystemdUnit>,
    never: &[String],
) -> Option<ContainerRecreateObstacle> {
    let follows = |why: String| Some(ContainerRecreateObstacle { why, follows_reference: true });
    let Some(unit) = unit else { return follows(format!("{name} cannot be inspected")) };
    let named = (container.engine, container.name.clone());
    let mut made = unit
        .exec_start
        .iter()
        .filter_map(|command| engine_commands::parse_container_run_command(command));
    let Some(made) = made.find(|made| made.container == named) else {
        let started = |command: &Vec<String>| {
            engine_commands::container_named_by_command(command).as_ref() == Some(&named)
        };
        if unit.exec_start.iter().any(started) {
            return Some(obstacle_keeping_old_image(&format!(
                "{name} only starts an existing container"
            )));
        }
        return follows(format!("the command of {name} does not name the container"));
    };
    if matches_any_glob(never, name) {
        follows(format!("{name} is listed in services.never"))
    } else if made.pulls_at_start
        || unit.exec_start_pre.iter().flatten().any(|word| word.contains("pull"))
    {
        follows(format!("{name} pulls the image at each start, so it cannot be rolled back"))
    } else if !made.removes_old_container
        && !unit.exec_stop.iter().any(|command| engine_commands::removes_container(command, &named))
    {
        follows(format!("{name} does not remove the old container"))
    } else {
        None
    }
}

fn obstacle_keeping_old_image(why: &str) -> ContainerRecreateObstacle {
    ContainerRecreateObstacle { why: why.to_owned(), follows_reference: false }
}

/// Sorts the changes, and the containers within each change, so that dependencies come first. See
/// [`ContainerStartOrder`].
#[must_use]
pub fn sort_image_changes_by_dependency(
    record: &WorkloadRecord,
    mut changes: Vec<ContainerImageChange>,
) -> Vec<ContainerImageChange> {
    let all = &record.containers;
    let needs = ContainerStartOrder::from_containers(all).dependencies;
    let mut sorted: Vec<usize> = Vec::new();
    // The dependency graph has no cycles, so each iteration finds another container until all are
    // sorted.
    while let Some(next) = (0..all.len()).find(|at| {
        !sorted.contains(at) && needs[*at].iter().all(|need| sorted.contains(&need.index))
    }) {
        sorted.push(next);
    }
    let rank = |engine: ContainerEngine, name: &str| {
        sorted.iter().position(|at| all[*at].engine == engine && all[*at].name == name)
    };
    for change in &mut changes {
        let engine = change.engine;
        change.containers.sort_by_key(|container| rank(engine, &container.name));
    }
    changes.sort_by_key(|c| {
        c.containers.first().and_then(|container| rank(c.engine, &container.name))
    });
    changes
}

impl ContainerImageChange {
    /// Returns whether both changes concern the same image reference in the same engine.
    #[must_use]
    pub fn has_same_reference(&self, other: &Self) -> bool {
        self.engine == other.engine && is_same_image_reference(&self.reference, &other.reference)
    }
}

/// Whether the cycle that recreated containers has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecreateCycleStatus {
    /// The cycle can still succeed.
    Running,
    /// The cycle has failed, so every recreated container is rolled back.
    Failed,
}

impl ContainerUpdateJournal {
    /// Returns the changes whose rollback has not finished.
    #[must_use]
    pub fn pending_rollbacks(&self) -> Vec<ContainerImageChange> {
        let is_pending = |change: &&ContainerImageChange| {
            matches!(change.step, ImageChangeStep::RollingBack { .. })
        };
        self.changes.iter().filter(is_pending).cloned().collect()
    }

    /// Records a pull, replacing any earlier pull of the same reference.
    pub fn record_pull(&mut self, pulled: PulledImage) {
        self.forget_pulled_image(pulled.engine, &pulled.reference);
        self.pulled.push(pulled);
    }

    fn forget_pulled_image(&mut self, engine: ContainerEngine, reference: &str) {
        self.pulled
            .retain(|p| p.engine != engine || !is_same_image_reference(&p.reference, reference));
    }

    /// Returns the most recent pull of `reference`.
    #[must_use]
    pub fn last_pull(&self, engine: ContainerEngine, reference: &str) -> Option<&PulledImage> {
        self.pulled
            .iter()
            .find(|p| p.engine == engine && is_same_image_reference(&p.reference, reference))
    }

    /// Returns why the image `id` is denied for `reference`, or `None` if it is allowed.
    #[must_use]
    pub fn image_denial_reason(
        &self,
        engine: ContainerEngine,
        reference: &str,
        id: &str,
    ) -> Option<&str> {
        let same = |d: &&DeniedContainerImage| {
            d.engine == engine && is_same_image_reference(&d.reference, reference) && d.id == id
        };
        self.denied.iter().find(same).map(|denied| denied.why.as_str())
    }

    /// Marks the change at `index` as rolling back. If `why` is given, the new image caused or may
    /// have caused a failure, and is denied.
    pub fn begin_rollback(&mut self, index: usize, why: Option<String>) {
        let Some(change) = self.changes.get_mut(index) else { return };
        let ContainerImageChange { engine, reference, new, step, .. } = change.clone();
        let before = if let ImageChangeStep::RollingBack { tries, .. } = step { tries } else { 0 };
        change.step =
            ImageChangeStep::RollingBack { why: why.clone(), tries: before.saturating_add(1) };
        if let Some(why) = why
            && self.image_denial_reason(engine, &reference, &new).is_none()
        {
            self.denied.push(DeniedContainerImage { engine, reference, id: new, why });
        }
    }

    /// Returns the new images that are in use, and those that have failed.
    #[must_use]
    pub fn new_and_failed_images(&self) -> (Vec<NamedVersion>, Vec<NamedVersion>) {
        let (mut new, mut failed) = (Vec::new(), Vec::new());
        for change in &self.changes {
            let image = NamedVersion::new(&change.reference, &change.new);
            match change.step {
                ImageChangeStep::Applied { .. } => new.push(image),
                ImageChangeStep::RollingBack { why: Some(_), .. }
                | ImageChangeStep::RollbackEnded { why: Some(_), .. } => failed.push(image),
                _ => {}
            }
        }
        (new, failed)
    }

    /// Gives up on rolling back the change at `index`, and records the reason.
    pub fn abandon_rollback(&mut self, index: usize, reason: String) {
        let Some(change) = self.changes.get_mut(index) else { return };
        if let ImageChangeStep::RollingBack { why, .. } = change.step.clone() {
            change.step = ImageChangeStep::RollbackEnded { why, abandon_reason: Some(reason) };
        }
    }

    /// Ends the cycle and clears its changes. Returns whether the journal was modified.
    pub fn finish_cycle(&mut self) -> bool {
        let changes = std::mem::take(&mut self.changes);
        for ContainerImageChange { engine, reference, .. } in &changes {
            self.forget_pulled_image(*engine, reference);
        }
        self.cycle.take().is_some() || !changes.is_empty()
    }

    /// Returns a message for each unfinished rollback. Unless the cycle has already failed, it also
    /// returns one for each new image that failed, which makes the cycle fail.
    #[must_use]
    pub fn failure_messages(&self, cycle: RecreateCycleStatus) -> Vec<String> {
        let sentence = |change: &ContainerImageChange| {
            let ContainerImageChange { engine, reference, old, new, step, .. } = change;
            let (old, new) = (short_image_id(old), short_image_id(new));
            match step {
                ImageChangeStep::RollingBack { .. } => Some(format!(
                    "{reference} ({engine}) cannot be rolled back from {new} to {old}"
                )),
                ImageChangeStep::RollbackEnded { why: Some(why), abandon_reason: left }
                    if cycle == RecreateCycleStatus::Running =>
                {
                    let now = left.as_ref().map_or_else(
                        || format!("rolled back to {old}"),
                        |left| format!("not rolled back, because {left}"),
                    );
                    Some(format!(
                        "{reference} ({engine}): the new image {new} failed ({why}); {now}"
                    ))
                }
                _ => None,
            }
        };
        self.changes.iter().filter_map(sentence).collect()
    }
}

#[cfg(test)]
mod tests;
