//! Decides which services of a Compose project `up` is given, and reads Compose's answer to whether
//! the project still equals its files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use lockkeeper_core::image_name::is_short_id;
use serde::{Deserialize, Serialize};

use super::compose_model::{
    ServiceModels, ServiceRole, ServicesByProfile, containers_of, has_completed, service_of,
};
use crate::container::{ComposeLabels, ComposeSource, Container};

/// The arguments with which Compose recreates a project as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComposeProject {
    pub name: String,
    pub source: ComposeSource,
    #[serde(flatten)]
    pub caller: ComposeCaller,
    pub style: ComposeStyle,
    /// The services that run, and the one-shot services, with the number of their containers.
    pub started: BTreeMap<String, usize>,
    /// The services that are recreated but not started.
    pub stopped: BTreeMap<String, usize>,
    /// The one-shot services that have no container which has completed. They may never have worked
    /// with the old images, so a rollback does not run them.
    #[serde(default)]
    pub unproven: BTreeSet<String>,
    /// A started service depends on one that must not be started.
    #[serde(default)]
    pub omits_dependencies: bool,
}

/// How Compose is called for a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComposeCaller {
    /// The value of `~` and `$HOME`.
    pub home: PathBuf,
    /// `None` stands for root in what an older version has stored, whose digests of files differ.
    #[serde(default)]
    pub uid: Option<u32>,
    /// The model that root has approved, which takes the place of the project's files.
    #[serde(default)]
    pub copy: Option<PathBuf>,
}

/// Which Compose has created a project. It decides the names of the containers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ComposeStyle {
    #[default]
    Current,
    /// Compose 2 or later with `--compatibility`.
    Compatible,
    Version1,
}

/// The result of checking a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectChecks {
    pub last_passed: Option<ProjectCheck>,
    /// Why the last check has failed, if it has.
    pub problem: Option<String>,
}

/// The record that a project's containers were created from its files as they are now.
///
/// Compose cannot tell that any more after it has been upgraded, or after a tag has moved for another
/// project. So the record holds until a file or a container changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProjectCheck {
    /// The digest of all the project's files.
    pub files: String,
    pub config_hashes: BTreeMap<String, String>,
    pub is_compose_1: bool,
    #[serde(flatten)]
    pub caller: ComposeCaller,
    pub profiles: ServicesByProfile,
    /// The profiles with which the model is read.
    pub used_profiles: Vec<String>,
    /// The digest of the model, and the version of Compose that has printed it.
    pub model: String,
    pub version: String,
    pub services: ServiceModels,
}

/// Returns Compose's hash of the configuration of each service.
fn config_hashes(containers: &[Container]) -> BTreeMap<String, String> {
    let hash = |container: &Container| {
        let origin = container.compose_origin.as_ref()?;
        Some((service_of(container).to_owned(), origin.config_hash.clone()))
    };
    containers.iter().filter_map(hash).collect()
}

impl ProjectCheck {
    /// Notes that the project's `containers` were created from the model.
    pub fn note_containers(&mut self, containers: &[Container]) {
        self.config_hashes.extend(config_hashes(containers));
        for (name, service) in &mut self.services {
            if let Some(own) = containers_of(containers, name).next() {
                service.image_id.clone_from(&own.image_id);
            }
        }
    }

    /// Returns whether none of the project's `containers` has got another configuration since this check.
    #[must_use]
    pub fn covers(&self, containers: &[Container]) -> bool {
        config_hashes(containers)
            .iter()
            .all(|(service, hash)| self.config_hashes.get(service) == Some(hash))
    }

    /// Returns the one-shot services that have no container, as after a prune.
    pub fn pruned_services<'a>(
        &'a self,
        containers: &'a [Container],
    ) -> impl Iterator<Item = &'a String> {
        let one_shot =
            self.services.iter().filter(|(_, service)| service.role == ServiceRole::OneShot);
        one_shot
            .map(|(name, _)| name)
            .filter(|name| containers_of(containers, name).next().is_none())
    }

    /// Adds to a project's `containers` how their images are pulled, and a container without an id for
    /// each pruned service. That has no image either, unless another container shares it.
    pub fn complete(&self, containers: &mut Vec<Container>) {
        let ComposeProject { name: project, style, .. } = ComposeProject::new(containers, self);
        let separator = if style == ComposeStyle::Current { '-' } else { '_' };
        let origin = containers
            .iter()
            .find(|container| container.is_started())
            .and_then(|container| container.compose_origin.clone());
        let placeholder = |name: &String| {
            let (service, stem) = (&self.services[name], format!("{project}{separator}{name}"));
            let image = service.image.clone().unwrap_or_else(|| stem.clone());
            let sharer = containers.iter().find(|container| container.image == image);
            Container {
                name: service
                    .container_name
                    .clone()
                    .unwrap_or_else(|| format!("{stem}{separator}1")),
                image_id: sharer.map_or_default(|container| container.image_id.clone()),
                image,
                compose: Some(ComposeLabels::new(&project, name, None)),
                compose_origin: origin.clone(),
                ..Container::default()
            }
        };
        let pruned: Vec<_> = self.pruned_services(containers).map(placeholder).collect();
        containers.extend(pruned);
        for container in containers {
            let Some(own) = self.services.get(service_of(container)) else { continue };
            // One service that pulls an image does so for all.
            let sharers = self.services.values().filter(|other| other.image == own.image);
            container.pull_rule = sharers.map(|other| other.pull_rule).min().unwrap_or_default();
        }
    }
}

impl ComposeProject {
    /// Selects the services of `containers`, which are all those of one project.
    #[must_use]
    pub fn new(containers: &[Container], check: &ProjectCheck) -> Self {
        let mut project = Self { caller: check.caller.clone(), ..Self::default() };
        for (name, service) in &check.services {
            let own: Vec<_> = containers_of(containers, name).collect();
            let runs = own.iter().any(|container| container.is_started());
            if own.is_empty() {
                continue;
            }
            if !runs && service.role != ServiceRole::OneShot {
                project.stopped.insert(name.clone(), own.len());
                continue;
            }
            project.started.insert(name.clone(), own.len());
            if !runs && !own.into_iter().all(has_completed) {
                project.unproven.insert(name.clone());
            }
        }
        let mut needs = project.started.keys().flat_map(|name| check.services[name].needs.keys());
        project.omits_dependencies = needs
            .any(|need| check.services.contains_key(need) && !project.started.contains_key(need));
        let first = containers.iter().find(|container| container.is_started());
        let Some((labels, origin)) = first.and_then(|container| {
            container.compose.as_ref().zip(container.compose_origin.as_ref())
        }) else {
            return project;
        };
        let has_names_with = |separator: char| {
            let start = |container| {
                format!("{}{separator}{}{separator}", labels.project, service_of(container))
            };
            containers.iter().any(|container| container.name.starts_with(&start(container)))
        };
        if origin.is_compose_1 {
            project.style = ComposeStyle::Version1;
        } else if has_names_with('_') && !has_names_with('-') {
            project.style = ComposeStyle::Compatible;
        }
        Self { name: labels.project.clone(), source: origin.source.clone(), ..project }
    }

    #[must_use]
    pub fn all_services(&self) -> BTreeMap<String, usize> {
        self.started.clone().into_iter().chain(self.stopped.clone()).collect()
    }

    #[must_use]
    pub fn starts(&self, container: &Container) -> bool {
        self.started.contains_key(service_of(container))
    }

    #[must_use]
    pub fn starts_in_a_rollback(&self, container: &Container) -> bool {
        self.starts(container) && !self.unproven.contains(service_of(container))
    }

    /// Returns the arguments for a rollback.
    #[must_use]
    pub fn for_rollback(&self) -> Self {
        let mut project = self.clone();
        project
            .stopped
            .extend(self.unproven.iter().filter_map(|name| project.started.remove_entry(name)));
        project.omits_dependencies |= !self.unproven.is_empty();
        project
    }
}

/// Returns the first difference between `containers` and their files that the output of
/// `up --dry-run --no-start` shows. Output that does not call each running container `Running` never
/// counts as no difference. A container is only created if it is a dependency that has been removed, and its
/// networks may have been pruned with it.
#[must_use]
pub fn find_difference_in_dry_run(output: &str, containers: &[Container]) -> Option<String> {
    let event = |line| {
        let mut words = str::split_whitespace(line).rev();
        let (action, name, kind) = (words.next()?, words.next()?, words.next()?);
        ["Container", "Network", "Volume"].contains(&kind).then_some((kind, name, action))
    };
    let events: Vec<_> = output.lines().filter_map(event).collect();
    let is_pruned =
        events.iter().any(|(kind, _, action)| (*kind, *action) == ("Container", "Creating"));
    let change = events.iter().find_map(|(kind, name, action)| {
        let verb = match *action {
            "Recreate" | "Removing" => "recreate",
            "Creating" if *kind == "Volume" || !is_pruned => "create",
            _ => return None,
        };
        Some(format!("Compose would {verb} {} {name}", kind.to_lowercase()))
    });
    let is_unconfirmed = |container: &&Container| {
        container.running && !events.contains(&("Container", &container.name, "Running"))
    };
    let unconfirmed = containers.iter().find(is_unconfirmed);
    change.or(unconfirmed.map(|container| format!("Compose does not confirm {}", container.name)))
}

/// Returns the first difference that the output of Compose 1's `config --hash` shows.
#[must_use]
pub fn find_difference_in_hashes(
    output: &str,
    project: &ComposeProject,
    containers: &[Container],
) -> Option<String> {
    let mut hashes = config_hashes(containers).into_iter();
    let (service, _) = hashes.find(|(service, hash)| {
        (project.started.contains_key(service) || project.stopped.contains_key(service))
            && !output.lines().any(|line| line.trim() == format!("{service} {hash}"))
    })?;
    Some(format!("Compose would recreate the service {service}"))
}

/// Returns the name that a container had, or was to get, if Compose was interrupted while it replaced
/// it. Meanwhile Compose puts twelve digits of an id in front.
#[must_use]
pub fn name_before_interrupted_recreation(name: &str) -> Option<&str> {
    let (id, rest) = name.split_once('_')?;
    is_short_id(id).then_some(rest)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        container::{ComposeOrigin, PullRule, testing::running_container},
        container_images::compose_model::read_services,
    };

    pub fn service(project: &str, name: &str, image: &str) -> Container {
        let source =
            ComposeSource { directory: format!("/srv/{project}").into(), ..<_>::default() };
        Container {
            image: image.to_owned(),
            compose: Some(ComposeLabels::new(project, name, Some(""))),
            compose_origin: Some(ComposeOrigin {
                source,
                config_hash: "0a".to_owned(),
                is_compose_1: false,
            }),
            ..running_container(&format!("{project}-{name}-1"))
        }
    }

    pub fn exited(container: Container, exit_code: i64) -> Container {
        Container { running: false, status: "exited".to_owned(), exit_code, ..container }
    }

    #[test]
    fn pruned_jobs_run_in_an_update_but_not_in_its_rollback() {
        let own = |name| service("shop", name, "x");
        let mut containers = vec![
            own("web"),
            own("web"),
            exited(own("seed"), 0),
            exited(own("db"), 0),
            exited(own("orphan"), 0),
        ];
        let services = read_services(&serde_json::json!({"services": {
            "web": {"image": "x", "pull_policy": "never"},
            "seed": {"image": "x"},
            "migrate": {"image": "y:1", "pull_policy": "never"},
            "db": {"image": "x"},
            "never-started": {"image": "x"},
        }}));
        let mut check = ProjectCheck { services, ..ProjectCheck::default() };
        for name in ["seed", "migrate"] {
            check.services.get_mut(name).unwrap().role = ServiceRole::OneShot;
        }
        check.complete(&mut containers);
        assert_eq!((&*containers[5].name, containers.len()), ("shop-migrate-1", 6));
        assert_eq!(
            [containers[0].pull_rule, containers[5].pull_rule],
            [PullRule::Always, PullRule::Never]
        );
        let describe = |project: &ComposeProject| {
            format!("{:?} {:?} {}", project.started, project.stopped, project.omits_dependencies)
        };
        let project = ComposeProject::new(&containers, &check);
        assert_eq!(describe(&project), r#"{"migrate": 1, "seed": 1, "web": 2} {"db": 1} false"#);
        assert_eq!(
            describe(&project.for_rollback()),
            r#"{"seed": 1, "web": 2} {"db": 1, "migrate": 1} true"#
        );
        check.services.get_mut("web").unwrap().needs.insert("db".to_owned(), false);
        assert!(ComposeProject::new(&containers, &check).omits_dependencies);
    }

    #[test]
    fn a_check_without_a_model_opens() {
        let stored =
            r#"{"files":"a","config_hashes":{},"is_compose_1":false,"home":"/root","profiles":{}}"#;
        let check: ProjectCheck = serde_json::from_str(stored).unwrap();
        assert_eq!(check.caller, ComposeCaller { home: "/root".into(), uid: None, copy: None });
    }

    #[test]
    fn dry_runs_of_compose_2_and_5_are_read() {
        let containers = [service("p", "db", "x"), exited(service("p", "migrate", "x"), 0)];
        for (output, expected) in [
            (
                " DRY-RUN MODE -  Container p-db-1  Running\n DRY-RUN MODE -  Container p-migrate-1  Created\n",
                None,
            ),
            ("level=warning msg=\"Creating\"\n Container p-db-1 Running \n", None),
            (" Container p-db-1 Recreate \n", Some("Compose would recreate container p-db-1")),
            (
                " Container p-db-1 Running\n Volume p_data Creating",
                Some("Compose would create volume p_data"),
            ),
            (" Network p_x Creating\n Container p-job-1 Creating\n Container p-db-1 Running", None),
            ("", Some("Compose does not confirm p-db-1")),
        ] {
            assert_eq!(find_difference_in_dry_run(output, &containers).as_deref(), expected);
        }
    }

    #[test]
    fn only_temporary_names_are_recognised() {
        assert_eq!(
            name_before_interrupted_recreation("0123456789ab_shop_web_1"),
            Some("shop_web_1")
        );
        assert_eq!(name_before_interrupted_recreation("shop_web_1"), None);
    }

    proptest! {
        #![proptest_config(crate::container_images::seeded())]
        #[test]
        fn a_recreation_is_found_among_any_other_output(before in "\\PC*", after in "\\PC*") {
            let output = format!("{before}\n Container a Recreate\n Container a Running\n{after}");
            prop_assert!(find_difference_in_dry_run(&output, &[running_container("a")]).is_some());
        }
    }
}
