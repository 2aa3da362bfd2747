//! Decides which containers may be recreated from a newer image, and in which order. Also defines
//! the journal in which the executor tracks these changes, so that they can be rolled back.

use std::path::PathBuf;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{name::is_same, pull::short};
use crate::{
    glob::any_matches,
    workloads::{
        container::Engine,
        order::Order,
        record::{Record, RecordedContainer, Unit},
        restore_policy::Restore,
        wrapped,
    },
};

/// The schema version of the stored [`RecreateJournal`].
pub const SCHEMA: u32 = 1;

/// The persistent state of container image updates: changes in progress, pulled images and denied
/// images.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// The version of the stored format. See [`SCHEMA`].
    pub schema: u32,
    /// The cycle that started the current changes, identified by the time of its workload record.
    /// No further changes are started in that cycle.
    pub cycle: Option<Timestamp>,
    /// The image changes of the current cycle, in the order in which they are applied.
    pub changes: Vec<Change>,
    /// The most recent pull of each image reference.
    pub pulled: Vec<Pulled>,
    /// Images that were unhealthy on this machine and are not used again.
    pub denied: Vec<Denied>,
}

impl Default for Journal {
    fn default() -> Self {
        Self {
            schema: SCHEMA,
            cycle: None,
            changes: Vec::new(),
            pulled: Vec::new(),
            denied: Vec::new(),
        }
    }
}

/// The image that a registry returned for a reference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pulled {
    pub engine: Engine,
    pub reference: String,
    /// The id of the pulled image.
    pub id: String,
    /// The id of the local image that the reference pointed to before the pull. If the reference
    /// points elsewhere later, a user has pulled in the meantime.
    #[serde(rename = "stood_for")] pub stood_for: String,
    /// The digest that a channel release specified, if the image was pulled by digest.
    #[serde(default)]
    pub digest: Option<String>,
}

/// A container image that was unhealthy on this machine and is not used again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Denied {
    pub engine: Engine,
    /// The reference by which the image was pulled.
    pub reference: String,
    pub id: String,
    /// The failure that caused the image to be denied.
    pub why: String,
}

/// The switch of one image reference to a new image, with the containers that are recreated for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub engine: Engine,
    pub reference: String,
    /// The id of the image that the containers ran before the change.
    pub old: String,
    /// The id of the image that the containers run after the change.
    pub new: String,
    /// The affected containers, in the order in which they are recreated.
    pub containers: Vec<Remade>,
    pub step: Step,
}

/// A container to recreate, and the mechanism that recreates it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remade {
    pub name: String,
    #[serde(rename = "maker")] pub maker: Maker,
}

/// The mechanism that recreates a container. The new container uses the image that its reference
/// points to at that time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Maker {
    /// Restarting this systemd unit recreates the container.
    Unit(String),
    /// Running `compose up` for this service recreates the container.
    Compose(Service),
}

/// A Compose service, as described by the labels of one of its containers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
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
pub enum Step {
    /// The change has not begun.
    Planned,
    /// The reference is being switched to the new image.
    #[serde(rename = "taking")] Taking,
    /// All containers run the new image and were healthy.
    #[serde(rename = "taken")] Taken {
        /// The ids of the recreated containers, in the order of their names. A container with any
        /// other id was not started by lockkeeper.
        ids: Vec<String>,
    },
    /// The reference is being switched back to the old image.
    #[serde(rename = "going-back")] GoingBack {
        /// Why the new image failed. `None` if a power cut or a crash interrupted the change.
        why: Option<String>,
        /// How many times the rollback has been started.
        #[serde(default)]
        tries: u32,
    },
    /// The rollback is over: the reference points to the old image again, or the rollback was
    /// abandoned.
    #[serde(rename = "back")] Back {
        /// Why the new image failed. `None` if a power cut or a crash interrupted the change.
        why: Option<String>,
        /// Why the rollback was abandoned. `None` if it succeeded.
        #[serde(default)]
        #[serde(rename = "left")] left: Option<String>,
    },
}

/// The reason why a container cannot be recreated from a newer image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// The reason as a clause, which messages show after "not recreated:".
    pub why: String,
    /// Whether the container would pick up the reference's new image at its next start. If so, the
    /// reference must not be switched at all.
    pub follows: bool,
}

/// Returns why a recorded container cannot be recreated, judging by the workload record and the
/// container's unit. `never` holds the patterns of units that must not be restarted.
#[must_use]
pub fn obstacle(
    of: &RecordedContainer,
    record: &Record,
    unit: Option<&Unit>,
    never: &[String],
) -> Option<Obstacle> {
    let own = match (&of.unit, unit) {
        (Some(name), unit) => obstacle_of_unit(of, name, unit, never),
        (None, _) if of.compose.is_none() => Some(stays("it belongs to no unit or Compose project")),
        (None, _) if of.engine == Engine::Podman => {
            Some(stays("Compose projects can be recreated only with Docker"))
        }
        (None, _) => None,
    };
    let follows = of.unit.is_some();
    let obstacle = |why: String| Some(Obstacle { why, follows });
    own.or_else(|| {
        let hang_on = |other: &&RecordedContainer| {
            let joined = |name: &String| *name == of.name || (!of.id.is_empty() && *name == of.id);
            other.engine == of.engine && other.joins.iter().any(joined)
        };
        if of.restore == Restore::No {
            obstacle("its health is not checked (restore=no)".to_owned())
        } else if of.unhealthy {
            obstacle("it is already unhealthy".to_owned())
        } else {
            let other = record.containers.iter().find(hang_on)?;
            obstacle(format!("{} shares its namespaces or volumes", other.name))
        }
    })
}

fn obstacle_of_unit(
    of: &RecordedContainer,
    name: &str,
    unit: Option<&Unit>,
    never: &[String],
) -> Option<Obstacle> {
    let follows = |why: String| Some(Obstacle { why, follows: true });
    let Some(unit) = unit else { return follows(format!("{name} cannot be inspected")) };
    let named = (of.engine, of.name.clone());
    let mut made = unit.starts.iter().filter_map(|command| wrapped::makes(command));
    let Some(made) = made.find(|made| made.named == named) else {
        let started = |command: &Vec<String>| wrapped::runs(command).as_ref() == Some(&named);
        if unit.starts.iter().any(started) {
            return Some(stays(&format!("{name} only starts an existing container")));
        }
        return follows(format!("the command of {name} does not name the container"));
    };
    if any_matches(never, name) {
        follows(format!("{name} is listed in services.never"))
    } else if made.pulls || unit.before.iter().flatten().any(|word| word.contains("pull")) {
        follows(format!("{name} pulls the image at each start, so it cannot be rolled back"))
    } else if !made.clears && !unit.ends.iter().any(|command| wrapped::removes(command, &named)) {
        follows(format!("{name} does not remove the old container"))
    } else {
        None
    }
}

fn stays(why: &str) -> Obstacle {
    Obstacle { why: why.to_owned(), follows: false }
}

/// Sorts the changes, and the containers within each change, so that dependencies come first. See
/// [`ContainerStartOrder`].
#[must_use]
pub fn in_order(record: &Record, mut changes: Vec<Change>) -> Vec<Change> {
    let all = &record.containers;
    let needs = Order::of(all).needs;
    let mut places: Vec<usize> = Vec::new();
    // The dependency graph has no cycles, so each iteration finds another container until all are
    // sorted.
    while let Some(next) = (0..all.len())
        .find(|at| !places.contains(at) && needs[*at].iter().all(|need| places.contains(&need.on)))
    {
        places.push(next);
    }
    let place = |engine: Engine, name: &str| {
        places.iter().position(|at| all[*at].engine == engine && all[*at].name == name)
    };
    for change in &mut changes {
        let engine = change.engine;
        change.containers.sort_by_key(|own| place(engine, &own.name));
    }
    changes.sort_by_key(|c| c.containers.first().and_then(|own| place(c.engine, &own.name)));
    changes
}

impl Change {
    /// Returns whether both changes concern the same image reference in the same engine.
    #[must_use]
    pub fn is_about(&self, other: &Self) -> bool {
        self.engine == other.engine && is_same(&self.reference, &other.reference)
    }
}

/// Whether the cycle that recreated containers has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CycleState {
    /// The cycle can still succeed.
    Running,
    /// The cycle has failed, so every recreated container is rolled back.
    Failed,
}

impl Journal {
    /// Returns the changes whose rollback has not finished.
    #[must_use]
    pub fn left(&self) -> Vec<Change> {
        let left = |change: &&Change| matches!(change.step, Step::GoingBack { .. });
        self.changes.iter().filter(left).cloned().collect()
    }

    /// Records a pull, replacing any earlier pull of the same reference.
    pub fn note_pulled(&mut self, pulled: Pulled) {
        self.forget_pulled(pulled.engine, &pulled.reference);
        self.pulled.push(pulled);
    }

    fn forget_pulled(&mut self, engine: Engine, reference: &str) {
        self.pulled.retain(|p| p.engine != engine || !is_same(&p.reference, reference));
    }

    /// Returns the most recent pull of `reference`.
    #[must_use]
    pub fn pulled(&self, engine: Engine, reference: &str) -> Option<&Pulled> {
        self.pulled.iter().find(|p| p.engine == engine && is_same(&p.reference, reference))
    }

    /// Returns why the image `id` is denied for `reference`, or `None` if it is allowed.
    #[must_use]
    pub fn denied(&self, engine: Engine, reference: &str, id: &str) -> Option<&str> {
        let same =
            |d: &&Denied| d.engine == engine && is_same(&d.reference, reference) && d.id == id;
        self.denied.iter().find(same).map(|denied| denied.why.as_str())
    }

    /// Marks the change at `index` as rolling back. If `why` is given, the new image caused or may
    /// have caused a failure, and is denied.
    pub fn go_back(&mut self, at: usize, why: Option<String>) {
        let Some(change) = self.changes.get_mut(at) else { return };
        let Change { engine, reference, new, step, .. } = change.clone();
        let before = if let Step::GoingBack { tries, .. } = step { tries } else { 0 };
        change.step = Step::GoingBack { why: why.clone(), tries: before.saturating_add(1) };
        if let Some(why) = why
            && self.denied(engine, &reference, &new).is_none()
        {
            self.denied.push(Denied { engine, reference, id: new, why });
        }
    }

    /// Gives up on rolling back the change at `index`, and records the reason.
    pub fn leave(&mut self, at: usize, left: String) {
        let Some(change) = self.changes.get_mut(at) else { return };
        if let Step::GoingBack { why, .. } = change.step.clone() {
            change.step = Step::Back { why, left: Some(left) };
        }
    }

    /// Ends the cycle and clears its changes. Returns whether the journal was modified.
    pub fn settle(&mut self) -> bool {
        let changes = std::mem::take(&mut self.changes);
        for Change { engine, reference, .. } in &changes {
            self.forget_pulled(*engine, reference);
        }
        self.cycle.take().is_some() || !changes.is_empty()
    }

    /// Returns a message for each unfinished rollback. Unless the cycle has already failed, it also
    /// returns one for each new image that failed, which makes the cycle fail.
    #[must_use]
    pub fn failing(&self, cycle: CycleState) -> Vec<String> {
        let sentence = |change: &Change| {
            let Change { engine, reference, old, new, step, .. } = change;
            let (old, new) = (short(old), short(new));
            match step {
                Step::GoingBack { .. } => {
                    Some(format!("{reference} ({engine}) cannot be rolled back from {new} to {old}"))
                }
                Step::Back { why: Some(why), left } if cycle == CycleState::Running => {
                    let now = left.as_ref().map_or_else(
                        || format!("rolled back to {old}"),
                        |left| format!("not rolled back, because {left}"),
                    );
                    Some(format!("{reference} ({engine}): the new image {new} failed ({why}); {now}"))
                }
                _ => None,
            }
        };
        self.changes.iter().filter_map(sentence).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::{
        container::{Compose, testing::running},
        record::Units,
        unit::testing::{service, words},
    };

    fn record(containers: &[crate::workloads::record::Container]) -> Record {
        Record::of("b".to_owned(), Timestamp::UNIX_EPOCH, &Units::new(), containers)
    }

    fn web(edit: impl FnOnce(&mut RecordedContainer)) -> Record {
        let mut record = record(&[running("web")]);
        edit(&mut record.containers[0]);
        record
    }

    fn of_unit(command: &str, ends: &[&str], never: &[&str]) -> Option<Obstacle> {
        let record = web(|web| web.unit = Some("web.service".to_owned()));
        let starts = vec![command.split(' ').map(str::to_owned).collect()];
        let ends = ends.iter().map(|end| end.split(' ').map(str::to_owned).collect()).collect();
        let unit = crate::workloads::record::Unit { starts, ends, ..service("web.service") };
        obstacle(&record.containers[0], &record, Some(&unit), &words(never))
    }

    #[test]
    fn a_unit_that_has_its_image_pulled_before_each_start_leaves_no_way_back() {
        let record = web(|web| web.unit = Some("web.service".to_owned()));
        let unit = |before: &[&str]| crate::workloads::record::Unit {
            starts: vec![words(&["docker", "run", "--rm", "--name", "web", "x"])],
            before: vec![words(before)],
            ..service("web.service")
        };
        let against = |before: &[&str]| {
            obstacle(&record.containers[0], &record, Some(&unit(before)), &[])
                .map(|found| found.why)
        };
        let why =
            Some("web.service pulls the image at each start, so it cannot be rolled back".to_owned());
        assert_eq!(against(&["/usr/bin/docker", "pull", "x"]), why);
        assert_eq!(against(&["/bin/sh", "-c", "docker image pull x || true"]), why);
        assert_eq!(against(&["/usr/bin/docker", "rm", "-f", "web"]), None);
    }

    #[test]
    fn a_unit_that_makes_its_container_anew_makes_it_of_the_new_image() {
        assert_eq!(of_unit("docker run --rm --name web x", &[], &["db.service"]), None);
        assert_eq!(of_unit("docker run --name web x", &["docker rm web"], &[]), None);
    }

    #[test]
    fn a_unit_that_would_bring_the_old_container_back_or_leave_no_way_back_is_no_maker() {
        let cases = [
            (
                "docker start -a web",
                &[][..],
                "web.service only starts an existing container",
                false,
            ),
            ("docker run --name web x", &[], "web.service does not remove the old container", true),
            ("docker run --rm x", &[], "the command of web.service does not name the container", true),
            (
                "docker run --rm --pull=always --name web x",
                &[],
                "web.service pulls the image at each start, so it cannot be rolled back",
                true,
            ),
            ("docker run --rm --name web x", &["web*"], "web.service is listed in services.never", true),
        ];
        for (command, never, why, follows) in cases {
            let expected = Obstacle { why: why.to_owned(), follows };
            assert_eq!(of_unit(command, &[], never), Some(expected), "{command}");
        }
    }

    #[test]
    fn what_nobody_owns_what_is_ill_and_what_others_hang_on_is_left_alone() {
        let compose = || Some(Compose::new("shop", "web", None));
        let why = |record: Record| {
            obstacle(&record.containers[0], &record, None, &[]).map(|obstacle| obstacle.why)
        };
        assert_eq!(why(web(|web| web.compose = compose())), None);
        let nobody = why(web(|_| ())).unwrap();
        assert_eq!(nobody, "it belongs to no unit or Compose project");
        let podman = why(web(|web| {
            web.compose = compose();
            web.engine = Engine::Podman;
        }));
        assert_eq!(podman.unwrap(), "Compose projects can be recreated only with Docker");
        let ill = why(web(|web| {
            web.compose = compose();
            web.unhealthy = true;
        }));
        assert_eq!(ill.unwrap(), "it is already unhealthy");
        let left = why(web(|web| {
            web.compose = compose();
            web.restore = Restore::No;
        }));
        assert_eq!(left.unwrap(), "its health is not checked (restore=no)");
        let mut joined = record(&[running("web"), running("sidecar")]);
        let at = |name: &str| joined.containers.iter().position(|c| c.name == name).unwrap();
        let (own, other) = (at("web"), at("sidecar"));
        joined.containers[own].compose = compose();
        joined.containers[other].joins = vec!["web".to_owned()];
        let found = obstacle(&joined.containers[own], &joined, None, &[]).unwrap();
        assert_eq!(found.why, "sidecar shares its namespaces or volumes");
    }

    fn change(reference: &str, containers: &[&str]) -> Change {
        Change {
            engine: Engine::Docker,
            reference: reference.to_owned(),
            old: "0".repeat(64),
            new: "1".repeat(64),
            containers: containers
                .iter()
                .map(|name| Remade { name: (*name).to_owned(), maker: Maker::Unit(String::new()) })
                .collect(),
            step: Step::Planned,
        }
    }

    #[test]
    fn what_others_need_is_made_anew_first() {
        let needs = |service: &str, on: Option<&str>| crate::workloads::record::Container {
            compose: Some(Compose::new("shop", service, on)),
            ..running(service)
        };
        let all = [
            needs("a", Some("b:service_started:false")),
            needs("b", Some("")),
            needs("c", Some("a")),
        ];
        let changes = vec![change("x:1", &["c", "a"]), change("y:1", &["b"])];
        let ordered = in_order(&record(&all), changes);
        let names: Vec<_> = ordered
            .iter()
            .map(|c| c.containers.iter().map(|own| own.name.as_str()).collect::<Vec<_>>().join(" "))
            .collect();
        assert_eq!(names, ["b", "a c"]);
    }

    #[test]
    fn an_image_that_did_not_do_is_denied_until_there_is_a_third_one() {
        let mut journal = Journal { changes: vec![change("x:1", &["a"])], ..Journal::default() };
        journal.go_back(0, None);
        assert_eq!(journal.left(), journal.changes);
        let stuck = "x:1 (docker) cannot be rolled back from 111111111111 to 000000000000";
        assert!(journal.failing(CycleState::Failed) == [stuck] && journal.denied.is_empty());
        journal.changes[0].step = Step::Back { why: None, left: None };
        assert!(journal.failing(CycleState::Running).is_empty());
        journal.go_back(0, Some("it is gone".to_owned()));
        journal.go_back(0, Some("again".to_owned()));
        let mut given_up = journal.clone();
        given_up.leave(0, "the old image is gone".to_owned());
        let said = "x:1 (docker): the new image 111111111111 failed (again); not rolled back, because the old image is gone";
        assert_eq!(
            (given_up.failing(CycleState::Running), given_up.left()),
            (vec![said.to_owned()], vec![])
        );
        journal.changes[0].step = Step::Back { why: Some("again".to_owned()), left: None };
        let denied =
            |id: &str| journal.denied(Engine::Docker, "docker.io/library/x:1", &id.repeat(64));
        assert_eq!((denied("1"), denied("2")), (Some("it is gone"), None));
        let said = "x:1 (docker): the new image 111111111111 failed (again); rolled back to 000000000000";
        assert_eq!(journal.failing(CycleState::Running), [said]);
        assert!(journal.failing(CycleState::Failed).is_empty());
        assert!(
            journal.settle()
                && journal.failing(CycleState::Running).is_empty()
                && journal.denied.len() == 1
        );
        assert!(!journal.settle());
    }

    #[test]
    fn of_each_name_only_the_last_pull_counts() {
        let pulled = |id: &str| Pulled {
            engine: Engine::Docker,
            reference: "x:1".to_owned(),
            id: id.to_owned(),
            stood_for: "0".to_owned(),
            digest: None,
        };
        let mut journal = Journal::default();
        journal.note_pulled(pulled("1"));
        journal.note_pulled(pulled("2"));
        assert_eq!(journal.pulled(Engine::Docker, "x:1").map(|p| p.id.as_str()), Some("2"));
        assert!(journal.pulled(Engine::Podman, "x:1").is_none() && journal.pulled.len() == 1);
    }
}
