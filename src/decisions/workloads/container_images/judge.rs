//! Judges the containers of an update. This is stricter than for other workloads: a container that
//! has exited with status 0, or is gone, has failed.

use std::{collections::BTreeSet, time::Duration};

use jiff::Timestamp;
use lockkeeper_core::{
    change::ChangeItem,
    image_name::{is_same_image_reference, short_image_id},
    packages::version::NamedVersion,
};

use super::journal::{ExpectedContainer, StartedUpdate, UpdateStep};
use crate::container::{Container, ContainerHealth};

/// How long a container without a health check must have run to count as healthy.
const MIN_HEALTHY_UPTIME: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerFailure {
    /// The container's name.
    pub name: String,
    /// The problem, as a phrase that follows the name: `is unhealthy`.
    pub text: String,
    /// False if the container was never started, as when its dependency has failed.
    pub is_cause: bool,
}

/// The state of the containers of an update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateHealth {
    pub failures: Vec<ContainerFailure>,
    /// No container has failed, and none is still starting.
    pub is_healthy: bool,
}

impl StartedUpdate {
    fn image_of(&self, container: &ExpectedContainer) -> Option<&ChangeItem> {
        let mut images = self.update.items.iter();
        images.find(|image| is_same_image_reference(&image.name, &container.reference))
    }

    #[must_use]
    pub fn is_going_back(&self) -> bool {
        matches!(self.step, UpdateStep::RollingBack | UpdateStep::RolledBack)
    }

    /// Returns the id that `image` has after the update's last step.
    #[must_use]
    pub fn wanted_id<'a>(&self, image: &'a ChangeItem) -> &'a String {
        if self.is_going_back() && !self.staying.contains(&image.name) {
            &image.old
        } else {
            &image.new
        }
    }

    /// Has a rollback undo only the `suspects` at first. One that may lose data is asked for, and undoes all.
    pub fn suspect_only(&mut self, suspects: &[NamedVersion]) {
        let others = self.update.items.iter().filter(|image| !suspects.contains(&image.suspect()));
        let is_narrow = !suspects.is_empty() && self.update.converts.is_none();
        self.staying = others.filter(|_| is_narrow).map(|image| image.name.clone()).collect();
    }

    /// Judges the expected containers by their state in `observed`. With `checks_images`, they must
    /// also have the images of the update's last step.
    #[must_use]
    pub fn judge(
        &self,
        observed: &[Container],
        checks_images: bool,
        now: Timestamp,
    ) -> UpdateHealth {
        let mut health = UpdateHealth { failures: Vec::new(), is_healthy: true };
        for expected in self
            .containers
            .iter()
            .filter(|container| !(container.is_unproven && self.is_going_back()))
        {
            let name = expected.name.clone();
            let Some(container) = observed.iter().find(|container| container.name == name) else {
                let text = "no longer exists".to_owned();
                health.failures.push(ContainerFailure { name, text, is_cause: true });
                continue;
            };
            let started = container.started.unwrap_or(now);
            let uptime = Duration::try_from(now.duration_since(started)).unwrap_or_default();
            let wanted = self
                .image_of(expected)
                .filter(|_| checks_images)
                .map(|image| self.wanted_id(image));
            let text = match wanted.filter(|wanted| **wanted != container.image_id) {
                Some(wanted) => Some(format!("does not have the image {}", short_image_id(wanted))),
                None => describe_failure(container, expected.is_one_shot, uptime),
            };
            let is_cause = container.status != "created" || !container.error.is_empty();
            health.failures.extend(text.map(|text| ContainerFailure { name, text, is_cause }));
            health.is_healthy &= match container.health {
                _ if expected.is_one_shot => true,
                ContainerHealth::Healthy => true,
                ContainerHealth::Unchecked => uptime >= MIN_HEALTHY_UPTIME,
                ContainerHealth::Starting | ContainerHealth::Unhealthy => false,
            };
        }
        health.is_healthy &= health.failures.is_empty();
        health
    }

    /// Returns the new images that no container has been started with since `began`, unless one of the `failures`
    /// is a container with a new image. `all` are the engine's containers.
    #[must_use]
    pub fn unstarted_images(
        &self,
        all: &[Container],
        failures: &[ContainerFailure],
        began: Timestamp,
    ) -> Vec<NamedVersion> {
        let mut unstarted = Vec::new();
        for image in &self.update.items {
            let mut users = all.iter().filter(|container| container.image_id == image.new);
            let has_failed = |container: &Container| {
                failures.iter().any(|failure| failure.is_cause && failure.name == container.name)
            };
            if users.clone().any(has_failed) {
                return Vec::new();
            }
            if !users.any(|container| container.started > Some(began)) {
                unstarted.push(image.suspect());
            }
        }
        unstarted
    }

    /// Returns the new images of the containers that have failed. If those have none, any of the
    /// update's images may be the cause.
    #[must_use]
    pub fn suspects(&self, failures: &[ContainerFailure]) -> Vec<NamedVersion> {
        let has_failed = |container: &&ExpectedContainer| {
            failures.iter().any(|failure| failure.is_cause && failure.name == container.name)
        };
        let images = self
            .containers
            .iter()
            .filter(has_failed)
            .filter_map(|container| self.image_of(container));
        let named: BTreeSet<NamedVersion> = images.map(ChangeItem::suspect).collect();
        if named.is_empty() { self.update.suspects() } else { named.into_iter().collect() }
    }
}

fn describe_failure(container: &Container, is_one_shot: bool, uptime: Duration) -> Option<String> {
    let Container { exit_code, error, status, .. } = container;
    if container.running {
        let is_well =
            matches!(container.health, ContainerHealth::Healthy | ContainerHealth::Unchecked);
        let is_restarted = container.restarts > 0 && uptime < MIN_HEALTHY_UPTIME;
        match container.health {
            _ if is_restarted => Some("keeps restarting".to_owned()),
            ContainerHealth::Starting if uptime < container.max_starting_time => None,
            _ if is_well || container.is_still_starting(uptime) => None,
            _ => Some("is unhealthy".to_owned()),
        }
    } else if !error.is_empty() {
        Some(format!("is not running: {error}"))
    } else if container.restarting {
        Some("keeps restarting".to_owned())
    } else if status == "exited" {
        (!is_one_shot || *exit_code != 0).then(|| format!("has exited with status {exit_code}"))
    } else {
        Some("was not started".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::change::{Change, ChangeKind};

    use super::*;
    use crate::{
        container::{ContainerEngine, testing::running_container},
        container_images::{compose::tests::exited, journal::RecreateMethod},
    };

    /// `app` and the one-shot `migrate` get the new `app:1`, and `db` the new `db:1`.
    fn started() -> StartedUpdate {
        let image = |reference| ChangeItem::new(reference, "old", "new");
        let images = vec![image("app:1"), image("db:1")];
        let containers =
            [("app", "app:1"), ("migrate", "app:1"), ("db", "db:1"), ("proxy", "proxy:1")];
        let expected = |(name, reference): (&str, &str)| ExpectedContainer {
            name: name.to_owned(),
            reference: reference.to_owned(),
            is_one_shot: name == "migrate",
            is_unproven: false,
            open_ports: Vec::new(),
        };
        StartedUpdate {
            update: Change::new(ChangeKind::ContainerImages, String::new(), images, None),
            engine: ContainerEngine::Docker,
            method: RecreateMethod::Units(Vec::new()),
            containers: containers.map(expected).into(),
            shared_references: Vec::new(),
            step: UpdateStep::Installed,
            was_confirmed: false,
            staying: Vec::new(),
        }
    }

    fn up(name: &str) -> Container {
        let started = Some(Timestamp::UNIX_EPOCH);
        Container { image_id: "new".to_owned(), started, ..running_container(name) }
    }

    fn judge(changed: &[Container]) -> (bool, Vec<String>, Vec<String>) {
        let usual = [up("app"), exited(up("migrate"), 0), up("db"), up("proxy")];
        let now = Timestamp::from_second(200).unwrap();
        let UpdateHealth { failures, is_healthy } =
            started().judge(&[changed, &usual].concat(), true, now);
        let suspects = started().suspects(&failures).into_iter().map(|image| image.name).collect();
        (
            is_healthy,
            failures.iter().map(|failure| format!("{} {}", failure.name, failure.text)).collect(),
            suspects,
        )
    }

    #[test]
    fn an_image_has_run_once_a_container_has_started_with_it() {
        let began = Timestamp::UNIX_EPOCH;
        let failure =
            ContainerFailure { name: "app".to_owned(), text: String::new(), is_cause: true };
        let created = Container { started: None, ..up("app") };
        for (container, failures, unstarted) in [
            (Container { started: Timestamp::from_second(1).ok(), ..up("app") }, vec![], 0),
            (created.clone(), vec![], 2),
            // The engine could not run its program.
            (created, vec![failure], 0),
        ] {
            assert_eq!(started().unstarted_images(&[container], &failures, began).len(), unstarted);
        }
    }

    #[test]
    fn only_the_images_of_failed_containers_are_suspects() {
        assert!(judge(&[]).0);
        let waiting = Container { running: false, status: "created".to_owned(), ..up("app") };
        let unhealthy = |name| Container { health: ContainerHealth::Unhealthy, ..up(name) };
        for (changed, failures, suspects) in [
            (vec![exited(up("app"), 0)], &["app has exited with status 0"][..], &["app:1"][..]),
            (vec![exited(up("migrate"), 3)], &["migrate has exited with status 3"], &["app:1"]),
            (
                vec![waiting, unhealthy("db")],
                &["app was not started", "db is unhealthy"],
                &["db:1"],
            ),
            (vec![unhealthy("proxy")], &["proxy is unhealthy"], &["app:1", "db:1"]),
            (vec![running_container("db")], &["db does not have the image new"], &["db:1"]),
        ] {
            let (is_healthy, found, blamed) = judge(&changed);
            assert_eq!(found, failures);
            assert_eq!(blamed, suspects);
            assert!(!is_healthy);
        }
    }

    #[test]
    fn a_container_has_the_time_that_its_health_check_allows() {
        let starting = |secs| Container {
            health: ContainerHealth::Starting,
            max_starting_time: Duration::from_secs(secs),
            ..up("app")
        };
        let (is_healthy, failures, _) = judge(&[starting(300)]);
        assert!(!is_healthy && failures.is_empty());
        assert_eq!(judge(&[starting(100)]).1, ["app is unhealthy"]);
    }
}
