//! Finds recorded containers that were replaced and therefore must not be started again. This
//! covers deployments that put the version into the container name, and Compose services that were
//! scaled down.

use std::collections::BTreeMap;

use super::{
    engine_commands::{ContainerKey, is_generated_container_name},
    record::{Container, RecordedContainer, WorkloadRecord},
    workload_state::ContainerMap,
};

/// Maps each recorded container that is not running to the name of the running container that
/// replaces it, if any.
#[must_use]
pub fn find_container_successors(
    record: &WorkloadRecord,
    observed: &ContainerMap,
    running: &[Container],
) -> BTreeMap<ContainerKey, String> {
    let mut new = record.newly_created(running);
    let mut found = BTreeMap::new();
    for recorded in record.containers.iter().filter(|container| {
        container.unit.is_none() && !is_generated_container_name(&container.name)
    }) {
        let key = recorded.key();
        let now = observed.get(&key);
        if now.is_some_and(|now| now.running || now.restarting) {
            continue;
        }
        let remaining_sibling = || {
            running.iter().find(|other| now.is_none() && is_same_compose_service(recorded, other))
        };
        if let Some(at) =
            new.iter().position(|other| is_other_version_of_container(recorded, other))
        {
            found.insert(key, new.swap_remove(at).name.clone());
        } else if let Some(sibling) = remaining_sibling() {
            found.insert(key, sibling.name.clone());
        }
    }
    found
}

/// Returns whether two containers belong to the same Compose service.
fn is_same_compose_service(recorded: &RecordedContainer, other: &Container) -> bool {
    let same = recorded.compose.as_ref().zip(other.compose.as_ref());
    recorded.engine == other.engine
        && same.is_some_and(|(labels, other)| {
            (&labels.project, &labels.service) == (&other.project, &other.service)
        })
}

/// Returns whether `other` is another version of the recorded container: it has the same image
/// repository, and its name differs only in a version suffix.
fn is_other_version_of_container(recorded: &RecordedContainer, other: &Container) -> bool {
    recorded.engine == other.engine
        && image_repository(&recorded.image) == image_repository(&other.image)
        && differ_by_version(&recorded.name, &other.name)
}

/// Returns an image reference without its tag and digest.
fn image_repository(image: &str) -> &str {
    let image = image.split('@').next().unwrap_or(image);
    // A colon before a slash introduces the registry's port, not a tag.
    let name = image.rfind('/').map_or(0, |slash| slash + 1);
    image[name..].find(':').map_or(image, |colon| &image[..name + colon])
}

/// Returns whether two container names differ only in a version suffix, like `app-web-3f2a91` and
/// `app-web-99aa01`. Replica numbers, as in `app-web-1` and `app-web-2`, do not count, because both
/// replicas may be wanted.
fn differ_by_version(first: &str, other: &str) -> bool {
    let cut = |name: &str| name.rfind(['-', '_']).or_else(|| name.rfind('.'));
    let parts = |name: &str| cut(name).map(|at| (name[..at].to_owned(), name[at + 1..].to_owned()));
    let is_version = |text: &str| {
        let has_digit = text.bytes().any(|byte| byte.is_ascii_digit());
        let numbered =
            text.strip_prefix('v').is_some_and(|rest| rest.starts_with(char::is_numeric));
        numbered || (has_digit && text.len() >= 5)
    };
    parts(first).zip(parts(other)).is_some_and(|((head, version), (other_head, other_version))| {
        head == other_head && is_version(&version) && is_version(&other_version)
    })
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::{
        container::ComposeLabels,
        testing::{containers_by_name, record_taken_at, running_container},
    };

    fn container_created_at(name: &str, image: &str, second: i64) -> Container {
        let created = Timestamp::from_second(second).ok();
        let (id, image) = (format!("id-of-{name}"), image.to_owned());
        Container { id, image, created, ..running_container(name) }
    }

    fn compose_container(name: &str, service: &str) -> Container {
        Container {
            compose: Some(ComposeLabels::new("blog", service, Some(""))),
            ..container_created_at(name, "blog", 1)
        }
    }

    #[test]
    fn version_suffixes_are_distinguished_from_replica_numbers() {
        for (first, other, expected) in [
            ("app-web-3f2a91", "app-web-99aa01", true),
            ("app-web-1.2.3", "app-web-1.10.0", true),
            ("shop_v1", "shop_v2", true),
            ("shop.2.q8x1zzk", "shop.2.k9a7bbc", true),
            ("app-web-1", "app-web-2", false),
            ("app-web-3f2a91", "app-job-99aa01", false),
            ("app-web", "app-job", false),
            ("web", "db", false),
        ] {
            assert_eq!(differ_by_version(first, other), expected, "{first} {other}");
        }
    }

    #[test]
    fn new_container_replaces_at_most_one_recorded_container() {
        let before = [
            container_created_at("app-3f2a91", "shop/app:3f2a91", 1),
            container_created_at("app-3f2a92", "shop/app:3f2a92", 1),
            compose_container("blog-worker-1", "worker"),
            compose_container("blog-worker-2", "worker"),
            compose_container("blog-db-1", "db"),
        ];
        let record = record_taken_at(100, &[], &before);
        let successors = |running: &[Container]| -> Vec<String> {
            let found = find_container_successors(&record, &containers_by_name(running), running);
            found.into_iter().map(|((_, old), new)| format!("{old} {new}")).collect()
        };
        let new = container_created_at("app-99aa01", "shop/app:99aa01", 200);
        let worker = before[2].clone();
        assert_eq!(
            successors(&[new.clone(), worker]),
            ["app-3f2a91 app-99aa01", "blog-worker-2 blog-worker-1"]
        );
        let another = Container { image: "shop/other:1".to_owned(), ..new.clone() };
        let older = Container { created: Timestamp::from_second(50).ok(), ..new };
        assert_eq!(successors(&[another, older]), [""; 0]);
    }
}
