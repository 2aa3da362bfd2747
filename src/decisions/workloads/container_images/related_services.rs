//! Finds systemd services that make it unsafe to recreate a container: services that use the same
//! image, and services that run the container's Compose project in the foreground.

use std::path::Path;

use crate::{
    container::ComposeSource,
    engine_commands,
    record::{SystemdUnit, Units},
};

/// Returns a service that uses the image `reference` and would pick up a new image at its next
/// start, without any health check.
///
/// Services in `exempt` are ignored if they are active or `mending`. These are restarted and checked as
/// part of the update, or their containers belong to another engine.
#[must_use]
pub(super) fn find_unverified_service_using_image<'a>(
    services: &'a Units,
    reference: &str,
    exempt: &[&str],
    mending: &[String],
) -> Option<&'a str> {
    let would_use_new_image = |unit: &&SystemdUnit| {
        !(exempt.contains(&unit.name.as_str())
            && (unit.active == "active" || mending.contains(&unit.name)))
            && unit
                .exec_start_pre
                .iter()
                .chain(&unit.exec_start)
                .any(|c| engine_commands::command_uses_container_image(c, reference))
    };
    services.values().find(would_use_new_image).map(|unit| unit.name.as_str())
}

/// Returns a service whose job is to pull `reference`, like that of an `.image` Quadlet.
pub(super) fn find_service_pulling_image<'a>(
    services: &'a Units,
    reference: &str,
) -> Option<&'a str> {
    let pulls = |command: &Vec<String>| {
        command.iter().take(3).any(|word| word == "pull")
            && engine_commands::command_uses_container_image(command, reference)
    };
    services.values().find(|unit| unit.exec_start.iter().any(pulls)).map(|unit| unit.name.as_str())
}

/// Returns the active systemd service that runs a Compose project in the foreground.
/// That service would exit, and might take the project down, if lockkeeper recreated the project's
/// containers.
#[must_use]
pub(super) fn find_foreground_compose_unit<'a>(
    services: &'a Units,
    project: &str,
    compose: &ComposeSource,
) -> Option<&'a str> {
    let is_for_project = |unit: &SystemdUnit, command: &[String]| {
        Path::new(&unit.working_directory) == compose.directory
            || command.iter().any(|word| {
                let value = word.split_once('=').map_or(word.as_str(), |(_, value)| value);
                value.contains(&*compose.directory.to_string_lossy())
                    || value == project
                    || compose.files.iter().any(|file| Path::new(value) == file)
            })
    };
    let holds = |unit: &&SystemdUnit| {
        unit.active == "active"
            && unit
                .exec_start
                .iter()
                .any(|c| engine_commands::is_foreground_compose_up(c) && is_for_project(unit, c))
    };
    services.values().find(holds).map(|unit| unit.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::testing::running_service;

    #[test]
    fn finds_services_that_use_the_image_or_run_the_compose_project() {
        let unit = |name: &str, active: &str, start: &str| SystemdUnit {
            active: active.to_owned(),
            exec_start: vec![start.split(' ').map(str::to_owned).collect()],
            ..running_service(name)
        };
        let nightly = unit("nightly.service", "inactive", "/usr/bin/docker run --rm shop:1 tidy");
        let up = "/usr/bin/docker compose -f /srv/shop/compose.yml up";
        let services = |all: &[&SystemdUnit]| -> Units {
            all.iter().map(|unit| (unit.name.clone(), (*unit).clone())).collect()
        };
        let running = SystemdUnit { active: "active".to_owned(), ..nightly.clone() };
        let name = "nightly.service";
        let failed = [name.to_owned()];
        for (unit, image, exempt, mending, is_found) in [
            (&nightly, "shop:1", &[][..], &[][..], true),
            (&nightly, "shop:1", &[name], &[], true),
            (&nightly, "shop:1", &[name], &failed, false),
            (&nightly, "shop:2", &[], &[], false),
            (&running, "shop:1", &[], &[], true),
            (&running, "shop:1", &[name], &[], false),
        ] {
            let all = services(&[unit]);
            assert_eq!(
                find_unverified_service_using_image(&all, image, exempt, mending),
                is_found.then_some(name)
            );
        }

        let shop = ComposeSource {
            files: vec!["/srv/shop/compose.yml".into()],
            directory: "/srv/shop".into(),
            env_files: Vec::new(),
        };
        for (name, active, start, directory, expected) in [
            ("shop.service", "active", up, "", true),
            ("shop.service", "active", "/usr/bin/docker-compose up", "/srv/shop", true),
            ("shop.service", "active", "/usr/bin/docker-compose -p shop up", "/", true),
            ("shop.service", "inactive", up, "", false),
            ("other.service", "active", "/usr/bin/docker-compose up", "/srv/other", false),
            ("shop.service", "active", "/usr/bin/docker-compose up -d", "/srv/shop", false),
        ] {
            let unit = SystemdUnit {
                working_directory: directory.to_owned(),
                ..unit(name, active, start)
            };
            let services = services(&[&unit]);
            assert_eq!(
                find_foreground_compose_unit(&services, "shop", &shop),
                expected.then_some(name),
                "{start}"
            );
        }
    }
}
