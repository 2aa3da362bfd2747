//! Finds recorded containers that were replaced and therefore must not be started again. This
//! covers deployments that put the version into the container name, and Compose services that were
//! scaled down.

use std::collections::BTreeMap;

use super::{
    record::{Container, Record, RecordedContainer},
    workload_state::Containers,
    wrapped::{Named, is_made_up},
};

/// Maps each recorded container that is not running to the name of the running container that
/// replaces it, if any.
#[must_use]
pub fn succeeded(
    record: &Record,
    seen: &Containers,
    running: &[Container],
) -> BTreeMap<Named, String> {
    let is_known = |other: &&Container| record.containers.iter().any(|own| own.id == other.id);
    let made_since =
        |other: &&Container| other.created.is_some_and(|created| created > record.taken);
    let mut new: Vec<&Container> =
        running.iter().filter(|other| !is_known(other) && made_since(other)).collect();
    let mut found = BTreeMap::new();
    for own in record.containers.iter().filter(|own| own.unit.is_none() && !is_made_up(&own.name)) {
        let key = (own.engine, own.name.clone());
        let now = seen.get(&key);
        if now.is_some_and(|now| now.running || now.restarting) {
            continue;
        }
        let fewer = || running.iter().find(|other| now.is_none() && is_sibling(own, other));
        if let Some(at) = new.iter().position(|other| is_next(own, other)) {
            found.insert(key, new.swap_remove(at).name.clone());
        } else if let Some(sibling) = fewer() {
            found.insert(key, sibling.name.clone());
        }
    }
    found
}

/// Returns whether two containers belong to the same Compose service.
fn is_sibling(own: &RecordedContainer, other: &Container) -> bool {
    let same = own.compose.as_ref().zip(other.compose.as_ref());
    own.engine == other.engine
        && same.is_some_and(|(own, other)| {
            (&own.project, &own.service) == (&other.project, &other.service)
        })
}

/// Returns whether `other` is another version of the recorded container: it has the same image
/// repository, and its name differs only in a version suffix.
fn is_next(own: &RecordedContainer, other: &Container) -> bool {
    own.engine == other.engine
        && repository(&own.image) == repository(&other.image)
        && differ_by_version(&own.name, &other.name)
}

/// Returns an image reference without its tag and digest.
fn repository(image: &str) -> &str {
    let image = image.split('@').next().unwrap_or(image);
    // A colon before a slash introduces the registry's port, not a tag.
    let name = image.rfind('/').map_or(0, |slash| slash + 1);
    image[name..].find(':').map_or(image, |colon| &image[..name + colon])
}

/// Returns whether two container names differ only in a version suffix, like `app-web-3f2a91` and
/// `app-web-99aa01`. Replica numbers, as in `app-web-1` and `app-web-2`, do not count, because both
/// replicas may be wanted.
fn differ_by_version(one: &str, other: &str) -> bool {
    let cut = |name: &str| name.rfind(['-', '_']).or_else(|| name.rfind('.'));
    let parts = |name: &str| cut(name).map(|at| (name[..at].to_owned(), name[at + 1..].to_owned()));
    let is_version = |text: &str| {
        let has_digit = text.bytes().any(|byte| byte.is_ascii_digit());
        let numbered =
            text.strip_prefix('v').is_some_and(|rest| rest.starts_with(char::is_numeric));
        numbered || (has_digit && text.len() >= 5)
    };
    parts(one).zip(parts(other)).is_some_and(|((head, version), (other_head, other_version))| {
        head == other_head && is_version(&version) && is_version(&other_version)
    })
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::workloads::{
        container::{Compose, testing::running},
        record::Units,
    };

    fn made(name: &str, image: &str, second: i64) -> Container {
        let created = Timestamp::from_second(second).ok();
        let (id, image) = (format!("id-of-{name}"), image.to_owned());
        Container { id, image, created, ..running(name) }
    }

    fn of_service(name: &str, service: &str) -> Container {
        Container {
            compose: Some(Compose::new("blog", service, Some(""))),
            ..made(name, "blog", 1)
        }
    }

    #[test]
    fn names_that_differ_by_a_version_are_told_from_numbers() {
        for (one, other, expected) in [
            ("app-web-3f2a91", "app-web-99aa01", true),
            ("app-web-1.2.3", "app-web-1.10.0", true),
            ("shop_v1", "shop_v2", true),
            ("shop.2.q8x1zzk", "shop.2.k9a7bbc", true),
            ("app-web-1", "app-web-2", false),
            ("app-web-3f2a91", "app-job-99aa01", false),
            ("app-web", "app-job", false),
            ("web", "db", false),
        ] {
            assert_eq!(differ_by_version(one, other), expected, "{one} {other}");
        }
    }

    #[test]
    fn who_runs_in_the_place_of_another_is_its_successor_and_of_one_only() {
        let at = Timestamp::from_second(100).unwrap();
        let before = [
            made("app-3f2a91", "shop/app:3f2a91", 1),
            made("app-3f2a92", "shop/app:3f2a92", 1),
            of_service("blog-worker-1", "worker"),
            of_service("blog-worker-2", "worker"),
            of_service("blog-db-1", "db"),
        ];
        let record = Record::of(String::new(), at, &Units::new(), &before);
        let followed = |running: &[Container]| -> Vec<String> {
            let seen = running.iter().map(|now| ((now.engine, now.name.clone()), now.clone()));
            let found = succeeded(&record, &seen.collect(), running);
            found.into_iter().map(|((_, old), new)| format!("{old} {new}")).collect()
        };
        let new = made("app-99aa01", "shop/app:99aa01", 200);
        let worker = before[2].clone();
        assert_eq!(
            followed(&[new.clone(), worker]),
            ["app-3f2a91 app-99aa01", "blog-worker-2 blog-worker-1"]
        );
        let another = Container { image: "shop/other:1".to_owned(), ..new.clone() };
        let older = Container { created: Timestamp::from_second(50).ok(), ..new };
        assert_eq!(followed(&[another, older]), [""; 0]);
    }
}
