//! Decides which services of a Compose project `up` is given, and reads Compose's answer to whether
//! the project still equals its files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use serde::{Deserialize, Serialize};

use crate::container::{ComposeSource, Container, RestartPolicy};

/// The services of each profile. The name of the default profile is empty.
pub type ServicesByProfile = BTreeMap<String, BTreeSet<String>>;

/// The arguments with which Compose recreates a project as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComposeProject {
    pub name: String,
    pub source: ComposeSource,
    /// The value of `~` and `$HOME`.
    pub home: PathBuf,
    pub style: ComposeStyle,
    /// The services that run, and the one-shot services, with the number of their containers.
    pub started: BTreeMap<String, usize>,
    /// The services that are recreated but not started, unless another one depends on them.
    pub stopped: BTreeMap<String, usize>,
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectCheck {
    /// The digest of all the project's files.
    pub files: String,
    pub config_hashes: BTreeMap<String, String>,
    pub is_compose_1: bool,
    pub home: PathBuf,
    pub profiles: ServicesByProfile,
}

fn service_of(container: &Container) -> &str {
    container.compose.as_ref().map_or("", |labels| &labels.service)
}

/// Returns Compose's hash of the configuration of each service.
#[must_use]
pub fn config_hashes(containers: &[Container]) -> BTreeMap<String, String> {
    let hash = |container: &Container| {
        let origin = container.compose_origin.as_ref()?;
        Some((service_of(container).to_owned(), origin.config_hash.clone()))
    };
    containers.iter().filter_map(hash).collect()
}

impl ComposeProject {
    /// Selects the services of `containers`, which are all those of one project. A profile counts
    /// as active if all its services have containers, and one of them runs.
    #[must_use]
    pub fn new(containers: &[Container], profiles: &ServicesByProfile, home: PathBuf) -> Self {
        let of = |service: &str| -> Vec<&Container> {
            containers.iter().filter(|container| service_of(container) == service).collect()
        };
        let runs = |service: &String| of(service).iter().any(|container| container.is_started());
        let has_completed = |container: &&Container| {
            (container.status.as_str(), container.exit_code) == ("exited", 0)
                && matches!(container.policy, RestartPolicy::No | RestartPolicy::OnFailure)
        };
        let mut project = Self { home, ..Self::default() };
        for (profile, services) in profiles {
            let is_active = profile.is_empty()
                || (services.iter().any(runs) && services.iter().all(|own| !of(own).is_empty()));
            for service in services.iter().filter(|service| !of(service).is_empty()) {
                let own = of(service);
                let starts = runs(service) || (is_active && own.iter().all(has_completed));
                let list = if starts { &mut project.started } else { &mut project.stopped };
                list.insert(service.clone(), own.len());
            }
        }
        project.stopped.retain(|service, _| !project.started.contains_key(service));
        let first = containers.iter().find(|container| container.is_started());
        let Some((labels, origin)) =
            first.and_then(|own| own.compose.as_ref().zip(own.compose_origin.as_ref()))
        else {
            return project;
        };
        let has_names_with = |separator: char| {
            let start =
                |own| format!("{}{separator}{}{separator}", labels.project, service_of(own));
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
    pub fn starts(&self, container: &Container) -> bool {
        self.started.contains_key(service_of(container))
    }
}

/// Returns the first difference between `containers` and their files that the output of
/// `up --dry-run --no-start` shows. Output that does not call each running container `Running` never
/// counts as no difference.
#[must_use]
pub fn find_difference_in_dry_run(output: &str, containers: &[Container]) -> Option<String> {
    let event = |line| {
        let mut words = str::split_whitespace(line).rev();
        let (action, name, kind) = (words.next()?, words.next()?, words.next()?);
        ["Container", "Network", "Volume"].contains(&kind).then_some((kind, name, action))
    };
    let events: Vec<_> = output.lines().filter_map(event).collect();
    let change = events.iter().find_map(|(kind, name, action)| {
        let verb = match *action {
            "Recreate" | "Removing" => "recreate",
            "Creating" => "create",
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
    (id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(rest)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::container::{ComposeLabels, ComposeOrigin, testing::running_container};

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
    fn running_and_one_shot_services_are_started_and_stopped_ones_are_not() {
        let own = |name| service("shop", name, "x");
        let containers = [
            own("web"),
            own("web"),
            exited(own("migrate"), 0),
            exited(own("killed"), 137),
            Container { policy: RestartPolicy::UnlessStopped, ..exited(own("paused"), 0) },
            own("metrics"),
            exited(own("metrics-setup"), 0),
            exited(own("wipe"), 0),
            exited(own("orphan"), 0),
        ];
        let profiles = [
            ("", "web migrate killed paused never-started"),
            ("monitoring", "metrics metrics-setup"),
            ("tools", "wipe"),
        ];
        let profiles = profiles
            .map(|(name, all)| (name.to_owned(), all.split(' ').map(str::to_owned).collect()));
        let project = ComposeProject::new(&containers, &profiles.into(), PathBuf::new());
        let started = [("metrics", 1), ("metrics-setup", 1), ("migrate", 1), ("web", 2)];
        assert_eq!(project.started, started.map(|(name, count)| (name.to_owned(), count)).into());
        assert_eq!(project.stopped.keys().collect::<Vec<_>>(), ["killed", "paused", "wipe"]);
        assert!(project.name == "shop" && project.style == ComposeStyle::Current);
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
