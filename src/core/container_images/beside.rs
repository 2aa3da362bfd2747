//! Finds systemd services that make it unsafe to recreate a container: services that use the same
//! image, and services that run the container's Compose project in the foreground.

use std::path::Path;

use super::recreate::Service;
use crate::workloads::{
    record::{Unit, Units},
    wrapped,
};

/// Returns a service that uses the image `reference` and would pick up a new image at its next
/// start, without any health check.
///
/// Active services in `exempt` are ignored. These are restarted and checked as part of the update,
/// or their containers belong to another engine.
#[must_use]
pub fn bystander<'a>(services: &'a Units, reference: &str, known: &[&str]) -> Option<&'a str> {
    let follows = |unit: &&Unit| {
        (unit.active != "active" || !known.contains(&unit.name.as_str()))
            && unit.before.iter().chain(&unit.starts).any(|c| wrapped::uses(c, reference))
    };
    services.values().find(follows).map(|unit| unit.name.as_str())
}

/// Returns the active systemd service that runs the Compose project of `compose` in the foreground.
/// That service would exit, and might take the project down, if lockkeeper recreated the project's
/// containers.
#[must_use]
pub fn holder<'a>(services: &'a Units, of: &Service) -> Option<&'a str> {
    let own = |unit: &Unit, command: &[String]| {
        Path::new(&unit.directory) == of.directory
            || command.iter().any(|word| {
                let value = word.split_once('=').map_or(word.as_str(), |(_, value)| value);
                value.contains(&*of.directory.to_string_lossy())
                    || value == of.project
                    || of.files.iter().any(|file| Path::new(value) == file)
            })
    };
    let holds = |unit: &&Unit| {
        unit.active == "active" && unit.starts.iter().any(|c| wrapped::composes(c) && own(unit, c))
    };
    services.values().find(holds).map(|unit| unit.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::unit::testing::service;

    #[test]
    fn services_that_would_follow_and_those_that_hold_a_project_are_found() {
        let unit = |name: &str, active: &str, start: &str| Unit {
            active: active.to_owned(),
            starts: vec![start.split(' ').map(str::to_owned).collect()],
            ..service(name)
        };
        let nightly = unit("nightly.service", "inactive", "/usr/bin/docker run --rm shop:1 tidy");
        let up = "/usr/bin/docker compose -f /srv/shop/compose.yml up";
        let services = |all: &[&Unit]| -> Units {
            all.iter().map(|unit| (unit.name.clone(), (*unit).clone())).collect()
        };
        let running = Unit { active: "active".to_owned(), ..nightly.clone() };
        let name = "nightly.service";
        assert_eq!(bystander(&services(&[&nightly]), "shop:1", &[]), Some(name));
        assert_eq!(bystander(&services(&[&nightly]), "shop:1", &[name]), Some(name));
        assert_eq!(bystander(&services(&[&nightly]), "shop:2", &[]), None);
        assert_eq!(bystander(&services(&[&running]), "shop:1", &[]), Some(name));
        assert_eq!(bystander(&services(&[&running]), "shop:1", &[name]), None);

        let shop = Service {
            project: "shop".to_owned(),
            service: "web".to_owned(),
            files: vec!["/srv/shop/compose.yml".into()],
            directory: "/srv/shop".into(),
            hash: String::new(),
            scale: 1,
        };
        for (name, active, start, directory, expected) in [
            ("shop.service", "active", up, "", true),
            ("shop.service", "active", "/usr/bin/docker-compose up", "/srv/shop", true),
            ("shop.service", "active", "/usr/bin/docker-compose -p shop up", "/", true),
            ("shop.service", "inactive", up, "", false),
            ("other.service", "active", "/usr/bin/docker-compose up", "/srv/other", false),
            ("shop.service", "active", "/usr/bin/docker-compose up -d", "/srv/shop", false),
        ] {
            let unit = Unit { directory: directory.to_owned(), ..unit(name, active, start) };
            let services = services(&[&unit]);
            assert_eq!(holder(&services, &shop), expected.then_some(name), "{start}");
        }
    }
}
