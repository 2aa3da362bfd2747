//! Reads Compose's own model of a project, and decides which of its services an update runs.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::{digest::encode_hex, image_name::TaggedImageReference};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::container::{Container, PullRule, RestartPolicy};

/// The services of each profile. The name of the default profile is empty.
pub type ServicesByProfile = BTreeMap<String, BTreeSet<String>>;

/// The services of a project, by their names.
pub type ServiceModels = BTreeMap<String, ServiceModel>;

/// The facts about a service that an update needs. Unlike its containers, this outlasts a prune.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceModel {
    /// The digest of its whole definition.
    pub digest: String,
    pub image: Option<String>,
    pub container_name: Option<String>,
    pub pull_rule: PullRule,
    /// Only those that lockkeeper reads: others may hold secrets.
    pub labels: BTreeMap<String, String>,
    /// Its dependencies, each with whether that has to complete first.
    pub needs: BTreeMap<String, bool>,
    /// Its restart policy lets it exit, and it has no ports.
    pub looks_like_a_job: bool,
    pub role: ServiceRole,
    /// The image that its last container had.
    pub image_id: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServiceRole {
    Running,
    /// It exits, and each `up` runs it again.
    OneShot,
    /// It has run, and is not to be started again.
    Stopped,
    /// It has never been seen to run, so the next check judges it afresh.
    #[default]
    Unknown,
}

/// Returns the digest of a part of the model.
#[must_use]
pub fn digest_model(model: &Value) -> String {
    encode_hex(&Sha256::digest(model.to_string()))
}

/// Reads the services in the output of `compose config`.
#[must_use]
pub fn read_services(model: &Value) -> ServiceModels {
    let all = entries(&model["services"]);
    all.map(|(name, service)| (name.clone(), read_service(service))).collect()
}

pub(super) fn entries(mapping: &Value) -> impl Iterator<Item = (&String, &Value)> {
    mapping.as_object().into_iter().flatten()
}

/// Sorts the services of a `model` that has those of all profiles, as Compose 1 prints it.
#[must_use]
pub fn read_profiles(model: &Value) -> ServicesByProfile {
    let mut all = ServicesByProfile::new();
    for (name, service) in entries(&model["services"]) {
        let own = service["profiles"].as_array().into_iter().flatten().filter_map(Value::as_str);
        for profile in own.chain(service["profiles"][0].is_null().then_some("")) {
            all.entry(profile.to_owned()).or_default().insert(name.clone());
        }
    }
    all
}

/// Returns why Compose cannot be asked about `model`: even its dry run would start a provider or fetch an AI model.
/// An update without them would drop the variables that they set.
#[must_use]
pub fn find_side_effect(model: &Value) -> Option<String> {
    entries(&model["services"]).find_map(|(name, service)| {
        let is_provider = |need: &&String| !model["services"][need]["provider"].is_null();
        let provider = entries(&service["depends_on"]).map(|(need, _)| need).find(is_provider);
        let what = match provider {
            Some(provider) => format!("the provider {provider}"),
            None => {
                entries(&service["models"]).next().map(|(key, _)| format!("the model {key}"))?
            }
        };
        Some(format!(
            "its service {name} needs {what}, which Compose starts even in a dry run: \
             update the project by hand, and label its services lockkeeper.update=false"
        ))
    })
}

fn read_service(service: &Value) -> ServiceModel {
    let text = |key: &str| service[key].as_str().map(str::to_owned);
    let image = text("image");
    let is_latest = image
        .as_deref()
        .and_then(TaggedImageReference::parse)
        .is_some_and(|reference| reference.tag == "latest");
    let pull_rule = match service["pull_policy"].as_str() {
        _ if image.is_none() => PullRule::Never,
        Some("never" | "build") => PullRule::Never,
        Some("missing" | "if_not_present") if !is_latest => PullRule::Never,
        _ if !service["build"].is_null() => PullRule::IfPublished,
        _ => PullRule::Always,
    };
    let deploy = &service["deploy"];
    let restart = deploy["restart_policy"]["condition"].as_str().or(service["restart"].as_str());
    let has_container =
        deploy["replicas"] != 0 && service["scale"] != 0 && service["provider"].is_null();
    let is_read = |key: &str| key.starts_with("lockkeeper.") || key.contains(".watchtower.");
    let labels = entries(&service["labels"]).filter(|(key, _)| is_read(key));
    let has_to_complete = |need: &Value| need["condition"] == "service_completed_successfully";
    ServiceModel {
        digest: digest_model(service),
        image,
        container_name: text("container_name"),
        pull_rule,
        labels: labels
            .map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned()))
            .collect(),
        needs: entries(&service["depends_on"])
            .map(|(name, need)| (name.clone(), has_to_complete(need)))
            .collect(),
        looks_like_a_job: has_container
            && service["ports"][0].is_null()
            && !matches!(restart, Some("always" | "any" | "unless-stopped")),
        ..ServiceModel::default()
    }
}

pub(super) fn service_of(container: &Container) -> &str {
    container.compose.as_ref().map_or("", |labels| &labels.service)
}

pub(super) fn containers_of<'a>(
    all: &'a [Container],
    service: &'a str,
) -> impl Iterator<Item = &'a Container> {
    all.iter().filter(move |container| service_of(container) == service)
}

pub(super) fn has_completed(container: &Container) -> bool {
    (container.status.as_str(), container.exit_code) == ("exited", 0)
        && matches!(container.policy, RestartPolicy::No | RestartPolicy::OnFailure)
}

/// The facts about a project that its model does not have.
#[derive(Clone, Copy)]
pub struct RoleFacts<'a> {
    pub containers: &'a [Container],
    /// The names of the containers that a person has stopped.
    pub stopped_by_hand: &'a BTreeSet<String>,
    pub profiles: &'a ServicesByProfile,
    /// The services at the last check.
    pub last: &'a ServiceModels,
}

impl RoleFacts<'_> {
    /// Gives each of the `services` its role, and carries over its image from the last check.
    #[must_use]
    pub fn assign_roles(&self, services: &ServiceModels) -> ServiceModels {
        let assign = |(name, service): (&String, &ServiceModel)| {
            let image_id = self.last.get(name).filter(|last| last.image == service.image);
            let image_id = image_id.map_or_default(|last| last.image_id.clone());
            (
                name.clone(),
                ServiceModel { role: self.role_of(name, services), image_id, ..service.clone() },
            )
        };
        services.iter().map(assign).collect()
    }

    fn runs(&self, service: &str) -> bool {
        containers_of(self.containers, service).any(Container::is_started)
    }

    fn last_role(&self, service: &str) -> Option<ServiceRole> {
        self.last.get(service).map(|last| last.role).filter(|role| *role != ServiceRole::Unknown)
    }

    /// A profile is active if one of its services runs, and all of them were created.
    fn is_in_active_profile(&self, service: &str) -> bool {
        let was_created = |name: &String| {
            containers_of(self.containers, name).next().is_some()
                || self.last_role(name) == Some(ServiceRole::OneShot)
        };
        self.profiles.iter().filter(|(_, all)| all.contains(service)).any(|(profile, all)| {
            profile.is_empty()
                || (all.iter().any(|profile_service| self.runs(profile_service))
                    && all.iter().all(was_created))
        })
    }

    fn role_of(&self, name: &str, services: &ServiceModels) -> ServiceRole {
        if self.runs(name) {
            return ServiceRole::Running;
        }
        let own: Vec<_> = containers_of(self.containers, name).collect();
        let running = services.iter().filter(|(other, _)| self.runs(other));
        // `Some(true)` if a running service has waited for it to complete.
        let need = running.filter_map(|(_, other)| other.needs.get(name).copied()).max();
        let is_job = services[name].looks_like_a_job;
        let has_run_to_its_end = match self.last_role(name) {
            _ if !own.is_empty() && own.iter().copied().all(has_completed) => true,
            Some(role) => is_job && role == ServiceRole::OneShot,
            None => is_job && own.iter().all(|container| container.status == "exited"),
        };
        let is_wanted = need.is_some() || self.is_in_active_profile(name);
        let is_stopped = own.iter().any(|container| self.stopped_by_hand.contains(&container.name));
        if need == Some(true) || (has_run_to_its_end && is_wanted && !is_stopped) {
            ServiceRole::OneShot
        } else if is_stopped || self.last_role(name).is_some() {
            ServiceRole::Stopped
        } else {
            ServiceRole::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::{ServiceRole::*, *};
    use crate::container_images::compose::tests::{exited, service};

    #[test]
    fn images_are_pulled_as_by_compose() {
        for (definition, expected) in [
            (json!({"image": "a:1"}), PullRule::Always),
            (json!({"image": "a:1", "pull_policy": "weekly"}), PullRule::Always),
            (json!({"image": "a", "pull_policy": "missing"}), PullRule::Always),
            (json!({"image": "a:1", "pull_policy": "missing"}), PullRule::Never),
            (json!({"image": "a", "pull_policy": "never"}), PullRule::Never),
            (json!({"image": "a:1", "build": {}}), PullRule::IfPublished),
            (json!({"image": "a:1", "build": {}, "pull_policy": "build"}), PullRule::Never),
            (json!({"build": {}}), PullRule::Never),
        ] {
            assert_eq!(read_service(&definition).pull_rule, expected, "{definition}");
        }
    }

    #[test]
    fn only_jobs_that_up_would_run_are_one_shot() {
        let awaited = json!({"job": {"condition": "service_completed_successfully"}});
        let (none, job) = (json!({}), json!({}));
        // The definition, what `web` needs, the profile, the exit code, the last role, and the role.
        for (definition, needs, profile, exit, last, expected) in [
            (&job, &none, "", Some(0), None, OneShot),
            (&job, &none, "", Some(137), Some(Running), Stopped),
            (&job, &none, "", Some(1), Some(OneShot), OneShot),
            (&job, &none, "", None, None, OneShot),
            (&job, &none, "", None, Some(Unknown), OneShot),
            (&job, &none, "", Some(1), None, OneShot),
            (&job, &none, "", None, Some(OneShot), OneShot),
            (&job, &none, "", None, Some(Running), Stopped),
            (&job, &none, "", None, Some(Stopped), Stopped),
            (&job, &awaited, "", None, Some(Running), OneShot),
            (&job, &none, "tools", Some(0), None, Unknown),
            (&job, &none, "tools", None, None, Unknown),
            (&job, &json!({"job": {}}), "tools", None, None, OneShot),
            (&json!({"restart": "on-failure:3"}), &none, "", None, None, OneShot),
            (&json!({"restart": "always"}), &none, "", None, None, Unknown),
            (
                &json!({"deploy": {"restart_policy": {"condition": "any"}}}),
                &none,
                "",
                None,
                None,
                Unknown,
            ),
            (&json!({"deploy": {"replicas": 0}}), &none, "", None, None, Unknown),
            (&json!({"ports": [{"target": 80}]}), &none, "", None, None, Unknown),
        ] {
            let services = read_services(
                &json!({"services": {"job": definition, "web": {"depends_on": needs}}}),
            );
            let mut containers = vec![service("p", "web", "x")];
            containers.extend(exit.map(|code| exited(service("p", "job", "x"), code)));
            let last = last.map(|role| ("job".to_owned(), ServiceModel { role, ..<_>::default() }));
            let facts = RoleFacts {
                containers: &containers,
                stopped_by_hand: &BTreeSet::new(),
                profiles: &[(profile.to_owned(), ["job".to_owned()].into())].into(),
                last: &last.into_iter().collect(),
            };
            let role = |facts: RoleFacts<'_>| facts.assign_roles(&services)["job"].role;
            assert_eq!(role(facts), expected, "{definition} {needs} {profile} {exit:?}");
            let stopped_by_hand = &["p-job-1".to_owned()].into();
            assert!(exit.is_none() || role(RoleFacts { stopped_by_hand, ..facts }) == Stopped);
        }
    }

    proptest! {
        #![proptest_config(crate::container_images::seeded())]
        #[test]
        fn other_labels_are_not_stored(key in "[a-k]{1,9}", secret in "[A-Z]{12}") {
            let model = read_service(&json!({"labels": {key: secret, "lockkeeper.update": "false"}}));
            prop_assert_eq!(model.labels.len(), 1);
        }
    }
}
