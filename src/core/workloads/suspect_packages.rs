//! Finds the packages of an update that may have caused a workload to fail. The result is added to
//! the failure reason, as a hint for the administrator.

use std::collections::BTreeMap;

use super::record::{SystemdUnit, Units};
use crate::packages::plan::Plan;

/// The packages that all containers of an engine depend on, keyed by the engine's suffix in
/// workload names.
const ENGINE_PACKAGES: &[(&str, &[&str])] = &[
    ("(docker)", &["docker.io", "docker-ce", "containerd", "containerd.io", "runc"]),
    ("(podman)", &["podman", "conmon", "crun", "runc", "netavark", "aardvark-dns"]),
];

/// Returns the unit files and programs of `units`, so that the caller can look up which packages
/// own them.
#[must_use]
pub fn files_used_by_units(units: &Units) -> Vec<String> {
    units.values().flat_map(files_used_by_unit).cloned().collect()
}

/// Returns the programs that a unit runs, and its unit file.
fn files_used_by_unit(unit: &SystemdUnit) -> impl Iterator<Item = &String> {
    let programs =
        unit.exec_start_pre.iter().chain(&unit.exec_start).filter_map(|command| command.first());
    programs.chain([&unit.file]).filter(|file| file.starts_with('/'))
}

/// Returns a message for each package in `plan` that a `missing` workload depends on. `owners` maps
/// file paths to the packages that own them.
#[must_use]
pub fn describe_suspect_packages(
    missing: &[String],
    units: &Units,
    owners: &BTreeMap<String, Vec<String>>,
    plan: &Plan,
) -> Vec<String> {
    let mut messages = Vec::new();
    for package in &plan.packages {
        let owns =
            |file: &&String| owners.get(*file).is_some_and(|names| names.contains(&package.name));
        let by_file = missing
            .iter()
            .filter_map(|name| units.get(name))
            .flat_map(files_used_by_unit)
            .find(owns);
        let engine = ENGINE_PACKAGES.iter().find(|(engine, packages)| {
            packages.contains(&package.name.as_str())
                && missing.iter().any(|name| name.ends_with(engine))
        });
        let relation = match (by_file, engine) {
            (Some(file), _) => format!("provides {file}"),
            (None, Some((engine, _))) => {
                format!("is used to run {} containers", engine.trim_matches(['(', ')']))
            }
            (None, None) => continue,
        };
        messages.push(format!(
            "{} {}, which this update has installed, {relation}",
            package.name, package.to
        ));
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{packages::plan::testing::plan, workloads::unit::testing::running_service};

    #[test]
    fn package_is_suspect_if_it_owns_a_used_file_or_is_part_of_the_engine() {
        let mut web = running_service("web.service");
        web.exec_start = vec![vec!["/usr/sbin/nginx".to_owned(), "-g".to_owned()]];
        let units: Units = [(web.name.clone(), web)].into();
        assert!(files_used_by_units(&units).contains(&"/usr/sbin/nginx".to_owned()));
        let owners = [("/usr/sbin/nginx".to_owned(), vec!["nginx-core".to_owned()])].into();
        let suspects = |missing: &[&str], names: &[&str]| {
            let missing: Vec<String> = missing.iter().map(|name| (*name).to_owned()).collect();
            super::describe_suspect_packages(&missing, &units, &owners, &plan(names))
        };
        let nginx = "nginx-core 2, which this update has installed, provides /usr/sbin/nginx";
        assert_eq!(suspects(&["web.service"], &["libc6", "nginx-core"]), [nginx]);
        assert_eq!(suspects(&["web.service"], &["libc6", "docker.io"]), [""; 0]);
        let docker =
            "docker.io 2, which this update has installed, is used to run docker containers";
        assert_eq!(suspects(&["container db (docker)"], &["docker.io", "podman"]), [docker]);
        assert_eq!(suspects(&[], &["docker.io", "nginx-core"]), [""; 0]);
    }
}
